//! `chinwag cluster bench`: measures a cluster's throughput and latency. It does not check the responses for
//! staleness; `chinwag experiment run` does, at a higher cost in the client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, Context, ErrorCode, MaxStaleness, RequestError};
use chinwag_load::{
    Arrivals, KeyChoice, Load, LoadGenerator, LoadSession, LoadStats, OperationStats, ValueContents,
    supports_quantile,
};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, interval, sleep};

use crate::cli::connection::{BucketArgs, ConnectionArgs, ConsistencyArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit, RandomnessError, SignalError};
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};
use crate::cli::request::{read_failed, write_failed};
use crate::cli::signals::shutdown_signal;
use crate::cli::values::fraction;
use crate::cli::{output, unoptimized};

/// The first pause after an overloaded cluster has rejected a request of the preload.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(20);
const OVERLOAD_DOUBLINGS: u32 = 5;
const OVERLOAD_RETRIES: u32 = 100;

/// Measure a cluster's throughput and latency
///
/// Concurrent clients send gets and puts to all live nodes. The benchmark first writes its own keys
/// (`bench:0`, `bench:1` and so on), and does not delete them afterwards. Each put carries the last causal
/// context seen for its key. If a put is rejected because the key has too many siblings, the client reads the
/// key and retries. The whole sequence counts as one put. The latencies include failed requests, with the
/// time until their error.
///
/// The benchmark does not detect stale reads. To measure staleness, use
/// `chinwag experiment run --store chinwag://HOST:PORT`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Measure the maximum throughput
  chinwag cluster bench

  # Measure latency at a fixed rate, with 90% reads
  chinwag cluster bench --rate 5000 --reads 0.9")]
pub(crate) struct BenchCommand {
    /// Duration of the measurement; Ctrl-C stops early and prints the results so far
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    duration: Duration,

    /// Number of connections to each node, shared by all clients
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(hide_short_help = true)]
    connections: u16,

    #[command(flatten)]
    level: ConsistencyArgs,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    load: BenchLoad,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The flags that define the benchmark's workload.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Load")]
struct BenchLoad {
    /// Total operations per second [default: unlimited]
    ///
    /// With a rate, the load is open-loop: each operation is sent at its scheduled time, even if
    /// its client is still waiting for an earlier response. Without a rate, the load is closed-loop: each
    /// client sends its next operation when the previous one completes. A slow cluster then receives less
    /// load, so the results understate its latency.
    #[arg(long, value_name = "OPS", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,

    /// Number of clients; without --rate, each has one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,

    /// Fraction of operations that are gets, from 0 to 1; the rest are puts
    #[arg(long, value_name = "FRACTION", default_value_t = 0.5, value_parser = fraction)]
    reads: f64,

    /// Number of keys; each operation chooses one uniformly at random
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000_000))]
    #[arg(hide_short_help = true)]
    records: u32,

    /// Size of each written value in bytes, up to 2097152 (2 MiB)
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=2 << 20))]
    #[arg(hide_short_help = true)]
    value_bytes: u32,
}

/// Parses the duration of a benchmark, which is at most 30 days.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration > Duration::from_hours(30 * 24) {
        return Err("the duration exceeds the limit of 30days".to_owned());
    }
    Ok(duration)
}

impl BenchLoad {
    fn to_load(&self, seed: u64) -> Load {
        Load {
            arrivals: self.rate.map_or(Arrivals::Closed, |rate| Arrivals::Periodic { rate: rate.into() }),
            keys: self.records as usize,
            key_choice: KeyChoice::Uniform,
            reads: self.reads,
            value_bytes: self.value_bytes as usize,
            value_contents: ValueContents::Overlapping,
            seed,
        }
    }
}

impl BenchCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let generator = LoadGenerator::new(self.load.to_load(getrandom::u64().map_err(RandomnessError)?));
        let clients = self.connect().await?;
        unoptimized::warn_before_measurement();
        let mut measuring = pin!(self.measure(&generator, &clients));
        let result = tokio::select! {
            biased;
            result = &mut measuring => result,
            interrupted = shutdown_signal() => {
                interrupted.map_err(SignalError)?;
                generator.stop();
                measuring.await
            }
        };
        for client in &clients {
            client.close().await;
        }
        let stats = result?;
        for (operation, stats) in [("get", &stats.gets), ("put", &stats.puts)] {
            if let Some(error) = stats.first_error() {
                output::print_stderr(&format!("warning: the first failed {operation} returned: {error}"));
            }
        }
        if stats.stalls > 0 {
            output::print_stderr(
                "warning: too many requests were in flight to keep up --rate; the latencies include the wait",
            );
        }
        if self.output.json {
            output::print_json(&json!({
                "seconds": stats.elapsed.as_secs_f64(),
                "get": BenchDocument::new(&stats.gets, stats.elapsed),
                "put": BenchDocument::new(&stats.puts, stats.elapsed),
            }))?;
        } else {
            output::print(&render(&stats))?;
        }
        Ok(Exit::Success)
    }

    /// Returns `--connections` clients for each live node.
    async fn connect(&self) -> Result<Vec<Client>, CliError> {
        let clients = self.connection.clients_of_live_nodes(self.connections.into()).await?;
        Ok(clients.into_iter().map(|client| self.bucket.apply_to(client).strict(self.level.strict)).collect())
    }

    /// Preloads the keys, and then runs the load.
    async fn measure(&self, generator: &LoadGenerator, clients: &[Client]) -> Result<LoadStats, CliError> {
        let contexts: Arc<[_]> = (0..self.load.records).map(|_| Mutex::default()).collect();
        let session = |client: &Client| BenchSession {
            client: client.clone(),
            consistency: self.level.consistency,
            contexts: contexts.clone(),
        };
        let sessions: Vec<_> = clients.iter().cycle().take(self.load.clients as usize).map(session).collect();

        let records = u64::from(self.load.records);
        let preload_progress = || {
            let done = generator.preloaded();
            (done, format!("{done} of {records} keys preloaded"))
        };
        with_progress(generator.preload(sessions.clone()), records, preload_progress).await?;

        let started = Instant::now();
        let run_progress = || (started.elapsed().as_secs(), format!("{} operations", generator.completed()));
        Ok(with_progress(generator.run(sessions, self.duration), self.duration.as_secs(), run_progress).await)
    }
}

/// A session of the benchmark, connected to one node.
#[derive(Clone)]
struct BenchSession {
    client: Client,
    consistency: Consistency,
    /// The latest causal context that any session has seen, by key number.
    contexts: Arc<[Mutex<Option<Context>>]>,
}

impl BenchSession {
    /// Reads the key and saves its context. Returns the size of the key's value, if it has exactly one.
    async fn read(&self, key: usize) -> Result<Option<usize>, RequestError> {
        // A bucket's maximum staleness would hide the cost of the level that the results name.
        let get = self.client.get(key_name(key)).max_staleness(MaxStaleness::Off);
        let result = get.consistency(self.consistency).await?;
        *self.contexts[key].lock() = Some(result.context);
        Ok(if let [only] = &result.siblings[..] { Some(only.value.len()) } else { None })
    }

    /// Writes the key with its last seen context. Concurrent sessions create siblings; if the put is rejected
    /// as invalid (too many siblings), reads the key and retries with the new context.
    async fn write(&self, key: usize, value: Bytes) -> Result<(), RequestError> {
        loop {
            let mut put = self.client.put(key_name(key), value.clone()).consistency(self.consistency);
            let context = self.contexts[key].lock().clone();
            // Keys in an LWW bucket have an empty context.
            if let Some(context) = context.clone().filter(|it| !it.is_empty()) {
                put = put.context(context);
            }
            match put.await {
                Err(error) if error.code() == ErrorCode::Invalid => {
                    self.read(key).await?;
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
}

impl LoadSession for BenchSession {
    type Error = CliError;

    async fn get(&mut self, key: usize) -> Result<(), CliError> {
        self.read(key).await.map(drop).map_err(read_failed)
    }

    async fn put(&mut self, key: usize, value: Bytes) -> Result<(), CliError> {
        self.write(key, value).await.map_err(write_failed)
    }

    /// Learns the key's context, and writes the key unless it has a single value of the right size.
    async fn preload(&mut self, key: usize, value: Bytes) -> Result<(), CliError> {
        let stored_bytes = while_overloaded(|| self.read(key)).await.map_err(read_failed)?;
        if stored_bytes == Some(value.len()) {
            return Ok(());
        }
        while_overloaded(|| self.write(key, value.clone())).await.map_err(write_failed)
    }
}

/// Repeats `request` with exponential backoff while the cluster is overloaded, for about a minute.
async fn while_overloaded<T, F: Future<Output = Result<T, RequestError>>>(
    request: impl Fn() -> F,
) -> Result<T, RequestError> {
    for pause in (0..OVERLOAD_RETRIES).map(|retry| OVERLOAD_PAUSE * 2_u32.pow(retry.min(OVERLOAD_DOUBLINGS)))
    {
        match request().await {
            Err(error) if error.code() == ErrorCode::Overloaded => sleep(pause).await,
            result => return result,
        }
    }
    request().await
}

/// Shows a progress bar until `work` completes. `describe` returns the position out of `total`, and a text.
async fn with_progress<T>(
    work: impl Future<Output = T>,
    total: u64,
    describe: impl Fn() -> (u64, String),
) -> T {
    let progress = ProgressReporter::new(total);
    let mut ticks = interval(Duration::from_millis(250));
    let mut work = pin!(work);
    let result = loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                let (position, text) = describe();
                progress.show(position, &text);
            }
            result = &mut work => break result,
        }
    };
    progress.clear();
    result
}

fn key_name(key: usize) -> String {
    format!("bench:{key}")
}

/// Returns a latency quantile in milliseconds, or `None` if there were too few operations.
fn latency_ms(stats: &OperationStats, quantile: f64) -> Option<f64> {
    supports_quantile(stats.succeeded() + stats.failed(), quantile).then(|| stats.latency_ms_at(quantile))
}

/// The JSON output for one type of request.
#[derive(Serialize)]
struct BenchDocument {
    succeeded: u64,
    failed: u64,
    per_second: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    p999_ms: Option<f64>,
    max_ms: Option<f64>,
}

impl BenchDocument {
    fn new(stats: &OperationStats, elapsed: Duration) -> Self {
        Self {
            succeeded: stats.succeeded(),
            failed: stats.failed(),
            per_second: stats.per_second(elapsed),
            p50_ms: latency_ms(stats, 0.5),
            p99_ms: latency_ms(stats, 0.99),
            p999_ms: latency_ms(stats, 0.999),
            max_ms: latency_ms(stats, 1.0),
        }
    }
}

fn render(stats: &LoadStats) -> String {
    let right = |heading| (heading, Align::Right);
    let headings = [
        ("", Align::Left),
        right("ops/s"),
        right("p50 ms"),
        right("p99 ms"),
        right("p99.9 ms"),
        right("max ms"),
        right("failed"),
    ];
    let row = |name: &str, results: &OperationStats| {
        let latencies = [0.5, 0.99, 0.999, 1.0].map(|quantile| {
            latency_ms(results, quantile).map_or_else(|| "-".to_owned(), |ms| format!("{ms:.2}"))
        });
        let mut row = vec![name.to_owned(), format!("{:.0}", results.per_second(stats.elapsed))];
        row.extend(latencies);
        row.push(results.failed().to_string());
        row
    };
    table(&headings, &[row("get", &stats.gets), row("put", &stats.puts), row("all", &stats.total())])
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use chinwag_client::ErrorResponse;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn preload_outlasts_a_limited_overload_but_no_other_error() {
        for (code, failures, attempts) in
            [(ErrorCode::Overloaded, 50, 51), (ErrorCode::Overloaded, 500, 101), (ErrorCode::DiskFull, 1, 1)]
        {
            let count = Cell::new(0);
            let request = async || {
                count.set(count.get() + 1);
                if count.get() > failures { Ok(()) } else { Err(ErrorResponse::new(code, "rejected").into()) }
            };
            assert_eq!(
                (while_overloaded(request).await.is_ok(), count.get()),
                (attempts > failures, attempts)
            );
        }
    }
}
