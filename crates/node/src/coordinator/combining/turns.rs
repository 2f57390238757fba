//! Decides when the waiting requests of one key start, and which of them start as one group. This module has no clock and does no I/O.
//!
//! Each write of a typed key reads, merges and stores the whole value. While one write of a large key is in flight, further ones
//! therefore wait for the key's next *turn*, which leaves the threads of all replicas to other keys. A slow replica must not delay
//! the writes that do not need it, so a turn waits for its predecessor only for a time that grows with the key's size.
//!
//! After a combined write, the key stays *idle* for about the time that combining has saved, so that the next writes gather. The
//! idle time begins when the write has ended, because a slow or busy machine would otherwise have none. The gets of such a key
//! also wait for its next turn, and then share one read, because each would find the replicas different and merge their states.
//! If the key's writers use other nodes, a get that finds the replicas different starts the turns.

use std::time::Duration;

use tokio::time::Instant;

use crate::background::TIMER_RESOLUTION;
use crate::gate::Deadline;

/// The *pause* of a key, for each KiB of its state. All replicas together work on a write for about a sixth of this time.
const PAUSE_PER_KIB: Duration = Duration::from_micros(96);
/// The limit on a pause, and on the wait for the requests in flight.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// After a turn with this many combined writes and gets, the key is idle for a whole pause. Fewer give their share of it.
const REQUESTS_PER_PAUSE: u32 = 8;
/// The idle time begins at the latest this many pauses after its turn. Turns that overlap on a busy machine would split the
/// requests into ever smaller groups.
const PAUSES_BEFORE_IDLE_MAX: u32 = 3;
/// The gets of a key keep taking turns for this long after a change. Once they have stopped, all gets in flight would merge
/// the next change.
const CHANGING_PERIOD: Duration = Duration::from_secs(2);

/// A request that may wait for a turn of its key.
pub(super) trait WaitingRequest: Sized {
    /// The limit on the sum of the sizes in a group, unless a single request is larger.
    const GROUP_SIZE_MAX: usize;

    fn size(&self) -> usize;

    fn deadline(&self) -> Deadline;

    /// Returns true if one read or write can stand for this request and for `other`, apart from their deadlines.
    fn is_like(&self, other: &Self) -> bool;

    /// Returns true if the request can be in a group with others.
    fn is_combinable(&self) -> bool {
        self.is_like(self)
    }
}

/// Requests that start as one. The caller must [report](KeyTurns::record_end) the end of each group.
#[derive(Debug)]
pub(super) struct Group<R> {
    pub(super) first: R,
    pub(super) others: Vec<R>,
}

/// The requests that leave the queues of a key in one turn.
#[derive(Debug)]
pub(super) struct Turn<W, G> {
    /// The writes that can no longer start in time.
    pub(super) late_writes: Vec<W>,
    pub(super) gets: Vec<Group<G>>,
    pub(super) writes: Vec<Group<W>>,
}

/// The state of a key with writes of the type `W` and gets of the type `G`.
#[derive(Debug)]
pub(super) struct KeyTurns<W, G> {
    writes: Vec<W>,
    gets: Vec<G>,
    groups_in_flight: usize,
    /// Zero until the key's size is known.
    pause: Duration,
    /// The end of the latest [`CHANGING_PERIOD`].
    changing_until: Option<Instant>,
    next_turn: Option<NextTurn>,
}

#[derive(Debug, Clone, Copy)]
struct NextTurn {
    /// The time at which the requests in flight have ended, or no longer delay the turn.
    idle_from: Instant,
    idle_time: Duration,
}

impl<W, G> Default for KeyTurns<W, G> {
    fn default() -> Self {
        Self {
            writes: Vec::new(),
            gets: Vec::new(),
            groups_in_flight: 0,
            pause: Duration::ZERO,
            changing_until: None,
            next_turn: None,
        }
    }
}

impl<W: WaitingRequest, G: WaitingRequest> KeyTurns<W, G> {
    /// Lets `write` wait for a turn, or returns it as a group that is to start at once.
    pub(super) fn add_write(&mut self, write: W, now: Instant) -> Option<Group<W>> {
        let gains_nothing = self.is_small() && self.next_turn.is_none() && !write.is_combinable();
        if self.is_unused() || gains_nothing || !self.can_wait(write.deadline(), now) {
            self.groups_in_flight += 1;
            return Some(Group { first: write, others: Vec::new() });
        }
        self.writes.push(write);
        self.schedule_turn(Duration::ZERO, now);
        None
    }

    /// Returns true if a get with that `deadline` is to [wait](Self::add_get) for the next turn.
    pub(super) fn delays_get(&self, deadline: Deadline, now: Instant) -> bool {
        self.next_turn.is_some_and(|next| !next.idle_time.is_zero()) && self.can_wait(deadline, now)
    }

    pub(super) fn add_get(&mut self, get: G) {
        self.gets.push(get);
    }

    /// Records that the key has changed, and now has a state of `bytes`.
    pub(super) fn record_change(&mut self, bytes: usize, now: Instant) {
        self.pause = pause_of(bytes);
        self.changing_until = Some(now + CHANGING_PERIOD);
    }

    /// Records that a get has found the replicas different. One of them has a state of `bytes`.
    pub(super) fn record_divergence(&mut self, bytes: usize, now: Instant) {
        if pause_of(bytes) >= TIMER_RESOLUTION {
            self.record_change(bytes, now);
            self.schedule_turn(self.pause / REQUESTS_PER_PAUSE, now);
        }
    }

    /// Records the end of a group. Returns true if the next turn is now due earlier.
    pub(super) fn record_end(&mut self, now: Instant) -> bool {
        self.groups_in_flight -= 1;
        let is_drained = self.groups_in_flight == 0;
        let next = self.next_turn.as_mut().filter(|next| is_drained && now < next.idle_from);
        next.map(|next| next.idle_from = now).is_some()
    }

    /// Returns the time at which the caller must [take a turn](Self::take_turn).
    pub(super) fn next_turn_at(&self) -> Option<Instant> {
        self.next_turn.map(|next| next.idle_from + next.idle_time)
    }

    /// Removes all waiting gets, and the writes that start next: one group for a large key, and all for a small one.
    pub(super) fn take_turn(&mut self, now: Instant) -> Turn<W, G> {
        let late_writes =
            self.writes.extract_if(.., |write| now >= write.deadline().latest_start()).collect();
        let count = if self.is_small() { usize::MAX } else { 1 };
        let writes = Vec::from_iter(groups(&mut self.writes, self.pause, now).take(count));
        let idle_time = self.idle_time_after(&writes, now);
        let gets = Vec::from_iter(groups(&mut self.gets, self.pause, now));
        self.groups_in_flight += writes.len() + gets.len();
        self.next_turn = None;
        if !idle_time.is_zero() || self.has_waiting_writes() {
            self.schedule_turn(idle_time, now);
        }
        Turn { late_writes, gets, writes }
    }

    /// Drops the waiting requests, and cancels the next turn.
    pub(super) fn drop_waiting(&mut self) {
        *self = Self { groups_in_flight: self.groups_in_flight, ..Self::default() };
    }

    pub(super) const fn has_waiting_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Returns true if the state may be dropped.
    pub(super) const fn is_unused(&self) -> bool {
        self.groups_in_flight == 0 && self.next_turn.is_none()
    }

    fn is_small(&self) -> bool {
        self.pause < TIMER_RESOLUTION
    }

    /// Returns true if a request can still start after the longest time between two turns.
    fn can_wait(&self, deadline: Deadline, now: Instant) -> bool {
        now + self.wait_max(PAUSES_BEFORE_IDLE_MAX) + self.pause < deadline.latest_start()
    }

    fn wait_max(&self, pauses: u32) -> Duration {
        (self.pause * pauses).min(PAUSE_MAX)
    }

    /// Schedules a turn after the requests in flight and `idle_time`, unless one is scheduled.
    fn schedule_turn(&mut self, idle_time: Duration, now: Instant) {
        let pauses = match idle_time {
            _ if self.groups_in_flight == 0 || self.is_small() => 0,
            Duration::ZERO => 1,
            _ => PAUSES_BEFORE_IDLE_MAX,
        };
        let idle_from = now + self.wait_max(pauses);
        self.next_turn.get_or_insert(NextTurn { idle_from, idle_time });
    }

    /// Returns the time for which the key is idle after a turn with `writes` and the waiting gets.
    fn idle_time_after(&self, writes: &[Group<W>], now: Instant) -> Duration {
        let writes = match writes {
            _ if self.is_small() => return Duration::ZERO,
            [Group { first, others }] if first.is_combinable() => 1 + others.len(),
            [] if self.changing_until > Some(now) => 0,
            _ => return Duration::ZERO,
        };
        let requests = u32::try_from(writes + self.gets.len()).unwrap_or(u32::MAX);
        self.pause * requests.min(REQUESTS_PER_PAUSE) / REQUESTS_PER_PAUSE
    }
}

fn pause_of(bytes: usize) -> Duration {
    PAUSE_PER_KIB.saturating_mul(u32::try_from(bytes >> 10).unwrap_or(u32::MAX)).min(PAUSE_MAX)
}

/// Removes one group after another. Each has the oldest `waiting` request, and the others that can start with it.
fn groups<R: WaitingRequest>(
    waiting: &mut Vec<R>,
    pause: Duration,
    now: Instant,
) -> impl Iterator<Item = Group<R>> {
    std::iter::from_fn(move || {
        let first = (!waiting.is_empty()).then(|| waiting.remove(0))?;
        let mut size = first.size();
        let others = Vec::from_iter(waiting.extract_if(.., |other| {
            let fits = size + other.size() <= R::GROUP_SIZE_MAX
                && first.is_like(other)
                && have_similar_deadlines([first.deadline(), other.deadline()], pause, now);
            size += if fits { other.size() } else { 0 };
            fits
        }));
        Some(Group { first, others })
    })
}

/// Returns true if neither request loses much time under the deadline of the other: at most 1/32 of its time, or at most
/// a quarter if it would lose as much by waiting for another `pause`.
fn have_similar_deadlines(deadlines: [Deadline; 2], pause: Duration, now: Instant) -> bool {
    let [one, other] = deadlines.map(|deadline| deadline.end() - now);
    let longer = one.max(other);
    one.abs_diff(other) <= pause.clamp(longer / 32, longer / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of a key whose pause is 12 ms.
    const LARGE: usize = 125 << 10;

    /// Requests with a lowercase name can be combined.
    #[derive(Debug)]
    struct Request(char, Deadline);

    impl WaitingRequest for Request {
        const GROUP_SIZE_MAX: usize = 10;

        fn size(&self) -> usize {
            1
        }

        fn deadline(&self) -> Deadline {
            self.1
        }

        fn is_like(&self, other: &Self) -> bool {
            self.0.is_lowercase() && other.0.is_lowercase()
        }
    }

    struct Key {
        turns: KeyTurns<Request, Request>,
        now: Instant,
        timeout_ms: u32,
    }

    impl Key {
        fn new() -> Self {
            Self { turns: KeyTurns::default(), now: Instant::now(), timeout_ms: 5000 }
        }

        /// Returns a key with a write in flight that has stored `bytes`.
        fn written(bytes: usize) -> Self {
            let mut key = Self::new();
            assert_eq!(key.write("a"), "a");
            key.turns.record_change(bytes, key.now);
            key
        }

        fn deadline(&self) -> Deadline {
            Deadline::new(self.now, Some(self.timeout_ms))
        }

        /// Adds writes, and returns those that start at once.
        fn write(&mut self, names: &str) -> String {
            let add = |name| self.turns.add_write(Request(name, self.deadline()), self.now);
            names.chars().filter_map(add).map(|group| group.first.0).collect()
        }

        /// Adds a get, and returns true if it waits.
        fn get(&mut self, name: char) -> bool {
            let waits = self.turns.delays_get(self.deadline(), self.now);
            if waits {
                self.turns.add_get(Request(name, self.deadline()));
            }
            waits
        }

        fn end_group_after(&mut self, millis: u64) {
            self.now += Duration::from_millis(millis);
            self.turns.record_end(self.now);
        }

        /// Takes the next turn. Returns the microseconds until then, and the groups. A late write is marked with `!`.
        fn turn(&mut self) -> (u128, String) {
            let wait = self.turns.next_turn_at().unwrap() - self.now;
            self.now += wait;
            let Turn { late_writes, gets, writes } = self.turns.take_turn(self.now);
            let late = late_writes.iter().map(|write| format!("!{}", write.0));
            let names = |group: &Group<Request>| {
                [&group.first].into_iter().chain(&group.others).map(|it| it.0).collect()
            };
            (wait.as_micros(), Vec::from_iter(late.chain(gets.iter().chain(&writes).map(names))).join(" "))
        }
    }

    #[test]
    fn lone_writer_never_waits_and_leaves_no_state() {
        let mut key = Key::written(LARGE);
        assert!(!key.get('g'));
        key.end_group_after(1);
        assert!(key.turns.is_unused());
        assert_eq!(key.write("b"), "b");
    }

    #[test]
    fn writes_of_a_small_key_are_combined_without_a_delay_and_keep_their_order() {
        let mut key = Key::written(100);
        assert_eq!(key.write("BcDe"), "B");
        assert_eq!(key.turn(), (0, "ce D".into()));
        assert_eq!(key.turns.next_turn_at(), None);
    }

    #[test]
    fn write_of_a_large_key_waits_for_its_predecessor_but_not_for_a_slow_replica() {
        let mut key = Key::written(LARGE);
        assert_eq!(key.write("BC"), "");
        key.end_group_after(2);
        assert_eq!([key.turn(), key.turn()], [(0, "B".into()), (12_000, "C".into())]);
        assert_eq!(key.turns.next_turn_at(), None);

        let mut key = Key::written(usize::MAX);
        key.write("B");
        assert_eq!(key.turn(), (50_000, "B".into()));
    }

    #[test]
    fn idle_time_follows_the_end_of_a_combined_write_and_grows_with_its_size() {
        for (writes, idle_us) in [("bc", 3000), ("bcdefghij", 12_000)] {
            let mut key = Key::written(LARGE);
            key.write(writes);
            key.end_group_after(1);
            assert_eq!(key.turn(), (0, writes.into()));
            assert!(key.get('x') && key.get('y'));
            key.end_group_after(20);
            assert_eq!(key.write("z"), "");
            assert_eq!(key.turn(), (idle_us, "xy z".into()));
        }
    }

    #[test]
    fn group_has_a_limited_size_and_similar_deadlines() {
        let mut key = Key::written(100);
        key.write("bcdefghijklm");
        key.timeout_ms = 1000;
        key.write("no");
        assert_eq!(key.turn().1, "bcdefghijk lm no");
    }

    #[test]
    fn gets_take_turns_from_a_divergence_until_the_key_has_stopped_changing() {
        let mut key = Key::new();
        key.turns.record_divergence(100, key.now);
        assert!(key.turns.is_unused());
        key.turns.record_divergence(LARGE, key.now);
        for millis in [1990, 10] {
            assert!(key.get('g') && key.get('h'));
            key.now += Duration::from_millis(millis);
            let turn = key.turns.take_turn(key.now);
            assert_eq!(Vec::from_iter(turn.gets.iter().map(|group| group.others.len())), [1]);
            key.end_group_after(0);
        }
        assert!(!key.get('g') && key.turns.is_unused());
    }

    #[test]
    fn request_starts_at_once_or_is_rejected_before_its_timeout() {
        let mut key = Key::written(LARGE);
        key.timeout_ms = 96;
        assert_eq!(key.write("B"), "B");
        key.timeout_ms = 100;
        assert_eq!(key.write("CDEFGH"), "");
        let turns = Vec::from_iter((0..5).map(|_| key.turn().1));
        assert_eq!(turns, ["C", "D", "E", "F", "!G !H"]);
    }
}
