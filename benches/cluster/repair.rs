//! Measures the latency cost, for clients of the other nodes, of rebuilding a node that lost its disk by
//! anti-entropy alone.
//!
//! `cargo bench -p chinwag --bench cluster -- repair` starts four nodes without read repair and hinted handoff, writes
//! keys of 100 bytes, and sends requests to three of the nodes at a constant rate. The fourth node is then
//! stopped, and restarted with its data directory deleted. As a control, it is also restarted with its data
//! intact, and measured for as long as the rebuild took.
//!
//! The benchmark prints ratios; slow results do not fail it. Latency is measured from each request's
//! scheduled start time.

mod measure;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::time::Duration;

use chinwag_client::Client;
use tokio::time::{Instant, sleep};

use self::measure::{ExchangeTraffic, MeasurementWindow, PhaseStats};
use crate::cluster::TestCluster;
use crate::load::BackgroundLoad;
use crate::{BenchError, load};

/// The nodes that receive client requests.
const COORDINATORS: [&str; 3] = ["a", "b", "c"];
/// The node that loses its disk.
const WIPED_NODE: &str = "d";
const NODES: [&str; 4] = ["a", "b", "c", WIPED_NODE];
const FLAGS: [&str; 6] = ["--read-repair", "off", "--hinted-handoff", "off", "--anti-entropy", "1s"];
/// The wait after loading the keys. Anti-entropy compares the state of up to ten seconds ago, which must
/// include them.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// The interval between two checks of the rebuild's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which an unfinished rebuild counts as failed.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(300);
/// The goal: p99 latency grows by less than this factor during a rebuild.
const GOAL: f64 = 1.25;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of keys to preload, each with a 100-byte value
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Requests per second: half gets and half puts
    #[arg(long, default_value_t = 200.0)]
    rate: f64,
    /// Duration of the baseline measurement before each restart, in seconds
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of times to delete and rebuild the node's data
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// Random seed for the requests and their timing
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), BenchError> {
    let Arguments { keys, rate, seconds, rounds, seed } = arguments;
    let cluster = TestCluster::start(&NODES, &FLAGS).await;
    let contexts = load::preload(&cluster.client(&COORDINATORS), keys).await?;
    let clients = COORDINATORS.map(|name| cluster.client(&[name]));
    let load = BackgroundLoad::start(&clients, &contexts, rate, seed);
    let mut bench = RepairBench { cluster, load };
    sleep(SETTLE_TIME).await;
    print_line(&format!("{keys} keys of 100 bytes; {rate} requests a second, half of them puts"))?;
    print_line(PhaseStats::HEADINGS)?;
    let mut before = Vec::new();
    let mut rebuilds = Vec::new();
    let mut control = Vec::new();
    for _ in 0..rounds.get() {
        let quiet = bench.quiet(Duration::from_secs(seconds)).await;
        let (rebuild, description) = bench.rebuild().await?;
        print_line(&format!("{:<12}{quiet}\n{:<12}{rebuild}\n{description}", "before", "refilled"))?;
        let again = bench.quiet(Duration::from_secs(seconds)).await;
        let restart = bench.restart(rebuild.length).await;
        print_line(&format!("{:<12}{again}\n{:<12}{restart}", "before", "restarted"))?;
        before.extend([quiet, again]);
        rebuilds.push(rebuild);
        control.push(restart);
    }
    bench.load.end().await;
    print_line(&format!("medians over all rounds: {}", describe_ratios(&before, &rebuilds, &control)))
}

/// Describes the effect of a rebuild on latency. Uses the medians over all rounds, because a busy machine
/// occasionally stalls for longer than any request takes.
fn describe_ratios(before: &[PhaseStats], rebuilds: &[PhaseStats], control: &[PhaseStats]) -> String {
    let ratios = |quantile: fn(&PhaseStats) -> f64| {
        let median = |phases: &[PhaseStats]| {
            let mut quantiles: Vec<f64> = phases.iter().map(quantile).collect();
            quantiles.sort_by(f64::total_cmp);
            let middle = [(quantiles.len() - 1) / 2, quantiles.len() / 2];
            f64::midpoint(quantiles[middle[0]], quantiles[middle[1]])
        };
        [before, control].map(|other| median(rebuilds) / median(other))
    };
    let [p50, p50_restart] = ratios(PhaseStats::p50);
    let [p99, p99_restart] = ratios(PhaseStats::p99);
    format!(
        "latency during the rebuild: p50 {p50:.2} x and p99 {p99:.2} x the baseline (goal: p99 below \
         {GOAL}); p50 {p50_restart:.2} x and p99 {p99_restart:.2} x a restart without data loss"
    )
}

/// Prints a line and flushes it at once, because a run takes minutes.
fn print_line(text: &str) -> Result<(), BenchError> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    Ok(out.flush()?)
}

/// Sleeps for one poll interval. Fails if the rebuild that began at `started` has timed out.
async fn sleep_or_time_out(started: Instant) -> Result<(), BenchError> {
    if started.elapsed() > REBUILD_TIMEOUT {
        return Err(format!("{WIPED_NODE} was not rebuilt within {REBUILD_TIMEOUT:?}").into());
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// The cluster and its background load.
struct RepairBench {
    cluster: TestCluster,
    load: BackgroundLoad,
}

impl RepairBench {
    /// Measures a baseline period without faults.
    async fn quiet(&self, length: Duration) -> PhaseStats {
        let window = MeasurementWindow::open(&self.cluster, &NODES);
        sleep(length).await;
        window.close(&self.cluster, &self.load).await
    }

    /// Deletes the node's data, and measures from its restart until it holds as many keys as before. Then
    /// waits until anti-entropy has found it equal to all its peers again. Returns the measurement and a
    /// description of the cost.
    async fn rebuild(&mut self) -> Result<(PhaseStats, String), BenchError> {
        let wiped_client = self.cluster.client(&[WIPED_NODE]);
        let key_count = stored_keys(&wiped_client).await?;
        let pairs = equal_pairs(&wiped_client).await?;
        wiped_client.close().await;
        let before = ExchangeTraffic::until_now(&self.cluster, &COORDINATORS).await?;
        self.cluster.interrupt(WIPED_NODE).await;
        std::fs::remove_dir_all(self.cluster.data_dir(WIPED_NODE))?;
        let window = MeasurementWindow::open(&self.cluster, &COORDINATORS);
        let started = Instant::now();
        self.cluster.restart(&[WIPED_NODE]).await;
        // Use one connection for all polls: a handshake takes longer than a request, and would delay the load
        // generator in this process.
        let wiped_client = self.cluster.client(&[WIPED_NODE]);
        while stored_keys(&wiped_client).await? < key_count {
            sleep_or_time_out(started).await?;
        }
        let filled = ExchangeTraffic::until_now(&self.cluster, &NODES).await?.since(&before);
        let phase = window.close(&self.cluster, &self.load).await;
        while !pairs.is_subset(&equal_pairs(&wiped_client).await?) {
            sleep_or_time_out(started).await?;
        }
        wiped_client.close().await;
        let equal = ExchangeTraffic::until_now(&self.cluster, &NODES).await?.since(&before);
        let after = phase.length.as_secs_f64();
        let total = started.elapsed().as_secs_f64();
        let description = format!(
            "  {key_count} keys restored after {after:.1} s ({filled}), verified in sync after {total:.1} \
             s ({equal})"
        );
        Ok((phase, description))
    }

    /// The control: restarts the node with its data intact, and measures for `length` from the restart.
    async fn restart(&mut self, length: Duration) -> PhaseStats {
        self.cluster.interrupt(WIPED_NODE).await;
        let window = MeasurementWindow::open(&self.cluster, &COORDINATORS);
        let started = Instant::now();
        self.cluster.restart(&[WIPED_NODE]).await;
        sleep(length.saturating_sub(started.elapsed())).await;
        window.close(&self.cluster, &self.load).await
    }
}

/// Returns the number of keys that a node stores.
async fn stored_keys(node: &Client) -> Result<u64, BenchError> {
    let metrics = node.metrics().await?;
    let metric = metrics.into_iter().find(|it| it.name == "chinwag_storage_keys");
    let value = metric.and_then(|it| it.samples.first().map(|it| it.value));
    value.ok_or_else(|| "a node did not report its key count".into())
}

/// Returns the (partition, peer) pairs that a node has found equal since it started.
async fn equal_pairs(node: &Client) -> Result<BTreeSet<(u16, String)>, BenchError> {
    let pairs = node.admin().anti_entropy(None).await?;
    let equal = pairs.into_iter().filter(|it| it.in_sync_ago_ms.is_some());
    Ok(equal.map(|pair| (pair.partition, pair.peer)).collect())
}
