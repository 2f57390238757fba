//! Tests of failure detection in simulated clusters of twenty nodes, under network partitions and restarts.
//! Each test runs one seed. Commands such as `chinwag experiment soak scenarios/halves.toml --nodes 20 --rate 20
//! --seeds 1..50` run more.

use std::path::Path;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind, OperationOutcome};
use chinwag_node::membership;
use chinwag_observer::experiment::{ClusterPlan, ClusterShape, Experiment, ExperimentResults, RunOptions};
use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::workload::{Workload, WorkloadKeys};

/// Runs a bundled scenario on twenty nodes under a light load.
fn run_scenario(scenario: &str, seed: u64) -> ExperimentResults {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios").join(scenario);
    let file = ExperimentFile::parse(scenario, std::fs::read_to_string(path).unwrap()).unwrap();
    let keys: Vec<String> = (0..64).map(|key| format!("key{key}")).collect();
    let workload = Workload {
        clients: 20,
        rate: 20.0,
        reads: 0.5,
        deletes: 0.0,
        context_share: 0.5,
        consistency: vec![(ConsistencyLevel::One, 1.0)],
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 1)
    };
    let experiment = Experiment {
        cluster: ClusterPlan {
            anti_entropy: Some(Duration::from_secs(2)),
            ..ClusterPlan::new(ClusterShape::Nodes(20))
        },
        scenario: file.resolve(&[]).unwrap().scenario,
        workload,
        keys,
        seed,
        configuration: serde_json::Value::Null,
    };
    experiment.simulate(RunOptions::default()).unwrap()
}

/// Asserts that no invariant was violated, that no healthy node was declared down by a peer that could reach
/// it, and that all nodes agreed on the membership within 5 s after the last fault was healed.
fn assert_membership_converges(results: &ExperimentResults) {
    assert_eq!(results.violations, []);
    assert_eq!(results.failure_detector.false_positives, []);
    let one_view = results.failure_detector.converged_after_ms.expect("all agree again");
    println!("one view {one_view} ms after the last heal");
    assert!(one_view <= 5000.0, "{one_view} ms");
}

#[cfg(feature = "long")]
#[test]
fn both_sides_of_a_network_partition_serve_and_converge_within_five_seconds() {
    let results = run_scenario("halves.toml", 1);
    assert_membership_converges(&results);
    // The window starts when each half has declared all nodes of the other half down. Their suspicions expire
    // one after another.
    let window_ns = 20_000_000_000..35_000_000_000;
    let first_half = |operation: &Operation| {
        operation.node.strip_prefix("node").and_then(|it| it.parse::<u32>().ok()).is_some_and(|it| it < 10)
    };
    for half in [true, false] {
        let during = results
            .history
            .operations
            .iter()
            .filter(|op| window_ns.contains(&op.sent) && first_half(op) == half);
        for kind in [OperationKind::Get, OperationKind::Put] {
            let requests: Vec<_> = during.clone().filter(|op| op.kind == kind).collect();
            let served = requests
                .iter()
                .filter(|op| matches!(op.outcome, OperationOutcome::Ok | OperationOutcome::NotFound))
                .count();
            println!("{kind:?}: {served} of {} served at ONE by one half", requests.len());
            // A get or a put needs one primary of its key on its own side, and one key in nine has none.
            assert!(
                requests.len() > 30 && served >= requests.len() * 3 / 4,
                "{kind:?}: {served} of {}",
                requests.len()
            );
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn one_way_network_partition_causes_no_false_positives() {
    assert_membership_converges(&run_scenario("one-way.toml", 1));
}

/// A restarted node contacts 16 peers itself, and gossip misses each of the other three with a probability of
/// about 1 in 2,000. That peer then waits for a push/pull, and the jitter between two of those is at most half an
/// interval.
#[cfg(feature = "long")]
#[test]
fn each_rolling_restart_is_known_to_all_by_the_next_push_pull() {
    let results = run_scenario("rolling-restart.toml", 2);
    assert_membership_converges(&results);
    let known = results.failure_detector.restart_known_after_ms.expect("members restarted");
    println!("a restart was known everywhere within {known} ms");
    let bound = membership::Config::default().sync_interval.mul_f64(1.5);
    assert!(known <= bound.as_secs_f64() * 1000.0, "{known} ms");
}
