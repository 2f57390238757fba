//! Recent versions: enough history of recently written keys to compute their entry hashes as of an earlier
//! cutoff. Keys that were not written recently have no history, and are the same at every cutoff.
//!
//! Each recently written key has a *history*: its entry hash before the recent writes, and its latest version
//! in each cutoff period since. The tree's digests contain only each key's newest version. To compute a
//! digest as of a cutoff, the tree subtracts that version, and adds the last version before the cutoff.
//!
//! Writes are buffered, and applied to the histories in position order when the buffer is full or a query
//! needs them. Written keys are scattered, so applying writes one by one would cost several cache misses
//! each.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::cutoff::{CUTOFF_PERIOD_MS, Cutoff, round_down_to_cutoff};
use crate::digest::EntryHash;
use crate::interval::PrefixInterval;

/// The maximum number of old versions retained per key; the oldest is discarded first. Old versions normally
/// expire long before there are this many, unless their timestamps are far in the future.
pub(super) const VERSIONS_MAX: usize = 16;
/// The maximum number of keys whose old versions are retained. Beyond this limit, a write to a further key is
/// not recorded, so a snapshot cannot undo it. The write may then appear as a difference until it has reached
/// all replicas.
const HISTORIES_MAX: usize = 1 << 18;
/// The bounds on the number of writes that are buffered before they are applied to the keys' histories.
/// Within these bounds, the buffer holds as many writes as there are histories.
const BUFFERED_WRITES_MAX: RangeInclusive<usize> = 16..=512;
/// The memory of one history without its earlier versions, in a B-tree whose nodes are 60% full.
pub(super) const HISTORY_BYTES: usize = (size_of::<HistoryKey>() + size_of::<KeyHistory>()) * 5 / 3;

/// Identifies the version history of one key in `HistoryTable::histories`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(4))]
struct HistoryKey {
    position: u128,
    /// Distinguishes the histories of keys with colliding positions.
    number: u32,
}

/// A write time in milliseconds, and the entry hash written, or `None` for a removal.
type TimedHash = (u64, Option<EntryHash>);

#[derive(Debug)]
pub(super) struct RecentVersions {
    table: RefCell<HistoryTable>,
    /// The earliest cutoff as of which the keys' entry hashes can be computed. Of a key's versions before
    /// that time, only the latest is kept. While this field is `None`, no versions are retained.
    horizon: Option<Cutoff>,
    /// The highest timestamp of any write.
    latest_ms: u64,
}

#[derive(Debug)]
struct HistoryTable {
    histories: BTreeMap<HistoryKey, KeyHistory>,
    /// The writes not yet applied to the histories, in order of arrival.
    writes: Vec<BufferedWrite>,
    last_number: u32,
    /// The total length of `KeyHistory::earlier` in all histories.
    earlier_versions: usize,
}

#[derive(Debug)]
struct BufferedWrite {
    position: u128,
    old: Option<EntryHash>,
    new: Option<EntryHash>,
    timestamp_ms: u64,
}

/// The recent versions of one key. One of these exists for every key written in about the last half minute,
/// so the struct must stay small.
#[derive(Debug)]
struct KeyHistory {
    /// The key's entry hash before the oldest retained version, or `None` if the key had no record then.
    base: Option<EntryHash>,
    /// The versions between `base` and `current`, in timestamp order. Time is divided into periods of
    /// `CUTOFF_PERIOD_MS`, and only the last version of each period is kept. No version here is in the same
    /// period as `current`.
    earlier: Box<[TimedHash]>,
    /// The key's current entry hash, or `None` if its record was removed. The key itself is not stored, so
    /// this hash also tells apart keys that share a position.
    current: Option<EntryHash>,
    /// The timestamp of the current version.
    timestamp_ms: u64,
}

impl RecentVersions {
    pub(super) const fn new() -> Self {
        let table = HistoryTable {
            histories: BTreeMap::new(),
            writes: Vec::new(),
            last_number: 0,
            earlier_versions: 0,
        };
        Self { table: RefCell::new(table), horizon: None, latest_ms: 0 }
    }

    /// Records that a version written at `timestamp_ms` changed a key's entry hash from `old` to `new`.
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

    /// Records a version that arrived after a newer version of the same key. `arrived` becomes part of the
    /// key's history, and the key's entry hash remains `current`. Returns false if the history is unchanged.
    pub(super) fn record_superseded(
        &mut self,
        position: u128,
        current: Option<EntryHash>,
        arrived: EntryHash,
        timestamp_ms: u64,
    ) -> bool {
        if is_below_horizon(self.horizon, timestamp_ms) {
            return false;
        }
        let table = self.table.get_mut();
        table.apply_buffered(self.horizon);
        let history = find_history(&mut table.histories, position, current);
        let Some(history) = history.filter(|history| timestamp_ms < history.timestamp_ms) else {
            return false;
        };
        let before = history.earlier.len();
        let is_changed = history.insert_superseded(timestamp_ms, Some(arrived));
        table.earlier_versions += history.earlier.len() - before;
        is_changed
    }

    /// Makes `horizon` the earliest cutoff that can be queried, and discards the versions that only earlier
    /// cutoffs need. Moving the horizon back does not restore discarded versions: a query then sees the
    /// versions that replaced them.
    pub(super) fn set_horizon(&mut self, horizon: Cutoff) {
        if self.horizon != Some(horizon) {
            let table = self.table.get_mut();
            table.apply_buffered(self.horizon);
            table.writes.shrink_to_fit();
            table.earlier_versions = 0;
            table.histories.retain(|_, history| {
                let is_expired = history.prune(horizon);
                table.earlier_versions += history.earlier.len();
                !is_expired
            });
            self.horizon = Some(horizon);
        }
    }

    /// Calls `each` for every key in `interval` that was written at or after the cutoff, in position order.
    /// The arguments are the position, the current entry hash, and the entry hash as of the cutoff.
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

    /// Returns true if a key at `position` has a version that the cutoff does not include.
    pub(super) fn is_recent(&self, position: u128, cutoff: Cutoff) -> bool {
        self.histories()
            .range(key_range(position, position))
            .any(|(_, history)| !cutoff.includes(history.timestamp_ms))
    }

    /// Returns the highest timestamp of the key's recent versions, rounded down to a multiple of
    /// `CUTOFF_PERIOD_MS`, or 0 if the key has no recent versions. The key is identified by its `position`
    /// and its `current` entry hash.
    pub(super) fn included_after_ms(&self, position: u128, current: Option<EntryHash>) -> u64 {
        let timestamp_ms = self.just_written(position, current).unwrap_or_else(|| {
            let histories = self.histories();
            // Several histories can match, because all removed keys at this position have `None` as their
            // current hash. Use the highest of their timestamps.
            let matching = histories
                .range(key_range(position, position))
                .filter(|(_, history)| history.current == current);
            matching.map(|(_, history)| history.timestamp_ms).max().unwrap_or(0)
        });
        round_down_to_cutoff(timestamp_ms)
    }

    /// A fast path for `included_after_ms` that avoids applying the buffered writes. Returns the timestamp of
    /// the last write in the buffer if all of these hold:
    ///
    /// - The write is to `position`, and produced the entry hash `current`.
    /// - The write will be recorded in a history: it is recent enough, and the table is not full.
    /// - No write to any key has a timestamp in a later period of `CUTOFF_PERIOD_MS`. The write's timestamp
    ///   therefore rounds down to the same value as the key's highest timestamp.
    fn just_written(&self, position: u128, current: Option<EntryHash>) -> Option<u64> {
        let HistoryTable { histories, writes, .. } = &*self.table.borrow();
        let last = writes.last().filter(|write| (write.position, write.new) == (position, current))?;
        let has_history = !is_below_horizon(self.horizon, last.timestamp_ms)
            && histories.len() + writes.len() <= HISTORIES_MAX;
        (has_history && last.timestamp_ms / CUTOFF_PERIOD_MS == self.latest_ms / CUTOFF_PERIOD_MS)
            .then_some(last.timestamp_ms)
    }

    /// Returns true if `cutoff` is recent enough that the versions it needs have not been discarded.
    pub(super) fn can_rewind_to(&self, cutoff: Cutoff) -> bool {
        self.horizon.is_none_or(|horizon| horizon <= cutoff)
    }

    pub(super) fn clear(&mut self) {
        let HistoryTable { histories, writes, earlier_versions, .. } = self.table.get_mut();
        histories.clear();
        writes.clear();
        *earlier_versions = 0;
    }

    /// Returns the approximate memory use in bytes. Each buffered write counts as a new history.
    pub(super) fn bytes(&self) -> usize {
        let HistoryTable { histories, writes, earlier_versions, .. } = &*self.table.borrow();
        (histories.len() + writes.len()) * HISTORY_BYTES + earlier_versions * size_of::<TimedHash>()
    }

    pub(super) fn len(&self) -> usize {
        self.histories().len()
    }

    /// Returns the number of superseded versions retained, and checks their running count.
    #[cfg(test)]
    pub(super) fn versions(&self) -> usize {
        let versions = self.histories().values().map(|history| history.earlier.len()).sum();
        assert_eq!(self.table.borrow().earlier_versions, versions);
        versions
    }

    /// Applies the buffered writes, and returns the histories.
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
                let before = history.earlier.len();
                history.advance(new, timestamp_ms);
                self.earlier_versions += history.earlier.len() - before;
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
    /// Records a new current version.
    fn advance(&mut self, new: Option<EntryHash>, timestamp_ms: u64) {
        let old = self.current;
        let superseded_ms = self.timestamp_ms;
        (self.current, self.timestamp_ms) = (new, timestamp_ms.max(superseded_ms));
        if timestamp_ms / CUTOFF_PERIOD_MS > superseded_ms / CUTOFF_PERIOD_MS {
            self.insert_superseded(superseded_ms, old);
        }
    }

    /// Records a version that is older than the current one. Cutoffs are multiples of `CUTOFF_PERIOD_MS`, so
    /// a query can only ever see the last version of each such period, and only that version is kept.
    /// Returns false if the history is unchanged.
    fn insert_superseded(&mut self, timestamp_ms: u64, entry_hash: Option<EntryHash>) -> bool {
        let period = |timestamp_ms: u64| timestamp_ms / CUTOFF_PERIOD_MS;
        if period(timestamp_ms) == period(self.timestamp_ms) {
            return false;
        }
        match self.earlier.binary_search_by_key(&period(timestamp_ms), |version| period(version.0)) {
            Ok(index) if self.earlier[index].0 <= timestamp_ms => {
                std::mem::replace(&mut self.earlier[index], (timestamp_ms, entry_hash)).1 != entry_hash
            }
            Ok(_) => false,
            Err(index) => {
                let (older, newer) = self.earlier.split_at(index);
                self.earlier = [older, &[(timestamp_ms, entry_hash)], newer].concat().into();
                self.discard_oldest(self.earlier.len().saturating_sub(VERSIONS_MAX));
                true
            }
        }
    }

    /// Discards the `count` oldest versions. The newest of the discarded versions becomes `base`.
    fn discard_oldest(&mut self, count: usize) {
        if let ([.., last], rest) = self.earlier.split_at(count) {
            (self.base, self.earlier) = (last.1, rest.into());
        }
    }

    /// Returns the entry hash that the key had at `cutoff`. The current version must have been written at or
    /// after `cutoff`.
    fn at(&self, cutoff: Cutoff) -> Option<EntryHash> {
        let included = self.earlier.partition_point(|(timestamp_ms, _)| cutoff.includes(*timestamp_ms));
        included.checked_sub(1).map_or(self.base, |last| self.earlier[last].1)
    }

    /// Discards the versions written before `horizon`, keeping the last of them as `base`. Returns true if
    /// the current version was also written before `horizon`, so that the whole history can be dropped.
    fn prune(&mut self, horizon: Cutoff) -> bool {
        self.discard_oldest(
            self.earlier.partition_point(|(timestamp_ms, _)| horizon.includes(*timestamp_ms)),
        );
        horizon.includes(self.timestamp_ms)
    }
}

/// Returns the range of history keys for the positions `first..=last`.
const fn key_range(first: u128, last: u128) -> RangeInclusive<HistoryKey> {
    HistoryKey { position: first, number: 0 }..=HistoryKey { position: last, number: u32::MAX }
}
