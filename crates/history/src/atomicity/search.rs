//! Whether calls are linearizable, whatever their values: the search of Wing and Gong with Lowe's memory of configurations.
//! The problem is NP-complete, so it gives up after a number of steps and then says that it does not know.

use std::collections::BTreeSet;

use super::{ABSENT, AFTER, Action, Call, Value};

/// What a search found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// Some order of the calls explains every answer.
    Linearizable,
    /// None does. The call is the one whose end no order reached.
    NotLinearizable(u64),
    /// The budget was spent first.
    Unknown,
}

/// What appending does to values, which the search knows by number only.
pub(crate) trait Texts {
    /// The number of the two texts together.
    fn concatenated(&mut self, first: Value, second: Value) -> Value;

    /// Whether there are more texts than there is space for: the search then ends without an answer.
    fn are_too_many(&self) -> bool {
        false
    }
}

/// Looks for an order of the calls in which each answer is what a register would have given, in at most `budget` steps.
///
/// A read that fits is taken at once, and never taken back for another choice: it changes nothing, so whatever order there is
/// with the read later, there is with it now.
pub(crate) fn search(calls: &[Call], texts: &mut impl Texts, budget: u64) -> Found {
    if let Some(read) = impossible_read(calls) {
        return Found::NotLinearizable(read);
    }
    let mut search = Search::new(calls);
    let mut state = ABSENT;
    let mut at = search.next[search.head()];
    // The latest end any order came to.
    let mut furthest = (0, None);
    for _ in 0..budget {
        if texts.are_too_many() {
            return Found::Unknown;
        }
        while let Some(read) = search.fitting_read(calls, state) {
            search.taken.push((read, state));
            search.take(read);
            at = search.next[search.head()];
        }
        if search.ends_left == 0 {
            return Found::Linearizable;
        }
        let call = search.events[at].call;
        if search.events[at].is_end {
            if at > furthest.0 {
                furthest = (at, Some(calls[call].id));
            }
            // The call at whose end we stand is in no order begun this way: take the last choice back.
            let Some((taken, before)) = search.take_back(calls) else {
                return Found::NotLinearizable(furthest.1.unwrap_or(calls[call].id));
            };
            state = before;
            at = search.next[search.begins[taken]];
            continue;
        }
        match step(&calls[call], state, texts) {
            Some(after) if search.is_new(call, after) => {
                search.taken.push((call, state));
                search.take(call);
                state = after;
                at = search.next[search.head()];
            }
            _ => at = search.next[at],
        }
    }
    if search.ends_left == 0 { Found::Linearizable } else { Found::Unknown }
}

/// A read of a value that no call can have left there.
fn impossible_read(calls: &[Call]) -> Option<u64> {
    let mut possible = BTreeSet::from([ABSENT]);
    for call in calls {
        match call.action {
            Action::Write(value) | Action::CompareAndSet(_, value) => _ = possible.insert(value),
            // Texts put together make values that nobody wrote.
            Action::Append(_) => return None,
            Action::Read(_) => {}
        }
    }
    let is_impossible =
        |call: &&Call| matches!(call.action, Action::Read(value) if !possible.contains(&value));
    calls.iter().find(is_impossible).map(|call| call.id)
}

/// The value after a call, if it could have been answered so.
fn step(call: &Call, state: Value, texts: &mut impl Texts) -> Option<Value> {
    match call.action {
        Action::Read(value) => (value == state).then_some(state),
        Action::Write(value) => Some(value),
        Action::CompareAndSet(old, new) => (old == state).then_some(new),
        Action::Append(text) => Some(texts.concatenated(state, text)),
    }
}

/// A call's beginning or end.
#[derive(Debug, Clone, Copy)]
struct Event {
    call: usize,
    is_end: bool,
}

/// The events of the calls that are not in the order yet, as a linked list in time; and the configurations met.
struct Search {
    events: Vec<Event>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// By call: its events. A call of unknown outcome has no end.
    begins: Vec<usize>,
    ends: Vec<Option<usize>>,
    ends_left: usize,
    /// The calls in the order, with the value before each.
    taken: Vec<(usize, Value)>,
    /// Which are taken, a bit each: calls that ended by their place in time, then those of unknown outcome.
    bits: [Vec<u64>; 2],
    bit_of: Vec<(usize, usize)>,
    met: Met,
}

/// The configurations met lately, in a bounded space. To have forgotten one costs the steps to find out again that it leads
/// nowhere, and never the answer.
#[derive(Debug)]
struct Met {
    /// The most words that the recent ones may take.
    size_max: usize,
    recent: BTreeSet<Vec<u64>>,
    /// Those before, which are forgotten once there are as many recent ones; but for those met again.
    older: BTreeSet<Vec<u64>>,
    /// What the recent ones take, in words.
    size: usize,
}

/// The most words that each half of what was met may take: 32 MiB.
const MET_WORDS_MAX: usize = 4 << 20;

/// What a configuration takes beside its own words: a vector, its place in a tree, and what the allocator adds.
const MET_WORDS_EACH: usize = 7;

impl Met {
    fn new(size_max: usize) -> Self {
        Self { size_max, recent: BTreeSet::new(), older: BTreeSet::new(), size: 0 }
    }

    /// Whether a configuration was not met, as far as is known; it is now.
    fn is_new(&mut self, configuration: Vec<u64>) -> bool {
        if self.recent.contains(&configuration) {
            return false;
        }
        let is_new = !self.older.remove(&configuration);
        self.size += configuration.len() + MET_WORDS_EACH;
        self.recent.insert(configuration);
        if self.size > self.size_max {
            self.older = std::mem::take(&mut self.recent);
            self.size = 0;
        }
        is_new
    }
}

impl Search {
    fn new(calls: &[Call]) -> Self {
        let begin = |(call, it): (usize, &Call)| (it.start, false, call);
        let end = |(call, it): (usize, &Call)| (it.end < AFTER).then_some((it.end, true, call));
        let mut times: Vec<_> = calls.iter().enumerate().map(begin).collect();
        times.extend(calls.iter().enumerate().filter_map(end));
        // At one time beginnings come first: equal times are no order.
        times.sort_unstable();

        let events: Vec<Event> = times.iter().map(|&(_, is_end, call)| Event { call, is_end }).collect();
        let (mut begins, mut ends) = (vec![0; calls.len()], vec![None; calls.len()]);
        let mut bit_of = vec![(0, 0); calls.len()];
        let mut counts = [0usize, 0];
        for (at, event) in events.iter().enumerate() {
            if event.is_end {
                ends[event.call] = Some(at);
            } else {
                begins[event.call] = at;
                let kind = usize::from(calls[event.call].end >= AFTER);
                bit_of[event.call] = (kind, counts[kind]);
                counts[kind] += 1;
            }
        }
        // The place after the last event is the list's head and its end.
        let head = events.len();
        Self {
            next: (1..=head).chain([0]).collect(),
            previous: std::iter::once(head).chain(0..head).collect(),
            ends_left: ends.iter().flatten().count(),
            events,
            begins,
            ends,
            taken: Vec::new(),
            bits: counts.map(|count| vec![0; count.div_ceil(64)]),
            bit_of,
            met: Met::new(MET_WORDS_MAX),
        }
    }

    fn head(&self) -> usize {
        self.events.len()
    }

    /// A read that could be answered now with this value: it began before any call that is left has ended.
    fn fitting_read(&self, calls: &[Call], state: Value) -> Option<usize> {
        let mut at = self.next[self.head()];
        while at != self.head() && !self.events[at].is_end {
            let call = self.events[at].call;
            if calls[call].action == Action::Read(state) {
                return Some(call);
            }
            at = self.next[at];
        }
        None
    }

    /// Takes the last choice back, with the reads that followed from it: the call, and the value before it.
    fn take_back(&mut self, calls: &[Call]) -> Option<(usize, Value)> {
        loop {
            let (taken, before) = self.taken.pop()?;
            self.put_back(taken);
            if !matches!(calls[taken].action, Action::Read(_)) {
                return Some((taken, before));
            }
        }
    }

    /// Whether these calls with this one and this value were never met together; they are now.
    fn is_new(&mut self, call: usize, state: Value) -> bool {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] |= 1 << (bit % 64);
        // Calls are taken nearly in order of time: long runs of ones in front and of zeros behind go without saying.
        let [ended, unknown] = &self.bits;
        let ones = ended.iter().take_while(|word| **word == u64::MAX).count();
        let used = ended.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        let mut configuration = vec![u64::from(state), ones as u64];
        configuration.extend(unknown);
        configuration.extend(&ended[ones..used.max(ones)]);
        self.bits[kind][bit / 64] &= !(1 << (bit % 64));
        self.met.is_new(configuration)
    }

    fn take(&mut self, call: usize) {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] |= 1 << (bit % 64);
        self.unlink(self.begins[call]);
        if let Some(end) = self.ends[call] {
            self.unlink(end);
            self.ends_left -= 1;
        }
    }

    fn put_back(&mut self, call: usize) {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] &= !(1 << (bit % 64));
        if let Some(end) = self.ends[call] {
            self.link(end);
            self.ends_left += 1;
        }
        self.link(self.begins[call]);
    }

    fn unlink(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = after;
        self.previous[after] = before;
    }

    /// Links in again what was unlinked last.
    fn link(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = at;
        self.previous[after] = at;
    }
}

#[cfg(test)]
mod tests {
    use super::Met;

    #[test]
    fn what_was_met_lately_is_known_and_takes_a_bounded_space() {
        let mut met = Met::new(800);
        for number in 0..10_000u64 {
            assert!(met.is_new(vec![number]));
            assert!(!met.is_new(vec![number.saturating_sub(50)]), "{number}");
            assert!(met.recent.len() + met.older.len() <= 2 * 101);
        }
        assert!(met.is_new(vec![0]), "it was forgotten long ago");
    }
}
