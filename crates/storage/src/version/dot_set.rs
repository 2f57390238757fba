//! The dot set: a run-length encoded set of dots, which serves as causal context and as replica clock.
//!
//! It generalizes the dotted version vector (Preguiça, Baquero, Almeida, Fonte and Gonçalves, *Dotted Version
//! Vectors: Logical Clocks for Optimistic Replication*, 2010). As a replica clock it is the server-wide clock
//! of Gonçalves, Almeida, Baquero and Fonte, *Concise Server-Wide Causality Management for Eventually
//! Consistent Data Stores*, 2015. Callers add an exact dot with `insert`, or round up to a dot with
//! `advance`.

use super::{Actor, Dot};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// The number of runs that a set stores without an allocation, which is enough for most causal contexts.
const RUNS_INLINE: usize = 3;

/// A set of dots: the versions that a key state, a client, a replica or a session has seen.
///
/// The set is a version vector (for each actor, all dots up to some sequence number) plus exact dots beyond
/// it. Both are stored as maximal runs of consecutive dots; the vector's entries are the runs that start
/// at 1. Equal sets are therefore equal values with equal encodings. Runs keep a set small when one early dot
/// is missing and thousands follow, as in a replica clock after one lost message.
///
/// ```
/// use chinwag_storage::{Actor, DotSet, Dot};
/// let a = Actor(7);
/// let mut seen = DotSet::default();
/// seen.insert(Dot::new(a, 2)); // Inserting dot 2 does not imply dot 1.
/// assert!(!seen.contains(Dot::new(a, 1)));
/// seen.insert(Dot::new(a, 1)); // With the gap closed, the version vector covers dots 1 and 2.
/// assert_eq!(seen.vector().collect::<Vec<_>>(), [(a, 2)]);
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct DotSet {
    /// The first dot and the last sequence number of each run, in order. Runs neither overlap nor touch, and
    /// none contains sequence number 0.
    runs: SmallVec<(Dot, u64), RUNS_INLINE>,
}

impl DotSet {
    /// The empty set.
    pub const EMPTY: Self = Self { runs: SmallVec::new() };

    /// Adds exactly this dot, and returns true if it was missing. A dot with sequence number 0 identifies no
    /// version and is ignored.
    pub fn insert(&mut self, dot: Dot) -> bool {
        self.insert_run(dot.actor, dot.seq, dot.seq)
    }

    /// Adds every dot of `dot`'s actor up to and including `dot`.
    ///
    /// This is safe only if the caller has seen all of those dots, or if the missing ones cannot matter; see
    /// [`KeyState::put`](super::KeyState::put).
    pub fn advance(&mut self, dot: Dot) {
        self.insert_run(dot.actor, 1, dot.seq);
    }

    /// Adds every dot of `other`, and returns true if any was missing.
    pub fn union_with(&mut self, other: &Self) -> bool {
        other.runs().fold(false, |grew, (first, last)| self.insert_run(first.actor, first.seq, last) | grew)
    }

    /// True if the dot is in the set.
    #[must_use]
    pub fn contains(&self, dot: Dot) -> bool {
        dot.seq == 0 || self.run_at_or_before(dot).is_some_and(|(_, last)| last >= dot.seq)
    }

    /// True if every dot of `other` is in the set.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        // A run of a subset lies within one run of the superset, since the superset's runs are maximal.
        other
            .runs
            .iter()
            .all(|&(first, end)| self.run_at_or_before(first).is_some_and(|(_, last)| last >= end))
    }

    /// The highest sequence number of `actor` in the set, or 0 if there is none.
    #[must_use]
    pub fn highest(&self, actor: Actor) -> u64 {
        self.run_at_or_before(Dot::new(actor, u64::MAX)).map_or(0, |(_, last)| last)
    }

    /// The sequence number for `actor`'s next version: one above the actor's highest in the set.
    ///
    /// # Panics
    /// If the actor's sequence numbers are exhausted. A [`Store`](crate::Store) never gets there: its actor
    /// counts its own versions from 1, and is replaced as soon as a peer or client claims a higher dot.
    #[must_use]
    pub fn next_seq(&self, actor: Actor) -> u64 {
        self.highest(actor).checked_add(1).expect("an actor writes fewer than 2^64 versions")
    }

    /// True if the set has no dot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The version vector: for each actor whose first dot is in the set, the last sequence number before the
    /// first gap.
    pub fn vector(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        self.runs.iter().filter(|(first, _)| first.seq == 1).map(|&(first, last)| (first.actor, last))
    }

    /// Removes every dot of `other`.
    pub fn subtract(&mut self, other: &Self) {
        for (first, last) in other.runs() {
            self.remove_run(first.actor, first.seq, last);
        }
    }

    /// Keeps only the dots that are also in `other`.
    pub fn intersect(&mut self, other: &Self) {
        let mut ours_alone = self.clone();
        ours_alone.subtract(other);
        self.subtract(&ours_alone);
    }

    /// Removes the dots `first..=last` of `actor`.
    pub(crate) fn remove_run(&mut self, actor: Actor, first: u64, last: u64) {
        let touched = self.overlapping_runs(Dot::new(actor, first), Dot::new(actor, last));
        let remainder = |&(start, end): &(Dot, u64)| {
            let before = (start.seq < first).then(|| (start, first - 1));
            let after = (end > last).then(|| (Dot::new(actor, last + 1), end));
            before.into_iter().chain(after)
        };
        let left: SmallVec<_, 2> = self.runs[touched.clone()].iter().flat_map(remainder).collect();
        self.replace(touched, &left);
    }

    /// The indices of the runs that overlap the dots `first..=last`, which must have the same actor.
    fn overlapping_runs(&self, first: Dot, last: Dot) -> Range<usize> {
        // Dots are often added in ascending order, and then only the last run can overlap.
        let skipped =
            self.runs.last().filter(|(start, _)| *start <= first).map_or(0, |_| self.runs.len() - 1);
        let is_before = |&(start, end): &(Dot, u64)| (start.actor, end) < (first.actor, first.seq);
        let from = skipped + self.runs[skipped..].partition_point(is_before);
        from..from + self.runs[from..].iter().take_while(|(start, _)| *start <= last).count()
    }

    fn replace(&mut self, indices: Range<usize>, runs: &[(Dot, u64)]) {
        let common = indices.len().min(runs.len());
        self.runs[indices.start..indices.start + common].copy_from_slice(&runs[..common]);
        if indices.len() > common {
            self.runs.drain(indices.start + common..indices.end);
        } else if runs.len() > common {
            self.runs.insert_from_slice_copy(indices.start + common, &runs[common..]);
        }
    }

    /// Keeps only the first run and the last `count` runs of each actor.
    pub(crate) fn keep_outer_runs(&mut self, count: usize) {
        let by_actor = self.runs.chunk_by(|(one, _), (other, _)| one.actor == other.actor);
        let kept = by_actor
            .flat_map(|runs| runs[..1].iter().chain(&runs[runs.len().saturating_sub(count).max(1)..]));
        self.runs = kept.copied().collect();
    }

    /// The subset with the dots of one actor.
    pub(crate) fn of_actor(&self, actor: Actor) -> Self {
        let runs = self.overlapping_runs(Dot::new(actor, 0), Dot::new(actor, u64::MAX));
        Self { runs: SmallVec::from(&self.runs[runs]) }
    }

    /// The number of runs of one actor.
    pub(crate) fn run_count(&self, actor: Actor) -> usize {
        self.runs.partition_point(|(first, _)| first.actor <= actor)
            - self.runs.partition_point(|(first, _)| first.actor < actor)
    }

    /// The actors that have a dot in the set.
    pub(crate) fn actors(&self) -> BTreeSet<Actor> {
        self.runs.iter().map(|(first, _)| first.actor).collect()
    }

    /// All runs in order, each as its first dot and its last sequence number. The set's size in memory and on
    /// the wire is proportional to their number.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = (Dot, u64)> + '_ {
        self.runs.iter().copied()
    }

    /// Adds the dots `first..=last` of `actor`, and returns true if any was missing.
    pub(crate) fn insert_run(&mut self, actor: Actor, first: u64, last: u64) -> bool {
        let first = first.max(1);
        if first > last {
            return false;
        }
        // The runs that the new run overlaps or touches are joined with it.
        let touched =
            self.overlapping_runs(Dot::new(actor, first - 1), Dot::new(actor, last.saturating_add(1)));
        let run = match &self.runs[touched.clone()] {
            [(start, end)] if start.seq <= first && *end >= last => return false,
            [] => (Dot::new(actor, first), last),
            [(start, end)] => ((*start).min(Dot::new(actor, first)), last.max(*end)),
            [(start, _), .., (_, end)] => ((*start).min(Dot::new(actor, first)), last.max(*end)),
        };
        self.replace(touched, &[run]);
        true
    }

    /// The last run of the dot's actor that starts at or before the dot, as (first seq, last seq).
    pub(super) fn run_at_or_before(&self, dot: Dot) -> Option<(u64, u64)> {
        let after = self.runs.partition_point(|(first, _)| *first <= dot);
        let (first, last) = self.runs[..after].last().filter(|(first, _)| first.actor == dot.actor)?;
        Some((first.seq, *last))
    }

    /// Appends a run during decoding. Returns `None` unless the run is valid and follows all existing runs
    /// without touching them, so that each set has exactly one encoding.
    pub(super) fn append_run(&mut self, first: Dot, last: u64) -> Option<()> {
        let beyond = self.runs.last().is_none_or(|&(previous, end)| {
            previous.actor < first.actor
                || (previous.actor == first.actor && end.checked_add(1).is_some_and(|next| next < first.seq))
        });
        if !beyond || first.seq == 0 || last < first.seq {
            return None;
        }
        self.runs.push((first, last));
        Some(())
    }
}

impl fmt::Debug for DotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut set = f.debug_set();
        for (first, last) in self.runs() {
            set.entry(&format_args!("{first:?}..={last}"));
        }
        set.finish()
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut set = Self::default();
        for dot in dots {
            set.insert(dot);
        }
        set
    }
}
