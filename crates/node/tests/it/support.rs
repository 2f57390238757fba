//! Starts members and clients of them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chinwag_client::client::quic_config;
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, ClusterSecret, Credential, Role, TlsEnvironment};
use chinwag_node::membership::{Name, ReplicationFactor, Tokens};
use chinwag_node::storage::Engine;
use chinwag_node::{Config, Environment, Node, UdpSockets, WallClock};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use tokio::time::{Instant, sleep};

/// What a test waits for takes milliseconds; the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct FixedClock;

impl WallClock for FixedClock {
    fn now(&self) -> Duration {
        Duration::from_secs(1_800_000_000)
    }
}

/// A clock that is set by hand, and starts with the others.
#[derive(Debug)]
pub(crate) struct ManualClock(AtomicU64);

impl ManualClock {
    /// So many milliseconds off.
    pub(crate) fn off_by(millis: i64) -> Arc<Self> {
        let clock = Self(AtomicU64::new(FixedClock.now().as_millis().try_into().unwrap()));
        clock.0.store(clock.0.load(Ordering::Relaxed).checked_add_signed(millis).unwrap(), Ordering::Relaxed);
        Arc::new(clock)
    }

    pub(crate) fn advance(&self, by: Duration) {
        self.0.fetch_add(by.as_millis().try_into().unwrap(), Ordering::Relaxed);
    }
}

impl WallClock for ManualClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

impl TimeProvider for FixedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(WallClock::now(self)))
    }
}

pub(crate) fn tls() -> TlsEnvironment {
    TlsEnvironment { time: Arc::new(FixedClock), ..TlsEnvironment::default() }
}

pub(crate) fn wall_time() -> Duration {
    FixedClock.now()
}

pub(crate) fn secret() -> ClusterSecret {
    ClusterSecret::from_bytes([5; 32])
}

/// A member's settings with nothing going on in the background.
pub(crate) fn quiet_config(name: &str, n: u8, seeds: &[&Node]) -> Config {
    let mut config = Config::new(Name::new(name).unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    config.parameters.n = ReplicationFactor::new(n).unwrap();
    config.seeds = seeds.iter().map(|it| it.address()).collect();
    config.repair.anti_entropy = None;
    config
}

/// The same with `a` and `b` as founders: neither is filled, so that their disks stay as different as they were made.
pub(crate) fn two_node_config(name: &str, n: u8, seeds: &[&Node]) -> Config {
    Config {
        initial_members: ["a", "b"].map(|member| (Name::new(member).unwrap(), Tokens::default())).into(),
        ..quiet_config(name, n, seeds)
    }
}

pub(crate) async fn start(config: Config, engine: Arc<dyn Engine>) -> Node {
    start_with_clock(config, engine, Arc::new(FixedClock)).await
}

/// The same with a clock of its own.
pub(crate) async fn start_with_clock(
    config: Config,
    engine: Arc<dyn Engine>,
    clock: Arc<dyn WallClock>,
) -> Node {
    let mut seed = [0; 32];
    seed[..config.name.as_str().len()].copy_from_slice(config.name.as_str().as_bytes());
    let environment = Environment { seed, clock, ..environment_with(engine) };
    Node::start(config, &secret(), environment).await.unwrap()
}

pub(crate) fn environment_with(engine: Arc<dyn Engine>) -> Environment {
    Environment {
        sockets: Arc::new(UdpSockets),
        runtime: Arc::new(quinn::TokioRuntime),
        gossip_runtime: Arc::new(quinn::TokioRuntime),
        clock: Arc::new(FixedClock),
        tls: tls(),
        engine,
        seed: [1; 32],
        tracer: None,
    }
}

pub(crate) fn credential() -> Credential {
    Credential::mint(&secret(), Role::Client, [9; 32], FixedClock.now()).unwrap().with_tls(tls())
}

/// A client of this member alone.
pub(crate) fn client(node: &Node) -> Client {
    let endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    Client::with_quic(endpoint, quic_config(&credential()).unwrap(), &[node.address()]).unwrap()
}

/// A client of the cluster that this member belongs to, as applications have one.
pub(crate) fn cluster_client(node: &Node) -> Client {
    Client::new(&[node.address()], &credential()).unwrap()
}

/// Waits until every member believes every other alive, and all own their share.
pub(crate) async fn until_converged(nodes: &[&Node]) {
    let alive = |node: &Node| {
        let members = node.members();
        members.iter().filter(|it| it.state == MemberState::Alive).count() == nodes.len()
    };
    until("the members know each other", || nodes.iter().all(|node| alive(node))).await;
    let is_stable = |node: &&Node| {
        let configuration = node.configuration();
        // Too few of a list of founders decide nothing.
        let can_decide = 2 * nodes.len() > configuration.voters().count();
        let is_decided = configuration.id().epoch() > 0 && node.is_stable();
        configuration == nodes[0].configuration()
            && configuration.active_members().count() >= nodes.len()
            && (is_decided || !can_decide)
    };
    until("the ring is settled", || nodes.iter().all(is_stable)).await;
}

pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}
