//! Parameter sweeps: simulates the configurations of a [`SweepGrid`](crate::spec::SweepGrid), and compares
//! their results. The caller decides where to store the results and how many simulations to run at once.
//!
//! Every configuration runs on clusters of its own, with the same seeds. A seed determines the clients'
//! operations and, as far as the settings allow, the packet faults and the crashes. Two configurations can
//! therefore be compared seed by seed. Results are pooled over seeds, and never over configurations.

mod comparison;
mod measurements;
mod results;
mod statistics;
mod text;

pub use comparison::{SweepCondition, SweepRow, SweepSummary};
pub(crate) use comparison::{axis_name, group_by, is_choice};
pub use measurements::{LatencyStats, Measurements, RunSamples, SweepRun};
pub use results::{PointResult, SimulationError, SweepResults, SweepResultsError};
pub use statistics::{MeanEstimate, PairedDifference, pool_over_seeds};

#[cfg(test)]
mod tests;
