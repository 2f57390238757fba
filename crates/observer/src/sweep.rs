//! Parameter sweeps: simulates the configurations of a [`SweepGrid`](crate::spec::SweepGrid), and compares
//! their results. [`BatchRunner::sweep`](crate::batch::BatchRunner::sweep) runs a whole sweep in parallel.
//!
//! Every configuration runs on clusters of its own, with the same sequence of seeds (common random numbers). A
//! seed determines the clients' operations and, as far as the settings allow, the packet faults and the crashes.
//! Two configurations can therefore be compared seed by seed. Results are pooled over seeds, and never over
//! configurations.
//!
//! ```
//! use chinwag_observer::spec::ExperimentFile;
//! use chinwag_observer::sweep::Measurements;
//!
//! let grid = ExperimentFile::parse("x.toml", "duration = '100ms'\nsweep = { seeds = 2, r = [1, 2] }")?.grid(&[])?;
//! for point in &grid.points {
//!     let configuration = grid.configuration(point);
//!     let runs = grid.sampling.seeds.range().map(|seed| configuration.sample(seed));
//!     let measured: Measurements = runs.collect::<Result<_, _>>()?;
//!     println!("{}: {}", configuration.label, grid.sampling.estimate(&measured.stale_by_seed()));
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod comparison;
mod configuration;
mod freshness;
mod measurements;
mod results;
mod stopping;
mod text;

pub use comparison::{SweepCondition, SweepRow, SweepSummary};
pub(crate) use comparison::{axis_name, group_by, is_choice};
pub use configuration::{SimulationError, TrialConfiguration};
pub use freshness::ProbeResults;
pub use measurements::{LatencyStats, Measurements, RunSamples, SweepRun};
pub use results::{PointResult, SweepResults};
pub use stopping::SeedBatch;
pub(crate) use text::FRESH_99;

#[cfg(test)]
mod tests;
