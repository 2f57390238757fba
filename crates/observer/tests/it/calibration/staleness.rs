//! Calibrates staleness: t-visibility against planted delays, and the other figures against counts by hand.

use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    ConsistencyLevel, History, HistoryHeader, Operation, OperationKind, OperationOutcome, RecordedVersion,
    Region,
};
use chinwag_history::metrics::{MetricsSettings, VisibilitySamples, measure, millis, read_outcomes};
use chinwag_observer::experiment::ExperimentResults;
use chinwag_observer::measures::{Measure, ResultTable};
use chinwag_observer::sessions::GuaranteeOutcome;
use chinwag_observer::summary::{RunDetails, RunSummary};
use chinwag_observer::workload::{Workload, WorkloadKeys};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::table::Known::{self, Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize};

const MS: u64 = 1_000_000;
const FRESH_AFTER: &str = "levels.visibility.reached.t_ms";

/// Returns a put of the value `id` that takes 1 ms, in a session of its own.
pub(super) fn put(id: u64, key: u64, node: &str, sent: u64) -> Operation {
    let session = u32::try_from(id).unwrap();
    Operation {
        intended: sent,
        sent,
        done: Some(sent + MS),
        value: Some(id.to_string()),
        outcome: OperationOutcome::Ok,
        ..Operation::new(id, session, node, OperationKind::Put, ConsistencyLevel::One, &key.to_string())
    }
}

/// Returns a get that takes 1 ms and returns the values of `puts`, in a session of its own.
pub(super) fn get(
    id: u64,
    key: u64,
    node: &str,
    sent: u64,
    puts: impl IntoIterator<Item = u64>,
) -> Operation {
    let version = |put: u64| RecordedVersion { value: Some(put.to_string()), dot: (1, put).into() };
    let returned = puts.into_iter().map(version).collect();
    Operation { kind: OperationKind::Get, value: None, returned, ..put(id, key, node, sent) }
}

/// Adds a row for each path in `output`, such as `levels.0.stale.rate`.
pub(super) fn add_rows(table: &mut Table, command: &str, output: &Value, rows: &[(&str, &str, Known)]) {
    for &(path, case, known) in rows {
        let measured = output.pointer(&format!("/{}", path.replace('.', "/"))).and_then(Value::as_f64);
        let names = path.split('.').filter(|name| name.parse::<u8>().is_err());
        let figure = format!("{command}{}", Vec::from_iter(names).join("."));
        table.row(&figure, case, known, measured.unwrap_or(f64::NAN));
    }
}

/// Runs the probes of `--workload probe` against a model store, in which the write of each probe becomes
/// visible `lag_ms` after its acknowledgment.
fn probe_model(until_ms: u64, probes: u64, seed: u64, mut lag_ms: impl FnMut(u64) -> f64) -> History {
    let workload = Workload {
        probe: Some(Duration::ZERO..=Duration::from_millis(until_ms)),
        ..Workload::new(WorkloadKeys::uniform(vec!["key".to_owned()]).unwrap(), seed)
    };
    let operations = (0..probes).zip(workload.plan().unwrap()).flat_map(|(probe, planned)| {
        let delay_ns = u64::try_from(planned.then_read.unwrap().after.as_nanos()).unwrap();
        let write = put(2 * probe, probe, "a", probe * 10 * MS);
        let returned = (millis(delay_ns) >= lag_ms(probe)).then_some(write.id);
        [get(2 * probe + 1, probe, "b", write.done.unwrap() + delay_ns, returned), write]
    });
    History { header: probe_header(), operations: operations.collect(), ..History::default() }
}

fn probe_header() -> HistoryHeader {
    HistoryHeader { configuration: json!({ "workload": "probe" }), ..HistoryHeader::default() }
}

fn summary_json(history: &History) -> Value {
    let metrics = measure(&CompactHistory::from_history(history), &MetricsSettings::default());
    json!(RunSummary::new(history, metrics, RunDetails::default()))
}

#[test]
fn probes_resolve_planted_delays() {
    let mut table = Table::default();
    for lag_ms in [0.2, 2.0, 30.0, 100.0, 3000.0] {
        let history = CompactHistory::from_history(&probe_model(5000, 10_000, 1, |_| lag_ms));
        let level = measure(&history, &MetricsSettings::default()).levels.remove(0);
        let reached = level.visibility.unwrap().reached;
        for threshold in &reached[..3] {
            assert_eq!(threshold.t_ms, reached[0].t_ms);
            assert!((threshold.low_ms.unwrap()..=threshold.high_ms.unwrap()).contains(&lag_ms));
        }
        let case = format!("Model, delay of {lag_ms} ms, 10,000 probes of up to 5 s");
        table.row(FRESH_AFTER, case, WithinPercent(lag_ms, 5.0), reached[0].t_ms.unwrap());
    }

    table.verify("planted-delays");
}

/// Simulates probes at ONE on three nodes. `workload` holds further settings of the workload.
fn probe_cluster(link_ms: f64, workload: &str, seed: u64) -> ExperimentResults {
    let text = format!(
        "name = 'probes'\nduration = '5s'\ntopology.nodes = 3\nlinks.latency = '{}us'\n\
         replication = {{ consistency = 'one', anti_entropy = 'off' }}\n\
         workload = {{ workload = 'probe', rate = 100, writes_until = 'end', {workload} }}",
        link_ms * 1000.0
    );
    simulate(&text, seed)
}

/// Returns the shortest time from a client's request to its response, in milliseconds.
fn client_round_trip_ms(results: &ExperimentResults) -> f64 {
    millis(results.history.operations.iter().filter_map(|it| Some(it.done? - it.sent)).min().unwrap())
}

#[test]
fn probes_resolve_simulated_links() {
    let mut table = Table::default();
    for link_ms in [0.3, 2.0, 30.0, 100.0] {
        let until = format!("probe_until = '{}us'", link_ms * 2000.0);
        let runs = [1, 2].map(|seed| probe_cluster(link_ms, &until, seed));
        let known = WithinPercent(link_ms - client_round_trip_ms(&runs[0]), 5.0);
        let case = format!("Links of {link_ms} ms");
        let summary = summarize(&runs[0]);
        let reached = &summary.levels[0].visibility.as_ref().unwrap().reached;
        table.row(FRESH_AFTER, &case, known, reached[1].t_ms.unwrap());
        let worst = &summary.worst_reads[0];
        let age_ms = millis(worst.read.sent - worst.write.done);
        table.row(
            "worst_reads.{read.sent, write.done}",
            format!("{case}: age of the missed write"),
            known,
            age_ms,
        );
        let pooled = ResultTable::from_iter(runs.iter().map(ExperimentResults::samples));
        table.value(&pooled, Measure::FreshAfterMs, format!("{case}, two seeds"), known);
    }
    table.verify("simulated-delays");
}

#[test]
fn overview_of_probes_shows_the_visibility_and_names_links_that_are_too_slow() {
    let mut summary = summarize(&probe_cluster(30.0, "probe_until = '60ms'", 1));
    let median = summary.levels[0].visibility.as_ref().unwrap().reached[0].to_string();
    for (link_ms, is_too_slow) in [(490.0, false), (510.0, true)] {
        summary.delays.link_ms = Some(link_ms);
        let text = chinwag_observer::overview::overview(std::slice::from_ref(&summary));
        assert!(
            text.split_once("fresh after").unwrap().1.lines().nth(1).unwrap().contains(&median),
            "{text}"
        );
        assert_eq!(text.contains("round trips took over 1.00 s"), is_too_slow, "{text}");
    }
}

#[test]
fn no_strict_read_is_stale_although_tombstones_are_purged() {
    let text = "duration = '60s'\ntopology.nodes = 3\nreplication = { consistency = 'strict_quorum', delete_retention = 'off' }\n\
                workload = { rate = 40, records = 60, keys = 'uniform', deletes = 0.3 }";
    let stale = summarize(&simulate(text, 1)).stale;
    assert!(stale.n > 1000 && stale.count == 0, "{stale:?}");
}

#[test]
fn intervals_of_fresh_after_cover_the_true_times() {
    const REPETITIONS: u32 = 100;
    let mut table = Table::default();
    let mut rng = StdRng::seed_from_u64(1);
    // The number of runs, the probes per run, and the number of consecutive probes that share an offset.
    for (runs, probes, sharing, case) in [
        (1, 1000, 1, "an offset per write"),
        (1, 1000, 50, "an offset per 50 writes"),
        (5, 200, 200, "an offset per seed, five seeds"),
    ] {
        let mut covered = [0_u32; 2];
        for _ in 0..REPETITIONS {
            let samples = Vec::from_iter((0..runs).map(|_| {
                let mut offset_ms = 0.0;
                let history = probe_model(200, probes, rng.random(), |probe| {
                    if probe % sharing == 0 {
                        offset_ms = rng.random_range(0.0..20.0);
                    }
                    offset_ms - 20.0 * libm::log(1.0 - rng.random::<f64>())
                });
                visibility_samples(&history)
            }));
            let curve = VisibilitySamples::pool(&Vec::from_iter(&samples)).curve();
            for (covered, threshold) in covered.iter_mut().zip(curve.reached) {
                // From 20 ms on, the delay exceeds t with the probability (e - 1) exp(-t / 20 ms).
                let known_ms = 20.0 * libm::log((std::f64::consts::E - 1.0) / (1.0 - threshold.probability));
                let bounds = threshold.low_ms.zip(threshold.high_ms);
                *covered += u32::from(bounds.is_some_and(|(low, high)| (low..=high).contains(&known_ms)));
            }
        }
        for (covered, percent) in covered.into_iter().zip([50, 90]) {
            let share = f64::from(covered) / f64::from(REPETITIONS);
            table.row(
                "levels.visibility.reached.{low_ms, high_ms}",
                format!("{percent} % fresh, {case}"),
                Between(0.9, 1.0),
                share,
            );
        }
    }
    table.verify("visibility-coverage");
}

fn visibility_samples(history: &History) -> VisibilitySamples {
    let history = CompactHistory::from_history(history);
    let mut samples = VisibilitySamples::default();
    let end_ns = history.end_ns();
    read_outcomes(&history).for_each(|read| samples.add(&read.verdict, end_ns));
    samples
}

/// The delay depends on the period or the seed, which the test for independent reads cannot notice.
#[test]
fn intervals_widen_if_periods_or_seeds_disagree() {
    let lag_ms = |batch: u64| if batch % 5 < 3 { 10.0 } else { 50.0 };
    let samples = |history| visibility_samples(&history);
    let high_ms = |samples: VisibilitySamples| samples.curve().reached[0].high_ms.unwrap();
    let seeds = Vec::from_iter((0..5).map(|seed| samples(probe_model(200, 2000, seed, |_| lag_ms(seed)))));
    assert!(high_ms(VisibilitySamples::pool(&Vec::from_iter(&seeds))) > 50.0);
    assert!(high_ms(samples(probe_model(200, 10_000, 1, |probe| lag_ms(probe / 500)))) > 50.0);
    assert!(high_ms(samples(probe_model(200, 10_000, 1, lag_ms))) < 25.0);
}

/// Returns the script that the manual shows, repeated on a new key every 100 ms for 10 s.
pub(super) fn scripted_history() -> History {
    let script = |key: u64| {
        let id = |step: u64| 11 * key + step;
        let sent = |step: u64| (100 * key + 2 * (step - 1)) * MS;
        let write = |step, node| put(id(step), key, node, sent(step));
        let read =
            |step, node, puts: &[u64]| get(id(step), key, node, sent(step), puts.iter().copied().map(id));
        [
            write(1, "a"),
            Operation { basis: Some(id(1)), ..write(2, "a") },
            write(3, "b"),
            Operation { outcome: OperationOutcome::Unknown { reason: String::new() }, ..write(4, "a") },
            Operation { outcome: OperationOutcome::Rejected { reason: String::new() }, ..write(5, "b") },
            read(6, "b", &[]),
            read(7, "b", &[3]),
            read(8, "a", &[2, 4]),
            read(9, "a", &[2, 3]),
            read(10, "a", &[2, 3, 4]),
            read(11, "a", &[2, 3, 4]),
        ]
    };
    let region = |name: &str| Region {
        name: name.to_owned(),
        nodes: vec![name.to_owned()],
        client_share: 0.5,
        rtt_ms: vec![1.0; 2],
    };
    let mut history = History {
        header: probe_header(),
        operations: (0..100).flat_map(script).collect(),
        ..History::default()
    };
    history.header.regions = vec![region("a"), region("b")];
    history
}

/// The figures of [`scripted_history`] that a summary and a check both have.
pub(super) const SHARED_ROWS: &[(&str, &str, Known)] = &[
    ("duration_ms", "The end of the last get", Exactly(9921.0)),
    ("operations", "11 per key", Exactly(1100.0)),
    ("levels.0.reads", "6 per key", Exactly(600.0)),
    ("levels.0.stale.rate", "Gets 6 to 8", Exactly(0.5)),
    ("levels.0.age.p90_ms", "p90 of 9, 11, 9, 0, 0, 0", Exactly(11.0)),
    ("levels.0.k_staleness.mean", "Mean of 3, 2, 1, 0, 0, 0", Exactly(1.0)),
    ("levels.0.siblings.mean", "Mean of 1, 2, 2, 3, 3", Exactly(2.2)),
    ("levels.0.visibility.reached.0.t_ms", "Stale after 9 ms, fresh after 11", Exactly(10.0)),
];

#[test]
fn summary_matches_counts_by_hand() {
    let rows = [
        ("levels.0.visibility.bins.1.mean_ms", "Gets 7 and 8", 8.0),
        ("levels.0.visibility.bins.2.fresh.count", "Gets 9 to 11", 300.0),
        ("levels.0.visibility.bins.2.fresh.n", "Gets 9 to 11", 300.0),
        ("levels.0.visibility.bins.2.fresh.rate", "Gets 9 to 11", 1.0),
        ("levels.0.visibility.bins.2.fresh.uncertain", "None", 0.0),
        ("levels.0.visibility.bins.2.fit", "Gets 9 to 11", 1.0),
        ("levels.0.visibility.reached.0.probability", "The first threshold", 0.5),
        ("bucket_ms", "10 s in at most 120 round periods", 100.0),
    ];
    let summary = summary_json(&scripted_history());
    let mut table = Table::default();
    add_rows(&mut table, "", &summary, SHARED_ROWS);
    add_rows(&mut table, "", &summary, &rows.map(|(path, case, known)| (path, case, Exactly(known))));
    table.verify("scripted-summary");
}

fn recount(results: &ExperimentResults, is_counted: impl Fn(&Operation) -> bool) -> Known {
    let count = results.history.operations.iter().filter(|operation| is_counted(operation)).count();
    assert!(count > 0, "the run has nothing to count");
    Exactly(count as f64)
}

#[test]
fn session_figures_match_the_links_and_recounts() {
    const WORKLOAD: &str = "probe_until = '0s', guarantee = 'read-your-writes'";
    let mut table = Table::default();
    let mut results = probe_cluster(30.0, WORKLOAD, 1);
    // Each session writes a key, and every second session then misses its write.
    let mut baseline = probe_model(200, 100, 1, |probe| if probe % 2 == 0 { 0.0 } else { f64::MAX });
    baseline.operations.iter_mut().for_each(|operation| operation.session /= 2);
    let baseline = CompactHistory::from_history(&baseline);
    results.sessions.as_mut().unwrap().without =
        Some(GuaranteeOutcome::of(&baseline, "read-your-writes".parse().unwrap()));
    let reads = recount(&results, Operation::is_answered_read);
    let read_ms = WithinPercent(60.0 + client_round_trip_ms(&results), 5.0);
    let rows = [
        ("sessions.reads", "Recount", reads),
        ("sessions.waited", "Every read", reads),
        ("sessions.wait_p50_ms", "A round trip between nodes", WithinPercent(60.0, 5.0)),
        ("sessions.wait_p99_ms", "A round trip between nodes", WithinPercent(60.0, 5.0)),
        ("sessions.with.latency_ms.0.1.0", "Median read: the wait and the client's round trip", read_ms),
        ("sessions.with.violations", "None", Exactly(0.0)),
        ("sessions.without.violations", "Model with 50 planted violations", Exactly(50.0)),
    ];
    add_rows(&mut table, "", &json!(summarize(&results)), &rows);

    let text = "name = 'faults'\nduration = '10s'\ntopology.nodes = 3\nlinks.latency = '5ms'\n\
        replication.consistency = 'one'\n\
        workload = { rate = 100, records = 8, clients = 24, routing = 'roaming', \
        guarantee = 'read-your-writes', writes_until = 'end' }\n\
        step = [{ at = '500ms', partition = [['node0'], ['node1', 'node2']] }, \
        { at = '2s', crash = { node = 'node0', lose_disk = true } }, \
        { at = '2100ms', heal = true }, { at = '2200ms', restart = 'node0' }]";
    let results = simulate(text, 1);
    let failed_with =
        |text: &str| recount(&results, |it| !it.is_write() && format!("{:?}", it.outcome).contains(text));
    let rows = [
        ("sessions.timed_out", "A network partition: recount of errors", failed_with("the session needs")),
        (
            "sessions.lost",
            "The isolated node loses its disk: recount of errors",
            failed_with("all replicas have lost"),
        ),
        ("sessions.with.failed", "Both faults: recount", recount(&results, |it| !it.is_answered())),
    ];
    add_rows(&mut table, "", &json!(summarize(&results)), &rows);
    table.verify("sessions");
}
