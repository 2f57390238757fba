//! Soak runs: simulates consecutive seeds until the time is up, the seeds are exhausted, or a seed fails. An
//! *offset* is a seed's distance from the first seed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::progress::{BatchEvent, BatchTimer};
use super::runner::{BatchError, BatchRunner};
use super::workers::{Job, Workers};
use crate::experiment::{ExperimentError, ExperimentResults, SwarmRun};
use crate::results::{FailingSeed, SeedRecord, Shard, SoakReport};
use crate::spec::{ExperimentSpec, SeedRange};
use crate::sweep::SimulationError;

/// The experiments and the seeds of a soak run.
#[derive(Debug, Clone)]
pub struct SoakPlan {
    /// The treatments, which consecutive seeds use in turn. Without treatments, each seed runs the
    /// [swarm test](SwarmRun).
    pub treatments: Vec<ExperimentSpec>,
    /// The seeds to simulate, unless one of them fails.
    pub extent: SoakExtent,
}

/// The seeds of a soak run.
#[derive(Debug, Clone, Copy)]
pub enum SoakExtent {
    /// A fixed set of seeds.
    Seeds {
        /// The seeds of all shards.
        seeds: SeedRange,
        /// The share of the seeds to simulate.
        shard: Shard,
    },
    /// As many seeds as fit into a time limit, and at least one.
    Timed {
        /// The first seed. The seeds wrap around after `u64::MAX`.
        first_seed: u64,
        /// The real time after which no further simulation starts.
        limit: Duration,
    },
}

/// The results of [`BatchRunner::soak`].
#[derive(Debug)]
pub struct SoakOutcome {
    /// The totals and the verdict.
    pub report: SoakReport,
    /// The full results of the [failing seed](SoakReport::failure). `None` if no seed failed, in a swarm
    /// test, or if the simulation panicked.
    pub failing_run: Option<ExperimentResults>,
}

impl SoakPlan {
    /// Returns the treatment that runs with `seed`, or `None` in a swarm test.
    #[must_use]
    pub fn treatment(&self, seed: u64) -> Option<&ExperimentSpec> {
        let index = seed.checked_rem(self.treatments.len() as u64)?;
        self.treatments.get(usize::try_from(index).ok()?)
    }

    fn job(&self, seed: u64, replay: String) -> Job<FinishedSeed> {
        let treatment = self.treatment(seed).cloned();
        let label =
            treatment.as_ref().map_or_else(|| "the swarm test".to_owned(), ExperimentSpec::treatment_name);
        Job::new(label, seed, move || simulate(treatment.as_ref(), seed, replay))
    }
}

impl BatchRunner {
    /// Simulates seeds in ascending order, to search for an invariant violation or a panic. After a failure,
    /// waits for the running seeds, which may be lower. `replay` returns the command line that repeats a
    /// seed.
    ///
    /// # Errors
    /// [`BatchError`] if a simulation could not be started or completed. An interruption is not an error: the
    /// report then has the seeds that had finished.
    ///
    /// # Examples
    /// ```
    /// use chinwag_observer::batch::{BatchRunner, SoakExtent, SoakPlan};
    /// use chinwag_observer::results::Shard;
    /// use chinwag_observer::spec::ExperimentFile;
    ///
    /// let treatments = ExperimentFile::parse("x.toml", "duration = '100ms'")?.resolve(&[])?.treatments();
    /// let extent = SoakExtent::Seeds { seeds: "1..2".parse()?, shard: Shard::WHOLE };
    /// let replay = |seed| format!("my-test --seed {seed}");
    /// let outcome = BatchRunner::default().soak(&SoakPlan { treatments, extent }, &replay, &mut |_| {})?;
    /// assert!(outcome.report.failure().is_none(), "{}", outcome.report);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn soak(
        &self,
        plan: &SoakPlan,
        replay: &dyn Fn(u64) -> String,
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<SoakOutcome, BatchError> {
        let (first_seed, mut offsets, limit) = match plan.extent {
            SoakExtent::Seeds { seeds, shard } => (seeds.first(), shard.select(0..seeds.count()), None),
            SoakExtent::Timed { first_seed, limit } => {
                (first_seed, Shard::WHOLE.select(0..u64::MAX), Some(limit))
            }
        };
        let total = offsets.size_hint().0;
        let timer = BatchTimer::start();
        let mut workers = Workers::new(self);
        let mut report = SoakReport { first_seed, ..SoakReport::default() };
        let mut failing_runs = BTreeMap::new();
        loop {
            let has_time = report.records.is_empty() || limit.is_none_or(|limit| timer.elapsed() < limit);
            let finished = workers.advance(|| {
                let offset = offsets.next().filter(|_| has_time && failing_runs.is_empty())?;
                let seed = first_seed.wrapping_add(offset);
                Some((offset, plan.job(seed, replay(seed))))
            });
            if let Err(BatchError::Interrupted { .. }) = finished {
                report.is_interrupted = true;
                break;
            }
            let Some((offset, outcome)) = finished? else { break };
            let (record, results) = match outcome {
                Err(BatchError::Panicked { seed, .. }) => (panic_record(seed, replay(seed)), None),
                outcome => outcome?,
            };
            if record.failure.is_some() {
                failing_runs.insert(offset, results);
            }
            report.records.insert(offset, record);
            let done = report.records.len();
            let fraction =
                limit.map_or(done as f64 / total as f64, |limit| timer.elapsed().div_duration_f64(limit));
            on_event(timer.progress(format!("{done} seeds"), fraction));
        }
        Ok(SoakOutcome { report, failing_run: failing_runs.into_values().next().flatten() })
    }
}

/// The record of a seed, and the full results if the seed ran an experiment.
type FinishedSeed = (SeedRecord, Option<ExperimentResults>);

/// Simulates one seed of `treatment`, or of the swarm test.
fn simulate(
    treatment: Option<&ExperimentSpec>,
    seed: u64,
    replay: String,
) -> Result<FinishedSeed, SimulationError> {
    let Some(treatment) = treatment else {
        let SwarmRun { operations, virtual_time, coverage, violation } =
            SwarmRun::simulate(seed).map_err(ExperimentError::from)?;
        let coverage = Some(coverage);
        let failure =
            violation.map(|violation| FailingSeed { seed, violation, replay, violations: Vec::new() });
        return Ok((
            SeedRecord { operations, virtual_time, coverage, failure, ..SeedRecord::default() },
            None,
        ));
    };
    let results = treatment.experiment(seed)?.verify()?;
    let record = SeedRecord {
        operations: results.compact_history.len(),
        virtual_time: treatment.scenario.duration(),
        linearizability: results.linearizability,
        bounds_only_counters: results.bounds_only_counters,
        coverage: None,
        failure: results.failure(seed, replay),
    };
    Ok((record, Some(results)))
}

fn panic_record(seed: u64, replay: String) -> SeedRecord {
    let violation = "the simulation panicked".to_owned();
    let failure = FailingSeed { seed, violation, replay, violations: Vec::new() };
    SeedRecord { failure: Some(failure), ..SeedRecord::default() }
}
