//! Owns the one causal type: a set of dots that stays small because it is kept as runs. Refuses to know what the set is
//! used for; the callers choose between exact and rounded-up coverage by choosing `insert` or `advance`.

use super::{Actor, Dot};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// Runs that a set holds without memory of its own: as many as a key's context mostly has.
const RUNS_INLINE: usize = 3;

/// The first dots of runs that were not known, or not all of them.
pub(crate) type NewRuns = SmallVec<[Dot; RUNS_INLINE]>;

/// A set of dots: the past that a key state, a client, a replica or a session has seen.
///
/// It is a version vector (per actor, every dot up to some seq) plus exact dots beyond it. Both are the same thing
/// here: the set is kept as maximal runs of consecutive dots, and the vector's entries are the runs that start at 1.
/// Equal sets are therefore equal values with equal bytes. Runs instead of single dots keep a set small where one
/// early dot is missing and thousands follow, which is what one lost message makes of a replica's clock.
///
/// ```
/// use chinwag_storage::{Actor, DotSet, Dot};
/// let a = Actor(7);
/// let mut seen = DotSet::default();
/// seen.insert(Dot::new(a, 2)); // exact: says nothing of 1
/// assert!(!seen.contains(Dot::new(a, 1)));
/// seen.insert(Dot::new(a, 1)); // closes the gap: the vector now says "up to 2"
/// assert_eq!(seen.vector().collect::<Vec<_>>(), [(a, 2)]);
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct DotSet {
    /// First dot of each run, and the seq of its last, in order. Runs neither overlap nor touch, and none contains seq 0.
    runs: SmallVec<[(Dot, u64); RUNS_INLINE]>,
}

impl DotSet {
    /// The set of no dots.
    pub const EMPTY: Self = Self { runs: SmallVec::new_const() };

    /// Adds exactly this dot; true if it was missing. A dot with seq 0 names nothing and is ignored.
    pub fn insert(&mut self, dot: Dot) -> bool {
        self.insert_run(dot.actor, dot.seq, dot.seq)
    }

    /// Adds every dot of `dot`'s actor up to and including `dot`.
    ///
    /// Only someone who has truly seen all of them, or to whom the missing ones cannot matter, may say this: see
    /// [`KeyState::put`](super::KeyState::put).
    pub fn advance(&mut self, dot: Dot) {
        self.insert_run(dot.actor, 1, dot.seq);
    }

    /// Adds every dot of `other`; true if that added any.
    pub fn union_with(&mut self, other: &Self) -> bool {
        !self.union_new_runs(other).is_empty()
    }

    /// Adds every dot of `other`; returns where those of its runs begin that had any that was missing.
    pub(crate) fn union_new_runs(&mut self, other: &Self) -> NewRuns {
        let runs = other.runs.iter();
        runs.filter(|(first, last)| self.insert_run(first.actor, first.seq, *last))
            .map(|(first, _)| *first)
            .collect()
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

    /// The highest seq of `actor` in the set, 0 if there is none.
    #[must_use]
    pub fn highest(&self, actor: Actor) -> u64 {
        self.run_at_or_before(Dot::new(actor, u64::MAX)).map_or(0, |(_, last)| last)
    }

    /// The seq after every one of `actor`'s in the set: what the actor's next version is called.
    ///
    /// # Panics
    /// If the actor's seqs are exhausted. An actor counts its own versions from 1, and
    /// [`Store`](crate::Store) draws a new actor as soon as anyone else claims to know of more.
    #[must_use]
    pub fn next_seq(&self, actor: Actor) -> u64 {
        self.highest(actor).checked_add(1).expect("an actor writes fewer than 2^64 versions")
    }

    /// True if the set has no dot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The version vector: for each actor whose first version is covered, up to where there is no gap.
    pub fn vector(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        self.runs.iter().filter(|(first, _)| first.seq == 1).map(|&(first, last)| (first.actor, last))
    }

    /// Takes every dot of `other` away.
    pub fn subtract(&mut self, other: &Self) {
        for (first, last) in other.runs() {
            self.remove_run(first.actor, first.seq, last);
        }
    }

    /// Keeps the dots that `other` has too.
    pub fn intersect(&mut self, other: &Self) {
        let mut ours_alone = self.clone();
        ours_alone.subtract(other);
        self.subtract(&ours_alone);
    }

    /// Takes the dots `first..=last` of `actor` away.
    pub(crate) fn remove_run(&mut self, actor: Actor, first: u64, last: u64) {
        let touched = self.overlapping_runs(Dot::new(actor, first), Dot::new(actor, last));
        let remainder = |&(start, end): &(Dot, u64)| {
            let before = (start.seq < first).then(|| (start, first - 1));
            let after = (end > last).then(|| (Dot::new(actor, last + 1), end));
            before.into_iter().chain(after)
        };
        let left: SmallVec<[_; 2]> = self.runs[touched.clone()].iter().flat_map(remainder).collect();
        self.replace(touched, &left);
    }

    /// Where the runs are that have any of these dots of one actor.
    fn overlapping_runs(&self, first: Dot, last: Dot) -> Range<usize> {
        let from = self.runs.partition_point(|&(start, end)| (start.actor, end) < (first.actor, first.seq));
        from..self.runs.partition_point(|(start, _)| *start <= last).max(from)
    }

    fn replace(&mut self, indices: Range<usize>, runs: &[(Dot, u64)]) {
        let common = indices.len().min(runs.len());
        self.runs[indices.start..indices.start + common].copy_from_slice(&runs[..common]);
        if indices.len() > common {
            self.runs.drain(indices.start + common..indices.end);
        } else if runs.len() > common {
            self.runs.insert_from_slice(indices.start + common, &runs[common..]);
        }
    }

    /// The dots of one actor.
    pub(crate) fn of_actor(&self, actor: Actor) -> Self {
        let runs = self.overlapping_runs(Dot::new(actor, 0), Dot::new(actor, u64::MAX));
        Self { runs: SmallVec::from_slice(&self.runs[runs]) }
    }

    /// Whose dots they are.
    pub(crate) fn actors(&self) -> BTreeSet<Actor> {
        self.runs.iter().map(|(first, _)| first.actor).collect()
    }

    /// All runs in order, as (first dot, seq of the last). Their number is what the set costs in memory and bytes.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = (Dot, u64)> + '_ {
        self.runs.iter().copied()
    }

    /// Adds the dots `first..=last` of `actor`; true if any was missing.
    pub(crate) fn insert_run(&mut self, actor: Actor, first: u64, last: u64) -> bool {
        let first = first.max(1);
        if first > last {
            return false;
        }
        // Those that the new one overlaps or touches become one with it.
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

    /// Appends a run that must lie beyond every run so far and touch none: how bytes become a set. `None` if it does
    /// not, so that a set has one encoding only.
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
