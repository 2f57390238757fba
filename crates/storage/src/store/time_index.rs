//! The time index: the keys that are deleted, will expire or are in conflict, in order of a time.
//!
//! The entries are on disk, and are written in the same batch as their keys. Memory holds only a few positions and
//! counts for each replica group and bucket, however many keys wait to be purged.
//!
//! The entries share the column family of the key index, under [`BucketId::RESERVED`], and are rebuilt with that
//! index.
//!
//! ```text
//! | reserved id u32 | partition u16 | n u8 | kind u8 | bucket u32 | time u64 | position u128 | key ... |
//! |<------------------------- section -------------------------->|
//! ```

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;

use super::Store;
use crate::engine::{ColumnFamily, Engine, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, StoreKey};
use crate::version::{KeyState, StoredSibling};

const FAMILY: ColumnFamily = ColumnFamily::Index;
/// The most entries that one scan counts.
const COUNTED_PER_SCAN: usize = 512;
/// The most sections that one step of counting visits.
const SECTIONS_PER_STEP: usize = 16;

/// The numbers of a bucket's keys that a store holds in certain states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// The deleted keys whose delete retention has not ended.
    pub retained: u64,
    /// The other deleted keys, and the keys that store an expired version. They wait only for the other replicas.
    pub overdue: u64,
    /// The keys that have several values, or a value and a conflicting delete.
    pub in_conflict: u64,
}

impl Store {
    /// Returns the counts of each bucket that has a key which is deleted, will expire or is in conflict. The counts
    /// follow writes at once. They follow the time, and the keys of earlier starts, as far as
    /// [`count_keys`](Self::count_keys) has come.
    #[must_use]
    pub fn key_counts(&self) -> BTreeMap<BucketId, KeyCounts> {
        self.lock().time_index.counts()
    }

    /// Takes one step of updating the [counts](Self::key_counts) to the time `now_ms`, in milliseconds since 1970.
    /// Returns true if the caller should call again with the same time.
    ///
    /// # Errors
    /// See [`ReadError`]. The next call repeats the step.
    pub fn count_keys(&self, now_ms: u64) -> Result<bool, ReadError> {
        self.lock().time_index.count_step(&*self.engine, now_ms)
    }
}

/// The reason why a key has an entry, which determines the meaning of the entry's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EntryKind {
    /// The key has only tombstones. The time is that of the last delete.
    Deleted = 0,
    /// A stored value of the key expires at the time, and none expires earlier.
    Expiring = 1,
    /// The key is in conflict until the time, unless the key is written again.
    InConflict = 2,
    /// All expiring values of the key were freed. The time is that of the first expiry.
    Freed = 3,
}

impl EntryKind {
    const ALL: [Self; 4] = [Self::Deleted, Self::Expiring, Self::InConflict, Self::Freed];
}

/// The purpose of a pass over a replica group's due entries. Each pass has its own cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DuePass {
    /// Purges deleted keys.
    Purge,
    /// Reclaims expired versions, with or without their values.
    Reclaim,
    /// Frees the expired values of one bucket.
    Free(BucketId),
}

impl DuePass {
    fn visits(self, section: Section) -> bool {
        match self {
            Self::Purge => section.kind == EntryKind::Deleted,
            Self::Reclaim => matches!(section.kind, EntryKind::Expiring | EntryKind::Freed),
            Self::Free(bucket) => section.kind == EntryKind::Expiring && section.bucket == bucket,
        }
    }
}

/// The kind and the time of each entry that a key has. Times are in milliseconds since 1970.
type KeyEntries = [Option<(EntryKind, u64)>; 2];

fn entries_of(state: Option<&KeyState>) -> KeyEntries {
    let Some(state) = state else { return KeyEntries::default() };
    let mut expiry_times_ms = state.expiry_times_ms().peekable();
    let end = match expiry_times_ms.peek() {
        None => Some((EntryKind::Deleted, state.written_at_ms())),
        Some(_) if state.siblings().iter().any(StoredSibling::is_freed) => {
            let expiring = state.unfreed_expiry_times_ms().map(|time_ms| (EntryKind::Expiring, time_ms));
            expiring.chain(expiry_times_ms.flatten().map(|time_ms| (EntryKind::Freed, time_ms))).min()
        }
        Some(_) => expiry_times_ms.flatten().min().map(|time_ms| (EntryKind::Expiring, time_ms)),
    };
    [end, state.conflict_end_ms().map(|time_ms| (EntryKind::InConflict, time_ms))]
}

/// A range of entries that are ordered by time. Sections sort as on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Section {
    group: ReplicaGroup,
    kind: EntryKind,
    bucket: BucketId,
}

impl Section {
    fn all_of(group: ReplicaGroup) -> RangeInclusive<Self> {
        let [first, .., last] = EntryKind::ALL;
        Self { group, kind: first, bucket: BucketId(0) }..=Self {
            group,
            kind: last,
            bucket: BucketId(u32::MAX),
        }
    }

    /// The prefix of the raw keys of the entries with the time `time_ms`.
    fn prefix_at(self, time_ms: u64) -> Vec<u8> {
        let mut prefix = Vec::new();
        prefix.put_u32(BucketId::RESERVED.0);
        prefix.put_u16(self.group.partition);
        prefix.put_u8(self.group.class);
        prefix.put_u8(self.kind as u8);
        prefix.put_u32(self.bucket.0);
        prefix.put_u64(time_ms);
        prefix
    }

    fn raw_key(self, time_ms: u64, key: &StoreKey) -> Bytes {
        [&self.prefix_at(time_ms)[..], &key.position.to_be_bytes(), &key.key].concat().into()
    }

    /// The lowest raw key above all entries whose time is at most `time_ms`.
    fn after(self, time_ms: u64) -> Bytes {
        format::after_prefix(&self.prefix_at(time_ms)).expect("the byte of the kind is below 255")
    }

    fn end(self) -> Bytes {
        self.after(u64::MAX)
    }
}

/// An entry that was read from the disk.
#[derive(Debug)]
pub(super) struct TimeEntry {
    section: Section,
    time_ms: u64,
    pub(super) key: StoreKey,
}

impl TimeEntry {
    fn parse(mut raw_key: Bytes) -> Option<Self> {
        let _reserved_id = raw_key.try_get_u32().ok()?;
        let group =
            ReplicaGroup { partition: raw_key.try_get_u16().ok()?, class: raw_key.try_get_u8().ok()? };
        let kind = *EntryKind::ALL.get(usize::from(raw_key.try_get_u8().ok()?))?;
        let bucket = BucketId(raw_key.try_get_u32().ok()?);
        let time_ms = raw_key.try_get_u64().ok()?;
        let position = raw_key.try_get_u128().ok()?;
        Some(Self {
            section: Section { group, kind, bucket },
            time_ms,
            key: StoreKey::new(bucket, position, raw_key),
        })
    }

    /// True if the key's `state` calls for this entry. A corrupt record leaves its entries behind.
    pub(super) fn matches(&self, state: Option<&KeyState>) -> bool {
        entries_of(state).contains(&Some((self.section.kind, self.time_ms)))
    }
}

/// The number of a section's entries below a raw key. Each entry is read at most once to keep that number exact.
#[derive(Debug, Default)]
struct Tally {
    end: Bytes,
    count: u64,
}

impl Tally {
    fn add(&mut self, raw_key: &Bytes, change: i64) {
        if *raw_key < self.end {
            self.count = self.count.saturating_add_signed(change);
        }
    }

    /// Moves the end towards `end` by one scan, and returns true if the end has arrived. No entry is below `start`.
    fn advance(&mut self, engine: &dyn Engine, start: &Bytes, end: Bytes) -> Result<bool, ReadError> {
        if end < self.end {
            *self = Self::default();
        }
        let page = scan(engine, start.max(&self.end), &end, COUNTED_PER_SCAN)?;
        self.count += page.len() as u64;
        self.end = page.get(COUNTED_PER_SCAN - 1).map_or(end, |last| format::successor(last));
        Ok(page.len() < COUNTED_PER_SCAN)
    }
}

#[derive(Debug, Default)]
struct SectionState {
    /// No entry is below this raw key. Scans begin here, because the engine is slow to skip removed entries.
    start: Bytes,
    all: Tally,
    /// The entries whose time has come.
    due: Tally,
}

/// The delete retention of each bucket that has one, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct DeleteRetentions(pub(super) BTreeMap<BucketId, u64>);

impl DeleteRetentions {
    pub(super) fn of(&self, bucket: BucketId) -> Option<u64> {
        without_rule!(RetainDeletes, return None);
        self.0.get(&bucket).copied()
    }

    /// The lowest raw key above the entries of `section` that are due at `now_ms`. Without a retention, a delete is
    /// due whatever the time is.
    fn due_end(&self, section: Section, now_ms: u64) -> Bytes {
        match (section.kind, self.of(section.bucket)) {
            (EntryKind::Deleted, None) => section.end(),
            (EntryKind::Deleted, Some(retention_ms)) => section.after(now_ms.saturating_sub(retention_ms)),
            (EntryKind::Expiring | EntryKind::InConflict | EntryKind::Freed, _) => section.after(now_ms),
        }
    }
}

/// The part of the time index that is in memory.
#[derive(Debug, Default)]
pub(super) struct TimeIndex {
    pub(super) retentions: DeleteRetentions,
    /// The sections that may have entries.
    sections: BTreeMap<Section, SectionState>,
    /// The raw key at which each unfinished pass of [`next_due`](Self::next_due) continues.
    cursors: BTreeMap<(ReplicaGroup, DuePass), Bytes>,
    /// The last section that the current pass of counting has finished.
    last_counted: Option<Section>,
}

impl TimeIndex {
    /// Finds the sections on the disk, with one read for each. Their entries are counted later.
    pub(super) fn load(&mut self, engine: &dyn Engine) -> Result<(), ReadError> {
        let mut sections = BTreeMap::new();
        let mut from = format::index_key(BucketId::RESERVED, b"");
        while let Some((start, _)) = engine.scan(FAMILY, &from, None, 1)?.pop() {
            from = format::successor(&start);
            if let Some(TimeEntry { section, .. }) = TimeEntry::parse(start.clone()) {
                sections.insert(section, SectionState { start, ..SectionState::default() });
                from = section.end();
            }
        }
        self.sections = sections;
        Ok(())
    }

    /// Adds to `batch` the changes for a key whose state changes from `before` to `after`. `None` means that the key
    /// has no record.
    pub(super) fn update(
        &mut self,
        batch: &mut WriteBatch,
        group: ReplicaGroup,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) {
        let entry = |(kind, time_ms)| TimeEntry {
            section: Section { group, kind, bucket: key.bucket },
            time_ms,
            key: key.clone(),
        };
        for (old, new) in
            entries_of(before).into_iter().zip(entries_of(after)).filter(|(old, new)| old != new)
        {
            if let Some(old) = old {
                self.remove(batch, &entry(old));
            }
            if let Some(new) = new {
                self.insert(batch, &entry(new));
            }
        }
    }

    /// Prepares the [`update`](Self::update) of a key whose record is corrupt, and whose entries are thus unknown. The
    /// entry of a lasting conflict is removed now, because it would never be due.
    pub(super) fn forget_corrupt(&mut self, batch: &mut WriteBatch, group: ReplicaGroup, key: &StoreKey) {
        let section = |kind| Section { group, kind, bucket: key.bucket };
        batch.remove(FAMILY, section(EntryKind::InConflict).raw_key(u64::MAX, key));
        for kind in EntryKind::ALL {
            if let Some(state) = self.sections.get_mut(&section(kind)) {
                (state.all, state.due) = Default::default();
            }
        }
    }

    fn insert(&mut self, batch: &mut WriteBatch, &TimeEntry { section, time_ms, ref key }: &TimeEntry) {
        let raw_key = section.raw_key(time_ms, key);
        format::set(batch, FAMILY, &raw_key, Some(&()));
        let state = self.sections.entry(section).or_insert_with(|| SectionState {
            start: section.end(),
            all: Tally { end: section.end(), count: 0 },
            due: Tally { end: self.retentions.due_end(section, 0), count: 0 },
        });
        state.all.add(&raw_key, 1);
        state.due.add(&raw_key, 1);
        if raw_key < state.start {
            state.start = raw_key;
        }
    }

    pub(super) fn remove(
        &mut self,
        batch: &mut WriteBatch,
        &TimeEntry { section, time_ms, ref key }: &TimeEntry,
    ) {
        let raw_key = section.raw_key(time_ms, key);
        batch.remove(FAMILY, &raw_key);
        let Some(state) = self.sections.get_mut(&section) else { return };
        state.all.add(&raw_key, -1);
        state.due.add(&raw_key, -1);
        if state.all.count == 0 && state.all.end == section.end() {
            self.sections.remove(&section);
        }
    }

    /// True if `group` may have a key that is deleted or will expire.
    pub(super) fn has_keys_to_purge(&self, group: ReplicaGroup) -> bool {
        self.sections.range(Section::all_of(group)).any(|(section, _)| section.kind != EntryKind::InConflict)
    }

    /// The replica groups, in order, that may have a delete or an expiry which is due at `now_ms`.
    pub(super) fn due_groups(&self, now_ms: u64) -> Vec<ReplicaGroup> {
        let due = self.sections.iter().filter(|&(&section, state)| {
            section.kind != EntryKind::InConflict && state.start < self.retentions.due_end(section, now_ms)
        });
        let mut groups = Vec::from_iter(due.map(|(section, _)| section.group));
        groups.dedup();
        groups
    }

    /// The replica groups and buckets, in order, that may store a value which has expired by `now_ms`.
    pub(super) fn with_expired_values(&self, now_ms: u64) -> Vec<(ReplicaGroup, BucketId)> {
        let due = self.sections.iter().filter(|(section, state)| {
            section.kind == EntryKind::Expiring && state.start < section.after(now_ms)
        });
        due.map(|(section, _)| (section.group, section.bucket)).collect()
    }

    /// Returns the next `limit` entries of `pass` in `group` that are due at `now_ms`. A shorter result ends a pass,
    /// and the next call begins another one.
    pub(super) fn next_due(
        &mut self,
        engine: &dyn Engine,
        (group, pass): (ReplicaGroup, DuePass),
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<TimeEntry>, ReadError> {
        let cursor = self.cursors.get(&(group, pass)).cloned().unwrap_or_default();
        let mut raw_keys = Vec::new();
        for (&section, SectionState { start, .. }) in
            self.sections.range_mut(Section::all_of(group)).filter(|(section, _)| pass.visits(**section))
        {
            let end = self.retentions.due_end(section, now_ms);
            let page = scan(engine, (&cursor).max(start), &end, limit - raw_keys.len())?;
            if cursor <= *start && *start < end {
                *start = Bytes::copy_from_slice(page.first().unwrap_or(&end));
            }
            raw_keys.extend(page);
            if raw_keys.len() == limit {
                break;
            }
        }
        match raw_keys.get(limit - 1) {
            Some(last) => self.cursors.insert((group, pass), format::successor(last)),
            None => self.cursors.remove(&(group, pass)),
        };
        Ok(raw_keys.into_iter().filter_map(TimeEntry::parse).collect())
    }

    /// Makes the next call of [`next_due`](Self::next_due) begin with `entry`, which the last call has returned.
    pub(super) fn continue_at(
        &mut self,
        pass: DuePass,
        &TimeEntry { section, time_ms, ref key }: &TimeEntry,
    ) {
        self.cursors.insert((section.group, pass), section.raw_key(time_ms, key));
    }

    fn count_step(&mut self, engine: &dyn Engine, now_ms: u64) -> Result<bool, ReadError> {
        let from = self.last_counted.map_or(Bound::Unbounded, Bound::Excluded);
        for (visited, (&section, state)) in self.sections.range_mut((from, Bound::Unbounded)).enumerate() {
            let is_counted = visited < SECTIONS_PER_STEP
                && state.all.advance(engine, &state.start, section.end())?
                && state.due.advance(engine, &state.start, self.retentions.due_end(section, now_ms))?;
            if !is_counted {
                return Ok(true);
            }
            self.last_counted = Some(section);
        }
        self.last_counted = None;
        self.sections.retain(|section, state| state.all.count > 0 || state.all.end < section.end());
        Ok(false)
    }

    fn counts(&self) -> BTreeMap<BucketId, KeyCounts> {
        let mut buckets = BTreeMap::<_, KeyCounts>::new();
        for (section, SectionState { all, due, .. }) in &self.sections {
            let counts = buckets.entry(section.bucket).or_default();
            let not_due = all.count.saturating_sub(due.count);
            match section.kind {
                EntryKind::Deleted => {
                    counts.retained += not_due;
                    counts.overdue += due.count;
                }
                EntryKind::Expiring | EntryKind::Freed => counts.overdue += due.count,
                EntryKind::InConflict => counts.in_conflict += not_due,
            }
        }
        buckets
    }
}

/// Returns the raw keys of up to `limit` entries in `from..to`.
fn scan(engine: &dyn Engine, from: &Bytes, to: &Bytes, limit: usize) -> Result<Vec<Bytes>, ReadError> {
    if from >= to {
        return Ok(Vec::new());
    }
    Ok(engine.scan(FAMILY, from, Some(to), limit)?.into_iter().map(|(raw_key, _)| raw_key).collect())
}
