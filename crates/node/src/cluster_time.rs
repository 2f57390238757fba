//! Cluster time: an estimate of the current time on which a majority of the nodes agree. This module does not
//! set any system clock.
//!
//! Last-writer-wins ordering and the anti-entropy cutoff need the nodes to agree on the time, and a node's
//! wall clock can be wrong. Each node therefore asks its peers for the time and stores the result as an
//! offset from its monotonic clock, so later jumps of its wall clock have no effect. The first nodes to meet
//! adopt the time that a majority of their wall clocks show. Nodes that start later adopt the cluster time
//! from their peers.
//!
//! A comparison over the network is only as exact as half its round trip. A node whose wall clock agrees with
//! its peers' wall clocks within that error therefore follows its own, so that cluster time is never worse
//! than synchronised clocks.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_storage::{StateExchangeError, StoreMergeResult, WriteError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::environment::WallClock;

/// The maximum skew between two clocks that both count as correct.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(1);
/// This node's cluster time is corrected if it differs from the majority's by more than this.
const DRIFT_MAX: Duration = Duration::from_millis(250);
/// The most by which cluster time is moved to follow synchronised wall clocks: the largest error of a
/// comparison. Wall clocks that jump further together are not followed.
const CORRECTION_MAX: Duration = Duration::from_millis(500);
/// The resolution of the times in [`TimeResponse`].
const RESOLUTION: Duration = Duration::from_millis(1);
/// The timeout of a time request. A slower response would give too imprecise an estimate.
pub(crate) const TIME_REQUEST_TIMEOUT: Duration = SKEW_MAX;
/// The interval between synchronisation rounds once cluster time is known.
const INTERVAL: Duration = Duration::from_secs(10);
/// The initial interval between rounds. It doubles after each round while cluster time is unknown.
pub(crate) const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// How long a confirmation of cluster time stays valid. See [`ClusterTime::is_confirmed`].
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
/// A node that has not learned cluster time this long after its start falls back to its own wall clock.
const FALLBACK_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of peers sampled in one round.
pub(crate) const SAMPLED_PEERS_MAX: usize = 8;

/// A node's response to a time request. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeResponse {
    /// The responding node.
    pub(crate) node: NodeId,
    /// The node's wall clock time.
    pub(crate) wall_ms: u64,
    /// The node's cluster time, if known.
    pub(crate) agreed_ms: Option<u64>,
    /// The number of members known to the node that have not left, including itself.
    pub(crate) members: usize,
}

/// A [`TimeResponse`] with its times converted to offsets from this node's monotonic clock, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockOffsets {
    wall_us: i64,
    agreed_us: Option<i64>,
    /// The maximum measurement error of both offsets.
    error: Duration,
    members: usize,
}

/// This node's estimate of cluster time and of its peers' wall clocks.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    wall_clock: Arc<dyn WallClock>,
    origin: Instant,
    /// The total time for which the machine had been suspended at `origin`.
    suspended_at_origin: Duration,
    estimate: Mutex<TimeEstimate>,
    /// The addresses of the last few peers that connected to this node, collected while cluster time is
    /// unknown. A node that lost its disk and cannot reach its seeds knows no members, but can still learn
    /// the time from these peers.
    inbound_peers: Mutex<VecDeque<SocketAddr>>,
    /// Whether HLC timestamps may be issued: cluster time is known, the node is alone, or `FALLBACK_AFTER`
    /// has passed.
    is_ready: AtomicBool,
    became_ready: Notify,
    /// Notified to start a synchronisation round immediately.
    pub(crate) sync_requested: Notify,
    /// Notified when a round confirms cluster time after it was in doubt.
    confirmed: Notify,
}

#[derive(Debug, Default)]
struct TimeEstimate {
    /// The offset of cluster time from the monotonic clock, if known.
    agreed_offset_us: Option<i64>,
    /// The latest measurement of each peer's clocks.
    peer_offsets: BTreeMap<NodeId, ClockOffsets>,
    sync_state: SyncState,
    /// The offsets of the wall clocks that were last reported as skewed.
    skewed_ms: BTreeMap<NodeId, i64>,
}

/// Whether this node's own cluster time is in doubt, as it is after the machine was paused.
#[derive(Debug, Default)]
enum SyncState {
    #[default]
    Trusted,
    /// A peer has appeared to be ahead since this instant.
    InDoubt(Instant),
    /// A round that began after the doubt arose finished at this instant.
    Confirmed(Instant),
}

impl ClusterTime {
    pub(crate) fn new(wall_clock: Arc<dyn WallClock>) -> Self {
        Self {
            suspended_at_origin: wall_clock.time_suspended(),
            wall_clock,
            origin: Instant::now(),
            estimate: Mutex::default(),
            inbound_peers: Mutex::default(),
            is_ready: AtomicBool::new(false),
            became_ready: Notify::new(),
            sync_requested: Notify::new(),
            confirmed: Notify::new(),
        }
    }

    /// Records that a peer has connected from `address`, at which it also accepts requests. Starts a round if
    /// cluster time is unknown.
    pub(crate) fn record_inbound_peer(&self, address: SocketAddr) {
        if self.agreed_ms().is_some() {
            return;
        }
        let mut peers = self.inbound_peers.lock();
        peers.retain(|known| *known != address);
        peers.push_front(address);
        peers.truncate(SAMPLED_PEERS_MAX);
        drop(peers);
        self.sync_requested.notify_one();
    }

    /// Returns the addresses to ask for the time besides the members: while cluster time is unknown, the
    /// peers that connected recently.
    pub(crate) fn extra_sources(&self) -> Vec<SocketAddr> {
        if self.agreed_ms().is_some() {
            return Vec::new();
        }
        self.inbound_peers.lock().iter().copied().collect()
    }

    /// Returns true if a round confirmed cluster time within the last `CONFIRMED_FOR`. Otherwise marks the
    /// time as in doubt and starts a round immediately.
    pub(crate) fn is_confirmed(&self) -> bool {
        let mut estimate = self.estimate.lock();
        match estimate.sync_state {
            SyncState::Confirmed(at) if at.elapsed() < CONFIRMED_FOR => return true,
            SyncState::InDoubt(_) => {}
            SyncState::Trusted | SyncState::Confirmed(_) => {
                estimate.sync_state = SyncState::InDoubt(Instant::now())
            }
        }
        drop(estimate);
        self.sync_requested.notify_one();
        false
    }

    /// Calls `merge` to merge another replica's state. If the merge fails because cluster time is in doubt,
    /// waits for a confirmation and retries once.
    pub(crate) async fn merge_with_time_check(
        &self,
        mut merge: impl FnMut() -> Result<StoreMergeResult, StateExchangeError>,
    ) -> Result<StoreMergeResult, StateExchangeError> {
        let confirmation = self.next_confirmation();
        match merge() {
            Err(StateExchangeError::Write(WriteError::TimeUnconfirmed)) => confirmation.await,
            merged => return merged,
        }
        merge()
    }

    /// Returns a future that completes at the first confirmation of cluster time after this call, or after
    /// `TIME_REQUEST_TIMEOUT`.
    pub(crate) fn next_confirmation(&self) -> impl Future<Output = ()> {
        let confirmation = self.confirmed.notified();
        async { drop(timeout(TIME_REQUEST_TIMEOUT, confirmation).await) }
    }

    /// Returns cluster time in milliseconds since the Unix epoch, or the wall clock time while cluster time
    /// is unknown.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    /// Like [`ClusterTime::now_ms`], but in microseconds.
    pub(crate) fn now_us(&self) -> u64 {
        self.agreed_us().unwrap_or_else(|| micros(self.wall_clock.now()).unsigned_abs())
    }

    /// Returns cluster time in milliseconds since the Unix epoch, if it is known.
    pub(crate) fn agreed_ms(&self) -> Option<u64> {
        Some(self.agreed_us()? / 1000)
    }

    fn agreed_us(&self) -> Option<u64> {
        let offset_us = self.estimate.lock().agreed_offset_us?;
        Some(self.monotonic_us().saturating_add(offset_us).try_into().unwrap_or(0))
    }

    /// Builds this node's response to a time request. `members` is the number of members that it knows of.
    pub(crate) fn time_response(&self, me: NodeId, members: usize) -> TimeResponse {
        TimeResponse { node: me, wall_ms: self.wall_ms(), agreed_ms: self.agreed_ms(), members }
    }

    /// Returns true if HLC timestamps may be issued.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Waits until HLC timestamps may be issued. Returns false if `deadline` passes first.
    pub(crate) async fn wait_until_ready(&self, deadline: Instant) -> bool {
        // Register before checking the flag, so that a notification in between is not lost.
        let became_ready = self.became_ready.notified();
        self.is_ready() || timeout_at(deadline, became_ready).await.is_ok()
    }

    /// Returns how far each node's wall clock, including this node's, is ahead of cluster time, in
    /// milliseconds. While cluster time is unknown, the reference is this node's wall clock.
    pub(crate) fn offsets_ms(&self, me: NodeId) -> BTreeMap<NodeId, i64> {
        let own = self.own_offset_us();
        let estimate = self.estimate.lock();
        let reference_us = estimate.agreed_offset_us.unwrap_or(own);
        let all =
            estimate.peer_offsets.iter().map(|(&node, offsets)| (node, offsets.wall_us)).chain([(me, own)]);
        all.map(|(node, wall_us)| (node, wall_us.saturating_sub(reference_us) / 1000)).collect()
    }

    /// Returns the entries of [`Self::offsets_ms`] that exceed `SKEW_MAX`. The result is empty while this
    /// node is still waiting to learn cluster time.
    pub(crate) fn skewed_offsets_ms(&self, me: NodeId) -> BTreeMap<NodeId, i64> {
        if self.agreed_ms().is_none() && self.origin.elapsed() < FALLBACK_AFTER {
            return BTreeMap::new();
        }
        self.offsets_ms(me).into_iter().filter(|(_, offset_ms)| is_skewed(*offset_ms)).collect()
    }

    /// Converts a peer's response to a request sent at `sent_at` into clock offsets.
    pub(crate) fn measure(&self, sent_at: Instant, response: TimeResponse) -> ClockOffsets {
        // Assume that the peer read its clocks halfway through the round trip. The error is at most the other
        // half.
        let one_way = sent_at.elapsed() / 2;
        let monotonic_us = self.monotonic_us() - micros(one_way);
        let offset = |time_ms: u64| micros(Duration::from_millis(time_ms)).saturating_sub(monotonic_us);
        let error = one_way + RESOLUTION;
        ClockOffsets {
            wall_us: offset(response.wall_ms),
            agreed_us: response.agreed_ms.map(offset),
            error,
            members: response.members,
        }
    }

    /// Returns the pause before the next round, given that the previous pause was `last`.
    pub(crate) fn pause_after(&self, last: Duration) -> Duration {
        if self.agreed_ms().is_some() {
            return INTERVAL;
        }
        // Do not sleep past the moment at which the node may fall back to its own wall clock.
        let until_fallback = FALLBACK_AFTER.saturating_sub(self.origin.elapsed()).max(FIRST_INTERVAL);
        (last * 2).min(INTERVAL).min(until_fallback)
    }

    /// Updates cluster time from the responses of a round that started at `began`. Majorities are computed
    /// from `members`, which includes this node, or from a larger cluster size that a peer reported.
    pub(crate) fn finish_round(
        &self,
        began: Instant,
        responses: &BTreeMap<NodeId, ClockOffsets>,
        members: usize,
    ) {
        let members =
            responses.values().map(|it| it.members).fold(members, usize::max).min(SAMPLED_PEERS_MAX + 1);
        let own = self.own_offset_us();
        let mut estimate = self.estimate.lock();
        let peer_times: Vec<i64> = responses.values().filter_map(|it| it.agreed_us).collect();
        estimate.agreed_offset_us = match estimate.agreed_offset_us {
            Some(agreed) => keep_or_correct(agreed, &peer_times, members),
            None if peer_times.is_empty() => {
                let walls = responses.values().map(|it| it.wall_us).chain([own]);
                majority(walls, members).filter(|_| members > 1)
            }
            None => majority(peer_times.iter().copied(), 0),
        };
        let is_close =
            estimate.agreed_offset_us.is_some_and(|agreed| distance(agreed, own) <= CORRECTION_MAX);
        if is_close && is_synchronised(own, responses) {
            estimate.agreed_offset_us = Some(own);
        }
        estimate.peer_offsets.extend(responses.clone());
        if matches!(estimate.sync_state, SyncState::InDoubt(since) if began >= since) && !responses.is_empty()
        {
            estimate.sync_state = SyncState::Confirmed(Instant::now());
            self.confirmed.notify_waiters();
        }
        // If this node disagrees with the only peer it has met, either could be wrong. A third node, if there
        // is one, will decide.
        let is_sure = estimate.agreed_offset_us.is_some() || members == 1;
        drop(estimate);
        if is_sure || self.origin.elapsed() >= FALLBACK_AFTER {
            self.is_ready.store(true, Ordering::Release);
            self.became_ready.notify_waiters();
        }
    }

    /// Drops the measurements of all nodes that are not in `others`.
    pub(crate) fn retain_peers(&self, others: &[NodeId]) {
        self.estimate.lock().peer_offsets.retain(|node, _| others.contains(node));
    }

    /// Returns the nodes whose wall clocks have become skewed, or have jumped again, since the last call, and
    /// how many milliseconds each is ahead.
    pub(crate) fn newly_skewed(&self, me: NodeId) -> Vec<(NodeId, i64)> {
        let skewed = self.skewed_offsets_ms(me);
        let before = std::mem::replace(&mut self.estimate.lock().skewed_ms, skewed.clone());
        let is_new = |node: &NodeId, offset: i64| {
            before.get(node).is_none_or(|was| is_skewed(offset.saturating_sub(*was)))
        };
        skewed.into_iter().filter(|(node, offset)| is_new(node, *offset)).collect()
    }

    fn wall_ms(&self) -> u64 {
        u64::try_from(self.wall_clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the offset of this node's wall clock from its monotonic clock.
    fn own_offset_us(&self) -> i64 {
        micros(self.wall_clock.now()).saturating_sub(self.monotonic_us())
    }

    /// Returns the monotonic time since `origin`, including any time for which the machine was suspended.
    fn monotonic_us(&self) -> i64 {
        let slept = self.wall_clock.time_suspended().saturating_sub(self.suspended_at_origin);
        micros(self.origin.elapsed() + slept)
    }
}

fn micros(duration: Duration) -> i64 {
    duration.as_micros().try_into().unwrap_or(i64::MAX)
}

/// The time between two offsets in microseconds.
fn distance(one: i64, other: i64) -> Duration {
    Duration::from_micros(one.abs_diff(other))
}

fn is_skewed(offset_ms: i64) -> bool {
    Duration::from_millis(offset_ms.unsigned_abs()) > SKEW_MAX
}

/// Whether the wall clock with the offset `own` agrees, as exactly as can be measured, with most of the wall
/// clocks that were compared, its own included.
fn is_synchronised(own: i64, responses: &BTreeMap<NodeId, ClockOffsets>) -> bool {
    let agreeing = responses.values().filter(|heard| distance(heard.wall_us, own) <= heard.error).count();
    agreeing > 0 && 2 * (agreeing + 1) > responses.len() + 1
}

/// Returns the new cluster time offset of a node that has the offset `agreed` and whose peers report
/// `peer_times`. A majority's offset replaces `agreed` if the two differ by more than `DRIFT_MAX`. Without a
/// majority, the result is `None` (unknown) if at least as many nodes contradict `agreed` as support it.
fn keep_or_correct(agreed: i64, peer_times: &[i64], members: usize) -> Option<i64> {
    if let Some(majority_offset) = majority(peer_times.iter().copied().chain([agreed]), members) {
        return Some(if distance(majority_offset, agreed) > DRIFT_MAX { majority_offset } else { agreed });
    }
    let contradicts = |offset: &&i64| distance(**offset, agreed) > SKEW_MAX;
    let against = peer_times.iter().filter(contradicts).count();
    (against < peer_times.len() - against + 1).then_some(agreed)
}

/// Finds the tightest group of `offsets` that forms a majority, and returns its median if the group spans at
/// most `SKEW_MAX`. The majority is of `clock_count` or of the number of offsets, whichever is greater.
fn majority(offsets: impl IntoIterator<Item = i64>, clock_count: usize) -> Option<i64> {
    let mut offsets: Vec<i64> = offsets.into_iter().collect();
    offsets.sort_unstable();
    let needed = clock_count.max(offsets.len()) / 2 + 1;
    let spread =
        |close: &&[i64]| close.last().zip(close.first()).map_or(0, |(last, first)| last.abs_diff(*first));
    let closest = offsets.windows(needed).min_by_key(spread)?;
    (Duration::from_micros(spread(&closest)) <= SKEW_MAX).then(|| closest[(needed - 1) / 2])
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use chinwag_membership::Name;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[derive(Debug)]
    struct ManualClock(AtomicU64);

    impl WallClock for ManualClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Relaxed))
        }
    }

    fn cluster_time_at(now_ms: u64) -> (Arc<ManualClock>, ClusterTime) {
        let wall_clock = Arc::new(ManualClock(AtomicU64::new(now_ms)));
        (wall_clock.clone(), ClusterTime::new(wall_clock))
    }

    fn node_id(name: &str) -> NodeId {
        Name::new(name).unwrap().id()
    }

    /// Finishes a round with these responses, each a peer's name, wall clock time and cluster time.
    fn finish_round(cluster_time: &ClusterTime, members: usize, responses: &[(&str, u64, Option<u64>)]) {
        let now = Instant::now();
        let measure = |&(from, wall_ms, agreed_ms)| {
            let node = node_id(from);
            (node, cluster_time.measure(now, TimeResponse { node, wall_ms, agreed_ms, members }))
        };
        cluster_time.finish_round(now, &responses.iter().map(measure).collect(), members);
    }

    #[test]
    fn agreement_needs_a_strict_majority_of_clocks() {
        assert_eq!(majority([0, 3_600_000_000, 400_000], 3), Some(0));
        assert_eq!(majority([0, 3_600_000_000], 2), None);
        assert_eq!(majority([0, 400_000], 5), None, "of the others nothing was heard");
        assert_eq!(majority([0, 1_000_001, 2_000_002], 3), None);
        assert_eq!(majority([7], 0), Some(7));
        assert_eq!(majority([], 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn first_nodes_adopt_majority_time_and_ignore_later_wall_clock_jumps() {
        let (wall_clock, cluster_time) = cluster_time_at(HOUR_MS);
        finish_round(&cluster_time, 3, &[("b", 2 * HOUR_MS, None)]);
        assert_eq!((cluster_time.now_ms(), cluster_time.agreed_ms()), (HOUR_MS, None), "two that differ");
        assert!(!cluster_time.wait_until_ready(Instant::now()).await, "the third may know");
        finish_round(&cluster_time, 3, &[("b", 2 * HOUR_MS, None), ("c", 2 * HOUR_MS + 300, None)]);
        assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS));
        assert!(cluster_time.wait_until_ready(Instant::now()).await);
        assert_eq!(
            cluster_time.newly_skewed(node_id("a")),
            [(node_id("a"), -3_600_000)],
            "its own is the wrong one"
        );
        assert_eq!(cluster_time.newly_skewed(node_id("a")), [], "that is said once");

        wall_clock.0.store(9 * HOUR_MS, Relaxed);
        tokio::time::advance(Duration::from_secs(5)).await;
        finish_round(&cluster_time, 3, &[]);
        assert_eq!(cluster_time.now_ms(), 2 * HOUR_MS + 5000);
    }

    #[tokio::test(start_paused = true)]
    async fn late_node_adopts_cluster_time_and_drift_is_corrected() {
        let (_, cluster_time) = cluster_time_at(HOUR_MS);
        finish_round(&cluster_time, 5, &[("b", 5 * HOUR_MS, Some(2 * HOUR_MS))]);
        assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS), "one that knows is enough");
        let others = |time| ["b", "c", "d"].map(|member| (member, 0, Some(time)));
        finish_round(&cluster_time, 5, &others(2 * HOUR_MS + 200));
        assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS), "that little may be the network's");
        finish_round(&cluster_time, 5, &others(3 * HOUR_MS));
        assert_eq!(cluster_time.agreed_ms(), Some(3 * HOUR_MS), "as after a machine stood still");
        finish_round(&cluster_time, 5, &others(4 * HOUR_MS)[..1]);
        assert_eq!(cluster_time.agreed_ms(), None, "one says this, one that");
    }

    #[tokio::test(start_paused = true)]
    async fn majority_uses_largest_reported_cluster_size() {
        for (members, agreed) in [(2, Some(HOUR_MS)), (5, None)] {
            let (_, cluster_time) = cluster_time_at(HOUR_MS);
            let response = TimeResponse { node: node_id("b"), wall_ms: HOUR_MS, agreed_ms: None, members };
            let now = Instant::now();
            cluster_time.finish_round(
                now,
                &BTreeMap::from([(response.node, cluster_time.measure(now, response))]),
                2,
            );
            assert_eq!(cluster_time.agreed_ms(), agreed, "of {members}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_round_started_after_the_doubt_confirms_the_time() {
        let (_, cluster_time) = cluster_time_at(HOUR_MS);
        let response = TimeResponse { node: node_id("b"), wall_ms: 0, agreed_ms: Some(HOUR_MS), members: 3 };
        let responses = || BTreeMap::from([(response.node, cluster_time.measure(Instant::now(), response))]);
        let before = Instant::now();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!cluster_time.is_confirmed());
        cluster_time.finish_round(before, &responses(), 3);
        assert!(!cluster_time.is_confirmed());
        cluster_time.finish_round(Instant::now(), &BTreeMap::new(), 3);
        assert!(!cluster_time.is_confirmed(), "nobody answered");
        cluster_time.finish_round(Instant::now(), &responses(), 3);
        assert!(cluster_time.is_confirmed());
        tokio::time::advance(CONFIRMED_FOR).await;
        assert!(!cluster_time.is_confirmed(), "it may have stood still since");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_comparison_does_not_move_a_synchronised_clock() {
        for (peer_is_ahead_by, expected) in [(0, HOUR_MS + 80), (300, HOUR_MS + 420)] {
            let (wall_clock, cluster_time) = cluster_time_at(HOUR_MS);
            let sent_at = Instant::now();
            // The request waits 80 ms for a handshake, and the response takes no time.
            tokio::time::advance(Duration::from_millis(80)).await;
            wall_clock.0.store(HOUR_MS + 80, Relaxed);
            let time = HOUR_MS + 80 + peer_is_ahead_by;
            let response =
                TimeResponse { node: node_id("b"), wall_ms: time, agreed_ms: Some(time), members: 3 };
            cluster_time.finish_round(
                sent_at,
                &BTreeMap::from([(response.node, cluster_time.measure(sent_at, response))]),
                3,
            );
            assert_eq!(cluster_time.agreed_ms(), Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn isolated_node_falls_back_to_its_wall_clock() {
        let (_, alone) = cluster_time_at(HOUR_MS);
        finish_round(&alone, 1, &[]);
        assert!(alone.wait_until_ready(Instant::now()).await);
        let (_, isolated) = cluster_time_at(HOUR_MS);
        finish_round(&isolated, 2, &[("b", 2 * HOUR_MS, None)]);
        assert!(
            !isolated.wait_until_ready(Instant::now()).await,
            "there may be others, whom it has not met yet"
        );
        tokio::time::advance(FALLBACK_AFTER).await;
        finish_round(&isolated, 3, &[]);
        assert!(isolated.wait_until_ready(Instant::now()).await);
        assert_eq!((isolated.now_ms(), isolated.agreed_ms()), (HOUR_MS, None));
    }
}
