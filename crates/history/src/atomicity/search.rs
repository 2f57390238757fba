//! Whether calls are linearizable, whatever their values: the search of Wing and Gong with Lowe's memory of configurations.
//! The problem is NP-complete, so it gives up after a number of steps and then says that it does not know.

use std::collections::BTreeSet;

use super::{ABSENT, AFTER_ALL, RegisterAction, RegisterCall, ValueId};

/// What a search found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchResult {
    /// Some order of the calls explains every answer.
    Linearizable,
    /// None does. The call is the one whose end no order reached.
    NotLinearizable(u64),
    /// The budget was spent first.
    Unknown,
}

/// What appending does to values, which the search knows by number only.
pub(crate) trait Concatenate {
    /// The number of the two texts together.
    fn concatenate(&mut self, first: ValueId, second: ValueId) -> ValueId;

    /// Whether there are more texts than there is space for: the search then ends without an answer.
    fn is_over_memory_limit(&self) -> bool {
        false
    }
}

/// Looks for an order of the calls in which each answer is what a register would have given, in at most `budget` steps.
///
/// A read that fits is taken at once, and never taken back for another choice: it changes nothing, so whatever order there is
/// with the read later, there is with it now.
pub(crate) fn search(calls: &[RegisterCall], strings: &mut impl Concatenate, budget: u64) -> SearchResult {
    if let Some(read) = find_impossible_read(calls) {
        return SearchResult::NotLinearizable(read);
    }
    let mut search = SearchState::new(calls);
    let mut state = ABSENT;
    let mut event_index = search.next[search.head()];
    // The latest end any order came to.
    let mut furthest = (0, None);
    for _ in 0..budget {
        if strings.is_over_memory_limit() {
            return SearchResult::Unknown;
        }
        while let Some(read) = search.find_matching_read(calls, state) {
            search.linearized.push((read, state));
            search.linearize(read);
            event_index = search.next[search.head()];
        }
        if search.ends_left == 0 {
            return SearchResult::Linearizable;
        }
        let call = search.events[event_index].call;
        if search.events[event_index].is_end {
            if event_index > furthest.0 {
                furthest = (event_index, Some(calls[call].id));
            }
            // The call at whose end we stand is in no order begun this way: take the last choice back.
            let Some((linearized, before)) = search.backtrack(calls) else {
                return SearchResult::NotLinearizable(furthest.1.unwrap_or(calls[call].id));
            };
            state = before;
            event_index = search.next[search.begins[linearized]];
            continue;
        }
        match apply_call(&calls[call], state, strings) {
            Some(after) if search.visit(call, after) => {
                search.linearized.push((call, state));
                search.linearize(call);
                state = after;
                event_index = search.next[search.head()];
            }
            _ => event_index = search.next[event_index],
        }
    }
    if search.ends_left == 0 { SearchResult::Linearizable } else { SearchResult::Unknown }
}

/// A read of a value that no call can have left there.
fn find_impossible_read(calls: &[RegisterCall]) -> Option<u64> {
    let mut possible = BTreeSet::from([ABSENT]);
    for call in calls {
        match call.action {
            RegisterAction::Write(value) | RegisterAction::CompareAndSet(_, value) => {
                _ = possible.insert(value)
            }
            // Texts put together make values that nobody wrote.
            RegisterAction::Append(_) => return None,
            RegisterAction::Read(_) => {}
        }
    }
    let is_impossible = |call: &&RegisterCall| matches!(call.action, RegisterAction::Read(value) if !possible.contains(&value));
    calls.iter().find(is_impossible).map(|call| call.id)
}

/// The value after a call, if it could have been answered so.
fn apply_call(call: &RegisterCall, state: ValueId, strings: &mut impl Concatenate) -> Option<ValueId> {
    match call.action {
        RegisterAction::Read(value) => (value == state).then_some(state),
        RegisterAction::Write(value) => Some(value),
        RegisterAction::CompareAndSet(old, new) => (old == state).then_some(new),
        RegisterAction::Append(text) => Some(strings.concatenate(state, text)),
    }
}

/// A call's beginning or end.
#[derive(Debug, Clone, Copy)]
struct CallEvent {
    call: usize,
    is_end: bool,
}

/// The events of the calls that are not in the order yet, as a linked list in time; and the configurations met.
struct SearchState {
    events: Vec<CallEvent>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// By call: its events. A call of unknown outcome has no end.
    begins: Vec<usize>,
    ends: Vec<Option<usize>>,
    ends_left: usize,
    /// The calls in the order, with the value before each.
    linearized: Vec<(usize, ValueId)>,
    /// Which are taken, a bit each: calls that ended by their place in time, then those of unknown outcome.
    bits: [Vec<u64>; 2],
    bit_of: Vec<(usize, usize)>,
    visited: VisitedCache,
}

/// The configurations met lately, in a bounded space. To have forgotten one costs the steps to find out again that it leads
/// nowhere, and never the answer.
#[derive(Debug)]
struct VisitedCache {
    /// The most words that the recent ones may take.
    size_max: usize,
    recent: BTreeSet<Vec<u64>>,
    /// Those before, which are forgotten once there are as many recent ones; but for those met again.
    older: BTreeSet<Vec<u64>>,
    /// What the recent ones take, in words.
    size: usize,
}

/// The most words that each half of what was met may take: 32 MiB.
const VISITED_WORDS_MAX: usize = 4 << 20;

/// What a configuration takes beside its own words: a vector, its place in a tree, and what the allocator adds.
const VISITED_OVERHEAD_WORDS: usize = 7;

impl VisitedCache {
    fn new(size_max: usize) -> Self {
        Self { size_max, recent: BTreeSet::new(), older: BTreeSet::new(), size: 0 }
    }

    /// Whether a configuration was not met, as far as is known; it is now.
    fn insert(&mut self, configuration: Vec<u64>) -> bool {
        if self.recent.contains(&configuration) {
            return false;
        }
        let is_new = !self.older.remove(&configuration);
        self.size += configuration.len() + VISITED_OVERHEAD_WORDS;
        self.recent.insert(configuration);
        if self.size > self.size_max {
            self.older = std::mem::take(&mut self.recent);
            self.size = 0;
        }
        is_new
    }
}

impl SearchState {
    fn new(calls: &[RegisterCall]) -> Self {
        let begin = |(call, register_call): (usize, &RegisterCall)| (register_call.start, false, call);
        let end = |(call, register_call): (usize, &RegisterCall)| {
            (register_call.end < AFTER_ALL).then_some((register_call.end, true, call))
        };
        let mut times: Vec<_> = calls.iter().enumerate().map(begin).collect();
        times.extend(calls.iter().enumerate().filter_map(end));
        // At one time beginnings come first: equal times are no order.
        times.sort_unstable();

        let events: Vec<CallEvent> =
            times.iter().map(|&(_, is_end, call)| CallEvent { call, is_end }).collect();
        let (mut begins, mut ends) = (vec![0; calls.len()], vec![None; calls.len()]);
        let mut bit_of = vec![(0, 0); calls.len()];
        let mut counts = [0usize, 0];
        for (event_index, event) in events.iter().enumerate() {
            if event.is_end {
                ends[event.call] = Some(event_index);
            } else {
                begins[event.call] = event_index;
                let kind = usize::from(calls[event.call].end >= AFTER_ALL);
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
            linearized: Vec::new(),
            bits: counts.map(|count| vec![0; count.div_ceil(64)]),
            bit_of,
            visited: VisitedCache::new(VISITED_WORDS_MAX),
        }
    }

    fn head(&self) -> usize {
        self.events.len()
    }

    /// A read that could be answered now with this value: it began before any call that is left has ended.
    fn find_matching_read(&self, calls: &[RegisterCall], state: ValueId) -> Option<usize> {
        let mut event_index = self.next[self.head()];
        while event_index != self.head() && !self.events[event_index].is_end {
            let call = self.events[event_index].call;
            if calls[call].action == RegisterAction::Read(state) {
                return Some(call);
            }
            event_index = self.next[event_index];
        }
        None
    }

    /// Takes the last choice back, with the reads that followed from it: the call, and the value before it.
    fn backtrack(&mut self, calls: &[RegisterCall]) -> Option<(usize, ValueId)> {
        loop {
            let (linearized, before) = self.linearized.pop()?;
            self.unlinearize(linearized);
            if !matches!(calls[linearized].action, RegisterAction::Read(_)) {
                return Some((linearized, before));
            }
        }
    }

    /// Whether these calls with this one and this value were never met together; they are now.
    fn visit(&mut self, call: usize, state: ValueId) -> bool {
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
        self.visited.insert(configuration)
    }

    fn linearize(&mut self, call: usize) {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] |= 1 << (bit % 64);
        self.unlink(self.begins[call]);
        if let Some(end) = self.ends[call] {
            self.unlink(end);
            self.ends_left -= 1;
        }
    }

    fn unlinearize(&mut self, call: usize) {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] &= !(1 << (bit % 64));
        if let Some(end) = self.ends[call] {
            self.link(end);
            self.ends_left += 1;
        }
        self.link(self.begins[call]);
    }

    fn unlink(&mut self, event_index: usize) {
        let (before, after) = (self.previous[event_index], self.next[event_index]);
        self.next[before] = after;
        self.previous[after] = before;
    }

    /// Links in again what was unlinked last.
    fn link(&mut self, event_index: usize) {
        let (before, after) = (self.previous[event_index], self.next[event_index]);
        self.next[before] = event_index;
        self.previous[after] = event_index;
    }
}

#[cfg(test)]
mod tests {
    use super::VisitedCache;

    #[test]
    fn visited_cache_keeps_recent_entries_within_size_limit() {
        let mut visited = VisitedCache::new(800);
        for number in 0..10_000u64 {
            assert!(visited.insert(vec![number]));
            assert!(!visited.insert(vec![number.saturating_sub(50)]), "{number}");
            assert!(visited.recent.len() + visited.older.len() <= 2 * 101);
        }
        assert!(visited.insert(vec![0]), "it was forgotten long ago");
    }
}
