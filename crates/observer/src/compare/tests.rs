//! Tests of comparisons on synthetic histories whose true differences are known.

use std::ops::Range;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
use serde_json::json;

use super::DifferenceVerdict::{Higher, Lower, NotSignificant, TooFewSeeds, TooLittleData};
use super::{ComparedRun, Comparison, DifferenceVerdict};
use crate::experiment::ExperimentResults;
use crate::measures::Measure;
use crate::summary::tests::small_summary;
use crate::summary::{RepeatedRun, RunSummary};

const MEASURES: [Measure; 6] = [
    Measure::Stale,
    Measure::Failed,
    Measure::ReadP50Ms,
    Measure::ReadP99Ms,
    Measure::WriteP50Ms,
    Measure::WriteP99Ms,
];

/// Returns a run with 400 reads per seed, which take between `latency_ms` and one millisecond more. `timeouts`
/// returns the number of reads that time out with a seed.
fn run(seeds: Range<u64>, latency_ms: u64, timeouts: fn(u64) -> u64) -> ComparedRun {
    let mut repeated = RepeatedRun::default();
    for seed in seeds {
        let operations = (0..400).map(|id| {
            let sent = id * 5_000_000;
            let (latency_ns, outcome) = if id < timeouts(seed) {
                (1_000_000_000, OperationOutcome::Unknown { reason: "timeout".to_owned() })
            } else {
                (latency_ms * 1_000_000 + seed * seed * 618_034 % 1_000_000, OperationOutcome::NotFound)
            };
            let read = Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k");
            Operation { intended: sent, sent, done: Some(sent + latency_ns), outcome, ..read }
        });
        let mut history = History { operations: operations.collect(), ..History::default() };
        history.header.seed = Some(seed);
        let compact_history = CompactHistory::from_history(&history);
        repeated.add(&ExperimentResults { history, compact_history, ..ExperimentResults::default() });
    }
    ComparedRun { label: format!("{latency_ms} ms"), summary: repeated.finish().unwrap(), link: None }
}

fn verdicts(runs: [ComparedRun; 2]) -> Vec<DifferenceVerdict> {
    Comparison::new(runs.into(), &MEASURES).groups[0].differences.iter().map(|it| it.verdict).collect()
}

#[test]
fn only_the_metric_that_changed_is_significant() {
    let expected = [NotSignificant, NotSignificant, Lower, Lower, TooLittleData, TooLittleData];
    assert_eq!(verdicts([run(0..5, 3, |_| 0), run(0..5, 1, |_| 0)]), expected);
}

#[test]
fn row_shows_the_values_whose_difference_it_tests() {
    // The seeds add 0, 0.618, 0.472, 0.562 and 0.889 ms. Over all requests, the p99 is that of the slowest seed.
    let runs = vec![run(0..5, 3, |_| 0), run(0..1, 1, |_| 0)];
    let text = Comparison::new(runs, &[Measure::ReadP99Ms]).to_string();
    let row = text.lines().nth(2).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(row.starts_with("read latency, p99 3.51 ms 1.00 ms -2.51 ms"), "{text}");
}

#[test]
fn too_few_seeds_give_no_verdict() {
    for seeds in [0..1, 0..4] {
        assert_eq!(verdicts([run(0..5, 1, |_| 0), run(seeds, 9, |_| 100)]), [TooFewSeeds; 6]);
    }
}

#[test]
fn failures_with_every_seed_are_significant_but_as_many_with_one_seed_are_not() {
    let healthy = run(0..5, 1, |_| 0);
    assert_eq!(verdicts([healthy.clone(), run(0..5, 1, |_| 16)])[1..4], [Higher, NotSignificant, Higher]);
    let burst = run(0..5, 1, |seed| if seed == 2 { 80 } else { 0 });
    assert_eq!(verdicts([healthy, burst])[1..4], [NotSignificant, NotSignificant, TooLittleData]);
}

#[test]
fn an_outage_with_a_shared_seed_does_not_hide_a_difference() {
    let baseline = run(0..5, 1, |seed| if seed == 2 { 150 } else { 0 });
    assert_eq!(verdicts([baseline, run(1..6, 1, |seed| if seed == 2 { 190 } else { 40 })])[1], Higher);
}

#[test]
fn percentiles_among_timeouts_are_not_reported_as_equal() {
    let failing = run(0..5, 1, |_| 40);
    assert_eq!(verdicts([failing.clone(), failing])[3], TooLittleData);
}

#[test]
fn intervals_have_a_width_that_grows_with_the_number_of_comparisons() {
    let runs = [run(0..5, 1, |_| 0), run(5..10, 1, |_| 0)];
    let [two, five] = [2, 5].map(|count| {
        Comparison::new(runs.iter().cycle().take(count).cloned().collect(), &MEASURES)
            .groups
            .remove(0)
            .differences
    });
    for (two, five) in two.iter().zip(&five).take(3) {
        assert!(Some(0.0) < two.high && two.high < five.high, "{two:?} {five:?}");
    }
}

#[test]
fn treatments_are_paired_by_name_and_settings_by_path() {
    let run = |label: &str, treatment: &str, configuration| {
        let summary = RunSummary { treatment: treatment.to_owned(), configuration, ..small_summary() };
        ComparedRun { label: label.to_owned(), summary, link: None }
    };
    let comparison = Comparison::by_treatment(
        vec![
            run("a", "all", json!({})),
            run("a", "one", json!({ "n": 3, "scenario": { "step": [{ "at": "1s" }] } })),
            run("b", "one", json!({ "n": 3, "r": [1], "scenario": { "step": [{ "at": "2s" }] } })),
        ],
        &[],
    );
    assert_eq!(comparison.unpaired, ["a/all"]);
    let [group] = &comparison.groups[..] else { panic!("{comparison}") };
    assert_eq!(json!(group.settings), json!({ "r": [null, [1]], "scenario.step[0].at": ["1s", "2s"] }));
    assert!(group.differences.iter().all(|difference| difference.verdict == TooFewSeeds));
}
