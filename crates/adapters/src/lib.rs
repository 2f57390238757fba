//! Runs the experiments of `chinwag-observer` on stores outside this process: Redis, etcd, a running chinwag
//! cluster, or any store behind an [`AdapterProgram`]. [`ContinuousProbe`] monitors the staleness of such a
//! store.
//!
//! The Cargo features `store-redis` and `store-etcd` enable the built-in drivers.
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

mod error;
mod probe;
mod stores;

pub use error::{AdapterFault, ExternalStoreError};
pub use probe::{ContinuousProbe, ProbeMetrics};
pub use stores::{
    AdapterProgram, BuiltInDriver, ConformanceResult, ConformanceVerdict, ExternalStore, ParseStoreUrlError,
    StoreContext, StoreUrl,
};
