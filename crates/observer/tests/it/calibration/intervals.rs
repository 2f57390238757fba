//! Calibrates intervals and comparisons on published examples, and on random runs whose true rates are known.
//! `benches/comparison.rs` repeats the random checks with simulated clusters.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_history::statistics::{BlockedTrials, BootstrapBlock, PairedDifference, Rate};
use chinwag_observer::compare::{ComparedRun, Comparison, DifferenceVerdict};
use chinwag_observer::experiment::ExperimentResults;
use chinwag_observer::measures::{Measure, ResultTable, SeedResults, SeedSamples};
use chinwag_observer::summary::RunSummary;
use chinwag_observer::sweep::ProbeResults;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::checker::check_history;
use super::staleness::{get, put, scripted_history};
use super::summarize;
use super::table::Known::{Between, WithinPercent};
use super::table::Table;
use crate::advise::query;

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

/// The measures that [`draw`] records.
const DRAWN: [Measure; 6] = [
    Measure::Stale,
    Measure::Failed,
    Measure::MeanMs,
    Measure::ReadP50Ms,
    Measure::ReadP99Ms,
    Measure::ReadP999Ms,
];

/// Draws ten runs in which a read is stale, fails, and is a fresh probe with the probability `base` plus the effect of the run's
/// faults. A read takes an exponential time, whose mean is 1 ms plus 1 ms for each unit of that effect.
fn draw(rng: &mut StdRng, base: f64, effects: [f64; 10]) -> ResultTable {
    let runs = (0..).zip(effects).map(|(seed, effect)| {
        let mut samples = SeedSamples::new(Some(seed), &[], DRAWN.into());
        let mut hits = 0;
        for _ in 0..READS {
            let is_hit = rng.random::<f64>() < base + effect;
            hits += u64::from(is_hit);
            let period = samples.at(Duration::ZERO);
            period.record(Measure::Stale, Some(is_hit));
            period.record_outcome(false, Some(is_hit));
            let latency = Duration::from_secs_f64(exponential(rng) * (1.0 + effect) / 1000.0);
            period.record_latency(false, latency.as_nanos().try_into().unwrap(), false);
        }
        samples.freshness =
            Some(ProbeResults { probes: READS, fresh_probes: hits, ..ProbeResults::default() });
        samples
    });
    runs.collect()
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
            (0..10).for_each(|_| {
                trials.add(BootstrapBlock::new(burst / 20, burst as u64 % 20, 19), Some(is_stale))
            });
        }
        covers(trials.estimate(1), 0.3)
    });
    table.row(
        "{stale, levels.stale, regions.stale}.{low, high}",
        "coverage; one run with bursts of ten reads",
        Between(90.0, 99.0),
        within_run,
    );

    let empty = summarize(&ExperimentResults::default());
    let verdicts = |runs: [ResultTable; 2]| {
        let runs = runs.map(|results| {
            let summary = RunSummary { results, ..empty.clone() };
            ComparedRun { label: String::new(), summary, link: None }
        });
        Vec::from_iter(
            Comparison::new(runs.into(), &DRAWN[..5]).groups[0].differences.iter().map(|it| it.verdict),
        )
    };
    for (faults, case) in [(0.0, "no faults"), (2.0, "random faults")] {
        let independent = |rng: &mut StdRng| {
            let effects = fault_effects(rng, faults);
            draw(rng, 0.05, effects)
        };
        for (measure, most) in [(Measure::Stale, 99.5), (Measure::Failed, 100.0)] {
            let coverage = percentage(|rng| {
                covers(independent(rng).figure(measure).rate(), 0.05 + faults * FAULT_EFFECT)
            });
            let figure = format!("results: {measure}.{{low, high}}");
            table.row(&figure, format!("coverage; {case}"), Between(90.0, most), coverage);
        }
        let false_positives = percentage(|rng| {
            verdicts([independent(rng), independent(rng)]) != [DifferenceVerdict::NotSignificant; 5]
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

/// Counts how often the intervals in JSON outputs contain the true values.
#[derive(Default)]
struct Coverage(BTreeMap<String, Vec<bool>>);

impl Coverage {
    /// Records the interval in the fields `bounds` of `object`. A missing bound counts as a miss.
    fn add(&mut self, prefix: &str, object: &Value, bounds: [&str; 2], truth: f64) {
        let [low, high] = bounds.map(|name| object[name].as_f64().unwrap_or(f64::NAN));
        self.0
            .entry(format!("{prefix}{{{}}}", bounds.join(", ")))
            .or_default()
            .push((low..=high).contains(&truth));
    }
}

/// Returns the history of 200 clients that each write and read two keys, and read the first again. The last
/// read misses its write with the probability `stale`, and then violates every guarantee. Every request takes a
/// uniform time of up to 1 ms.
fn random_history(rng: &mut StdRng, stale: f64) -> History {
    let mut history = scripted_history();
    history.operations.clear();
    for session in 0..200 {
        let id = 5 * u64::from(session);
        let sent = |step: u64| (id + step) * 2_000_000;
        let script = [
            put(id, id, "a", sent(0)),
            get(id + 1, id, "a", sent(1), [id]),
            put(id + 2, id + 2, "a", sent(2)),
            get(id + 3, id + 2, "a", sent(3), [id + 2]),
            get(id + 4, id, "a", sent(4), (!rng.random_bool(stale)).then_some(id)),
        ];
        history.operations.extend(script.map(|operation| Operation {
            session,
            done: Some(operation.sent + rng.random_range(0..1_000_000)),
            ..operation
        }));
    }
    history
}

#[test]
fn intervals_in_every_output_cover_the_true_values() {
    const BOUNDS: [&str; 2] = ["low", "high"];
    let mut rng = StdRng::seed_from_u64(1);
    let mut coverage = Coverage::default();
    let query = query("", 0.99, 10);
    for _ in 0..TRIALS {
        let history = random_history(&mut rng, 0.3);
        let summary = json!(measure(&CompactHistory::from_history(&history), &MetricsSettings::default()));
        for (prefix, part) in
            [("", &summary), ("levels.", &summary["levels"][0]), ("regions.", &summary["regions"][0])]
        {
            coverage.add(&format!("{prefix}stale."), &part["stale"], BOUNDS, 0.1);
            for name in ["latency", "service_time"] {
                for (kind, latency) in part[name].as_object().into_iter().flatten() {
                    coverage.add(
                        &format!("{prefix}{name}.{kind}.spectrum."),
                        &latency["spectrum"][10],
                        ["low_ms", "high_ms"],
                        0.9,
                    );
                }
            }
        }
        let check = &check_history(&history)["levels"][0];
        for name in ["stale", "baseline_stale"] {
            coverage.add(&format!("check: levels.{name}."), &check[name], BOUNDS, 0.1);
        }
        for (name, rate) in check["guarantees"].as_object().unwrap() {
            coverage.add(
                &format!("check: levels.guarantees.{name}."),
                rate,
                BOUNDS,
                if name == "monotonic-reads" { 0.3 } else { 0.1 },
            );
        }
        let last_reads = summary["levels"][0]["visibility"]["bins"].as_array().unwrap().last().unwrap();
        coverage.add("levels.visibility.bins.fresh.", &last_reads["fresh"], BOUNDS, 0.7);

        let effects = fault_effects(&mut rng, 2.0);
        let [seeds, staler] = [0.05, 0.08].map(|base| draw(&mut rng, base, effects));
        let [before, after] = [&seeds, &staler].map(|it| SeedResults::rates(&it.seeds, Measure::Stale));
        let change = PairedDifference::of(&before, &after).unwrap();
        coverage.add(
            "sweep: change in stale reads, ",
            &json!({ "low": change.low, "high": change.high }),
            BOUNDS,
            0.03,
        );
        coverage.add(
            "results: mean_ms.",
            &json!(seeds.figure(Measure::MeanMs)),
            BOUNDS,
            1.0 + 2.0 * FAULT_EFFECT,
        );
        let advice = json!(query.evaluate(query.candidates(3)[0], &seeds));
        coverage.add("advise: candidates.", &advice, BOUNDS, 0.05 + 2.0 * FAULT_EFFECT);

        let calm = draw(&mut rng, 0.05, [0.0; 10]);
        for (measure, tail) in
            [(Measure::ReadP50Ms, 0.5), (Measure::ReadP99Ms, 0.01), (Measure::ReadP999Ms, 0.001)]
        {
            let mut figure = calm.figure(measure);
            // Four thousand reads give the 99.9th percentile no upper bound.
            figure.high = figure.high.or_else(|| (measure == Measure::ReadP999Ms).then_some(f64::MAX));
            coverage.add(&format!("results: {measure}."), &json!(figure), BOUNDS, -libm::log(tail));
        }
    }
    let mut table = Table::default();
    for (figure, trials) in coverage.0 {
        let covered = trials.iter().filter(|&&is_covered| is_covered).count();
        table.row(&figure, "coverage", Between(90.0, 100.0), 100.0 * covered as f64 / trials.len() as f64);
    }
    table.verify("coverage");
}
