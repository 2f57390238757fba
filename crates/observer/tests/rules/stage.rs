//! Whole members on a simulated network, steered step by step. There is one partition, with one key: `a`, `b` and `c` own it, `d`,
//! `e` and `f` are next in this order, and `1` to `5` vote. Several members are written as one word, `"abc"`.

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
use chinwag_node::membership::topology::MovePhase;
use chinwag_node::membership::{Name, Partitions, Position, Tokens};
use chinwag_node::storage::{
    AdmissionError, CloseError, ColumnFamily, Commit, Engine, EngineHealth, MemoryEngine, ReadError,
    RecordPage, WriteBatch,
};
use chinwag_node::{Config, Environment, Node, RepairConfig, SocketFactory, WallClock};
use chinwag_protocol::pinned;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

pub(crate) const ALL: &str = "abcdef12345";
const VOTERS: &str = "12345";
const START: Duration = Duration::from_secs(1_800_000_000);
/// Virtual time in which all happens that can, a member's being found down included.
const LONG: Duration = Duration::from_secs(30);

pub(crate) struct Stage {
    table: FaultTable,
    net: SimNet,
    runtime: SimRuntime,
    began: Instant,
    rng: StdRng,
    hinted_handoff: bool,
    pub(crate) disks: BTreeMap<char, Arc<Disk>>,
    endpoint: quinn::Endpoint,
    pub(crate) nodes: BTreeMap<char, Node>,
}

fn address(member: char) -> SocketAddr {
    ([10, 0, 0, u8::try_from(member).unwrap()], 7000).into()
}

fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([1; 32])
}

fn names(members: &str) -> Vec<String> {
    members.chars().map(String::from).collect()
}

impl Stage {
    /// All members, settled. They repair nothing by themselves, so that a write stays where it was put.
    pub(crate) async fn new(hinted_handoff: bool) -> Self {
        let (table, runtime) = (FaultTable::new(1), SimRuntime::new());
        table.set_links(&NodeSelector::All, &NodeSelector::All, toml::from_str("latency = '2ms'").unwrap());
        let net = SimNet::new(table.clone());
        let (config, socket) = (quinn::EndpointConfig::default(), net.bind_client(address('z')).unwrap());
        let endpoint =
            quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime.for_node("clients"))
                .unwrap();
        let (began, rng, disks, nodes) =
            (Instant::now(), StdRng::seed_from_u64(1), BTreeMap::new(), BTreeMap::new());
        let mut stage = Self { table, net, runtime, began, rng, hinted_handoff, disks, endpoint, nodes };
        stage.start(ALL).await;
        let voters: String =
            stage.status().await.members.into_iter().filter(|it| it.is_voter).map(|it| it.name).collect();
        assert_eq!(voters, VOTERS);
        stage
    }

    pub(crate) async fn start(&mut self, members: &str) {
        let name = |member: char| Name::new(member.to_string()).unwrap();
        for member in members.chars().rev() {
            let mut config = Config::new(name(member), address(member));
            config.parameters.partitions = Partitions::new(1).unwrap();
            config.initial_members = (0..)
                .zip(ALL.chars())
                .map(|(at, it)| (name(it), Tokens::Explicit(vec![Position(at)])))
                .collect();
            config.seeds = VOTERS.chars().map(address).collect();
            config.gossip_listen = Some(SocketAddr::new(config.listen.ip(), 7100));
            config.repair =
                RepairConfig { read_repair: false, hinted_handoff: self.hinted_handoff, anti_entropy: None };
            let records = self.disks.get(&member).map_or_else(MemoryEngine::new, |it| it.records.reopen());
            let disk = Disk::new(records);
            self.disks.insert(member, disk.clone());
            let machine = Arc::new(Machine { member, net: self.net.clone(), began: self.began });
            let runtime = self.runtime.for_node(config.name.as_str());
            let parts = Environment {
                sockets: machine.clone(),
                gossip_runtime: runtime.clone(),
                runtime,
                clock: machine,
                tls: pinned::tls(self.rng.random(), START),
                engine: disk,
                seed: self.rng.random(),
                tracer: None,
            };
            self.nodes.insert(member, Node::start(config, &secret(), parts).await.unwrap());
        }
        sleep(LONG).await;
    }

    pub(crate) async fn crash(&mut self, members: &str) {
        for member in members.chars() {
            self.nodes.remove(&member).unwrap().crash().await;
            self.runtime.kill(&member.to_string());
            self.net.close_sockets(&member.to_string());
        }
        sleep(LONG).await;
    }

    /// Has members come back with an empty disk.
    pub(crate) async fn wipe(&mut self, members: &str) {
        self.crash(members).await;
        self.disks.retain(|it, _| !members.contains(*it));
        self.start(members).await;
    }

    /// Has the disks of these members, and of no others, take nothing: they learn no configuration, however much they hear.
    pub(crate) fn keep_ignorant(&self, members: &str) {
        self.disks
            .iter()
            .for_each(|(member, disk)| disk.rejects_all.store(members.contains(*member), Relaxed));
    }

    /// Cuts all links between these and those, besides what is cut already.
    pub(crate) fn cut(&self, these: &str, those: &str) {
        let [these, those] = [these, those].map(|it| NodeSelector::nodes(names(it)));
        self.table.block(&these, &those);
        self.table.block(&those, &these);
    }

    /// Mends all links but those between these and those.
    pub(crate) async fn cut_only(&self, these: &str, those: &str) {
        self.table.heal();
        self.cut(these, those);
        sleep(LONG).await;
    }

    pub(crate) fn client(&self, member: char) -> Client {
        let credential = Credential::mint(&secret(), Role::Client, [2; 32], START).unwrap();
        let config =
            quic_config(&credential.with_tls(pinned::tls(StdRng::seed_from_u64(2).random(), START))).unwrap();
        Client::with_quic(self.endpoint.clone(), config, &[address(member)]).unwrap().primaries(true)
    }

    pub(crate) async fn status(&self) -> chinwag_client::admin::ClusterStatus {
        self.client('1').status().await.unwrap()
    }

    /// Has a change decided, and lets it go as far as it can.
    pub(crate) async fn change(&self, join: &str, leave: &str, remove: &str) {
        let [join, leave, remove] = [join, leave, remove].map(names);
        self.client('1')
            .change_ring(RingChange { join, leave, remove, data_is_lost: true, dry_run: false })
            .await
            .unwrap();
        sleep(LONG).await;
    }

    pub(crate) async fn leave(&self, members: &str) {
        self.change("", members, "").await;
    }

    /// The same, but the voters are cut from each other before reads can turn.
    pub(crate) async fn begin_to_leave(&self, members: &str) {
        let cutting = async {
            while self.nodes[&'1'].configuration().phase() == MovePhase::Stable {
                sleep(Duration::from_millis(1)).await;
            }
            self.cut(VOTERS, VOTERS);
        };
        tokio::join!(self.leave(members), cutting);
    }

    /// Whether a put through a member is acknowledged.
    pub(crate) async fn put(&self, through: char, level: Consistency) -> bool {
        self.client(through).put("key", "value").consistency(level).await.is_ok()
    }

    /// Whether a get through a member finds a value; `None` if it is refused.
    pub(crate) async fn finds(&self, through: char, level: Consistency) -> Option<bool> {
        self.client(through).get("key").consistency(level).await.ok().map(|it| !it.siblings.is_empty())
    }

    pub(crate) async fn misses(&self, through: char, level: Consistency) -> bool {
        self.finds(through, level).await == Some(false)
    }
}

#[derive(Debug)]
struct Machine {
    member: char,
    net: SimNet,
    began: Instant,
}

impl SocketFactory for Machine {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Ok(self.net.bind(address, &self.member.to_string())?)
    }
}

impl WallClock for Machine {
    fn now(&self) -> Duration {
        START + self.began.elapsed()
    }
}

#[derive(Debug)]
pub(crate) struct Disk {
    records: MemoryEngine,
    rejects_all: AtomicBool,
    /// The sync of a record whose place ends so never returns, nor does anything after it.
    pub(crate) stalls_at: Mutex<Option<&'static str>>,
    is_stalled: AtomicBool,
}

impl Disk {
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
        let (copy, mut batch) = (Self::new(MemoryEngine::new()), WriteBatch::default());
        for table in ColumnFamily::ALL {
            self.all(table).into_iter().for_each(|(place, record)| batch.put(table, place, record));
        }
        copy.commit(batch).wait().unwrap();
        copy
    }
}

impl Engine for Disk {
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
        let is_at = |end: &str| batch.changes().any(|(_, place, _)| place.ends_with(end.as_bytes()));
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
