//! Finds the entries of one file that no read can return, and rewrites the file without them.
//!
//! An entry is garbage if a newer run has its key. A deletion marker is also garbage if no older run has a record that
//! the marker hides. Dropping garbage therefore changes the result of no read, whichever files are rewritten and
//! whenever the process ends. Only flushed entries count, because a power loss may take back the memtable.

use std::fs::{self, File};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use chinwag_safety::without_rule;
use lsm_tree::InternalValue;

use super::outline::Segment;
use super::runs::{Entry, Run, SsTable, lookup};
use super::{SsTables, internal_value};
use crate::engine::writer::Memtables;
use crate::engine::{ColumnFamily, files};

/// The file in the data directory to which an SSTable is rewritten.
pub(in crate::engine) const REWRITING: &str = "rewriting";
/// A record counts as removed if its successor is shorter by this factor, as the tombstone of a large value is.
const SHRUNK_FACTOR: usize = 8;

/// An estimate of the garbage in one file. All sizes are bytes on disk.
#[derive(Debug, Default)]
pub(in crate::engine) struct GarbageEstimate {
    pub(in crate::engine) file_bytes: u64,
    /// Deleted records, records that much shorter ones have replaced, and needless deletion markers.
    pub(in crate::engine) removed_bytes: u64,
    /// All other garbage.
    pub(in crate::engine) overwritten_bytes: u64,
    /// The records that will count as removed once the memtables are flushed.
    pub(in crate::engine) unflushed_bytes: u64,
    /// The most consecutive entries that are removed, all of which a scan must skip.
    pub(in crate::engine) longest_gap: u64,
    /// The number of keys that were looked up.
    pub(in crate::engine) samples: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryState {
    Live,
    Overwritten,
    Removed,
}

impl EntryState {
    /// Returns the state of an entry that a newer one has replaced. The length of a deletion marker is `None`.
    fn of_replaced(key: &[u8], record_bytes: Option<usize>, newer_bytes: Option<usize>) -> Self {
        let is_data = split_key(key).is_some_and(|(family, key)| !family.is_bookkeeping(key));
        let has_shrunk = newer_bytes <= record_bytes.map(|bytes| bytes / SHRUNK_FACTOR);
        if is_data && has_shrunk { Self::Removed } else { Self::Overwritten }
    }
}

/// One file, and the runs before and after its own.
struct FileInTree<'a> {
    newer: &'a [Run],
    table: &'a SsTable,
    older: &'a [Run],
}

impl<'a> FileInTree<'a> {
    fn find(runs: &'a [Run], id: u64) -> Option<Self> {
        runs.iter().enumerate().find_map(|(age, run)| {
            let table = run.iter().find(|table| table.file.id() == id)?;
            Some(Self { newer: &runs[..age], table, older: &runs[age + 1..] })
        })
    }

    fn state_of(&self, key: &[u8], record_bytes: Option<usize>) -> lsm_tree::Result<EntryState> {
        if let Some((newer, _)) = lookup(self.newer, key)? {
            return Ok(EntryState::of_replaced(key, record_bytes, newer.record_bytes()));
        }
        let is_live = record_bytes.is_some() || self.hides_record(key)?;
        Ok(if is_live { EntryState::Live } else { EntryState::of_replaced(key, None, None) })
    }

    fn hides_record(&self, key: &[u8]) -> lsm_tree::Result<bool> {
        without_rule!(KeepNeededMarkers, return Ok(false));
        Ok(lookup(self.older, key)?.is_some_and(|(older, _)| older.record_bytes().is_some()))
    }

    /// Returns the file's segments, of which the short ones are joined, or `None` if the file has no outline. A block
    /// tends to end with a long record, so the last keys are a sample in proportion to size.
    fn sample(&self) -> Option<Vec<Segment>> {
        let is_short = |sample: &mut Segment| sample.is_short(&self.table.file);
        self.table.read_outline(|outline| {
            let mut samples = Vec::new();
            for segment in outline.segments(b"") {
                let segment = segment?;
                let earlier = samples.pop_if(is_short).unwrap_or_default();
                samples.push(if earlier.disk_bytes > segment.disk_bytes {
                    earlier.extended_by(&segment)
                } else {
                    segment.extended_by(&earlier)
                });
            }
            Ok(samples)
        })
    }

    /// Returns the entries to keep. The library has no empty files, so the first key of a file that is all garbage
    /// remains as a deletion marker.
    fn kept_entries(&self) -> lsm_tree::Result<impl Iterator<Item = lsm_tree::Result<InternalValue>>> {
        let keep = |entry: Entry| {
            if self.state_of(&entry.key, entry.record_bytes())? != EntryState::Live {
                return Ok(None);
            }
            // The writer keeps some keys until the end, which must not keep their blocks in memory.
            Ok(Some(internal_value(entry.key.to_vec(), entry.seqno, self.table.load(entry)?)))
        };
        let entries = || self.table.entries(Bytes::new());
        let mut kept = entries().filter_map(move |entry| entry.and_then(keep).transpose()).peekable();
        let first = if kept.peek().is_none() { entries().next().transpose()? } else { None };
        Ok(kept.chain(first.map(|first| Ok(internal_value(first.key.to_vec(), first.seqno, None)))))
    }
}

impl SsTables {
    /// Returns the ids of the files, beginning with the newest run.
    pub(in crate::engine) fn file_ids(&self) -> Vec<u64> {
        self.runs().iter().flatten().map(|table| table.file.id()).collect()
    }

    /// Estimates the garbage in the file `id`. Returns `None` if the file is gone or has no outline yet.
    pub(in crate::engine) fn estimate_garbage(
        &self,
        id: u64,
        memtables: &Memtables,
    ) -> lsm_tree::Result<Option<GarbageEstimate>> {
        let _shared = self.maintenance.read();
        let runs = self.runs();
        let Some(file) = FileInTree::find(&runs, id) else { return Ok(None) };
        let Some(samples) = file.sample() else { return Ok(None) };
        let mut estimate = GarbageEstimate::default();
        if let [Segment { entry_count: 1, last_record_bytes: None, .. }] = samples[..] {
            return Ok(Some(estimate));
        }
        let mut gap = 0;
        for Segment { last_key: key, last_record_bytes, disk_bytes, entry_count, .. } in samples {
            let state_after_flush = || {
                let (family, key_in_family) = split_key(&key)?;
                let newer = memtables.get(family, key_in_family).ok()??;
                Some(EntryState::of_replaced(&key, last_record_bytes, newer.as_ref().map(Bytes::len)))
            };
            let state = file.state_of(&key, last_record_bytes)?;
            match state {
                EntryState::Removed => estimate.removed_bytes += disk_bytes,
                _ if state_after_flush() == Some(EntryState::Removed) => {
                    estimate.unflushed_bytes += disk_bytes
                }
                EntryState::Overwritten => estimate.overwritten_bytes += disk_bytes,
                EntryState::Live => {}
            }
            gap = if state == EntryState::Removed { gap + entry_count } else { 0 };
            estimate.longest_gap = estimate.longest_gap.max(gap);
            estimate.file_bytes += disk_bytes;
            estimate.samples += 1;
        }
        Ok(Some(estimate))
    }

    /// Reads the file `id`, and returns its size in bytes if it has a client's value that a newer entry has replaced.
    pub(in crate::engine) fn size_if_any_dead_value(&self, id: u64) -> lsm_tree::Result<Option<u64>> {
        let _shared = self.maintenance.read();
        let runs = self.runs();
        let Some(file) = FileInTree::find(&runs, id) else { return Ok(None) };
        for entry in file.table.entries(Bytes::new()) {
            let entry = entry?;
            let is_value = entry.record_bytes().is_some()
                && split_key(&entry.key).is_some_and(|(family, _)| family.has_values());
            if is_value && lookup(file.newer, &entry.key)?.is_some() {
                return Ok(Some(file.table.file.path.metadata()?.len()));
            }
        }
        Ok(None)
    }

    /// Replaces the file `id` with a copy that has no garbage. The copy has the same id and the same place in the tree,
    /// so the manifest does not change. Must not run at the same time as a compaction.
    pub(in crate::engine) fn drop_garbage(&self, id: u64) -> lsm_tree::Result<()> {
        if self.current.read().unreadable.is_some() {
            self.reopen_if_outdated()?;
        }
        self.rewrite(id).inspect_err(|_| drop(fs::remove_file(self.opener.root.join(REWRITING))))
    }

    fn rewrite(&self, id: u64) -> lsm_tree::Result<()> {
        let _shared = self.maintenance.read();
        let runs = self.runs();
        let summary = self.inventory.lock().file_from(id).filter(|summary| summary.id == id);
        let (Some(old), Some(summary)) = (FileInTree::find(&runs, id), summary) else { return Ok(()) };
        let copy = self.opener.root.join(REWRITING);
        let summary = summary.rewrite(&copy, old.kept_entries()?)?;
        let path = &*old.table.file.path;
        // The file system frees the old blocks when this descriptor is closed, and so not while reads wait.
        let old_file = File::open(path)?;
        let [old_bytes, new_bytes] = [old_file.metadata()?.len(), copy.metadata()?.len()];

        let mut inventory = self.inventory.lock();
        inventory.announce_rewrite(&summary)?;
        let mut current = self.current.write();
        fs::rename(&copy, path)?;
        inventory.set_summary(summary);
        current.replace_file(
            id,
            self.opener
                .open_sstable(path.clone(), old.table.file.checksum())
                .map(|file| SsTable::new(&self.opener, file)),
        )?;
        drop(current);
        self.bytes.store((self.bytes() + new_bytes).saturating_sub(old_bytes), Relaxed);
        self.compactions.fetch_add(1, Relaxed);
        // A later rewrite may drop the deletion markers of the records that this one has dropped.
        path.parent().map_or(Ok(()), files::sync_directory)?;
        inventory.store_catalog()?;
        drop(inventory);
        self.outline_new_files(|new| new == id);
        Ok(())
    }
}

/// Splits a key of the tree into its column family and the key within that family.
fn split_key(key: &[u8]) -> Option<(ColumnFamily, &[u8])> {
    let (&number, key) = key.split_first()?;
    Some((*ColumnFamily::ALL.get(usize::from(number))?, key))
}
