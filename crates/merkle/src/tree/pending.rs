//! Owns what became of keys lately: enough to say what each held at an earlier cut. Refuses to know what is older: that
//! is in the directory alone.
//!
//! A key with young versions has a *line*: the element it had before them, and one version for each cut that passed
//! since, the latest of its time. The last of them is what the directory counts. Comparing at a cut, a line takes that
//! out of the directory's sums and puts in the last version before the cut.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::cut::{CUT_MILLIS, Cut};
use crate::element::Element;
use crate::interval::{Interval, POSITION_BITS};

/// Versions kept of one key, at most; beyond them the oldest is forgotten. Only stamps far in the future lead there.
pub(super) const VERSIONS_MAX: usize = 16;
/// Keys with young versions, at most; beyond them a young version counts at once, and may show as a difference.
const LINES_MAX: usize = 1 << 18;

/// A position, and a number that tells the lines of keys with colliding positions apart.
type Name = (u128, u32);

#[derive(Debug)]
pub(super) struct Pending {
    lines: BTreeMap<Name, Line>,
    /// Versions below are no longer told apart; without a floor, none are.
    floor: Option<Cut>,
    named: u32,
}

#[derive(Debug)]
struct Line {
    /// What the key held before its young versions.
    before: Option<Element>,
    /// Superseded versions, by rising stamp, none of the same time between cuts as another or as the last.
    earlier: Vec<(u64, Option<Element>)>,
    /// What the key holds now: by that its line is found.
    held: Option<Element>,
    /// When that was written.
    stamp: u64,
}

impl Pending {
    pub(super) const EMPTY: Self = Self { lines: BTreeMap::new(), floor: None, named: 0 };

    /// Notes that a key's element became `new`, by a version written at `stamp`.
    pub(super) fn apply(&mut self, position: u128, old: Option<Element>, new: Option<Element>, stamp: u64) {
        if let Some(line) = self.line_mut(position, old) {
            let superseded = line.stamp;
            (line.held, line.stamp) = (new, stamp.max(superseded));
            if stamp / CUT_MILLIS > superseded / CUT_MILLIS {
                line.note(superseded, old);
                line.forget_same_time();
            }
        } else if !self.is_settled(stamp) && self.lines.len() < LINES_MAX {
            self.named = self.named.wrapping_add(1);
            self.lines
                .insert((position, self.named), Line { before: old, earlier: Vec::new(), held: new, stamp });
        }
    }

    /// Notes a version that arrived late: the key holds, and keeps, `held`, which has a later one.
    pub(super) fn file(&mut self, position: u128, held: Option<Element>, arrived: Element, stamp: u64) {
        if self.is_settled(stamp) {
            return;
        }
        if let Some(line) = self.line_mut(position, held)
            && stamp < line.stamp
        {
            line.note(stamp, Some(arrived));
            line.forget_same_time();
        }
    }

    /// Forgets what no comparison at `floor` or a later cut asks for. What was forgotten at a higher floor counts at once.
    pub(super) fn settle(&mut self, floor: Cut) {
        if self.floor.replace(floor) != Some(floor) {
            self.lines.retain(|_, line| !line.settle(floor));
        }
    }

    /// By how much the sums at a cut differ from what they are now, line by line, in the order of positions: what to take
    /// out, and what to put in.
    pub(super) fn changes(
        &self,
        cut: Cut,
        interval: Interval,
    ) -> impl Iterator<Item = (u128, Option<Element>, Option<Element>)> + '_ {
        let within = (interval.first(), 0)..=(interval.last(), u32::MAX);
        let at_cut = move |((position, _), line): (&Name, &Line)| {
            (!cut.counts(line.stamp)).then(|| (*position, line.held, line.at(cut)))
        };
        self.lines.range(within).filter_map(at_cut)
    }

    /// Whether a key at a position has versions that do not count at a cut.
    pub(super) fn is_young(&self, position: u128, cut: Cut) -> bool {
        Interval::new(position, POSITION_BITS).is_some_and(|point| self.changes(cut, point).next().is_some())
    }

    /// When what a key holds was written, or anything younger that it had held before; 0 if it counts at every cut.
    pub(super) fn stamp(&self, position: u128, held: Option<Element>) -> u64 {
        // Keys that hold nothing any more are not told apart.
        self.lines
            .range(at(position))
            .filter(|(_, line)| line.held == held)
            .map(|(_, line)| line.stamp)
            .max()
            .unwrap_or(0)
    }

    /// Whether comparisons at a cut can still be told from others.
    pub(super) fn remembers(&self, cut: Cut) -> bool {
        self.floor.is_none_or(|floor| floor <= cut)
    }

    pub(super) fn clear(&mut self) {
        self.lines.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Each line's position, and how many superseded versions it has.
    #[cfg(test)]
    pub(super) fn lines(&self) -> impl Iterator<Item = (u128, usize)> + '_ {
        self.lines.iter().map(|((position, ..), line)| (*position, line.earlier.len()))
    }

    fn is_settled(&self, stamp: u64) -> bool {
        self.floor.is_none_or(|floor| floor.counts(stamp))
    }

    fn line_mut(&mut self, position: u128, held: Option<Element>) -> Option<&mut Line> {
        self.lines.range_mut(at(position)).map(|(_, line)| line).find(|line| line.held == held)
    }
}

impl Line {
    /// Notes a superseded version.
    fn note(&mut self, stamp: u64, element: Option<Element>) {
        let place = self.earlier.partition_point(|(earlier, _)| *earlier <= stamp);
        self.earlier.insert(place, (stamp, element));
    }

    /// Of versions between the same two cuts only the latest can ever be asked for.
    fn forget_same_time(&mut self) {
        let time = |stamp: u64| stamp / CUT_MILLIS;
        let mut next = time(self.stamp);
        for index in (0..self.earlier.len()).rev() {
            let own = time(self.earlier[index].0);
            if own == next {
                self.earlier.remove(index);
            }
            next = own;
        }
        if self.earlier.len() > VERSIONS_MAX {
            self.before = self.earlier.remove(0).1;
        }
    }

    /// What the key held at a cut.
    fn at(&self, cut: Cut) -> Option<Element> {
        let counted = self.earlier.partition_point(|(stamp, _)| cut.counts(*stamp));
        counted.checked_sub(1).map_or(self.before, |last| self.earlier[last].1)
    }

    /// Forgets versions below the floor; true if nothing is left.
    fn settle(&mut self, floor: Cut) -> bool {
        self.before = self.at(floor);
        self.earlier.retain(|(stamp, _)| !floor.counts(*stamp));
        floor.counts(self.stamp)
    }
}

/// The lines of the keys at a position.
const fn at(position: u128) -> RangeInclusive<Name> {
    (position, 0)..=(position, u32::MAX)
}
