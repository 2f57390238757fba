//! The errors that end an experiment early.

use std::io;

use chinwag_client::RequestError;
use chinwag_sim::ClusterError;

use crate::workload::WorkloadError;

/// An experiment could not be completed. Its measurements are lost.
#[derive(Debug, thiserror::Error)]
pub enum ExperimentError {
    /// The cluster did not start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A step of the scenario could not be applied.
    #[error(transparent)]
    Play(Box<dyn std::error::Error + Send + Sync>),
    /// The workload is invalid.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The scenario has simulated disks, and the experiment is not a simulation. Nothing was started.
    #[error(
        "disk faults and the [disk] table work only in a simulation\nhint: run without --live or --store"
    )]
    NeedsSimulation,
    /// The placement of the keys could not be fetched from the cluster.
    #[error("cannot fetch the ring from the cluster: {0}")]
    Ring(#[source] RequestError),
    /// A node's data could not be read after the workload. The history is complete.
    #[error(
        "cannot check for lost writes, because the final read of {node} failed{}\n\
         hint: check that every node is running and can be read at the end of the run",
        reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
    )]
    UnreadableReplica {
        /// The node's name.
        node: String,
        /// The error of the read, if the driver reports one.
        reason: Option<String>,
    },
    /// The history could not be written.
    #[error("cannot write the history: {0}")]
    History(#[source] io::Error),
}
