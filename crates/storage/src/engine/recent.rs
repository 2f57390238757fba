//! Owns the last word on every key that was written since the tables were last added to: in memory, in order. Refuses to
//! forget any of it; whoever has written it elsewhere drops the whole.

use super::{Batch, Change, Place, Table};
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
const GATHERED_BYTES_MAX: usize = 16 << 10;

/// What was written lately, while more is. Changes are entered many at a time, or when somebody reads: one by one each would wait for
/// memory three times, as keys are written all over.
#[derive(Debug, Default)]
pub(super) struct Growing {
    entered: Recent,
    gathered: Vec<Change>,
    gathered_bytes: usize,
}

impl Growing {
    pub(super) fn new(entered: Recent) -> Self {
        Self { entered, ..Self::default() }
    }

    pub(super) fn apply(&mut self, batch: Batch) {
        for change in batch.changes {
            self.gathered_bytes +=
                ENTRY_BYTES + change.key.len() + change.record.as_ref().map_or(0, Bytes::len);
            self.gathered.push(change);
        }
        if self.gathered_bytes > GATHERED_BYTES_MAX {
            self.entered();
        }
    }

    /// All that was applied.
    pub(super) fn entered(&mut self) -> &mut Recent {
        self.entered.prefetch(&self.gathered);
        for Change { table, key, record } in self.gathered.drain(..) {
            self.entered.set(table, key, record);
        }
        self.gathered_bytes = 0;
        &mut self.entered
    }

    /// How much memory it takes, about.
    pub(super) const fn bytes(&self) -> usize {
        self.entered.bytes() + self.gathered_bytes
    }
}

/// Records, and removals of records that the tables may have.
#[derive(Debug, Default)]
pub(super) struct Recent {
    tables: [Changed; Table::ALL.len()],
    blocks: Blocks,
    bytes: usize,
}

/// The bytes of records.
#[derive(Debug, Default)]
struct Blocks {
    /// One behind the other. They are freed all at once, and by another thread: one by one they would leave holes all over the heap of the
    /// thread that writes.
    short: Vec<Vec<u8>>,
    /// Each by itself, shared with the log and the tables.
    long: Vec<Bytes>,
}

/// Where a record is in the blocks.
#[derive(Debug, Clone, Copy)]
struct Span {
    block: u32,
    start: u32,
    len: u32,
    /// How long it may become there.
    room: u32,
}

impl Span {
    const fn has_own_block(self) -> bool {
        self.room as usize > SHORT_BYTES_MAX
    }
}

/// The keys of one table. They are found by their hash, and put in order many at a time: a search tree would wait for memory at
/// each of its levels, with every write.
#[derive(Debug, Default)]
struct Changed {
    records: IndexMap<Place, Option<Span>>,
    /// All of them in sorted runs, one for each bit of their number: of 13 keys there are runs of 8, 4 and 1.
    runs: Vec<Slot>,
}

/// Names one of the `records`.
#[derive(Debug, Clone, Copy)]
struct Slot {
    /// How its key begins, which decides most comparisons.
    prefix: u64,
    index: usize,
}

impl Recent {
    /// Has the processor fetch what these changes will overwrite.
    fn prefetch(&self, changes: &[Change]) {
        let records = |change: &Change| &self.tables[change.table.index()].records;
        let hashes: SmallVec<[u64; 64]> =
            changes.iter().map(|it| records(it).hasher().hash_one(&it.key)).collect();
        // Keys are not compared: a wrong guess does no harm.
        let held = changes.iter().zip(hashes).filter_map(|(change, hash)| {
            *records(change).raw_entry_v1().from_hash(hash, |key| key.len() == change.key.len())?.1
        });
        prefetch(held.filter(|it| !it.has_own_block()).map(|it| self.blocks.short(it)));
    }

    /// Notes a record, or its removal.
    pub(super) fn set(&mut self, table: Table, key: Place, record: Option<Bytes>) {
        let Changed { records, runs } = &mut self.tables[table.index()];
        let entry = records.entry(key);
        let new = (entry.index() == runs.len()).then(|| {
            self.bytes += ENTRY_BYTES + entry.key().len();
            Slot { prefix: prefix_of(entry.key()), index: runs.len() }
        });
        match (entry.or_default(), record) {
            (Some(old), Some(new)) if !old.has_own_block() && fits(&new, old.room as usize) => {
                self.blocks.overwrite(old, &new);
            }
            (kept, new) => {
                if let Some(old) = kept.filter(|it| it.has_own_block()) {
                    self.blocks.long[old.block as usize] = Bytes::new();
                    self.bytes -= old.room as usize - size_of::<Bytes>();
                }
                self.bytes += new.as_ref().map_or(0, Bytes::len);
                *kept = new.map(|it| self.blocks.add(it));
            }
        }
        if let Some(slot) = new {
            runs.push(slot);
            // The stable sort finds the runs that there are, and merges them.
            let earlier = before_last_run(runs.len());
            runs[earlier..].sort_by(|a, b| compare(records, a, b));
        }
    }

    /// What is known of a key: `None` if nothing, `Some(None)` if that it was removed.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        let known = self.tables[table.index()].records.get(key)?;
        Some(known.map(|it| self.blocks.bytes(it)))
    }

    /// What is known from `from` on and below `to`, which must not be lower.
    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Place, Option<Bytes>)> + use<'a> {
        let Changed { records, runs } = &self.tables[table.index()];
        let (mut rest, mut within) = (&runs[..], Vec::new());
        while !rest.is_empty() {
            let (earlier, run) = rest.split_at(before_last_run(rest.len()));
            let below = |key: &[u8]| run.partition_point(|it| records.keys()[it.index][..] < *key);
            within.push(&run[below(from)..to.map_or(run.len(), below)]);
            rest = earlier;
        }
        std::iter::from_fn(move || {
            let runs = within.iter_mut().filter(|it| !it.is_empty());
            let first = runs.min_by(|a, b| compare(records, &a[0], &b[0]))?.split_off_first()?;
            records.get_index(first.index).map(|(key, known)| (key, known.map(|it| self.blocks.bytes(it))))
        })
    }

    /// All of it, by table and in the order of keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (Table, &Place, Option<Bytes>)> {
        let of = |table| self.range(table, b"", None).map(move |(key, record)| (table, key, record));
        Table::ALL.into_iter().flat_map(of)
    }

    /// How much memory it takes, about. A short record that had to move has left its room behind.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.tables.iter().map(|it| it.records.len()).sum()
    }
}

impl Blocks {
    fn add(&mut self, record: Bytes) -> Span {
        let len = record.len();
        let (block, start) = if len > SHORT_BYTES_MAX {
            self.long.push(record);
            (self.long.len() - 1, 0)
        } else {
            if self.short.last().is_none_or(|it| it.capacity() - it.len() < len) {
                self.short.push(Vec::with_capacity(BLOCK_BYTES));
            }
            let block = self.short.len() - 1;
            self.short[block].extend_from_slice(&record);
            (block, self.short[block].len() - len)
        };
        let [block, start, len] = [block, start, len].map(narrow);
        Span { block, start, len, room: len }
    }

    fn overwrite(&mut self, span: &mut Span, record: &[u8]) {
        self.short[span.block as usize][span.start as usize..][..record.len()].copy_from_slice(record);
        span.len = narrow(record.len());
    }

    fn short(&self, Span { block, start, len, .. }: Span) -> &[u8] {
        &self.short[block as usize][start as usize..][..len as usize]
    }

    fn bytes(&self, span: Span) -> Bytes {
        match span.has_own_block() {
            true => self.long[span.block as usize].clone(),
            false => Bytes::copy_from_slice(self.short(span)),
        }
    }
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("the log takes no longer record, and the memory has no more blocks")
}

/// How many of so many slots, which are some, stand before the last run.
const fn before_last_run(slots: usize) -> usize {
    slots & (slots - 1)
}

fn prefix_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
}

fn compare<V>(records: &IndexMap<Place, V>, a: &Slot, b: &Slot) -> Ordering {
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
    fn a_long_record_leaves_nothing_behind_and_takes_no_other_along() {
        let mut recent = Recent::default();
        for length in 100_000..100_100 {
            let mut long = Vec::with_capacity(2 * length);
            long.resize(length, 7);
            recent.set(Table::Keys, b"long"[..].into(), Some(long.into()));
            if length == 100_000 {
                recent.set(Table::Keys, b"short"[..].into(), Some("record".into()));
            }
        }
        assert!((100_000..110_000).contains(&recent.bytes()), "{}", recent.bytes());
        recent.set(Table::Keys, b"long"[..].into(), None);
        assert!(recent.bytes() < 10_000, "{}", recent.bytes());
        assert_eq!(recent.blocks.short.iter().map(Vec::capacity).sum::<usize>(), BLOCK_BYTES);
        assert!(recent.blocks.long.iter().all(Bytes::is_empty));
        assert_eq!(recent.get(Table::Keys, b"short"), Some(Some("record".into())));
    }

    proptest! {
        #[test]
        fn what_is_gathered_is_little_and_counted_and_read_like_the_rest(steps in vec((key(), record()), 0..150)) {
            let (mut growing, mut at_once) = (Growing::default(), Recent::default());
            for (key, record) in steps {
                let mut batch = Batch::default();
                match record.clone() {
                    Some(record) => batch.put(Table::Keys, &key, record),
                    None => batch.remove(Table::Keys, &key),
                }
                growing.apply(batch);
                at_once.set(Table::Keys, key.into(), record.map(Bytes::from));
                prop_assert!(growing.gathered_bytes <= GATHERED_BYTES_MAX);
                prop_assert!(growing.bytes() >= at_once.bytes());
            }
            prop_assert!(growing.entered().all().eq(at_once.all()));
            prop_assert_eq!(growing.bytes(), at_once.bytes());
        }

        #[test]
        fn it_is_an_ordered_map(steps in vec((key(), record(), [key(), key()]), 0..150)) {
            let (mut recent, mut model) = (Recent::default(), BTreeMap::new());
            for (key, record, mut ends) in steps {
                let record = record.map(Bytes::from);
                recent.set(Table::Keys, key[..].into(), record.clone());
                model.insert(Place::from(key), record);
                ends.sort();
                let within = model.range(Place::from(&ends[0][..])..Place::from(&ends[1][..]));
                let within = within.map(|(key, record)| (key, record.clone()));
                prop_assert!(recent.range(Table::Keys, &ends[0], Some(&ends[1])).eq(within));
            }
            let all = model.iter().map(|(key, record)| (Table::Keys, key, record.clone()));
            prop_assert!(recent.all().eq(all));
        }
    }
}
