//! Members that cannot be reached: who asks them learns it once, and does not ask again at the expense of each request.

use chinwag_fuzz_net::Scenario;

use super::super::cluster::{ClusterPlan, Shape};
use super::super::experiment::Experiment;
use super::run_under;
use crate::history::{ConsistencyLevel, Operation};
use crate::workload::{Keys, Workload};

const SECOND: u64 = 1_000_000_000;

/// Quorum requests to four members, of which each key has three, from one second after the faults to their end.
fn operations(faults: &[&str], ends: &[&str]) -> Vec<Operation> {
    let mut scenario = "name = 'cut off'\nduration = '18s'\n[links]\nlatency = '2ms'\n".to_owned();
    for (at, actions) in [("3s", faults), ("14s", ends)] {
        scenario.extend(actions.iter().map(|action| format!("[[step]]\nat = '{at}'\n{action}\n")));
    }
    let keys: Vec<String> = (0..32).map(|key| format!("key{key}")).collect();
    let cluster = ClusterPlan::new(Shape::Members(4));
    let workload = Workload {
        sessions: 8,
        rate: 80.0,
        read_share: 0.5,
        delete_share: 0.0,
        levels: vec![(ConsistencyLevel::Quorum, 1.0)],
        ..Workload::new(Keys::uniform(keys.clone()).unwrap(), 7)
    };
    let scenario = Scenario::parse(&scenario).unwrap();
    let configuration = serde_json::Value::Null;
    let experiment = Experiment { cluster, scenario, workload, keys, seed: 7, configuration };
    let findings = experiment.simulate(&mut |_| {}).unwrap();
    assert_eq!(findings.violations, []);
    let mut operations = findings.history.operations;
    operations.retain(|it| (4 * SECOND..13 * SECOND).contains(&it.sent));
    operations
}

/// Whether it did what was asked without waiting for anybody who is not there: a few round trips of 4 ms.
fn is_prompt(operation: &Operation) -> bool {
    let took = operation.done.map(|done| done - operation.sent);
    operation.is_answered() && took.is_some_and(|took| took < SECOND / 20)
}

#[test]
fn quorum_requests_go_on_at_two_of_four_members_though_nobody_knows_yet_that_the_others_are_down() {
    let mut operations =
        operations(&["crash = 'node2'", "crash = 'node3'"], &["restart = 'node2'", "restart = 'node3'"]);
    operations.retain(|it| it.node == "node0" || it.node == "node1");
    assert!(operations.len() > 200, "{}", operations.len());
    let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
    assert!(slow.is_empty(), "{} of them: {slow:#?}", slow.len());
}

#[test]
fn a_link_that_is_dead_in_one_direction_is_waited_for_once() {
    for (from, to) in [("node0", "node1"), ("node1", "node0")] {
        let operations =
            operations(&[&format!("block = {{ from = '{from}', to = '{to}' }}")], &["heal = true"]);
        assert!(operations.len() > 400, "{}", operations.len());
        let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
        assert!(slow.is_empty(), "{from} to {to}, {} of them: {slow:#?}", slow.len());
    }
}

/// A member that lost its disk knows others as its seeds alone, and tries to reach them from its start on.
#[test]
fn a_member_that_starts_while_it_is_dialled_is_reached_at_once() {
    for tenth in 1..10 {
        let back = 3 * SECOND + tenth * SECOND / 10;
        let crash =
            |node: &str| format!("[[step]]\nat = '1s'\ncrash = {{ node = '{node}', lose_disk = true }}\n");
        let restart =
            |node: &str, at: u64| format!("[[step]]\nat = '{}ms'\nrestart = '{node}'\n", at / 1_000_000);
        let steps = [crash("node0"), crash("node1"), restart("node0", 2 * SECOND), restart("node1", back)];
        let scenario = format!("name = 'new'\nduration = '8s'\n[links]\nlatency = '2ms'\n{}", steps.concat());
        let findings = run_under(ClusterPlan::new(Shape::Members(2)), &scenario, |workload| {
            workload.levels = vec![(ConsistencyLevel::Quorum, 1.0)];
        });
        let mut operations = findings.history.operations;
        operations.retain(|it| (back + SECOND / 5..6 * SECOND).contains(&it.sent));
        assert!(operations.len() > 20, "{}", operations.len());
        let slow: Vec<_> = operations.iter().filter(|it| !is_prompt(it)).collect();
        assert!(slow.is_empty(), "back after {back}, {} of them: {slow:#?}", slow.len());
    }
}
