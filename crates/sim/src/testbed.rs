//! The testbed: the environment that a cluster's nodes run in. It is either this machine's sockets and
//! disks behind a fault injector, or a simulated network with simulated disks. The nodes run the same code in
//! both; only their injected environment differs, and only this module builds it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, iter};

use chinwag_client::{ClusterSecret, TlsEnvironment};
use chinwag_fuzz_net::{
    ClockOffset, DiskDurability, DiskFault, FaultTable, FaultySocket, Scenario, SimNet, SimRuntime,
    SimSocket, SimulationSettings,
};
use chinwag_node::storage::{DiskEngine, DiskOptions, Durability, Engine};
use chinwag_node::{Environment, RequestTracer, SocketFactory, UdpSockets, WallClock};
use chinwag_protocol::pinned;
use quinn::rustls::pki_types::UnixTime;
use quinn::rustls::time_provider::TimeProvider;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::clients::ClientNetwork;
use crate::congestion::InitialWindow;
use crate::disks::{DiskKind, Disks};
use crate::error::ClusterError;
use crate::processor::Processor;
use crate::{EngineInterceptor, InterceptedEngine};

/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a crashed node's port to become free. If another process has taken the port, the
/// restart reports the error.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for all tasks to end after the nodes have stopped. QUIC keeps a closed connection for
/// three times its probe timeout, which a pause of half a minute stretches to several minutes.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often to check whether all tasks have ended.
const TASK_EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The most consecutive syncs to wait for. A starting node makes fewer.
const STARTUP_SYNCS_MAX: usize = 16;
/// The wall time at which every simulation begins.
const SIMULATED_START: Duration = Duration::from_secs(1_800_000_000);
/// The one-way delay between a client and a node, unless a scenario sets it.
const CLIENT_LATENCY: Duration = Duration::from_millis(1);
/// The port on which a simulated node accepts clients and peers.
const SIMULATED_PORT: u16 = 7000;
/// The gossip port of a simulated node. It stays the same across restarts, which is the harder case for peers
/// that knew the previous generation.
const SIMULATED_GOSSIP_PORT: u16 = 7100;

/// The network, disks and clocks that a cluster's nodes run on.
#[derive(Debug)]
pub struct Testbed {
    kind: TestbedKind,
    table: FaultTable,
    runtime: SimRuntime,
    pub(crate) true_time: Arc<dyn WallClock>,
    /// Each node's wall clock, by node name. A clock shows the true time unless the scenario skews it.
    clocks: BTreeMap<String, Arc<SkewedClock>>,
    /// Receives the trace events of all nodes. `None` if requests are not traced.
    tracer: Option<Arc<dyn RequestTracer>>,
    /// The simulated time that a node needs for one request. The default is zero.
    service_time: Duration,
    /// The setting with which nodes start.
    durability: Durability,
    /// Each simulated node's processor, by node name.
    processors: BTreeMap<String, Arc<Processor>>,
    longest_busy_period: Arc<parking_lot::Mutex<Duration>>,
    initial_window: Arc<InitialWindow>,
    environment_hook: EnvironmentHook,
}

/// A function that modifies the environment of a node, given the node's name.
struct EnvironmentHook(Box<EnvironmentHookFn>);

type EnvironmentHookFn = dyn Fn(&str, Environment) -> Environment + Send + Sync;

impl Default for EnvironmentHook {
    fn default() -> Self {
        Self(Box::new(|_, environment| environment))
    }
}

impl std::fmt::Debug for EnvironmentHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EnvironmentHook")
    }
}

#[derive(Debug)]
enum TestbedKind {
    Live {
        directory: PathBuf,
    },
    Simulated {
        net: SimNet,
        disks: Disks,
        /// The number of tasks in the tokio runtime that do not belong to the simulation.
        tasks_before: usize,
    },
}

impl Testbed {
    /// Creates a testbed on this machine. Each node gets a data directory below `directory`.
    pub fn live(table: FaultTable, directory: PathBuf, true_time: Arc<dyn WallClock>) -> Self {
        Self::new(TestbedKind::Live { directory }, table, true_time)
    }

    /// Creates a testbed with a simulated network, on which clients are 1 ms from the nodes, and nodes need
    /// no time for their work. The current tokio runtime's clock must be paused.
    pub fn simulated(table: FaultTable) -> Self {
        Self::simulated_with(table, Disks::in_memory())
    }

    /// Like [`simulated`](Self::simulated), with the given disks.
    pub fn simulated_with(table: FaultTable, disks: Disks) -> Self {
        let tasks_before = Handle::current().metrics().num_alive_tasks();
        let net = SimNet::new(table.clone());
        net.set_client_latency(CLIENT_LATENCY);
        let kind = TestbedKind::Simulated { net, disks, tasks_before };
        let true_time = Arc::new(SimulatedTime(Instant::now()));
        Self::new(kind, table, true_time)
    }

    /// Creates the simulated network and disks that `scenario` needs.
    ///
    /// # Errors
    /// Fails if the temporary directory for the disks cannot be created.
    pub fn for_scenario(scenario: &Scenario, seed: u64) -> Result<Self, ClusterError> {
        let disks = Disks::new(scenario.disk(), seed).map_err(ClusterError::TempDirectory)?;
        let testbed = Self::simulated_with(FaultTable::new(seed), disks).with_speed(scenario.simulation);
        if let TestbedKind::Simulated { net, .. } = &testbed.kind
            && !scenario.limits_mtu()
        {
            net.disable_mtu_discovery();
        }
        Ok(testbed.with_durability_of(scenario))
    }

    /// Sets the speed of a simulation's clients, processors and disks. A live testbed is left unchanged.
    #[must_use]
    pub fn with_speed(mut self, settings: SimulationSettings) -> Self {
        if let TestbedKind::Simulated { net, disks, .. } = &mut self.kind {
            net.set_client_latency(settings.client_latency);
            disks.sync_time = settings.sync_time;
            self.service_time = settings.service_time;
        }
        self
    }

    /// Gives the nodes the durability of `scenario`.
    #[must_use]
    pub fn with_durability_of(self, scenario: &Scenario) -> Self {
        let durability = match scenario.durability() {
            DiskDurability::Buffered => Durability::Buffered,
            DiskDurability::Fsync => Durability::Fsync,
        };
        Self { durability, ..self }
    }

    /// Sets the durability of the nodes that start from now on. The default is that of a real node.
    pub const fn set_durability(&mut self, durability: Durability) {
        self.durability = durability;
    }

    /// Makes all nodes report their trace events to `tracer`. By default, requests are not traced. Tracing
    /// changes no packet.
    #[must_use]
    pub fn with_tracer(self, tracer: Arc<dyn RequestTracer>) -> Self {
        Self { tracer: Some(tracer), ..self }
    }

    /// Passes the name and the environment of every starting node through `hook`. Tests use the hook to break
    /// one mechanism on purpose.
    #[must_use]
    pub fn with_environment_hook(
        self,
        hook: impl Fn(&str, Environment) -> Environment + Send + Sync + 'static,
    ) -> Self {
        Self { environment_hook: EnvironmentHook(Box::new(hook)), ..self }
    }

    /// Returns the longest time for which the simulated processor of any node has worked without a pause.
    /// The time during which a node is slowed down does not count.
    #[must_use]
    pub fn longest_busy_period(&self) -> Duration {
        *self.longest_busy_period.lock()
    }

    /// Returns the time that each simulated node's requests so far take at its normal speed, in the order of the nodes'
    /// names. The result is empty for a live testbed.
    #[must_use]
    pub fn processor_times(&self) -> Vec<Duration> {
        self.processors.values().map(|processor| processor.total_work()).collect()
    }

    /// Gives the connections that nodes open from now on a congestion window of at least `bytes`. The default is 0.
    pub fn set_initial_window(&self, bytes: u64) {
        *self.initial_window.bytes.lock() = bytes;
    }

    /// Returns true if the network is simulated.
    pub const fn is_simulated(&self) -> bool {
        matches!(self.kind, TestbedKind::Simulated { .. })
    }

    fn new(kind: TestbedKind, table: FaultTable, true_time: Arc<dyn WallClock>) -> Self {
        Self {
            kind,
            table,
            runtime: SimRuntime::new(),
            true_time,
            clocks: BTreeMap::new(),
            tracer: None,
            service_time: Duration::ZERO,
            durability: Durability::default(),
            processors: BTreeMap::new(),
            longest_busy_period: Arc::default(),
            initial_window: Arc::default(),
            environment_hook: EnvironmentHook::default(),
        }
    }

    /// Returns the listen address for the node with this number.
    pub fn listen_address(&self, number: u16) -> SocketAddr {
        match self.kind {
            TestbedKind::Live { .. } => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            TestbedKind::Simulated { .. } => {
                let [high, low] = (number + 1).to_be_bytes();
                SocketAddr::from((Ipv4Addr::new(10, 0, high, low), SIMULATED_PORT))
            }
        }
    }

    /// Returns the gossip address for the node that listens at `listen`.
    pub(crate) fn gossip_address(&self, listen: SocketAddr) -> Option<SocketAddr> {
        match self.kind {
            TestbedKind::Live { .. } => None,
            TestbedKind::Simulated { .. } => Some(SocketAddr::new(listen.ip(), SIMULATED_GOSSIP_PORT)),
        }
    }

    /// Builds the environment for a starting node, with seeds that are drawn from `rng`.
    ///
    /// # Errors
    /// Fails if the node's disk cannot be opened.
    pub fn environment(&mut self, node: &str, rng: &mut StdRng) -> Result<Environment, ClusterError> {
        let seed = rng.random();
        let clock = self.clock_of(node);
        let runtime = self.runtime.for_node(node);
        let (sockets, tls, engine): (Arc<dyn SocketFactory>, _, _) = match &mut self.kind {
            TestbedKind::Live { directory } => {
                let options = DiskOptions { durability: self.durability, ..DiskOptions::default() };
                let mut engine: Arc<dyn Engine> = Arc::new(
                    DiskEngine::open(directory.join(node), options)
                        .map_err(|source| ClusterError::Store { member: node.to_owned(), source })?,
                );
                if self.durability != Durability::Fsync {
                    engine =
                        Arc::new(InterceptedEngine { inner: engine, interceptor: Arc::new(SteadyPower) });
                }
                let sockets = LiveSockets { node: node.to_owned(), table: self.table.clone() };
                (Arc::new(sockets), TlsEnvironment::default(), engine)
            }
            TestbedKind::Simulated { net, disks, .. } => {
                let disk = disks
                    .open(node, self.durability, &*runtime)
                    .map_err(|source| ClusterError::Store { member: node.to_owned(), source })?;
                let sockets = SimulatedSockets { node: node.to_owned(), net: net.clone() };
                let tls =
                    TlsEnvironment { time: clock.clone(), ..pinned::tls(rng.random(), self.true_time.now()) };
                (Arc::new(sockets), tls, disk)
            }
        };
        let processor = self.processor_of(node).inspect(|processor| processor.clear_queue());
        let environment = Environment {
            sockets,
            gossip_runtime: runtime.clone(),
            worker_runtime: runtime.clone(),
            runtime,
            idle_timer: Arc::default(),
            clock,
            tls,
            engine,
            seed,
            tracer: self.tracer.clone(),
            message_tap: None,
            processor: processor.map(|processor| processor as _),
            congestion_control: Some(self.initial_window.clone()),
            scheduling_delay: if self.is_simulated() {
                Duration::ZERO
            } else {
                Environment::OS_SCHEDULING_DELAY
            },
            process_metrics: Vec::new,
            checks_health: false,
        };
        Ok((self.environment_hook.0)(node, environment))
    }

    pub(crate) fn client_network(&self) -> ClientNetwork {
        let net = match &self.kind {
            TestbedKind::Live { .. } => None,
            TestbedKind::Simulated { net, .. } => Some(net.clone()),
        };
        let (table, runtime) = (self.table.clone(), self.runtime.clone());
        ClientNetwork { net, table, runtime, true_time: self.true_time.clone() }
    }

    /// Creates a QUIC endpoint and its configuration, for [`chinwag_client::Client::with_quic`]. The
    /// endpoint belongs to a host called `name`, whose links can fail like those of a node.
    ///
    /// # Errors
    /// Fails if the socket or the certificate cannot be created.
    pub fn client_host(
        &self,
        name: &str,
        secret: &ClusterSecret,
        rng: &mut StdRng,
    ) -> Result<(quinn::Endpoint, quinn::ClientConfig), ClusterError> {
        self.client_network().host(name, secret, rng)
    }

    /// Waits until simulated disks have finished the syncs of starting nodes. On a slow disk, those syncs would
    /// delay the first writes of an experiment.
    pub async fn wait_for_syncs(&self) {
        let TestbedKind::Simulated { disks, .. } = &self.kind else { return };
        for end in iter::from_fn(|| disks.syncing_until()).take(STARTUP_SYNCS_MAX) {
            // The end of one sync may lead to another.
            sleep_until(end + POLL_INTERVAL).await;
        }
    }

    /// Makes sure that a crashed node's tasks and sockets are released.
    pub(crate) async fn wait_until_released(&self, node: &str, address: SocketAddr) {
        // After a network partition, QUIC's tasks could otherwise keep the socket for minutes.
        self.runtime.kill(node);
        match &self.kind {
            TestbedKind::Live { .. } => {
                // The tasks are dropped with a short delay, and a restart needs the same port.
                let deadline = Instant::now() + RELEASE_TIMEOUT;
                while std::net::UdpSocket::bind(address).is_err() && Instant::now() < deadline {
                    sleep(POLL_INTERVAL).await;
                }
            }
            TestbedKind::Simulated { net, .. } => net.close_sockets(node),
        }
    }

    /// Suspends a simulated node, including its timers, for `lasting`. A live node shares this process with
    /// the others and keeps running; the fault table delays its packets instead.
    pub(crate) fn pause(&self, node: &str, lasting: Duration) {
        if self.is_simulated() {
            self.runtime.pause(node, lasting);
        }
    }

    /// Ends all pauses of a node.
    pub(crate) fn resume(&self, node: &str) {
        self.runtime.resume(node);
    }

    /// Waits for all tasks of a simulation to end, after the nodes and clients were stopped. Returns the
    /// number of tasks still running at the timeout, by node. Tasks that belong to no node are counted under
    /// the empty name.
    pub(crate) async fn leaked_tasks(self) -> BTreeMap<String, usize> {
        let TestbedKind::Simulated { net, tasks_before, .. } = self.kind else {
            return BTreeMap::new();
        };
        drop(net);
        let deadline = Instant::now() + TASK_EXIT_TIMEOUT;
        let alive = || Handle::current().metrics().num_alive_tasks().saturating_sub(tasks_before);
        while alive() > 0 && Instant::now() < deadline {
            sleep(TASK_EXIT_POLL_INTERVAL).await;
        }
        let mut leaked = self.runtime.tasks_alive();
        let unowned = alive().saturating_sub(leaked.values().sum());
        if unowned > 0 {
            leaked.insert(String::new(), unowned);
        }
        leaked
    }

    /// Deletes everything that a crashed node had stored.
    pub(crate) fn lose_disk(&mut self, node: &str) -> Result<(), ClusterError> {
        let wiped = match &mut self.kind {
            TestbedKind::Live { directory } => std::fs::remove_dir_all(directory.join(node)),
            TestbedKind::Simulated { disks, .. } => disks.wipe(node),
        };
        wiped.map_err(|source| ClusterError::Disk { member: node.to_owned(), source })
    }

    /// Returns true if the nodes have simulated disks that can fail.
    pub const fn has_faulty_disks(&self) -> bool {
        matches!(self.kind, TestbedKind::Simulated { disks: Disks { kind: DiskKind::Faulty(_), .. }, .. })
    }

    /// Applies `fault` to a node's disk. Returns false if the disks cannot fail.
    pub(crate) fn disk_fault(&mut self, node: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        let TestbedKind::Simulated { disks, .. } = &mut self.kind else { return Ok(false) };
        disks.apply(node, fault).map_err(|source| ClusterError::Disk { member: node.to_owned(), source })
    }

    /// Drops everything that a node's disk has not synced, if the disks can fail.
    pub(crate) fn lose_all_unsynced(&mut self, node: &str) -> Result<(), ClusterError> {
        let TestbedKind::Simulated { disks, .. } = &mut self.kind else { return Ok(()) };
        disks.lose_all_unsynced(node).map_err(|source| ClusterError::Disk { member: node.to_owned(), source })
    }

    /// Stops the disk work of a simulated node that is crashing.
    pub(crate) fn kill_engine(&mut self, node: &str) {
        if let TestbedKind::Simulated { disks, .. } = &mut self.kind {
            disks.kill(node);
        }
    }

    /// Returns the fault table of all links.
    pub const fn table(&self) -> &FaultTable {
        &self.table
    }

    pub(crate) fn set_clock(&mut self, node: &str, offset: ClockOffset) {
        self.clock_of(node).offset_nanos.store(offset.as_nanos(), Relaxed);
    }

    /// Returns the hash of all traffic on a simulated network.
    pub(crate) fn trace_hash(&self) -> Option<String> {
        match &self.kind {
            TestbedKind::Live { .. } => None,
            TestbedKind::Simulated { net, .. } => Some(net.trace_hash()),
        }
    }

    /// Returns a node's processor, or `None` if the testbed is not simulated.
    pub(crate) fn processor_of(&mut self, node: &str) -> Option<Arc<Processor>> {
        self.is_simulated().then(|| {
            let idle = || Arc::new(Processor::new(self.service_time, self.longest_busy_period.clone()));
            self.processors.entry(node.to_owned()).or_insert_with(idle).clone()
        })
    }

    fn clock_of(&mut self, node: &str) -> Arc<SkewedClock> {
        let accurate_clock =
            || Arc::new(SkewedClock { true_time: self.true_time.clone(), offset_nanos: AtomicI64::new(0) });
        self.clocks.entry(node.to_owned()).or_insert_with(accurate_clock).clone()
    }
}

/// Tells a live node that no crash loses its unsynced writes. The node would otherwise repair itself after each crash, unlike a
/// simulated node with its data in memory, and unlike the stores that it may model.
#[derive(Debug)]
struct SteadyPower;

impl EngineInterceptor for SteadyPower {
    fn durability(&self, _inner: &dyn Engine) -> Option<Durability> {
        None
    }
}

/// Binds a node's real sockets behind the fault injector.
#[derive(Debug)]
struct LiveSockets {
    node: String,
    table: FaultTable,
}

impl SocketFactory for LiveSockets {
    fn bind(
        &self,
        address: SocketAddr,
        runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Ok(FaultySocket::wrap(UdpSockets.bind(address, runtime)?, &self.table, &self.node)?)
    }
}

/// Binds a node's sockets on the simulated network.
#[derive(Debug)]
struct SimulatedSockets {
    node: String,
    net: SimNet,
}

impl SocketFactory for SimulatedSockets {
    fn bind(
        &self,
        address: SocketAddr,
        _runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        let socket: Arc<SimSocket> = self.net.bind(address, &self.node)?;
        Ok(socket)
    }
}

/// A wall clock that follows tokio's paused clock.
#[derive(Debug)]
struct SimulatedTime(Instant);

impl WallClock for SimulatedTime {
    fn now(&self) -> Duration {
        SIMULATED_START + self.0.elapsed()
    }
}

/// A node's wall clock: the true time plus an adjustable offset.
#[derive(Debug)]
struct SkewedClock {
    true_time: Arc<dyn WallClock>,
    offset_nanos: AtomicI64,
}

impl TimeProvider for SkewedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.now()))
    }
}

impl WallClock for SkewedClock {
    fn now(&self) -> Duration {
        ClockOffset::from_nanos(self.offset_nanos.load(Relaxed)).applied_to(self.true_time.now())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[tokio::test]
    async fn live_node_releases_a_port_that_one_of_its_tasks_holds() {
        let directory = tempfile::tempdir().unwrap();
        let clock = Arc::new(SimulatedTime(Instant::now()));
        let mut testbed = Testbed::live(FaultTable::new(1), directory.path().to_owned(), clock);
        let environment = testbed.environment("a", &mut StdRng::seed_from_u64(1)).unwrap();
        let socket = environment.sockets.bind(testbed.listen_address(0), &*environment.runtime).unwrap();
        let (address, released) = (socket.local_addr().unwrap(), Arc::downgrade(&socket));
        environment.runtime.spawn(Box::pin(async move {
            let _socket = socket;
            std::future::pending::<()>().await;
        }));
        testbed.wait_until_released("a", address).await;
        assert!(released.upgrade().is_none());
    }
}
