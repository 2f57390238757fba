//! The experiment runner: starts a cluster in one process, plays a fault scenario on it, drives a workload
//! against it, and returns the results. It observes the cluster through the client protocol and through
//! traces of the nodes' messages, and observing does not change the cluster's state.
//!
//! In reading order: `launch` starts the system under test, which is a `deployment`: a cluster in this
//! process (`in_process`, `cluster`, the crate `chinwag_sim`) or an external store (`stores`). `runner` runs
//! the experiment on that deployment, and `driver` sends the workload's operations. `swarm` tests all
//! features against all faults on the same kind of cluster.

mod cluster;
mod convergence;
mod deployment;
mod divergence;
mod driver;
mod error;
mod events;
mod final_reads;
mod in_process;
mod launch;
mod live_stats;
mod placement;
mod probe;
mod recorder;
mod regions;
mod registers;
mod results;
mod routing;
mod runner;
mod session;
mod shrink;
mod stores;
mod swarm;
mod target;
mod time;
mod tracing;
mod trial;
mod typed;
mod validation;
mod watches;

pub use cluster::{ClusterPlan, ClusterShape};
pub use driver::{DriverConfig, PreloadedRecords, drive, preload};
pub use error::{AdapterFault, ExperimentError, ExternalStoreError};
pub use launch::{Experiment, SystemUnderTest};
pub use live_stats::LevelStats;
pub use probe::{ContinuousProbe, ProbeMetrics};
pub use recorder::{HistoryStorage, Recorder};
pub use registers::RegisterClient;
pub use results::{ExperimentProgress, ExperimentResults};
pub use shrink::{ShrunkExperiment, shrink};
pub use stores::{
    AdapterProgram, BuiltInDriver, ConformanceResult, ConformanceVerdict, ExternalStore, ParseStoreUrlError,
    StoreContext, StoreUrl,
};
pub use swarm::{SwarmCoverage, SwarmFault, SwarmFeature, SwarmRun};
pub use target::{NodeClient, OperationFailure, ReplicaDump, SessionHandle, Target};
pub use trial::Trial;
pub use typed::WorkloadDataType;
pub use validation::{MAX_READ_DELAY_MS, ModelValidation, ReadSchedule};

#[cfg(test)]
pub(crate) mod tests;
