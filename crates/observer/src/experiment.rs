//! The experiment runner: starts a cluster in one process, plays a fault scenario on it, drives a workload
//! against it, and returns the results. It observes the cluster through the client protocol and through
//! traces of the nodes' messages, and observing does not change the cluster's state.
//!
//! In reading order: `launch` starts a cluster in this process (`in_process`, `cluster`), which implements
//! [`SystemUnderTest`]. The [`Runner`] runs the experiment on any such system, and `driver` sends the
//! workload's operations through a [`StoreClient`] for each node. The crate `chinwag-adapters` implements both
//! traits for other stores. `swarm` tests all features against all faults on a cluster in this process.

mod agreement;
mod cluster;
mod convergence;
mod divergence;
mod divergence_cause;
mod driver;
mod error;
mod events;
mod final_reads;
mod in_process;
mod launch;
mod live_stats;
mod losses;
mod placement;
mod probes;
mod recorder;
mod regions;
mod registers;
mod results;
mod routing;
mod runner;
mod session;
mod session_pool;
mod shrink;
mod store_client;
mod swarm;
mod system;
mod time;
mod tracing;
mod traffic;
mod typed;
mod watches;

pub use cluster::{Cluster, ClusterPlan, ClusterShape};
pub use convergence::ConvergencePolicy;
pub use divergence::ReplicaInspector;
pub use driver::session_clients;
pub use error::ExperimentError;
pub use launch::Experiment;
pub use live_stats::LevelStats;
pub use placement::{KeyPlacement, Placements, fetch_placements, owners};
pub(crate) use probes::{PROBE_SESSION, PROBES_PER_REQUEST};
pub use recorder::{HistoryStorage, Recorder};
pub use registers::RegisterClient;
pub use results::{Agreement, ExperimentProgress, ExperimentResults, QueuePeak};
pub use runner::{RunOptions, Runner};
pub use session::ClientSession;
pub use shrink::{ShrunkExperiment, shrink};
pub use store_client::{
    NodeClient, OpaqueContext, OperationFailure, OperationFuture, ReplicaDump, SessionHandle, StoreClient,
    StoreClients, store_clients,
};
pub use swarm::{SwarmCoverage, SwarmFault, SwarmFeature, SwarmRun};
pub use system::{FinishedRun, SystemUnderTest, data_violations};
pub use tracing::{TraceCollector, TraceResolver};
pub use traffic::Traffic;
pub use typed::WorkloadDataType;
