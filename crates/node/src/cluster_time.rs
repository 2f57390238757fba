//! Cluster time: an estimate of the current time on which a majority of the nodes agree. This module does not
//! set any system clock.
//!
//! Expiry, last-writer-wins ordering and the anti-entropy cutoff need the nodes to agree on the time, and a
//! node's wall clock can be wrong. Each node therefore asks its peers for the time and stores the result as an
//! offset from its monotonic clock, so a jump of its own wall clock has no effect. The first nodes to meet
//! adopt the time that a majority of their wall clocks show. Nodes that start later adopt the cluster time
//! from their peers. Cluster time jumps only when all reachable wall clocks have left it.
//!
//! A comparison over the network is only as exact as half its round trip. A node whose wall clock agrees with
//! its peers' wall clocks within that error therefore follows its own, so that cluster time is never worse
//! than synchronised clocks.
//!
//! Writes are ordered by the *high-water time*, which no correction sets back; see [`setback`].

mod setback;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::deadline::check_deadline;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_safety::without_rule;
use chinwag_storage::{ReadError, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
pub(crate) use setback::HighWaterTime;
use setback::Setback;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::environment::WallClock;
use crate::metadata;

/// The maximum skew between two clocks that both count as correct.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(1);
/// The most by which the cluster times of two nodes differ, in milliseconds: twice `SKEW_MAX`.
pub(crate) const DISAGREEMENT_MAX_MS: u64 = 2 * 1000 * SKEW_MAX.as_secs();
/// This node's cluster time is corrected if it differs from the majority's by more than this.
const DRIFT_MAX: Duration = Duration::from_millis(250);
/// The most by which cluster time is moved to follow synchronised wall clocks: the largest error of a
/// comparison. See [`corrected_time`] for wall clocks that jump further.
const CORRECTION_MAX: Duration = Duration::from_millis(500);
/// The resolution of the times in [`TimeResponse`].
const RESOLUTION: Duration = Duration::from_millis(1);
/// The timeout of a time request. A slower response would give too imprecise an estimate.
pub(crate) const TIME_REQUEST_TIMEOUT: Duration = SKEW_MAX;
/// The interval between synchronisation rounds once cluster time is known.
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval while this node's wall clock is skewed, as it is when the clocks are corrected one by one, and
/// while a restarted peer has yet to learn cluster time.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// The initial interval between rounds. It doubles after each round while cluster time is unknown.
pub(crate) const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// How long a confirmation of cluster time stays valid. See [`ClusterTime::request_confirmation`].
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
    /// The node's cluster time as if it had never been set back, if the node has ever known cluster time. After a
    /// restart, this is a lower bound until the node knows cluster time again.
    pub(crate) high_water_ms: Option<u64>,
    /// The number of members known to the node that have not left, including itself.
    pub(crate) members: usize,
}

/// A [`TimeResponse`] with its times converted to offsets from this node's monotonic clock, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockOffsets {
    wall_us: i64,
    agreed_us: Option<i64>,
    high_water_us: Option<i64>,
    /// The maximum measurement error of the offsets.
    error: Duration,
    members: usize,
}

/// This node's estimate of cluster time and of its peers' wall clocks.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    wall_clock: Arc<dyn WallClock>,
    origin: Instant,
    /// The machine's uptime at `origin`.
    uptime_at_origin: Duration,
    estimate: Mutex<TimeEstimate>,
    /// The addresses of the last few peers that connected to this node, collected while cluster time is
    /// unknown. A node that lost its disk and cannot reach its seeds knows no members, but can still learn
    /// the time from these peers.
    inbound_peers: Mutex<VecDeque<SocketAddr>>,
    /// Whether HLC timestamps may be issued: cluster time is known, the node is alone, or `FALLBACK_AFTER`
    /// has passed.
    is_ready: AtomicBool,
    round_finished: Notify,
    /// Notified to start a synchronisation round immediately.
    pub(crate) sync_requested: Notify,
    /// Notified when a round confirms cluster time after it was in doubt.
    confirmed: Notify,
}

#[derive(Debug, Default)]
struct TimeEstimate {
    /// The offset of cluster time from the monotonic clock, if known.
    agreed_offset_us: Option<i64>,
    setback: Setback,
    /// The offsets of this node's wall clock at the ends of the last two rounds. A round during which the clock
    /// jumped may have measured the peers before the jump.
    recent_walls_us: [Option<i64>; 2],
    /// True if no wall clock of the last round showed cluster time, and too few nodes responded to tell whether
    /// all clocks were corrected.
    may_have_missed_correction: bool,
    /// True if a peer of the last round had only a lower bound of its high-water time.
    awaits_peer: bool,
    /// True if this node was the only member in the last round.
    is_alone: bool,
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
        let origin = Instant::now();
        Self {
            uptime_at_origin: wall_clock.uptime(origin),
            wall_clock,
            origin,
            estimate: Mutex::default(),
            inbound_peers: Mutex::default(),
            is_ready: AtomicBool::new(false),
            round_finished: Notify::new(),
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
        without_rule!(TimeFromInboundPeers, return Vec::new());
        if self.agreed_ms().is_some() {
            return Vec::new();
        }
        self.inbound_peers.lock().iter().copied().collect()
    }

    /// Returns true if a round confirmed cluster time within the last `CONFIRMED_FOR`. Otherwise marks the
    /// time as in doubt and starts a round immediately.
    pub(crate) fn request_confirmation(&self) -> bool {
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
        Some(time_at_us(self.monotonic_us(), offset_us))
    }

    /// Returns the time in milliseconds since the Unix epoch, if it is reliable enough to set an expiry time or
    /// to discard expired data: the nodes have agreed on it, or this node is the only member.
    pub(crate) fn reliable_ms(&self) -> Option<u64> {
        if self.detect_jump() || self.estimate.lock().may_have_missed_correction {
            return None;
        }
        self.agreed_ms().or_else(|| self.estimate.lock().is_alone.then(|| self.wall_ms()))
    }

    /// Returns the [reliable time](Self::reliable_ms), or the error for a write that sets an expiry time.
    pub(crate) fn time_for_expiry_ms(&self) -> Result<u64, ErrorResponse> {
        self.reliable_ms().ok_or_else(|| {
            ErrorResponse::unavailable(
                "this node cannot set or change a TTL, because no majority of the nodes has agreed with it on \
                 the time",
            )
            .with_hint(
                "connect to another node, or run `chinwag cluster status` to find unreachable nodes and wrong \
                 clocks",
            )
        })
    }

    /// Like [`agreed_ms`](Self::agreed_ms), but `None` also if this node may have a correction to follow.
    pub(crate) fn current_ms(&self) -> Option<u64> {
        self.agreed_us().and_then(|_| self.reliable_ms())
    }

    /// Returns cluster time as if it had never been set back. Timestamps and version numbers derive from this time.
    pub(crate) fn high_water(&self) -> HighWaterTime {
        self.estimate.lock().setback.high_water(self.monotonic_us(), || self.wall_us())
    }

    /// Returns the [high-water time](Self::high_water) in milliseconds if it is [reliable](Self::reliable_ms). The deadlines of writes
    /// are in this time.
    pub(crate) fn ordering_time_ms(&self) -> Option<u64> {
        self.reliable_ms().map(|_| self.high_water().time_us / 1000)
    }

    /// Fails if a write with this deadline must no longer be ordered.
    pub(crate) fn check_deadline(&self, deadline_ms: Option<u64>) -> Result<(), ErrorResponse> {
        without_rule!(WriteDeadline, return Ok(()));
        deadline_ms.map_or(Ok(()), |deadline_ms| check_deadline(deadline_ms, self.ordering_time_ms()))
    }

    /// Resumes the high-water time that the node stored before its restart, if it stored one.
    pub(crate) fn load_high_water(&self, store: &Store) -> Result<(), ReadError> {
        let stored = store.metadata(metadata::HIGH_WATER_TIME)?;
        // The peers have the same information, so a record that cannot be decoded is not worth a failed start.
        if let Some(stored) = stored.and_then(|bytes| postcard::from_bytes(&bytes).ok()) {
            self.estimate.lock().setback = Setback::resumed(stored);
        }
        Ok(())
    }

    /// Stores the high-water time, unless the stored one is recent. A replica calls this before it stores a write, so
    /// that later writes are ordered after that one, also if all clocks are set back while all nodes are down.
    pub(crate) fn persist_high_water(&self, store: &Store) {
        let unsaved = self.estimate.lock().setback.take_unsaved(self.monotonic_us());
        if let Some(time) = unsaved {
            // A store that has failed also rejects the write that follows.
            drop(store.put_metadata_unsynced(metadata::HIGH_WATER_TIME, &metadata::encode(&time)));
        }
    }

    /// Stores and syncs the high-water time if the setback has changed, because a node that restarts during a
    /// network partition cannot learn the setback from its peers.
    pub(crate) fn persist_setback(&self, store: &Store) {
        let unsaved = self.estimate.lock().setback.take_changed(self.monotonic_us());
        if let Some(time) = unsaved {
            drop(store.put_metadata(metadata::HIGH_WATER_TIME, &metadata::encode(&time)));
        }
    }

    /// Returns true, and starts a round, if the wall clock has jumped and no whole round has run since. Cluster
    /// time is about to follow if the other clocks have jumped too.
    pub(crate) fn detect_jump(&self) -> bool {
        let own = self.own_offset_us();
        let recent_walls_us = self.estimate.lock().recent_walls_us;
        let has_jumped = recent_walls_us.into_iter().flatten().any(|before| distance(before, own) > SKEW_MAX);
        if has_jumped {
            self.sync_requested.notify_one();
        }
        has_jumped
    }

    /// Builds this node's response to a time request. `members` is the number of members that it knows of.
    pub(crate) fn time_response(&self, me: NodeId, members: usize) -> TimeResponse {
        // The requester may be about to follow a correction of all clocks, and this node must not lag behind it.
        self.detect_jump();
        let wall_ms = self.wall_ms();
        let estimate = self.estimate.lock();
        // Both times come from one reading of the clock, so that their difference is exactly the setback.
        let monotonic_us = self.monotonic_us();
        let millis = |offset_us| time_at_us(monotonic_us, offset_us) / 1000;
        TimeResponse {
            node: me,
            wall_ms,
            agreed_ms: estimate.agreed_offset_us.map(millis),
            high_water_ms: estimate.setback.shared_offset_us().map(millis),
            members,
        }
    }

    /// Returns true if HLC timestamps may be issued.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Waits until HLC timestamps may be issued. Returns false if `deadline` passes first.
    pub(crate) async fn wait_until_ready(&self, deadline: Instant) -> bool {
        self.wait_until(deadline, || self.is_ready()).await
    }

    /// Waits until `condition` holds, and checks it after each round. Returns false if `deadline` passes first.
    pub(crate) async fn wait_until(&self, deadline: Instant, condition: impl Fn() -> bool) -> bool {
        loop {
            // Register before checking the condition, so that a notification in between is not lost.
            let round_finished = self.round_finished.notified();
            if condition() {
                return true;
            }
            if timeout_at(deadline, round_finished).await.is_err() {
                return false;
            }
        }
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
            high_water_us: response.high_water_ms.map(offset),
            error,
            members: response.members,
        }
    }

    /// Returns the pause before the next round, given that the previous pause was `last`.
    pub(crate) fn pause_after(&self, last: Duration) -> Duration {
        let TimeEstimate { agreed_offset_us, awaits_peer, .. } = *self.estimate.lock();
        if let Some(agreed) = agreed_offset_us {
            return if awaits_peer || distance(agreed, self.own_offset_us()) > SKEW_MAX {
                SHORT_INTERVAL
            } else {
                INTERVAL
            };
        }
        // Do not sleep past the moment at which the node may fall back to its own wall clock.
        let until_fallback = FALLBACK_AFTER.saturating_sub(self.origin.elapsed()).max(FIRST_INTERVAL);
        (last * 2).min(INTERVAL).min(until_fallback)
    }

    /// Updates cluster time from the responses of a round that started at `began`. Majorities are computed
    /// from `members`, which includes this node, or from a larger cluster size that a peer reported.
    ///
    /// `ring_members` also counts the members that have shut down. They will adopt this node's time when they
    /// return, so the last running node must not move cluster time by itself.
    ///
    /// Returns the milliseconds by which cluster time has jumped forward, if it has jumped in either direction.
    pub(crate) fn finish_round(
        &self,
        began: Instant,
        responses: &BTreeMap<NodeId, ClockOffsets>,
        members: usize,
        ring_members: usize,
    ) -> Option<i64> {
        let members =
            responses.values().map(|it| it.members).fold(members, usize::max).min(SAMPLED_PEERS_MAX + 1);
        let all_members = ring_members.clamp(members, SAMPLED_PEERS_MAX + 1);
        let own = self.own_offset_us();
        let mut estimate = self.estimate.lock();
        let peer_times: Vec<i64> = responses.values().filter_map(|it| it.agreed_us).collect();
        let walls: Vec<i64> = responses.values().map(|it| it.wall_us).chain([own]).collect();
        let agreed = match estimate.agreed_offset_us {
            Some(agreed) => keep_or_correct(agreed, &peer_times, members),
            None if peer_times.is_empty() => majority(walls.iter().copied(), members).filter(|_| members > 1),
            None => majority(peer_times.iter().copied(), 0),
        };
        estimate.agreed_offset_us =
            agreed.map(|agreed| corrected_time(agreed, &walls, all_members).unwrap_or(agreed));
        let is_close =
            estimate.agreed_offset_us.is_some_and(|agreed| distance(agreed, own) <= CORRECTION_MAX);
        if is_close && is_synchronised(own, responses) {
            estimate.agreed_offset_us = Some(own);
        }
        let jump_us = match estimate.agreed_offset_us {
            Some(agreed) => estimate.setback.follow(agreed, responses.values()),
            // The wall clock of the only member serves as cluster time.
            None => estimate.recent_walls_us[1]
                .filter(|&before| all_members == 1 && distance(before, own) > SKEW_MAX)
                .map(|before| own.saturating_sub(before)),
        };
        estimate.recent_walls_us = [estimate.recent_walls_us[1], Some(own)];
        estimate.may_have_missed_correction = 2 * walls.len() <= all_members
            && estimate.agreed_offset_us.is_some_and(|agreed| all_differ(&walls, agreed));
        estimate.awaits_peer =
            responses.values().any(|it| it.agreed_us.is_none() && it.high_water_us.is_some());
        estimate.is_alone = all_members == 1;
        estimate.peer_offsets.extend(responses.clone());
        if matches!(estimate.sync_state, SyncState::InDoubt(since) if began >= since) && !responses.is_empty()
        {
            estimate.sync_state = SyncState::Confirmed(Instant::now());
            self.confirmed.notify_waiters();
        }
        // If this node disagrees with the only peer it has met, either could be wrong. A third node, if there
        // is one, will decide.
        let is_sure = estimate.agreed_offset_us.is_some() || members == 1;
        without_rule!(TimestampsAwaitAgreement, let is_sure = is_sure || !responses.is_empty());
        drop(estimate);
        if is_sure || self.origin.elapsed() >= FALLBACK_AFTER {
            self.is_ready.store(true, Ordering::Release);
        }
        self.detect_jump();
        self.round_finished.notify_waiters();
        jump_us.map(|jump_us| jump_us / 1000)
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

    /// Returns this node's wall clock time in microseconds since the Unix epoch.
    pub(crate) fn wall_us(&self) -> i64 {
        micros(self.wall_clock.now())
    }

    /// Returns the offset of this node's wall clock from its monotonic clock.
    fn own_offset_us(&self) -> i64 {
        micros(self.wall_clock.now()).saturating_sub(self.monotonic_us())
    }

    /// Returns the monotonic time since `origin`, including any time for which the machine was suspended.
    pub(crate) fn uptime(&self) -> Duration {
        without_rule!(UptimeCountsSuspension, return self.origin.elapsed());
        self.wall_clock.uptime(self.origin).saturating_sub(self.uptime_at_origin)
    }

    fn monotonic_us(&self) -> i64 {
        micros(self.uptime())
    }
}

pub(crate) fn micros(duration: Duration) -> i64 {
    duration.as_micros().try_into().unwrap_or(i64::MAX)
}

/// Returns the microseconds since the Unix epoch on the clock that has the offset `offset_us` from the monotonic clock.
fn time_at_us(monotonic_us: i64, offset_us: i64) -> u64 {
    monotonic_us.saturating_add(offset_us).try_into().unwrap_or(0)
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

/// Returns the offset to which the wall clocks have been corrected: a majority of `members` shows it, and none
/// of `walls` still shows the cluster time `agreed`.
fn corrected_time(agreed: i64, walls: &[i64], members: usize) -> Option<i64> {
    majority(walls.iter().copied(), members).filter(|_| all_differ(walls, agreed))
}

fn all_differ(walls: &[i64], agreed: i64) -> bool {
    walls.iter().all(|&wall| distance(wall, agreed) > SKEW_MAX)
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
mod tests;
