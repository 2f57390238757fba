//! Runs complete chinwag nodes in one process, with a simulated network, simulated clocks and simulated
//! disks. Time is virtual, and the same seed gives the same run. Experiments, `chinwag lab` and the
//! replication tests are built on this crate.
//!
//! **To test an application, use [`testing`].** That module has a stable API.
//!
//! The rest of this crate is internal to chinwag, and any release may change it. [`SimCluster`] starts, kills
//! and pauses nodes, and has an example. A [`Testbed`] builds the environment of each node, and [`Disks`]
//! selects the storage engine. An [`InterceptedEngine`] lets a test make an engine misbehave.

mod clients;
mod cluster;
mod congestion;
mod disks;
mod error;
mod processor;
mod testbed;
pub mod testing;

pub use chinwag_fuzz_net::virtual_time_runtime;
pub use chinwag_node::storage::{EngineInterceptor, InterceptedEngine};
pub use clients::RegisterClients;
pub use cluster::SimCluster;
pub use disks::Disks;
pub use error::ClusterError;
pub use testbed::Testbed;
