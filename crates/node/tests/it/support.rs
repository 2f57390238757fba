//! Test helpers that start nodes and clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use chinwag_client::client::quic_config;
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, ClusterSecret, EndpointKind, TlsEnvironment, TlsIdentity};
use chinwag_node::membership::{Name, ReplicationFactor};
use chinwag_node::storage::Engine;
use chinwag_node::{Config, Environment, Node, UdpSockets, WallClock};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use tokio::time::{Instant, sleep};

/// A generous timeout: the awaited events take milliseconds, but the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A wall clock that starts at a fixed date. It must run, because cluster time follows clocks that stand still.
#[derive(Debug)]
struct TestClock;

impl WallClock for TestClock {
    fn now(&self) -> Duration {
        static STARTED: LazyLock<std::time::Instant> = LazyLock::new(|| Instant::now().into_std());
        Duration::from_secs(1_800_000_000) + STARTED.elapsed()
    }
}

/// A wall clock that has an offset from [`TestClock`], and that the test can advance.
#[derive(Debug)]
pub(crate) struct ManualClock {
    offset_ms: i64,
    advanced_ms: AtomicU64,
}

impl ManualClock {
    /// Creates a clock that is `millis` ahead of the test time, or behind it if `millis` is negative.
    pub(crate) fn off_by(millis: i64) -> Arc<Self> {
        Arc::new(Self { offset_ms: millis, advanced_ms: 0.into() })
    }

    /// Lets time pass as if the machine had been suspended, so that cluster time advances too.
    pub(crate) fn advance(&self, by: Duration) {
        self.advanced_ms.fetch_add(by.as_millis().try_into().unwrap(), Ordering::Relaxed);
    }

    fn time_suspended(&self) -> Duration {
        Duration::from_millis(self.advanced_ms.load(Ordering::Relaxed))
    }
}

impl WallClock for ManualClock {
    fn now(&self) -> Duration {
        let time = TestClock.now() + self.time_suspended();
        let offset = Duration::from_millis(self.offset_ms.unsigned_abs());
        if self.offset_ms < 0 { time - offset } else { time + offset }
    }

    fn uptime(&self, origin: Instant) -> Duration {
        origin.elapsed() + self.time_suspended()
    }
}

impl TimeProvider for TestClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(WallClock::now(self)))
    }
}

impl TimeProvider for ManualClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(WallClock::now(self)))
    }
}

pub(crate) fn tls() -> TlsEnvironment {
    TlsEnvironment { time: Arc::new(TestClock), ..TlsEnvironment::default() }
}

pub(crate) fn wall_time() -> Duration {
    TestClock.now()
}

pub(crate) fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([5; 32])
}

/// Returns node settings with background anti-entropy disabled.
pub(crate) fn quiet_config(name: &str, n: u8, seeds: &[&Node]) -> Config {
    let mut config = Config::new(Name::new(name).unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    config.parameters.initial_n = ReplicationFactor::new(n).unwrap();
    config.seeds = seeds.iter().map(|it| it.address()).collect();
    config.repair.anti_entropy = None;
    config
}

/// Starts a node. A node without seeds creates a cluster, unless it has one.
pub(crate) async fn start(config: Config, engine: Arc<dyn Engine>) -> Node {
    let mut seed = [0; 32];
    seed[..config.name.as_str().len()].copy_from_slice(config.name.as_str().as_bytes());
    let environment = Environment { seed, ..environment_with(engine) };
    let is_first = config.seeds.is_empty() && !config.more_seeds;
    let node = Node::start(config, &secret(), environment).await.unwrap();
    if is_first {
        node.init_cluster().await.unwrap();
    }
    node
}

pub(crate) fn environment_with(engine: Arc<dyn Engine>) -> Environment {
    Environment {
        sockets: Arc::new(UdpSockets),
        runtime: Arc::new(quinn::TokioRuntime),
        gossip_runtime: Arc::new(quinn::TokioRuntime),
        worker_runtime: Arc::new(quinn::TokioRuntime),
        clock: Arc::new(TestClock),
        tls: tls(),
        engine,
        seed: [1; 32],
        tracer: None,
        message_tap: None,
        processor: None,
        congestion_control: None,
        idle_timer: Arc::default(),
        scheduling_delay: Environment::OS_SCHEDULING_DELAY,
        process_metrics: Vec::new,
        checks_health: false,
    }
}

pub(crate) fn credential() -> TlsIdentity {
    TlsIdentity::mint(&secret(), EndpointKind::Client, [9; 32]).unwrap().with_tls(tls())
}

/// Returns a client that sends requests only to `node`.
pub(crate) fn client(node: &Node) -> Client {
    let endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    Client::with_quic(endpoint, quic_config(&credential()).unwrap(), &[node.address()]).unwrap()
}

/// Returns a client that discovers the whole cluster through `node`, as an application's client does.
pub(crate) fn cluster_client(node: &Node) -> Client {
    Client::new(&[node.address()], &credential()).unwrap()
}

/// Waits until all `nodes` consider each other alive and the ring is stable.
pub(crate) async fn until_converged(nodes: &[&Node]) {
    let alive = |node: &Node| {
        let members = node.members();
        members.iter().filter(|it| it.state == MemberState::Alive).count() == nodes.len()
    };
    until("the members know each other", || nodes.iter().all(|node| alive(node))).await;
    let is_stable = |node: &&Node| {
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

pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    poll_until(what, async || condition()).await;
}

/// Like `until`, for a condition that sends requests.
pub(crate) async fn poll_until(what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}
