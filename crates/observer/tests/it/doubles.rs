//! Tests of the invariant checks, with test doubles. Each test gives one node of a running cluster a
//! defective engine, seed, runtime or socket, and asserts that exactly the corresponding invariants are
//! violated.

pub(crate) mod engine;
mod runtime;
mod socket;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, Scenario};
use chinwag_history::history::ConsistencyLevel;
use chinwag_history::invariants::Invariant;
use chinwag_node::{Environment, WallClock};
use chinwag_sim::{EngineInterceptor, InterceptedEngine, Testbed, virtual_time_runtime};
use engine::{
    AltersContext, CommitsLate, DropsSibling, DropsWrites, HidesHints, InventsValues, KeepsSuperseded,
    LeaksTasks, Rewriting,
};

use chinwag_observer::experiment::{ClusterPlan, ClusterShape, Experiment, ExperimentResults, RunOptions};
use chinwag_observer::workload::{Workload, WorkloadKeys, WritesUntil};

/// Four seconds of writes, then a restart. An engine's defects show only after the restart, because until
/// then the node serves the correct records from memory.
const RESTARTED: &str = r#"
name = "restarted"
duration = "6s"
[[step]]
at = "4s"
crash = "node0"
[[step]]
at = "4500ms"
restart = "node0"
"#;

const NO_FAULTS: &str = "name = 'calm'\nduration = '5s'\n[links]\nlatency = '2ms'";

fn experiment(nodes: u16, scenario: &str) -> Experiment {
    let keys: Vec<String> = (0..8).map(|key| format!("key{key}")).collect();
    Experiment {
        cluster: ClusterPlan {
            anti_entropy: Some(Duration::from_secs(1)),
            ..ClusterPlan::new(ClusterShape::Nodes(nodes))
        },
        scenario: Scenario::parse(scenario).unwrap(),
        workload: Workload {
            clients: 6,
            rate: 40.0,
            reads: 0.5,
            deletes: 0.0,
            context_share: 0.6,
            consistency: vec![(ConsistencyLevel::One, 1.0)],
            writes_until: WritesUntil::LastHeal,
            ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 7)
        },
        keys,
        seed: 7,
        configuration: serde_json::Value::Null,
    }
}

/// Simulates `experiment`, with each node's environment passed through `hook`.
fn simulate(
    experiment: Experiment,
    hook: impl Fn(&str, Environment) -> Environment + Send + Sync + 'static,
) -> ExperimentResults {
    virtual_time_runtime().block_on(async {
        let testbed = Testbed::simulated(FaultTable::new(experiment.seed)).with_environment_hook(hook);
        Box::pin(experiment.run_on_testbed(testbed, RunOptions::default())).await.unwrap()
    })
}

/// Returns a hook that gives the engine of the named node the defect `defect`.
fn with_defect(
    target: &'static str,
    defect: impl EngineInterceptor + Clone + 'static,
) -> impl Fn(&str, Environment) -> Environment + Send + Sync {
    move |node, environment| match node == target {
        true => Environment {
            engine: Arc::new(InterceptedEngine {
                inner: environment.engine.clone(),
                interceptor: Arc::new(defect.clone()),
            }),
            ..environment
        },
        false => environment,
    }
}

/// Removes Merkle tree violations, which occur by chance: a write that is acknowledged only after the restart
/// is in the tree as the store wrote it, but on disk as the engine altered it.
fn without_merkle_violations(mut results: ExperimentResults) -> ExperimentResults {
    results.violations.retain(|it| it.invariant != Invariant::MerkleTreesConsistent);
    results
}

#[track_caller]
fn assert_violates<const N: usize>(results: &ExperimentResults, invariants: [Invariant; N]) {
    let violations = &results.violations;
    assert_eq!(results.violated_invariants(), BTreeSet::from(invariants), "{violations:#?}");
    assert!(
        violations.iter().map(|it| it.invariant).collect::<BTreeSet<_>>() == results.violated_invariants()
    );
}

/// Without a defect, the experiments of this file violate no invariant.
#[cfg(feature = "long")]
#[test]
fn correct_components_violate_nothing() {
    for (nodes, scenario) in [(1, RESTARTED), (4, NO_FAULTS), (4, socket::MUTE_AFTER_WRITING)] {
        let results = simulate(experiment(nodes, scenario), |_, environment| environment);
        assert_violates(&results, []);
        assert!(results.history.operations.iter().any(|op| op.returned.len() > 1), "siblings were read");
        assert_eq!(results.undecided, None);
        assert!(results.queues.iter().any(|queue| queue.high_water > 0), "{:?}", results.queues);
    }
}

/// The version that a dropped write had superseded reappears, so two invariants are violated.
#[test]
fn dropped_writes_are_detected() {
    let results = simulate(experiment(1, RESTARTED), with_defect("node0", Rewriting(DropsWrites::default())));
    assert_violates(
        &without_merkle_violations(results),
        [Invariant::AcknowledgedWriteKept, Invariant::NoResurrection],
    );
}

#[test]
fn invented_value_is_detected() {
    let results =
        simulate(experiment(1, RESTARTED), with_defect("node0", Rewriting(InventsValues::default())));
    assert_violates(&without_merkle_violations(results), [Invariant::ValueWritten]);
}

#[test]
fn retained_superseded_version_is_detected() {
    let results = simulate(experiment(1, RESTARTED), with_defect("node0", Rewriting(KeepsSuperseded)));
    assert_violates(
        &without_merkle_violations(results),
        [Invariant::FalseConcurrency, Invariant::NoResurrection],
    );
}

/// A dropped sibling that no write superseded is also a lost write, so two invariants are violated.
#[test]
fn dropped_sibling_is_detected() {
    let results = simulate(experiment(1, RESTARTED), with_defect("node0", Rewriting(DropsSibling)));
    assert_violates(
        &without_merkle_violations(results),
        [Invariant::AcknowledgedWriteKept, Invariant::FalseDominance],
    );
}

/// With the same seed and wall time, the node draws the same actor id, whose counter restarts at one on an
/// empty disk. The test uses a single node and only blind puts, because a peer or a client's context would
/// reveal the earlier dots.
#[test]
fn dot_reuse_is_detected() {
    #[derive(Debug)]
    struct StoppedClock;
    impl WallClock for StoppedClock {
        fn now(&self) -> Duration {
            Duration::from_secs(1_800_000_000)
        }
    }
    let loses_disk =
        RESTARTED.replace("\"node0\"\n[[step]]", "{ node = \"node0\", lose_disk = true }\n[[step]]");
    // Add a late pause, because writes continue until the last fault ends.
    let loses_disk = loses_disk + "[[step]]\nat = '5500ms'\npause = { node = 'node0', for = '1ms' }";
    let mut experiment = experiment(1, &loses_disk);
    (experiment.workload.reads, experiment.workload.context_share) = (0.0, 0.0);
    let same_seed_and_time =
        |_: &str, environment| Environment { seed: [7; 32], clock: Arc::new(StoppedClock), ..environment };
    assert_violates(&simulate(experiment, same_seed_and_time), [Invariant::DotUnique]);
}

#[cfg(feature = "long")]
#[test]
fn undelivered_hints_are_detected() {
    let crash = NO_FAULTS.to_owned()
        + "\n[[step]]\nat = '1s'\ncrash = 'node2'\n[[step]]\nat = '3s'\nrestart = 'node2'";
    let results = simulate(experiment(4, &crash), with_defect("node1", HidesHints));
    assert_violates(&results, [Invariant::HintsDrained]);
}

#[test]
fn merkle_tree_mismatch_is_detected() {
    let results = simulate(experiment(4, NO_FAULTS), with_defect("node1", Rewriting(AltersContext)));
    assert_violates(&results, [Invariant::MerkleTreesConsistent]);
    assert!(results.violations.iter().all(|it| it.description.contains("node1")), "{:?}", results.violations);
}

#[test]
fn incomplete_membership_view_is_detected() {
    let results = simulate(experiment(4, socket::MUTE_AFTER_WRITING), socket::mute("node1"));
    assert_violates(&results, [Invariant::ViewComplete]);
}

#[test]
fn leaked_node_tasks_are_detected() {
    let crash = NO_FAULTS.to_owned()
        + "\n[[step]]\nat = '2s'\ncrash = 'node1'\n[[step]]\nat = '3s'\nrestart = 'node1'";
    let results = simulate(experiment(4, &crash), |node, environment| match node {
        "node1" => {
            Environment { runtime: Arc::new(runtime::LeakyRuntime(environment.runtime)), ..environment }
        }
        _ => environment,
    });
    assert_violates(&results, [Invariant::TasksEnded]);
    let messages: Vec<&str> = results.violations.iter().map(|it| it.description.as_str()).collect();
    assert!(
        messages.iter().any(|it| it.ends_with("of node1 were still running after the node had crashed")),
        "{messages:?}"
    );
    assert!(
        messages.iter().any(|it| it.ends_with("of node1 were still running after all nodes had stopped")),
        "{messages:?}"
    );
}

#[test]
fn leaked_unowned_tasks_are_detected() {
    let results = simulate(experiment(4, NO_FAULTS), with_defect("node1", LeaksTasks));
    assert_violates(&results, [Invariant::TasksEnded]);
    assert!(results.violations[0].description.contains(" of the test harness "), "{:?}", results.violations);
}

#[cfg(feature = "long")]
#[test]
fn full_queue_is_an_overload_and_no_violation() {
    let mut experiment = experiment(1, NO_FAULTS);
    let Workload { clients, rate, reads, context_share, .. } = &mut experiment.workload;
    (*clients, *rate, *reads, *context_share) = (1000, 1000.0, 0.0, 1.0);
    let results = simulate(experiment, with_defect("node0", CommitsLate));
    assert_eq!(results.violations, []);
    assert!(results.undecided.unwrap().contains("requests in flight"));
}
