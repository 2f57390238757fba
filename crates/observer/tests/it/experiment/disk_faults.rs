//! Tests with random disk faults under the real storage engine: a few seeds of the runs that
//! `tests/scripts/disk-faults.sh` makes.

use chinwag_observer::spec::{ExperimentFile, Override};
use chinwag_safety::SafetyRule;

use super::*;

const DISK_FAULTS: &str = include_str!("../../../../../scenarios/disk-faults.toml");
const DISK_OUTAGE: &str = include_str!("../../../../../scenarios/disk-outage.toml");

fn simulate_disks(scenario: &str, kind: BucketKind, seed: u64) -> ExperimentResults {
    let shape = ClusterShape::Nodes(5);
    let names = shape.names().into_iter().map(|name| name.to_string());
    let spec = ExperimentFile::parse("disks.toml", scenario)
        .unwrap()
        .resolve(&[Override::new("--nodes", "nodes", 5)])
        .unwrap();
    let scenario = spec.scenario.with_nemesis(seed, names);
    let keys: Vec<String> = (0..60).map(|index| format!("key{index}")).collect();
    let workload = Workload {
        clients: 8,
        rate: 30.0,
        deletes: 0.2,
        strict: true,
        consistency: vec![(ConsistencyLevel::Quorum, 1.0)],
        writes_until: WritesUntil::LastHeal,
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), seed)
    };
    let cluster = ClusterPlan { kind, ..ClusterPlan::new(shape) };
    let configuration = serde_json::Value::Null;
    Experiment { cluster, scenario, workload, keys, seed, configuration }
        .simulate(RunOptions::default())
        .unwrap()
}

fn assert_survived(scenario: &str) {
    for (seed, kind) in (1..).zip([BucketKind::Siblings, BucketKind::Lww, BucketKind::Register]) {
        let results = simulate_disks(scenario, kind, seed);
        assert_eq!(results.violations, [], "{kind}");
        let disk_faults =
            results.history.events.iter().filter(|event| event.description.starts_with("the disk of"));
        assert!(disk_faults.count() >= 5, "{kind}");
        assert!(
            results.history.operations.iter().filter(|it| it.is_acknowledged_write()).count() > 50,
            "{kind}"
        );
    }
}

#[cfg(feature = "long")]
#[test]
fn one_faulty_disk_breaks_no_invariant_in_any_bucket_kind() {
    assert_survived(DISK_FAULTS);
}

#[cfg(feature = "long")]
#[test]
fn corruption_on_every_node_breaks_no_invariant_in_any_bucket_kind() {
    assert_survived(DISK_OUTAGE);
}

#[cfg(feature = "long")]
#[test]
fn a_run_with_disk_faults_is_reproducible() {
    let [first, second] =
        [(); 2].map(|()| simulate_disks(DISK_FAULTS, BucketKind::Register, 4).trace.unwrap());
    assert_eq!(first, second);
}

#[test]
fn a_node_that_cannot_start_again_is_a_violation() {
    // Without the SSTables' manifest and its second copy, the order of the files is unknown.
    let lose_manifest =
        "[[step]]\nat = '5s'\ndisk = { node = 'node1', fault = 'delete', file = 'manifest' }\n";
    let scenario = format!(
        "name = 'no manifest'\nduration = '8s'\n[disk]\nmemtable_bytes = 1000\n[[step]]\nat = '5s'\ncrash = 'node1'\n{}\
         [[step]]\nat = '6s'\nrestart = 'node1'",
        lose_manifest.repeat(3)
    );
    let violations = simulate_disks(&scenario, BucketKind::Register, 1).violations;
    let failure = violations.iter().find(|violation| violation.invariant == Invariant::NodesSurvive);
    assert!(
        failure.is_some_and(|failure| failure.description.starts_with("node1 failed to start")),
        "{violations:?}"
    );
}

#[cfg(feature = "long")]
#[test]
fn a_node_whose_disk_fails_during_a_network_partition_stops_all_its_tasks() {
    let scenario = "name = 'isolated'\nduration = '14s'\n[disk]\n\
        [[step]]\nat = '2s'\npartition = [['node0', 'node1', 'node2', 'node4'], ['node3']]\n\
        [[step]]\nat = '7s'\ndisk = { node = 'node3', fault = 'sync_errors', for = '3s' }\n\
        [[step]]\nat = '12s'\nheal = true";
    assert_eq!(simulate_disks(scenario, BucketKind::Register, 1).violations, []);
}

#[cfg(feature = "long")]
#[test]
fn nodes_serve_reads_of_registers_while_their_disks_have_no_free_byte() {
    let fill =
        |node| format!("[[step]]\nat = '3s'\ndisk = {{ node = 'node{node}', fault = 'full', for = '6s' }}\n");
    let scenario =
        format!("name = 'full'\nduration = '12s'\n[disk]\n{}", String::from_iter((0..5).map(fill)));
    let simulate = || simulate_disks(&scenario, BucketKind::Register, 1);
    let results = simulate();
    assert_eq!(results.violations, []);
    let while_full = 5_000_000_000..9_000_000_000;
    let mut reads = results.history.operations.iter().filter(|it| it.is_answered_read());
    assert!(reads.any(|read| read.done.is_some_and(|done| while_full.contains(&done))));

    let violations = SafetyRule::AllocateBeforeAppend.with_disabled(simulate).violations;
    assert!(violations.iter().any(|it| it.invariant == Invariant::NodesSurvive), "{violations:?}");
}
