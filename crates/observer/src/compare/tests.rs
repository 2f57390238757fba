//! Tests of comparisons on synthetic histories whose true differences are known.

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
use chinwag_history::metrics::{MetricsSettings, measure};
use serde_json::json;

use super::DifferenceVerdict::{Higher, Lower, NotSignificant, TooLittleData};
use super::{ComparedRun, Comparison, DifferenceVerdict};
use crate::summary::tests::small_summary;
use crate::summary::{RunDetails, RunSummary};

/// Returns a run of 2,000 reads that take between `latency_ms` and one millisecond more, or time out.
fn run(latency_ms: u64, times_out: fn(u64) -> bool) -> ComparedRun {
    let operations = (0..2000).map(|id| {
        let sent = id * 5_000_000;
        let timeout = OperationOutcome::Unknown { reason: "timeout".to_owned() };
        Operation {
            intended: sent,
            sent,
            done: Some(sent + latency_ms * 1_000_000 + id * 618_034 % 1_000_000),
            outcome: if times_out(id) { timeout } else { OperationOutcome::NotFound },
            ..Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k")
        }
    });
    let history = History { operations: operations.collect(), ..History::default() };
    let metrics = measure(&CompactHistory::from_history(&history), &MetricsSettings::default());
    let summary = RunSummary::new(&history, metrics, RunDetails::default());
    ComparedRun { label: format!("{latency_ms} ms"), summary, link: None }
}

fn verdicts(runs: [ComparedRun; 2]) -> Vec<DifferenceVerdict> {
    Comparison::new(runs.into()).groups[0].differences.iter().map(|it| it.verdict).collect()
}

#[test]
fn only_the_metric_that_changed_is_significant() {
    let expected = [NotSignificant, NotSignificant, Lower, Lower, TooLittleData, TooLittleData];
    assert_eq!(verdicts([run(3, |_| false), run(1, |_| false)]), expected);
}

#[test]
fn scattered_failures_are_significant_but_one_burst_of_as_many_is_not() {
    assert_eq!(
        verdicts([run(1, |_| false), run(1, |id| id % 25 == 0)])[1..4],
        [Higher, NotSignificant, Higher]
    );
    assert_eq!(
        verdicts([run(1, |_| false), run(1, |id| (1010..1090).contains(&id))])[1..4],
        [NotSignificant; 3]
    );
}

#[test]
fn an_outage_in_both_runs_does_not_hide_a_difference() {
    let runs = [run(1, |id| id / 300 == 2), run(1, |id| id / 300 == 2 || id % 10 == 0)];
    assert_eq!(verdicts(runs)[1], Higher);
}

#[test]
fn percentiles_among_timeouts_are_not_reported_as_equal() {
    let failing = run(1, |id| id % 10 == 0);
    assert_eq!(verdicts([failing.clone(), failing])[3], TooLittleData);
}

#[test]
fn intervals_have_a_width_that_grows_with_the_number_of_comparisons() {
    let run = run(1, |_| false);
    let [two, five] =
        [2, 5].map(|count| Comparison::new(vec![run.clone(); count]).groups.remove(0).differences);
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
    let comparison = Comparison::by_treatment(vec![
        run("a", "all", json!({})),
        run("a", "one", json!({ "n": 3, "scenario": { "step": [{ "at": "1s" }] } })),
        run("b", "one", json!({ "n": 3, "r": [1], "scenario": { "step": [{ "at": "2s" }] } })),
    ]);
    assert_eq!(comparison.unpaired, ["a/all"]);
    let [group] = &comparison.groups[..] else { panic!("{comparison}") };
    assert_eq!(json!(group.settings), json!({ "r": [null, [1]], "scenario.step[0].at": ["1s", "2s"] }));
    assert!(group.differences.iter().all(|difference| difference.verdict == TooLittleData));
}
