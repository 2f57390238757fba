//! Tests of the workloads of counters and sets.

use chinwag_history::check::{CheckMetric, CheckSettings, CheckVerdict, check, render};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{History, Operation};
use chinwag_history::invariants::{Invariant, check_data_type_invariants};
use chinwag_history::metrics::read_outcomes;
use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::{ExperimentFile, Override};

use super::ExperimentResults;

const PARTITION: &str = "
    topology = { nodes = 3 }
    duration = '3s'
    links = { latency = '5ms' }
    workload = { rate = 100, clients = 12, records = 4, writes_until = 'last_heal' }
    step = [{ at = '500ms', partition = [['node0', 'node1'], ['node2']] }, { at = '2s', heal = true }]";

fn simulate(text: &str, mix: &str, consistency: &str) -> ExperimentResults {
    let overrides = [
        Override::new("", "workload.workload", mix),
        Override::new("", "replication.consistency", consistency),
    ];
    let spec = ExperimentFile::parse("test.toml", text).unwrap().resolve(&overrides).unwrap();
    spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap()
}

#[cfg(feature = "long")]
#[test]
fn reads_are_stale_only_below_strict_quorum_and_nothing_is_lost() {
    for mix in ["counters", "sets"] {
        for (consistency, is_stale) in [("one", true), ("strict_quorum", false)] {
            let results = simulate(PARTITION, mix, consistency);
            assert_eq!(results.violations, [], "{mix} at {consistency}");
            assert_eq!(
                read_outcomes(&results.compact_history).any(|read| read.verdict.missing > 0),
                is_stale,
                "{mix} at {consistency}"
            );

            let file = CompactHistory::read(&results.history.write(Vec::new()).unwrap()[..]).unwrap();
            let report = check(&file, &CheckSettings::new(file.model()));
            assert_eq!(report.verdict, CheckVerdict::NoAnomaly, "{}", render(&report));
            assert!(report.elements.is_none_or(|elements| elements.removed > 0), "{}", render(&report));
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn writes_on_a_lost_disk_are_excused_by_the_run_and_found_by_the_check() {
    let crash =
        "{ at = '1900ms', crash = { node = 'node2', lose_disk = true } }, { at = '2s', restart = 'node2' }, ";
    let text = PARTITION.replace("{ at = '2s'", &format!("{crash}{{ at = '2s'"));
    for mix in ["counters", "sets"] {
        let results = simulate(&text, mix, "one");
        assert_eq!(results.violations, [], "{mix}");
        let file = CompactHistory::from_history(&results.history);
        let report = check(&file, &CheckSettings::new(file.model()));
        assert!(report.anomalies.counts.contains_key(&CheckMetric::LostUpdate), "{}", render(&report));
    }
}

#[cfg(feature = "long")]
#[test]
fn replicas_without_repair_do_not_converge() {
    let text = format!(
        "{PARTITION}\nreplication = {{ read_repair = 'off', hinted_handoff = 'off', anti_entropy = 'off', \
         require_convergence = true }}"
    );
    let text = text.replace("'3s'", "'21s'").replace("'2s'", "'20s'").replace("rate = 100", "rate = 5");
    let violations = simulate(&text, "sets", "one").violations;
    assert!(violations.iter().any(|it| it.invariant == Invariant::Converged), "{violations:?}");
}

/// Returns whether `chinwag experiment check` and the invariants of a run reject the history of one counter.
fn rejections(mut history: History) -> [bool; 2] {
    let file = CompactHistory::from_history(&history);
    let verdict = check(&file, &CheckSettings::new(file.model())).verdict;
    let final_read = history.operations.pop().unwrap();
    let violations =
        check_data_type_invariants(&CompactHistory::from_history(&history), &[final_read], 0).violations;
    [verdict == CheckVerdict::Anomalies, !violations.is_empty()]
}

#[cfg(feature = "long")]
#[test]
fn lost_and_doubled_increments_are_found_among_increments_of_unknown_outcome() {
    // Without lost disks, the invariants excuse no lost increment.
    let text = include_str!("../../../../../scenarios/data-types.toml").replace(", lose_disk = 0.3", "");
    let overrides = [Override::new("", "replication.consistency", "mixed")];
    let spec = ExperimentFile::parse("test.toml", &text).unwrap().resolve(&overrides).unwrap();
    let mut found = Vec::new();
    for seed in 1..=3 {
        let results = spec.experiment(seed).unwrap().simulate(RunOptions::default()).unwrap();
        assert_eq!(results.violations, []);
        for (key, mut operations) in CompactHistory::from_history(&results.history).by_key() {
            operations.sort_by_key(|it| it.sent);
            let history =
                History { header: results.history.header.clone(), operations, ..History::default() };
            assert_eq!(rejections(history.clone()), [false; 2], "seed {seed}, {key}");
            let acknowledged = history.operations.iter().filter(|it| it.is_acknowledged_write());
            let amounts = Vec::from_iter(acknowledged.filter_map(Operation::counter_value));
            for sign in [-1, 1] {
                let mut planted = history.clone();
                let final_read = planted.operations.last_mut().unwrap();
                let total = final_read.counter_value().unwrap() + sign * amounts[amounts.len() / 2];
                final_read.returned[0].value = Some(total.to_string());
                found.push(rejections(planted) == [true; 2]);
            }
        }
    }
    let count = found.iter().filter(|&&is_found| is_found).count();
    println!("found {count} of {} planted errors", found.len());
    assert!(found.len() == 72 && count >= 70);
}
