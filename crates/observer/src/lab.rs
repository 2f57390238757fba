//! A cluster in one process, under load and under faults, observed: starts it, plays a scenario on it, drives a workload
//! against it, and says what happened. It watches through the client protocol, hears
//! from members when their messages came and went, and refuses to change what it sees.

mod cluster;
mod convergence;
mod course;
mod disks;
mod divergence;
mod driver;
mod events;
mod experiment;
mod ground;
mod legs;
mod pulse;
mod recorder;
mod registers;
mod session;
mod shrink;
mod stores;
mod target;
mod trial;
mod validation;
mod watches;

pub use cluster::{ClusterError, ClusterPlan, Shape};
pub use driver::{Drive, Loaded, drive, preload};
pub use experiment::{Experiment, ExperimentError, Findings, Progress, World};
pub use pulse::LevelPulse;
pub use recorder::{Keep, Recorder};
pub use registers::Registers;
pub use shrink::{Shrunk, shrink};
pub use stores::{NoStore, Store, StoreError, refuse_faults};
pub use target::{Guaranteed, Holdings, Seat, Target};
pub use validation::{LAST_READ_MS, Ladder, Validation};

#[cfg(test)]
pub(crate) mod tests;
