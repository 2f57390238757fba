//! The write queue: the batches that are submitted but not yet durable, and the memtables.

use super::{FrozenMemtable, StallDetector, WriterStart};
use crate::engine::commit::CommitTracker;
use crate::engine::memtable::{ActiveMemtable, Memtable};
use crate::engine::wal::WalBuffer;
use crate::engine::{AdmissionError, ColumnFamily, Metadata, SyncObserver, WriteBatch};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::sync::{Arc, OnceLock};

/// The state that submitters and the writer thread share.
#[derive(Debug)]
pub(super) struct WriteQueue {
    pub(super) state: Mutex<QueueState>,
    pub(super) progress: Arc<CommitTracker>,
    /// Signalled when the thread ends.
    pub(super) end: Condvar,
    pub(super) sync_observer: OnceLock<SyncObserver>,
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    /// The batches that wait to be appended.
    batches: WalBuffer,
    /// The size in bytes of the batches that are being appended.
    in_flight_bytes: usize,
    /// True if a queued batch requests a sync.
    pub(super) sync_requested: bool,
    /// The WAL number of the last batch. Empty batches have no WAL number.
    pub(super) last_batch: u64,
    /// The active memtable.
    pub(super) memtable: ActiveMemtable,
    /// All metadata, for its second copy in the sync log.
    pub(super) metadata: Metadata,
    /// The immutable memtable that is being flushed.
    pub(super) flushing: Option<Arc<Memtable>>,
    /// The number of the last submitted batch, counting empty batches. `finished` is the number of the last
    /// durable one.
    pub(super) submitted: u64,
    pub(super) finished: u64,
    pub(super) stall_detector: StallDetector,
    pub(super) closing: bool,
    pub(super) ended: bool,
    pub(super) poisoned: Option<Arc<str>>,
    /// The error with which writes are rejected while the disk is full.
    pub(super) no_space: Option<AdmissionError>,
    /// True while the pending batches wait for disk space. The wait does not count as a stall.
    pub(super) awaits_space: bool,
    /// True if a flush was requested, regardless of the memtable's size.
    pub(super) flush_requested: bool,
}

/// The batches of one group commit.
#[derive(Debug)]
pub(super) struct CommitGroup {
    pub(super) batches: WalBuffer,
    pub(super) sync: bool,
    /// The number of the group's last batch.
    pub(super) submitted: u64,
    /// The memtable to flush to the SSTables afterwards, if one is due.
    pub(super) to_flush: Option<FrozenMemtable>,
}

impl WriteQueue {
    pub(super) fn new(WriterStart { memtable, metadata, last_batch }: WriterStart) -> Self {
        let state = QueueState {
            memtable: ActiveMemtable::new(memtable),
            metadata,
            last_batch,
            ..QueueState::default()
        };
        Self {
            state: Mutex::new(state),
            progress: Arc::default(),
            end: Condvar::new(),
            sync_observer: OnceLock::new(),
        }
    }

    /// Fails all pending and future commits. The commits up to batch `last_attempted` fail with `reason`.
    pub(super) fn poison(&self, last_attempted: u64, reason: Arc<str>) {
        let mut state = self.state.lock();
        state.poisoned.get_or_insert_with(|| Arc::clone(&reason));
        state.finished = state.submitted;
        drop(state);
        self.progress.fail(last_attempted, reason);
    }
}

impl QueueState {
    pub(super) fn check_open(&self) -> Result<(), AdmissionError> {
        if self.poisoned.is_some() {
            return Err(AdmissionError::Poisoned);
        }
        if self.closing { Err(AdmissionError::Closed) } else { Ok(()) }
    }

    /// True if a submitted batch is not yet durable.
    pub(super) const fn has_pending(&self) -> bool {
        self.submitted > self.finished
    }

    pub(super) const fn waiting_bytes(&self) -> usize {
        self.batches.len() + self.in_flight_bytes
    }

    /// Queues a batch and applies it to the memtable, so that reads see it from now on. Returns the batch's
    /// number.
    pub(super) fn submit(&mut self, batch: WriteBatch) -> u64 {
        self.submitted += 1;
        self.sync_requested |= batch.sync;
        if !batch.is_empty() {
            self.last_batch += 1;
            self.batches.append(self.last_batch, &batch);
            self.apply_to_metadata(&batch);
            self.memtable.apply(batch);
        }
        self.submitted
    }

    fn apply_to_metadata(&mut self, batch: &WriteBatch) {
        for (_, key, record) in batch.changes().filter(|(family, ..)| *family == ColumnFamily::Meta) {
            // Recovery relies on this: a metadata change that was acknowledged is in the sync log.
            self.sync_requested |= !batch.is_metadata_expendable;
            match record {
                Some(record) => self.metadata.insert(Bytes::copy_from_slice(key), record.clone()),
                None => self.metadata.remove(key),
            };
        }
    }

    /// Takes all queued batches, and leaves `spare` as the buffer for the next ones. Freezes the memtable if
    /// a flush is due.
    pub(super) fn take_group(
        &mut self,
        spare: WalBuffer,
        is_flush_due: impl FnOnce(usize) -> bool,
    ) -> CommitGroup {
        let batches = std::mem::replace(&mut self.batches, spare);
        self.in_flight_bytes = batches.len();
        let is_flush_due =
            self.flushing.is_none() && (self.flush_requested || is_flush_due(self.memtable.bytes()));
        let to_flush = is_flush_due.then(|| {
            self.flush_requested = false;
            let memtable = Arc::new(self.memtable.up_to_date().take());
            self.flushing = Some(Arc::clone(&memtable));
            FrozenMemtable { memtable, metadata: self.metadata.clone(), last_batch: self.last_batch }
        });
        CommitGroup {
            batches,
            sync: std::mem::take(&mut self.sync_requested),
            submitted: self.submitted,
            to_flush,
        }
    }

    pub(super) const fn finish(&mut self, submitted: u64) {
        self.in_flight_bytes = 0;
        self.finished = submitted;
    }

    #[cfg(test)]
    pub(super) const fn is_flushing(&self) -> bool {
        self.flush_requested || self.flushing.is_some()
    }
}
