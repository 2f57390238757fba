//! A linearizability checker for arbitrary register calls: the search of Wing and Gong ("Testing and
//! Verifying Concurrent Objects", 1993) with Lowe's memoization of configurations ("Testing for
//! Linearizability", 2017). The problem is NP-complete, so the search stops after a budget of steps and
//! reports an unknown result.

use std::collections::BTreeSet;

use super::{ABSENT, AFTER_ALL, RegisterAction, RegisterCall, ValueId};

/// The result of a linearizability search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchResult {
    /// Some order of the calls explains every response.
    Linearizable,
    /// No order explains every response. Holds the id of the call whose end no order could get past.
    NotLinearizable(u64),
    /// The step budget or the memory for concatenated strings ran out first.
    Unknown,
}

/// String concatenation for appends, on the numeric value ids that the search uses.
pub(crate) trait Concatenate {
    /// Returns the id of the concatenation of the two strings.
    fn concatenate(&mut self, first: ValueId, second: ValueId) -> ValueId;

    /// Returns true if the concatenated strings exceed their memory limit. The search then ends without a
    /// result.
    fn is_over_memory_limit(&self) -> bool {
        false
    }
}

/// Searches for an order of the calls in which every response matches a sequential register, in at most
/// `budget` steps.
///
/// A read that matches the current value is linearized immediately and is not a backtracking point. A read
/// does not change the value, so any valid order that has the read later is also valid with the read now.
pub(crate) fn search(calls: &[RegisterCall], strings: &mut impl Concatenate, budget: u64) -> SearchResult {
    if let Some(read) = find_impossible_read(calls) {
        return SearchResult::NotLinearizable(read);
    }
    let mut search = SearchState::new(calls);
    let mut state = ABSENT;
    let mut event_index = search.next[search.head()];
    // The latest end event that any order reached.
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
            // No order with this prefix can include the call that ends here, so undo the last choice.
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

/// Returns the id of a read whose value no call could have written.
fn find_impossible_read(calls: &[RegisterCall]) -> Option<u64> {
    let mut possible = BTreeSet::from([ABSENT]);
    for call in calls {
        match call.action {
            RegisterAction::Write(value) | RegisterAction::CompareAndSet(_, value) => {
                _ = possible.insert(value)
            }
            // Concatenation produces values that no single call wrote.
            RegisterAction::Append(_) => return None,
            RegisterAction::Read(_) => {}
        }
    }
    let is_impossible = |call: &&RegisterCall| matches!(call.action, RegisterAction::Read(value) if !possible.contains(&value));
    calls.iter().find(is_impossible).map(|call| call.id)
}

/// Applies a call to the register. Returns the new value, or `None` if the call's response does not match
/// `state`.
fn apply_call(call: &RegisterCall, state: ValueId, strings: &mut impl Concatenate) -> Option<ValueId> {
    match call.action {
        RegisterAction::Read(value) => (value == state).then_some(state),
        RegisterAction::Write(value) => Some(value),
        RegisterAction::CompareAndSet(old, new) => (old == state).then_some(new),
        RegisterAction::Append(text) => Some(strings.concatenate(state, text)),
    }
}

/// The start or end of a call.
#[derive(Debug, Clone, Copy)]
struct CallEvent {
    call: usize,
    is_end: bool,
}

/// The search state: the events of the calls not yet linearized, as a linked list in time order, and the
/// visited configurations.
struct SearchState {
    events: Vec<CallEvent>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The indexes of each call's events. A call with an unknown outcome has no end event.
    begins: Vec<usize>,
    ends: Vec<Option<usize>>,
    ends_left: usize,
    /// The linearized calls in order, each with the register's value before the call.
    linearized: Vec<(usize, ValueId)>,
    /// Two bitsets of linearized calls: one for completed calls and one for calls with an unknown outcome,
    /// each in order of start time.
    bits: [Vec<u64>; 2],
    bit_of: Vec<(usize, usize)>,
    visited: VisitedCache,
}

/// A bounded cache of visited configurations. An evicted configuration costs the steps to explore it again,
/// but never changes the result.
#[derive(Debug)]
struct VisitedCache {
    /// The size limit of `recent`, in 64-bit words.
    size_max: usize,
    recent: BTreeSet<Vec<u64>>,
    /// The previous contents of `recent`, dropped when `recent` fills up again. An entry that is visited
    /// again moves back to `recent`.
    older: BTreeSet<Vec<u64>>,
    /// The size of `recent`, in 64-bit words.
    size: usize,
}

/// The size limit of each half of the cache, in 64-bit words (32 MiB).
const VISITED_WORDS_MAX: usize = 4 << 20;

/// The overhead of one cached configuration in words: its vector, its tree slot and the allocator's
/// bookkeeping.
const VISITED_OVERHEAD_WORDS: usize = 7;

impl VisitedCache {
    fn new(size_max: usize) -> Self {
        Self { size_max, recent: BTreeSet::new(), older: BTreeSet::new(), size: 0 }
    }

    /// Records a configuration. Returns true if it was not in the cache.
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
        // At equal times starts sort before ends, so that the calls count as concurrent.
        times.sort_unstable();

        let events: Vec<CallEvent> =
            times.iter().map(|&(_, is_end, call)| CallEvent { call, is_end }).collect();
        let mut begins = vec![0; calls.len()];
        let mut ends = vec![None; calls.len()];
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
        // The index after the last event is the sentinel of the circular list.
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

    /// Finds a read that returned `state` and can be linearized next, because it began before any remaining
    /// call ended.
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

    /// Undoes the last choice and the reads linearized after it. Returns the call and the register's value
    /// before the call.
    fn backtrack(&mut self, calls: &[RegisterCall]) -> Option<(usize, ValueId)> {
        loop {
            let (linearized, before) = self.linearized.pop()?;
            self.unlinearize(linearized);
            if !matches!(calls[linearized].action, RegisterAction::Read(_)) {
                return Some((linearized, before));
            }
        }
    }

    /// Records the configuration of the linearized calls plus `call`, with the value `state`. Returns true if
    /// the configuration had not been visited.
    fn visit(&mut self, call: usize, state: ValueId) -> bool {
        let (kind, bit) = self.bit_of[call];
        self.bits[kind][bit / 64] |= 1 << (bit % 64);
        // Calls are linearized almost in time order, so leading words of ones and trailing words of zeros are
        // omitted.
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
        let before = self.previous[event_index];
        let after = self.next[event_index];
        self.next[before] = after;
        self.previous[after] = before;
    }

    /// Reinserts the most recently unlinked event.
    fn link(&mut self, event_index: usize) {
        let before = self.previous[event_index];
        let after = self.next[event_index];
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
