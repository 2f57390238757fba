//! Calibrates latency and failures against a store whose responses are planted. The store implements the
//! interface of external stores, so it gets the same driver and the same summary as any other system.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, Scenario, ScenarioStep};
use chinwag_history::history::{Operation, OperationOutcome};
use chinwag_observer::experiment::{
    ExperimentError, ExperimentResults, FinishedRun, NodeClient, OpaqueContext, OperationFailure,
    OperationFuture, Placements, Recorder, ReplicaDump, RunOptions, SessionHandle, StoreClient, StoreClients,
    SystemUnderTest,
};
use chinwag_observer::measures::Measure;
use chinwag_observer::summary::RunSummary;
use chinwag_observer::workload::Workload;
use chinwag_sim::virtual_time_runtime;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use serde_json::{Value, json};
use tokio::time::{Instant, advance, sleep};

use self::Response::{Answer, Fail, Reject, StallGenerator};
use super::summarize;
use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::{Known, Table};

/// A planted response, with its duration in milliseconds.
#[derive(Debug, Clone, Copy)]
enum Response {
    Answer(u64),
    /// An error that leaves the outcome unknown.
    Fail(u64),
    Reject,
    /// Time passes while no task runs, as on an overloaded machine.
    StallGenerator(u64),
}

/// Two nodes that store nothing.
#[derive(Debug, Clone)]
struct PlantedStore {
    response: fn(&Operation) -> Response,
    placements: Placements,
}

impl StoreClient for PlantedStore {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        _: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let failure = |outcome| Err(OperationFailure { outcome, should_fail_over: false });
            match (self.response)(operation) {
                Answer(ms) => sleep(Duration::from_millis(ms)).await,
                StallGenerator(ms) => advance(Duration::from_millis(ms)).await,
                Reject => return failure(OperationOutcome::Rejected { reason: String::new() }),
                Fail(ms) => {
                    sleep(Duration::from_millis(ms)).await;
                    return failure(OperationOutcome::Unknown { reason: String::new() });
                }
            }
            operation.outcome =
                if operation.is_write() { OperationOutcome::Ok } else { OperationOutcome::NotFound };
            Ok(OpaqueContext::default())
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        _: Option<Vec<u8>>,
        _: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        self.get(operation, timeout, session)
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn dump<'a>(&'a self, _: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async { Some(ReplicaDump::new()) })
    }
}

impl SystemUnderTest for PlantedStore {
    fn begin_history<'a>(
        &'a mut self,
        _: &'a Scenario,
        _: &'a Workload,
        _: &'a Recorder,
    ) -> LocalBoxFuture<'a, (Vec<NodeClient>, Instant)> {
        let clients = self.nodes().into_iter().map(|(node, client)| NodeClient { node, client });
        Box::pin(async { (clients.collect(), Instant::now()) })
    }

    fn placements(&self) -> &Placements {
        &self.placements
    }

    fn nodes(&self) -> StoreClients {
        ["node0", "node1"].map(|node| (node.to_owned(), Arc::new(self.clone()) as _)).into()
    }

    fn play<'a>(
        &'a mut self,
        _: &'a Scenario,
        _: &'a FaultTable,
        _: &'a mut dyn FnMut(&ScenarioStep),
    ) -> LocalBoxFuture<'a, Result<(), ExperimentError>> {
        Box::pin(async { Ok(()) })
    }

    fn finish<'a>(self: Box<Self>, _: FinishedRun<'a>, _: &'a mut ExperimentResults) -> LocalBoxFuture<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(async {})
    }
}

/// Runs an experiment with one request per operation, and asserts that each of its sessions was sequential.
fn run(text: &str, response: fn(&Operation) -> Response) -> ExperimentResults {
    let topology = "replication = { n = 2, consistency = 'one' }\ntopology.rtt_ms = [[1, 2], [2, 1]]\n\
                    topology.regions = [{ name = 'a', nodes = 1 }, { name = 'b', nodes = 1 }]";
    let file = super::parse(format!("{text}\n{topology}"));
    let mut experiment = file.with_default("arrivals", "fixed").resolve(&[]).unwrap().experiment(1).unwrap();
    experiment.workload = Workload { context_share: 0.0, deletes: 0.0, ..experiment.workload };
    let results = virtual_time_runtime().block_on(async {
        let runner = experiment.into_runner(FaultTable::new(1), RunOptions::default()).unwrap();
        runner.run(Box::new(PlantedStore { response, placements: Placements::new() })).await.unwrap()
    });
    let mut last_end = BTreeMap::new();
    for operation in &results.history.operations {
        let previous = last_end.insert(operation.session, operation.done.unwrap());
        assert!(previous <= Some(operation.sent), "{operation:?}");
    }
    results
}

/// Adds a row for each figure of `summary`. A path leads through the first element of each array.
fn add_rows(table: &mut Table, summary: &RunSummary, case: &str, figures: &[(&str, Known)]) {
    let summary = json!(summary);
    for &(path, known) in figures {
        let value = path.split('.').fold(&summary, |value: &Value, key| &value.get(0).unwrap_or(value)[key]);
        table.row(path, case, known, value.as_f64().unwrap_or(f64::NAN));
    }
}

/// Latency histograms are accurate to 0.1 %.
fn latency(ms: f64) -> Known {
    WithinPercent(ms, 0.1)
}

/// Of each 100 requests, 2 time out, 3 fail after 2 ms, 4 are rejected, and the others take 9 to 99 ms.
fn cycle(operation: &Operation) -> Response {
    match operation.id / 2 % 100 {
        0..2 => Fail(1000),
        2..5 => Fail(2),
        5..9 => Reject,
        ms => Answer(ms),
    }
}

#[test]
fn open_loop_reports_the_planted_responses() {
    let results = run("duration = '6s'\nworkload = { rate = 1000, clients = 2 }", cycle);
    let summary = summarize(&results);
    let mut table = Table::default();
    let mean = f64::from(2 * 1000 + 3 * 2 + (9..100).sum::<u32>()) / 96.0;
    let square = f64::from(2 * 1000 * 1000 + 3 * 2 * 2 + (9..100).map(|ms| ms * ms).sum::<u32>()) / 96.0;
    let whole_run = [
        ("operations", Exactly(6000.0)),
        ("unknown", Exactly(300.0)),
        ("rejected", Exactly(240.0)),
        ("unsent", Exactly(0.0)),
        ("duration_ms", latency(6901.0)),
        ("latency.all.n", Exactly(5760.0)),
        ("latency.all.censored", Exactly(120.0)),
        ("latency.all.p50_ms", latency(53.0)),
        ("latency.all.p99_ms", latency(1000.0)),
        ("latency.all.p99_9_ms", latency(1000.0)),
        ("latency.all.max_ms", latency(1000.0)),
        ("latency.all.deviation_ms", latency((square - mean * mean).sqrt())),
        ("latency.all.mean_ms", latency(mean)),
        ("service_time.all.mean_ms", latency(mean)),
        ("levels.operations", Exactly(6000.0)),
        ("levels.unknown", Exactly(300.0)),
        ("levels.rejected", Exactly(240.0)),
    ];
    add_rows(&mut table, &summary, "60 cycles", &whole_run);
    let first_bucket = [
        ("bucket_ms", Exactly(100.0)),
        ("levels.timeline.operations", Exactly(100.0)),
        ("levels.timeline.unknown", Exactly(5.0)),
        ("levels.timeline.rejected", Exactly(4.0)),
        ("levels.timeline.p50_ms", latency(53.0)),
        ("levels.timeline.max_ms", latency(1000.0)),
    ];
    add_rows(&mut table, &summary, "the first cycle", &first_bucket);
    table.verify("latency");
}

#[test]
fn pacing_reports_the_planted_delays() {
    let mut table = Table::default();
    let mut add = |case, text, response: fn(&Operation) -> Response, figures: &[(&str, Known)]| {
        let summary = summarize(&run(text, response));
        add_rows(&mut table, &summary, case, figures);
        summary.load
    };
    let stalled = add(
        "1,000 requests a second for 2 s; the generator stalls for 50 ms",
        "duration = '2s'\nworkload.rate = 1000",
        |operation| if operation.id / 2 == 500 { StallGenerator(50) } else { Answer(1) },
        &[
            ("load.idle", Exactly(2000.0)),
            ("load.behind", Exactly(47.0)),
            ("load.lateness_p50_ms", Exactly(0.0)),
            ("load.lateness_p99_ms", WithinPercent(29.0, 1.0)),
            ("load.lateness_max_ms", WithinPercent(49.0, 1.0)),
            ("latency.all.p99_ms", latency(31.0)),
            ("service_time.all.p99_ms", latency(1.0)),
        ],
    );
    let one_key = add(
        "20 probes of one key in 2 s; each takes 180 ms",
        "duration = '2s'\nworkload = { workload = 'probe', probe_until = '0s', rate = 10, clients = 2, records = 1 }",
        |_| Answer(90),
        &[("load.late", Exactly(11.0)), ("unsent", Exactly(9.0))],
    );
    let two_keys = add(
        "20 probes of two keys in 2 s; each takes 180 ms",
        "duration = '2s'\nworkload = { workload = 'probe', probe_until = '0s', rate = 10, clients = 2, records = 2 }",
        |_| Answer(90),
        &[("load.late", Exactly(0.0)), ("operations", Exactly(40.0))],
    );
    assert_eq!([stalled, one_key, two_keys].map(|load| load.bottleneck().is_some()), [true, true, false]);

    add(
        "a closed loop of 4 clients at 30 ms, for 3 s after a warm-up of 1 s",
        "duration = '4s'\nworkload = { arrivals = 'closed', think = '0s', clients = 4, warm_up = '1s', reads = 1 }",
        |_| Answer(30),
        &[("operations", Exactly(400.0)), ("load.measured_from_ms", Exactly(1000.0))],
    );
    add(
        "the last fault ends after 1 s of 4 s",
        "duration = '4s'\nworkload.writes_until = 'last_heal'\n\
         step = [{ at = '500ms', crash = 'node0' }, { at = '1s', restart = 'node0' }]",
        |_| Answer(1),
        &[
            ("load.writes_stopped.at_ms", Exactly(1000.0)),
            ("load.writes_stopped.later_read_share", Between(0.72, 0.78)),
        ],
    );
    // The standard deviation of the count is 45.
    add(
        "Poisson arrivals at 500 a second for 4 s",
        "duration = '4s'\nworkload = { arrivals = 'poisson', rate = 500, clients = 1 }",
        |_| Answer(100),
        &[("operations", Between(1820.0, 2180.0))],
    );
    let results =
        run("duration = '1s'\nworkload = { rate = 5000, reads = 1, guarantee = 'causal' }", |_| Answer(2000));
    let summary = summarize(&results);
    let case = "5,000 concurrent requests with guarantees, which allow 4,079 sessions";
    table.row("unsent", case, Exactly(921.0), summary.unsent as f64);
    table.count(&summary.results, Measure::Unsent, case, Exactly(921.0));
    table.verify("pacing");
}

#[test]
fn run_is_undecided_only_beyond_the_capacity_of_the_processors() {
    // Each request is served three times, so the three nodes can serve 100 requests per second.
    for (rate, is_overloaded) in [(40, false), (200, true)] {
        let text = format!(
            "duration = '5s'\ntopology.nodes = 3\nsimulation.service_time = '10ms'\nworkload.rate = {rate}"
        );
        let results = super::simulate(&text, 1);
        assert_eq!((results.undecided.is_some(), results.violations.len()), (is_overloaded, 0));
    }
}

#[cfg(feature = "long")]
#[test]
fn nodes_promptly_reject_little_more_than_the_load_beyond_their_capacity() {
    // Each request is served three times, so the three nodes can serve 278 requests per second.
    for (rate, allowed) in [(220, 0.0..=0.0), (300, 0.05..=0.2)] {
        let text = format!(
            "duration = '30s'\ntopology.nodes = 3\nlinks.latency = '1ms'\nsimulation.service_time = '3600us'\n\
             replication.kind = 'lww'\nreplication.consistency = 'one'\nworkload = {{ workload = 'a', rate = {rate} }}"
        );
        let operations = super::simulate(&text, 1).history.operations;
        let failed = Vec::from_iter(operations.iter().filter(|it| !it.outcome.reason().is_empty()));
        assert!(allowed.contains(&(failed.len() as f64 / operations.len() as f64)), "{}", failed.len());
        for operation in failed {
            assert!(operation.outcome.reason().contains("more requests than it can serve"), "{operation:?}");
            assert!(operation.done.unwrap() - operation.sent < 550_000_000, "{operation:?}");
        }
    }
}
