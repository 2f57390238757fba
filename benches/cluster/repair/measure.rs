//! Measurement of client latencies, the nodes' CPU time, and the anti-entropy traffic of one node.

use std::fmt;
use std::time::Duration;

use chinwag_client::wire::AntiEntropyStatus;
use chinwag_load::OperationStats;
use tokio::time::Instant;

use super::{BenchError, NODES, WIPED_NODE};
use crate::cluster::TestCluster;
use crate::load::BackgroundLoad;

/// The unit in which Linux reports a process's CPU time to user space.
const CPU_TICK: Duration = Duration::from_millis(10);

/// A measurement period that is in progress.
#[derive(Debug)]
pub(crate) struct MeasurementWindow {
    from: Instant,
    cpu: [Duration; NODES.len()],
}

/// The measurements of one completed period.
#[derive(Debug)]
pub(crate) struct PhaseStats {
    pub(crate) length: Duration,
    requests: OperationStats,
    cpu: [Duration; NODES.len()],
}

impl MeasurementWindow {
    /// Starts a period. Nodes that are not in `running` are yet to be started, so their CPU time counts from
    /// zero.
    pub(crate) fn open(cluster: &TestCluster, running: &[&str]) -> Self {
        let cpu =
            NODES.map(|name| if running.contains(&name) { cpu_time(cluster, name) } else { Duration::ZERO });
        Self { from: Instant::now(), cpu }
    }

    /// Ends the period, and waits for its outstanding requests. All nodes must be running.
    pub(crate) async fn close(self, cluster: &TestCluster, load: &BackgroundLoad) -> PhaseStats {
        let to = Instant::now();
        let mut cpu = NODES.map(|name| cpu_time(cluster, name));
        cpu.iter_mut().zip(self.cpu).for_each(|(until, before)| *until = until.saturating_sub(before));
        PhaseStats { length: to - self.from, requests: load.between(self.from, to).await, cpu }
    }
}

/// Returns the total CPU time of a node's process.
fn cpu_time(cluster: &TestCluster, name: &str) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.pid(name))).unwrap_or_default();
    // The program's name, in parentheses, may contain any characters.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u32 = fields.skip(11).take(2).filter_map(|it| it.parse::<u32>().ok()).sum();
    CPU_TICK * ticks
}

impl PhaseStats {
    pub(crate) const HEADINGS: &str =
        "                 s  requests  failed    p50 ms    p99 ms   CPU ms per second: a, b, c, d";

    /// Returns the median latency in milliseconds.
    pub(crate) fn p50(&self) -> f64 {
        self.requests.latency_ms_at(0.5)
    }

    /// Returns the 99th percentile latency in milliseconds.
    pub(crate) fn p99(&self) -> f64 {
        self.requests.latency_ms_at(0.99)
    }
}

impl fmt::Display for PhaseStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.length.as_secs_f64();
        let answered = self.requests.succeeded();
        let failed = self.requests.failed();
        let p50 = self.p50();
        let p99 = self.p99();
        write!(f, "{seconds:>6.1}  {answered:>8}  {failed:>6}  {p50:>8.2}  {p99:>8.2}  ")?;
        self.cpu.iter().try_for_each(|cpu| write!(f, "{:>6.0}", cpu.as_secs_f64() * 1000.0 / seconds))
    }
}

/// The traffic of the anti-entropy exchanges between the wiped node and its peers, whichever side initiated
/// them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExchangeTraffic {
    exchanges: u64,
    bytes: u64,
    /// The number of key states sent to the wiped node.
    keys: u64,
}

impl ExchangeTraffic {
    /// Sums the counters of `nodes`, each since that node's start.
    pub(crate) async fn until_now(cluster: &TestCluster, nodes: &[&str]) -> Result<Self, BenchError> {
        let mut moved = Self::default();
        for &node in nodes {
            let client = cluster.client(&[node]);
            let pairs = client.admin().anti_entropy(None).await;
            client.close().await;
            for pair in pairs?.iter().filter(|pair| node == WIPED_NODE || pair.peer == WIPED_NODE) {
                let AntiEntropyStatus { exchanges, bytes, keys_sent, keys_received, .. } = pair;
                moved.exchanges += exchanges;
                moved.bytes += bytes;
                moved.keys += if node == WIPED_NODE { keys_received } else { keys_sent };
            }
        }
        Ok(moved)
    }

    pub(crate) const fn since(self, before: &Self) -> Self {
        Self {
            exchanges: self.exchanges - before.exchanges,
            bytes: self.bytes - before.bytes,
            keys: self.keys - before.keys,
        }
    }
}

impl fmt::Display for ExchangeTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { exchanges, bytes, keys } = self;
        let megabytes = *bytes as f64 / 1e6;
        write!(f, "{keys} key states in {exchanges} exchanges, {megabytes:.1} MB in total")
    }
}
