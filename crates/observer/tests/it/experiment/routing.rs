//! Tests of the sessions that fail over.

use std::assert_matches;

use chinwag_history::history::OperationOutcome;
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_observer::measures::{Measure, ResultTable};
use chinwag_observer::overview::overview;
use chinwag_observer::spec::ExperimentFile;

use super::*;

const SECOND: u64 = 1_000_000_000;

const CRASH: &str = r#"
    name = "crash"
    duration = "12s"
    step = [{ at = "1s", crash = "node0" }, { at = "6s", restart = "node0" }]
"#;

fn operations(scenario: &str, routing: SessionRouting, level: ConsistencyLevel) -> Vec<Operation> {
    let results = run_with_workload(ClusterPlan::new(ClusterShape::Nodes(3)), scenario, |workload| {
        workload.routing = routing;
        workload.clients = 18;
        workload.rate = 60.0;
        workload.context_share = 0.0;
        workload.consistency = vec![(level, 1.0)];
    });
    assert_eq!(results.violations, []);
    results.history.operations
}

#[cfg(feature = "long")]
#[test]
fn sessions_leave_a_crashed_node_and_return_to_it() {
    for routing in [
        SessionRouting::Failover,
        SessionRouting::Random,
        SessionRouting::FirstReplica,
        SessionRouting::RandomReplica,
    ] {
        let operations = operations(CRASH, routing, ConsistencyLevel::Quorum);
        let failed: Vec<_> = operations.iter().filter(|it| !it.is_answered()).collect();
        assert!(!failed.is_empty(), "a write with an unknown outcome is not sent again");
        for operation in &failed {
            assert!(operation.is_write() && operation.node == "node0", "{operation:?}");
            assert_matches!(operation.outcome, OperationOutcome::Unknown { .. }, "{operation:?}");
        }
        let sessions: BTreeSet<_> = failed.iter().map(|it| it.session).collect();
        assert_eq!(sessions.len(), failed.len(), "a session tries the crashed node once");

        let is_retried =
            |read: &Operation| read.is_answered_read() && read.done > Some(read.sent + SECOND / 5);
        assert!(operations.iter().any(is_retried), "the latency includes the failed attempt");
        assert!(operations.iter().any(|it| it.node == "node0" && it.sent > 6 * SECOND), "{routing:?}");
    }
}

#[cfg(feature = "long")]
#[test]
fn reads_leave_a_crashed_node_before_their_timeout() {
    for (kind, workload) in
        [("siblings", "mixed"), ("lww", "mixed"), ("typed", "counters"), ("register", "registers")]
    {
        let file = format!(
            "{CRASH}
            topology.nodes = 3
            replication.kind = '{kind}'
            workload = {{ workload = '{workload}', rate = 60 }}"
        );
        let operations = simulate_file(&file).history.operations;
        let reads = operations.iter().filter(|it| it.is_answered_read());
        let slowest = reads.filter_map(|read| Some(read.done? - read.sent)).max().unwrap();
        assert!((SECOND / 5..SECOND).contains(&slowest), "{kind}: {slowest}");
    }
}

#[test]
fn an_error_response_causes_no_failover() {
    let isolated = r#"
        name = "isolated"
        duration = "6s"
        step = [{ at = "1s", partition = [["node0"], ["node1", "node2"]] }, { at = "4s", heal = true }]
    "#;
    let operations = operations(isolated, SessionRouting::Failover, ConsistencyLevel::Quorum);
    assert!(operations.iter().any(|it| !it.is_write() && !it.is_answered()));
    assert!(operations.iter().all(|it| it.node == format!("node{}", it.session % 3)));
}

#[cfg(feature = "long")]
#[test]
fn random_routing_is_uniform_and_reproducible() {
    let run = || operations("name = 'calm'\nduration = '5s'", SessionRouting::Random, ConsistencyLevel::One);
    let operations = run();
    for offset in 0..3 {
        let hits = operations.iter().filter(|it| it.node == format!("node{}", (it.session + offset) % 3));
        let share = hits.count() as f64 / operations.len() as f64;
        assert!((0.25..0.42).contains(&share), "{share}");
    }
    assert_eq!(operations, run());
}

fn simulate_file(text: &str) -> ExperimentResults {
    let spec = ExperimentFile::parse("x.toml", text).unwrap().resolve(&[]).unwrap();
    spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap()
}

/// With random replicas, a read overtakes the write only if both clients use their own nodes. Both nodes are replicas
/// of half of the keys, so 1/2 × 1/9 of the reads are stale.
#[test]
fn immediate_reads_are_fresh_at_the_first_replica_and_after_crossing_a_link() {
    for (routing, expected) in [("first_replica", 0.0..=0.0), ("random_replica", 0.02..=0.09)] {
        let results = simulate_file(&format!(
            "duration = '4s'\nlinks.latency = '50ms'\nreplication = {{ r = 1, anti_entropy = 'off' }}\n\
             workload = {{ workload = 'probe', probe_until = '0s', rate = 100, routing = '{routing}' }}"
        ));
        let metrics = measure(&results.compact_history, &MetricsSettings::default());
        assert!(expected.contains(&metrics.stale.rate.unwrap()), "{routing}: {:?}", metrics.stale);
        let local = ResultTable::from_iter([results.samples()]).figure(Measure::LocalReads);
        assert_eq!((local.value, metrics.nodes.len()), (Some(1.0), 4));
    }
}

#[cfg(feature = "long")]
#[test]
fn overloaded_nodes_violate_no_invariant() {
    let results = simulate_file("duration = '5s'\nsimulation.service_time = '100ms'\nworkload.rate = 1000");
    assert_eq!((results.undecided.is_some(), results.describe_violation()), (true, None));
    let text = overview(&[results.summarize(String::new(), String::new())]);
    assert!(text.contains("overloaded") && !text.contains("No invariant"), "{text}");
}
