//! Parameter sweeps: simulates the configurations of a [`SweepGrid`](crate::spec::SweepGrid), and compares
//! their results. [`BatchRunner::sweep`](crate::batch::BatchRunner::sweep) runs a whole sweep in parallel.
//!
//! Every configuration runs on clusters of its own, with the same sequence of seeds (common random numbers). A
//! seed determines the clients' operations and, as far as the settings allow, the packet faults and the crashes.
//! Two configurations can therefore be compared seed by seed. Results are pooled over seeds, and never over
//! configurations.
//!
//! ```
//! use chinwag_observer::measures::{Measure, ResultTable};
//! use chinwag_observer::spec::ExperimentFile;
//!
//! let grid = ExperimentFile::parse("x.toml", "duration = '100ms'\nsweep = { seeds = 2, r = [1, 2] }")?.grid(&[])?;
//! for point in &grid.points {
//!     let configuration = grid.configuration(point);
//!     let runs = grid.sampling.seeds.range().map(|seed| configuration.sample(seed));
//!     let results: ResultTable = runs.collect::<Result<_, _>>()?;
//!     println!("{}: {}", configuration.label, results.figure(Measure::Stale).rate());
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod comparison;
mod configuration;
mod freshness;
mod results;
mod stopping;
mod text;

pub use comparison::{SweepCondition, SweepRow, SweepSummary};
pub(crate) use comparison::{axis_name, group_by, is_choice};
pub use configuration::{SimulationError, TrialConfiguration};
pub use freshness::ProbeResults;
pub use results::{PointResult, SweepResults};
pub use stopping::SeedBatch;
pub use text::SweepTable;

#[cfg(test)]
mod tests;
