//! Anti-entropy: compares Merkle trees with another replica in the background and repairs the differences
//! (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 4.7).
//!
//! A round compares the roots of all replica groups shared with one peer, runs an exchange for each group
//! that differs, and then purges the tombstones that all primaries are known to have seen (tombstone garbage
//! collection). This module runs the rounds; [`super::exchange`] implements both sides of one exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{CUTOFF_PERIOD_MS, Cutoff, Digest, ROOTS_MAX, ReplicaGroup, RootHashes};
use chinwag_protocol::wire::{ErrorResponse, MemberState, RepairFailure, RepairReport, RepairScope};
use chinwag_safety::without_rule;
use chinwag_storage::{CommitError, DotSet, NodeGeneration, WriteError};
use chinwag_topology::EpochTag;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Instrument as _;

use super::exchange::{ExchangeError, ExchangeOutcome, ExchangeScope, ExchangeSize};
use super::{RepairService, reclamation, scrubber};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::PeerResponse;
use crate::cluster::{PEER_TIMEOUT, RootComparison, RpcError};

/// After this long, a background round no longer delays the rounds with other peers.
const SLOW_ROUND: Duration = Duration::from_secs(30);
/// The mean pause before retrying an exchange that the peer rejected as busy. The pause grows with each retry.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
const BUSY_RETRIES: u32 = 10;
/// After this many incomplete passes over a group, both sides send all keys. The differences with a replica that only
/// sends never shrink, and may be too many for one comparison.
const COMPARING_PASSES_MAX: u32 = 2;

/// How long a repair started by an operator waits for a peer to respond to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// Background rounds ignore versions younger than this, which may still be in flight to a replica. Writes and
/// timely hints arrive within this time.
const IN_FLIGHT_GRACE_MS: u64 = 5_000;

/// A comparison that ends this long after a purge has begun after that purge, and has a later cutoff.
const PURGE_PERIOD_MIN: Duration = Duration::from_mins(1);

/// The reason why a round with one peer did not compare or repair all its replica groups.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    #[error("the peer has left the cluster")]
    PeerLeft,
    #[error("the peer is down")]
    PeerDown,
    #[error("the peer's address is unknown")]
    PeerUnknown,
    #[error("the peer did not respond within {} s", PING_TIMEOUT.as_secs())]
    PingTimedOut,
    /// The peer did not respond to the root comparison.
    #[error("request timed out")]
    TimedOut,
    /// The peer asked for an earlier cutoff twice in a row.
    #[error("the peer's clock moved backward")]
    CutoffMovedBack,
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
}

impl RoundError {
    /// Returns false if the peer responds, and only the exchanges of some replica groups have failed.
    pub(super) const fn concerns_all_groups(&self) -> bool {
        !matches!(self, Self::Exchange(_) | Self::Rpc(RpcError::EpochMismatch))
    }
}

/// Runs anti-entropy rounds until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let Some(interval) = repair.config.repair.anti_entropy else { return };
    let mut schedule = Schedule::new(&repair, interval);
    let rounds = async {
        loop {
            for peer in schedule.next_peers(&repair).await {
                let shared = repair.clone();
                let (running, finished) = oneshot::channel::<()>();
                let task = async move {
                    shared.context.run_until_cancelled(background_round(&shared, peer)).await;
                    drop(running);
                };
                repair.context.tasks.spawn(task.in_current_span());
                timeout(SLOW_ROUND, finished).await.ok();
            }
            purge_tombstones(&repair).await;
        }
    };
    repair.context.run_until_cancelled(rounds).await;
}

/// Chooses the times and the peers of background rounds.
///
/// Random choices set no limit on the time for which a replica lacks the writes that have no hints. A node that has
/// restarted with data therefore first *catches up*: the node runs one round with every peer.
#[derive(Debug)]
struct Schedule {
    interval: Duration,
    /// The earliest start of the catch-up. `None` if the catch-up has begun or is not needed.
    catch_up_at: Option<Instant>,
    /// The peers that wait for their round of the catch-up.
    queued: BTreeSet<NodeId>,
}

impl Schedule {
    fn new(repair: &RepairService, interval: Duration) -> Self {
        // After a crash, the keys of dirty leaves are not counted yet.
        let has_data = !repair.store.is_empty() || repair.store.has_dirty_leaves();
        // An earlier round would ignore the last writes before the restart.
        let delay = interval.max(Duration::from_millis(IN_FLIGHT_GRACE_MS + CUTOFF_PERIOD_MS));
        let catch_up_at = (has_data && repair.config.repair.catch_up).then(|| Instant::now() + delay);
        Self { interval, catch_up_at, queued: BTreeSet::new() }
    }

    /// Waits until rounds are due, and returns their peers: all available peers in the queue, or else one peer that
    /// missed a write for which no hint could be stored, or else a random peer.
    async fn next_peers(&mut self, repair: &RepairService) -> Vec<NodeId> {
        let now = Instant::now();
        let due = now + repair.context.with_rng(|rng| self.interval.mul_f64(rng.random_range(0.5..1.5)));
        sleep_until(self.catch_up_at.filter(|&start| now < start && start < due).unwrap_or(due)).await;
        // A round would skip the groups that have dirty leaves.
        let may_begin = |start: &mut Instant| *start <= Instant::now() && !repair.store.has_dirty_leaves();
        if self.catch_up_at.take_if(may_begin).is_some() {
            self.queued.extend(repair.peers.view().shared_groups().keys());
        }
        let available = available_peers(repair);
        let queued: Vec<_> = self.queued.extract_if(.., |peer| available.contains(peer)).collect();
        if !queued.is_empty() {
            return queued;
        }
        let behind = repair.replica.first_with_missed_writes(&available);
        Vec::from_iter(behind.or_else(|| repair.context.with_rng(|rng| available.choose(rng).copied())))
    }
}

async fn background_round(repair: &RepairService, peer: NodeId) {
    let name = repair.peers.view().name(peer);
    let mut report = RepairReport::default();
    let cutoff = background_cutoff(repair);
    let groups = shared_groups(repair, peer);
    match run_round(repair, peer, cutoff, &groups, &mut report).await {
        Ok(()) => repair.replica.clear_missed_writes(peer),
        Err(reason) => tracing::debug!(member = %name, %reason, "anti-entropy round failed"),
    }
    if report.keys_sent + report.keys_received > 0 {
        let RepairReport { keys_sent, keys_received, partitions_differed, .. } = report;
        tracing::info!(member = %name, partitions_differed, keys_sent, keys_received, "anti-entropy \
            repaired keys");
    }
}

/// Runs a repair requested by an operator: one round without a cutoff with each peer that shares a replica
/// group in `scope`. Unreachable peers are listed in the report, because data that only they hold is still
/// missing.
pub(crate) async fn repair(
    repair: &RepairService,
    scope: &RepairScope,
) -> Result<RepairReport, ErrorResponse> {
    let view = repair.peers.view();
    if !view.configuration.is_current_member(repair.peers.me) {
        return Err(ErrorResponse::unavailable(
            "this node has nothing to repair, because it has not joined the ring",
        )
        .with_hint("run `chinwag cluster status` for details"));
    }
    let mut others: Vec<NodeId> =
        view.configuration.current_members().filter(|&it| it != repair.peers.me).collect();
    if let Some(name) = &scope.with {
        others.retain(|&peer| view.name(peer) == *name);
        if others.is_empty() {
            return Err(ErrorResponse::invalid(format!("this node has no peer named {name}"))
                .with_hint("list the nodes with `chinwag cluster members`"));
        }
    }
    let count = repair.config.parameters.partitions.count();
    let is_out_of_range = |&(first, last): &(u16, u16)| first > last || u32::from(last) >= count;
    if let Some((first, last)) = scope.partitions.filter(is_out_of_range) {
        return Err(ErrorResponse::invalid(format!(
            "invalid partition range {first} to {last}: the ring has {count} partitions, numbered from 0"
        )));
    }
    if let Err(error) = scrubber::rebuild_dirty_leaves(repair).await {
        return Err(ErrorResponse::internal(error.to_string()));
    }
    let in_scope = |group: &ReplicaGroup| {
        scope.partitions.is_none_or(|(first, last)| (first..=last).contains(&group.partition))
    };
    let shared = |other| (other, Vec::from_iter(shared_groups(repair, other).into_iter().filter(in_scope)));
    let peers: Vec<_> = others.into_iter().map(shared).filter(|(_, groups)| !groups.is_empty()).collect();
    // Rounds run one at a time, so an unreachable peer must not get one.
    let pings = join_all(peers.iter().map(|(other, _)| check_reachable(repair, *other))).await;
    let mut report = RepairReport::default();
    for ((other, groups), ping) in peers.into_iter().zip(pings) {
        let compared = match ping {
            Ok(()) => run_round(repair, other, Cutoff::NONE, &groups, &mut report).await,
            Err(error) => Err(error),
        };
        if let Err(error) = compared {
            let partitions: BTreeSet<u16> = groups.iter().map(|group| group.partition).collect();
            let member = repair.peers.view().name(other);
            let partitions = partitions.len() as u64;
            report.failed.push(RepairFailure { peer: member, partitions, reason: error.to_string() });
        }
    }
    reclamation::reclaim_expired(repair).await;
    purge_tombstones(repair).await;
    Ok(report)
}

/// Fails if `peer` is down or does not respond to this node.
pub(super) async fn check_reachable(repair: &RepairService, peer: NodeId) -> Result<(), RoundError> {
    if let Some(error) = why_unreachable(&repair.peers.view(), peer) {
        return Err(error);
    }
    let response = timeout(PING_TIMEOUT, repair.peers.ping(peer)).await;
    Ok(response.map_err(|_elapsed| RoundError::PingTimedOut)??)
}

fn why_unreachable(view: &ClusterView, peer: NodeId) -> Option<RoundError> {
    if view.is_reachable(peer) {
        return None;
    }
    Some(match view.members.get(&peer).map(|it| it.info.state) {
        Some(MemberState::Left) => RoundError::PeerLeft,
        Some(MemberState::Alive | MemberState::Suspect | MemberState::Down) => RoundError::PeerDown,
        None => RoundError::PeerUnknown,
    })
}

/// Handles a root comparison: responds with the replica groups that differ, once the state that the response
/// describes is durable.
pub(crate) async fn handle_compare_roots(
    repair: &RepairService,
    from: NodeId,
    epoch_tag: EpochTag,
    roots: &RootHashes,
) -> PeerResponse {
    let is_same_epoch = epoch_tag == repair.peers.view().configuration.id().epoch_tag();
    without_rule!(SyncInSameEpoch, let is_same_epoch = true);
    if !is_same_epoch {
        return PeerResponse::EpochMismatch;
    }
    let cutoff = roots.cutoff();
    let latest = background_cutoff(repair);
    if cutoff != Cutoff::NONE && latest < cutoff {
        return PeerResponse::EarlierCutoff(latest);
    }
    // A comparison without a cutoff waits for dirty leaves to be rebuilt. A background comparison leaves the
    // affected groups to the next round.
    if cutoff == Cutoff::NONE
        && let Err(error) = scrubber::rebuild_dirty_leaves(repair).await
    {
        return PeerResponse::Failed(error.to_string());
    }
    let mut compared_clocks = ComparedClocks::new(repair);
    let view = repair.peers.view();
    let mut known = Vec::new();
    let mut unknown = Vec::new();
    let compared = roots.differing(repair.exchanges.tree_key.id(), |group| {
        let root = if view.is_primary(group, repair.peers.me) {
            repair.root(group, cutoff, &mut compared_clocks)
        } else {
            None
        };
        if root.is_some() { &mut known } else { &mut unknown }.push(group);
        root
    });
    let differing = match compared {
        Ok(differing) => differing,
        Err(mismatch) => return PeerResponse::Failed(mismatch.to_string()),
    };
    if let Err(error) = repair.store.comparison_barrier(cutoff).await {
        return PeerResponse::Failed(error.to_string());
    }
    repair.exchange_status.record_comparison(from, &known, &differing);
    compared_clocks.record_for_peer(repair, from, &differing);
    PeerResponse::RootsCompared { differing, unknown }
}

/// Returns the peers that share a replica group with this node, and with which a background round can begin now.
fn available_peers(repair: &RepairService) -> Vec<NodeId> {
    let view = repair.peers.view();
    let is_available = |&peer: &NodeId| {
        view.is_reachable(peer)
            && !repair.peers.is_connection_failing(&view, peer)
            && !repair.backoff.is_paused(peer)
            && repair.round_lock(peer).try_lock().is_ok()
    };
    view.shared_groups().keys().copied().filter(is_available).collect()
}

/// Returns the replica groups of which both this node and `peer` are primaries.
fn shared_groups(repair: &RepairService, peer: NodeId) -> Vec<ReplicaGroup> {
    repair.peers.view().shared_groups().get(&peer).cloned().unwrap_or_default()
}

/// Returns every pair of a replica group that this node owns and another primary of that group.
pub(crate) fn owned_pairs(repair: &RepairService) -> Vec<(ReplicaGroup, NodeId)> {
    let view = repair.peers.view();
    let shared = view.shared_groups().iter();
    shared.flat_map(|(&peer, groups)| groups.iter().map(move |&group| (group, peer))).collect()
}

/// Returns the cutoff for background rounds.
pub(super) fn background_cutoff(repair: &RepairService) -> Cutoff {
    Cutoff::at(repair.context.cluster_time.now_ms(), IN_FLIGHT_GRACE_MS)
}

/// Runs one round, after waiting for any other round that this node has started with `peer`.
async fn run_round(
    repair: &RepairService,
    peer: NodeId,
    cutoff: Cutoff,
    groups: &[ReplicaGroup],
    report: &mut RepairReport,
) -> Result<(), RoundError> {
    let _lock = repair.round_lock(peer).lock_owned().await;
    report.exchanges += 1;
    repair.counters.rounds.increment();
    reconcile(repair, peer, cutoff, groups, report, &mut Vec::new()).await
}

/// Compares `groups` with `peer` as of `cutoff`, or as of the peer's cutoff if that is earlier, and repairs
/// the groups that differ. Appends to `completed` each group in which both sides now have everything that the
/// other had. Fails with [`ExchangeError::Busy`] only if no group has another error.
pub(super) async fn reconcile(
    repair: &RepairService,
    peer: NodeId,
    cutoff: Cutoff,
    groups: &[ReplicaGroup],
    report: &mut RepairReport,
    completed: &mut Vec<ReplicaGroup>,
) -> Result<(), RoundError> {
    let view = &*repair.peers.view();
    let mut first_error = None;
    let mut is_busy = false;
    for groups in groups.chunks(ROOTS_MAX) {
        let (cutoff, differing) = match find_differing(repair, peer, cutoff, groups, completed).await? {
            RootComparison::Groups { differing, .. } => (cutoff, differing),
            RootComparison::EarlierCutoff(cutoff) => {
                match find_differing(repair, peer, cutoff, groups, completed).await? {
                    RootComparison::Groups { differing, .. } => (cutoff, differing),
                    RootComparison::EarlierCutoff(_) => return Err(RoundError::CutoffMovedBack),
                }
            }
        };
        report.partitions_differed += differing.len() as u64;
        let tries_small = differing.len() > ExchangeSize::Large.concurrency();
        // An incomplete replica is likely to lack many keys.
        let (mut small, mut large): (Vec<_>, Vec<_>) = differing
            .into_iter()
            .partition(|&group| tries_small && repair.store.synced_epoch(group).is_some());
        for size in [ExchangeSize::Small, ExchangeSize::Large] {
            let groups = std::mem::take(if size == ExchangeSize::Small { &mut small } else { &mut large });
            let exchanges = stream::iter(groups).map(|group| async move {
                (group, exchange_group(repair, view, peer, group, cutoff, size).await)
            });
            let mut exchanges = exchanges.buffer_unordered(size.concurrency());
            while let Some((group, (outcome, result))) = exchanges.next().await {
                completed.extend(outcome.is_complete.then_some(group));
                report.keys_sent += outcome.sent;
                report.keys_received += outcome.received;
                // A failure in one replica group does not stop the repair of the others.
                match result {
                    Ok(()) => repair.backoff.record_success(peer),
                    Err(ExchangeError::TooLarge) if size == ExchangeSize::Small => large.push(group),
                    Err(ExchangeError::Busy) => is_busy = true,
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
    }
    if let Some(error) = first_error.as_ref().filter(|error| error.is_interruption()) {
        repair.backoff.record_interruption(peer, &repair.peers.view().name(peer), error);
    }
    first_error.or(is_busy.then_some(ExchangeError::Busy)).map_or(Ok(()), |error| Err(error.into()))
}

/// Asks `peer` which of `groups` differ as of `cutoff`. Appends the other groups to `equal`.
async fn find_differing(
    repair: &RepairService,
    peer: NodeId,
    cutoff: Cutoff,
    groups: &[ReplicaGroup],
    equal: &mut Vec<ReplicaGroup>,
) -> Result<RootComparison, RoundError> {
    let salt = repair.context.with_rng(|rng| rng.random());
    let mut compared_clocks = ComparedClocks::new(repair);
    let digests =
        groups.iter().filter_map(|&group| Some((group, repair.root(group, cutoff, &mut compared_clocks)?)));
    let digests: Vec<(ReplicaGroup, Digest)> = digests.collect();
    let roots = RootHashes::new(repair.exchanges.tree_key.id(), cutoff, salt, digests.iter().copied());
    repair.store.comparison_barrier(cutoff).await?;
    let response = timeout(PEER_TIMEOUT, repair.topology.replica_rpc().compare_roots(peer, roots)).await;
    let mut compared = response.map_err(|_elapsed| RoundError::TimedOut)??;
    if let RootComparison::Groups { differing, unknown } = &mut compared {
        let known = digests.iter().map(|(group, _)| *group).filter(|group| !unknown.contains(group));
        // Only an exchange moves scattered dots into the clock if the peer lacks the same versions.
        let needs_exchange =
            |group: &_| repair.store.has_scattered_dots(*group) && !differing.contains(group);
        differing.extend(Vec::from_iter(known.clone().filter(needs_exchange)));
        equal.extend(known.clone().filter(|group| !differing.contains(group)));
        repair.exchange_status.record_comparison(peer, &known.collect::<Vec<_>>(), differing);
        compared_clocks.clocks.retain(|group, _| !unknown.contains(group));
        compared_clocks.record_for_peer(repair, peer, differing);
    }
    Ok(compared)
}

/// Repairs one replica group with `peer`. An exchange may stop early at a size limit, and the next exchange
/// then resumes from that position. Returns the combined outcome, which includes the work done before any
/// error.
///
/// With [`Cutoff::NONE`], the exchanges repeat until one is [complete](ExchangeOutcome::is_complete), which
/// means that each side has everything that the other had. With any other cutoff, as in background rounds,
/// the function returns after one pass over the group, even if the outcome is not complete. The next round
/// finds any remaining differences.
///
/// The exchanges also end if one side is a primary in the round's `view`, but has handed the group off since. That side is deleting
/// its keys, and would be sent all of them again.
async fn exchange_group(
    repair: &RepairService,
    view: &ClusterView,
    peer: NodeId,
    group: ReplicaGroup,
    cutoff: Cutoff,
    size: ExchangeSize,
) -> (ExchangeOutcome, Result<(), ExchangeError>) {
    // Scattered dots need the peer's clock. While writes keep getting lost, no exchange with a cutoff would be complete.
    let cutoff = if repair.store.has_scattered_dots(group) { Cutoff::NONE } else { cutoff };
    let mut total = ExchangeOutcome::default();
    let mut busy_retries = 0;
    let mut passes = 0;
    let has_handed_off = |node| view.is_primary(group, node) && !repair.peers.view().is_primary(group, node);
    while !has_handed_off(repair.peers.me) && !has_handed_off(peer) {
        let scope = match total.resume {
            Some(position) => ExchangeScope::DifferencesFrom(position),
            None if passes < COMPARING_PASSES_MAX => ExchangeScope::Differences,
            None => ExchangeScope::Everything,
        };
        match repair.exchange(peer, group, cutoff, scope, size).await {
            Ok(outcome) => {
                passes += u32::from(outcome.resume.is_none());
                repair.exchange_status.record_exchange(peer, group, &outcome);
                repair.counters.bytes.add(outcome.bytes);
                repair.counters.round_trips.add(outcome.round_trips);
                total.add(&outcome);
                (total.resume, total.is_complete) = (outcome.resume, outcome.is_complete);
                if outcome.is_complete || outcome.resume.is_none() && cutoff != Cutoff::NONE {
                    return (total, Ok(()));
                }
            }
            Err(ExchangeError::Busy) if busy_retries < BUSY_RETRIES => {
                busy_retries += 1;
                sleep(
                    repair.context.with_rng(|rng| BUSY_PAUSE.mul_f64(rng.random_range(0.5..1.5)))
                        * busy_retries,
                )
                .await;
            }
            Err(error) => return (total, Err(error)),
        }
    }
    (total, Ok(()))
}

/// Tombstone garbage collection: purges the tombstones that all primaries have seen, and whose delete
/// retention has ended.
async fn purge_tombstones(repair: &RepairService) {
    forget_purged_deletes(repair);
    for group in repair.store.groups_with_tombstones(reclamation::horizon_ms(repair)) {
        if let Err(error) = purge_group(repair, group).await {
            tracing::debug!(%error, "tombstone garbage collection failed");
            return;
        }
    }
}

/// Ends the store's purge period once every other replica is known to have repeated the purges from before it.
fn forget_purged_deletes(repair: &RepairService) {
    let mut start = repair.purge_period_start.lock();
    let earliest_end = *start + PURGE_PERIOD_MIN;
    if earliest_end <= Instant::now()
        && repair.exchange_status.were_in_sync_since(&owned_pairs(repair), earliest_end)
    {
        repair.store.end_purge_period();
        *start = Instant::now();
    }
}

async fn purge_group(repair: &RepairService, group: ReplicaGroup) -> Result<(), WriteError> {
    let purge_page = || {
        let Some(others) = repair.other_primary_generations(group) else { return Ok::<_, WriteError>(false) };
        let purged = repair.store.purge(group, &others, reclamation::horizon_ms(repair), |state| {
            repair.replica.stable_versions.allows_purge(state)
        })?;
        repair.counters.tombstones_purged.add(purged.keys);
        Ok(purged.more)
    };
    while repair.step(purge_page).await? {}
    Ok(())
}

/// The replica clocks that were hashed into the roots of groups with unpurged tombstones. A peer with an
/// equal root has an equal replica clock, which tombstone garbage collection needs to know.
#[derive(Debug)]
struct ComparedClocks {
    wanted: BTreeSet<ReplicaGroup>,
    clocks: BTreeMap<ReplicaGroup, DotSet>,
}

impl ComparedClocks {
    fn new(repair: &RepairService) -> Self {
        let wanted =
            repair.store.groups_with_tombstones(reclamation::horizon_ms(repair)).into_iter().collect();
        Self { wanted, clocks: BTreeMap::new() }
    }

    /// Records the collected clocks as `peer`'s, except for the groups in `differing`.
    fn record_for_peer(mut self, repair: &RepairService, peer: NodeId, differing: &[ReplicaGroup]) {
        for group in differing {
            self.clocks.remove(group);
        }
        for (group, clock) in self.clocks {
            repair.record_peer_clock(group, peer, &clock);
        }
    }
}

impl RepairService {
    fn round_lock(&self, peer: NodeId) -> Arc<tokio::sync::Mutex<()>> {
        self.round_locks.lock().entry(peer).or_default().clone()
    }

    /// Returns the root digest that replicas compare, and adds its clock to `compared_clocks` if that clock is wanted.
    fn root(
        &self,
        group: ReplicaGroup,
        cutoff: Cutoff,
        compared_clocks: &mut ComparedClocks,
    ) -> Option<Digest> {
        if compared_clocks.wanted.contains(&group) {
            let (_, clock) = self.store.root(group, cutoff)?;
            compared_clocks.clocks.insert(group, clock);
        }
        self.store.digest_with_clock(group, cutoff)
    }

    /// Returns the generations of the other primaries of `group`, reachable or not. Returns `None` if one of
    /// them is unknown or this node is not a primary.
    pub(super) fn other_primary_generations(&self, group: ReplicaGroup) -> Option<Vec<NodeGeneration>> {
        let view = self.peers.view();
        let me = self.peers.me;
        if !view.is_primary(group, me) {
            return None;
        }
        let is_awaited = |&node: &NodeId| {
            without_rule!(
                PurgeAwaitsOldReplicas,
                return node != me && view.placement(group).replicas().contains(&node)
            );
            without_rule!(PurgeAwaitsNewReplicas, {
                let old = view.placement(group).old_replicas();
                return node != me && (old.is_empty() || old.contains(&node));
            });
            node != me
        };
        view.primaries(group).filter(is_awaited).map(|node| self.generation_of(node)).collect()
    }
}
