//! Tests of shrinking: properties of the search on pure predicates, and one small simulated cluster that
//! fails.

use std::assert_matches;
use std::collections::BTreeSet;

use chinwag_fuzz_net::{Scenario, ScenarioAction};
use chinwag_history::history::ConsistencyLevel;
use chinwag_node::membership::Preset;
use chinwag_observer::experiment::{
    ClusterPlan, ClusterShape, Experiment, ExperimentResults, RunOptions, shrink,
};
use chinwag_observer::workload::{Workload, WorkloadKeys, WritesUntil};
use proptest::collection::{btree_set, vec};
use proptest::prelude::{any, proptest};

fn remaining(steps: &[usize], removed: &BTreeSet<usize>) -> Vec<usize> {
    steps.iter().copied().filter(|step| !removed.contains(step)).collect()
}

#[test]
fn only_the_failing_pair_remains() {
    let steps: Vec<usize> = (10..40).collect();
    let mut runs = 0;
    let removed = shrink(
        &steps,
        |removed| {
            runs += 1;
            !removed.contains(&13) && !removed.contains(&31)
        },
        usize::MAX,
    );
    assert_eq!(remaining(&steps, &removed), [13, 31]);
    assert!(runs <= 40, "{runs} runs for a pair among 30");
}

#[test]
fn failure_without_faults_takes_one_run() {
    let steps = [1, 2, 3, 4, 5];
    let mut runs = 0;
    let removed = shrink(
        &steps,
        |_| {
            runs += 1;
            true
        },
        40,
    );
    assert_eq!((remaining(&steps, &removed), runs), (Vec::new(), 1));
}

#[test]
fn failure_that_needs_all_faults_keeps_all() {
    assert_eq!(shrink(&[4, 5, 6], |_| false, 40), BTreeSet::new());
    assert_eq!(shrink(&[], |_| panic!("there is nothing to leave out"), 40), BTreeSet::new());
}

proptest! {
    #[test]
    fn any_set_of_culprits_is_found(count in 1_usize..40, culprits in btree_set(0_usize..40, 0..5)) {
        let steps: Vec<usize> = (0..count).collect();
        let culprits: Vec<usize> = culprits.into_iter().filter(|it| *it < count).collect();
        let fails = |removed: &BTreeSet<usize>| culprits.iter().all(|it| !removed.contains(it));
        let removed = shrink(&steps, fails, usize::MAX);
        assert_eq!(remaining(&steps, &removed), culprits);
    }

    #[test]
    fn result_was_seen_to_fail(
        count in 0_usize..30,
        answers in vec(any::<bool>(), 60),
        budget in 0_usize..60,
    ) {
        let steps: Vec<usize> = (0..count).collect();
        let mut failed = BTreeSet::from([BTreeSet::new()]);
        let mut runs = 0;
        let removed = shrink(
            &steps,
            |removed| {
                if answers[runs] {
                    failed.insert(removed.clone());
                }
                runs += 1;
                answers[runs - 1]
            },
            budget,
        );
        assert!(runs <= budget, "{runs} runs of {budget}");
        assert!(failed.contains(&removed), "{removed:?}");
    }
}

const BUSY: &str = r#"
name = "busy"
duration = "4s"
# A client that waits for a sync may open another session.
simulation.sync_time = "0s"

[[step]]
at = "500ms"
pause = { node = "replica0", for = "300ms" }

[[step]]
at = "1s"
links = { drop = 0.05 }

[[step]]
at = "1200ms"
crash = "replica2"

[[step]]
at = "2s"
restart = "replica2"

[[step]]
at = "2s"
clear_links = true

[[step]]
at = "2200ms"
clock_jump = { node = "replica1", by = "50ms" }
"#;

fn busy() -> Experiment {
    let keys: Vec<String> = (0..16).map(|key| key.to_string()).collect();
    Experiment {
        cluster: ClusterPlan {
            anti_entropy: None,
            ..ClusterPlan::new(ClusterShape::Preset(Preset::FourNode, Preset::FourNode.n()))
        },
        scenario: Scenario::parse(BUSY).unwrap(),
        workload: Workload {
            clients: 4,
            rate: 40.0,
            reads: 0.5,
            deletes: 0.0,
            context_share: 1.0,
            consistency: vec![(ConsistencyLevel::One, 1.0)],
            writes_until: WritesUntil::LastHeal,
            ..Workload::new(WorkloadKeys::zipfian(keys.clone()).unwrap(), 5)
        },
        keys,
        seed: 5,
        configuration: serde_json::Value::Null,
    }
}

/// A mock invariant that any crash violates.
fn any_node_crashed(results: &ExperimentResults) -> bool {
    results.history.events.iter().any(|event| event.description.contains("crash"))
}

#[cfg(feature = "long")]
#[test]
fn shrunk_scenario_still_fails_after_toml_round_trip() {
    let original = busy();
    assert_eq!(original.scenario.fault_steps().len(), 4);
    let mut progress = Vec::new();
    let shrunk = original.shrink(any_node_crashed, 30, |runs, smallest| {
        progress.push((runs, smallest.scenario.fault_steps().len()));
    });

    let faults = shrunk.scenario.fault_steps();
    let actions: Vec<&ScenarioAction> =
        faults.iter().map(|&index| shrunk.scenario.steps()[index].action()).collect();
    assert_matches!(actions[..], [ScenarioAction::Crash { .. }], "{actions:?}");
    assert_eq!(progress.len(), shrunk.runs);
    assert_eq!(progress.first(), Some(&(0, 4)));

    assert_eq!((shrunk.clients, shrunk.rate), (1, 1.0), "no load is needed for it");
    assert!(shrunk.scenario.duration() < original.scenario.duration());

    let workload = Workload { clients: shrunk.clients, rate: shrunk.rate, ..original.workload.clone() };
    let run = |scenario| {
        let shrunk = Experiment { scenario, workload: workload.clone(), ..original.clone() };
        shrunk.simulate(RunOptions::default()).unwrap()
    };
    let replayed = run(Scenario::parse(&shrunk.scenario.to_toml()).unwrap());
    assert!(any_node_crashed(&replayed));
    assert_eq!(replayed.trace, run(shrunk.scenario).trace);
}

/// A mock invariant that only several clients together can violate.
fn three_sessions_wrote(results: &ExperimentResults) -> bool {
    let writers = results.history.operations.iter().filter(|op| op.is_acknowledged_write());
    writers.map(|op| op.session).collect::<BTreeSet<_>>().len() >= 3
}

#[cfg(feature = "long")]
#[test]
fn shrinking_keeps_the_load_that_the_failure_needs() {
    let original = busy();
    let shrunk = original.shrink(three_sessions_wrote, 30, |_, _| {});
    assert!(shrunk.scenario.fault_steps().is_empty());
    assert_eq!(shrunk.clients, 4, "half of them are too few");
    assert!(shrunk.rate < 40.0, "{}", shrunk.rate);
    assert!(shrunk.runs <= 30);
}
