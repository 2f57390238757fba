//! Anti-entropy: compares partitions with another replica in the background and makes both hold the same.
//!
//! A round asks one member which of the common partitions differ (one message), then runs an exchange for each that
//! does, and removes the tombstones that by then all their owners are known to have seen. The rounds are here; one
//! exchange, from either side, is in [`super::exchange`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_membership::chain::{Fence, Rule};
use chinwag_merkle::{Cut, ROOTS_MAX, Roots, Sum, TreeId, element};
use chinwag_protocol::wire::{MemberState, NotCompared, Refusal, RepairReport, RepairScope};
use chinwag_storage::{Causal, Life, WriteError};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::{sleep, timeout};

use super::Repair;
use super::exchange::{ExchangeError, Swapped};
use super::tending;
use crate::cluster::view::View;
use crate::cluster::wire::MemberResponse;
use crate::cluster::{Compared, MEMBER_TIMEOUT};
use crate::place::tree_of;

/// Exchanges over different trees that run side by side, with the one partner of a round.
pub(crate) const EXCHANGES_AT_ONCE: usize = 8;
/// A member that is in another round is asked again after this long, for a while.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
const BUSY_RETRIES: u32 = 50;

/// How long an operator's repair waits for a sign of life from a peer.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// A version that is younger may still be on its way to some replica: no write and no hint that is not late takes longer.
const GRACE_MILLIS: u64 = 5_000;

/// Records of expired values are removed this long after they expired: what one member's clock has removed is over for
/// all, so that a clock ahead by less ends no value early.
const EXPIRY_GRACE: Duration = Duration::from_secs(60);

/// Runs rounds until this member stops: with one that is owed a write for which no hint could be kept, or with a random
/// one.
pub(crate) async fn run(repair: Arc<Repair>) {
    let (Some(interval), ambient) = (repair.config.repairs.anti_entropy, &repair.ambient) else { return };
    loop {
        let pause = ambient.draw(|rng| interval.mul_f64(rng.random_range(0.5..1.5)));
        let Some(()) = ambient.unless_stopped(sleep(pause)).await else { return };
        let (mut partners, view) = (partners(&repair), repair.cluster.view());
        partners.retain(|&it| !repair.cluster.is_in_doubt(&view, it));
        let owed = repair.replica.first_owed(&partners);
        let partner = owed.or_else(|| ambient.draw(|rng| partners.choose(rng).copied()));
        let Some(partner) = partner else { continue };
        let Some(()) = ambient.unless_stopped(background_round(&repair, partner)).await else { return };
    }
}

async fn background_round(repair: &Repair, partner: NodeId) {
    let name = repair.cluster.view().name(partner);
    let mut report = RepairReport::default();
    let cut = background_cut(repair);
    let trees = shared_trees(repair, partner);
    match round(repair, partner, cut, &trees, &mut report).await {
        Ok(()) => repair.replica.no_longer_owes(partner),
        Err(reason) => tracing::debug!(member = %name, %reason, "round of anti-entropy broke off"),
    }
    purge(repair).await;
    if report.keys_sent + report.keys_received > 0 {
        let RepairReport { keys_sent, keys_received, partitions_differed, .. } = report;
        tracing::info!(member = %name, partitions_differed, keys_sent, keys_received, "anti-entropy repaired");
    }
}

/// One round with each member that may hold what this one lacks, or with the one that is named, over everything, however
/// young. Those that are not there are reported: what they alone hold is missing.
pub(crate) async fn repair(repair: &Repair, scope: &RepairScope) -> Result<RepairReport, Refusal> {
    let view = repair.cluster.view();
    if !view.configuration.is_present(repair.cluster.me) {
        return Err(Refusal::unavailable(
            "this member is not admitted, and owns nothing: `chinwag status` says more",
        ));
    }
    let mut others: Vec<NodeId> =
        view.configuration.present().filter(|&it| it != repair.cluster.me).collect();
    if let Some(name) = &scope.with {
        others.retain(|&it| view.name(it) == *name);
        if others.is_empty() {
            return Err(Refusal::invalid(format!("there is no other member named {name}")));
        }
    }
    let count = repair.config.founding.partitions.count();
    let is_off = |&(first, last): &(u16, u16)| first > last || u32::from(last) >= count;
    if let Some((first, last)) = scope.partitions.filter(is_off) {
        return Err(Refusal::invalid(format!(
            "there are no partitions {first} to {last}: there are {count}, from 0"
        )));
    }
    if let Err(error) = tending::mend(repair).await {
        return Err(Refusal::internal(error.to_string()));
    }
    let in_scope =
        |tree: &TreeId| scope.partitions.is_none_or(|(first, last)| (first..=last).contains(&tree.partition));
    let shared = |other| (other, Vec::from_iter(shared_trees(repair, other).into_iter().filter(in_scope)));
    let peers: Vec<_> = others.into_iter().map(shared).filter(|(_, trees)| !trees.is_empty()).collect();
    // Rounds run one at a time, so an unreachable peer must not get one.
    let pings = join_all(peers.iter().map(|(other, _)| check_reachable(repair, *other))).await;
    let mut report = RepairReport::default();
    for ((other, trees), ping) in peers.into_iter().zip(pings) {
        let compared = match ping {
            Ok(()) => round(repair, other, Cut::NONE, &trees, &mut report).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = compared {
            let partitions: BTreeSet<u16> = trees.iter().map(|tree| tree.partition).collect();
            let (member, partitions) = (repair.cluster.view().name(other), partitions.len() as u64);
            report.failed.push(NotCompared { member, partitions, reason });
        }
    }
    purge(repair).await;
    Ok(report)
}

/// Fails with the reason if `peer` is down, or if it does not respond to this node.
async fn check_reachable(repair: &Repair, peer: NodeId) -> Result<(), String> {
    if let Some(reason) = why_unreachable(&repair.cluster.view(), peer) {
        return Err(reason.to_owned());
    }
    match timeout(PING_TIMEOUT, repair.cluster.ping(peer)).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_elapsed) => Err(format!("it did not respond to this node within {} s", PING_TIMEOUT.as_secs())),
    }
}

fn why_unreachable(view: &View, member: NodeId) -> Option<&'static str> {
    if view.is_reachable(member) {
        return None;
    }
    Some(match view.members.get(&member).map(|it| it.info.state) {
        Some(MemberState::Left) => "it has left",
        Some(MemberState::Alive | MemberState::Suspect | MemberState::Down) => "it is down",
        None => "it was never met",
    })
}

/// Answers which of another member's trees differ from this one's, once what it says of this one is durable.
pub(crate) async fn compare(repair: &Repair, from: NodeId, fence: Fence, roots: &Roots) -> MemberResponse {
    if fence != repair.cluster.view().configuration.version().fence() && !Rule::FillSealed.is_off() {
        return MemberResponse::OtherEpoch;
    }
    let (cut, latest) = (roots.cut(), background_cut(repair));
    if cut != Cut::NONE && latest < cut {
        return MemberResponse::Earlier(latest);
    }
    // Whoever asks for everything waits for it; in the background what is not sure yet is left to the next round.
    if cut == Cut::NONE
        && let Err(error) = tending::mend(repair).await
    {
        return MemberResponse::Failed(error.to_string());
    }
    let mut seen = Seen::new(repair);
    let view = repair.cluster.view();
    let (mut known, mut unsure) = (Vec::new(), Vec::new());
    let compared = roots.differing(repair.exchanges.tree_key.id(), |tree| {
        let root =
            if view.is_owner(tree, repair.cluster.me) { repair.root(tree, cut, &mut seen) } else { None };
        if root.is_some() { &mut known } else { &mut unsure }.push(tree);
        root
    });
    let differing = match compared {
        Ok(differing) => differing,
        Err(mismatch) => return MemberResponse::Failed(mismatch.to_string()),
    };
    if let Err(error) = repair.store.barrier().await {
        return MemberResponse::Failed(error.to_string());
    }
    repair.pairs.compared(from, &known, &differing);
    seen.by(repair, from, &differing);
    MemberResponse::Compared { differing, unsure }
}

/// Reachable members with which some partition is to be compared.
fn partners(repair: &Repair) -> Vec<NodeId> {
    let view = repair.cluster.view();
    let others = view.members.keys().copied().filter(|&it| it != repair.cluster.me && view.is_reachable(it));
    others.filter(|&it| !shared_trees(repair, it).is_empty()).collect()
}

/// The trees that this member and `partner` both own.
fn shared_trees(repair: &Repair, partner: NodeId) -> Vec<TreeId> {
    let view = repair.cluster.view();
    trees_of(&view, repair.cluster.me).filter(|&it| view.is_owner(it, partner)).collect()
}

/// Each tree that this member owns with each other owner: what is to be equal.
pub(crate) fn owned_pairs(repair: &Repair) -> Vec<(TreeId, NodeId)> {
    let view = repair.cluster.view();
    let me = repair.cluster.me;
    let others = |tree| view.owners(tree).filter(move |&it| it != me).map(move |it| (tree, it));
    trees_of(&view, me).flat_map(others).collect()
}

fn trees_of(view: &View, member: NodeId) -> impl Iterator<Item = TreeId> {
    view.configuration
        .placements()
        .map(|(slot, _)| tree_of(slot))
        .filter(move |&it| view.is_owner(it, member))
}

/// The cut of rounds in the background.
pub(super) fn background_cut(repair: &Repair) -> Cut {
    Cut::at(repair.ambient.clocks.now(), GRACE_MILLIS)
}

/// One round, when its turn has come.
async fn round(
    repair: &Repair,
    partner: NodeId,
    cut: Cut,
    trees: &[TreeId],
    report: &mut RepairReport,
) -> Result<(), String> {
    let _turn = repair.rounds.acquire().await.map_err(|_closed| "the member is stopping".to_owned())?;
    report.exchanges += 1;
    repair.counts.rounds.increment();
    reconcile(repair, partner, cut, trees, report, &mut Vec::new()).await
}

/// Compares `trees` with `partner`, as of `cut` or the partner's if that is earlier, and repairs those that differ. Adds those to
/// `whole` of which each now has all that the other had.
pub(super) async fn reconcile(
    repair: &Repair,
    partner: NodeId,
    cut: Cut,
    trees: &[TreeId],
    report: &mut RepairReport,
    whole: &mut Vec<TreeId>,
) -> Result<(), String> {
    let mut first_error = None;
    for trees in trees.chunks(ROOTS_MAX) {
        let (cut, differing) = match ask_differing(repair, partner, cut, trees, whole).await? {
            Compared::Trees { differing, .. } => (cut, differing),
            Compared::Earlier(cut) => match ask_differing(repair, partner, cut, trees, whole).await? {
                Compared::Trees { differing, .. } => (cut, differing),
                Compared::Earlier(_) => return Err("its clock goes back".to_owned()),
            },
        };
        report.partitions_differed += differing.len() as u64;
        // Without a cut all that is on its way differs, and in a move everything does.
        let spaced = stream::iter(differing).then(|tree| async move {
            if cut == Cut::NONE {
                repair.exchanges.budget.make_way().await;
            }
            tree
        });
        let exchanges = spaced
            .boxed()
            .map(|tree| async move { (tree, exchange_whole(repair, partner, tree, cut).await) });
        let mut exchanges = exchanges.buffer_unordered(EXCHANGES_AT_ONCE);
        while let Some((tree, (swapped, ended))) = exchanges.next().await {
            whole.extend(swapped.is_whole.then_some(tree));
            report.keys_sent += swapped.sent;
            report.keys_received += swapped.received;
            // One tree that cannot be repaired is no reason to leave the others.
            if let Err(error) = ended {
                first_error.get_or_insert(error);
            }
        }
    }
    first_error.map_or(Ok(()), |error| Err(error.to_string()))
}

/// Asks which of `trees` differ at `partner` as of `cut`; adds the others to `equal`.
async fn ask_differing(
    repair: &Repair,
    partner: NodeId,
    cut: Cut,
    trees: &[TreeId],
    equal: &mut Vec<TreeId>,
) -> Result<Compared, String> {
    let salt = repair.ambient.draw(|rng| rng.random());
    let mut seen = Seen::new(repair);
    let totals = trees.iter().filter_map(|&it| Some((it, repair.root(it, cut, &mut seen)?)));
    let totals: Vec<(TreeId, Sum)> = totals.collect();
    let roots = Roots::new(repair.exchanges.tree_key.id(), cut, salt, totals.iter().copied());
    repair.store.barrier().await.map_err(|error| error.to_string())?;
    let answer = timeout(MEMBER_TIMEOUT, repair.cluster.compare(partner, roots)).await;
    let answer = answer.map_err(|_elapsed| "no answer in time".to_owned())?;
    let compared = answer.map_err(|error| error.to_string())?;
    if let Compared::Trees { differing, unsure } = &compared {
        let known = totals.iter().map(|(tree, _)| *tree).filter(|tree| !unsure.contains(tree));
        equal.extend(known.clone().filter(|tree| !differing.contains(tree)));
        repair.pairs.compared(partner, &known.collect::<Vec<_>>(), differing);
        seen.clocks.retain(|tree, _| !unsure.contains(tree));
        seen.by(repair, partner, differing);
    }
    Ok(compared)
}

/// Exchanges over one tree until all of it was looked at; what was swapped before an error counts.
///
/// Without a cut it goes on until one exchange was whole. In the background that is left to the next round.
async fn exchange_whole(
    repair: &Repair,
    partner: NodeId,
    tree: TreeId,
    cut: Cut,
) -> (Swapped, Result<(), ExchangeError>) {
    let mut total = Swapped::default();

    let mut busy = 0;
    loop {
        match repair.exchange(partner, tree, cut, total.resume).await {
            Ok(swapped) => {
                repair.pairs.exchanged(partner, tree, &swapped);
                repair.counts.bytes.add(swapped.bytes);
                repair.counts.round_trips.add(swapped.round_trips);
                total.add(&swapped);
                (total.resume, total.is_whole) = (swapped.resume, swapped.is_whole);
                if swapped.is_whole || swapped.resume.is_none() && cut != Cut::NONE {
                    return (total, Ok(()));
                }
            }
            Err(ExchangeError::Busy) if busy < BUSY_RETRIES => {
                busy += 1;
                sleep(repair.ambient.draw(|rng| BUSY_PAUSE.mul_f64(rng.random_range(0.5..1.5)))).await;
            }
            Err(error) => return (total, Err(error)),
        }
    }
}

/// Removes what tombstones can go.
async fn purge(repair: &Repair) {
    for tree in repair.store.trees_with_tombstones(repair.surely_over()) {
        let Some(others) = repair.lives_of_other_owners(tree) else { continue };
        if let Err(error) = purge_tree(repair, tree, &others).await {
            tracing::debug!(%error, "tombstones stay");
            return;
        }
    }
}

async fn purge_tree(repair: &Repair, tree: TreeId, others: &[Life]) -> Result<(), WriteError> {
    loop {
        let purged =
            repair.store.purge(tree, others, repair.surely_over(), |it| repair.replica.settled.frees(it))?;
        repair.counts.tombstones_purged.add(purged.keys);
        if !purged.more {
            return Ok(());
        }
        tokio::task::yield_now().await;
    }
}

/// The clocks that went into roots, of trees whose tombstones wait for others to have seen them. A member whose
/// root is the same has seen the same.
#[derive(Debug)]
struct Seen {
    wanted: BTreeSet<TreeId>,
    clocks: BTreeMap<TreeId, Causal>,
}

impl Seen {
    fn new(repair: &Repair) -> Self {
        let wanted = repair.store.trees_with_tombstones(repair.surely_over()).into_iter().collect();
        Self { wanted, clocks: BTreeMap::new() }
    }

    /// Notes that `member` has seen all of them but those of the trees that differ.
    fn by(mut self, repair: &Repair, member: NodeId, differing: &[TreeId]) {
        for tree in differing {
            self.clocks.remove(tree);
        }
        for (tree, clock) in self.clocks {
            repair.hear_clock(tree, member, &clock);
        }
    }
}

impl Repair {
    /// The wall time by which what expired is over for every member whose clock is not off by more than may be.
    fn surely_over(&self) -> u64 {
        self.ambient.now().saturating_sub(u64::try_from(EXPIRY_GRACE.as_millis()).unwrap_or(u64::MAX))
    }

    /// What the replicas of a tree compare: all its keys, and its clock as one more, since clocks are
    /// brought together by exchanges too.
    fn root(&self, tree: TreeId, cut: Cut, seen: &mut Seen) -> Option<Sum> {
        let (mut sum, clock) = self.store.root(tree, cut)?;
        let bytes = postcard::to_stdvec(&clock).expect("a clock always serializes");
        sum.add(element(&self.exchanges.tree_key, b"clock", &bytes));
        if seen.wanted.contains(&tree) {
            seen.clocks.insert(tree, clock);
        }
        Some(sum)
    }

    /// The owners of a tree but this member, whether they are there or not; `None` if one was never met, or this is none.
    fn lives_of_other_owners(&self, tree: TreeId) -> Option<Vec<Life>> {
        let view = self.cluster.view();
        let (me, placement) = (self.cluster.me, view.placement(tree));
        let is_awaited = |it: &NodeId| {
            let is_new = placement.replicas().contains(it)
                && (placement.prev().is_empty() || !Rule::PurgeNew.is_off());
            *it != me && (is_new || placement.prev().contains(it) && !Rule::PurgeOld.is_off())
        };
        view.is_owner(tree, me)
            .then(|| view.owners(tree).filter(is_awaited).map(|it| self.life_of(it)).collect())?
    }
}
