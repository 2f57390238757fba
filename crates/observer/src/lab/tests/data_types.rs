//! Tests of the workloads of counters and sets.

use super::ExperimentResults;
use crate::check::{CheckMetric, CheckSettings, CheckVerdict, check, render};
use crate::compact::CompactHistory;
use crate::invariants::Invariant;
use crate::metrics::stale_rate;
use crate::spec::{ExperimentFile, Override};

const PARTITION: &str = "
    topology = { nodes = 3 }
    duration = '3s'
    links = { latency = '5ms' }
    workload = { rate = 100, clients = 12, records = 4 }
    step = [{ at = '500ms', partition = [['node0', 'node1'], ['node2']] }, { at = '2s', heal = true }]";

fn simulate(text: &str, mix: &str, consistency: &str) -> ExperimentResults {
    let overrides =
        [Override::new("", "workload.mix", mix), Override::new("", "replication.consistency", consistency)];
    let spec = ExperimentFile::parse("test.toml", text).unwrap().resolve(&overrides).unwrap();
    spec.experiment(1).unwrap().simulate(&mut |_| {}).unwrap()
}

#[test]
fn reads_are_stale_only_below_strict_quorum_and_nothing_is_lost() {
    for mix in ["counters", "sets"] {
        for (consistency, is_stale) in [("one", true), ("strict_quorum", false)] {
            let results = simulate(PARTITION, mix, consistency);
            assert_eq!(results.violations, [], "{mix} at {consistency}");
            assert_eq!(stale_rate(&results.compact_history).count > 0, is_stale, "{mix} at {consistency}");

            let file = CompactHistory::read(&results.history.write(Vec::new()).unwrap()[..]).unwrap();
            let report = check(&file, &CheckSettings::new(file.model()));
            assert_eq!(report.verdict, CheckVerdict::NoAnomaly, "{}", render(&report));
            assert!(report.elements.is_none_or(|elements| elements.removed > 0), "{}", render(&report));
        }
    }
}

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

#[test]
fn replicas_without_repair_do_not_converge() {
    let text = format!(
        "{PARTITION}\nreplication = {{ read_repair = false, hinted_handoff = false, anti_entropy = 'off' }}"
    );
    let text = text.replace("'3s'", "'21s'").replace("'2s'", "'20s'").replace("rate = 100", "rate = 5");
    let violations = simulate(&text, "sets", "one").violations;
    assert!(violations.iter().any(|it| it.invariant == Invariant::Converged), "{violations:?}");
}
