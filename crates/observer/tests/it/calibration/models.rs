//! Calibrates the settings that model other stores, the places of clients, and the set-up of a run.

use std::collections::BTreeSet;

use chinwag_history::history::Operation;
use chinwag_history::invariants::Invariant;
use chinwag_observer::advise::{AdviceQuery, AdviceVerdict, InconclusiveReason};
use chinwag_observer::batch::BatchRunner;
use chinwag_observer::compare::{ComparedRun, Comparison};
use chinwag_observer::measures::{Measure, ResultTable};
use chinwag_observer::overview::overview;
use chinwag_observer::summary::RepeatedRun;
use chinwag_observer::sweep::{SweepResults, TrialConfiguration};
use serde_json::json;

use super::recount::rate_figure;
use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize, tabulate};
use crate::advise::query;

#[test]
fn writes_are_lost_while_the_timestamp_of_a_fast_clock_is_in_the_future() {
    let mut table = Table::default();
    for skew_ms in [0, 100, 60_000] {
        let text = format!(
            "duration = '5s'\ntopology.nodes = 3\nreplication = {{ like = 'cassandra', r = 'quorum', strict = true }}\n\
             workload = {{ workload = 'a', rate = 70.3, arrivals = 'fixed', records = 3 }}\n\
             step = [{{ at = '0s', clock_skew = {{ node = 'node0', by = '{skew_ms}ms' }} }}]"
        );
        let results = simulate(&text, 1);
        assert_eq!(results.violations, []);
        let measured =
            results.history.operations.iter().filter(|it| it.sent >= results.history.measured_from_ns);
        let clock_ns =
            |write: &Operation| write.sent + u64::from(write.node == "node0") * skew_ms * 1_000_000;
        let writes = measured.clone().filter(|it| it.is_write());
        let before = |request: &Operation| {
            Vec::from_iter(writes.clone().filter(|it| it.key == request.key && it.sent < request.sent))
        };
        let is_lost =
            |write: &Operation| before(write).into_iter().any(|earlier| clock_ns(earlier) > clock_ns(write));
        let lost = rate_figure(writes.clone().map(is_lost));
        let stale = rate_figure(
            measured.filter(|it| !it.is_write()).map(|read| before(read).pop().is_some_and(is_lost)),
        );
        assert_eq!(lost["count"] == 0, skew_ms == 0);
        let case = format!("One of three clocks is {skew_ms} ms ahead, at `quorum`");
        let known = json!({ "lost_to_clock_skew": lost, "stale": stale });
        table.recount("results: ", &case, &known, &json!(tabulate(&results).all_seeds.whole_run));
    }
    table.verify("clock skew");
}

/// Ten new keys are written each second, while `node2` is down for 40 s.
fn outage(replication: &str) -> String {
    format!(
        "duration = '42s'\ntopology.nodes = 3\nreplication = {{ r = 1, read_repair = 'off', {replication} }}\n\
         workload = {{ rate = 10, arrivals = 'fixed', keys = 'sequential', records = 500, reads = 0, deletes = 0, clients = 1 }}\n\
         step = [{{ at = '1s', crash = 'node2' }}, {{ at = '41s', restart = 'node2' }}]"
    )
}

#[test]
fn each_second_of_the_hint_window_saves_the_writes_of_one_second() {
    let unconverged = |window: &str| {
        let results = simulate(&outage(&format!("like = 'cassandra', hint_window = '{window}'")), 1);
        assert!(results.violated_invariants().is_empty(), "{:?}", results.violations);
        results.unconverged.map_or(0.0, |it| it.keys as f64)
    };
    let mut table = Table::default();
    let case = "Ten writes a second during an outage of 40 s, with a hint window of";
    table.row(
        "unconverged.keys",
        format!("{case} 5 s, minus with 15 s"),
        WithinPercent(100.0, 10.0),
        unconverged("5s") - unconverged("15s"),
    );
    table.row("unconverged.keys", format!("{case} 3 h"), Exactly(0.0), unconverged("3h"));
    table.verify("hint window");
}

#[test]
fn only_the_catch_up_gives_a_restarted_node_a_round_with_each_peer() {
    let [with, without] = ["on", "off"].map(|catch_up| {
        let text = format!(
            "duration = '15s'\ntopology.nodes = 5\nreplication = {{ anti_entropy = '10s', catch_up = '{catch_up}' }}\n\
             workload.rate = 10\nstep = [{{ at = '2s', crash = 'node2' }}, {{ at = '3s', restart = 'node2' }}]"
        );
        simulate(&text, 1).activity["node2"].exchanges
    });
    // Ordinary rounds are at least 5 s apart.
    assert!(with >= 4 && without <= 2, "{with} and {without} rounds");
}

#[test]
fn differing_replicas_are_a_result_only_if_the_settings_explain_them() {
    let hourly = "hinted_handoff = 'off', anti_entropy = '1h'";
    let never_ends =
        |fault| format!("duration = '2s'\nworkload.rate = 50\nstep = [{{ at = '1s', {fault} }}]");
    for (text, cause) in [
        (outage(hourly), "anti-entropy runs only every 1h and there are no hints"),
        (outage(&format!("{hourly}, kind = 'lww'")), "there are no hints"),
        (never_ends("crash = 'node0'"), "a fault never ends (node0 is down)"),
        (
            never_ends("partition = [['node0', 'node1'], ['node2', 'node3']]"),
            "a fault never ends (network partition",
        ),
    ] {
        let output = overview(&[summarize(&simulate(&text, 1))]);
        assert!(output.contains(cause) && output.contains("No invariant was violated"), "{output}");
    }
    let required = simulate(&outage(&format!("{hourly}, require_convergence = true")), 1);
    assert_eq!(required.violated_invariants(), BTreeSet::from([Invariant::Converged]));
}

#[test]
fn client_pays_the_link_to_every_node_but_its_own() {
    let mut table = Table::default();
    for (routing, remote_share) in [
        ("failover", 0.0),
        ("pinned", 0.0),
        ("nearest", 0.0),
        ("roaming", 2.0 / 3.0),
        ("random", 2.0 / 3.0),
        ("random_replica", 2.0 / 3.0),
        ("first_replica", 2.0 / 3.0),
    ] {
        let text = format!(
            "duration = '3s'\ntopology.nodes = 3\nlinks.latency = '50ms'\nreplication.r = 1\n\
             workload = {{ rate = 200, reads = 1, clients = 6, routing = '{routing}' }}"
        );
        let case = format!("Three nodes, 50 ms apart, with `{routing}`");
        let known = WithinPercent(0.104 + 100.0 * remote_share, 10.0);
        table.value(&tabulate(&simulate(&text, 1)), Measure::MeanMs, case, known);
    }
    table.verify("places of clients");
}

#[test]
fn no_read_is_older_than_the_link_from_the_first_request_on() {
    let mut table = Table::default();
    // Each node must sometimes leave a key unwritten for 400 ms. Otherwise its own writes hide the delayed ones.
    let links = "topology.nodes = 3\nlinks.latency = '400ms'";
    for (case, cluster, workload) in [
        ("30 operations a second", links, "rate = 30"),
        ("500 operations a second", links, "rate = 500"),
        ("values of 20 kB", links, "rate = 50, value_bytes = 20000"),
        ("after a preload", links, "rate = 100, workload = 'a'"),
        (
            "set by a step at 0 s",
            "topology.nodes = 3\nstep = [{ at = '0s', links.latency = '400ms' }]",
            "rate = 100",
        ),
        (
            "as a region",
            "topology = { regions = [{ name = 'a', nodes = 3 }], rtt_ms = [[800]] }",
            "rate = 500",
        ),
    ] {
        let text = format!(
            "duration = '4s'\n{cluster}\nreplication = {{ r = 1, kind = 'lww' }}\nworkload = {{ records = 10, {workload} }}"
        );
        let case = format!("Links of 400 ms, {case}");
        table.value(&tabulate(&simulate(&text, 1)), Measure::StalestMs, case, Between(360.0, 405.0));
    }
    table.verify("set-up");
}

#[test]
fn all_commands_agree_about_every_figure_of_one_configuration() {
    let crash = "step = [{ at = '1s', crash = 'node0' }, { at = '2s', restart = 'node0' }]";
    for (case, service_us, faults) in
        [("Busy nodes and a crash", 6000, crash), ("Saturated nodes", 13_000, "")]
    {
        let text = format!(
            "duration = '6s'\ntopology.nodes = 3\nlinks.latency = '1ms'\nsimulation.service_time = '{service_us}us'\n{faults}\n\
             replication = {{ r = 1, w = 1, strict = true, kind = 'lww' }}\n\
             workload = {{ workload = 'a', records = 5, rate = 100, routing = 'pinned' }}"
        );
        let query = AdviceQuery { only: Some([3, 1, 1]), ..query(&text, 0.99, 0) };
        assert!(!BatchRunner::default().keeps_up(&query, &mut |_| {}).unwrap());
        let tried = BatchRunner::default().advise(&query, &mut |_| {}).unwrap();
        let advice = &tried[0];
        assert_eq!(
            advice.verdict == AdviceVerdict::Inconclusive(InconclusiveReason::Saturated),
            faults.is_empty()
        );

        let seeds = 1..=advice.results.seeds.len() as u64;
        let mut repeated = RepeatedRun::default();
        seeds.clone().for_each(|seed| repeated.add(&simulate(&text, seed)));
        let summary = repeated.finish().unwrap();
        let run = &summary.results;
        let has_hits = |measure| run.figure(measure).count > Some(0);
        assert!(
            has_hits(Measure::Failed)
                && (faults.is_empty() || [Measure::Stale, Measure::Lost].into_iter().all(has_hits))
        );
        let grid = super::parse(&text).grid(&[]).unwrap();
        let trial =
            TrialConfiguration { label: String::new(), spec: grid.points[0].spec.clone(), probe_delay: None };
        let sweep = SweepResults::new(&grid, [(0, seeds.map(|seed| trial.sample(seed).unwrap()).collect())]);
        assert_eq!(&sweep.points[0].results, run, "{case}");
        assert_eq!(advice.results.all_seeds, run.all_seeds, "{case}");

        let compared = ComparedRun { label: String::new(), summary: summary.clone(), link: None };
        let differences = Comparison::new(vec![compared; 2], Measure::ALL).groups.remove(0).differences;
        for row in run.rows().filter(|row| row.seed.is_none()) {
            let phase = run.phases.iter().position(|phase| Some(phase) == row.phase);
            let found = differences.iter().find(|it| it.measure == row.measure && it.phase == phase);
            assert_eq!(found.map(|it| it.value), Some(row.figure.value), "{case}: {row:?}");
        }
        for output in [overview(&[summary]), sweep.describe_conditions(), query.describe_conditions(&tried)] {
            assert!(output.contains("Near saturation"), "{output}");
        }
    }
}

#[test]
fn utilization_is_the_rate_times_the_service_time() {
    let text = "duration = '4s'\ntopology.nodes = 1\nreplication = { n = 1, r = 1 }\nsimulation.service_time = '2ms'\n\
                workload = { workload = 'a', rate = 100, arrivals = 'fixed' }";
    let summary = summarize(&simulate(text, 1));
    assert!(BatchRunner::default().keeps_up(&query(text, 0.99, 0), &mut |_| {}).unwrap());
    let mut table = Table::default();
    table.value(
        &summary.results,
        Measure::Utilization,
        "100 requests a second, of 2 ms each",
        WithinPercent(0.2, 1.0),
    );
    let idle = summarize(&simulate(&text.replace("2ms", "200us"), 1));
    assert_eq!([summary, idle].map(|run| overview(&[run]).contains("saturation")), [true, false]);
    table.verify("utilization");
}

#[test]
fn restarted_node_of_a_model_serves_stale_reads_until_its_hints_arrive_on_the_timer() {
    let mut table = Table::default();
    let run = |settings: &str, seed| {
        let text = format!(
            "duration = '16s'\ntopology.nodes = 3\nreplication = {{ like = 'cassandra', r = 1 }}\n{settings}\n\
             workload = {{ workload = 'a', rate = 20, routing = 'pinned' }}\n\
             step = [{{ at = '1s', crash = 'node2' }}, {{ at = '3s', restart = 'node2' }}]"
        );
        simulate(&text, seed)
    };
    let results = ResultTable::from_iter((1..=5).map(|seed| run("", seed).samples()));
    let case = "The slowest of ten timers with a period of 10 s delivers its hints";
    table.value(&results, Measure::RecoveryMs, case, Between(6000.0, 11_000.0));

    let isolated = run("simulation.reconnect_after_restart = '12s'", 1);
    let case = "The same, if the nodes reconnect after 12 s";
    table.value(&tabulate(&isolated), Measure::RecoveryMs, case, Between(12_000.0, 24_000.0));
    // Once its clients have reconnected, the node serves them without its peers.
    let mut later = isolated.history.operations.iter().filter(|it| it.sent > 6_000_000_000);
    assert_eq!(later.find(|it| !it.is_answered()), None);
    table.verify("delays after a restart");
}
