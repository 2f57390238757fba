//! `chinwag bench`: measures a cluster's throughput and latency. It does not check the responses for
//! staleness; `chinwag observe` does, at a higher cost in the client.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, Context, RequestError};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until};

use crate::cli::connection::{BucketArgs, ConnectionArgs, ConsistencyArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit, RandomnessError, SignalError};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};
use crate::cli::request::{read_failed, write_failed};
use crate::cli::signals::shutdown_signal;

/// Measure a cluster's throughput and latency
///
/// Concurrent sessions send gets and puts to all live nodes. The benchmark first writes its own keys
/// (`bench:0`, `bench:1` and so on), and does not delete them afterwards. Each put carries the last causal
/// context seen for its key. If a put is rejected because the key has too many siblings, the session reads
/// the key and retries; this counts as one put.
///
/// The benchmark does not detect stale reads. To measure staleness, use
/// `chinwag observe --store chinwag://HOST:PORT`.
#[derive(Debug, clap::Args)]
pub(crate) struct BenchCommand {
    #[command(flatten)]
    load: BenchLoad,

    /// Duration of the measurement; Ctrl-C stops early and prints the results so far
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "10s")]
    duration: Duration,

    /// Number of connections to each node, shared by all sessions
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,

    #[command(flatten)]
    level: ConsistencyArgs,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The flags that define the benchmark's workload.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Load")]
struct BenchLoad {
    /// Total operations per second across all sessions [default: unlimited]
    ///
    /// With a rate, the load is open-loop: latency is measured from each operation's scheduled start, even if
    /// its session was still waiting for an earlier response. Without a rate, the load is closed-loop: each
    /// session sends its next operation when the previous one completes. A slow cluster then receives less
    /// load, so the results understate its latency.
    #[arg(long, value_name = "OPS", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,

    /// Number of concurrent sessions, each with at most one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    sessions: u32,

    /// Percentage of operations that are gets; the rest are puts
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(..=100))]
    reads: u8,

    /// Number of keys; each operation chooses one uniformly at random
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,

    /// Size of each written value in bytes, up to 2097152 (2 MiB)
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=2 << 20))]
    value_bytes: u32,
}

impl BenchCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(RandomnessError)?;
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.extend(
                self.connection
                    .client_per_live_node()
                    .await?
                    .into_iter()
                    .map(|client| self.bucket.apply_to(client)),
            );
        }
        let ConsistencyArgs { consistency, primaries } = self.level;
        let clients = clients.into_iter().map(|it| it.primaries(primaries)).collect();
        let bench = Arc::new(Benchmark::new(self.load, consistency, clients, StdRng::from_seed(seed)));
        let mut measuring = pin!(measure(&bench, self.duration));
        let result = tokio::select! {
            biased;
            result = &mut measuring => result,
            interrupted = shutdown_signal() => {
                interrupted.map_err(SignalError)?;
                bench.is_cancelled.store(true, Relaxed);
                measuring.await
            }
        };
        let elapsed = bench.started.lock().map_or(Duration::ZERO, |started| started.elapsed());
        for client in &bench.clients {
            client.close().await;
        }
        result?;
        let results = bench.results.lock();
        let [gets, puts] = &*results;
        for (operation, OperationStats { error, .. }) in [("get", gets), ("put", puts)] {
            if let Some(error) = error {
                output::print_stderr(&format!("the first {operation} that failed: {error}"));
            }
        }
        if self.output.json {
            output::print_json(&json!({
                "seconds": elapsed.as_secs_f64(),
                "get": gets.to_json(elapsed),
                "put": puts.to_json(elapsed),
            }))?;
        } else {
            output::print(&render(&results, elapsed))?;
        }
        Ok(Exit::Success)
    }
}

/// The state of a running benchmark, shared by its sessions.
struct Benchmark {
    load: BenchLoad,
    consistency: Consistency,
    clients: Vec<Client>,
    /// The latest causal context seen for each key.
    contexts: Vec<Mutex<Option<Context>>>,
    /// Random bytes, twice as long as a value. Each written value is a slice of them.
    random_bytes: Bytes,
    rng: Mutex<StdRng>,
    /// When the measurement phase began.
    started: Mutex<Option<Instant>>,
    is_cancelled: AtomicBool,
    completed: AtomicU64,
    /// The results of gets (index 0) and puts (index 1).
    results: Mutex<[OperationStats; 2]>,
}

/// The latencies and failures of one kind of operation.
#[derive(Debug, Clone)]
struct OperationStats {
    /// The latencies of successful operations, in microseconds.
    latencies: Histogram<u64>,
    failed: u64,
    /// The error message of the first failed operation.
    error: Option<String>,
}

/// The number of significant digits that the latency histogram keeps.
const SIGNIFICANT_DIGITS: u8 = 3;

impl Default for OperationStats {
    fn default() -> Self {
        let latencies = Histogram::new(SIGNIFICANT_DIGITS).expect("a histogram may keep three digits");
        Self { latencies, failed: 0, error: None }
    }
}

impl OperationStats {
    fn record(&mut self, latency: Duration, error: Option<CliError>) {
        match error {
            None => {
                let latency = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
                // The histogram resizes automatically, so no latency is out of range.
                self.latencies.record(latency).expect("the histogram grows");
            }
            Some(error) => {
                self.failed += 1;
                self.error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    fn add(&mut self, other: Self) {
        self.latencies.add(other.latencies).expect("the histogram grows");
        self.failed += other.failed;
        self.error = self.error.take().or(other.error);
    }

    fn per_second(&self, elapsed: Duration) -> f64 {
        self.latencies.len() as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// Returns the latency at quantile `quantile` (0 to 1), in milliseconds.
    fn latency_ms_at(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1000.0
    }

    fn to_json(&self, elapsed: Duration) -> Json {
        json!({
            "answered": self.latencies.len(),
            "failed": self.failed,
            "per_second": self.per_second(elapsed),
            "p50_ms": self.latency_ms_at(0.5),
            "p99_ms": self.latency_ms_at(0.99),
            "p999_ms": self.latency_ms_at(0.999),
            "max_ms": self.latency_ms_at(1.0),
        })
    }
}

impl Benchmark {
    fn new(load: BenchLoad, consistency: Consistency, clients: Vec<Client>, mut rng: StdRng) -> Self {
        let mut random_bytes = vec![0; 2 * load.value_bytes as usize];
        rng.fill(&mut random_bytes[..]);
        Self {
            contexts: (0..load.records).map(|_| Mutex::default()).collect(),
            load,
            consistency,
            clients,
            random_bytes: random_bytes.into(),
            rng: Mutex::new(rng),
            started: Mutex::default(),
            is_cancelled: AtomicBool::new(false),
            completed: AtomicU64::new(0),
            results: Mutex::default(),
        }
    }

    fn random_value(&self, rng: &mut StdRng) -> Bytes {
        let from = rng.random_range(..=self.random_bytes.len() / 2);
        let length = self.random_bytes.len() / 2;
        self.random_bytes.slice(from..from + length)
    }

    /// Reads the key and saves its context. Returns whether the key has exactly one value, of the configured
    /// size.
    async fn get(&self, client: &Client, key: usize) -> Result<bool, RequestError> {
        let value = client.get(key_name(key)).consistency(self.consistency).await?;
        *self.contexts[key].lock() = Some(value.context);
        Ok(matches!(&value.siblings[..], [only] if only.value.len() == self.random_bytes.len() / 2))
    }

    /// Writes the key with its last seen context. Concurrent sessions create siblings; if the put is rejected
    /// as invalid (too many siblings), reads the key and retries with the new context.
    async fn put(&self, client: &Client, key: usize, value: Bytes) -> Result<(), RequestError> {
        loop {
            let mut put = client.put(key_name(key), value.clone()).consistency(self.consistency);
            let context = self.contexts[key].lock().clone();
            // Keys in an LWW bucket have an empty context.
            if let Some(context) = context.clone().filter(|it| !it.is_empty()) {
                put = put.context(context);
            }
            match put.await {
                Err(error @ RequestError::Invalid(_)) => {
                    self.get(client, key).await?;
                    if *self.contexts[key].lock() == context {
                        return Err(error);
                    }
                }
                written => {
                    *self.contexts[key].lock() = Some(written?.context);
                    return Ok(());
                }
            }
        }
    }

    /// Writes every key that lacks a single value of the configured size, and learns the contexts of the
    /// other keys.
    async fn preload(&self, session: usize, next: &AtomicUsize) -> Result<(), CliError> {
        let client = &self.clients[session % self.clients.len()];
        let mut rng = self.rng.lock().fork();
        while !self.is_cancelled.load(Relaxed) {
            let key = next.fetch_add(1, Relaxed);
            if key >= self.contexts.len() {
                break;
            }
            if !self.get(client, key).await.map_err(read_failed)? {
                self.put(client, key, self.random_value(&mut rng)).await.map_err(write_failed)?;
            }
            self.completed.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// Runs one session until `end`, or until the benchmark is cancelled.
    async fn run_session(&self, session: usize, due: &AtomicU64, started: Instant, end: Instant) {
        let client = &self.clients[session % self.clients.len()];
        let mut rng = self.rng.lock().fork();
        let mut results = <[OperationStats; 2]>::default();
        let mut idle_since = started;
        while !self.is_cancelled.load(Relaxed) {
            let mut start = Instant::now();
            if let Some(rate) = self.load.rate {
                let due = due.fetch_add(1, Relaxed) as f64 / f64::from(rate);
                let due = started + Duration::from_secs_f64(due);
                if due >= end {
                    break;
                }
                sleep_until(due).await;
                // Avoid coordinated omission: if the session was still busy when the operation was due, count
                // the wait as latency. Do not count the lateness of the timer.
                start = if due < idle_since { due } else { Instant::now() };
            } else if start >= end {
                break;
            }
            let key = rng.random_range(..self.contexts.len());
            let is_get = rng.random_ratio(self.load.reads.into(), 100);
            let error = if is_get {
                self.get(client, key).await.err().map(read_failed)
            } else {
                self.put(client, key, self.random_value(&mut rng)).await.err().map(write_failed)
            };
            idle_since = Instant::now();
            results[usize::from(!is_get)].record(idle_since - start, error);
            self.completed.fetch_add(1, Relaxed);
        }
        for (total, session_stats) in self.results.lock().iter_mut().zip(results) {
            total.add(session_stats);
        }
    }

    /// Shows progress until all `sessions` have finished, or returns the first error.
    async fn wait_with_progress(
        &self,
        mut sessions: JoinSet<Result<(), CliError>>,
        total: u64,
        describe_progress: impl Fn(u64) -> (u64, String),
    ) -> Result<(), CliError> {
        let progress = ProgressReporter::new(total);
        let mut ticks = interval(Duration::from_millis(250));
        let result = loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let (done, text) = describe_progress(self.completed.load(Relaxed));
                    progress.show(done, &text);
                }
                joined = sessions.join_next() => match joined {
                    None => break Ok(()),
                    Some(Ok(Ok(()))) => {}
                    Some(Ok(Err(error))) => break Err(error),
                    Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
                }
            }
        };
        progress.clear();
        result
    }
}

async fn measure(bench: &Arc<Benchmark>, duration: Duration) -> Result<(), CliError> {
    let session_ids = || 0..bench.load.sessions as usize;
    let next = Arc::new(AtomicUsize::new(0));
    let mut sessions = JoinSet::new();
    for session in session_ids() {
        let bench = bench.clone();
        let next = next.clone();
        sessions.spawn(async move { bench.preload(session, &next).await });
    }
    let records = u64::from(bench.load.records);
    bench
        .wait_with_progress(sessions, records, |done| (done, format!("{done} of {records} keys are there")))
        .await?;
    bench.completed.store(0, Relaxed);

    let due = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    *bench.started.lock() = Some(started);
    let mut sessions = JoinSet::new();
    for session in session_ids() {
        let bench = bench.clone();
        let due = due.clone();
        sessions.spawn(async move {
            bench.run_session(session, &due, started, started + duration).await;
            Ok(())
        });
    }
    let describe_progress = |done| (started.elapsed().as_secs(), format!("{done} operations"));
    bench.wait_with_progress(sessions, duration.as_secs(), describe_progress).await
}

fn key_name(key: usize) -> String {
    format!("bench:{key}")
}

fn render([gets, puts]: &[OperationStats; 2], elapsed: Duration) -> String {
    let right = |heading| (heading, Align::Right);
    let headings = [
        ("", Align::Left),
        right("per second"),
        right("p50 ms"),
        right("p99 ms"),
        right("p99.9 ms"),
        right("longest ms"),
        right("failed"),
    ];
    let row = |name: &str, results: &OperationStats| {
        let latencies =
            [0.5, 0.99, 0.999, 1.0].map(|quantile| format!("{:.2}", results.latency_ms_at(quantile)));
        let mut row = vec![name.to_owned(), format!("{:.0}", results.per_second(elapsed))];
        row.extend(latencies);
        row.push(results.failed.to_string());
        row
    };
    let mut all = gets.clone();
    all.add(puts.clone());
    table(&headings, &[row("get", gets), row("put", puts), row("all", &all)])
}
