//! Owns the last word on every key that was written since the tables were last added to: in memory, in order. Refuses to
//! forget any of it; whoever has written it elsewhere drops the whole.

use super::{Batch, Place, Table};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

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
    tables: [BTreeMap<Place, Option<Vec<u8>>>; Table::ALL.len()],
    bytes: usize,
}

impl Recent {
    pub(super) fn apply(&mut self, batch: Batch) {
        for change in batch.changes {
            self.set(change.table, change.key, change.record);
        }
    }

    /// Notes a record, or its removal.
    pub(super) fn set(&mut self, table: Table, key: Place, record: Option<Bytes>) {
        let kept = self.tables[table.index()].entry(key).or_insert_with_key(|key| {
            self.bytes += ENTRY_BYTES + key.len();
            None
        });
        self.bytes -= kept.as_ref().map_or(0, Vec::capacity);
        match (&mut *kept, record) {
            (Some(old), Some(new)) if fits(&new, old.capacity()) => new[..].clone_into(old),
            (_, new) => *kept = new.map(Vec::from),
        }
        self.bytes += kept.as_ref().map_or(0, Vec::capacity);
    }

    /// What is known of a key: `None` if nothing, `Some(None)` if that it was removed.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.tables[table.index()].get(key).map(|it| it.as_deref().map(Bytes::copy_from_slice))
    }

    /// What is known from `from` on and below `to`, which must not be lower.
    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Place, &'a Option<Vec<u8>>)> + use<'a> {
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        self.tables[table.index()].range::<[u8], _>((Bound::Included(from), upper))
    }

    /// All of it, by table and in the order of keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (Table, &Place, &Option<Vec<u8>>)> {
        Table::ALL.into_iter().flat_map(|table| {
            self.tables[table.index()].iter().map(move |(key, record)| (table, key, record))
        })
    }

    /// How much memory it takes, about.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.tables.iter().map(BTreeMap::len).sum()
    }
}
