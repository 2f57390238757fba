//! A test cluster of complete nodes on a simulated network, controlled step by step. It has one partition
//! with one key. The nodes `a`, `b` and `c` own it, `d`, `e` and `f` follow in ring order, and `1` to `5` are
//! the voters of the configuration. A set of nodes is written as one string, such as `"abc"`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::RingChange;
use chinwag_client::client::quic_config;
use chinwag_client::{Client, ClusterSecret, Consistency, Credential, Role};
use chinwag_fuzz_net::{FaultTable, NodeSelector, SimNet, SimRuntime};
use chinwag_node::membership::{Name, Partitions, Position, Tokens};
use chinwag_node::storage::{
    AdmissionError, CloseError, ColumnFamily, Commit, Engine, EngineHealth, MemoryEngine, ReadError,
    RecordPage, WriteBatch,
};
use chinwag_node::topology::MovePhase;
use chinwag_node::{Config, Environment, Node, RepairConfig, SocketFactory, WallClock};
use chinwag_protocol::pinned;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

pub(crate) const ALL: &str = "abcdef12345";
const VOTERS: &str = "12345";
const START_TIME: Duration = Duration::from_secs(1_800_000_000);
/// A virtual time long enough for everything possible to happen, including the detection of a crashed node.
const SETTLE_TIME: Duration = Duration::from_secs(30);

pub(crate) struct ScriptedCluster {
    table: FaultTable,
    net: SimNet,
    runtime: SimRuntime,
    began: Instant,
    rng: StdRng,
    hinted_handoff: bool,
    pub(crate) disks: BTreeMap<char, Arc<TestDisk>>,
    endpoint: quinn::Endpoint,
    pub(crate) nodes: BTreeMap<char, Node>,
}

fn address(node: char) -> SocketAddr {
    ([10, 0, 0, u8::try_from(node).unwrap()], 7000).into()
}

fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([1; 32])
}

fn names(nodes: &str) -> Vec<String> {
    nodes.chars().map(String::from).collect()
}

impl ScriptedCluster {
    /// Starts all nodes and lets them settle. Read repair and anti-entropy are disabled, so that a write
    /// stays on the replicas that received it.
    pub(crate) async fn new(hinted_handoff: bool) -> Self {
        let table = FaultTable::new(1);
        let runtime = SimRuntime::new();
        table.set_links(&NodeSelector::All, &NodeSelector::All, toml::from_str("latency = '2ms'").unwrap());
        let net = SimNet::new(table.clone());
        let config = quinn::EndpointConfig::default();
        let socket = net.bind_client(address('z')).unwrap();
        let endpoint =
            quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime.for_node("clients"))
                .unwrap();
        let began = Instant::now();
        let rng = StdRng::seed_from_u64(1);
        let disks = BTreeMap::new();
        let nodes = BTreeMap::new();
        let mut cluster = Self { table, net, runtime, began, rng, hinted_handoff, disks, endpoint, nodes };
        cluster.start(ALL).await;
        let voters: String =
            cluster.status().await.members.into_iter().filter(|it| it.is_voter).map(|it| it.name).collect();
        assert_eq!(voters, VOTERS);
        cluster
    }

    pub(crate) async fn start(&mut self, nodes: &str) {
        let name = |node: char| Name::new(node.to_string()).unwrap();
        for node in nodes.chars().rev() {
            let mut config = Config::new(name(node), address(node));
            config.parameters.partitions = Partitions::new(1).unwrap();
            config.initial_members = (0..)
                .zip(ALL.chars())
                .map(|(position, owner)| (name(owner), Tokens::Explicit(vec![Position(position)])))
                .collect();
            config.seeds = VOTERS.chars().map(address).collect();
            config.gossip_listen = Some(SocketAddr::new(config.listen.ip(), 7100));
            config.repair =
                RepairConfig { read_repair: false, hinted_handoff: self.hinted_handoff, anti_entropy: None };
            let records = self.disks.get(&node).map_or_else(MemoryEngine::new, |it| it.records.reopen());
            let disk = TestDisk::new(records);
            self.disks.insert(node, disk.clone());
            let host = Arc::new(SimulatedHost { node, net: self.net.clone(), began: self.began });
            let runtime = self.runtime.for_node(config.name.as_str());
            let environment = Environment {
                sockets: host.clone(),
                gossip_runtime: runtime.clone(),
                runtime,
                clock: host,
                tls: pinned::tls(self.rng.random(), START_TIME),
                engine: disk,
                seed: self.rng.random(),
                tracer: None,
                message_tap: None,
            };
            self.nodes.insert(node, Node::start(config, &secret(), environment).await.unwrap());
        }
        sleep(SETTLE_TIME).await;
    }

    pub(crate) async fn crash(&mut self, nodes: &str) {
        for node in nodes.chars() {
            self.nodes.remove(&node).unwrap().crash().await;
            self.runtime.kill(&node.to_string());
            self.net.close_sockets(&node.to_string());
        }
        sleep(SETTLE_TIME).await;
    }

    /// Crashes nodes and restarts them with empty disks.
    pub(crate) async fn wipe(&mut self, nodes: &str) {
        self.crash(nodes).await;
        self.disks.retain(|node, _| !nodes.contains(*node));
        self.start(nodes).await;
    }

    /// Makes the disks of exactly these nodes reject all writes, so that the nodes cannot adopt a new
    /// configuration.
    pub(crate) fn freeze_disks(&self, nodes: &str) {
        self.disks.iter().for_each(|(node, disk)| disk.rejects_all.store(nodes.contains(*node), Relaxed));
    }

    /// Blocks all links between two sets of nodes, in addition to the links that are already blocked.
    pub(crate) fn partition(&self, left: &str, right: &str) {
        let [left, right] = [left, right].map(|side| NodeSelector::nodes(names(side)));
        self.table.block(&left, &right);
        self.table.block(&right, &left);
    }

    /// Heals all links except those between the two sets of nodes, and lets the cluster settle.
    pub(crate) async fn partition_only(&self, left: &str, right: &str) {
        self.table.heal();
        self.partition(left, right);
        sleep(SETTLE_TIME).await;
    }

    pub(crate) fn client(&self, node: char) -> Client {
        let credential = Credential::mint(&secret(), Role::Client, [2; 32], START_TIME).unwrap();
        let config =
            quic_config(&credential.with_tls(pinned::tls(StdRng::seed_from_u64(2).random(), START_TIME)))
                .unwrap();
        Client::with_quic(self.endpoint.clone(), config, &[address(node)]).unwrap().strict(true)
    }

    pub(crate) async fn status(&self) -> chinwag_client::admin::ClusterStatus {
        self.client('1').status().await.unwrap()
    }

    /// Requests a ring change, and lets it proceed as far as it can.
    pub(crate) async fn change(&self, join: &str, leave: &str, remove: &str) {
        let [join, leave, remove] = [join, leave, remove].map(names);
        self.client('1')
            .change_ring(RingChange { join, leave, remove, data_is_lost: true, dry_run: false })
            .await
            .unwrap();
        sleep(SETTLE_TIME).await;
    }

    pub(crate) async fn leave(&self, nodes: &str) {
        self.change("", nodes, "").await;
    }

    /// Makes nodes leave, but partitions the voters from each other before reads can switch to the new
    /// replicas.
    pub(crate) async fn begin_to_leave(&self, nodes: &str) {
        let partitioning = async {
            while self.nodes[&'1'].configuration().phase() == MovePhase::Stable {
                sleep(Duration::from_millis(1)).await;
            }
            self.partition(VOTERS, VOTERS);
        };
        tokio::join!(self.leave(nodes), partitioning);
    }

    /// Returns true if a put through this node is acknowledged.
    pub(crate) async fn put(&self, coordinator: char, level: Consistency) -> bool {
        self.client(coordinator).put("key", "value").consistency(level).await.is_ok()
    }

    /// Returns whether a get through this node finds a value, or `None` if the get fails.
    pub(crate) async fn finds(&self, coordinator: char, level: Consistency) -> Option<bool> {
        self.client(coordinator)
            .get("key")
            .consistency(level)
            .await
            .ok()
            .map(|result| !result.siblings.is_empty())
    }

    pub(crate) async fn misses(&self, coordinator: char, level: Consistency) -> bool {
        self.finds(coordinator, level).await == Some(false)
    }
}

#[derive(Debug)]
struct SimulatedHost {
    node: char,
    net: SimNet,
    began: Instant,
}

impl SocketFactory for SimulatedHost {
    fn bind(
        &self,
        address: SocketAddr,
        _runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Ok(self.net.bind(address, &self.node.to_string())?)
    }
}

impl WallClock for SimulatedHost {
    fn now(&self) -> Duration {
        START_TIME + self.began.elapsed()
    }
}

#[derive(Debug)]
pub(crate) struct TestDisk {
    records: MemoryEngine,
    rejects_all: AtomicBool,
    /// If set, the sync of a record whose raw key has this suffix never completes, and neither does any later
    /// commit.
    pub(crate) stalls_at: Mutex<Option<&'static str>>,
    is_stalled: AtomicBool,
}

impl TestDisk {
    fn new(records: MemoryEngine) -> Arc<Self> {
        Arc::new(Self {
            records,
            rejects_all: false.into(),
            stalls_at: Mutex::default(),
            is_stalled: false.into(),
        })
    }

    pub(crate) fn all(&self, table: ColumnFamily) -> RecordPage {
        self.scan(table, b"", None, usize::MAX).unwrap()
    }

    pub(crate) fn snapshot(&self) -> Arc<Self> {
        let copy = Self::new(MemoryEngine::new());
        let mut batch = WriteBatch::default();
        for table in ColumnFamily::ALL {
            self.all(table).into_iter().for_each(|(raw_key, record)| batch.put(table, raw_key, record));
        }
        copy.commit(batch).wait().unwrap();
        copy
    }
}

impl Engine for TestDisk {
    fn get(&self, table: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.records.get(table, key)
    }

    fn scan(
        &self,
        table: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError> {
        self.records.scan(table, from, to, limit)
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        if self.rejects_all.load(Relaxed) { Err(AdmissionError::Closed) } else { self.records.admit() }
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        let is_at = |end: &str| batch.changes().any(|(_, raw_key, _)| raw_key.ends_with(end.as_bytes()));
        self.is_stalled.fetch_or(batch.is_synced() && self.stalls_at.lock().is_some_and(is_at), Relaxed);
        let commit = self.records.commit(batch);
        if self.is_stalled.load(Relaxed) { Commit::pending().1 } else { commit }
    }

    fn health(&self) -> EngineHealth {
        self.records.health()
    }

    fn close(&self) -> Result<(), CloseError> {
        self.records.close()
    }
}
