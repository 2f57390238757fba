//! The queue of the requests that wait for the node's thread. This module has no clock and does no IO.
//!
//! The queue has a *lane* for each hash of a key, and the lanes take turns. A key's requests therefore wait for each other, but
//! delay another key by one request at most (McKenney, "Stochastic Fairness Queueing", 1990).
//!
//! The queue measures how fast it drains, which includes all other work of the thread and any time without a processor.
//! From that rate, it predicts the wait of a new request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Deadline;
use crate::context::BACKLOG_MAX;

/// The number of distinct hashes of keys.
const KEY_HASHES: u16 = 1024;
/// A queue that has not been empty for this long is *standing*. A shorter burst is admitted whole, because the rate is not
/// known yet.
const STANDING_AFTER: Duration = Duration::from_secs(1);
/// The longest wait once the backlog has reached [`BACKLOG_MAX`]. A long standing queue only adds latency (Nichols and
/// Jacobson, "Controlling Queue Delay", 2012).
const SHEDDING_WAIT_MAX: Duration = Duration::from_millis(500);

/// The requests that share one turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane(u16);

impl Lane {
    /// The lane whose requests pass all others.
    pub(super) const URGENT: Self = Self(KEY_HASHES);
    /// A lane that belongs to no key.
    pub(super) const PROBES: Self = Self(KEY_HASHES + 1);

    pub(super) fn of_key(key: &[u8]) -> Self {
        Self((xxh3_64(key) % u64::from(KEY_HASHES)).try_into().expect("the remainder is small"))
    }
}

/// A request's lane, and its number in the order of arrival.
type Place = (Lane, u64);

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The requests, each with its latest start.
    requests: BTreeMap<Place, (Instant, Box<T>)>,
    latest_starts: BTreeSet<(Instant, Place)>,
    arrivals: u64,
    /// The lanes that have requests, beginning with the one whose turn is next.
    turns: VecDeque<Lane>,
    lane_lengths: Vec<usize>,
    /// For each position in a lane, the number of lanes that have a request there.
    lanes_at_position: Vec<usize>,
    /// `None` while the node has nothing to serve.
    busy: Option<BusyPeriod>,
}

/// A time in which the queue has never been found empty.
#[derive(Debug)]
struct BusyPeriod {
    began_at: Instant,
    /// The start of the last one to two seconds, over which the rate is measured.
    measured_from: Instant,
    /// The number of requests that were served since `measured_from`.
    served: u32,
    wait_limit: WaitLimit,
}

/// Limits the wait of a request for the thread or for the disk.
#[derive(Debug, Default)]
pub(super) struct WaitLimit {
    /// True if the backlog has exceeded [`BACKLOG_MAX`] since it was last zero.
    is_shedding: bool,
}

impl WaitLimit {
    /// Records the current `backlog`, and returns the longest wait for a new request with that `latest_start`.
    pub(super) fn update(&mut self, backlog: Duration, latest_start: Instant, now: Instant) -> Duration {
        self.is_shedding = backlog > BACKLOG_MAX || self.is_shedding && !backlog.is_zero();
        let limit = latest_start.saturating_duration_since(now);
        if self.is_shedding { limit.min(SHEDDING_WAIT_MAX) } else { limit }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            requests: BTreeMap::new(),
            latest_starts: BTreeSet::new(),
            arrivals: 0,
            turns: VecDeque::new(),
            lane_lengths: vec![0; usize::from(Lane::PROBES.0) + 1],
            lanes_at_position: Vec::new(),
            busy: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Decides whether a new request may wait in `lane`.
    ///
    /// # Errors
    /// Returns the expected wait if the request could not start in time.
    pub(super) fn admit(&mut self, lane: Lane, deadline: Deadline, now: Instant) -> Result<(), Duration> {
        let is_standing = |busy: &&mut BusyPeriod| now - busy.began_at >= STANDING_AFTER;
        let Some(busy) = self.busy.as_mut().filter(is_standing) else { return Ok(()) };
        let service_time = (now - busy.measured_from) / busy.served.max(1);
        let wait_behind =
            |requests: usize| service_time.saturating_mul(requests.try_into().unwrap_or(u32::MAX));
        let backlog = wait_behind(self.requests.len());
        let limit = busy.wait_limit.update(backlog, deadline.latest_start_under_load(), now);
        if backlog <= limit {
            return Ok(());
        }
        let position = self.lane_lengths[usize::from(lane.0)];
        let wait = wait_behind(self.lanes_at_position.iter().take(position + 1).sum());
        if wait <= limit { Ok(()) } else { Err(wait) }
    }

    pub(super) fn push(&mut self, lane: Lane, request: Box<T>, deadline: Deadline, now: Instant) {
        self.busy.get_or_insert_with(|| BusyPeriod {
            began_at: now,
            measured_from: now,
            served: 0,
            wait_limit: WaitLimit::default(),
        });
        let length = &mut self.lane_lengths[usize::from(lane.0)];
        let position = std::mem::replace(length, *length + 1);
        self.lanes_at_position.resize(self.lanes_at_position.len().max(position + 1), 0);
        self.lanes_at_position[position] += 1;
        if position == 0 {
            self.add_turn(lane);
        }
        self.arrivals += 1;
        self.latest_starts.insert((deadline.latest_start(), (lane, self.arrivals)));
        self.requests.insert((lane, self.arrivals), (deadline.latest_start(), request));
    }

    /// Removes the request whose turn has come, and counts it as served.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Box<T>> {
        let Some(lane) = self.turns.pop_front() else {
            self.busy = None;
            return None;
        };
        let (&first, _) = self.requests.range((lane, 0)..).next()?;
        let (request, remaining) = self.remove(first)?;
        if remaining > 0 {
            self.add_turn(lane);
        }
        self.record_service(now);
        Some(request)
    }

    /// Removes a request whose latest start has passed. The request does not use up the turn of its lane.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<Box<T>> {
        let &(_, place) = self.latest_starts.first().filter(|(latest_start, _)| *latest_start < now)?;
        let (request, remaining) = self.remove(place)?;
        if remaining == 0 {
            self.turns.retain(|&lane| lane != place.0);
        }
        Some(request)
    }

    fn add_turn(&mut self, lane: Lane) {
        if lane == Lane::URGENT { self.turns.push_front(lane) } else { self.turns.push_back(lane) }
    }

    /// Returns the request at `place`, and the number of requests that remain in its lane.
    fn remove(&mut self, place @ (lane, _): Place) -> Option<(Box<T>, usize)> {
        let (latest_start, request) = self.requests.remove(&place)?;
        self.latest_starts.remove(&(latest_start, place));
        let length = &mut self.lane_lengths[usize::from(lane.0)];
        *length -= 1;
        self.lanes_at_position[*length] -= 1;
        Some((request, *length))
    }

    fn record_service(&mut self, now: Instant) {
        let Some(busy) = &mut self.busy else { return };
        busy.served += 1;
        let measured = now - busy.measured_from;
        if measured > 2 * STANDING_AFTER && busy.served.is_multiple_of(2) {
            busy.measured_from += measured / 2;
            busy.served /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE_TIME: Duration = Duration::from_millis(10);

    struct TestQueue {
        queue: FairQueue<String>,
        now: Instant,
    }

    impl TestQueue {
        fn with(keys: impl IntoIterator<Item = impl ToString>) -> Self {
            let mut this = Self { queue: FairQueue::new(), now: Instant::now() };
            keys.into_iter().for_each(|key| assert!(this.offer(&key.to_string(), 1000)));
            this
        }

        fn offer(&mut self, key: &str, timeout_ms: u32) -> bool {
            let (lane, deadline) = (Lane::of_key(key.as_bytes()), Deadline::new(self.now, Some(timeout_ms)));
            let admitted = self.queue.admit(lane, deadline, self.now);
            admitted.map(|()| self.queue.push(lane, key.to_owned().into(), deadline, self.now)).is_ok()
        }

        fn serve(&mut self, count: usize) -> String {
            let mut served = String::new();
            for _ in 0..count {
                let Some(key) = self.queue.pop(self.now) else { break };
                self.now += SERVICE_TIME;
                served += &key;
            }
            served
        }
    }

    #[test]
    fn keys_take_turns_and_an_urgent_request_passes_all() {
        let mut test = TestQueue::with("aaaab".chars());
        assert_eq!(test.serve(1), "a");
        assert!(test.offer("c", 1000));
        test.queue.push(Lane::URGENT, "!".to_owned().into(), Deadline::new(test.now, None), test.now);
        assert_eq!(test.serve(10), "!bacaa");
        assert!(test.queue.busy.is_none());
    }

    #[test]
    fn request_expires_anywhere_in_the_queue_and_leaves_its_turn_to_its_key() {
        let mut test = TestQueue::with("xy".chars());
        assert!(
            [("a", 10), ("a", 1000), ("b", 12), ("z", 1000)].iter().all(|&(key, ms)| test.offer(key, ms))
        );
        assert!(test.queue.pop_expired(test.now).is_none());
        assert_eq!(test.serve(1), "x");
        let expired = std::iter::from_fn(|| test.queue.pop_expired(test.now));
        assert_eq!(String::from_iter(expired.map(|key| *key)), "ab");
        assert_eq!(test.serve(10), "yaz");
    }

    #[test]
    fn each_request_is_judged_by_its_own_timeout_and_its_own_key() {
        let mut test = TestQueue::with(["hot"; 160]);
        test.serve(100);
        let offers = [("hot", 1000), ("hot", 1), ("hot", 2500), ("cold", 100), ("other", 1)];
        assert_eq!(
            offers.map(|(key, timeout_ms)| test.offer(key, timeout_ms)),
            [false, false, true, true, false]
        );
    }

    #[test]
    fn long_backlog_lowers_the_limit_until_the_queue_is_empty() {
        let mut test = TestQueue::with(["k"; 400]);
        let mut admits_after = |served| {
            test.serve(served);
            test.offer("k", 60_000)
        };
        assert_eq!([100, 240, 20].map(&mut admits_after), [false, false, true]);
        assert!(admits_after(usize::MAX) && (0..1000).all(|_| admits_after(0)));
    }
}
