//! Calibrates the figures of each phase, and checks that every fault is named where it acts.

use chinwag_history::explain::{CauseKind, explain, stalest_read};
use chinwag_history::history::{History, Operation};
use chinwag_observer::measures::Measure;
use chinwag_observer::overview::overview;
use chinwag_observer::report::report;
use chinwag_observer::spec::{ExperimentFile, Override};
use chinwag_observer::summary::{FaultPeriod, RepeatedRun, UnconvergedKeys};
use serde_json::{Value, json};

use super::recount::rate_figure;
use super::table::Known::{Between, Exactly};
use super::table::Table;
use super::{simulate, summarize, tabulate};

const CLUSTER: &str =
    "duration = '4s'\ntopology.nodes = 3\nreplication.r = 1\nworkload.rate = 100\nworkload.records = 5\n";
const PARTITION: &str =
    "{ at = '1s', partition = [['node0', 'node1'], ['node2']] }, { at = '2s', heal = true }";

/// Recounts the requests of `histories` in the phases that begin after 0, 1 and 2 seconds.
fn recount(histories: &[&History]) -> Value {
    let phase = |(from_ms, to_ms): (u64, u64)| {
        let mut stale = Vec::new();
        let mut failed = Vec::new();
        for history in histories {
            let start_ns = history.events[0].at - 1_000_000_000;
            let period =
                (start_ns + from_ms * 1_000_000).max(history.measured_from_ns)..start_ns + to_ms * 1_000_000;
            for request in history.operations.iter().filter(|it| period.contains(&it.sent)) {
                let is_missed = |write: &Operation| {
                    write.key == request.key
                        && write.is_acknowledged_write()
                        && write.done < Some(request.sent)
                        && !request.seen.as_ref().unwrap().covers(write.dot.unwrap())
                };
                failed.push(!request.is_answered());
                stale.extend(request.is_answered_read().then(|| history.operations.iter().any(is_missed)));
            }
        }
        json!({ "stale": rate_figure(stale), "failed": rate_figure(failed) })
    };
    json!({ "phases": ([(0, 1000), (1000, 2000), (2000, 4000)].map(phase)) })
}

#[test]
fn counts_of_each_phase_equal_a_recount() {
    let text = format!(
        "{CLUSTER}links.latency = '20ms'\nreplication.w = 2\nworkload.workload = 'a'\nworkload.warm_up = '500ms'\n\
         workload.timeout = '300ms'\nstep = [{PARTITION}]"
    );
    let runs = [1, 2].map(|seed| simulate(&text, seed));
    let mut repeated = RepeatedRun::default();
    runs.iter().for_each(|run| repeated.add(run));
    let summary = repeated.finish().unwrap();
    for measure in [Measure::Stale, Measure::Failed] {
        assert!(summary.results.all_seeds.get(measure, Some(1)).unwrap().count > Some(0), "{measure}");
    }
    let [first, second] = runs.each_ref().map(|run| &run.history);
    let phases =
        [(0, 1000), (1000, 2000), (2000, 4000)].map(|(from, to)| json!({ "from_ms": from, "to_ms": to }));
    let known = json!({
        "phases": phases, "all_seeds": recount(&[first, second]), "seeds": [recount(&[first]), recount(&[second])],
    });
    let mut table = Table::default();
    table.recount(
        "results: ",
        "A network partition, after a preload and a warm-up",
        &known,
        &json!(summary.results),
    );
    table.verify("phases");

    let page = report(&summary);
    assert!(page.contains("1-2 s: network partition: node0 + node1 | node2"));
    assert!(page.contains("R=1") && page.contains("W=2") && !page.contains("of 0 reads"));
}

#[test]
fn replicas_agree_once_the_last_delayed_write_has_arrived() {
    let mut table = Table::default();
    // At 2 s, writes are still in flight for the old latency. With the new one, some write is always in flight.
    // With many keys, no later write supersedes a delayed one.
    let cluster = CLUSTER.replace("records = 5", "records = 1000");
    for (delay_ms, setting) in [(200, "kind = 'siblings'"), (400, "kind = 'lww'")] {
        let text = format!(
            "{cluster}replication.{setting}\nlinks.latency = '50ms'\nworkload.reads = 0\n\
             step = [{{ at = '0s', links.latency = '{delay_ms}ms' }}, {{ at = '2s', links.latency = '50ms' }}]"
        );
        let results = tabulate(&simulate(&text, 1));
        assert_eq!(
            results.all_seeds.get(Measure::RecoveryMs, Some(1)),
            Some(results.figure(Measure::RecoveryMs))
        );
        let delay_ms = f64::from(delay_ms);
        let case = format!("Links of {delay_ms} ms return to 50 ms, while writes continue, {setting}");
        table.value(&results, Measure::RecoveryMs, case, Between(delay_ms - 50.0, delay_ms * 1.06));
    }

    let text = "duration = '3s'\ntopology.nodes = 3\nreplication = { r = 1, like = 'garage' }\n\
                workload = { rate = 50, deletes = 0, clients = 1, timeout = '1ms', writes_until = 'last_heal' }\n\
                step = [{ at = '0s', crash = 'node2' }, { at = '2s', restart = 'node2' }]";
    let results = simulate(text, 1);
    let written = |history: &History| {
        Exactly(history.by_key().into_values().filter(|it| it.iter().any(|op| op.is_write())).count() as f64)
    };
    let summary = summarize(&results);
    assert!(
        results.violated_invariants().is_empty()
            && summary.results.figure(Measure::RecoveryMs).is_lower_bound
    );
    let case = "Without repair: the keys that were written while a node was down";
    table.row("unconverged.keys", case, written(&results.history), summary.unconverged.unwrap().keys as f64);
    let without_restart = text.replace(", { at = '2s', restart = 'node2' }", "");
    let results = simulate(&without_restart.replace(", writes_until = 'last_heal'", ""), 1);
    let case = "The same, if that node stays down";
    let UnconvergedKeys { keys, of: all_keys, .. } = results.unconverged.unwrap();
    table.row("unconverged.keys", case, written(&results.history), keys as f64);
    table.row("unconverged.of", "The default number of keys", Exactly(256.0), all_keys as f64);
    table.verify("agreement");
}

#[test]
fn agreement_after_random_faults_counts_from_the_last_fault() {
    let cluster = CLUSTER.replace("4s", "10s");
    let text =
        format!("{cluster}nemesis = {{ quiet = '2s', partition = {{ per_minute = 20, mean = '1s' }} }}");
    let mut runs = (1..10).map(|seed| simulate(&text, seed));
    let ends_early = |fault: &FaultPeriod| fault.from_ms + 200.0 < fault.to_ms && fault.to_ms < 6500.0;
    let run = runs.find(|run| run.faults.last().is_some_and(ends_early)).unwrap();
    assert!(run.agreements[1].unwrap().after_ms > 0.0);
}

#[test]
fn many_phases_share_rows_by_name() {
    let steps =
        (1..30).map(|tenth| format!("{{ at = '{tenth}00ms', pause = {{ node = 'node2', for = '50ms' }} }},"));
    let text =
        overview(&[summarize(&simulate(&format!("{CLUSTER}step = [{}]", String::from_iter(steps)), 1))]);
    assert_eq!(text.matches("\n  node2 is paused").count(), 2, "{text}");
}

#[test]
fn every_fault_names_its_phase_and_explains_its_stalest_read() {
    let skew = "replication.kind = 'lww'\nreplication.timestamps = 'wall_clock'";
    for (settings, steps, name, cause) in [
        (
            "replication.like = 'garage'",
            "{ at = '1s', crash = 'node2' }, { at = '2s', restart = 'node2' }",
            "node2 is down",
            CauseKind::Down,
        ),
        ("", PARTITION, "network partition", CauseKind::Blocked),
        (
            "",
            "{ at = '1s', block = { from = 'node0', to = 'node2' } }, { at = '2s', heal = true }",
            "blocked",
            CauseKind::Blocked,
        ),
        ("", "{ at = '1s', links = { to = 'node2', latency = '200ms' } }", "200ms", CauseKind::Late),
        (
            "",
            "{ at = '1s', links = { to = 'node2', latency = '20ms', drop = 0.2 } }",
            "20 % dropped",
            CauseKind::Lost,
        ),
        (
            "",
            "{ at = '1s', pause = { node = 'node2', for = '800ms' } }",
            "node2 is paused",
            CauseKind::Paused,
        ),
        (
            "",
            "{ at = '1s', disk = { node = 'node2', fault = 'full', for = '2s' } }",
            "disk of node2",
            CauseKind::DiskFault,
        ),
        (
            skew,
            "{ at = '1s', clock_skew = { node = 'node2', by = '1s' } }",
            "clock of node2",
            CauseKind::ClockSkew,
        ),
        (
            skew,
            "{ at = '1s', clock_jump = { node = 'node2', by = '-1s' } }",
            "clock of node2",
            CauseKind::ClockSkew,
        ),
    ] {
        let text = format!(
            "{CLUSTER}links.latency = '1ms'\nworkload.routing = 'pinned'\n{settings}\nstep = [{steps}]"
        );
        let results = simulate(&text, 1);
        assert_eq!(results.phases[0].name, "no faults");
        assert!(results.phases[1].has_fault && results.phases[1].name.contains(name), "{:?}", results.phases);
        let found = explain(&results.history, stalest_read(&results.history).expect(steps)).unwrap().cause;
        assert!(found.kind == cause && found.description.contains("node2"), "{steps}: {found:?}");
    }
}

/// A slow node serves its requests in order, so its reads are stale mainly after it has rejected writes.
#[test]
fn slow_node_is_named_for_the_writes_that_it_has_missed() {
    let text = "duration = '12s'\ntopology.nodes = 3\nlinks.latency = '1ms'\nreplication = { r = 1, like = 'garage' }\n\
                workload = { rate = 100, records = 100, routing = 'pinned' }\n\
                step = [{ at = '1s', slow = { node = 'node2', factor = 20000 } },\
                        { at = '9s', slow = { node = 'node2', factor = 1 } }]";
    let results = simulate(text, 1);
    assert!(results.phases[1].name.contains("node2 is slowed"));
    let found = explain(&results.history, stalest_read(&results.history).unwrap()).unwrap().cause;
    assert_eq!((found.kind, &*found.replica), (CauseKind::SlowNode, "node2"));
}

#[test]
fn fault_without_an_effect_is_noted() {
    let notes = ["had no clear effect", "no request was measured", "--timestamps wall_clock"];
    for (settings, steps, expected) in [
        ("", PARTITION, [false, false, false]),
        ("workload.warm_up = '2s'", PARTITION, [false, true, false]),
        ("", "{ at = '1s', slow = { node = 'node2', factor = 2 } }", [true, false, false]),
        (
            "replication.kind = 'lww'",
            "{ at = '1s', clock_skew = { node = 'node2', by = '5s' } }",
            [true, false, true],
        ),
    ] {
        let text = overview(&[summarize(&simulate(&format!("{CLUSTER}{settings}\nstep = [{steps}]"), 1))]);
        assert_eq!(notes.map(|note| text.contains(note)), expected, "{text}");
    }
}

#[test]
fn description_does_not_outlive_the_faults_that_it_describes() {
    let file = ExperimentFile::parse("x.toml", "description = 'No faults'\nduration = '1m'").unwrap();
    for (path, value, expected) in [
        ("rate", "5", "No faults"),
        ("step", "[{ at = '1s', crash = 'node0' }]", ""),
        ("links.drop", "0.1", ""),
        ("nemesis", "{ quiet = '10s', crash = { per_minute = 5, mean = '1s' } }", ""),
    ] {
        let spec =
            file.resolve(&[Override::new("test", path, value.parse::<toml::Value>().unwrap())]).unwrap();
        assert_eq!(spec.scenario.description, expected, "{path}");
    }
}
