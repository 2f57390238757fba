//! Owns the last word on every key that was written since the tables were last added to: in memory, in order. Refuses to
//! forget any of it; whoever has written it elsewhere drops the whole.

use super::{Batch, Place, Table};
use bytes::Bytes;
use indexmap::IndexMap;
use std::cmp::Ordering;

/// What an entry takes beside its bytes: its place in the map, and what the allocator adds.
const ENTRY_BYTES: usize = 128;

/// Whether bytes are to take the place of others that had so much room. Freeing that would hand the next allocation memory which has
/// long left the processor's cache.
pub(crate) fn fits(bytes: &[u8], room: usize) -> bool {
    (room / 3..=room).contains(&bytes.len())
}

/// Records, and removals of records that the tables may have.
#[derive(Debug, Default)]
pub(super) struct Recent {
    tables: [Changed; Table::ALL.len()],
    bytes: usize,
}

/// The keys of one table. They are found by their hash, and put in order many at a time: a search tree would wait for memory at
/// each of its levels, with every write.
#[derive(Debug, Default)]
struct Changed {
    records: IndexMap<Place, Option<Vec<u8>>>,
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
    pub(super) fn apply(&mut self, batch: Batch) {
        for change in batch.changes {
            self.set(change.table, change.key, change.record);
        }
    }

    /// Notes a record, or its removal.
    pub(super) fn set(&mut self, table: Table, key: Place, record: Option<Bytes>) {
        let Changed { records, runs } = &mut self.tables[table.index()];
        let entry = records.entry(key);
        let new = (entry.index() == runs.len()).then(|| {
            self.bytes += ENTRY_BYTES + entry.key().len();
            Slot { prefix: prefix_of(entry.key()), index: runs.len() }
        });
        let kept = entry.or_default();
        self.bytes -= kept.as_ref().map_or(0, Vec::capacity);
        match (&mut *kept, record) {
            (Some(old), Some(new)) if fits(&new, old.capacity()) => new[..].clone_into(old),
            (_, new) => *kept = new.map(Vec::from),
        }
        self.bytes += kept.as_ref().map_or(0, Vec::capacity);
        if let Some(slot) = new {
            runs.push(slot);
            // The stable sort finds the runs that there are, and merges them.
            let earlier = before_last_run(runs.len());
            runs[earlier..].sort_by(|a, b| compare(records, a, b));
        }
    }

    /// What is known of a key: `None` if nothing, `Some(None)` if that it was removed.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.tables[table.index()].records.get(key).map(|it| it.as_deref().map(Bytes::copy_from_slice))
    }

    /// What is known from `from` on and below `to`, which must not be lower.
    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Place, &'a Option<Vec<u8>>)> + use<'a> {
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
            records.get_index(runs.min_by(|a, b| compare(records, &a[0], &b[0]))?.split_off_first()?.index)
        })
    }

    /// All of it, by table and in the order of keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (Table, &Place, &Option<Vec<u8>>)> {
        let of = |table| self.range(table, b"", None).map(move |(key, record)| (table, key, record));
        Table::ALL.into_iter().flat_map(of)
    }

    /// How much memory it takes, about.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.tables.iter().map(|it| it.records.len()).sum()
    }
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

    proptest! {
        #[test]
        fn it_is_an_ordered_map(steps in vec((key(), any::<Option<Vec<u8>>>(), [key(), key()]), 0..150)) {
            let (mut recent, mut model) = (Recent::default(), BTreeMap::new());
            for (key, record, mut ends) in steps {
                recent.set(Table::Keys, key[..].into(), record.clone().map(Bytes::from));
                model.insert(Place::from(key), record);
                ends.sort();
                let within = model.range(Place::from(&ends[0][..])..Place::from(&ends[1][..]));
                prop_assert!(recent.range(Table::Keys, &ends[0], Some(&ends[1])).eq(within));
            }
            prop_assert!(recent.all().map(|(_, key, record)| (key, record)).eq(&model));
        }
    }
}
