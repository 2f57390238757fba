//! The inputs of one run on an external store.

use std::path::PathBuf;
use std::slice;

use chinwag_fuzz_net::FaultTable;
use chinwag_history::history::ConsistencyLevel;
use tokio_util::sync::CancellationToken;

use crate::experiment::error::ExperimentError;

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
    pub(super) async fn interruptible<T, E: Into<ExperimentError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ExperimentError> {
        let result = self.interrupt.run_until_cancelled(work).await;
        result.ok_or(ExperimentError::Interrupted)?.map_err(Into::into)
    }
}

/// Everything that a driver needs to start or open its store.
#[derive(Debug)]
pub(in crate::experiment) struct StorePlan {
    /// The names of the nodes.
    pub(in crate::experiment) names: Vec<String>,
    pub(in crate::experiment) levels: RunLevels,
    /// The faults of the links between local servers.
    pub(in crate::experiment) table: FaultTable,
    pub(in crate::experiment) context: StoreContext,
}

/// The consistency levels of one run.
#[derive(Debug, Clone)]
pub(in crate::experiment) struct RunLevels {
    /// At least one level.
    pub(in crate::experiment) reads: Vec<ConsistencyLevel>,
    /// `None` if writes use the levels of reads.
    pub(in crate::experiment) write: Option<ConsistencyLevel>,
}

impl RunLevels {
    /// Returns the levels of writes.
    pub(in crate::experiment) fn writes(&self) -> &[ConsistencyLevel] {
        self.write.as_ref().map_or(&self.reads, slice::from_ref)
    }
}
