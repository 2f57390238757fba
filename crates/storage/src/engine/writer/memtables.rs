//! Reads of the active memtable and of the one that is being flushed.

use std::sync::Arc;

use bytes::Bytes;
use itertools::{EitherOrBoth, Itertools as _};

use super::queue::WriteQueue;
use crate::engine::scan::PageBudget;
use crate::engine::{AdmissionError, ColumnFamily, ScanLimit};

/// A handle to the memtables of a writer.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Memtables(pub(super) Arc<WriteQueue>);

/// The memtable entries of one column family, in key order: a record, or `None` for a deletion.
#[derive(Default)]
pub(in crate::engine) struct MemtablePage {
    pub(in crate::engine) changes: Vec<(Bytes, Option<Bytes>)>,
    /// The key of the next entry, if there is one.
    pub(in crate::engine) next: Option<Bytes>,
}

impl Memtables {
    /// Looks up a key. Returns `None` if neither memtable has an entry, and `Some(None)` if the key was deleted.
    pub(in crate::engine) fn get(
        &self,
        family: ColumnFamily,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, AdmissionError> {
        let state = &mut *self.0.state.lock();
        state.check_open()?;
        let flushing = || state.flushing.as_ref().and_then(|memtable| memtable.get(family, key));
        Ok(state.memtable.up_to_date().get(family, key).or_else(flushing))
    }

    /// Returns the entries for one page, from `from` (inclusive) to `to` (exclusive). `to` must not be below `from`.
    pub(in crate::engine) fn range(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<MemtablePage, AdmissionError> {
        let state = &mut *self.0.state.lock();
        state.check_open()?;
        let newer = state.memtable.up_to_date().range(family, from, to);
        let older = state.flushing.iter().flat_map(|memtable| memtable.range(family, from, to));
        let mut budget = PageBudget::new(limit);
        let mut page = MemtablePage::default();
        for (key, record) in
            newer.merge_join_by(older, |(a, _), (b, _)| a.cmp(b)).map(EitherOrBoth::into_left)
        {
            let key = Bytes::copy_from_slice(key);
            if !budget.admit(record.as_ref().map(Bytes::len)) {
                page.next = Some(key);
                break;
            }
            page.changes.push((key, record));
        }
        Ok(page)
    }

    /// The number of keys in the active memtable.
    pub(in crate::engine) fn len(&self) -> usize {
        self.0.state.lock().memtable.up_to_date().len()
    }

    /// The approximate memory use of the active memtable, in bytes.
    pub(in crate::engine) fn bytes(&self) -> usize {
        self.0.state.lock().memtable.bytes()
    }

    /// The number of deletion markers in the active memtable that a listing may have to skip.
    pub(in crate::engine) fn unlisted_keys(&self) -> usize {
        self.0.state.lock().memtable.up_to_date().unlisted_keys()
    }

    /// The number of the last batch that has changed a record.
    pub(in crate::engine) fn last_batch(&self) -> u64 {
        self.0.state.lock().last_batch
    }

    /// Requests a flush of the active memtable, unless the previous flush is still running.
    pub(in crate::engine) fn request_flush(&self) {
        let mut state = self.0.state.lock();
        state.flush_requested |= state.flushing.is_none();
        self.0.progress.wake_writer_thread();
    }

    /// Requests a flush of the active memtable, which follows any flush that is running.
    pub(in crate::engine) fn request_further_flush(&self) {
        self.0.state.lock().flush_requested = true;
        self.0.progress.wake_writer_thread();
    }
}
