//! Owns what became of keys lately: enough to say what each held at an earlier cut. Refuses to know what is older: that
//! is in the directory alone.
//!
//! A key with young versions has a *line*: the element it had before them, and one version for each cut that passed
//! since, the latest of its time. The last of them is what the directory counts. Comparing at a cut, a line takes that
//! out of the directory's sums and puts in the last version before the cut.
//!
//! Writes are entered into their lines many at a time, in the order of positions, or when somebody asks. One by one each would
//! wait for memory several times, as keys are written all over.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::cut::{CUT_MILLIS, Cut, down_to_cut};
use crate::element::Element;
use crate::interval::Interval;

/// Versions kept of one key, at most; beyond them the oldest is forgotten. Only stamps far in the future lead there.
pub(super) const VERSIONS_MAX: usize = 16;
/// Keys with young versions, at most; beyond them a young version counts at once, and may show as a difference.
const LINES_MAX: usize = 1 << 18;
/// Writes that wait to be entered, at most: the more lines there are, the more of them.
const WRITES_MAX: RangeInclusive<usize> = 16..=512;

/// What a line is found by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(4))]
struct Name {
    position: u128,
    /// Tells the lines of keys with colliding positions apart.
    number: u32,
}

/// An element or none, and when that was written.
type Version = (u64, Option<Element>);

#[derive(Debug)]
pub(super) struct Pending {
    lines: RefCell<Lines>,
    /// Versions below are no longer told apart; without a floor, none are.
    floor: Option<Cut>,
    /// No version has a later stamp.
    latest: u64,
}

#[derive(Debug)]
struct Lines {
    entered: BTreeMap<Name, Line>,
    /// What is not entered yet, in the order in which it happened.
    writes: Vec<Write>,
    named: u32,
}

#[derive(Debug)]
struct Write {
    position: u128,
    old: Option<Element>,
    new: Option<Element>,
    stamp: u64,
}

/// There is one for each key that was written in the last half minute, so its size counts.
#[derive(Debug)]
struct Line {
    /// What the key held before its young versions.
    before: Option<Element>,
    /// Superseded versions, by rising stamp, none of the same time between cuts as another or as the last.
    earlier: Box<[Version]>,
    /// What the key holds now: by that its line is found.
    held: Option<Element>,
    /// When that was written.
    stamp: u64,
}

impl Pending {
    pub(super) const fn new() -> Self {
        let lines = Lines { entered: BTreeMap::new(), writes: Vec::new(), named: 0 };
        Self { lines: RefCell::new(lines), floor: None, latest: 0 }
    }

    /// Notes that a key's element became `new`, by a version written at `stamp`.
    pub(super) fn apply(&mut self, position: u128, old: Option<Element>, new: Option<Element>, stamp: u64) {
        let lines = self.lines.get_mut();
        if lines.writes.len() >= lines.entered.len().clamp(*WRITES_MAX.start(), *WRITES_MAX.end()) {
            lines.enter(self.floor);
        }
        lines.writes.push(Write { position, old, new, stamp });
        self.latest = self.latest.max(stamp);
    }

    /// Notes a version that arrived late: the key holds, and keeps, `held`, which has a later one.
    pub(super) fn file(&mut self, position: u128, held: Option<Element>, arrived: Element, stamp: u64) {
        if is_settled(self.floor, stamp) {
            return;
        }
        if let Some(line) = line_of(&mut self.entered(), position, held)
            && stamp < line.stamp
        {
            line.note(stamp, Some(arrived));
        }
    }

    /// Forgets what no comparison at `floor` or a later cut asks for. What was forgotten at a higher floor counts at once.
    pub(super) fn settle(&mut self, floor: Cut) {
        if self.floor != Some(floor) {
            self.entered().retain(|_, line| !line.settle(floor));
            self.lines.get_mut().writes.shrink_to_fit();
            self.floor = Some(floor);
        }
    }

    /// Tells `each` by how much the sums at a cut differ from what they are now, line by line, in the order of positions: the position,
    /// what to take out, and what to put in.
    pub(super) fn changes(
        &self,
        cut: Cut,
        interval: Interval,
        mut each: impl FnMut(u128, Option<Element>, Option<Element>),
    ) {
        for (name, line) in self.entered().range(within(interval.first(), interval.last())) {
            if !cut.counts(line.stamp) {
                each(name.position, line.held, line.at(cut));
            }
        }
    }

    /// Whether a key at a position has versions that do not count at a cut.
    pub(super) fn is_young(&self, position: u128, cut: Cut) -> bool {
        self.entered().range(within(position, position)).any(|(_, line)| !cut.counts(line.stamp))
    }

    /// The last cut before what a key holds was written, or anything younger that it had held before, in milliseconds; 0 if it
    /// counts at every cut.
    pub(super) fn counts_from(&self, position: u128, held: Option<Element>) -> u64 {
        let stamp = self.just_written(position, held).unwrap_or_else(|| {
            let lines = self.entered();
            // Keys that hold nothing any more are not told apart.
            let own = lines.range(within(position, position)).filter(|(_, line)| line.held == held);
            own.map(|(_, line)| line.stamp).max().unwrap_or(0)
        });
        down_to_cut(stamp)
    }

    /// The stamp of the last write if it is this key's, and no line need be looked at: it has one, and none is of a later time.
    fn just_written(&self, position: u128, held: Option<Element>) -> Option<u64> {
        let Lines { entered, writes, .. } = &*self.lines.borrow();
        let last = writes.last().filter(|it| (it.position, it.new) == (position, held))?;
        let has_line = !is_settled(self.floor, last.stamp) && entered.len() + writes.len() <= LINES_MAX;
        (has_line && last.stamp / CUT_MILLIS == self.latest / CUT_MILLIS).then_some(last.stamp)
    }

    /// Whether comparisons at a cut can still be told from others.
    pub(super) fn remembers(&self, cut: Cut) -> bool {
        self.floor.is_none_or(|floor| floor <= cut)
    }

    pub(super) fn clear(&mut self) {
        let Lines { entered, writes, .. } = self.lines.get_mut();
        entered.clear();
        writes.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.entered().len()
    }

    /// How many superseded versions there are.
    #[cfg(test)]
    pub(super) fn versions(&self) -> usize {
        self.entered().values().map(|line| line.earlier.len()).sum()
    }

    /// The lines, with all writes in them.
    fn entered(&self) -> RefMut<'_, BTreeMap<Name, Line>> {
        let mut lines = self.lines.borrow_mut();
        lines.enter(self.floor);
        RefMut::map(lines, |it| &mut it.entered)
    }
}

impl Lines {
    fn enter(&mut self, floor: Option<Cut>) {
        self.writes.sort_by_key(|it| it.position);
        for Write { position, old, new, stamp } in self.writes.drain(..) {
            if let Some(line) = line_of(&mut self.entered, position, old) {
                line.go_on(new, stamp);
            } else if !is_settled(floor, stamp) && self.entered.len() < LINES_MAX {
                self.named = self.named.wrapping_add(1);
                let line = Line { before: old, earlier: Box::default(), held: new, stamp };
                self.entered.insert(Name { position, number: self.named }, line);
            }
        }
    }
}

fn is_settled(floor: Option<Cut>, stamp: u64) -> bool {
    floor.is_none_or(|floor| floor.counts(stamp))
}

fn line_of(lines: &mut BTreeMap<Name, Line>, position: u128, held: Option<Element>) -> Option<&mut Line> {
    lines.range_mut(within(position, position)).map(|(_, line)| line).find(|line| line.held == held)
}

impl Line {
    /// Notes that the key holds another version.
    fn go_on(&mut self, new: Option<Element>, stamp: u64) {
        let (old, superseded) = (self.held, self.stamp);
        (self.held, self.stamp) = (new, stamp.max(superseded));
        if stamp / CUT_MILLIS > superseded / CUT_MILLIS {
            self.note(superseded, old);
        }
    }

    /// Notes a superseded version. Of those between the same two cuts only the latest can ever be asked for.
    fn note(&mut self, stamp: u64, element: Option<Element>) {
        let time = |stamp: u64| stamp / CUT_MILLIS;
        if time(stamp) == time(self.stamp) {
            return;
        }
        match self.earlier.binary_search_by_key(&time(stamp), |it| time(it.0)) {
            Ok(place) if self.earlier[place].0 <= stamp => self.earlier[place] = (stamp, element),
            Ok(_) => {}
            Err(place) => {
                let (older, newer) = self.earlier.split_at(place);
                self.earlier = [older, &[(stamp, element)], newer].concat().into();
                self.forget(self.earlier.len().saturating_sub(VERSIONS_MAX));
            }
        }
    }

    /// Forgets so many of the oldest versions: the last of them stands for all.
    fn forget(&mut self, count: usize) {
        if let ([.., last], rest) = self.earlier.split_at(count) {
            (self.before, self.earlier) = (last.1, rest.into());
        }
    }

    /// What the key held at a cut.
    fn at(&self, cut: Cut) -> Option<Element> {
        let counted = self.earlier.partition_point(|(stamp, _)| cut.counts(*stamp));
        counted.checked_sub(1).map_or(self.before, |last| self.earlier[last].1)
    }

    /// Forgets versions below the floor; true if nothing is left.
    fn settle(&mut self, floor: Cut) -> bool {
        self.forget(self.earlier.partition_point(|(stamp, _)| floor.counts(*stamp)));
        floor.counts(self.stamp)
    }
}

/// The lines of the keys from one position to another.
const fn within(first: u128, last: u128) -> RangeInclusive<Name> {
    Name { position: first, number: 0 }..=Name { position: last, number: u32::MAX }
}
