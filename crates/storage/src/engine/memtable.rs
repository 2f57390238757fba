//! Owns the last word on every key that was written since the tables were last added to: in memory, in order. Refuses to
//! forget any of it; whoever has written it elsewhere drops the whole.

use super::{BatchEntry, ColumnFamily, RawKey, WriteBatch};
use crate::memory::{fits, prefetch};
use bytes::Bytes;
use indexmap::IndexMap;
use indexmap::map::RawEntryApiV1;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::hash::BuildHasher;

/// What an entry takes beside its bytes: its place in the map and in the runs.
const ENTRY_BYTES: usize = 112;
/// Short records are kept together in blocks of this size, and a long one has its own.
const BLOCK_BYTES: usize = 64 << 10;
const SHORT_BYTES_MAX: usize = BLOCK_BYTES / 16;
/// So many bytes of changes are gathered before they are entered.
const BUFFERED_BYTES_MAX: usize = 16 << 10;

/// What was written lately, while more is. Changes are entered many at a time, or when somebody reads: one by one each would wait for
/// memory three times, as keys are written all over.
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

    /// All that was applied.
    pub(super) fn up_to_date(&mut self) -> &mut Memtable {
        self.memtable.prefetch(&self.buffered);
        for BatchEntry { family, key, record } in self.buffered.drain(..) {
            self.memtable.set(family, key, record);
        }
        self.buffered_bytes = 0;
        &mut self.memtable
    }

    /// How much memory it takes, about.
    pub(super) const fn bytes(&self) -> usize {
        self.memtable.bytes() + self.buffered_bytes
    }
}

/// Records, and removals of records that the tables may have.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    families: [FamilyEntries; ColumnFamily::ALL.len()],
    arena: RecordArena,
    bytes: usize,
}

/// The bytes of records.
#[derive(Debug, Default)]
struct RecordArena {
    /// One behind the other. They are freed all at once, and by another thread: one by one they would leave holes all over the heap of the
    /// thread that writes.
    short: Vec<Vec<u8>>,
    /// Each by itself, shared with the log and the tables.
    long: Vec<Bytes>,
}

/// Where a record is in the blocks.
#[derive(Debug, Clone, Copy)]
struct RecordSpan {
    block: u32,
    start: u32,
    len: u32,
    /// How long it may become there.
    capacity: u32,
}

impl RecordSpan {
    const fn has_own_block(self) -> bool {
        self.capacity as usize > SHORT_BYTES_MAX
    }
}

/// The keys of one table. They are found by their hash, and put in order many at a time: a search tree would wait for memory at
/// each of its levels, with every write.
#[derive(Debug, Default)]
struct FamilyEntries {
    records: IndexMap<RawKey, Option<RecordSpan>>,
    /// All of them in sorted runs, one for each bit of their number: of 13 keys there are runs of 8, 4 and 1.
    runs: Vec<SortKey>,
}

/// Names one of the `records`.
#[derive(Debug, Clone, Copy)]
struct SortKey {
    /// How its key begins, which decides most comparisons.
    prefix: u64,
    index: usize,
}

impl Memtable {
    /// Has the processor fetch what these changes will overwrite.
    fn prefetch(&self, changes: &[BatchEntry]) {
        let records = |change: &BatchEntry| &self.families[change.family.index()].records;
        let hashes: SmallVec<[u64; 64]> =
            changes.iter().map(|change| records(change).hasher().hash_one(&change.key)).collect();
        // Keys are not compared: a wrong guess does no harm.
        let overwritten = changes.iter().zip(hashes).filter_map(|(change, hash)| {
            *records(change).raw_entry_v1().from_hash(hash, |key| key.len() == change.key.len())?.1
        });
        prefetch(overwritten.filter(|it| !it.has_own_block()).map(|it| self.arena.short(it)));
    }

    /// Notes a record, or its removal.
    pub(super) fn set(&mut self, family: ColumnFamily, key: RawKey, record: Option<Bytes>) {
        let FamilyEntries { records, runs } = &mut self.families[family.index()];
        let entry = records.entry(key);
        let new = (entry.index() == runs.len()).then(|| {
            self.bytes += ENTRY_BYTES + entry.key().len();
            SortKey { prefix: prefix_of(entry.key()), index: runs.len() }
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
            // The stable sort finds the runs that there are, and merges them.
            let earlier = before_last_run(runs.len());
            runs[earlier..].sort_by(|a, b| compare(records, a, b));
        }
    }

    /// What is known of a key: `None` if nothing, `Some(None)` if that it was removed.
    pub(super) fn get(&self, family: ColumnFamily, key: &[u8]) -> Option<Option<Bytes>> {
        let entry = self.families[family.index()].records.get(key)?;
        Some(entry.map(|it| self.arena.bytes(it)))
    }

    /// What is known from `from` on and below `to`, which must not be lower.
    pub(super) fn range<'a>(
        &'a self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a RawKey, Option<Bytes>)> + use<'a> {
        let FamilyEntries { records, runs } = &self.families[family.index()];
        let (mut rest, mut within) = (&runs[..], Vec::new());
        while !rest.is_empty() {
            let (earlier, run) = rest.split_at(before_last_run(rest.len()));
            let below =
                |key: &[u8]| run.partition_point(|sort_key| records.keys()[sort_key.index][..] < *key);
            within.push(&run[below(from)..to.map_or(run.len(), below)]);
            rest = earlier;
        }
        std::iter::from_fn(move || {
            let runs = within.iter_mut().filter(|it| !it.is_empty());
            let first = runs.min_by(|a, b| compare(records, &a[0], &b[0]))?.split_off_first()?;
            records.get_index(first.index).map(|(key, entry)| (key, entry.map(|it| self.arena.bytes(it))))
        })
    }

    /// All of it, by table and in the order of keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (ColumnFamily, &RawKey, Option<Bytes>)> {
        let entries_of =
            |family| self.range(family, b"", None).map(move |(key, record)| (family, key, record));
        ColumnFamily::ALL.into_iter().flat_map(entries_of)
    }

    /// How much memory it takes, about. A short record that had to move has left its room behind.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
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
    u32::try_from(number).expect("the log takes no longer record, and the memory has no more blocks")
}

/// How many of so many slots, which are some, stand before the last run.
const fn before_last_run(key_count: usize) -> usize {
    key_count & (key_count - 1)
}

fn prefix_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
}

fn compare<V>(records: &IndexMap<RawKey, V>, a: &SortKey, b: &SortKey) -> Ordering {
    a.prefix.cmp(&b.prefix).then_with(|| records.keys()[a.index].cmp(&records.keys()[b.index]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Many are alike as far as the prefix goes, and some end before it does.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (0..9_usize, vec(0..3_u8, 0..4)).prop_map(|(zeros, end)| [vec![0; zeros], end].concat())
    }

    /// Some have a block of their own, and the others fill several.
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
            let (mut active, mut unbuffered) = (ActiveMemtable::default(), Memtable::default());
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
            let (mut memtable, mut model) = (Memtable::default(), BTreeMap::new());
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
