//! [`SimCluster`]: starts, kills and pauses complete nodes on a simulated network. Experiments and
//! `chinwag lab` are built on this type.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::{Client, ClusterSecret};
use chinwag_fuzz_net::{ClockOffset, DiskFault, FaultTable, IoFaultKind, Slowdown};
use chinwag_node::storage::Durability;
use chinwag_node::{Config, CrashReport, Environment, Node};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clients::RegisterClients;
use crate::error::ClusterError;
use crate::testbed::Testbed;

/// Complete nodes with a simulated network, simulated clocks and in-memory disks. The same seed and the same
/// calls give the same run, packet for packet.
///
/// A cluster must be created and used within a [`virtual_time_runtime`](crate::virtual_time_runtime).
/// Simulated time passes while the caller awaits something, such as a request or `tokio::time::sleep`.
///
/// # Examples
/// ```
/// use chinwag_client::Consistency;
/// use chinwag_node::{Config, membership::Name};
/// use chinwag_sim::{SimCluster, virtual_time_runtime};
///
/// virtual_time_runtime().block_on(async {
///     let mut cluster = SimCluster::new(1);
///     let config = Config::new(Name::new("a")?, cluster.address("a"));
///     cluster.start(config.clone()).await?.init_cluster().await?;
///     cluster.connect()?["a"].put("cart", "milk").consistency(Consistency::One).await?;
///
///     cluster.kill("a").await?;
///     assert_eq!(cluster.start(config).await?.versions("cart")?.len(), 1);
///     Ok::<_, Box<dyn std::error::Error>>(())
/// })?;
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct SimCluster {
    testbed: Testbed,
    rng: StdRng,
    secret: ClusterSecret,
    addresses: BTreeMap<String, SocketAddr>,
    /// The running nodes. An observer holds a strong reference only during one inspection.
    nodes: BTreeMap<String, Arc<Node>>,
}

impl SimCluster {
    /// Creates a cluster without nodes. `seed` determines the cluster secret, the nodes' randomness and the
    /// packet faults.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn new(seed: u64) -> Self {
        Self::on_testbed(Testbed::simulated(FaultTable::new(seed)), seed)
    }

    /// Creates a cluster on `testbed`, which may have disks that can fail, or this machine's sockets.
    pub fn on_testbed(testbed: Testbed, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let secret = ClusterSecret::from_bytes(rng.random());
        Self { testbed, rng, secret, addresses: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    /// Returns the testbed that the nodes run on.
    pub const fn testbed(&self) -> &Testbed {
        &self.testbed
    }

    /// See [`Testbed::set_durability`].
    pub const fn set_durability(&mut self, durability: Durability) {
        self.testbed.set_durability(durability);
    }

    /// Returns the cluster's random number generator. A draw changes the seeds of the nodes that start later.
    pub const fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    /// Returns the table through which links are cut, delayed and made lossy.
    pub const fn network(&self) -> &FaultTable {
        self.testbed.table()
    }

    /// Returns the cluster secret with which the nodes start.
    pub const fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// Returns the listen address of the node `name`. The first call assigns the address, and the node keeps
    /// it across restarts.
    pub fn address(&mut self, name: &str) -> SocketAddr {
        let number = u16::try_from(self.addresses.len()).expect("a cluster has fewer than 65,536 nodes");
        *self.addresses.entry(name.to_owned()).or_insert_with(|| self.testbed.listen_address(number))
    }

    /// Returns the addresses of all nodes except `name`, running or not, in the order of their names.
    pub fn peer_addresses(&self, name: &str) -> impl Iterator<Item = SocketAddr> {
        self.addresses.iter().filter(move |(peer, _)| *peer != name).map(|(_, address)| *address)
    }

    /// Returns the node `name` if it is running.
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.get(name).map(Arc::as_ref)
    }

    /// Like [`node`](Self::node), but returns a handle from which a weak reference can be made. Stopping the
    /// node panics while another strong reference exists.
    pub fn shared_node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes.get(name)
    }

    /// Returns the running nodes in the order of their names.
    pub fn running(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter().map(|(name, node)| (name, node.as_ref()))
    }

    /// Starts a node that listens at its [address](Self::address). A node that ran before finds its disk as
    /// it left it. The call does not wait for the node to meet its peers.
    ///
    /// # Errors
    /// Fails if the node is already running, if `config` is invalid, or if the disk cannot be opened.
    pub async fn start(&mut self, config: Config) -> Result<&Node, ClusterError> {
        self.start_with(config, |_| {}).await
    }

    /// Like [`start`](Self::start), but lets `customize` change the node's environment first.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn start_with(
        &mut self,
        mut config: Config,
        customize: impl FnOnce(&mut Environment),
    ) -> Result<&Node, ClusterError> {
        let name = config.name.to_string();
        if self.nodes.contains_key(&name) {
            return Err(ClusterError::NoSuchNode(name, "started"));
        }
        self.network().plug(&name);
        let mut environment = self.testbed.environment(&name, &mut self.rng)?;
        customize(&mut environment);
        config.gossip_listen = self.testbed.gossip_address(config.listen);
        let node = Node::start(config, &self.secret, environment)
            .await
            .map_err(|source| ClusterError::Start { member: name.clone(), source: Box::new(source) })?;
        self.addresses.insert(name.clone(), node.address());
        Ok(self.nodes.entry(name).or_insert_with(|| Arc::new(node)))
    }

    /// Starts the first nodes as a cluster that has already formed. See [`Node::start_formed`].
    ///
    /// # Errors
    /// Fails if a configuration is invalid, or if a disk cannot be opened.
    pub async fn start_formed(&mut self, configs: Vec<Config>) -> Result<(), ClusterError> {
        let names: Vec<String> = configs.iter().map(|config| config.name.to_string()).collect();
        let mut nodes = Vec::new();
        for (name, mut config) in names.iter().zip(configs) {
            config.gossip_listen = self.testbed.gossip_address(config.listen);
            nodes.push((config, self.testbed.environment(name, &mut self.rng)?));
        }
        let nodes = Node::start_formed(nodes, &self.secret).await.map_err(|(index, source)| {
            ClusterError::Start { member: names[index].clone(), source: Box::new(source) }
        })?;
        self.nodes.extend(names.into_iter().zip(nodes.into_iter().map(Arc::new)));
        Ok(())
    }

    /// Stops a node at once, as SIGKILL does. The node sends nothing more, and keeps its disk.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub async fn kill(&mut self, name: &str) -> Result<CrashReport, ClusterError> {
        self.network().unplug(name);
        self.crash(name).await
    }

    /// Like [`kill`](Self::kill), but leaves it to the caller to disconnect the node from the network.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub async fn crash(&mut self, name: &str) -> Result<CrashReport, ClusterError> {
        let node =
            self.nodes.remove(name).ok_or_else(|| ClusterError::NoSuchNode(name.to_owned(), "crashed"))?;
        let address = node.address();
        self.testbed.kill_engine(name);
        self.testbed.resume(name);
        let report = into_exclusive(node).crash().await;
        self.testbed.wait_until_released(name, address).await;
        Ok(report)
    }

    /// Stops a node gracefully, as SIGTERM does. The node keeps its disk.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub async fn stop(&mut self, name: &str) -> Result<(), ClusterError> {
        let node =
            self.nodes.remove(name).ok_or_else(|| ClusterError::NoSuchNode(name.to_owned(), "stopped"))?;
        let address = node.address();
        shut_down(name.to_owned(), node).await;
        self.testbed.kill_engine(name);
        self.testbed.wait_until_released(name, address).await;
        Ok(())
    }

    /// Releases the engine, the tasks and the sockets that a failed start has left, so that the node can be
    /// started again.
    pub async fn clean_up_failed_start(&mut self, name: &str) {
        let address = self.address(name);
        self.testbed.kill_engine(name);
        self.testbed.wait_until_released(name, address).await;
    }

    /// Applies `fault` to a node's disk. Returns false if the testbed's disks cannot have that fault. Slow reads work
    /// in every simulation.
    ///
    /// # Errors
    /// Fails if the node's files cannot be changed.
    pub fn disk_fault(&mut self, name: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        if let (DiskFault::Io { problem: IoFaultKind::SlowReads(_), .. }, Some(node)) =
            (fault, self.node(name))
        {
            node.store().clear_cache();
        }
        self.testbed.disk_fault(name, fault)
    }

    /// Drops everything that a crashed node has not synced, whereas [`DiskFault::PowerLoss`] may keep some of it. Does nothing
    /// unless the disks can fail.
    ///
    /// # Errors
    /// Fails if the node's files cannot be changed.
    pub fn lose_all_unsynced(&mut self, name: &str) -> Result<(), ClusterError> {
        self.testbed.lose_all_unsynced(name)
    }

    /// Deletes everything that a stopped node has stored.
    ///
    /// # Errors
    /// Fails if the node is running or unknown.
    pub fn wipe(&mut self, name: &str) -> Result<(), ClusterError> {
        if self.nodes.contains_key(name) || !self.addresses.contains_key(name) {
            return Err(ClusterError::NoSuchNode(name.to_owned(), "wiped"));
        }
        self.testbed.lose_disk(name)
    }

    /// Suspends a node's tasks, timers and packets for `duration`, as SIGSTOP does.
    pub fn pause(&self, name: &str, duration: Duration) {
        self.network().pause(name, duration);
        self.testbed.pause(name, duration);
    }

    /// Multiplies the processor time that a node needs for each request of a client or a peer, including
    /// the requests that are already waiting. Gossip, timers and the disk keep their speed.
    ///
    /// The factor applies to the [service time](Testbed::with_speed), or to 4 µs if the nodes otherwise need no
    /// time. The slowdown replaces any previous one and survives restarts; [`Slowdown::NONE`] ends it. Returns
    /// false, and changes nothing, if the testbed is not simulated.
    pub fn set_slowdown(&mut self, name: &str, slowdown: Slowdown) -> bool {
        self.testbed.processor_of(name).inspect(|processor| processor.set_slowdown(slowdown)).is_some()
    }

    /// Returns the true time since the Unix epoch.
    pub fn wall_time(&self) -> Duration {
        self.testbed.true_time.now()
    }

    /// Sets how far a node's wall clock is from the true time. The node need not have started yet.
    pub fn set_clock(&mut self, name: &str, offset: ClockOffset) {
        self.testbed.set_clock(name, offset);
    }

    /// Creates a client of each node that has an address, by node name. Link faults do not apply to clients.
    ///
    /// # Errors
    /// Fails if the clients of an earlier call still exist, because all clients share one socket address.
    pub fn connect(&mut self) -> Result<BTreeMap<String, Client>, ClusterError> {
        let addresses = self.addresses.iter().map(|(name, address)| (name, *address));
        self.testbed.client_network().clients(&self.secret, addresses, &mut self.rng)
    }

    /// Creates a client of `node` on the host called `host`, whose links can fail like those of a node.
    ///
    /// # Errors
    /// Fails if the socket or the certificate cannot be created.
    ///
    /// # Panics
    /// Panics if `node` has no [address](Self::address) yet.
    pub fn client_on(&self, host: &str, node: &str, rng: &mut StdRng) -> Result<Client, ClusterError> {
        let (endpoint, config) = self.testbed.client_host(host, &self.secret, rng)?;
        Ok(Client::with_quic(endpoint, config, &[self.addresses[node]])?)
    }

    /// Returns the source of the clients that the nodes' gateways need for registers. `seed` determines their randomness.
    pub fn register_clients(&self, seed: u64) -> RegisterClients {
        RegisterClients::new(self.testbed.client_network(), self.secret.clone(), StdRng::seed_from_u64(seed))
    }

    /// Returns a hash of all packets that were sent so far, or `None` if the network is not simulated.
    pub fn trace_hash(&self) -> Option<String> {
        self.testbed.trace_hash()
    }

    /// Stops all nodes gracefully. Returns the number of tasks that are still running afterwards, by owner.
    /// If all clients were dropped before, any entry indicates a bug.
    pub async fn shutdown(self) -> BTreeMap<String, usize> {
        // The nodes stop together. Otherwise, all remaining nodes would gossip about each departure.
        join_all(self.nodes.into_iter().map(|(name, node)| shut_down(name, node))).await;
        self.testbed.leaked_tasks().await
    }
}

async fn shut_down(name: String, node: Arc<Node>) {
    if let Err(error) = into_exclusive(node).shutdown().await {
        tracing::warn!(%name, %error, "node did not shut down cleanly");
    }
}

/// Takes exclusive ownership of a node, in order to stop it.
fn into_exclusive(node: Arc<Node>) -> Node {
    Arc::into_inner(node).expect("an observer does not hold a node across an await")
}
