//! Partitions that change hands. Both ends do the same, a whole exchange with every other owner: after it a new owner is filled,
//! and a former one drops its copy. A member that lost its disk, or a record, is filled in the same way.
//!
//! Exchanges count only while the owners are those that they began with, which both sides knew. From then on each refuses writes
//! that go by earlier owners, so nothing can be acknowledged behind the back of one that has copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_membership::chain::{Fence, Rule};
use chinwag_merkle::{Cut, TreeId};
use chinwag_protocol::wire::RepairReport;
use chinwag_storage::WriteError;
use tokio::time::{Instant, timeout};

use super::anti_entropy::{background_cut, reconcile};
use super::exchange::SWAP_KEYS;
use super::{Repair, tending};
use crate::cluster::view::View;
use crate::place::tree_of;

/// What is left is tried again after this long, unless the view changes before.
const RETRY: Duration = Duration::from_millis(500);
/// With nothing left it is looked this often whether a record was lost, or a stray one has come.
const IDLE: Duration = Duration::from_secs(3);
/// After so many passes in a row that broke off, the operator is told.
const IN_VAIN_MAX: u64 = 10;
/// The work is done in so many parts, each of which is noted, and shows as progress.
const PARTS: usize = 16;
/// No part has fewer trees.
const PART_MIN: usize = 32;

/// Fills and hands over until the member stops.
pub(crate) async fn run(repair: Arc<Repair>) {
    let mut handover = Handover { repair: &repair, trees: BTreeMap::new(), failed: BTreeMap::new() };
    let working = async {
        let mut in_vain = 0;
        loop {
            if let Err(error) = handover.pass().await {
                tracing::debug!(%error, "partitions cannot be moved now");
            }
            let failed = std::mem::take(&mut handover.failed).pop_first();
            in_vain = if failed.is_some() { in_vain + 1 } else { 0 };
            let trouble = failed.filter(|_| in_vain >= IN_VAIN_MAX);
            let view = repair.cluster.view();
            repair.cluster.note_trouble(
                trouble.map(|(with, why)| format!("its exchanges with {} break off: {why}", view.name(with))),
            );
            let pause = if handover.trees.is_empty() { IDLE } else { RETRY };
            timeout(pause, repair.cluster.changed.notified()).await.ok();
        }
    };
    repair.ambient.unless_stopped(working).await;
}

struct Handover<'a> {
    repair: &'a Repair,
    trees: BTreeMap<TreeId, Progress>,
    /// With whom an exchange broke off in this pass, and why: they are not tried again before the next.
    failed: BTreeMap<NodeId, String>,
}

/// How far one tree is.
struct Progress {
    /// Its fence, and how often it had lost records, when this began.
    since: (Fence, u64),
    /// The owners with which it had no whole exchange since.
    left: BTreeSet<NodeId>,
}

impl Handover<'_> {
    /// Does what can be done with those that are there.
    async fn pass(&mut self) -> Result<(), WriteError> {
        let Repair { cluster, store, .. } = self.repair;
        let view = cluster.view();
        let trees: Vec<TreeId> =
            cluster.to_fill(&view).into_keys().map(tree_of).chain(cluster.to_hand_over(&view)).collect();
        if trees.is_empty() {
            self.trees.clear();
            return Ok(());
        }
        tending::mend(self.repair).await?;
        let (mut keys, mut bytes) = (0, 0);
        for part in trees.chunks(PART_MIN.max(trees.len() / PARTS)) {
            if cluster.view().configuration.version() != view.configuration.version() {
                break;
            }
            let done = self.exchange(&view, part).await;
            let filled_for =
                |&tree: &TreeId| (tree, view.keeps(tree, cluster.me).then(|| view.placement(tree).named()));
            store.set_filled(&done.iter().map(filled_for).collect::<Vec<_>>())?;
            for tree in done.into_iter().filter(|&it| !view.keeps(it, cluster.me)) {
                let dropped = self.drop_tree(tree, view.fence(tree)).await?;
                (keys, bytes) = (keys + dropped.0, bytes + dropped.1);
            }
        }
        if keys > 0 {
            tracing::info!(keys, bytes, "deleted what other members own and hold now");
        }
        Ok(())
    }

    /// Exchanges `trees` with their owners; returns the trees that are done.
    async fn exchange(&mut self, view: &View, trees: &[TreeId]) -> Vec<TreeId> {
        let Repair { cluster, store, .. } = self.repair;
        let mut partners: BTreeMap<NodeId, Vec<TreeId>> = BTreeMap::new();
        // Without an owner there is nobody to hand over to.
        for &tree in trees.iter().filter(|&&it| view.owners(it).next().is_some()) {
            let since = (view.fence(tree), store.losses(tree));
            if self.trees.get(&tree).is_none_or(|it| it.since != since) {
                self.trees.insert(tree, Progress { since, left: self.partners(view, tree) });
            }
            self.trees[&tree]
                .left
                .iter()
                .for_each(|&partner| partners.entry(partner).or_default().push(tree));
        }
        for (partner, trees) in partners {
            self.repair.exchanges.budget.make_way().await;
            let (mut whole, mut report) = (Vec::new(), RepairReport::default());
            let cut = if Rule::FillWhole.is_off() { background_cut(self.repair) } else { Cut::NONE };
            if cluster.view().is_reachable(partner)
                && !self.failed.contains_key(&partner)
                && let Err(reason) =
                    reconcile(self.repair, partner, cut, &trees, &mut report, &mut whole).await
            {
                tracing::debug!(member = %view.name(partner), %reason, "a handover broke off");
                self.failed.insert(partner, reason);
            }
            for tree in whole {
                self.trees.entry(tree).and_modify(|it| it.left.retain(|&it| it != partner));
            }
        }
        let now = cluster.view();
        let is_done = |tree: &TreeId, it: &mut Progress| {
            it.left.is_empty() && it.since == (now.fence(*tree), store.losses(*tree))
        };
        self.trees.extract_if(.., is_done).map(|(tree, _)| tree).collect()
    }

    /// With whom a tree is to be exchanged: all other owners, whether they are there or not.
    fn partners(&self, view: &View, tree: TreeId) -> BTreeSet<NodeId> {
        let Repair { cluster, store, .. } = self.repair;
        let is_owner = view.keeps(tree, cluster.me);
        let has_nothing = store.keys_in(tree) == 0 && store.clock(tree).is_empty();
        if !is_owner && (has_nothing || Rule::Handover.is_off()) {
            return BTreeSet::new();
        }
        let others = view
            .owners(tree)
            .filter(|&it| it != cluster.me && (view.is_reachable(it) || !Rule::Wait.is_off()));
        let all = if is_owner { Rule::FillAll } else { Rule::HandAll };
        others.take(if all.is_off() { 1 } else { usize::MAX }).collect()
    }

    /// Drops a tree for as long as it has this fence; how many keys and bytes went.
    async fn drop_tree(&self, tree: TreeId, fence: Fence) -> Result<(u64, u64), WriteError> {
        let (mut keys, mut bytes, mut after) = (0, 0, None);
        while self.repair.cluster.view().fence(tree) == fence {
            let began = Instant::now();
            let dropped = self.repair.store.drop_page(tree, after.as_ref(), 4 * SWAP_KEYS)?;
            self.repair.counts.keys_dropped.add(dropped.keys);
            (keys, bytes, after) = (keys + dropped.keys, bytes + dropped.bytes, dropped.next);
            if dropped.keys > 0 {
                self.repair.exchanges.budget.worked(began).await;
            }
            if dropped.commit.await.is_err() || after.is_none() {
                break;
            }
        }
        Ok((keys, bytes))
    }
}
