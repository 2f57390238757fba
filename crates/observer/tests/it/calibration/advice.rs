//! Calibrates the advisor, sweeps and the predictions of the PBS model.

use chinwag_history::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, RecordedVersion, ReplicaSpan,
};
use chinwag_history::predict::{ComparisonSettings, CoordinatorModel, LatencyFit, MeasuredDelays, predict};
use chinwag_observer::advise::AdviceVerdict;
use chinwag_observer::batch::BatchRunner;
use chinwag_observer::measures::Measure;
use chinwag_observer::results::Shard;
use serde_json::{Value, json};

use super::table::Known::{self, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize};
use crate::advise::{probe, query};

/// Every node has a replica of every key, and a write reaches the other two nodes after 100 ms.
const THREE_NODES: &str = "topology.nodes = 3\nlinks.latency = '100ms'\n\
                           replication = { r = 1, read_repair = 'off', anti_entropy = 'off' }";

/// Adds a row for each dotted path in `output`. A figure's name is `prefix` and its path without indexes.
fn add_rows(table: &mut Table, prefix: &str, output: &Value, case: &str, rows: &[(&str, Known)]) {
    for &(path, known) in rows {
        let measured = output.pointer(&format!("/{}", path.replace('.', "/")));
        let measured = measured.and_then(Value::as_f64);
        let name = Vec::from_iter(path.split('.').filter(|part| part.parse::<u8>().is_err())).join(".");
        table.row(&format!("{prefix}{name}"), case, known, measured.unwrap_or(f64::NAN));
    }
}

/// Admits four standard errors around the probability `p`, measured in `n` independent trials.
fn binomial(p: f64, n: f64) -> Known {
    WithinPercent(p, (400.0 * libm::sqrt((1.0 - p) / p / n)).ceil())
}

#[test]
fn advice_matches_planted_delays() {
    let mut table = Table::default();
    let mut check = |text: &str, within_ms, choice, case, rows: &[_]| {
        let (result, _) = probe(&query(text, 0.99, within_ms), choice);
        add_rows(&mut table, "advise: candidates.", &json!(result), case, rows);
        result.verdict
    };
    let load = |seconds| {
        format!(
            "duration = '{seconds}s'\n\
             workload = {{ workload = 'a', keys = 'uniform', clients = 24 }}\n"
        )
    };
    let three_nodes = |seconds| load(seconds) + THREE_NODES;
    let rows = [("fresh", binomial(1.0 / 3.0, 1000.0)), ("predicted", binomial(1.0 / 3.0, 3000.0))];
    let case = "Reads after 95 ms: only the writer's node has the write";
    assert_eq!(check(&three_nodes(4), 95, [3, 1, 1], case, &rows), AdviceVerdict::Misses);
    let rows = ["fresh", "predicted", "workload_fresh"].map(|path| (path, Exactly(1.0)));
    check(&three_nodes(1), 105, [3, 1, 1], "Reads after 105 ms: every node has the write", &rows);

    // A read is stale if another node wrote its key between 20 and 100 ms earlier.
    let workload_fresh = libm::exp(-250.0 / 256.0 * 0.08 * 2.0 / 3.0);
    let rows = [("workload_fresh", binomial(workload_fresh, 2000.0)), ("probes", poisson(500.0))];
    check(&three_nodes(2), 20, [3, 1, 1], "5,000 Poisson requests to 256 keys, reads after 20 ms", &rows);
    check(&three_nodes(1), 0, [3, 2, 2], "R = W = 2 of N = 3", &[("tolerated_failures", Exactly(1.0))]);

    let slow_node =
        load(2) + "topology.nodes = 8\nstep = [{ at = '0s', links = { to = 'node5', latency = '100ms' } }]";
    let rows = ["fresh", "predicted"].map(|path| (path, binomial(57.0 / 64.0, 400.0)));
    let case = "One slow node of N = 8: 1 − 7/8 × 1/8";
    assert_eq!(check(&slow_node, 20, [8, 1, 1], case, &rows), AdviceVerdict::Misses);
    table.verify("advise");
}

/// Admits four standard deviations around the `mean` of a Poisson distribution.
fn poisson(mean: f64) -> Known {
    WithinPercent(mean, (400.0 / libm::sqrt(mean)).ceil())
}

#[test]
fn sweep_matches_closed_forms() {
    let sweep = |settings: &str| {
        let text = format!(
            "{THREE_NODES}\nsweep.seeds = 2\n{settings}\n\
             workload = {{ workload = 'a', keys = 'uniform', records = 40, clients = 3 }}"
        );
        let grid = super::parse(text).grid(&[]).unwrap();
        BatchRunner::default().sweep(&grid, Shard::WHOLE, &mut |_| {}).unwrap().points.remove(0).results
    };
    let mut table = Table::default();
    let results = sweep("duration = '8s'");
    let case = "R = W = 1, two runs of 8 s";
    table.row("results: stale.n", case, poisson(4000.0), results.figure(Measure::Stale).n as f64);
    for (measure, known) in [
        (Measure::Stale, binomial(1.0 - libm::exp(-250.0 / 40.0 * 0.1 * 2.0 / 3.0), 2000.0)),
        (Measure::AgeP99Ms, WithinPercent(100.0 + 240.0 * libm::log(0.99), 2.0)),
        (Measure::Failed, Exactly(0.0)),
        (Measure::Unsent, Exactly(0.0)),
    ] {
        table.value(&results, measure, case, known);
    }
    for (slow, fast, [r, w]) in [("read", "write", [3, 1]), ("write", "read", [1, 3])] {
        let results = sweep(&format!("duration = '2s'\nsweep.r = [{r}]\nsweep.write_consistency = [{w}]"));
        let case = format!("R = {r}, W = {w}: a {slow} takes a round trip, and a {fast} is local");
        for figure in ["mean", "p50", "p99"] {
            table.value(
                &results,
                format!("{slow}_{figure}_ms").parse().unwrap(),
                &case,
                WithinPercent(200.0, 3.0),
            );
        }
        table.value(&results, Measure::MeanMs, &case, WithinPercent(100.0, 12.0));
    }
    table.verify("sweep");
}

#[test]
fn predict_matches_closed_forms_and_the_paper() {
    let mut table = Table::default();
    let mut check = |fit: LatencyFit, n, case: &str, rows: &[_]| {
        let predictions = predict(&fit, CoordinatorModel::Separate, n, &[(1, 1)], 200_000, 1).unwrap();
        add_rows(&mut table, "predict: predictions.", &json!(predictions[0]), case, rows);
    };
    let rows = [
        ("fresh_immediately", WithinPercent(1.0 / 3.0, 2.0)),
        ("fresh_after.1.t_ms", WithinPercent(10.0 * libm::log(200.0 / 3.0), 3.0)),
        ("misses_last.1", Exactly(4.0 / 9.0)),
        ("write_p99_9_ms", WithinPercent(10.0 / 3.0 * libm::log(1000.0), 4.0)),
    ];
    check(LatencyFit::exponential(10.0, 1e-9), 3, "Exponential writes; 99 % fresh; k = 2", &rows);
    let rows = [("read_p99_9_ms", WithinPercent(9.233, 4.0))];
    check(LatencyFit::exponential(1.0, 1.0), 1, "N = 1, two exponential delays of 1 ms (Erlang)", &rows);
    let paper = [[0.974, 0.66, 0.66], [0.439, 0.66, 10.99], [0.893, 5.58, 10.83], [0.33, 3.4, 55.12]];
    for (fit, [fresh, read_ms, write_ms]) in LatencyFit::published().into_iter().zip(paper) {
        let case = format!("`{}` in the paper", fit.name);
        let rows = [
            ("fresh_immediately", WithinPercent(fresh, 3.0)),
            ("read_p99_9_ms", WithinPercent(read_ms, 10.0)),
            ("write_p99_9_ms", WithinPercent(write_ms, 10.0)),
        ];
        check(fit, 3, &case, &rows);
    }
    let fit = LatencyFit::exponential(10.0, 10.0);
    // A simulated client also pays the link to another node. Each such delay halves the chance of a stale read. Of the six
    // pairs of different replicas, one has no such delay, two have one, and three have two.
    for (model, routing, same_node, stale_at_once) in [
        (CoordinatorModel::OtherReplica, "pinned", 0.0, 1.0),
        (CoordinatorModel::RandomReplica, "random_replica", 1.0 / 3.0, (1.0 + 2.0 / 2.0 + 3.0 / 4.0) / 9.0),
    ] {
        let fresh_at = |t_ms: f64| 1.0 - (1.0 - same_node) * libm::exp(-t_ms / 10.0);
        let prediction = json!(predict(&fit, model, 3, &[(1, 1)], 200_000, 1).unwrap()[0]);
        let rows = [
            ("fresh_immediately", WithinPercent(same_node, 2.0)),
            ("curve.16.t_ms", Exactly(10.0)),
            ("curve.16.probability", WithinPercent(fresh_at(10.0), 1.0)),
        ];
        add_rows(
            &mut table,
            "predict: predictions.",
            &prediction,
            &format!("Exponential delays of 10 ms. {model}"),
            &rows,
        );
        let text = format!(
            "duration = '100s'\ntopology.nodes = 3\n\
             links.latency.exponential = {{ mean = '10ms', cap = '200ms' }}\n\
             workload = {{ workload = 'probe', rate = 5, routing = '{routing}' }}"
        );
        let (result, _) = probe(&query(&text, 0.99, 10), [3, 1, 1]);
        let case = format!("The same delays in a simulation with `{routing}` routing, after 10 ms");
        table.row(
            "advise: candidates.fresh",
            case,
            binomial(1.0 - stale_at_once * libm::exp(-1.0), result.probes as f64),
            result.fresh.unwrap(),
        );
    }
    table.verify("predict");
}

/// Builds the history of 1,000 keys that the manual describes.
fn planted_history() -> History {
    const MS: u64 = 1_000_000;
    let span = |replica: &str, request_sent, served, received| ReplicaSpan {
        replica: replica.to_owned(),
        request_sent,
        served: Some(served),
        response_received: Some(received),
        ..ReplicaSpan::default()
    };
    let mut operations = Vec::new();
    let mut add = |key: u64, kind, sent, done, spans: Vec<ReplicaSpan>| {
        let id = operations.len() as u64;
        let mut operation = Operation::new(id, 0, "a", kind, ConsistencyLevel::One, &key.to_string());
        let version = RecordedVersion { value: Some(format!("v{id}")), dot: (1, id + 1).into() };
        if kind == OperationKind::Put {
            operation.value = version.value;
            operation.dot = Some(version.dot);
        } else if key.is_multiple_of(4) {
            operation.returned =
                vec![RecordedVersion { value: Some(format!("v{}", id - 1)), dot: (1, id).into() }];
        }
        operations.push(Operation {
            sent,
            done: Some(done),
            spans,
            outcome: OperationOutcome::Ok,
            ..operation
        });
    };
    for key in 0..1000 {
        let arrival = if key % 2 == 0 { 20 * MS } else { 80 * MS };
        add(key, OperationKind::Put, 0, MS, vec![span("a", 0, 0, 0), span("b", 0, arrival, arrival)]);
        let done = 51 * MS + (key + 1) * MS / 100;
        add(key, OperationKind::Get, 51 * MS, done, vec![span("b", 51 * MS, 51 * MS, done)]);
    }
    add(1, OperationKind::Put, 200 * MS, 300 * MS, Vec::new());
    for sent_ms in [0, 0, 0, 250, 250, 400] {
        add(1, OperationKind::Get, sent_ms * MS, sent_ms * MS + 1, Vec::new());
    }
    History { operations, ..History::default() }
}

#[test]
fn predictions_of_a_run_match_planted_delays() {
    let mut table = Table::default();
    let mut delays = MeasuredDelays::default();
    delays.add_history(&planted_history());
    let output = json!(delays.compare(&ComparisonSettings::default()));
    let quarter = json!({ "rate": 0.25, "count": 250, "uncertain": 0, "n": 1000 });
    let known = json!({ "reads": [{ "fresh": quarter, "curve": [{ "fresh": quarter }] }] });
    table.recount("predictions.", "A quarter of the reads see their write", &known, &output);
    let mut check = |case, rows: &[_]| add_rows(&mut table, "predictions.", &output, case, rows);
    let predicted = ["reads.0.predicted", "reads.0.curve.0.predicted"];
    check("Half of the writes arrive in time", &predicted.map(|path| (path, WithinPercent(0.5, 2.0))));
    let rows =
        [("reads.0.curve.0.mean_ms", Exactly(50.0)), ("reads.0.curve.0.from_ms", WithinPercent(39.81, 0.1))];
    check("Reads after 50 ms, in the bin from 10^1.6 ms", &rows);
    let rows = [
        ("latencies.0.operations", Exactly(1000.0)),
        ("latencies.0.measured_ms.0", Exactly(5.0)),
        ("latencies.0.predicted_ms.0", WithinPercent(5.0, 2.0)),
    ];
    check("Uniform latencies up to 10 ms; the median", &rows);
    let rows =
        [("excluded.before_any_write", 3.0), ("excluded.contended", 2.0), ("excluded.not_traced", 1.0)];
    check("Planted reads", &rows.map(|(path, count)| (path, Exactly(count))));

    let workload = "workload = { workload = 'probe', rate = 50, probe_until = '400ms' }";
    let results = simulate(&format!("duration = '8s'\n{THREE_NODES}\n{workload}"), 1);
    let probes = results.history.operations.windows(2).filter(|pair| !pair[1].is_write());
    let delays_ns = Vec::from_iter(probes.map(|pair| pair[1].sent - pair[0].sent));
    let late = delays_ns.iter().filter(|&&delay_ns| delay_ns > 100_000_000).count() as f64;
    let rows = [("reads.0.predicted", WithinPercent(late / delays_ns.len() as f64, 3.0))];
    let case = "Simulated links of 100 ms: a recount of the probes sent later than that";
    add_rows(&mut table, "predictions.", &json!(summarize(&results).predictions), case, &rows);
    table.verify("predictions");
}
