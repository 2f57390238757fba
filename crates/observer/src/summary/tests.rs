//! Tests that the JSON fields that scripts rely on are stable.

use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    ConsistencyLevel, History, HistoryHeader, Operation, OperationKind, OperationOutcome, ScenarioEvent,
};
use chinwag_history::pacing::LoadSummary;

use serde_json::{Value, json};

use super::{Divergence, DivergenceSample, ExchangeRecord, RepairTotals, RunSummary, SCHEMA_VERSION};
use crate::experiment::ExperimentResults;
use crate::formats::from_json;
use crate::measures::Measure;

/// Returns the summary of [`small_results`].
pub(crate) fn small_summary() -> RunSummary {
    let command = "chinwag demo --seed 7 && echo <done>".to_owned();
    RunSummary {
        program: "chinwag 0.0.0".to_owned(),
        repairs: Some(RepairTotals {
            read_repairs: 3,
            hints_delivered: 2,
            keys_by_anti_entropy: 1,
            rounds: 9,
        }),
        ..small_results(7).summarize(String::new(), command)
    }
}

/// Returns a small run with one fresh read, one stale read and one put of unknown outcome.
pub(crate) fn small_results(seed: u64) -> ExperimentResults {
    let ms = 1_000_000;
    let operation = |kind, id: u64, level| {
        let mut operation = Operation::new(id, 0, "replica0", kind, level, "k<&>\"'");
        (operation.sent, operation.done) = (id * ms, Some(id * ms + ms));
        operation.outcome = OperationOutcome::Ok;
        operation
    };
    let mut put = operation(OperationKind::Put, 1, ConsistencyLevel::One);
    put.value = Some("s0-1".to_owned());
    let mut fresh = operation(OperationKind::Get, 10, ConsistencyLevel::Quorum);
    let dot = (1, 1).into();
    fresh.returned = vec![chinwag_history::history::RecordedVersion { value: Some("s0-1".to_owned()), dot }];
    let stale = operation(OperationKind::Get, 20, ConsistencyLevel::One);
    let mut unknown = operation(OperationKind::Put, 30, ConsistencyLevel::One);
    unknown.value = Some("s0-2".to_owned());
    unknown.outcome = OperationOutcome::Unknown { reason: "timeout".to_owned() };

    let step = |at, phase: &str, fault| ScenarioEvent {
        at: at * ms,
        phase: phase.to_owned(),
        description: format!("{phase} <now> & \"here\""),
        fault,
        node_fault: None,
    };
    let history = History {
        header: HistoryHeader {
            seed: Some(seed),
            scenario: Some("<quick>start".to_owned()),
            configuration: serde_json::json!({"n": 3, "note": "</code><script>"}),
            ..HistoryHeader::default()
        },
        operations: vec![put, fresh, stale, unknown],
        events: vec![step(12, "split", true), step(25, "healed", false)],
        ..History::default()
    };
    ExperimentResults {
        compact_history: CompactHistory::from_history(&history),
        history,
        unsent: vec![Duration::ZERO; 7],
        load: LoadSummary {
            late: 40,
            behind: 30,
            idle: 1000,
            lateness_p99_ms: Some(5.0),
            ..LoadSummary::default()
        },
        converged_after: Some(Duration::from_micros(812_500)),
        exchanges: vec![ExchangeRecord {
            at: 26 * ms,
            node: "replica1".to_owned(),
            peer: "replica2".to_owned(),
            partition: 3,
            keys: 1,
        }],
        divergence: Divergence {
            keys: 8,
            samples: [(0.0, 0), (15.0, 2), (31.0, 0)]
                .map(|(at_ms, differing)| DivergenceSample { at_ms, differing })
                .into(),
        },
        ..ExperimentResults::default()
    }
}

#[test]
fn json_has_the_fields_that_scripts_rely_on() {
    let json: Value = serde_json::from_str(&small_summary().to_json()).unwrap();
    assert_eq!(json["stale"]["rate"], 0.5);
    assert_eq!(json["stale"]["count"], 1);
    assert!(json["stale"]["low"].as_f64() < Some(0.5) && json["stale"]["high"].as_f64() > Some(0.5));
    assert_eq!(json["unknown"], 1);
    assert_eq!(json["converged_after_ms"], 812.5);
    assert_eq!(json["schema_version"], SCHEMA_VERSION);
    assert_eq!((&json["seed"], &json["configuration"]["n"]), (&7.into(), &3.into()));
    assert_eq!(json["levels"][0]["level"], "one");

    let never = RunSummary { converged_after_ms: None, ..small_summary() };
    let json: Value = serde_json::from_str(&never.to_json()).unwrap();
    assert!(json["converged_after_ms"].is_null());
}

#[test]
fn summary_round_trips_through_json() {
    let summary: RunSummary = serde_json::from_str(&small_summary().to_json()).unwrap();
    assert_eq!(summary, small_summary());
}

#[test]
fn summary_of_version_0_4_gets_a_table_with_the_figures_that_it_has() {
    let rate = |count: u64, n: u64| json!({ "rate": count as f64 / n as f64, "count": count, "uncertain": 0, "n": n });
    let phase = json!({
        "name": "healed", "from_ms": 0.0, "to_ms": 9.0, "has_fault": false, "is_recovery": true,
        "stale": rate(1, 2), "failed": rate(1, 4), "agreement": { "is_reached": false, "after_ms": 70.0 },
    });
    let mut old = json!(small_summary());
    old.as_object_mut().unwrap().remove("results");
    (old["schema_version"], old["phases"], old["stalest_ms"]) = (json!(3), json!([phase]), json!(18.0));
    (old["unconverged"], old["convergence"]) =
        (json!({ "keys": 2, "cause": "a reason" }), json!({ "keys": 8 }));
    let read = |old: &Value| from_json(&old.to_string()).unwrap().remove(0);
    let cells = |old: &Value| {
        let results = read(old).results;
        let measures =
            [Measure::Stale, Measure::Failed, Measure::StalestMs, Measure::RecoveryMs, Measure::Lost];
        (
            results.seeds.len(),
            results.phases.len(),
            measures.map(|it| it.format(results.figure(it))).join(", "),
        )
    };
    assert_eq!(cells(&old), (1, 1, "50.0 %, 25.0 %, 18.0 ms, not in 70.0 ms, -".to_owned()));
    assert_eq!(read(&old).describe_unconverged().unwrap(), "2 of 8 keys did not converge, because a reason");

    let seed = |seed| json!({ "seed": seed, "stale": rate(1, 5), "failed": rate(0, 9), "phases": [phase] });
    let mut stale = rate(2, 10);
    (stale["low"], stale["high"]) = (json!(0.1), json!(0.4));
    old["repetitions"] =
        json!({ "stale": stale, "failed": rate(0, 18), "phases": [phase], "runs": [seed(7), seed(8)] });
    assert_eq!(cells(&old), (2, 1, "20.0 %, 0 %, -, not in 70.0 ms, -".to_owned()));
    assert_eq!(read(&old).results.figure(Measure::Stale).high, Some(0.4));
}
