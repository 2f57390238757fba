//! Tests that a node learns once that a peer is unreachable, and that later requests do not each wait for
//! that peer.

use std::collections::BTreeMap;

use chinwag_fuzz_net::Scenario;
use chinwag_history::history::{ConsistencyLevel, Operation};
use chinwag_observer::experiment::{ClusterPlan, ClusterShape, Experiment, RunOptions};
use chinwag_observer::workload::{Workload, WorkloadKeys, WritesUntil};

use super::run_with_workload;

const SECOND: u64 = 1_000_000_000;

/// Runs quorum requests against four nodes with N = 3. Returns the operations sent from one second after the
/// faults begin until one second before they end. If a node's first timeout ends later than that start, its
/// operations count from that timeout, which tells the node that its peers are unreachable.
fn operations(faults: &[&str], ends: &[&str]) -> Vec<Operation> {
    let mut scenario = "name = 'cut off'\nduration = '18s'\n[links]\nlatency = '2ms'\n".to_owned();
    for (at, actions) in [("3s", faults), ("14s", ends)] {
        scenario.extend(actions.iter().map(|action| format!("[[step]]\nat = '{at}'\n{action}\n")));
    }
    let keys: Vec<String> = (0..32).map(|key| format!("key{key}")).collect();
    let cluster = ClusterPlan::new(ClusterShape::Nodes(4));
    let workload = Workload {
        clients: 8,
        rate: 80.0,
        reads: 0.5,
        deletes: 0.0,
        consistency: vec![(ConsistencyLevel::Quorum, 1.0)],
        writes_until: WritesUntil::LastHeal,
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 7)
    };
    let scenario = Scenario::parse(&scenario).unwrap();
    let configuration = serde_json::Value::Null;
    let experiment = Experiment { cluster, scenario, workload, keys, seed: 7, configuration };
    let results = experiment.simulate(RunOptions::default()).unwrap();
    assert_eq!(results.violations, []);
    let mut operations = results.history.operations;
    skip_until_first(&mut operations, |it| it.sent < 4 * SECOND && !it.is_answered());
    operations.retain(|it| (4 * SECOND..13 * SECOND).contains(&it.sent));
    operations
}

/// Removes the operations that were sent to a node before its first matching operation had ended.
fn skip_until_first(operations: &mut Vec<Operation>, matches: impl Fn(&Operation) -> bool) {
    let mut ends = BTreeMap::new();
    for operation in operations.iter().filter(|operation| matches(operation)) {
        ends.entry(operation.node.clone()).or_insert_with(|| operation.done.unwrap());
    }
    operations.retain(|operation| ends.get(&operation.node).is_none_or(|end| operation.sent >= *end));
}

/// Returns true if the operation succeeded within a few round trips of 4 ms, and so did not wait for an
/// unreachable peer.
fn is_prompt(operation: &Operation) -> bool {
    let latency_ns = operation.done.map(|done| done - operation.sent);
    operation.is_answered() && latency_ns.is_some_and(|latency_ns| latency_ns < SECOND / 20)
}

#[cfg(feature = "long")]
#[test]
fn quorum_requests_stay_fast_before_two_crashes_are_detected() {
    let mut operations =
        operations(&["crash = 'node2'", "crash = 'node3'"], &["restart = 'node2'", "restart = 'node3'"]);
    operations.retain(|it| it.node == "node0" || it.node == "node1");
    assert!(operations.len() > 200, "{}", operations.len());
    let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
    assert!(slow.is_empty(), "{} of them: {slow:#?}", slow.len());
}

#[cfg(feature = "long")]
#[test]
fn one_way_link_failure_delays_requests_only_once() {
    for (from, to) in [("node0", "node1"), ("node1", "node0")] {
        let operations =
            operations(&[&format!("block = {{ from = '{from}', to = '{to}' }}")], &["heal = true"]);
        assert!(operations.len() > 400, "{}", operations.len());
        let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
        assert!(slow.is_empty(), "{from} to {to}, {} of them: {slow:#?}", slow.len());
    }
}

/// A node that lost its disk knows its peers only as seeds, and keeps dialling them from its start.
#[cfg(feature = "long")]
#[test]
fn node_that_starts_while_being_dialled_is_reached_at_once() {
    for tenth in 1..10 {
        let restart_ns = 3 * SECOND + tenth * SECOND / 10;
        let crash =
            |node: &str| format!("[[step]]\nat = '1s'\ncrash = {{ node = '{node}', lose_disk = true }}\n");
        let restart =
            |node: &str, at: u64| format!("[[step]]\nat = '{}ms'\nrestart = '{node}'\n", at / 1_000_000);
        let steps =
            [crash("node0"), crash("node1"), restart("node0", 2 * SECOND), restart("node1", restart_ns)];
        let scenario = format!("name = 'new'\nduration = '8s'\n[links]\nlatency = '2ms'\n{}", steps.concat());
        let results = run_with_workload(ClusterPlan::new(ClusterShape::Nodes(2)), &scenario, |workload| {
            workload.consistency = vec![(ConsistencyLevel::Quorum, 1.0)];
        });
        let mut operations = results.history.operations;
        // The clients of the restarted node must reconnect first, and QUIC repeats a lost handshake packet only
        // after a second. The clients of the dialling node get no such time.
        skip_until_first(&mut operations, |it| {
            it.node == "node1" && it.sent > restart_ns && it.is_answered()
        });
        operations.retain(|it| (restart_ns + SECOND / 5..6 * SECOND).contains(&it.sent));
        assert!(operations.len() > 20, "{}", operations.len());
        let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
        assert!(slow.is_empty(), "back after {restart_ns}, {} of them: {slow:#?}", slow.len());
    }
}
