//! Tests that the JSON fields that scripts rely on are stable.

use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    ConsistencyLevel, History, HistoryHeader, Operation, OperationKind, OperationOutcome, ScenarioEvent,
};
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_history::pacing::LoadSummary;

use super::{
    Convergence, Divergence, DivergenceSample, ExchangeRecord, RepairTotals, RunDetails, RunSummary,
    SCHEMA_VERSION,
};
use crate::failure_detection::FailureDetectorStats;

/// Returns the summary of a small run with one fresh read, one stale read and one put of unknown outcome.
pub(crate) fn small_summary() -> RunSummary {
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
            seed: Some(7),
            scenario: Some("<quick>start".to_owned()),
            configuration: serde_json::json!({"n": 3, "note": "</code><script>"}),
            ..HistoryHeader::default()
        },
        operations: vec![put, fresh, stale, unknown],
        events: vec![step(12, "split", true), step(25, "healed", false)],
        ..History::default()
    };
    let details = RunDetails {
        phases: Vec::new(),
        lost_to_skew: None,
        utilization: None,
        unconverged: None,
        undecided: None,
        region_bytes: Vec::new(),
        traffic: None,
        treatment: String::new(),
        faults: Vec::new(),
        linearizability: None,
        bounds_only_counters: 0,
        sessions: None,
        leader: None,
        unsent: 7,
        load: LoadSummary {
            late: 40,
            behind: 30,
            idle: 1000,
            lateness_p99_ms: Some(5.0),
            ..LoadSummary::default()
        },
        command: "chinwag demo --seed 7 && echo <done>".to_owned(),
        program: "chinwag 0.0.0".to_owned(),
        converged_after_ms: Some(812.5),
        violations: Vec::new(),
        repairs: Some(RepairTotals {
            read_repairs: 3,
            hints_delivered: 2,
            keys_by_anti_entropy: 1,
            rounds: 9,
        }),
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
        convergence: Convergence::new(8, [300, 812, 300].map(Duration::from_millis).into_iter()),
        failure_detector: Some(FailureDetectorStats {
            converged_after_ms: Some(640.0),
            ..FailureDetectorStats::default()
        }),
    };
    RunSummary::new(
        &history,
        measure(&CompactHistory::from_history(&history), &MetricsSettings::default()),
        details,
    )
}

#[test]
fn json_has_the_fields_that_scripts_rely_on() {
    let json: serde_json::Value = serde_json::from_str(&small_summary().to_json()).unwrap();
    assert_eq!(json["stale"]["rate"], 0.5);
    assert_eq!(json["stale"]["count"], 1);
    assert!(json["stale"]["low"].as_f64() < Some(0.5) && json["stale"]["high"].as_f64() > Some(0.5));
    assert_eq!(json["unknown"], 1);
    assert_eq!(json["converged_after_ms"], 812.5);
    assert_eq!(json["schema_version"], SCHEMA_VERSION);
    assert_eq!((&json["seed"], &json["configuration"]["n"]), (&7.into(), &3.into()));
    assert_eq!(json["levels"][0]["level"], "one");

    let never = RunSummary { converged_after_ms: None, ..small_summary() };
    let json: serde_json::Value = serde_json::from_str(&never.to_json()).unwrap();
    assert!(json["converged_after_ms"].is_null());
}

#[test]
fn summary_round_trips_through_json() {
    let summary: RunSummary = serde_json::from_str(&small_summary().to_json()).unwrap();
    assert_eq!(summary, small_summary());
}

#[test]
fn convergence_counts_keys_by_time() {
    let convergence = small_summary().convergence;
    let steps: Vec<_> = convergence.steps.iter().map(|step| (step.after_ms, step.converged)).collect();
    assert_eq!(steps, [(300.0, 2), (812.0, 3)]);
    assert_eq!(
        [0.25, 0.3, 0.5].map(|share| convergence.time_to_reach_ms(share)),
        [Some(300.0), Some(812.0), None]
    );
    assert_eq!(
        Convergence::new(0, std::iter::empty()).time_to_reach_ms(0.0),
        None,
        "there is nothing to agree on"
    );
}
