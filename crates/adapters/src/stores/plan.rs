//! The inputs of one run on an external store.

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
    pub(super) async fn interruptible<T>(
        &self,
        work: impl Future<Output = Result<T, ExternalStoreError>>,
    ) -> Result<T, ExternalStoreError> {
        let result = self.interrupt.run_until_cancelled(work).await;
        result.ok_or(ExternalStoreError::Interrupted)?
    }
}

/// Everything that a driver needs to start or open its store.
#[derive(Debug)]
pub(crate) struct StorePlan {
    /// The names of the nodes.
    pub(crate) names: Vec<String>,
    pub(crate) levels: RunLevels,
    /// The faults of the links between local servers.
    pub(crate) table: FaultTable,
    pub(crate) context: StoreContext,
}

/// The consistency levels of one run.
#[derive(Debug, Clone)]
pub(crate) struct RunLevels {
    /// At least one level.
    pub(crate) reads: Vec<ConsistencyLevel>,
    /// `None` if writes use the levels of reads.
    pub(crate) write: Option<ConsistencyLevel>,
    /// Whether only primaries count towards the levels. Only chinwag supports this.
    pub(crate) is_strict: bool,
    /// The maximum staleness of reads. Only chinwag supports this.
    pub(crate) max_staleness: MaxStaleness,
}

impl RunLevels {
    /// Returns the levels of writes.
    pub(crate) fn writes(&self) -> &[ConsistencyLevel] {
        self.write.as_ref().map_or(&self.reads, slice::from_ref)
    }
}
