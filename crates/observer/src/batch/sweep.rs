//! Measures the configurations of a sweep or of the advisor. The runner asks a stopping rule for seeds, takes
//! their results from the cache if it can, and simulates the rest in parallel.

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::cache::CacheKey;
use super::progress::{BatchEvent, BatchTimer};
use super::runner::{BatchError, BatchRunner};
use super::workers::{Job, Workers};
use crate::measures::{Measure, ResultTable, SeedResults, SeedSamples};
use crate::results::Shard;
use crate::spec::SweepGrid;
use crate::sweep::{SeedBatch, SweepResults, TrialConfiguration};

/// The index of a configuration, and a seed.
type RunId = (usize, u64);

/// Returns the next seeds of a configuration that has had the given runs, or `None` if it is finished.
type StoppingRule<'a> = &'a dyn Fn(&[SeedResults]) -> Option<SeedBatch>;

/// The state of one configuration.
struct ConfigurationState {
    configuration: TrialConfiguration,
    key: CacheKey,
    /// The finished runs by seed, until they are reduced to `measured`.
    runs: BTreeMap<u64, SeedSamples>,
    /// The figures of the runs of the complete batches.
    figures: BTreeMap<u64, SeedResults>,
    /// The number of seeds in all batches so far.
    planned: usize,
    /// A forecast of the final number of seeds, once the first batch is complete.
    expected: Option<f64>,
    measured: Option<ResultTable>,
}

impl BatchRunner {
    /// Measures the configurations of `grid` that belong to `shard`, with the seeds that the grid's sampling
    /// plan requires. Only the runs that are not in the cache are simulated. [`Shard::WHOLE`] selects all
    /// configurations. See the [module documentation](super) for an example.
    ///
    /// # Errors
    /// [`BatchError`] if a simulation did not complete, or the runner was interrupted.
    pub fn sweep(
        &mut self,
        grid: &SweepGrid,
        shard: Shard,
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<SweepResults, BatchError> {
        // The cost of a configuration varies along the axes. A fixed shuffle balances the shards, and makes
        // the first runs a fair basis for the time remaining.
        let mut shuffled = Vec::from_iter(0..grid.points.len());
        shuffled.shuffle(&mut StdRng::seed_from_u64(0));
        let indexes: Vec<usize> = shard.select(shuffled).collect();

        let configurations = indexes.iter().map(|&index| grid.configuration(&grid.points[index]));
        let rule = |runs: &[SeedResults]| grid.sampling.next_batch(&SeedResults::rates(runs, Measure::Stale));
        let measured = self.measure(configurations.collect(), &rule, on_event)?;
        Ok(SweepResults::new(grid, indexes.into_iter().zip(measured)))
    }

    /// Returns the results of each configuration. They depend neither on the cache, nor on the order in
    /// which the runs finish.
    pub(super) fn measure(
        &mut self,
        configurations: Vec<TrialConfiguration>,
        rule: StoppingRule<'_>,
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<Vec<ResultTable>, BatchError> {
        let mut states: Vec<_> = configurations.into_iter().map(ConfigurationState::new).collect();
        // Earlier configurations go first, so that few hold samples in memory.
        let mut queue = BTreeSet::new();
        for (index, state) in states.iter_mut().enumerate() {
            self.plan(index, state, rule, &mut queue);
        }
        let timer = BatchTimer::start();
        let simulated_before = self.counts.simulated;
        let mut workers = Workers::new(self);
        while let Some(((index, seed), run)) =
            workers.advance(|| queue.pop_first().map(|id @ (index, seed)| (id, states[index].job(seed))))?
        {
            let run = run?;
            let state = &mut states[index];
            if let Some(cache) = &mut self.cache
                && let Err(error) = cache.insert(&state.key, seed, &run)
            {
                on_event(BatchEvent::CacheFailed(error));
            }
            state.runs.insert(seed, run);
            self.counts.simulated += 1;
            self.plan(index, state, rule, &mut queue);
            on_event(progress(&timer, &states, self.counts.simulated - simulated_before));
        }
        Ok(states.into_iter().map(|state| state.measured.expect("no run is queued or running")).collect())
    }

    /// If a configuration's batch is complete, queues the uncached runs of its next batch, or finishes it.
    fn plan(
        &mut self,
        index: usize,
        state: &mut ConfigurationState,
        rule: StoppingRule<'_>,
        queue: &mut BTreeSet<RunId>,
    ) {
        while state.runs.len() == state.planned {
            for (&seed, samples) in &state.runs {
                state.figures.entry(seed).or_insert_with(|| samples.into());
            }
            let Some(batch) = rule(&Vec::from_iter(state.figures.values().cloned())) else {
                state.figures.clear();
                state.expected = Some(state.planned as f64);
                state.measured = Some(std::mem::take(&mut state.runs).into_values().collect());
                return;
            };
            state.planned += batch.seeds.len();
            state.expected = batch.expected_total;
            for seed in batch.seeds {
                if let Some(run) = self.cache.as_ref().and_then(|cache| cache.get(&state.key, seed)) {
                    state.runs.insert(seed, run);
                    self.counts.cached += 1;
                } else {
                    queue.insert((index, seed));
                }
            }
        }
    }
}

impl ConfigurationState {
    fn new(configuration: TrialConfiguration) -> Self {
        let key = CacheKey::of(&configuration);
        Self {
            configuration,
            key,
            runs: BTreeMap::new(),
            figures: BTreeMap::new(),
            planned: 0,
            expected: None,
            measured: None,
        }
    }

    fn job(&self, seed: u64) -> Job<SeedSamples> {
        let configuration = self.configuration.clone();
        Job::new(configuration.label.clone(), seed, move || configuration.sample(seed))
    }
}

/// Estimates the progress. A configuration without a forecast is assumed to need the average number of seeds
/// of the others.
fn progress(timer: &BatchTimer, states: &[ConfigurationState], simulated: u64) -> BatchEvent {
    let forecasts = || states.iter().filter_map(|state| state.expected);
    let average = forecasts().sum::<f64>() / forecasts().count().max(1) as f64;
    let unfinished = || states.iter().filter(|state| state.measured.is_none());
    let remaining: f64 = unfinished()
        .map(|state| state.expected.unwrap_or(average).max(state.planned as f64) - state.runs.len() as f64)
        .sum();
    let subject = match states {
        [only] => only.configuration.label.clone(),
        _ => format!("{} of {} configurations", states.len() - unfinished().count(), states.len()),
    };
    timer.progress(format!("{subject}, {simulated} runs"), simulated as f64 / (simulated as f64 + remaining))
}
