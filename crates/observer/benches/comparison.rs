//! Measures the coverage of the intervals of `--repeat 10`, and the false positives and the power of `compare`.
//!
//! Usage: `cargo bench -p chinwag-observer --bench comparison -- [FIRST_SEED [SEEDS]]`
//!
//! Each configuration is simulated with a pool of seeds, 80 by default, whose rates count as the true ones. Each
//! trial draws ten seeds from the pool with replacement, which is much cheaper than simulating new seeds.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use std::ops::Range;

use chinwag_history::text::percent;
use chinwag_observer::compare::{ComparedRun, Comparison, DifferenceVerdict};
use chinwag_observer::experiment::{ExperimentResults, RunOptions};
use chinwag_observer::measures::{Figure, Measure, ResultTable, SeedSamples};
use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::summary::RunSummary;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const TRIALS: usize = 1000;
const REPEAT: usize = 10;

/// A replica receives 10/3 writes of each key per second from other nodes. Over links of d seconds, the share
/// of stale reads is therefore 1 - exp(-10 d / 3).
const SYSTEM: &str = "duration = '6s'\ntopology.nodes = 3\nreplication = { consistency = 'one', read_repair = 'off' }\n\
    workload = { workload = 'a', rate = 100, reads = 0.8, records = 4, keys = 'uniform', clients = 6 }";
const FIVE_PERCENT: &str = "links.latency = '15400us'";
const EIGHT_PERCENT: &str = "links.latency = '25ms'";
const PARTITIONS: &str = "nemesis = { quiet = '1s', partition = { per_minute = 15, mean = '700ms' } }";
const CRASHES: &str = "nemesis = { quiet = '1s', crash = { per_minute = 15, mean = '700ms' } }";

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let [first, count] =
        [1, 80].map(|default| arguments.next().map_or(default, |text| text.parse().unwrap()));
    let seeds = first..first + count;
    let mut rng = StdRng::seed_from_u64(first);
    let empty = ExperimentResults::default().summarize(String::new(), String::new());
    let verdicts = |runs: [ResultTable; 2]| {
        let runs = runs.map(|results| {
            let summary = RunSummary { results, ..empty.clone() };
            ComparedRun { label: String::new(), summary, link: None }
        });
        Vec::from_iter(Comparison::new(runs.into(), &[]).groups[0].differences.iter().map(|it| it.verdict))
    };
    let is_significant = |verdict| matches!(verdict, DifferenceVerdict::Lower | DifferenceVerdict::Higher);

    for (name, faults) in [("no faults", ""), ("random partitions", PARTITIONS), ("random crashes", CRASHES)]
    {
        let pool = simulate(&format!("{FIVE_PERCENT}\n{faults}"), seeds.clone());
        let truth = select(&pool, 0..pool.len());
        let mut draw = || [(); REPEAT].map(|()| rng.random_range(..pool.len()));
        let [stale, failed] = [Measure::Stale, Measure::Failed].map(|measure| truth.figure(measure));
        println!("{name}: {} stale, {} failed", percent(stale.value), percent(failed.value));
        report("coverage of stale reads", TRIALS, |_| {
            covers(select(&pool, draw()).figure(Measure::Stale), stale)
        });
        if failed.count > Some(0) {
            report("coverage of failures", TRIALS, |_| {
                covers(select(&pool, draw()).figure(Measure::Failed), failed)
            });
        }
        report("equal pairs with any difference", TRIALS, |_| {
            verdicts([select(&pool, draw()), select(&pool, draw())]).into_iter().any(is_significant)
        });
        if faults.is_empty() {
            report("coverage within one run", pool.len(), |run| covers(pool[run].0, stale));
            let slower = simulate(EIGHT_PERCENT, seeds.clone());
            let name = format!(
                "detection of {} stale",
                percent(select(&slower, 0..slower.len()).figure(Measure::Stale).value)
            );
            report(&name, TRIALS, |_| {
                let shared = draw();
                verdicts([select(&pool, shared), select(&slower, shared)])[0] == DifferenceVerdict::Higher
            });
        }
    }
}

/// Returns the stale rate of each seed, with the interval of a single run, and its samples.
fn simulate(settings: &str, seeds: Range<u64>) -> Vec<(Figure, SeedSamples)> {
    let spec =
        ExperimentFile::parse("pool.toml", format!("{SYSTEM}\n{settings}")).unwrap().resolve(&[]).unwrap();
    let runs = seeds.map(|seed| {
        let options = RunOptions { checks_invariants: false, traces: false, ..RunOptions::default() };
        let mut results = spec.experiment(seed).unwrap().simulate(options).unwrap();
        // Runs without seeds are paired by position.
        results.history.header.seed = None;
        (results.summarize(String::new(), String::new()).stale.into(), results.samples())
    });
    runs.collect()
}

/// Pools the runs at `indexes`.
fn select(pool: &[(Figure, SeedSamples)], indexes: impl IntoIterator<Item = usize>) -> ResultTable {
    indexes.into_iter().map(|index| pool[index].1.clone()).collect()
}

fn covers(estimate: Figure, truth: Figure) -> bool {
    (estimate.low..=estimate.high).contains(&truth.value)
}

fn report(name: &str, trials: usize, mut succeeds: impl FnMut(usize) -> bool) {
    println!("  {name}: {} of {trials}", (0..trials).filter(|&trial| succeeds(trial)).count());
}
