//! A simulated cluster for the tests of an application. This module follows semantic versioning.
//!
//! [`simulate`] starts complete nodes in the test's thread, and passes a [`TestCluster`] to the test. The
//! manual's page "Test a Rust application" has an example that merges siblings.
//!
//! # Examples
//! ```
//! use chinwag_sim::testing::simulate;
//!
//! simulate(1, &["a", "b", "c"], async |cluster| {
//!     cluster.kill("c").await;
//!     cluster.client("a").put("cart", "milk").await?;
//!
//!     cluster.restart("c").await;
//!     cluster.settle().await;
//!     assert!(cluster.client("c").get("cart").local(true).await?.exists());
//!     Ok::<_, chinwag_client::RequestError>(())
//! })?;
//! # Ok::<_, chinwag_client::RequestError>(())
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::wire::MemberState;
use chinwag_node::membership::{Name, Partitions, Tokens};
use chinwag_node::{Config, Node};
use tokio::time::{Instant, sleep};

use crate::{SimCluster, virtual_time_runtime};

/// The number of partitions of the ring. Few partitions keep an unoptimized test fast.
const PARTITIONS: u32 = 8;
const LINK_LATENCY: Duration = Duration::from_millis(1);
const SETTLE_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a node for each of `names`, runs `test` once the cluster is ready, and returns the test's result.
///
/// The cluster has a replication factor of 3, and the bucket `default` of kind `siblings`. Disks are in memory,
/// and a packet between two nodes takes 1 ms. `seed` determines the random choices of the nodes.
///
/// `test` runs on a tokio runtime that has virtual time and no I/O driver. Whenever all tasks wait, the time
/// advances to the next timer.
///
/// # Panics
/// Panics if there are fewer than three names, or if a name is repeated or invalid. Also panics inside another
/// tokio runtime, so use `#[test]` instead of `#[tokio::test]`.
pub fn simulate<T>(seed: u64, names: &[&str], test: impl AsyncFnOnce(&mut TestCluster) -> T) -> T {
    virtual_time_runtime().block_on(async { test(&mut TestCluster::start(seed, names).await).await })
}

/// The nodes and the network that [`simulate`] has started.
#[derive(Debug)]
pub struct TestCluster {
    nodes: SimCluster,
    configs: BTreeMap<String, Config>,
    clients: BTreeMap<String, Client>,
    /// Each node's side of the network partition. The map is empty if there is no network partition.
    sides: BTreeMap<String, usize>,
}

impl TestCluster {
    async fn start(seed: u64, names: &[&str]) -> Self {
        assert!(
            names.len() >= 3 && BTreeSet::from_iter(names).len() == names.len(),
            "cannot start the nodes {names:?}; give at least three names, and repeat none"
        );
        let mut nodes = SimCluster::new(seed);
        let links = names.iter().flat_map(|&from| names.iter().map(move |&to| (from, to, LINK_LATENCY)));
        nodes.network().set_base_latencies(links);
        let parse = |name: &str| Name::new(name).expect("the test must give valid node names");
        let mut configs = BTreeMap::new();
        for &name in names {
            let mut config = Config::new(parse(name), nodes.address(name));
            config.parameters.partitions = Partitions::new(PARTITIONS).expect("the constant is valid");
            config.initial_members = names.iter().map(|member| (parse(member), Tokens::default())).collect();
            config.seeds = names.iter().map(|member| nodes.address(member)).collect();
            configs.insert(name.to_owned(), config);
        }
        nodes.start_formed(configs.values().cloned().collect()).await.expect("the settings are valid");
        let clients = nodes.connect().expect("the cluster has no other clients");
        let cluster = Self { nodes, configs, clients, sides: BTreeMap::new() };
        cluster.settle().await;
        cluster
    }

    /// Returns a client with the default settings, which sends all requests to the node `name`. A network
    /// partition does not separate the client from that node.
    ///
    /// # Panics
    /// Panics if the cluster has no such node.
    pub fn client(&self, name: &str) -> Client {
        self.assert_exists(name);
        self.clients[name].clone()
    }

    /// Drops all packets between nodes on different `sides`, such as `&[&["a", "b"], &["c"]]`, and ends any
    /// earlier network partition. The nodes detect the change only later; see [`settle`](Self::settle).
    ///
    /// # Panics
    /// Panics unless `sides` names each node exactly once.
    pub fn partition(&mut self, sides: &[&[&str]]) {
        let mut names = sides.concat();
        names.sort_unstable();
        assert!(
            self.configs.keys().eq(names),
            "cannot partition the network into {sides:?}; name each of {:?} exactly once",
            self.configs.keys()
        );
        for (index, side) in sides.iter().enumerate() {
            self.sides.extend(side.iter().map(|&name| (name.to_owned(), index)));
        }
        self.nodes.network().partition(sides.iter().map(|side| side.iter().copied()));
    }

    /// Ends the network partition, if there is one. The nodes reconnect only later; see [`settle`](Self::settle).
    pub fn heal(&mut self) {
        self.sides.clear();
        self.nodes.network().heal();
    }

    /// Stops the node `name` at once, as SIGKILL does. The node keeps its disk.
    ///
    /// # Panics
    /// Panics if the cluster has no such node, or if the node is not running.
    pub async fn kill(&mut self, name: &str) {
        self.assert_exists(name);
        self.nodes.kill(name).await.expect("the test must restart a node before killing it again");
    }

    /// Starts the killed node `name` with its disk. The node catches up only later; see [`settle`](Self::settle).
    ///
    /// # Panics
    /// Panics if the cluster has no such node, or if the node is running.
    pub async fn restart(&mut self, name: &str) {
        self.assert_exists(name);
        let start = Box::pin(self.nodes.start(self.configs[name].clone()));
        start.await.expect("the test must kill a node before restarting it");
    }

    /// Waits until each running node knows which peers it can reach, has delivered its hints to those peers,
    /// and responds to its client. If all nodes are running and connected, the call also waits until all
    /// replicas of each key agree, except in register buckets.
    ///
    /// The wait can take tens of seconds of virtual time, during which values may expire.
    ///
    /// # Panics
    /// Panics after five minutes of virtual time, which can happen if another task keeps writing.
    pub async fn settle(&self) {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while let Some(reason) = self.unsettled().await {
            assert!(
                Instant::now() < deadline,
                "the cluster has not settled within {SETTLE_TIMEOUT:?}: {reason}; stop all writes before the wait"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a reason why the cluster has not settled, if there is one.
    async fn unsettled(&self) -> Option<String> {
        for (name, node) in self.nodes.running() {
            if let Some(peer) = self.configs.keys().find(|peer| !self.knows_state_of(name, node, peer)) {
                return Some(format!("node {name} has an outdated view of {peer}"));
            }
            if node.deliverable_hints() > 0 {
                return Some(format!("node {name} has hints to deliver"));
            }
            let reaches_all = self.configs.keys().all(|peer| self.reachable(name, peer).is_some());
            if reaches_all && !self.has_converged(node) {
                return Some(format!("node {name} differs from its peers"));
            }
        }
        // A request makes a client replace its connection to a node that has restarted.
        for (name, _) in self.nodes.running() {
            if let Err(error) = self.clients[name].members().await {
                return Some(format!("node {name} does not respond: {error}"));
            }
        }
        None
    }

    /// Returns the node `peer` if it is running on the same side as the node `name`.
    fn reachable(&self, name: &str, peer: &str) -> Option<&Node> {
        self.nodes.node(peer).filter(|_| self.sides.get(name) == self.sides.get(peer))
    }

    /// Returns true if the failure detector of `node`, which is called `name`, is right about `peer`.
    fn knows_state_of(&self, name: &str, node: &Node, peer: &str) -> bool {
        let view = |observer: &Node| {
            let member = observer.members().into_iter().find(|member| member.name == peer)?;
            Some((member.state, member.generation))
        };
        match self.reachable(name, peer) {
            Some(peer) => view(node) == view(peer) && !node.is_connection_failing(peer.id()),
            None => !matches!(view(node), Some((MemberState::Alive | MemberState::Suspect, _))),
        }
    }

    /// Returns true if `node` can serve any request, and has the same configuration and records as its peers.
    fn has_converged(&self, node: &Node) -> bool {
        let configuration = node.configuration();
        let agrees_with = |peer: &Node| {
            peer.configuration() == configuration
                && configuration.placements().all(|(group, placement)| {
                    let is_shared = [node.id(), peer.id()].iter().all(|id| placement.replicas().contains(id));
                    !is_shared
                        || node
                            .group_fingerprint(group)
                            .is_some_and(|own| peer.group_fingerprint(group) == Some(own))
                })
        };
        node.is_stable()
            && node.knows_cluster_time()
            && self.nodes.running().all(|(_, peer)| agrees_with(peer))
    }

    fn assert_exists(&self, name: &str) {
        assert!(
            self.configs.contains_key(name),
            "node {name:?} does not exist; use one of {:?}",
            self.configs.keys()
        );
    }
}
