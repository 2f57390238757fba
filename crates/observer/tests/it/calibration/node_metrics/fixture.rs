//! A simulated cluster whose metrics are compared with known answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_node::membership::{Name, Partitions};
use chinwag_node::storage::{AdmissionError, ColumnFamily, Commit, Engine, WriteBatch};
use chinwag_node::{Bucket, BucketKind, Buckets, Config, MessageTap, Node};
use chinwag_protocol::frame::{Frame, StreamTap};
use chinwag_protocol::metrics::prometheus_text;
use chinwag_sim::{EngineInterceptor, InterceptedEngine, SimCluster, virtual_time_runtime};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, advance, sleep};

use crate::calibration::table::{Known, Table};

pub(super) const PARTITIONS: u32 = 16;

/// Records the messages of one node, and can make its disk reject or delay writes.
#[derive(Debug, Default)]
pub(super) struct NodeProbe {
    pub(super) datagrams_sent: Mutex<u32>,
    pub(super) datagrams_received: Mutex<u32>,
    pub(super) streams: Mutex<Vec<Arc<StreamLog>>>,
    pub(super) rejects_writes: AtomicBool,
    /// Makes each write of a key occupy the node's thread for a millisecond.
    pub(super) writes_slowly: AtomicBool,
}

/// The frames of one stream: whether this node sent the frame, and the length of its body.
#[derive(Debug, Default)]
pub(super) struct StreamLog(pub(super) Mutex<Vec<(bool, usize)>>);

impl MessageTap for NodeProbe {
    fn on_stream(&self, _: &quinn::Connection, _: quinn::StreamId) -> Arc<dyn StreamTap> {
        let log = Arc::<StreamLog>::default();
        self.streams.lock().push(log.clone());
        log
    }

    fn on_datagram_sent(&self, _: SocketAddr, _: &[u8]) {
        *self.datagrams_sent.lock() += 1;
    }

    fn on_datagram_received(&self, _: SocketAddr, _: &[u8]) {
        *self.datagrams_received.lock() += 1;
    }
}

impl StreamTap for StreamLog {
    fn on_send(&self, frame: &Frame) {
        self.0.lock().push((true, frame.body.len()));
    }

    fn on_arrival(&self, frame: Frame) -> Option<Frame> {
        self.0.lock().push((false, frame.body.len()));
        Some(frame)
    }
}

impl EngineInterceptor for NodeProbe {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let keys = batch.changes().filter(|(family, ..)| *family == ColumnFamily::Keys).count() as u64;
        if keys > 0 && self.writes_slowly.load(Relaxed) {
            // The clock advances in the first poll.
            pin!(advance(Duration::from_millis(keys))).now_or_never();
        }
        inner.commit(batch)
    }

    fn rejection(&self) -> Option<AdmissionError> {
        self.rejects_writes.load(Relaxed).then_some(AdmissionError::Busy)
    }
}

/// The metrics of one node after a planted event.
#[derive(Default)]
struct Case {
    node: &'static str,
    description: &'static str,
    metrics: String,
}

/// The nodes `a`, `b` and `c`, and the table of their metrics. The node `d` starts on request.
pub(super) struct Fixture {
    pub(super) cluster: SimCluster,
    pub(super) probes: BTreeMap<&'static str, Arc<NodeProbe>>,
    pub(super) engines: BTreeMap<&'static str, Arc<dyn Engine>>,
    clients: BTreeMap<String, Client>,
    configure: fn(&mut Config),
    baseline: BTreeMap<String, String>,
    case: Case,
    table: Table,
}

impl Fixture {
    /// Runs `test` on a new cluster, and verifies the table `name`.
    pub(super) fn run(name: &str, configure: fn(&mut Config), test: impl AsyncFnOnce(&mut Self)) {
        virtual_time_runtime().block_on(Box::pin(async {
            let mut cluster = SimCluster::new(1);
            for node in ["a", "b", "c", "d"] {
                cluster.address(node);
            }
            let mut fixture = Self {
                clients: cluster.connect().unwrap(),
                cluster,
                configure,
                probes: BTreeMap::new(),
                engines: BTreeMap::new(),
                baseline: BTreeMap::new(),
                case: Case::default(),
                table: Table::default(),
            };
            for node in ["a", "b", "c"] {
                fixture.start(node).await;
            }
            fixture.node("a").init_cluster().await.unwrap();
            fixture.until_stable().await;
            test(&mut fixture).await;
            fixture.table.verify(name);
        }));
    }

    pub(super) async fn start(&mut self, node: &'static str) {
        let mut config = Config::new(Name::new(node).unwrap(), self.cluster.address(node));
        config.seeds = vec![self.cluster.address("a")];
        config.parameters.partitions = Partitions::new(PARTITIONS).unwrap();
        let kinds = [("default", BucketKind::Siblings), ("registers", BucketKind::Register)];
        config.buckets =
            Buckets::new(kinds.map(|(name, kind)| Bucket { kind, ..Bucket::new(name) })).unwrap();
        (self.configure)(&mut config);
        let probe = self.probes.entry(node).or_default().clone();
        let starting = self.cluster.start_with(config, |environment| {
            let inner = environment.engine.clone();
            self.engines.insert(node, inner.clone());
            environment.engine = Arc::new(InterceptedEngine { inner, interceptor: probe.clone() });
            environment.message_tap = Some(probe);
        });
        Box::pin(starting).await.unwrap();
    }

    pub(super) fn node(&self, node: &str) -> &Node {
        self.cluster.node(node).unwrap()
    }

    pub(super) fn client(&self, node: &str, level: Consistency) -> Client {
        self.clients[node].consistency(level)
    }

    /// Writes `count` keys through the node `a`, each with a value of 1,000 bytes.
    pub(super) async fn write_keys(&self, count: usize, level: Consistency) {
        for key in 0..count {
            self.client("a", level).put(key.to_string(), vec![0; 1000]).await.unwrap();
        }
    }

    pub(super) fn delay_links(&self, millis: u64) {
        let faults =
            LinkFaults { latency: Latency::Fixed(Duration::from_millis(millis)), ..LinkFaults::default() };
        self.cluster.network().set_links(&NodeSelector::All, &NodeSelector::All, faults);
    }

    pub(super) async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(300);
        while !condition(self) {
            assert!(Instant::now() < deadline, "timed out waiting until {what}");
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) async fn until_stable(&self) {
        let count = self.cluster.running().count();
        let is_stable = |node: &Node| {
            node.is_stable()
                && node.knows_cluster_time()
                && node.alive_members().len() == count
                && node.configuration().active_members().count() == count
        };
        self.until("the cluster is stable", |this| this.cluster.running().all(|(_, node)| is_stable(node)))
            .await;
    }

    async fn scrape(&self, node: &str) -> String {
        prometheus_text(&Client::in_process(self.node(node).in_process()).metrics().await.unwrap())
    }

    /// Makes the later rows of `node` count from now, if their metric is a counter or a histogram.
    pub(super) async fn reset_counters(&mut self, node: &str) {
        self.baseline.insert(node.to_owned(), self.scrape(node).await);
    }

    /// Returns the value of `series`; see [`Self::expect`].
    pub(super) async fn value(&self, node: &str, series: &str) -> f64 {
        sum(&self.scrape(node).await, series).unwrap()
    }

    /// Reads the metrics of `node` for the following rows, which `description` describes.
    pub(super) async fn begin_case(&mut self, node: &'static str, description: &'static str) {
        self.case = Case { node, description, metrics: self.scrape(node).await };
    }

    /// Adds a row for `series`: a name without the prefix `chinwag_`, followed by the label values to select.
    pub(super) fn expect(&mut self, series: &str, known: Known) {
        let Case { node, description, ref metrics } = self.case;
        let (name, labels) = series.split_once(' ').unwrap_or((series, ""));
        let metric = name.trim_end_matches("_sum").trim_end_matches("_bucket");
        let baseline = self.baseline.get(node).filter(|_| metric != name || name.ends_with("_total"));
        let before = baseline.and_then(|text| sum(text, series)).unwrap_or(0.0);
        let measured = sum(metrics, series).unwrap_or(f64::NAN) - before;
        let case =
            if labels.is_empty() { description.to_owned() } else { format!("{description} (`{labels}`)") };
        self.table.row(&format!("chinwag_{metric}"), case, known, measured);
    }
}

/// Sums the samples of `series` in the Prometheus `text`. Returns `None` if there are none.
fn sum(text: &str, series: &str) -> Option<f64> {
    let mut words = series.split(' ');
    let name = format!("chinwag_{}", words.next().unwrap());
    text.lines()
        .filter(|line| line.split(['{', ' ']).next() == Some(&name))
        .filter(|line| words.clone().all(|label| line.split(['"', ' ', ',']).any(|word| word == label)))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .reduce(|sum, value| sum + value)
}
