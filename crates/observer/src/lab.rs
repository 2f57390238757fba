//! The experiment runner: starts a cluster in one process, plays a fault scenario on it, drives a workload
//! against it, and returns the results. It observes the cluster through the client protocol and through
//! traces of the nodes' messages, and observing does not change the cluster's state.

mod cluster;
mod convergence;
mod disks;
mod divergence;
mod driver;
mod events;
mod experiment;
mod live_stats;
mod recorder;
mod registers;
mod runner;
mod session;
mod shrink;
mod stores;
mod target;
mod testbed;
mod tracing;
mod trial;
mod validation;
mod watches;

pub use cluster::{ClusterError, ClusterPlan, ClusterShape};
pub use driver::{DriverConfig, PreloadedRecords, drive, preload};
pub use experiment::{Experiment, ExperimentError, ExperimentProgress, ExperimentResults, SystemUnderTest};
pub use live_stats::LevelStats;
pub use recorder::{HistoryStorage, Recorder};
pub use registers::RegisterClient;
pub use shrink::{ShrunkExperiment, shrink};
pub use stores::{ExternalStoreError, ParseStoreError, StoreSpec, require_no_faults};
pub use target::{NodeClient, ReplicaDump, SessionHandle, Target};
pub use validation::{MAX_READ_DELAY_MS, ModelValidation, ReadSchedule};

#[cfg(test)]
pub(crate) mod tests;
