//! Lookups and scans over the sorted runs of the tree.
//!
//! The library's iterator loads a block from every run at each seek, and skips any number of deletion markers within
//! one call. The scan here returns the markers, and loads a large record only when the caller asks for that record.

use std::sync::Arc;

use bytes::Bytes;
use itertools::Itertools as _;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{InternalValue, SeqNo, Slice};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::describe_error;
use super::handles::{FileHandle, FileOpener};
use super::outline::{Outline, Segment};
use crate::engine::KeyRange;
use crate::format;

/// Files whose key ranges do not overlap, in key order. A list of runs begins with the newest one.
pub(super) type Run = Vec<Arc<SsTable>>;

/// A record or a deletion marker. The key includes the number of its column family.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    /// The library's sequence number, by which compactions order the entries of one key.
    pub(super) seqno: SeqNo,
    pub(super) value: EntryValue,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum EntryValue {
    Deleted,
    Loaded(Bytes),
    /// A record that [`SsTable::load`] has yet to read.
    Large {
        bytes: usize,
    },
}

impl Entry {
    /// The length of the record, or `None` for a deletion marker.
    pub(super) const fn record_bytes(&self) -> Option<usize> {
        match &self.value {
            EntryValue::Deleted => None,
            EntryValue::Loaded(record) => Some(record.len()),
            EntryValue::Large { bytes } => Some(*bytes),
        }
    }
}

impl From<InternalValue> for Entry {
    fn from(stored: InternalValue) -> Self {
        let value =
            if stored.is_tombstone() { EntryValue::Deleted } else { EntryValue::Loaded(stored.value.into()) };
        Self { key: stored.key.user_key.into(), seqno: stored.key.seqno, value }
    }
}

/// One open file of the tree, with its outline.
pub(super) struct SsTable {
    pub(super) file: FileHandle,
    outline: RwLock<Option<Outline>>,
}

type Entries<'a> = Box<dyn Iterator<Item = lsm_tree::Result<Entry>> + 'a>;

impl SsTable {
    /// Opens the outline of `file`, if there is an intact one.
    pub(super) fn new(opener: &FileOpener, file: FileHandle) -> Arc<Self> {
        Arc::new(Self { outline: RwLock::new(Outline::open(opener, &file).ok()), file })
    }

    pub(super) fn has_outline(&self) -> bool {
        self.outline.read().is_some()
    }

    pub(super) fn write_outline(&self, opener: &FileOpener) -> lsm_tree::Result<()> {
        let outline = Outline::write(opener, &self.file)?;
        *self.outline.write() = Some(outline);
        Ok(())
    }

    /// Calls `read` with the outline. Returns `None` if there is none, or if `read` fails, which discards the outline.
    pub(super) fn read_outline<T>(&self, read: impl FnOnce(&Outline) -> lsm_tree::Result<T>) -> Option<T> {
        let result = read(self.outline.read().as_ref()?);
        if let Err(error) = &result {
            tracing::warn!(
                sstable = self.file.id(),
                error = describe_error(error),
                "cannot read the outline of an SSTable; no data is lost"
            );
            *self.outline.write() = None;
        }
        result.ok()
    }

    /// Returns the record of an entry of this file, or `None` for a deletion marker.
    pub(super) fn load(&self, entry: Entry) -> lsm_tree::Result<Option<Bytes>> {
        match entry.value {
            EntryValue::Deleted => Ok(None),
            EntryValue::Loaded(record) => Ok(Some(record)),
            EntryValue::Large { .. } => {
                let stored = self.file.get(&entry.key, SeqNo::MAX, BloomFilter::get_hash(&entry.key))?;
                Ok(Some(stored.ok_or(lsm_tree::Error::Unrecoverable)?.value.into()))
            }
        }
    }

    /// Returns the entries from the key `from` on.
    pub(super) fn entries(&self, from: Bytes) -> impl Iterator<Item = lsm_tree::Result<Entry>> {
        let mut next = Some(from);
        let segments = std::iter::from_fn(move || -> Option<Entries<'_>> {
            let from = next.take().filter(|from| **from <= *self.last_key())?;
            let stored = || self.file.range(Slice::from(from.clone())..).map_ok(Entry::from);
            let Some(Segment { last_key, entries, .. }) = self.segment_at(&from) else {
                return Some(Box::new(stored()));
            };
            next = Some(format::successor(&last_key));
            Some(match entries {
                Some(entries) => Box::new(entries.into_iter().filter(move |entry| entry.key >= from).map(Ok)),
                // A look at the next entry would load the next block, which may be large.
                None => Box::new(stored().take_while_inclusive(move |entry| {
                    entry.as_ref().is_ok_and(|entry| entry.key < last_key)
                })),
            })
        });
        segments.flatten()
    }

    fn may_contain(&self, key_hash: u64) -> lsm_tree::Result<bool> {
        self.file.pinned_filter_block.as_ref().map_or(Ok(true), |filter| filter.maybe_contains_hash(key_hash))
    }

    fn get(&self, key: &[u8], key_hash: u64) -> lsm_tree::Result<Option<Entry>> {
        if !self.may_contain(key_hash)? {
            return Ok(None);
        }
        match self.segment_at(key).and_then(|segment| segment.entries) {
            Some(entries) => Ok(entries.into_iter().find(|entry| entry.key == key)),
            None => Ok(self.file.get(key, SeqNo::MAX, key_hash)?.map(Entry::from)),
        }
    }

    /// Returns the first segment with a key from `key` on, if the file is known to have large records.
    fn segment_at(&self, key: &[u8]) -> Option<Segment> {
        self.read_outline(|outline| {
            if outline.has_large_records { outline.segments(key).next().transpose() } else { Ok(None) }
        })?
    }

    fn first_key(&self) -> &[u8] {
        self.file.metadata.key_range.min()
    }

    fn last_key(&self) -> &[u8] {
        self.file.metadata.key_range.max()
    }
}

/// Returns the newest entry of `key` in `runs`, and its file.
pub(super) fn lookup<'a>(runs: &'a [Run], key: &[u8]) -> lsm_tree::Result<Option<(Entry, &'a SsTable)>> {
    let key_hash = BloomFilter::get_hash(key);
    for table in files_around(runs, key) {
        if let Some(entry) = table.get(key, key_hash)? {
            return Ok(Some((entry, table)));
        }
    }
    Ok(None)
}

/// Returns false if a lookup of `key` would load no block.
pub(super) fn may_contain(runs: &[Run], key: &[u8]) -> bool {
    let key_hash = BloomFilter::get_hash(key);
    files_around(runs, key).any(|table| table.may_contain(key_hash).unwrap_or(true))
}

/// Returns the files whose key ranges contain `key`, beginning with the newest one.
fn files_around<'a>(runs: &'a [Run], key: &[u8]) -> impl Iterator<Item = &'a Arc<SsTable>> {
    runs.iter().filter_map(|run| files_from(run, key).first()).filter(move |table| table.first_key() <= key)
}

/// Returns the newest entry of each key in `keys`, and its file, in key order. The caller must stop at the first error.
pub(super) fn scan<'a>(
    runs: &'a [Run],
    keys: &'a KeyRange,
) -> impl Iterator<Item = lsm_tree::Result<(Entry, &'a SsTable)>> {
    let is_before_end = |key: &[u8]| keys.to.as_deref().is_none_or(|to| key < to);
    let of_each_run =
        runs.iter().enumerate().map(move |(age, run)| {
            let tables =
                files_from(run, &keys.from).iter().take_while(move |table| is_before_end(table.first_key()));
            let entries = tables.flat_map(move |table| {
                table.entries(keys.from.clone()).map_ok(move |entry| (entry, age, &**table))
            });
            // The merge moves its iterators after each entry, so they should be small.
            Box::new(entries.take_while(move |found| {
                found.as_ref().map_or(true, |(entry, ..)| is_before_end(&entry.key))
            }))
        });
    of_each_run
        .kmerge_by(|one, other| match (one, other) {
            (Ok((one, one_age, _)), Ok((other, other_age, _))) => one.key.cmp(&other.key).then(one_age.cmp(other_age)).is_lt(),
            // An error comes first, because the unread block may hide any later entry.
            (one, _) => one.is_err(),
        })
        .dedup_by(|newer, older| matches!((newer, older), (Ok((newer, ..)), Ok((older, ..))) if newer.key == older.key))
        .map_ok(|(entry, _, table)| (entry, table))
}

/// Returns the files of `run` that have a key from `key` on.
fn files_from<'a>(run: &'a Run, key: &[u8]) -> &'a [Arc<SsTable>] {
    &run[run.partition_point(|table| table.last_key() < key)..]
}
