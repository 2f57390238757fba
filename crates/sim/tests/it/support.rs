//! Test helpers that start nodes and clients on a simulated network. Unlike with a `SimCluster`, a test owns
//! its nodes, their engines and their clocks, and can run several clusters side by side.

mod disk;
mod restartable;
mod small_cluster;

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chinwag_client::wire::MemberState;
use chinwag_client::{Client, ClusterSecret};
use chinwag_fuzz_net::FaultTable;
use chinwag_node::membership::{Name, ReplicationFactor, Tokens};
use chinwag_node::storage::Engine;
use chinwag_node::{Bucket, Buckets, Config, Environment, Node, StartError, WallClock};
use chinwag_sim::Testbed;
pub(crate) use disk::{DiskState, TestDisk};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
pub(crate) use restartable::RestartableCluster;
pub(crate) use small_cluster::{SmallCluster, delete, values};
use tokio::time::{Instant, sleep};

/// The virtual time after which a test stops waiting for a condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the clients' host in the fault table.
pub(crate) const CLIENT_HOST: &str = "client";

/// A simulated network. It needs a runtime whose clock is paused.
pub(crate) struct TestNet {
    testbed: RefCell<Testbed>,
    rng: RefCell<StdRng>,
    /// The number of node starts so far. Each start without a port gets a new address.
    starts: Cell<u16>,
}

impl TestNet {
    pub(crate) fn new() -> Rc<Self> {
        let testbed = Testbed::simulated(FaultTable::new(1));
        Rc::new(Self { testbed: testbed.into(), rng: StdRng::seed_from_u64(1).into(), starts: 0.into() })
    }

    /// Starts a node. A node without seeds creates a cluster, unless it has one.
    pub(crate) async fn start(self: &Rc<Self>, config: Config, engine: Arc<dyn Engine>) -> TestNode {
        self.start_with_clock(config, engine, ManualClock::off_by(0)).await
    }

    /// Starts a node with its own wall clock.
    pub(crate) async fn start_with_clock(
        self: &Rc<Self>,
        config: Config,
        engine: Arc<dyn Engine>,
        clock: Arc<ManualClock>,
    ) -> TestNode {
        self.try_start(config, engine, clock).await.unwrap()
    }

    /// Starts a node on a host whose name in the fault table differs from the node's name.
    pub(crate) async fn start_on(
        self: &Rc<Self>,
        host: &str,
        config: Config,
        engine: Arc<dyn Engine>,
    ) -> TestNode {
        let base = self.testbed.borrow_mut().environment(host, &mut self.rng.borrow_mut()).unwrap();
        let node = Node::start(config, &secret(), Environment { engine, ..base }).await.unwrap();
        TestNode { node, net: self.clone() }
    }

    /// Returns the error of a start that must fail.
    pub(crate) async fn start_error(self: &Rc<Self>, config: Config, engine: Arc<dyn Engine>) -> StartError {
        self.try_start(config, engine, ManualClock::off_by(0)).await.map(drop).unwrap_err()
    }

    async fn try_start(
        self: &Rc<Self>,
        mut config: Config,
        engine: Arc<dyn Engine>,
        manual: Arc<ManualClock>,
    ) -> Result<TestNode, StartError> {
        if config.listen.port() == 0 {
            config.listen = self.testbed.borrow().listen_address(self.starts.replace(self.starts.get() + 1));
        }
        let base =
            self.testbed.borrow_mut().environment(config.name.as_str(), &mut self.rng.borrow_mut()).unwrap();
        let clock = manual.applied_to(base.clock);
        let is_first = config.seeds.is_empty() && !config.more_seeds;
        let node = Node::start(config, &secret(), Environment { clock, engine, ..base }).await?;
        if is_first {
            node.init_cluster().await.unwrap();
        }
        Ok(TestNode { node, net: self.clone() })
    }

    /// Returns the table through which links are blocked. Hosts have the names of their nodes.
    pub(crate) fn faults(&self) -> FaultTable {
        self.testbed.borrow().table().clone()
    }

    /// Returns a client that routes by key, and whose possible contact nodes are at `addresses`.
    pub(crate) fn routing_client(&self, addresses: &[SocketAddr]) -> Client {
        let (endpoint, config) = self.client_host();
        Client::with_quic_and_routing(endpoint, config, addresses).unwrap()
    }

    fn client_host(&self) -> (quinn::Endpoint, quinn::ClientConfig) {
        self.testbed.borrow().client_host(CLIENT_HOST, &secret(), &mut self.rng.borrow_mut()).unwrap()
    }
}

/// A running node, and the network that it is on.
pub(crate) struct TestNode {
    node: Node,
    pub(crate) net: Rc<TestNet>,
}

impl TestNode {
    pub(crate) async fn crash(self) {
        self.node.crash().await;
    }

    /// Stops the node gracefully, and asserts that it stopped without an error.
    pub(crate) async fn shutdown(self) {
        self.node.shutdown().await.unwrap();
    }
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

/// The setting of a wall clock that has an offset from the true time, and that the test can advance.
#[derive(Debug)]
pub(crate) struct ManualClock {
    offset_ms: i64,
    advanced_ms: AtomicU64,
}

impl ManualClock {
    /// Creates a clock that is `millis` ahead of the true time, or behind it if `millis` is negative.
    pub(crate) fn off_by(millis: i64) -> Arc<Self> {
        Arc::new(Self { offset_ms: millis, advanced_ms: 0.into() })
    }

    /// Returns a node's clock, which shows `true_time` with this clock's changes.
    pub(crate) fn applied_to(self: &Arc<Self>, true_time: Arc<dyn WallClock>) -> Arc<dyn WallClock> {
        Arc::new(NodeClock { true_time, manual: self.clone() })
    }

    /// Lets time pass as if the machine had been suspended, so that cluster time advances too.
    pub(crate) fn advance(&self, by: Duration) {
        self.advanced_ms.fetch_add(by.as_millis().try_into().unwrap(), Ordering::Relaxed);
    }

    fn time_suspended(&self) -> Duration {
        Duration::from_millis(self.advanced_ms.load(Ordering::Relaxed))
    }
}

#[derive(Debug)]
struct NodeClock {
    true_time: Arc<dyn WallClock>,
    manual: Arc<ManualClock>,
}

impl WallClock for NodeClock {
    fn now(&self) -> Duration {
        let time = self.true_time.now() + self.manual.time_suspended();
        let offset = Duration::from_millis(self.manual.offset_ms.unsigned_abs());
        if self.manual.offset_ms < 0 { time - offset } else { time + offset }
    }

    fn uptime(&self, origin: Instant) -> Duration {
        origin.elapsed() + self.manual.time_suspended()
    }
}

fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([5; 32])
}

/// Returns node settings with background anti-entropy disabled. The listen address is assigned at the start.
pub(crate) fn quiet_config(name: &str, n: u8, seeds: &[&TestNode]) -> Config {
    let mut config = Config::new(Name::new(name).unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    config.parameters.initial_n = ReplicationFactor::new(n).unwrap();
    config.seeds = seeds.iter().map(|it| it.address()).collect();
    config.repair.anti_entropy = None;
    config.buckets = without_delete_retention();
    config
}

/// Like `quiet_config`, but with `a` and `b` as static initial members. Neither streams data at startup, so
/// their stores stay as different as the test made them.
pub(crate) fn two_node_config(name: &str, n: u8, seeds: &[&TestNode]) -> Config {
    Config {
        initial_members: ["a", "b"].map(|member| (Name::new(member).unwrap(), Tokens::default())).into(),
        ..quiet_config(name, n, seeds)
    }
}

/// Returns a client that sends requests only to `node`.
pub(crate) fn client(node: &TestNode) -> Client {
    let (endpoint, config) = node.net.client_host();
    Client::with_quic(endpoint, config, &[node.address()]).unwrap()
}

/// Returns a client that discovers the whole cluster through `node`, as an application's client does.
pub(crate) fn cluster_client(node: &TestNode) -> Client {
    node.net.routing_client(&[node.address()])
}

/// Waits until all `nodes` consider each other alive and the ring is stable.
pub(crate) async fn until_converged(nodes: &[&TestNode]) {
    let alive = |node: &TestNode| {
        let members = node.members();
        members.iter().filter(|it| it.state == MemberState::Alive).count() == nodes.len()
    };
    until("the members know each other", || nodes.iter().all(|node| alive(node))).await;
    let is_stable = |node: &&TestNode| {
        let configuration = node.configuration();
        // A minority of the static initial members cannot decide a configuration.
        let can_decide = 2 * nodes.len() > configuration.voters().count();
        let is_decided = configuration.id().epoch() > 0 && node.is_stable();
        configuration == nodes[0].configuration()
            && configuration.active_members().count() >= nodes.len()
            && (is_decided || !can_decide)
    };
    until("the ring is settled", || nodes.iter().all(is_stable)).await;
}

/// Returns the first sample of a metric of the client's contact node.
pub(crate) async fn metric(client: &Client, name: &str) -> u64 {
    client.metrics().await.unwrap().iter().find(|metric| metric.name == name).unwrap().samples[0].value
}

pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    poll_until(what, async || condition()).await;
}

/// Like `until`, for a condition that sends requests.
pub(crate) async fn poll_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Returns a bucket table whose tombstones are purged as soon as all replicas have seen them.
pub(crate) fn without_delete_retention() -> Buckets {
    Buckets::new([Bucket::new("default")]).unwrap()
}

/// Returns the size of the values in the records and hints of all running nodes, each of which has at most 100 keys.
pub(crate) fn value_bytes(nodes: &chinwag_sim::SimCluster) -> usize {
    let mut pages = Vec::new();
    for store in nodes.running().map(|(_, node)| node.store()) {
        pages.extend(store.groups_with_data().into_iter().map(|group| store.states_of(group, None, 100)));
        pages.extend(store.backlogs().iter().map(|backlog| store.hints(backlog.target, None, 100)));
    }
    pages.into_iter().flat_map(|page| page.unwrap().states).map(|(_, state)| state.value_bytes()).sum()
}
