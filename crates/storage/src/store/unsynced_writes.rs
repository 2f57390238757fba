//! The detection of a stop that may have lost unsynced writes.
//!
//! A power loss can drop the end of the log without a trace, and a volume can lose its cache without a reboot. The store
//! therefore looks for proof of the opposite: a record that names the last generation, and says that all of its acknowledged
//! writes were synced. With `fsync`, a generation stores that record when it begins, and otherwise at its clean shutdown.
//! Because the record names its generation, it says nothing about a later run of a release that does not know it.
//!
//! Without the proof, the replica clocks are still true, because batches become durable in order. So are the votes, which are
//! always synced. Only the claim to have every acknowledged write is withdrawn.

use chinwag_safety::without_rule;

use super::replica::StoreState;
use super::{Store, metadata};
use crate::engine::{Commit, Durability, Engine, ReadError, WriteBatch};

/// The name of the metadata record that holds the last generation whose acknowledged writes were all synced.
const METADATA_NAME: &str = "own/synced-generation";

impl Store {
    /// Returns a commit that resolves when all earlier writes to this store survive a power loss, whatever the durability.
    pub fn sync(&self) -> Commit {
        if self.syncs_every_write() {
            self.barrier()
        } else {
            self.engine.commit(WriteBatch::default().synced())
        }
    }

    /// True if no power loss can take an acknowledged write from this store.
    #[must_use]
    pub fn syncs_every_write(&self) -> bool {
        syncs_every_write(&*self.engine)
    }

    /// Records that this generation has synced its writes. No write may be acknowledged afterwards.
    pub(super) fn close_unsynced_writes(&self) {
        if !self.syncs_every_write() && self.admit_metadata().is_ok() {
            let mut batch = WriteBatch::default().synced();
            metadata::put_encoded(&mut batch, METADATA_NAME, &self.identity().generation);
            drop(self.engine.commit(batch));
        }
    }
}

impl StoreState {
    /// Makes all replica groups incomplete if `previous_generation`, which is 0 for a new store, may have lost acknowledged writes.
    /// `batch` must begin the new generation.
    pub(super) fn open_unsynced_writes(
        &mut self,
        previous_generation: u64,
        batch: &mut WriteBatch,
    ) -> Result<(), ReadError> {
        if syncs_every_write(&*self.engine) {
            metadata::put_encoded(batch, METADATA_NAME, &self.identity.generation);
        }
        // The sizes show a clean shutdown of release 0.5, which lacks the record.
        let was_synced = previous_generation == 0
            || self.decoded_metadata(METADATA_NAME)? == Some(previous_generation)
            || self.has_final_sizes_of(previous_generation)?;
        without_rule!(DoubtUnsyncedWrites, let was_synced = true);
        if !was_synced {
            tracing::warn!(
                "the last run may have lost writes that it had not synced; this node will check the other replicas \
                 for missing writes"
            );
            self.withdraw_synced_epochs();
            // A watcher may have read a value that no replica has any more.
            self.change_logs.record_gap();
        }
        Ok(())
    }
}

fn syncs_every_write(engine: &dyn Engine) -> bool {
    engine.durability().is_none_or(|durability| durability == Durability::Fsync)
}
