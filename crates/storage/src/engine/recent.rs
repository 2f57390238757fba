//! Owns the last word on every key that was written since the tables were last added to: in memory, in order. Refuses to
//! forget any of it; whoever has written it elsewhere drops the whole.

use super::{Batch, Place, Table};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// What an entry takes beside its bytes: its place in the map, and what the allocator adds.
const ENTRY_BYTES: usize = 128;

/// Records, and removals of records that the tables may have.
#[derive(Debug, Default)]
pub(super) struct Recent {
    tables: [BTreeMap<Place, Option<Bytes>>; Table::ALL.len()],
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
        let (key_bytes, record_bytes) = (key.len(), record.as_ref().map_or(0, Bytes::len));
        let before = self.tables[table.index()].insert(key, record);
        let freed = before.as_ref().map(|before| before.as_ref().map_or(0, Bytes::len));
        self.bytes += record_bytes + if before.is_none() { ENTRY_BYTES + key_bytes } else { 0 };
        self.bytes -= freed.unwrap_or(0);
    }

    /// What is known of a key: `None` if nothing, `Some(None)` if that it was removed.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.tables[table.index()].get(key).cloned()
    }

    /// What is known from `from` on and below `to`, which must not be lower.
    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Place, &'a Option<Bytes>)> + use<'a> {
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        self.tables[table.index()].range::<[u8], _>((Bound::Included(from), upper))
    }

    /// All of it, by table and in the order of keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (Table, &Place, &Option<Bytes>)> {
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
