//! Tests of when a workload stops writing, with an outage that heals early in the run.

use std::sync::Arc;

use chinwag_history::history::OperationKind;
use chinwag_observer::experiment::{ClusterPlan, ClusterShape, ExperimentResults};
use chinwag_observer::workload::{TraceFile, TraceReplay, Workload, WritesUntil};

use super::run_with_workload;

/// Returns the results of a run, and the send times of its puts in milliseconds.
fn run(adjust: impl FnOnce(&mut Workload)) -> (ExperimentResults, Vec<u64>) {
    let scenario = "name = 'outage'\nduration = '3s'\nlinks = { latency = '4ms' }\n\
                    step = [{ at = '800ms', crash = 'node2' }, { at = '1s', restart = 'node2' }]";
    let results = run_with_workload(ClusterPlan::new(ClusterShape::Nodes(3)), scenario, adjust);
    assert_eq!(results.violations, []);
    let puts = results.history.operations.iter().filter(|operation| operation.kind == OperationKind::Put);
    let times = puts.map(|put| put.sent / 1_000_000).collect();
    (results, times)
}

#[test]
fn early_end_of_writes_is_reported_and_optional() {
    let (results, puts) = run(|_| {});
    let stop = results.load.writes_stopped.unwrap();
    assert!(stop.at_ms == 1000.0 && stop.later_read_share > 0.4, "{stop}");
    assert!(puts.iter().all(|&sent_ms| sent_ms <= 1000), "{puts:?}");

    let (results, puts) = run(|workload| workload.writes_until = WritesUntil::End);
    assert_eq!(results.load.writes_stopped, None);
    assert!(puts.iter().any(|&sent_ms| sent_ms > 2000), "{puts:?}");
}

#[test]
fn trace_writes_until_its_last_row() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "0,a,put,key0,50\n2,b,get,key0,\n2.999,a,put,key1,\n2.999,a,put,key1,\n").unwrap();
    let replay = TraceReplay::new(Arc::new(TraceFile::open(file.path()).unwrap()), 1.0).unwrap();
    let (results, puts) = run(|workload| workload.trace = Some(replay));
    assert_eq!((puts.len(), results.unsent.len(), results.load.writes_stopped), (3, 0, None));
}
