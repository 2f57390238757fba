//! Owns what was submitted and is not finished, and what was written lately. Refuses to write.

use super::{Frozen, Start, Watch};
use crate::engine::commit::Progress;
use crate::engine::log::Batches;
use crate::engine::recent::{Growing, Recent};
use crate::engine::{Batch, Metadata, Refusal, Table};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;

/// What submitters and the writing thread share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) progress: Arc<Progress>,
    /// Signalled when the thread ends.
    pub(super) end: Condvar,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Batches that nobody writes yet.
    batches: Batches,
    /// Bytes of those that are being written.
    writing: usize,
    /// True if one of them is to survive a loss of power.
    pub(super) sync_asked: bool,
    /// The number of the last batch that changes anything.
    last: u64,
    /// What was written since the tables were last handed anything.
    pub(super) recent: Growing,
    /// All metadata, for its second copy in the sync log.
    pub(super) metadata: Metadata,
    /// What they were handed and do not have yet.
    pub(super) handed_over: Option<Arc<Recent>>,
    /// Numbers of the last batches that were submitted and that are durable, empty ones included.
    pub(super) submitted: u64,
    pub(super) finished: u64,
    pub(super) watch: Watch,
    pub(super) closing: bool,
    pub(super) ended: bool,
    pub(super) poisoned: Option<Arc<str>>,
    /// What nothing more is admitted with while the disk is full.
    pub(super) no_space: Option<Refusal>,
    /// The tables are to be handed what there is, however little.
    pub(super) flush_asked: bool,
}

/// Batches that are written together.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) batches: Batches,
    pub(super) sync: bool,
    /// The number of the last.
    pub(super) submitted: u64,
    /// The memtable to flush to the SSTables afterwards, if one is due.
    pub(super) for_tables: Option<Frozen>,
}

impl Shared {
    pub(super) fn new(Start { recent, metadata, last }: Start) -> Self {
        let state = State { recent: Growing::new(recent), metadata, last, ..State::default() };
        Self { state: Mutex::new(state), progress: Arc::default(), end: Condvar::new() }
    }

    /// Ends all service: whatever waits is refused, and so is whatever comes. Those up to `tried` are told the reason.
    pub(super) fn poison(&self, tried: u64, reason: Arc<str>) {
        let mut state = self.state.lock();
        state.poisoned.get_or_insert_with(|| Arc::clone(&reason));
        state.finished = state.submitted;
        drop(state);
        self.progress.fail(tried, reason);
    }
}

impl State {
    pub(super) fn refuse_if_over(&self) -> Result<(), Refusal> {
        if self.poisoned.is_some() {
            return Err(Refusal::Poisoned);
        }
        if self.closing { Err(Refusal::Closed) } else { Ok(()) }
    }

    /// Whether anything is not finished.
    pub(super) const fn waits(&self) -> bool {
        self.submitted > self.finished
    }

    pub(super) const fn waiting_bytes(&self) -> usize {
        self.batches.len() + self.writing
    }

    /// Takes a batch; reads see it from now on. Returns its number.
    pub(super) fn submit(&mut self, batch: Batch) -> u64 {
        self.submitted += 1;
        self.sync_asked |= batch.sync;
        if !batch.is_empty() {
            self.last += 1;
            self.batches.append(self.last, &batch);
            self.apply_to_metadata(&batch);
            self.recent.apply(batch);
        }
        self.submitted
    }

    fn apply_to_metadata(&mut self, batch: &Batch) {
        for (_, key, record) in batch.changes().filter(|(table, ..)| *table == Table::Meta) {
            // Recovery relies on this: a metadata change that was acknowledged is in the sync log.
            self.sync_asked = true;
            match record {
                Some(record) => self.metadata.insert(Bytes::copy_from_slice(key), record.clone()),
                None => self.metadata.remove(key),
            };
        }
    }

    /// Takes all that waits, leaving `spare` to gather more in. If the tables are due, what was written so far is theirs.
    pub(super) fn take_group(&mut self, spare: Batches, is_due: impl FnOnce(usize) -> bool) -> Group {
        let batches = std::mem::replace(&mut self.batches, spare);
        self.writing = batches.len();
        let is_due = self.handed_over.is_none() && (self.flush_asked || is_due(self.recent.bytes()));
        let for_tables = is_due.then(|| {
            self.flush_asked = false;
            let recent = Arc::new(std::mem::take(self.recent.entered()));
            self.handed_over = Some(Arc::clone(&recent));
            Frozen { recent, metadata: self.metadata.clone(), last: self.last }
        });
        Group { batches, sync: std::mem::take(&mut self.sync_asked), submitted: self.submitted, for_tables }
    }

    pub(super) const fn finish(&mut self, submitted: u64) {
        self.writing = 0;
        self.finished = submitted;
    }

    #[cfg(test)]
    pub(super) const fn is_flushing(&self) -> bool {
        self.flush_asked || self.handed_over.is_some()
    }
}
