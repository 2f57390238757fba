//! The memtable: the latest record of every key written since the last flush, in key order.
//!
//! Entries are never evicted. The whole memtable is dropped after it is flushed.

use super::{BatchEntry, ColumnFamily, RawKey, WriteBatch};
use crate::memory::fits;
use bytes::Bytes;
use indexmap::IndexMap;
use itertools::Itertools as _;
use std::cmp::Ordering;

/// The overhead of one entry in the hash map and the sorted runs, in bytes.
const ENTRY_BYTES: usize = 120;
/// The size of the arena blocks that short records share. A long record has its own allocation.
const BLOCK_BYTES: usize = 64 << 10;
const SHORT_BYTES_MAX: usize = BLOCK_BYTES / 16;
/// The most bytes of changes that are buffered before they are inserted.
const BUFFERED_BYTES_MAX: usize = 16 << 10;
/// The most keys in one sorted run, which bounds the time of the merge that one write can cause. A power of two.
const RUN_KEYS_MAX: usize = if cfg!(test) { 16 } else { 8192 };

/// The memtable that accepts writes. Changes are buffered and inserted in bulk, at the latest before a read.
/// Keys are written in random order, so each separate insertion would take three CPU cache misses.
#[derive(Debug, Default)]
pub(super) struct ActiveMemtable {
    memtable: Memtable,
    buffered: Vec<BatchEntry>,
    buffered_bytes: usize,
}

impl ActiveMemtable {
    pub(super) fn new(memtable: Memtable) -> Self {
        Self { memtable, ..Self::default() }
    }

    pub(super) fn apply(&mut self, batch: WriteBatch) {
        for change in batch.changes {
            self.buffered_bytes +=
                ENTRY_BYTES + change.key.len() + change.record.as_ref().map_or(0, Bytes::len);
            self.buffered.push(change);
        }
        if self.buffered_bytes > BUFFERED_BYTES_MAX {
            self.up_to_date();
        }
    }

    /// Inserts the buffered changes, and returns the up-to-date memtable.
    pub(super) fn up_to_date(&mut self) -> &mut Memtable {
        for BatchEntry { family, key, record } in self.buffered.drain(..) {
            self.memtable.set(family, key, record);
        }
        self.buffered_bytes = 0;
        &mut self.memtable
    }

    /// The approximate memory use in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.memtable.bytes() + self.buffered_bytes
    }
}

/// A sorted in-memory map of records, and of deletions of records that the SSTables may hold.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    families: [FamilyEntries; ColumnFamily::ALL.len()],
    arena: RecordArena,
    bytes: usize,
    /// The number of keys that were removed from the index for listings.
    unlisted_keys: usize,
}

/// The arena that holds the bytes of the records.
#[derive(Debug, Default)]
struct RecordArena {
    /// Short records, packed into blocks. The blocks are freed together, by another thread. Freeing records
    /// one by one would fragment the heap of the writing thread.
    short: Vec<Vec<u8>>,
    /// Long records, each in its own allocation, which is shared with the WAL buffer and the flush.
    long: Vec<Bytes>,
}

/// The location of a record in the arena.
#[derive(Debug, Clone, Copy)]
struct RecordSpan {
    block: u32,
    start: u32,
    len: u32,
    /// The length up to which the record can be overwritten in place.
    capacity: u32,
}

impl RecordSpan {
    const fn has_own_block(self) -> bool {
        self.capacity as usize > SHORT_BYTES_MAX
    }
}

/// The entries of one column family. Lookups use a hash map, and keys are sorted in bulk: a search tree would
/// take a CPU cache miss at each level, on every write.
#[derive(Debug, Default)]
struct FamilyEntries {
    records: IndexMap<RawKey, Option<RecordSpan>>,
    /// All keys in sorted runs of [`RUN_KEYS_MAX`]. The remaining keys form one run for each set bit of their count:
    /// 13 keys form runs of 8, 4 and 1.
    runs: Vec<SortKey>,
    /// The number of keys in the previous memtable.
    expected_len: usize,
}

/// A reference to one entry of `records`.
#[derive(Debug, Clone, Copy)]
struct SortKey {
    prefix: KeyPrefix,
    index: u32,
}

/// The first 20 bytes of a key, which decide most comparisons: a bucket with a ring position, or with 16 bytes of a
/// client's key.
type KeyPrefix = [u32; 5];

impl Memtable {
    /// Stores a record, or a deletion if `record` is `None`.
    pub(super) fn set(&mut self, family: ColumnFamily, key: RawKey, record: Option<Bytes>) {
        let FamilyEntries { records, runs, expected_len } = &mut self.families[family.index()];
        // A large map takes milliseconds to grow, so the map gets its expected size while it is small.
        if records.len() == RUN_KEYS_MAX {
            records.reserve(expected_len.saturating_sub(RUN_KEYS_MAX));
        }
        self.unlisted_keys +=
            usize::from(record.is_none() && family == ColumnFamily::Index && !family.is_bookkeeping(&key));
        let entry = records.entry(key);
        let new = (entry.index() == runs.len()).then(|| {
            self.bytes += ENTRY_BYTES + entry.key().len();
            SortKey { prefix: prefix_of(entry.key()), index: to_u32(runs.len()) }
        });
        match (entry.or_default(), record) {
            (Some(old), Some(new)) if !old.has_own_block() && fits(&new, old.capacity as usize) => {
                self.arena.overwrite(old, &new);
            }
            (current, new) => {
                if let Some(old) = current.filter(|it| it.has_own_block()) {
                    self.arena.long[old.block as usize] = Bytes::new();
                    self.bytes -= old.capacity as usize - size_of::<Bytes>();
                }
                self.bytes += new.as_ref().map_or(0, Bytes::len);
                *current = new.map(|record| self.arena.add(record));
            }
        }
        if let Some(sort_key) = new {
            runs.push(sort_key);
            // The stable sort detects the existing sorted runs and merges them.
            let earlier = before_last_run(runs.len());
            runs[earlier..].sort_by(|a, b| compare(records, a, b));
        }
    }

    /// Looks up a key. Returns `None` if the memtable has no entry for it, and `Some(None)` if the key was
    /// deleted.
    pub(super) fn get(&self, family: ColumnFamily, key: &[u8]) -> Option<Option<Bytes>> {
        let entry = self.families[family.index()].records.get(key)?;
        Some(entry.map(|it| self.arena.bytes(it)))
    }

    /// The entries from `from` (inclusive) to `to` (exclusive), in key order. `to` must not be below `from`.
    pub(super) fn range<'a>(
        &'a self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a RawKey, Option<Bytes>)> + use<'a> {
        let FamilyEntries { records, runs, .. } = &self.families[family.index()];
        let mut rest = &runs[..];
        let mut within = Vec::new();
        while !rest.is_empty() {
            let (earlier, run) = rest.split_at(before_last_run(rest.len()));
            let below = |key: &[u8]| {
                let prefix = prefix_of(key);
                run.partition_point(|other| {
                    other
                        .prefix
                        .cmp(&prefix)
                        .then_with(|| records.keys()[other.index as usize][..].cmp(key))
                        .is_lt()
                })
            };
            within.push(&run[below(from)..to.map_or(run.len(), below)]);
            rest = earlier;
        }
        let merged = within.into_iter().kmerge_by(|a, b| compare(records, a, b).is_lt());
        merged
            .filter_map(|sort_key| records.get_index(sort_key.index as usize))
            .map(|(key, entry)| (key, entry.map(|span| self.arena.bytes(span))))
    }

    /// All entries, ordered by column family and key.
    pub(super) fn all(&self) -> impl Iterator<Item = (ColumnFamily, &RawKey, Option<Bytes>)> {
        let entries_of =
            |family| self.range(family, b"", None).map(move |(key, record)| (family, key, record));
        ColumnFamily::ALL.into_iter().flat_map(entries_of)
    }

    /// The approximate memory use in bytes, including the space that short records left behind when they
    /// moved.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of deletion markers that a listing may have to skip.
    pub(super) const fn unlisted_keys(&self) -> usize {
        self.unlisted_keys
    }

    /// Returns all entries, and leaves an empty memtable that expects as many.
    pub(super) fn take(&mut self) -> Self {
        let expecting = |entries: &FamilyEntries| FamilyEntries {
            expected_len: entries.records.len(),
            ..FamilyEntries::default()
        };
        let families = self.families.each_ref().map(expecting);
        std::mem::replace(self, Self { families, ..Self::default() })
    }

    pub(super) fn len(&self) -> usize {
        self.families.iter().map(|it| it.records.len()).sum()
    }
}

impl RecordArena {
    fn add(&mut self, record: Bytes) -> RecordSpan {
        let len = record.len();
        let (block, start) = if len > SHORT_BYTES_MAX {
            self.long.push(record);
            (self.long.len() - 1, 0)
        } else {
            if self.short.last().is_none_or(|block| block.capacity() - block.len() < len) {
                self.short.push(Vec::with_capacity(BLOCK_BYTES));
            }
            let block = self.short.len() - 1;
            self.short[block].extend_from_slice(&record);
            (block, self.short[block].len() - len)
        };
        let [block, start, len] = [block, start, len].map(to_u32);
        RecordSpan { block, start, len, capacity: len }
    }

    fn overwrite(&mut self, span: &mut RecordSpan, record: &[u8]) {
        self.short[span.block as usize][span.start as usize..][..record.len()].copy_from_slice(record);
        span.len = to_u32(record.len());
    }

    fn short(&self, RecordSpan { block, start, len, .. }: RecordSpan) -> &[u8] {
        &self.short[block as usize][start as usize..][..len as usize]
    }

    fn bytes(&self, span: RecordSpan) -> Bytes {
        match span.has_own_block() {
            true => self.long[span.block as usize].clone(),
            false => Bytes::copy_from_slice(self.short(span)),
        }
    }
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("record lengths, block numbers and entry numbers fit in 32 bits")
}

/// The number of keys that precede the last sorted run, out of `key_count` keys. `key_count` must not be 0.
const fn before_last_run(key_count: usize) -> usize {
    if key_count.is_multiple_of(RUN_KEYS_MAX) {
        key_count - RUN_KEYS_MAX
    } else {
        key_count & (key_count - 1)
    }
}

fn prefix_of(key: &[u8]) -> KeyPrefix {
    let mut bytes = [0; size_of::<KeyPrefix>()];
    let len = key.len().min(bytes.len());
    bytes[..len].copy_from_slice(&key[..len]);
    std::array::from_fn(|word| u32::from_be_bytes(bytes.as_chunks().0[word]))
}

fn compare<V>(records: &IndexMap<RawKey, V>, a: &SortKey, b: &SortKey) -> Ordering {
    a.prefix
        .cmp(&b.prefix)
        .then_with(|| records.keys()[a.index as usize].cmp(&records.keys()[b.index as usize]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Keys of which many share their prefix, and some are shorter than the prefix.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (0..22_usize, vec(0..3_u8, 0..4)).prop_map(|(zeros, end)| [vec![0; zeros], end].concat())
    }

    /// Records of which some are long enough for their own allocation, while the others fill several blocks.
    fn record() -> impl Strategy<Value = Option<Vec<u8>>> {
        let lengths = prop_oneof![0..9_usize, 0..BLOCK_BYTES / 12];
        prop::option::of((any::<u8>(), lengths).prop_map(|(byte, length)| vec![byte; length]))
    }

    #[test]
    fn overwritten_long_record_is_freed_without_affecting_others() {
        let mut memtable = Memtable::default();
        for length in 100_000..100_100 {
            let mut long = Vec::with_capacity(2 * length);
            long.resize(length, 7);
            memtable.set(ColumnFamily::Keys, b"long"[..].into(), Some(long.into()));
            if length == 100_000 {
                memtable.set(ColumnFamily::Keys, b"short"[..].into(), Some("record".into()));
            }
        }
        assert!((100_000..110_000).contains(&memtable.bytes()), "{}", memtable.bytes());
        memtable.set(ColumnFamily::Keys, b"long"[..].into(), None);
        assert!(memtable.bytes() < 10_000, "{}", memtable.bytes());
        assert_eq!(memtable.arena.short.iter().map(Vec::capacity).sum::<usize>(), BLOCK_BYTES);
        assert!(memtable.arena.long.iter().all(Bytes::is_empty));
        assert_eq!(memtable.get(ColumnFamily::Keys, b"short"), Some(Some("record".into())));
    }

    proptest! {
        #[test]
        fn buffered_changes_are_bounded_counted_and_readable(steps in vec((key(), record()), 0..150)) {
            let mut active = ActiveMemtable::default();
            let mut unbuffered = Memtable::default();
            for (key, record) in steps {
                let mut batch = WriteBatch::default();
                match record.clone() {
                    Some(record) => batch.put(ColumnFamily::Keys, &key, record),
                    None => batch.remove(ColumnFamily::Keys, &key),
                }
                active.apply(batch);
                unbuffered.set(ColumnFamily::Keys, key.into(), record.map(Bytes::from));
                prop_assert!(active.buffered_bytes <= BUFFERED_BYTES_MAX);
                prop_assert!(active.bytes() >= unbuffered.bytes());
            }
            prop_assert!(active.up_to_date().all().eq(unbuffered.all()));
            prop_assert_eq!(active.bytes(), unbuffered.bytes());
        }

        #[test]
        fn memtable_behaves_like_an_ordered_map(steps in vec((key(), record(), [key(), key()]), 0..150)) {
            let mut memtable = Memtable::default();
            let mut model = BTreeMap::new();
            for (key, record, mut ends) in steps {
                let record = record.map(Bytes::from);
                memtable.set(ColumnFamily::Keys, key[..].into(), record.clone());
                model.insert(RawKey::from(key), record);
                ends.sort();
                let within = model.range(RawKey::from(&ends[0][..])..RawKey::from(&ends[1][..]));
                let within = within.map(|(key, record)| (key, record.clone()));
                prop_assert!(memtable.range(ColumnFamily::Keys, &ends[0], Some(&ends[1])).eq(within));
            }
            let all = model.iter().map(|(key, record)| (ColumnFamily::Keys, key, record.clone()));
            prop_assert!(memtable.all().eq(all));
        }
    }
}
