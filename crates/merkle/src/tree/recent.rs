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

use crate::cutoff::{CUTOFF_PERIOD_MS, Cutoff, round_down_to_cutoff};
use crate::digest::EntryHash;
use crate::interval::PrefixInterval;

/// Versions kept of one key, at most; beyond them the oldest is forgotten. Only stamps far in the future lead there.
pub(super) const VERSIONS_MAX: usize = 16;
/// Keys with young versions, at most; beyond them a young version counts at once, and may show as a difference.
const HISTORIES_MAX: usize = 1 << 18;
/// Writes that wait to be entered, at most: the more lines there are, the more of them.
const BUFFERED_WRITES_MAX: RangeInclusive<usize> = 16..=512;

/// What a line is found by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(4))]
struct HistoryKey {
    position: u128,
    /// Tells the lines of keys with colliding positions apart.
    number: u32,
}

/// An element or none, and when that was written.
type TimedHash = (u64, Option<EntryHash>);

#[derive(Debug)]
pub(super) struct RecentVersions {
    table: RefCell<HistoryTable>,
    /// Versions below are no longer told apart; without a floor, none are.
    horizon: Option<Cutoff>,
    /// No version has a later stamp.
    latest_ms: u64,
}

#[derive(Debug)]
struct HistoryTable {
    histories: BTreeMap<HistoryKey, KeyHistory>,
    /// What is not entered yet, in the order in which it happened.
    writes: Vec<BufferedWrite>,
    last_number: u32,
}

#[derive(Debug)]
struct BufferedWrite {
    position: u128,
    old: Option<EntryHash>,
    new: Option<EntryHash>,
    timestamp_ms: u64,
}

/// There is one for each key that was written in the last half minute, so its size counts.
#[derive(Debug)]
struct KeyHistory {
    /// What the key held before its young versions.
    base: Option<EntryHash>,
    /// Superseded versions, by rising stamp, none of the same time between cuts as another or as the last.
    earlier: Box<[TimedHash]>,
    /// What the key holds now: by that its line is found.
    current: Option<EntryHash>,
    /// When that was written.
    timestamp_ms: u64,
}

impl RecentVersions {
    pub(super) const fn new() -> Self {
        let table = HistoryTable { histories: BTreeMap::new(), writes: Vec::new(), last_number: 0 };
        Self { table: RefCell::new(table), horizon: None, latest_ms: 0 }
    }

    /// Notes that a key's element became `new`, by a version written at `timestamp_ms`.
    pub(super) fn apply(
        &mut self,
        position: u128,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
        timestamp_ms: u64,
    ) {
        let table = self.table.get_mut();
        if table.writes.len()
            >= table.histories.len().clamp(*BUFFERED_WRITES_MAX.start(), *BUFFERED_WRITES_MAX.end())
        {
            table.apply_buffered(self.horizon);
        }
        table.writes.push(BufferedWrite { position, old, new, timestamp_ms });
        self.latest_ms = self.latest_ms.max(timestamp_ms);
    }

    /// Notes a version that arrived late: the key holds, and keeps, `current`, which has a later one.
    pub(super) fn record_superseded(
        &mut self,
        position: u128,
        current: Option<EntryHash>,
        arrived: EntryHash,
        timestamp_ms: u64,
    ) {
        if is_below_horizon(self.horizon, timestamp_ms) {
            return;
        }
        if let Some(history) = find_history(&mut self.histories(), position, current)
            && timestamp_ms < history.timestamp_ms
        {
            history.insert_superseded(timestamp_ms, Some(arrived));
        }
    }

    /// Forgets what no comparison at `horizon` or a later cut asks for. What was forgotten at a higher floor counts at once.
    pub(super) fn set_horizon(&mut self, horizon: Cutoff) {
        if self.horizon != Some(horizon) {
            self.histories().retain(|_, history| !history.prune(horizon));
            self.table.get_mut().writes.shrink_to_fit();
            self.horizon = Some(horizon);
        }
    }

    /// Tells `each` by how much the sums at a cut differ from what they are now, line by line, in the order of positions: the position,
    /// what to take out, and what to put in.
    pub(super) fn for_each_change(
        &self,
        cutoff: Cutoff,
        interval: PrefixInterval,
        mut each: impl FnMut(u128, Option<EntryHash>, Option<EntryHash>),
    ) {
        for (key, history) in self.histories().range(key_range(interval.first(), interval.last())) {
            if !cutoff.includes(history.timestamp_ms) {
                each(key.position, history.current, history.at(cutoff));
            }
        }
    }

    /// Whether a key at a position has versions that do not count at a cut.
    pub(super) fn is_recent(&self, position: u128, cutoff: Cutoff) -> bool {
        self.histories()
            .range(key_range(position, position))
            .any(|(_, history)| !cutoff.includes(history.timestamp_ms))
    }

    /// The last cut before what a key holds was written, or anything younger that it had held before, in milliseconds; 0 if it
    /// counts at every cut.
    pub(super) fn included_after_ms(&self, position: u128, current: Option<EntryHash>) -> u64 {
        let timestamp_ms = self.just_written(position, current).unwrap_or_else(|| {
            let histories = self.histories();
            // Keys that hold nothing any more are not told apart.
            let matching = histories
                .range(key_range(position, position))
                .filter(|(_, history)| history.current == current);
            matching.map(|(_, history)| history.timestamp_ms).max().unwrap_or(0)
        });
        round_down_to_cutoff(timestamp_ms)
    }

    /// The stamp of the last write if it is this key's, and no line need be looked at: it has one, and none is of a later time.
    fn just_written(&self, position: u128, current: Option<EntryHash>) -> Option<u64> {
        let HistoryTable { histories, writes, .. } = &*self.table.borrow();
        let last = writes.last().filter(|write| (write.position, write.new) == (position, current))?;
        let has_history = !is_below_horizon(self.horizon, last.timestamp_ms)
            && histories.len() + writes.len() <= HISTORIES_MAX;
        (has_history && last.timestamp_ms / CUTOFF_PERIOD_MS == self.latest_ms / CUTOFF_PERIOD_MS)
            .then_some(last.timestamp_ms)
    }

    /// Whether comparisons at a cut can still be told from others.
    pub(super) fn can_rewind_to(&self, cutoff: Cutoff) -> bool {
        self.horizon.is_none_or(|horizon| horizon <= cutoff)
    }

    pub(super) fn clear(&mut self) {
        let HistoryTable { histories, writes, .. } = self.table.get_mut();
        histories.clear();
        writes.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.histories().len()
    }

    /// How many superseded versions there are.
    #[cfg(test)]
    pub(super) fn versions(&self) -> usize {
        self.histories().values().map(|history| history.earlier.len()).sum()
    }

    /// The lines, with all writes in them.
    fn histories(&self) -> RefMut<'_, BTreeMap<HistoryKey, KeyHistory>> {
        let mut table = self.table.borrow_mut();
        table.apply_buffered(self.horizon);
        RefMut::map(table, |it| &mut it.histories)
    }
}

impl HistoryTable {
    fn apply_buffered(&mut self, horizon: Option<Cutoff>) {
        self.writes.sort_by_key(|it| it.position);
        for BufferedWrite { position, old, new, timestamp_ms } in self.writes.drain(..) {
            if let Some(history) = find_history(&mut self.histories, position, old) {
                history.advance(new, timestamp_ms);
            } else if !is_below_horizon(horizon, timestamp_ms) && self.histories.len() < HISTORIES_MAX {
                self.last_number = self.last_number.wrapping_add(1);
                let history = KeyHistory { base: old, earlier: Box::default(), current: new, timestamp_ms };
                self.histories.insert(HistoryKey { position, number: self.last_number }, history);
            }
        }
    }
}

fn is_below_horizon(horizon: Option<Cutoff>, timestamp_ms: u64) -> bool {
    horizon.is_none_or(|horizon| horizon.includes(timestamp_ms))
}

fn find_history(
    histories: &mut BTreeMap<HistoryKey, KeyHistory>,
    position: u128,
    current: Option<EntryHash>,
) -> Option<&mut KeyHistory> {
    histories
        .range_mut(key_range(position, position))
        .map(|(_, history)| history)
        .find(|history| history.current == current)
}

impl KeyHistory {
    /// Notes that the key holds another version.
    fn advance(&mut self, new: Option<EntryHash>, timestamp_ms: u64) {
        let (old, superseded_ms) = (self.current, self.timestamp_ms);
        (self.current, self.timestamp_ms) = (new, timestamp_ms.max(superseded_ms));
        if timestamp_ms / CUTOFF_PERIOD_MS > superseded_ms / CUTOFF_PERIOD_MS {
            self.insert_superseded(superseded_ms, old);
        }
    }

    /// Notes a superseded version. Of those between the same two cuts only the latest can ever be asked for.
    fn insert_superseded(&mut self, timestamp_ms: u64, entry_hash: Option<EntryHash>) {
        let period = |timestamp_ms: u64| timestamp_ms / CUTOFF_PERIOD_MS;
        if period(timestamp_ms) == period(self.timestamp_ms) {
            return;
        }
        match self.earlier.binary_search_by_key(&period(timestamp_ms), |version| period(version.0)) {
            Ok(index) if self.earlier[index].0 <= timestamp_ms => {
                self.earlier[index] = (timestamp_ms, entry_hash)
            }
            Ok(_) => {}
            Err(index) => {
                let (older, newer) = self.earlier.split_at(index);
                self.earlier = [older, &[(timestamp_ms, entry_hash)], newer].concat().into();
                self.discard_oldest(self.earlier.len().saturating_sub(VERSIONS_MAX));
            }
        }
    }

    /// Forgets so many of the oldest versions: the last of them stands for all.
    fn discard_oldest(&mut self, count: usize) {
        if let ([.., last], rest) = self.earlier.split_at(count) {
            (self.base, self.earlier) = (last.1, rest.into());
        }
    }

    /// What the key held at a cut.
    fn at(&self, cutoff: Cutoff) -> Option<EntryHash> {
        let included = self.earlier.partition_point(|(timestamp_ms, _)| cutoff.includes(*timestamp_ms));
        included.checked_sub(1).map_or(self.base, |last| self.earlier[last].1)
    }

    /// Forgets versions below the floor; true if nothing is left.
    fn prune(&mut self, horizon: Cutoff) -> bool {
        self.discard_oldest(
            self.earlier.partition_point(|(timestamp_ms, _)| horizon.includes(*timestamp_ms)),
        );
        horizon.includes(self.timestamp_ms)
    }
}

/// The lines of the keys from one position to another.
const fn key_range(first: u128, last: u128) -> RangeInclusive<HistoryKey> {
    HistoryKey { position: first, number: 0 }..=HistoryKey { position: last, number: u32::MAX }
}
