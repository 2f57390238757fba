//! A storage engine that wraps another engine and injects a defect, for tests.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_node::storage::{
    AdmissionError, CloseError, ColumnFamily, Commit, Engine, EngineHealth, ReadError, RecordPage, WriteBatch,
};

/// A deliberate defect of a [`DefectiveEngine`]. The default methods behave correctly.
pub trait EngineDefect: Debug + Send + Sync {
    /// Returns the record to write under a raw key of [`ColumnFamily::Keys`] instead of `record`. `None`
    /// leaves the stored record unchanged.
    fn rewrite(&self, _inner: &dyn Engine, _raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        Some(record.clone())
    }

    /// Wraps the commit of a batch, which the inner engine has already received.
    fn commit(&self, _batch: &WriteBatch, commit: Commit) -> Commit {
        commit
    }

    /// Returns true if scans of the column family should return nothing.
    fn hides(&self, _family: ColumnFamily) -> bool {
        false
    }

    /// Returns the error with which admission control rejects batches. `None` lets the inner engine decide.
    fn rejection(&self) -> Option<AdmissionError> {
        None
    }

    /// Returns the health to report. `None` reports the health of the inner engine.
    fn health(&self) -> Option<EngineHealth> {
        None
    }
}

/// An engine with a defect. Give it to a node with [`SimCluster::start_with`](crate::SimCluster::start_with).
///
/// The wrapper is meant for in-memory engines: it does not pass on scrubbing, salvage or compaction. For
/// faults of the disk engine, see [`Disks`](crate::Disks).
#[derive(Debug)]
pub struct DefectiveEngine {
    /// The engine that stores the records.
    pub inner: Arc<dyn Engine>,
    /// The defect, which a test may keep a handle to and change while the node runs.
    pub defect: Arc<dyn EngineDefect>,
}

impl Engine for DefectiveEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.inner.get(family, key)
    }

    fn scan(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError> {
        if self.defect.hides(family) {
            Ok(RecordPage::new())
        } else {
            self.inner.scan(family, from, to, limit)
        }
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.defect.rejection().map_or_else(|| self.inner.admit(), Err)
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        let mut altered = WriteBatch::default();
        for (family, key, record) in batch.changes() {
            match record {
                Some(record) if family == ColumnFamily::Keys => {
                    if let Some(record) =
                        self.defect.rewrite(&*self.inner, &Bytes::copy_from_slice(key), record)
                    {
                        altered.put(family, key, record);
                    }
                }
                Some(record) => altered.put(family, key, record.clone()),
                None => altered.remove(family, key),
            }
        }
        self.defect.commit(&batch, self.inner.commit(altered))
    }

    fn health(&self) -> EngineHealth {
        self.defect.health().unwrap_or_else(|| self.inner.health())
    }

    fn close(&self) -> Result<(), CloseError> {
        self.inner.close()
    }
}
