//! Calibrates intervals and comparisons on published examples, and on random runs whose true rates are known.
//! `benches/comparison.rs` repeats the random checks with simulated clusters.

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_history::statistics::{BlockedTrials, BootstrapBlock, PairedDifference, Rate};
use chinwag_observer::compare::{ComparedRun, Comparison, DifferenceVerdict};
use chinwag_observer::experiment::ExperimentResults;
use chinwag_observer::summary::{LatencyPercentiles, Repetition, Repetitions, RunSummary};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::summarize;
use super::table::Known::{Between, WithinPercent};
use super::table::Table;

const TRIALS: u32 = 200;
const READS: u64 = 400;
/// The mean share of a run's reads that one random fault makes stale.
const FAULT_EFFECT: f64 = 0.04;

/// Returns the percentage of trials that succeed.
fn percentage(mut trial: impl FnMut(&mut StdRng) -> bool) -> f64 {
    let mut rng = StdRng::seed_from_u64(1);
    (0..TRIALS).filter(|_| trial(&mut rng)).count() as f64 * 100.0 / f64::from(TRIALS)
}

fn exponential(rng: &mut StdRng) -> f64 {
    -libm::log1p(-rng.random::<f64>())
}

/// Returns the stale share that random faults add to each of ten runs. The number of faults in a run has a
/// Poisson distribution with the mean `faults`, and their effects have an exponential distribution.
fn fault_effects(rng: &mut StdRng, faults: f64) -> [f64; 10] {
    [(); 10].map(|()| {
        let mut effect = 0.0;
        let mut time = exponential(rng);
        loop {
            if time >= faults {
                return effect;
            }
            effect += FAULT_EFFECT * exponential(rng);
            time += exponential(rng);
        }
    })
}

/// Draws ten runs in which a read is stale with the probability `base` plus the effect of the run's faults.
fn draw(rng: &mut StdRng, base: f64, effects: [f64; 10]) -> Repetitions {
    let runs = (0..).zip(effects).map(|(seed, effect)| {
        let stale = (0..READS).filter(|_| rng.random::<f64>() < base + effect).count() as u64;
        let [reads, writes] = [(); 2].map(|()| LatencyPercentiles {
            n: READS,
            censored: 0,
            p50_ms: Some(1.0 + rng.random::<f64>()),
            p99_ms: Some(2.0 + exponential(rng) + 1000.0 * effect),
        });
        let failed = Rate::new(stale / 2, 2 * READS);
        let stale = Rate::new(stale, READS);
        Repetition {
            seed: Some(seed),
            stale,
            failed,
            reads,
            writes,
            faults: 0,
            unsent: 0,
            bottleneck: None,
            stalest_ms: None,
            local_reads: Rate::new(0, READS),
            traffic: None,
        }
    });
    Repetitions::new(runs.collect(), LatencyPercentiles::default())
}

fn covers(rate: Rate, truth: f64) -> bool {
    (rate.low..=rate.high).contains(&truth)
}

#[test]
fn intervals_match_published_examples() {
    let mut table = Table::default();
    let wilson = Rate::new(81, 263);
    let sleep = PairedDifference::of_means(
        &[0.7, -1.6, -0.2, -1.2, -0.1, 3.4, 3.7, 0.8, 0.0, 2.0],
        &[1.9, 0.8, 1.1, 0.1, -0.1, 4.4, 5.5, 1.6, 4.6, 3.4],
        0.05,
    )
    .unwrap();
    let operations = (1..=1000).map(|id| Operation {
        done: Some(id * 1_000_000),
        outcome: OperationOutcome::NotFound,
        ..Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k")
    });
    let history =
        CompactHistory::from_history(&History { operations: operations.collect(), ..History::default() });
    let median = *measure(&history, &MetricsSettings::default()).latency.all.at(0.5).unwrap();
    let newcombe = "81 of 263 (Newcombe, 1998)";
    let student = "the paired sleep data of Student (1908)";
    let ranks = "the median of 1 to 1,000 ms, from binomial ranks";
    for (figure, case, known, measured) in [
        ("stale.low", newcombe, 0.2553, wilson.low),
        ("stale.high", newcombe, 0.3662, wilson.high),
        ("latency.all.spectrum.low_ms", ranks, 469.0, median.low_ms),
        ("latency.all.spectrum.high_ms", ranks, 532.0, median.high_ms.unwrap()),
        ("compare: difference", student, 1.58, sleep.difference),
        ("compare: low", student, 0.7001, sleep.low),
        ("compare: high", student, 2.4599, sleep.high),
    ] {
        table.row(figure, case, WithinPercent(known, 0.5), measured);
    }
    table.verify("published intervals");
}

#[test]
fn intervals_and_verdicts_have_their_stated_error_rates() {
    let mut table = Table::default();
    let within_run = percentage(|rng| {
        let mut trials = BlockedTrials::default();
        for burst in 0..60 {
            let is_stale = rng.random_bool(0.3);
            (0..10)
                .for_each(|_| trials.add(BootstrapBlock::new(burst / 20, burst as u64 % 20, 19), is_stale));
        }
        covers(trials.estimate(1).widest(), 0.3)
    });
    table.row("stale.blocks", "coverage; one run with bursts of ten reads", Between(90.0, 99.0), within_run);

    let empty = summarize(&ExperimentResults::default());
    let verdicts = |runs: [Repetitions; 2]| {
        let runs = runs.map(|seeds| {
            let summary = RunSummary { repetitions: Some(seeds), ..empty.clone() };
            ComparedRun { label: String::new(), summary, link: None }
        });
        Vec::from_iter(Comparison::new(runs.into()).groups[0].differences.iter().map(|it| it.verdict))
    };
    for (faults, case) in [(0.0, "no faults"), (2.0, "random faults")] {
        let independent = |rng: &mut StdRng| {
            let effects = fault_effects(rng, faults);
            draw(rng, 0.05, effects)
        };
        let coverage = percentage(|rng| covers(independent(rng).stale, 0.05 + faults * FAULT_EFFECT));
        table.row("repetitions.stale", format!("coverage; {case}"), Between(90.0, 99.5), coverage);
        let false_positives = percentage(|rng| {
            verdicts([independent(rng), independent(rng)]) != [DifferenceVerdict::NotSignificant; 6]
        });
        table.row(
            "compare: verdict",
            format!("any difference between equal systems; {case}"),
            Between(0.0, 10.0),
            false_positives,
        );
    }
    let power = percentage(|rng| {
        verdicts([0.05, 0.08].map(|base| draw(rng, base, [0.0; 10])))[0] == DifferenceVerdict::Higher
    });
    table.row("compare: verdict", "5 % against 8 % is detected; no faults", Between(80.0, 100.0), power);
    let power = percentage(|rng| {
        let effects = fault_effects(rng, 1.0);
        verdicts([0.05, 0.08].map(|mean| draw(rng, mean - FAULT_EFFECT, effects)))[0]
            == DifferenceVerdict::Higher
    });
    table.row(
        "compare: verdict",
        "5 % against 8 % is detected; the same random faults",
        Between(80.0, 100.0),
        power,
    );
    table.verify("error rates");
}
