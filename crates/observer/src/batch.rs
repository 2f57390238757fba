//! Runs many simulations in parallel: the treatments of an experiment, a soak run, a sweep, or the advisor's
//! search. Each of these is a method of [`BatchRunner`].
//!
//! ```
//! use chinwag_observer::batch::BatchRunner;
//! use chinwag_observer::measures::Measure;
//! use chinwag_observer::results::Shard;
//! use chinwag_observer::spec::ExperimentFile;
//!
//! let file = ExperimentFile::parse("x.toml", "duration = '100ms'\nsweep = { seeds = 2, r = [1, 2] }")?;
//! let results = BatchRunner::default().sweep(&file.grid(&[])?, Shard::WHOLE, &mut |_event| {})?;
//! for point in &results.points {
//!     println!("R={}: {}", point.values[0], point.results.figure(Measure::Stale).rate());
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod advise;
mod cache;
mod experiments;
mod progress;
mod runner;
mod soak;
mod sweep;
mod workers;

pub use advise::AdviceError;
pub use cache::RunCache;
pub use experiments::PlannedSimulation;
pub use progress::{BatchEvent, BatchProgress};
pub use runner::{BatchError, BatchRunner, RunCounts};
pub use soak::{SoakExtent, SoakOutcome, SoakPlan};
