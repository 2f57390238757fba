//! The queue of the requests that wait for the node's thread. This module has no clock and does no IO.
//!
//! The queue has a *lane* for each hash of a key, and the lanes take turns. A key's requests therefore wait for each other, but
//! delay another key by one request at most (McKenney, "Stochastic Fairness Queueing", 1990). Within a lane, the earliest
//! deadline goes first, so that a long queue does not shut out the requests with short timeouts.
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
    /// The lane of all groups of requests, so that a round of turns has only one of them.
    pub(super) const GROUPS: Self = Self(KEY_HASHES + 1);
    /// A lane that belongs to no key.
    pub(super) const PROBES: Self = Self(KEY_HASHES + 2);

    pub(super) fn of_key(key: &[u8]) -> Self {
        Self((xxh3_64(key) % u64::from(KEY_HASHES)).try_into().expect("the remainder is small"))
    }
}

/// The end of a request's timeout, and its number in the order of arrival.
type Rank = (Instant, u64);

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The requests of each lane, each with its latest start.
    lanes: Vec<BTreeMap<Rank, (Instant, Box<T>)>>,
    latest_starts: BTreeSet<(Instant, Rank, Lane)>,
    arrivals: u64,
    /// The lanes that have requests, beginning with the one whose turn is next.
    turns: VecDeque<Lane>,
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
            lanes: (0..=Lane::PROBES.0).map(|_| BTreeMap::new()).collect(),
            latest_starts: BTreeSet::new(),
            arrivals: 0,
            turns: VecDeque::new(),
            lanes_at_position: Vec::new(),
            busy: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.latest_starts.len()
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
        let backlog = wait_behind(self.latest_starts.len());
        let limit = busy.wait_limit.update(backlog, deadline.latest_start_under_load(), now);
        if backlog <= limit {
            return Ok(());
        }
        let position = self.lanes[usize::from(lane.0)].len();
        let wait = wait_behind(self.lanes_at_position.iter().take(position + 1).sum());
        if wait <= limit { Ok(()) } else { Err(wait) }
    }

    /// Adds a request, which expires after `latest_start`.
    pub(super) fn push(
        &mut self,
        lane: Lane,
        request: Box<T>,
        deadline: Deadline,
        latest_start: Instant,
        now: Instant,
    ) {
        self.busy.get_or_insert_with(|| BusyPeriod {
            began_at: now,
            measured_from: now,
            served: 0,
            wait_limit: WaitLimit::default(),
        });
        let position = self.lanes[usize::from(lane.0)].len();
        self.lanes_at_position.resize(self.lanes_at_position.len().max(position + 1), 0);
        self.lanes_at_position[position] += 1;
        if position == 0 {
            self.add_turn(lane);
        }
        self.arrivals += 1;
        let rank = (deadline.end(), self.arrivals);
        self.latest_starts.insert((latest_start, rank, lane));
        self.lanes[usize::from(lane.0)].insert(rank, (latest_start, request));
    }

    /// Removes the request whose turn has come, and counts it as served.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Box<T>> {
        let lane = self.turns.pop_front()?;
        let (&first, _) = self.lanes[usize::from(lane.0)].first_key_value()?;
        let (request, remaining) = self.remove(lane, first)?;
        if remaining > 0 {
            self.add_turn(lane);
        }
        self.record_service(now);
        Some(request)
    }

    /// Removes a request whose latest start has passed. The request does not use up the turn of its lane.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<Box<T>> {
        let &(_, rank, lane) = self.latest_starts.first().filter(|(latest_start, ..)| *latest_start < now)?;
        let (request, remaining) = self.remove(lane, rank)?;
        if remaining == 0 {
            self.turns.retain(|&other| other != lane);
        }
        Some(request)
    }

    /// Returns true if the queue is empty, and then forgets the measured rate.
    pub(super) fn end_busy_period_if_empty(&mut self) -> bool {
        self.busy.take_if(|_| self.latest_starts.is_empty());
        self.busy.is_none()
    }

    fn add_turn(&mut self, lane: Lane) {
        if lane == Lane::URGENT { self.turns.push_front(lane) } else { self.turns.push_back(lane) }
    }

    /// Returns a request, and the number of requests that remain in its lane.
    fn remove(&mut self, lane: Lane, rank: Rank) -> Option<(Box<T>, usize)> {
        let requests = &mut self.lanes[usize::from(lane.0)];
        let (latest_start, request) = requests.remove(&rank)?;
        self.latest_starts.remove(&(latest_start, rank, lane));
        self.lanes_at_position[requests.len()] -= 1;
        Some((request, requests.len()))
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
            admitted.map(|()| self.push(lane, key, deadline)).is_ok()
        }

        fn push(&mut self, lane: Lane, name: &str, deadline: Deadline) {
            self.queue.push(lane, name.to_owned().into(), deadline, deadline.latest_start(), self.now);
        }

        fn serve(&mut self, count: usize) -> String {
            let mut served = String::new();
            for _ in 0..count {
                let Some(key) = self.queue.pop(self.now) else { break };
                self.now += SERVICE_TIME;
                served += &key;
            }
            self.queue.end_busy_period_if_empty();
            served
        }
    }

    #[test]
    fn keys_take_turns_and_an_urgent_request_passes_all() {
        let mut test = TestQueue::with("aaaab".chars());
        assert_eq!(test.serve(1), "a");
        assert!(test.offer("c", 1000));
        test.push(Lane::URGENT, "!", Deadline::new(test.now, None));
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
    fn request_with_a_short_timeout_passes_the_patient_requests_of_its_key() {
        let mut test = TestQueue::with(["k"; 3]);
        test.push(Lane::of_key(b"k"), "!", Deadline::new(test.now, Some(100)));
        assert_eq!(test.serve(10), "!kkk");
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
