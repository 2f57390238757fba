//! The session guarantees that span keys: monotonic writes, writes follow reads, and causal consistency
//! (Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994). The check makes one pass
//! over all operations in time order and keeps a vector clock per session. Only reads that missed a write are
//! examined.
//!
//! The check uses client-side evidence only: the order of each session's operations, and which read returned
//! which write. A write with an unknown outcome is in no causal past until a read has returned it.

use std::collections::BTreeMap;

use crate::compact::{CompactHistory, CompactOperation};

/// The maximum number of sessions for the causal consistency check, whose vector clocks need memory quadratic
/// in this number.
pub const SESSIONS_MAX: usize = 4096;

/// The position of each operation in its session.
#[derive(Debug)]
pub(crate) struct SessionPositions<'a> {
    history: &'a CompactHistory,
    /// For each operation, its position among its session's operations in order of send time.
    pub(crate) position: Vec<u32>,
    /// The number of sessions.
    pub(crate) count: usize,
}

impl<'a> SessionPositions<'a> {
    pub(crate) fn new(history: &'a CompactHistory) -> Self {
        let entries = history.entries();
        let mut order: Vec<u32> = (0..).take(entries.len()).collect();
        order.sort_unstable_by_key(|&index| (entries[index as usize].sent_ns, index));
        let mut next = vec![0; history.session_count()];
        let mut position = vec![0; entries.len()];
        for index in order {
            let next = &mut next[entries[index as usize].session as usize];
            position[index as usize] = *next;
            *next += 1;
        }
        Self { history, position, count: history.session_count() }
    }

    /// Returns true if the operation `one` precedes `other` in the same session.
    pub(crate) fn precedes(&self, one: u32, other: u32) -> bool {
        self.session_of(one) == self.session_of(other)
            && self.position[one as usize] < self.position[other as usize]
    }

    /// Returns the number of an operation's session, counted from 0.
    pub(crate) fn session_of(&self, entry_index: u32) -> u32 {
        self.history.entries()[entry_index as usize].session
    }
}

/// A possible session violation: a read, a write that it missed, and an operation that makes the miss a
/// violation if it is in the read's causal past. For each read, the earliest such operation of each session
/// is enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ViolationCandidate {
    /// The read that missed the write.
    pub(crate) read: u32,
    pub(crate) write: u32,
    /// The write itself if it was acknowledged, or a read that returned the write.
    pub(crate) dependency: u32,
    /// False if the history does not decide whether the read missed the write.
    pub(crate) is_certain: bool,
}

/// A read that violated a session guarantee, and the write that it missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionViolation {
    pub(crate) read: u32,
    pub(crate) write: u32,
    /// The later write that the reading session had read, and that created the dependency.
    pub(crate) through: Option<u32>,
    /// False if the history does not decide whether the read missed the write.
    pub(crate) is_certain: bool,
}

/// The violations of each guarantee. A read has one certain violation, or any number of uncertain ones.
#[derive(Debug, Default)]
pub(crate) struct SessionViolations {
    pub(crate) monotonic_writes: Vec<SessionViolation>,
    pub(crate) writes_follow_reads: Vec<SessionViolation>,
    /// `None` if there are more than [`SESSIONS_MAX`] sessions.
    pub(crate) causal: Option<Vec<SessionViolation>>,
}

/// Finds the violations of monotonic writes, writes follow reads and causal consistency.
///
/// `returned` pairs each read with each write that it returned, sorted and without duplicates. `candidates`
/// is sorted by read, with each read's certain candidates first.
pub(crate) fn find_session_violations(
    history: &CompactHistory,
    sessions: &SessionPositions<'_>,
    returned: &[(u32, u32)],
    candidates: &[ViolationCandidate],
) -> SessionViolations {
    let mut checker = SessionChecker::new(history, sessions, returned);
    let mut found = SessionViolations {
        causal: (sessions.count <= SESSIONS_MAX).then(Vec::new),
        ..SessionViolations::default()
    };
    for event in checker.events() {
        let index = match event {
            SessionEvent::Begin(write) => {
                checker.handle_write_start(write);
                continue;
            }
            SessionEvent::End(read) => read,
        };
        let writes = rows_of(returned, index, |row| row.0);
        checker.handle_read_end(index, writes);
        for &candidate in rows_of(candidates, index, |candidate| candidate.read) {
            checker.check_candidate(candidate, &mut found);
        }
    }
    found
}

/// Returns the rows of one operation from a slice that is sorted by operation.
fn rows_of<T>(all: &[T], index: u32, operation: impl Fn(&T) -> u32) -> &[T] {
    let from = all.partition_point(|row| operation(row) < index);
    let len = all[from..].partition_point(|row| operation(row) == index);
    &all[from..from + len]
}

/// An event of the pass. Holds the operation's history index.
#[derive(Debug, Clone, Copy)]
enum SessionEvent {
    /// A write that some read returned is sent.
    Begin(u32),
    /// An answered read ends.
    End(u32),
}

struct SessionChecker<'a> {
    history: &'a CompactHistory,
    sessions: &'a SessionPositions<'a>,
    /// The vector clock of each session: how many operations of every session are in its causal past.
    vector_clocks: Vec<Vec<u32>>,
    /// The vector clock of each write that later reads will return. `pending_reads` counts those reads per
    /// write.
    snapshots: BTreeMap<u32, Vec<u32>>,
    pending_reads: Vec<u32>,
    /// For each reading session and each writing session, the writer's latest write that the reader has
    /// returned.
    read_from: Vec<BTreeMap<u32, u32>>,
}

impl<'a> SessionChecker<'a> {
    fn new(history: &'a CompactHistory, sessions: &'a SessionPositions<'a>, returned: &[(u32, u32)]) -> Self {
        let width = if sessions.count <= SESSIONS_MAX { sessions.count } else { 0 };
        let mut pending_reads = vec![0; history.len()];
        for &(_, write) in returned {
            pending_reads[write as usize] += 1;
        }
        Self {
            history,
            sessions,
            vector_clocks: vec![vec![0; width]; sessions.count],
            snapshots: BTreeMap::new(),
            pending_reads,
            read_from: vec![BTreeMap::new(); sessions.count],
        }
    }

    /// Returns the starts of returned writes and the ends of answered reads, in time order. At equal times
    /// ends come first: a session may send a request at the instant of its last response, and no write is
    /// returned at the instant it is sent.
    fn events(&self) -> impl Iterator<Item = SessionEvent> + use<'a> {
        let entries = self.history.entries();
        let sorted_by_time = |wanted: &dyn Fn(u32, &CompactOperation) -> bool,
                              time: fn(&CompactOperation) -> u64| {
            let mut indexes: Vec<u32> = (0..)
                .zip(entries)
                .filter(|&(index, entry)| wanted(index, entry))
                .map(|(index, _)| index)
                .collect();
            indexes.sort_unstable_by_key(|&index| {
                (time(&entries[index as usize]), self.sessions.position[index as usize], index)
            });
            indexes
        };
        let begins = sorted_by_time(
            &|index, entry| entry.is_write() && self.pending_reads[index as usize] > 0,
            |entry| entry.sent_ns,
        );
        let ends = sorted_by_time(&|_, entry| entry.is_answered_read(), |entry| entry.done_ns);
        let mut begins = begins.into_iter().peekable();
        let mut ends = ends.into_iter().peekable();
        let history = self.history;
        std::iter::from_fn(move || {
            let begin = begins.peek().map(|&index| history.entries()[index as usize].sent_ns);
            let ended = ends.next_if(|&index| {
                begin.is_none_or(|begin| history.entries()[index as usize].done_ns <= begin)
            });
            ended.map(SessionEvent::End).or_else(|| begins.next().map(SessionEvent::Begin))
        })
    }

    fn handle_write_start(&mut self, write: u32) {
        let (session, position) = self.session_and_position(write);
        let mut clock = self.vector_clocks[session as usize].clone();
        if let Some(own) = clock.get_mut(session as usize) {
            *own = position + 1;
        }
        self.snapshots.insert(write, clock);
    }

    fn handle_read_end(&mut self, read: u32, returned: &[(u32, u32)]) {
        let (session, position) = self.session_and_position(read);
        for &(_, write) in returned {
            let (writer, written) = self.session_and_position(write);
            // Without a snapshot, the write was returned before it was sent. That is an unwritten value and
            // creates no dependency.
            let Some(clock) = self.snapshots.get(&write) else { continue };
            for (known, &more) in self.vector_clocks[session as usize].iter_mut().zip(clock) {
                *known = more.max(*known);
            }
            let latest = self.read_from[session as usize].entry(writer).or_insert(write);
            if self.sessions.position[*latest as usize] < written {
                *latest = write;
            }
            self.pending_reads[write as usize] -= 1;
            if self.pending_reads[write as usize] == 0 {
                self.snapshots.remove(&write);
            }
        }
        if let Some(own) = self.vector_clocks[session as usize].get_mut(session as usize) {
            *own = (*own).max(position + 1);
        }
    }

    fn check_candidate(&self, candidate: ViolationCandidate, found: &mut SessionViolations) {
        let ViolationCandidate { read, write, dependency, is_certain } = candidate;
        let (reader, _) = self.session_and_position(read);
        let (session, position) = self.session_and_position(dependency);
        let push = |violations: &mut Vec<SessionViolation>, through| {
            if violations
                .last()
                .is_none_or(|last| last.read != read || !last.is_certain && last.write != write)
            {
                violations.push(SessionViolation { read, write, through, is_certain });
            }
        };
        let later = self.read_from[reader as usize].get(&session).copied();
        if let Some(later) = later.filter(|&later| self.sessions.position[later as usize] > position) {
            let is_own = dependency == write;
            push(
                if is_own { &mut found.monotonic_writes } else { &mut found.writes_follow_reads },
                Some(later),
            );
        }
        let known = self.vector_clocks[reader as usize].get(session as usize).copied().unwrap_or(0);
        // The read is already in its own session's vector clock, but does not depend on itself.
        if let Some(causal) = &mut found.causal
            && known > position
            && dependency != read
        {
            push(causal, later.filter(|&later| self.sessions.position[later as usize] > position));
        }
    }

    fn session_and_position(&self, index: u32) -> (u32, u32) {
        (self.sessions.session_of(index), self.sessions.position[index as usize])
    }
}
