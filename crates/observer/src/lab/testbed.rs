//! Where an experiment's members live: on this machine's sockets and disks behind injected faults, or on a simulated
//! network with simulated disks. The members' code is the same; what they are handed differs, and only here.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use chinwag_client::{Client, ClusterSecret, Credential, Role, TlsEnvironment, client};
use chinwag_fuzz_net::{ClockOffset, DiskFault, FaultTable, FaultySocket, SimNet, SimRuntime, SimSocket};
use chinwag_node::storage::{DiskEngine, DiskOptions, Engine};
use chinwag_node::{Environment, SocketFactory, UdpSockets, WallClock};
use chinwag_protocol::ids::{SeededIds, initial_id_provider};
use chinwag_protocol::pinned;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::cluster::ClusterError;
use super::disks::Disks;
use super::tracing::TraceCollector;

/// How often a condition is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A port that is not free by then was taken by somebody else; the restart says so.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Tasks that have not ended this long after all members stopped never will. QUIC remembers a closed connection for three
/// times its probe timeout, which a pause of half a minute makes several minutes long.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often the end of all tasks is looked for.
const TASK_EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wall time at which every simulation begins.
const SIMULATED_START: Duration = Duration::from_secs(1_800_000_000);
/// Where a simulated member takes clients and members.
const SIMULATED_PORT: u16 = 7000;
/// Where it takes gossip: at the same port in every life, which is the harder case for those who knew the former one.
const SIMULATED_GOSSIP_PORT: u16 = 7100;

/// Where members live.
#[derive(Debug)]
pub(super) struct Testbed {
    kind: TestbedKind,
    table: FaultTable,
    true_time: Arc<dyn WallClock>,
    /// The members' own clocks, by name: right unless the scenario sets them wrong.
    clocks: BTreeMap<String, Arc<SkewedClock>>,
    /// What passes between members, as they tell it.
    traces: Arc<TraceCollector>,
    /// Has the last word on what members are handed: tests break a mechanism with it.
    #[cfg(test)]
    pub(super) environment_hook: EnvironmentHook,
}

/// Changes what the member of a name is handed.
#[cfg(test)]
pub(super) struct EnvironmentHook(pub(super) Box<EnvironmentHookFn>);

#[cfg(test)]
pub(super) type EnvironmentHookFn = dyn Fn(&str, Environment) -> Environment + Send + Sync;

#[cfg(test)]
impl Default for EnvironmentHook {
    fn default() -> Self {
        Self(Box::new(|_, environment| environment))
    }
}

#[cfg(test)]
impl std::fmt::Debug for EnvironmentHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tamper")
    }
}

#[derive(Debug)]
enum TestbedKind {
    Live {
        directory: PathBuf,
    },
    Simulated {
        net: SimNet,
        runtime: SimRuntime,
        disks: Disks,
        /// Tasks of the ambient runtime that are not the simulation's.
        tasks_before: usize,
    },
}

impl Testbed {
    /// On this machine, each member with a directory of its own below `directory`.
    pub(super) fn live(table: FaultTable, directory: PathBuf, true_time: Arc<dyn WallClock>) -> Self {
        Self::new(TestbedKind::Live { directory }, table, true_time)
    }

    /// On a simulated network. The ambient runtime's clock must be paused.
    pub(super) fn simulated(table: FaultTable) -> Self {
        Self::simulated_with(table, Disks::InMemory(BTreeMap::new()))
    }

    /// Like [`simulated`](Self::simulated), with the given disks.
    pub(super) fn simulated_with(table: FaultTable, disks: Disks) -> Self {
        let tasks_before = Handle::current().metrics().num_alive_tasks();
        let net = SimNet::new(table.clone());
        let kind = TestbedKind::Simulated { net, runtime: SimRuntime::new(), disks, tasks_before };
        let true_time = Arc::new(SimulatedTime(Instant::now()));
        Self::new(kind, table, true_time)
    }

    fn new(kind: TestbedKind, table: FaultTable, true_time: Arc<dyn WallClock>) -> Self {
        Self {
            kind,
            table,
            true_time,
            clocks: BTreeMap::new(),
            traces: Arc::default(),
            #[cfg(test)]
            environment_hook: EnvironmentHook::default(),
        }
    }

    /// Where the member with this number is to listen.
    pub(super) fn listen_address(&self, number: u16) -> SocketAddr {
        match self.kind {
            TestbedKind::Live { .. } => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            TestbedKind::Simulated { .. } => {
                let [high, low] = (number + 1).to_be_bytes();
                SocketAddr::from((Ipv4Addr::new(10, 0, high, low), SIMULATED_PORT))
            }
        }
    }

    /// Where the member that listens at `listen` is to take gossip.
    pub(super) fn gossip_address(&self, listen: SocketAddr) -> Option<SocketAddr> {
        match self.kind {
            TestbedKind::Live { .. } => None,
            TestbedKind::Simulated { .. } => Some(SocketAddr::new(listen.ip(), SIMULATED_GOSSIP_PORT)),
        }
    }

    /// What a member is handed at a start.
    pub(super) fn environment(&mut self, node: &str, rng: &mut StdRng) -> Result<Environment, ClusterError> {
        let seed = rng.random();
        let clock = self.clock_of(node);
        let (sockets, runtime, tls, engine): (Arc<dyn SocketFactory>, Arc<dyn quinn::Runtime>, _, _) =
            match &mut self.kind {
                TestbedKind::Live { directory } => {
                    let engine: Arc<dyn Engine> = Arc::new(
                        DiskEngine::open(directory.join(node), DiskOptions::default())
                            .map_err(|source| ClusterError::Store { member: node.to_owned(), source })?,
                    );
                    let sockets = LiveSockets { node: node.to_owned(), table: self.table.clone() };
                    (Arc::new(sockets), Arc::new(quinn::TokioRuntime), TlsEnvironment::default(), engine)
                }
                TestbedKind::Simulated { net, runtime, disks, .. } => {
                    let runtime = runtime.for_node(node);
                    let disk = disks
                        .open(node, &*runtime)
                        .map_err(|source| ClusterError::Store { member: node.to_owned(), source })?;
                    let sockets = SimulatedSockets { node: node.to_owned(), net: net.clone() };
                    let tls = pinned::tls(rng.random(), SIMULATED_START);
                    (Arc::new(sockets), runtime, tls, disk)
                }
            };
        let environment = Environment {
            sockets,
            gossip_runtime: runtime.clone(),
            runtime,
            clock,
            tls,
            engine,
            seed,
            tracer: Some(self.traces.clone()),
        };
        #[cfg(test)]
        let environment = (self.environment_hook.0)(node, environment);
        Ok(environment)
    }

    /// Clients of the members at `addresses`, by name, on one socket.
    pub(super) fn clients<'a>(
        &self,
        secret: &ClusterSecret,
        addresses: impl Iterator<Item = (&'a String, SocketAddr)>,
        rng: &mut StdRng,
    ) -> Result<BTreeMap<String, Client>, ClusterError> {
        let credential = Credential::mint(secret, Role::Client, rng.random(), self.true_time.now())?;
        let (endpoint, credential) = match &self.kind {
            TestbedKind::Live { .. } => {
                (quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?, credential)
            }
            TestbedKind::Simulated { net, runtime, .. } => {
                let socket =
                    net.bind_client(SocketAddr::from((Ipv4Addr::new(10, 255, 0, 1), SIMULATED_PORT)))?;
                let reset_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &rng.random::<[u8; 32]>());
                let mut config = quinn::EndpointConfig::new(Arc::new(reset_key));
                config.rng_seed(Some(rng.random())).cid_generator(SeededIds::factory(rng));
                let runtime = runtime.for_node("clients");
                let endpoint = quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime)?;
                (endpoint, credential.with_tls(pinned::tls(rng.random(), SIMULATED_START)))
            }
        };
        let client = |(name, address): (&String, SocketAddr)| {
            let mut config = client::quic_config(&credential)?;
            config.initial_dst_cid_provider(initial_id_provider(rng));
            Ok((name.clone(), Client::with_quic(endpoint.clone(), config, &[address])?))
        };
        addresses.map(client).collect()
    }

    /// Makes sure that nothing is left of a member that crashed: no task, no socket.
    pub(super) async fn wait_until_released(&self, node: &str, address: SocketAddr) {
        match &self.kind {
            TestbedKind::Live { .. } => {
                // QUIC's tasks let go of the socket a moment later; a restart needs the same port.
                let deadline = Instant::now() + RELEASE_TIMEOUT;
                while std::net::UdpSocket::bind(address).is_err() && Instant::now() < deadline {
                    sleep(POLL_INTERVAL).await;
                }
            }
            TestbedKind::Simulated { net, runtime, .. } => {
                runtime.kill(node);
                net.close_sockets(node);
            }
        }
    }

    /// Stops all that a member does for this long, timers included. On real sockets its packets wait, which the fault table
    /// sees to, and the member itself goes on: it shares this process with the others.
    pub(super) fn pause(&self, node: &str, lasting: Duration) {
        if let TestbedKind::Simulated { runtime, .. } = &self.kind {
            runtime.pause(node, lasting);
        }
    }

    /// Ends a member's pauses.
    pub(super) fn resume(&self, node: &str) {
        if let TestbedKind::Simulated { runtime, .. } = &self.kind {
            runtime.resume(node);
        }
    }

    /// Waits until all tasks of a simulation have ended, members and clients having been stopped; after a while gives those
    /// that go on, by whose they are: the empty name is of those that nobody answers for.
    pub(super) async fn leaked_tasks(self) -> BTreeMap<String, usize> {
        let TestbedKind::Simulated { net, runtime, tasks_before, .. } = self.kind else {
            return BTreeMap::new();
        };
        drop(net);
        let deadline = Instant::now() + TASK_EXIT_TIMEOUT;
        let alive = || Handle::current().metrics().num_alive_tasks().saturating_sub(tasks_before);
        while alive() > 0 && Instant::now() < deadline {
            sleep(TASK_EXIT_POLL_INTERVAL).await;
        }
        let mut leaked = runtime.tasks_alive();
        let unowned = alive().saturating_sub(leaked.values().sum());
        if unowned > 0 {
            leaked.insert(String::new(), unowned);
        }
        leaked
    }

    /// Removes what a crashed member had stored.
    pub(super) fn lose_disk(&mut self, node: &str) -> Result<(), ClusterError> {
        let wiped = match &mut self.kind {
            TestbedKind::Live { directory } => std::fs::remove_dir_all(directory.join(node)),
            TestbedKind::Simulated { disks, .. } => disks.wipe(node),
        };
        wiped.map_err(|source| ClusterError::Disk { member: node.to_owned(), source })
    }

    /// True if the nodes have simulated disks that can fail.
    pub(super) const fn has_faulty_disks(&self) -> bool {
        matches!(self.kind, TestbedKind::Simulated { disks: Disks::Faulty(_), .. })
    }

    /// Applies `fault` to a node's disk. Returns false if the disks cannot fail.
    pub(super) fn disk_fault(&mut self, node: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        let TestbedKind::Simulated { disks: Disks::Faulty(disks), .. } = &mut self.kind else {
            return Ok(false);
        };
        disks.apply(node, fault).map_err(|source| ClusterError::Disk { member: node.to_owned(), source })?;
        Ok(true)
    }

    /// Ends the disk work of a simulated node that crashes.
    pub(super) fn kill_engine(&mut self, node: &str) {
        if let TestbedKind::Simulated { disks, .. } = &mut self.kind {
            disks.kill(node);
        }
    }

    /// The faults of all links.
    pub(super) const fn table(&self) -> &FaultTable {
        &self.table
    }

    /// What has passed between members.
    pub(super) fn traces(&self) -> Arc<TraceCollector> {
        self.traces.clone()
    }

    /// The table of all links, which remembers from now on what becomes of their packets.
    pub(super) fn table_with_packet_log(&self) -> FaultTable {
        self.table.enable_packet_log();
        self.table.clone()
    }

    pub(super) fn set_clock(&mut self, node: &str, offset: ClockOffset) {
        self.clock_of(node).offset_nanos.store(offset.as_nanos(), Relaxed);
    }

    /// The hash over everything that crossed a simulated network.
    pub(super) fn trace_hash(&self) -> Option<String> {
        match &self.kind {
            TestbedKind::Live { .. } => None,
            TestbedKind::Simulated { net, .. } => Some(net.trace_hash()),
        }
    }

    fn clock_of(&mut self, node: &str) -> Arc<SkewedClock> {
        let accurate_clock =
            || Arc::new(SkewedClock { true_time: self.true_time.clone(), offset_nanos: AtomicI64::new(0) });
        self.clocks.entry(node.to_owned()).or_insert_with(accurate_clock).clone()
    }
}

/// Opens a member's sockets behind the experiment's faults.
#[derive(Debug)]
struct LiveSockets {
    node: String,
    table: FaultTable,
}

impl SocketFactory for LiveSockets {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Ok(FaultySocket::wrap(UdpSockets.bind(address)?, &self.table, &self.node)?)
    }
}

/// Opens a member's sockets on the simulated network.
#[derive(Debug)]
struct SimulatedSockets {
    node: String,
    net: SimNet,
}

impl SocketFactory for SimulatedSockets {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        let socket: Arc<SimSocket> = self.net.bind(address, &self.node)?;
        Ok(socket)
    }
}

/// Wall time that follows the paused clock.
#[derive(Debug)]
struct SimulatedTime(Instant);

impl WallClock for SimulatedTime {
    fn now(&self) -> Duration {
        SIMULATED_START + self.0.elapsed()
    }
}

/// A member's wall clock, which may be wrong.
#[derive(Debug)]
struct SkewedClock {
    true_time: Arc<dyn WallClock>,
    offset_nanos: AtomicI64,
}

impl WallClock for SkewedClock {
    fn now(&self) -> Duration {
        ClockOffset::from_nanos(self.offset_nanos.load(Relaxed)).applied_to(self.true_time.now())
    }
}
