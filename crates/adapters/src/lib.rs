//! Runs the experiments of `chinwag-observer` on stores outside this process: Redis, etcd, a running chinwag
//! cluster, or any store behind an [`AdapterProgram`]. [`LagMonitor`] measures the replication lag of such
//! a store while the store is in use.
//!
//! Redis and etcd have drivers in Rust. The other [bundled adapters](BundledAdapter) are Python programs.
//!
//! ```no_run
//! use chinwag_adapters::{BuiltInDriver, ExternalStore, ExternalStoreError, StoreContext};
//! use chinwag_observer::experiment::{Experiment, RunOptions};
//!
//! # async fn example(experiment: Experiment, context: StoreContext) -> Result<(), ExternalStoreError> {
//! let redis = ExternalStore::built_in(BuiltInDriver::Redis, None)?;
//! let results = redis.run_experiment(experiment, context, RunOptions::default()).await?;
//! println!("{} invariant violations", results.violations.len());
//! # Ok(())
//! # }
//! ```
//!
//! This crate is internal to chinwag, and has no stable API.

mod bundled;
mod error;
mod lag;
mod stores;

pub use bundled::{BundledAdapter, PYTHON_HELPER, python_interpreter};
pub use error::{AdapterFault, ExternalStoreError};
pub use lag::{
    BalancedEndpoint, ExcludedMember, LagMonitor, LagQuantiles, LagRange, LagReport, LagSettings, LagVerdict,
    ReplicaReport, ReportedLag, WriteCounts,
};
pub use stores::{
    AdapterProgram, BuiltInDriver, ClientCertificate, ConformanceResult, ConformanceVerdict, ExternalStore,
    ParseStoreUrlError, StoreContext, StoreTls, StoreUrl,
};
