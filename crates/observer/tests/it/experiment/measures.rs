//! Tests of the losses after wiped disks, and of the phases in which measures are counted.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::history::OperationKind;
use chinwag_observer::experiment::{ExperimentResults, RunOptions};
use chinwag_observer::measures::{Figure, Measure, ResultTable};
use chinwag_observer::spec::ExperimentFile;

/// Runs three nodes for three seconds, and checks the invariants.
fn simulate(settings: &str) -> ExperimentResults {
    let text = format!("duration = '3s'\ntopology.nodes = 3\n{settings}");
    let spec = ExperimentFile::parse("x.toml", text).unwrap().resolve(&[]).unwrap();
    let results = spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap();
    assert_eq!(results.violations, []);
    results
}

fn figure(results: &ExperimentResults, measure: Measure, phase: Option<usize>) -> Figure {
    ResultTable::from_iter([results.samples()]).all_seeds.get(measure, phase).unwrap()
}

#[test]
fn probes_lose_the_last_write_of_each_key_on_the_lost_disk() {
    for kind in ["siblings", "lww"] {
        let results = simulate(&format!(
            "replication = {{ r = 1, kind = '{kind}' }}
             workload = {{ workload = 'probe', rate = 60, records = 10, routing = 'pinned' }}
             step = [{{ at = '0s', partition = [['node0'], ['node1', 'node2']] }},
                     {{ at = '1s', crash = {{ node = 'node0', lose_disk = true }} }},
                     {{ at = '1s', heal = true }}, {{ at = '1s', restart = 'node0' }}]"
        ));
        let writes = results.history.operations.iter().filter(|it| it.is_write() && it.sent < 1_000_000_000);
        let latest = BTreeMap::from_iter(writes.map(|write| (&write.key, write)));
        let lost = latest.values().filter(|it| it.is_acknowledged_write() && it.node == "node0").count();
        assert!(lost > 0);
        assert_eq!(figure(&results, Measure::LostToDisk, None).count, Some(lost as u64), "{kind}");
    }
}

#[test]
fn later_changes_of_a_set_do_not_hide_the_removals_on_a_lost_disk() {
    let results = simulate(
        "replication.r = 1
         workload = { workload = 'sets', rate = 200, records = 10, routing = 'pinned' }
         step = [{ at = '500ms', partition = [['node0'], ['node1', 'node2']] },
                 { at = '1s', crash = { node = 'node0', lose_disk = true } },
                 { at = '1s', heal = true }, { at = '1s', restart = 'node0' }]",
    );
    let (operations, isolation) = (&results.history.operations, 500_000_000..1_000_000_000);
    let isolated = operations
        .iter()
        .filter(|it| it.is_acknowledged_write() && it.node == "node0" && isolation.contains(&it.sent));
    let latest = BTreeMap::from_iter(isolated.map(|write| (&write.value, write.kind)));
    let adds = latest.values().filter(|&&kind| kind == OperationKind::Put).count() as u64;
    let read_later = operations.iter().filter(|it| it.sent > isolation.end).flat_map(|it| &it.returned);
    let read_later = BTreeSet::from_iter(read_later.map(|version| &version.value));
    let undone_removals =
        read_later.iter().filter(|&member| latest.get(member) == Some(&OperationKind::Delete)).count() as u64;
    assert!(adds > 0 && undone_removals > 0);
    let lost = figure(&results, Measure::LostToDisk, None);
    let (certain, all) = (lost.count.unwrap(), adds + undone_removals);
    assert!(adds <= certain && all <= certain + lost.uncertain, "{adds}, {undone_removals} and {lost:?}");
}

#[test]
fn cluster_that_has_lost_all_disks_may_use_its_epochs_again() {
    let wipes =
        (0..3).map(|node| format!("{{ at = '1s', crash = {{ node = 'node{node}', lose_disk = true }} }},"));
    let restarts = (0..3).map(|node| format!("{{ at = '2s', restart = 'node{node}' }},"));
    let results = simulate(&format!(
        "replication.r = 1\nworkload = {{ workload = 'f', rate = 40, records = 4, routing = 'first_replica' }}\nstep = [{}]",
        String::from_iter(wipes.chain(restarts))
    ));
    assert_eq!(figure(&results, Measure::LostToDisk, None).count, Some(4));
}

#[test]
fn traffic_and_unsent_requests_are_counted_in_their_phases() {
    // The isolated node answers the reads of read-modify-writes only after the writes have stopped.
    let results = simulate(
        "replication.r = 2
         workload = { workload = 'f', rate = 40, records = 4, writes_until = 'last_heal' }
         step = [{ at = '1s', partition = [['node0'], ['node1', 'node2']] }, { at = '2s', heal = true }]",
    );
    let count = |measure, phase| figure(&results, measure, phase).count.unwrap();
    assert!(!results.unsent.is_empty());
    assert_eq!(
        [0, 1, 2].map(|phase| count(Measure::Unsent, Some(phase))),
        [0, results.unsent.len() as u64, 0]
    );
    for measure in [Measure::MessagesPerRequest, Measure::BytesPerRequest] {
        assert_eq!((0..3).map(|phase| count(measure, Some(phase))).sum::<u64>(), count(measure, None));
    }
    // A healthy cluster needs two requests and two responses for each request of a client.
    let healthy = figure(&results, Measure::MessagesPerRequest, Some(0));
    assert!((3.8..4.2).contains(&healthy.value.unwrap()), "{healthy:?}");
}
