//! The inputs of one run on an external store.

use std::fmt::Display;
use std::path::PathBuf;
use std::slice;

use chinwag_client::MaxStaleness;
use chinwag_fuzz_net::FaultTable;
use chinwag_history::history::ConsistencyLevel;
use tokio_util::sync::CancellationToken;

use crate::error::ExternalStoreError;

/// The resources that the caller provides for one run on an external store.
#[derive(Debug, Clone)]
pub struct StoreContext {
    /// The parent of the data directories of the servers that the run starts.
    pub directory: PathBuf,
    /// A name of lowercase letters, digits and `_` that no other run uses, for the run's table or keys.
    pub namespace: String,
    /// Ends the run early. Unlike dropping the run's future, canceling this token deletes the run's data.
    pub interrupt: CancellationToken,
    /// Receives a message if the run's data could not be deleted from a running store.
    pub on_warning: fn(&str),
}

impl StoreContext {
    /// Runs `work`, unless the run is interrupted first.
    pub(crate) async fn interruptible<T>(
        &self,
        work: impl Future<Output = Result<T, ExternalStoreError>>,
    ) -> Result<T, ExternalStoreError> {
        let result = self.interrupt.run_until_cancelled(work).await;
        result.ok_or(ExternalStoreError::Interrupted)?
    }

    /// Tells the user that the run's data was not deleted, because of `error`.
    pub(crate) fn warn_of_remaining_data(&self, error: &impl Display) {
        (self.on_warning)(&format!(
            "the store may still hold data whose name contains `{}`: {error}",
            self.namespace
        ));
    }

    /// Returns the prefix of the run's keys, for a store without tables.
    pub(super) fn key_prefix(&self) -> String {
        format!("chinwag:{}:", self.namespace)
    }
}

/// Everything that a driver needs to start or open its store.
#[derive(Debug)]
pub(super) struct StorePlan {
    /// The names of the nodes.
    pub(super) names: Vec<String>,
    pub(super) levels: RunLevels,
    /// The faults of the links between local servers.
    pub(super) table: FaultTable,
    pub(super) context: StoreContext,
}

/// The consistency levels of one run.
#[derive(Debug, Clone)]
pub(super) struct RunLevels {
    /// At least one level.
    pub(super) reads: Vec<ConsistencyLevel>,
    /// `None` if writes use the levels of reads.
    pub(super) write: Option<ConsistencyLevel>,
    /// Whether only primaries count towards the levels. Only chinwag supports this.
    pub(super) is_strict: bool,
    /// The maximum staleness of reads. Only chinwag supports this.
    pub(super) max_staleness: MaxStaleness,
}

impl RunLevels {
    /// Returns the levels of writes.
    pub(super) fn writes(&self) -> &[ConsistencyLevel] {
        self.write.as_ref().map_or(&self.reads, slice::from_ref)
    }
}
