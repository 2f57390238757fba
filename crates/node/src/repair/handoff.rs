//! Ownership handoff: streams partitions between nodes during a rebalance, such as after a join or a
//! decommission. Old and new primaries do the same thing: they run a complete exchange with every other
//! primary. After that, a new primary is in sync and an old one drops its replica. A node that has lost its
//! disk or a record is restored in the same way.
//!
//! A node that lacks a group's data waits for a replica that has it, so that replicas which have all lost their data
//! directories do not complete each other.
//!
//! An exchange counts only if the group's epoch tag, which both sides checked at the start, has not changed
//! since. From that check on, both sides reject writes under earlier epochs, so no write can be acknowledged
//! without the knowledge of a node that has finished streaming.
//!
//! Moving a key does not change it. A replica that a move adds beside an old one therefore *copies* the group without
//! entries in its change logs. If a bucket is watched, that replica then exchanges with every primary once more. The old
//! replica thus has every copied version, and has logged it, before the move can end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, ReplicaGroup};
use chinwag_protocol::wire::RepairReport;
use chinwag_safety::without_rule;
use chinwag_storage::WriteError;
use chinwag_topology::{EpochTag, NodeReports};
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use super::anti_entropy::{RoundError, background_cutoff, reconcile};
use super::commits::PendingCommits;
use super::exchange::ExchangeError;
use super::{RepairService, scrubber};
use crate::background::KEYS_PER_STEP;
use crate::cluster::view::ClusterView;

/// The pause before unfinished work is retried, unless the view changes first.
const RETRY: Duration = Duration::from_millis(500);
/// With no work left, the interval at which the node checks for lost records and for data that it does not
/// own.
const IDLE: Duration = Duration::from_secs(3);
/// The number of consecutive failed passes after which the problem is reported to the operator.
const FAILED_PASSES_MAX: u64 = 10;
/// The number of batches into which a pass is split. Each finished batch is persisted and shows as progress.
const BATCHES: usize = 16;
/// The minimum number of replica groups in a batch.
const BATCH_GROUPS_MIN: usize = 32;
/// The maximum number of peers with which exchanges run at the same time.
const CONCURRENT_PEERS_MAX: usize = 4;

/// Streams in and hands off replica groups until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let mut handoff = OwnershipHandoff {
        repair: &repair,
        groups: BTreeMap::new(),
        failed: BTreeMap::new(),
        unresponsive: BTreeSet::new(),
    };
    let working = async {
        let mut failed_passes = 0;
        loop {
            if let Err(error) = handoff.run_pass().await {
                tracing::debug!(%error, "ownership handoff failed; retrying");
            }
            handoff.unresponsive.clear();
            let failed = std::mem::take(&mut handoff.failed).pop_first();
            failed_passes = if failed.is_some() { failed_passes + 1 } else { 0 };
            let blocker = failed.filter(|_| failed_passes >= FAILED_PASSES_MAX);
            let view = repair.peers.view();
            repair.topology.set_move_blocker(blocker.map(|(peer, reason)| {
                format!("data transfers with {} keep failing: {reason}", view.name(peer))
            }));
            let pause =
                if handoff.groups.is_empty() || failed_passes >= FAILED_PASSES_MAX { IDLE } else { RETRY };
            timeout(pause, repair.peers.view_changed.notified()).await.ok();
        }
    };
    repair.context.run_until_cancelled(working).await;
}

/// For each replica group, the replicas that have its data. The list is empty if all of them were removed.
type CopySources = BTreeMap<ReplicaGroup, Vec<NodeId>>;

struct OwnershipHandoff<'a> {
    repair: &'a RepairService,
    groups: BTreeMap<ReplicaGroup, HandoffProgress>,
    /// The peers with which an exchange failed in this pass, with the reasons.
    failed: BTreeMap<NodeId, String>,
    /// The peers that are not retried until the next pass. A failure in single groups does not count, because a
    /// peer with a full disk can still send the groups that it leaves.
    unresponsive: BTreeSet<NodeId>,
}

/// The progress of one replica group.
struct HandoffProgress {
    /// The group's epoch tag and its count of record losses when the handoff began. A change in either
    /// restarts the handoff.
    baseline: (EpochTag, u64),
    /// The primaries with which no complete exchange has been run yet.
    remaining: BTreeSet<NodeId>,
    /// Whether this node is a [source](chinwag_topology::ClusterConfiguration::copy_sources), has exchanged the group with
    /// one, or does not need the data.
    has_data: bool,
}

impl OwnershipHandoff<'_> {
    /// Makes as much progress as possible with the reachable peers.
    async fn run_pass(&mut self) -> Result<(), WriteError> {
        let RepairService { peers, topology, store, .. } = self.repair;
        let view = peers.view();
        let incoming = topology.incoming_groups(&view);
        self.repair.counters.transfer.set_receiving(!incoming.is_empty());
        let groups: Vec<ReplicaGroup> = incoming.into_keys().chain(topology.outgoing_groups(&view)).collect();
        if groups.is_empty() {
            self.groups.clear();
            return Ok(());
        }
        scrubber::rebuild_dirty_leaves(self.repair).await?;
        let mut keys = 0;
        let mut bytes = 0;
        for batch in groups.chunks(BATCH_GROUPS_MIN.max(groups.len() / BATCHES)) {
            // The steps of other groups do not end the pass, or its last groups might never have their turn.
            let current = peers.view();
            let batch =
                batch.iter().copied().filter(|&group| current.epoch_tag(group) == view.epoch_tag(group));
            let done = self.exchange(&view, batch.collect()).await?;
            let synced_epoch = |&group: &ReplicaGroup| {
                (group, view.must_keep(group, peers.me).then(|| view.placement(group).move_epoch()))
            };
            store.set_synced_epoch(&done.iter().map(synced_epoch).collect::<Vec<_>>())?;
            for group in done.into_iter().filter(|&group| !view.must_keep(group, peers.me)) {
                let dropped = self.drop_group(group, view.epoch_tag(group)).await?;
                (keys, bytes) = (keys + dropped.0, bytes + dropped.1);
            }
        }
        if keys > 0 {
            tracing::info!(
                keys,
                bytes,
                "deleted the local copies of keys that were handed off to other nodes"
            );
        }
        Ok(())
    }

    /// Starts or continues the handoff of `groups`. Removes the groups that have to wait for a source, and returns the
    /// sources of those whose data this node still needs.
    async fn prepare(&mut self, view: &ClusterView, groups: &mut Vec<ReplicaGroup>) -> CopySources {
        let RepairService { peers, store, topology, .. } = self.repair;
        let configuration = &view.configuration;
        let own_report = NodeReports::from([(peers.me, topology.own_report())]);
        // A group without a primary cannot be handed off.
        groups.retain(|&group| view.primaries(group).next().is_some());
        for &group in &*groups {
            let baseline = (view.epoch_tag(group), store.loss_count(group));
            if self.groups.get(&group).is_none_or(|progress| progress.baseline != baseline) {
                let remaining = self.required_peers(view, group);
                self.groups.insert(group, HandoffProgress { baseline, remaining, has_data: false });
            }
            let has_data = !view.must_keep(group, peers.me)
                || configuration.copy_sources(group, &own_report).next().is_some();
            self.groups.entry(group).and_modify(|progress| progress.has_data |= has_data);
        }
        let lacking = Vec::from_iter(groups.iter().copied().filter(|group| !self.groups[group].has_data));
        let primaries = lacking.iter().flat_map(|&group| view.primaries(group));
        let reports = topology.collect_reports(primaries.collect()).await;
        let mut sources = CopySources::new();
        for group in lacking {
            if configuration.lacks_copy_source(group, &reports) {
                groups.retain(|&other| other != group);
                continue;
            }
            let found =
                sources.entry(group).insert_entry(configuration.copy_sources(group, &reports).collect());
            // An earlier exchange with a source may have taken place before that source had the data.
            let others = found.get().iter().filter(|&&source| source != peers.me);
            self.groups.entry(group).and_modify(|progress| progress.remaining.extend(others));
        }
        sources
    }

    /// Records the groups that were exchanged with one of their `sources`, and ends their state as lost replicas.
    fn record_copies(&mut self, view: &ClusterView, sources: CopySources) -> Result<(), WriteError> {
        let RepairService { peers, store, topology, .. } = self.repair;
        let current = peers.view();
        let mut copied = BTreeSet::new();
        for (group, sources) in sources {
            let Some(progress) = self.groups.get_mut(&group) else { continue };
            // A source that has restarted since its report may have lost its directory.
            let was_exchanged = |source: &NodeId| {
                !progress.remaining.contains(source)
                    && current.process_id(*source) == view.process_id(*source)
            };
            progress.has_data = (sources.is_empty() || sources.iter().any(was_exchanged))
                && progress.baseline == (current.epoch_tag(group), store.loss_count(group));
            copied.extend(progress.has_data.then_some(group));
        }
        topology.clear_lost_replicas(&copied)
    }

    /// Exchanges `groups` with their primaries. Returns the groups that are finished.
    async fn exchange(
        &mut self,
        view: &ClusterView,
        mut groups: Vec<ReplicaGroup>,
    ) -> Result<Vec<ReplicaGroup>, WriteError> {
        let RepairService { peers, store, .. } = self.repair;
        let sources = self.prepare(view, &mut groups).await;
        let mut turns: Vec<BTreeMap<NodeId, Vec<ReplicaGroup>>> = Vec::new();
        for &group in &groups {
            // A group is exchanged with one peer after the other, so that its keys are copied only once. The
            // groups begin with different peers, so that all peers send at the same time.
            let mut remaining = Vec::from_iter(self.groups[&group].remaining.iter().copied());
            remaining.retain(|&peer| view.is_reachable(peer));
            let first = usize::from(group.partition) % remaining.len().max(1);
            remaining.rotate_left(first);
            turns.resize_with(turns.len().max(remaining.len()), BTreeMap::new);
            for (turn, peer) in turns.iter_mut().zip(remaining) {
                turn.entry(peer).or_default().push(group);
            }
        }
        for groups_by_peer in turns {
            self.exchange_concurrently(groups_by_peer).await;
        }
        self.record_copies(view, sources)?;
        for group in groups {
            if self.groups.get(&group).is_some_and(|progress| progress.remaining.is_empty())
                && self.finish_copy(group)
            {
                let remaining = self.required_peers(view, group);
                self.groups.entry(group).and_modify(|progress| progress.remaining = remaining);
            }
        }
        let current_view = peers.view();
        let is_done = |group: &ReplicaGroup, progress: &mut HandoffProgress| {
            progress.has_data
                && progress.remaining.is_empty()
                && progress.baseline == (current_view.epoch_tag(*group), store.loss_count(*group))
        };
        Ok(self.groups.extract_if(.., is_done).map(|(group, _)| group).collect())
    }

    /// Ends the copy of `group`, if this node is copying it. Returns true if the exchanges must be repeated for watches.
    fn finish_copy(&self, group: ReplicaGroup) -> bool {
        let RepairService { exchanges, store, .. } = self.repair;
        self.repair.role_in(group).arriving_in.is_some_and(|epoch| exchanges.finish_copy(group, epoch))
            && !store.change_logs().is_empty()
    }

    /// Exchanges the given groups with each peer, unless the peer does not respond.
    async fn exchange_concurrently(&mut self, mut groups_by_peer: BTreeMap<NodeId, Vec<ReplicaGroup>>) {
        let repair = self.repair;
        let paused = groups_by_peer.keys().filter(|&&peer| repair.backoff.is_paused(peer));
        self.failed
            .extend(paused.map(|&peer| (peer, "the transfers stall or lose their connection".to_owned())));
        groups_by_peer.retain(|&peer, _| {
            repair.peers.view().is_reachable(peer)
                && !repair.backoff.is_paused(peer)
                && !self.unresponsive.contains(&peer)
        });
        let exchanges = stream::iter(groups_by_peer).map(|(peer, groups)| async move {
            let cutoff = Cutoff::NONE;
            without_rule!(SyncWithoutCutoff, let cutoff = background_cutoff(repair));
            let mut completed = Vec::new();
            let result =
                reconcile(repair, peer, cutoff, &groups, &mut RepairReport::default(), &mut completed).await;
            (peer, completed, result)
        });
        let mut exchanges = exchanges.buffer_unordered(CONCURRENT_PEERS_MAX);
        while let Some((peer, completed, result)) = exchanges.next().await {
            // A replica refuses other exchanges while it copies a group, which can take hours. That replica reports its own failures.
            if let Err(reason) = result
                && !matches!(reason, RoundError::Exchange(ExchangeError::Busy))
            {
                let member = repair.peers.view().name(peer);
                tracing::debug!(%member, %reason, "ownership handoff with a peer failed");
                self.failed.insert(peer, reason.to_string());
                self.unresponsive.extend(reason.concerns_all_groups().then_some(peer));
            }
            for group in completed {
                self.groups.entry(group).and_modify(|it| it.remaining.retain(|&it| it != peer));
            }
        }
    }

    /// Returns the peers with which `group` must be exchanged: all other primaries, reachable or not.
    fn required_peers(&self, view: &ClusterView, group: ReplicaGroup) -> BTreeSet<NodeId> {
        let RepairService { peers, store, .. } = self.repair;
        let is_primary = view.must_keep(group, peers.me);
        let has_nothing = store.keys_in(group) == 0 && store.clock(group).is_empty();
        without_rule!(HandoffBeforeDrop, let has_nothing = true);
        if !is_primary && has_nothing {
            return BTreeSet::new();
        }
        let others = view.primaries(group).filter(|&node| node != peers.me);
        without_rule!(WaitForDownReplicas, return others.filter(|&node| view.is_reachable(node)).collect());
        without_rule!(SyncWithAll if is_primary, return others.take(1).collect());
        without_rule!(HandoffToAll if !is_primary, return others.take(1).collect());
        others.collect()
    }

    /// Deletes the local data of `group`, and stops if the group's epoch tag is no longer `epoch_tag`.
    /// Returns the number of keys and bytes deleted.
    async fn drop_group(&self, group: ReplicaGroup, epoch_tag: EpochTag) -> Result<(u64, u64), WriteError> {
        let mut keys = 0;
        let mut bytes = 0;
        let mut after = None;
        let mut commits = PendingCommits::default();
        loop {
            let drop_page = || {
                let is_current = self.repair.peers.view().epoch_tag(group) == epoch_tag;
                is_current.then(|| self.repair.store.drop_page(group, after.as_ref(), KEYS_PER_STEP))
            };
            let Some(dropped) = self.repair.step(drop_page).await.transpose()? else { break };
            self.repair.counters.keys_dropped.add(dropped.keys);
            (keys, bytes, after) = (keys + dropped.keys, bytes + dropped.bytes, dropped.next);
            if commits.push(dropped.commit).await.is_err() || after.is_none() {
                break;
            }
        }
        commits.finish().await.ok();
        Ok((keys, bytes))
    }
}
