//! Client routing: chooses the node for each request of a session, and tracks the nodes that did not respond.
//!
//! A client sits beside one node, its *home*. Its messages to another node take the latency of the link between the two.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, PreciseTimer};
use chinwag_history::history::Region;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::divergence::ReplicaInspector;
use super::placement::Placements;
use super::store_client::NodeClient;
use crate::workload::{SessionRouting, Workload};

/// The pause before each health check of a node that did not respond.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Selects a separate random stream for routing, so that the routing does not change the planned operations.
const ROUTING_STREAM: u64 = 0x72_6f75_7465;
/// Selects the random stream for the latencies of clients.
const LATENCY_STREAM: u64 = 0x6c69_6e6b;

/// The source from which sessions learn the replicas of a key.
#[derive(Debug, Clone)]
pub(super) enum KeyLocator {
    /// The newest ring of a cluster in this process.
    Ring(ReplicaInspector),
    /// The placement that an external store had at the start.
    Fixed(Arc<Placements>),
}

impl KeyLocator {
    /// Returns the names of the key's replicas, in the order of its preference list.
    fn replicas(&self, key: &str) -> Vec<String> {
        match self {
            Self::Ring(inspector) => inspector.preference_list(key),
            Self::Fixed(placements) => placements.get(key).map(|it| it.owners.clone()).unwrap_or_default(),
        }
    }
}

/// The layout of the cluster as clients see it: the replicas of keys, and the links to nodes other than their homes.
#[derive(Debug)]
pub(super) struct ClientNetwork {
    /// `None` unless requests are routed by their keys.
    locator: Option<KeyLocator>,
    links: FaultTable,
    timer: PreciseTimer,
    rng: Mutex<StdRng>,
}

impl ClientNetwork {
    pub(super) fn new(
        locator: Option<KeyLocator>,
        links: FaultTable,
        timer: PreciseTimer,
        seed: u64,
    ) -> Self {
        Self { locator, links, timer, rng: Mutex::new(StdRng::seed_from_u64(seed ^ LATENCY_STREAM)) }
    }

    async fn cross_link(&self, from: &str, to: &str) {
        let latency = self.links.sample_latency(from, to, self.rng.lock().random());
        if !latency.is_zero() {
            self.timer.sleep_until(Instant::now() + latency).await;
        }
    }
}

/// A set of nodes and their health. Sessions share a pool as the tasks of one application share a client: when
/// one session finds a node unreachable, all avoid it. Nodes are identified by their index in the pool.
#[derive(Debug)]
struct NodePool {
    clients: Vec<NodeClient>,
    health: Mutex<PoolHealth>,
    network: Option<Arc<ClientNetwork>>,
}

#[derive(Debug, Default)]
struct PoolHealth {
    /// The nodes that have not responded since a request to them failed.
    unreachable: BTreeSet<usize>,
    /// One task for each unreachable node, which returns that node once it responds.
    checks: JoinSet<usize>,
}

impl NodePool {
    /// Creates a pool in which all nodes count as reachable. `clients` must not be empty.
    fn new(clients: Vec<NodeClient>, network: Option<&Arc<ClientNetwork>>) -> Arc<Self> {
        Arc::new(Self { clients, health: Mutex::default(), network: network.cloned() })
    }

    /// Returns the replicas of `key` that are in this pool, or none without a locator.
    fn replicas(&self, key: &str) -> Vec<usize> {
        let names = self
            .network
            .iter()
            .flat_map(|network| &network.locator)
            .flat_map(|locator| locator.replicas(key));
        names.filter_map(|name| self.clients.iter().position(|client| client.node == name)).collect()
    }

    fn is_reachable(&self, node: usize) -> bool {
        let mut health = self.health.lock();
        while let Some(Ok(recovered)) = health.checks.try_join_next() {
            health.unreachable.remove(&recovered);
        }
        !health.unreachable.contains(&node)
    }

    fn mark_unreachable(&self, node: usize) {
        let mut health = self.health.lock();
        if health.unreachable.insert(node) {
            let client = self.clients[node].client.clone();
            health.checks.spawn(async move {
                loop {
                    sleep(HEALTH_CHECK_INTERVAL).await;
                    if client.ping().await {
                        return node;
                    }
                }
            });
        }
    }
}

/// Assigns sessions to regions in proportion to the regions' shares, and round-robin to the nodes of their
/// region. A session never uses a node of another region.
#[derive(Debug)]
pub(super) struct SessionPlacement {
    /// The regions that have clients. A cluster without regions counts as one region.
    regions: Vec<ClientRegion>,
    routing: SessionRouting,
    seeds: StdRng,
}

#[derive(Debug)]
struct ClientRegion {
    pool: Arc<NodePool>,
    share: f64,
    /// The number of sessions that were placed in the region so far.
    sessions: usize,
}

impl SessionPlacement {
    /// Creates a placement for the sessions of `workload`. `clients` must not be empty.
    pub(super) fn new(
        clients: &[NodeClient],
        regions: &[Region],
        workload: &Workload,
        network: Option<&Arc<ClientNetwork>>,
    ) -> Self {
        let client_region =
            |clients, share| ClientRegion { pool: NodePool::new(clients, network), share, sessions: 0 };
        let with_clients = regions.iter().filter_map(|region| {
            let local: Vec<_> = clients.iter().filter(|it| region.contains(&it.node)).cloned().collect();
            (region.client_share > 0.0 && !local.is_empty())
                .then(|| client_region(local, region.client_share))
        });
        let mut regions: Vec<_> = with_clients.collect();
        if regions.is_empty() {
            regions.push(client_region(clients.to_vec(), 1.0));
        }
        Self {
            regions,
            routing: workload.routing,
            seeds: StdRng::seed_from_u64(workload.seed ^ ROUTING_STREAM),
        }
    }

    /// Places the next session, by the Sainte-Laguë method. Returns the router of that session, and the router
    /// for the reads of its probes. The readers of a region's sessions are spread over all regions.
    pub(super) fn place(&mut self) -> [Router; 2] {
        let count = self.regions.len();
        let load = |index: &usize| (self.regions[*index].sessions as f64 + 0.5) / self.regions[*index].share;
        let home = (0..count).min_by(|one, other| load(one).total_cmp(&load(other))).unwrap_or(0);
        let number = self.regions[home].sessions;
        self.regions[home].sessions += 1;
        let readers = &self.regions[(home + number) % count].pool;
        [(&self.regions[home].pool, number), (readers, reader_node_index(number, readers.clients.len()))]
            .map(|(pool, node)| Router::new(pool.clone(), self.routing, node, self.seeds.random()))
    }
}

/// Returns the names of the nodes to which the sessions of `workload` send requests while no node fails.
pub(super) fn coordinators(
    clients: &[NodeClient],
    regions: &[Region],
    workload: &Workload,
) -> BTreeSet<String> {
    let mut placement = SessionPlacement::new(clients, regions, workload, None);
    if workload.routing.uses_several_nodes() {
        let clients = placement.regions.iter().flat_map(|region| &region.pool.clients);
        return clients.map(|client| client.node.clone()).collect();
    }
    let sessions_per_placement = if workload.probe.is_some() { 2 } else { 1 };
    std::iter::repeat_with(|| placement.place())
        .flat_map(|routers| routers.into_iter().take(sessions_per_placement))
        .take(workload.clients as usize)
        .map(|router| router.client(router.preferred_node()).node.clone())
        .collect()
}

/// Returns the node index for the reader of a session's probes. With enough sessions, readers are spread
/// evenly over all nodes other than the writer's.
fn reader_node_index(session: usize, nodes: usize) -> usize {
    session + 1 + (session / nodes) % (nodes - 1).max(1)
}

/// Chooses the nodes for the requests of one session.
#[derive(Debug)]
pub(super) struct Router {
    pool: Arc<NodePool>,
    routing: SessionRouting,
    /// The node that the session tries first, modulo the number of nodes.
    preferred: usize,
    /// The node beside which the client sits.
    home: usize,
    rng: StdRng,
    /// The nodes on which the current request has failed.
    tried: Vec<usize>,
}

impl Router {
    /// Creates a router that prefers the node at index `preferred`, modulo the number of nodes. `seed`
    /// determines the choices of [`SessionRouting::Random`].
    fn new(pool: Arc<NodePool>, routing: SessionRouting, preferred: usize, seed: u64) -> Self {
        let home = preferred % pool.clients.len();
        Self { pool, routing, preferred, home, rng: StdRng::seed_from_u64(seed), tried: Vec::new() }
    }

    /// Creates a router that sends every request to one node.
    pub(super) fn pinned(client: NodeClient) -> Self {
        Self::new(NodePool::new(vec![client], None), SessionRouting::Pinned, 0, 0)
    }

    /// Creates the router of another session of the same client, which prefers the same node unless it roams.
    pub(super) fn fork(&mut self) -> Self {
        let forked = Self::new(self.pool.clone(), self.routing, self.preferred, self.rng.random());
        self.preferred += usize::from(self.routing == SessionRouting::Roaming);
        Self { home: self.home, ..forked }
    }

    pub(super) fn client(&self, node: usize) -> &NodeClient {
        &self.pool.clients[node]
    }

    /// Waits for as long as a request takes from the client's home to `node`.
    pub(super) async fn send_request(&self, node: usize) {
        self.cross_link(self.home, node).await;
    }

    /// Waits for as long as a response takes from `node` to the client's home.
    pub(super) async fn receive_response(&self, node: usize) {
        self.cross_link(node, self.home).await;
    }

    async fn cross_link(&self, from: usize, to: usize) {
        if let Some(network) = self.pool.network.as_ref().filter(|_| from != to) {
            network.cross_link(&self.client(from).node, &self.client(to).node).await;
        }
    }

    fn preferred_node(&self) -> usize {
        self.preferred % self.pool.clients.len()
    }

    /// Returns the node for a new request. If all nodes are unreachable, that is the preferred node.
    pub(super) fn route(&mut self, key: &str) -> usize {
        self.tried.clear();
        let node = self.choose_reachable(key).unwrap_or_else(|| self.preferred_node());
        self.preferred += usize::from(self.routing == SessionRouting::Roaming);
        node
    }

    /// Records that `node` did not respond, and returns the node to try next. Returns `None` if the session
    /// does not fail over, or if no node is left.
    pub(super) fn fail_over(&mut self, node: usize, key: &str) -> Option<usize> {
        if matches!(self.routing, SessionRouting::Pinned | SessionRouting::Roaming | SessionRouting::Nearest)
        {
            return None;
        }
        self.pool.mark_unreachable(node);
        self.tried.push(node);
        self.choose_reachable(key)
    }

    /// Chooses a reachable node. Routing by key turns to other nodes only if no replica is left.
    fn choose_reachable(&mut self, key: &str) -> Option<usize> {
        let is_usable = |node: &usize| !self.tried.contains(node) && self.pool.is_reachable(*node);
        let count = self.pool.clients.len();
        let mut nodes = (self.preferred..).take(count).map(|node| node % count).filter(is_usable);
        let mut replicas = self.pool.replicas(key).into_iter().filter(is_usable);
        let chosen = match self.routing {
            SessionRouting::Random => Vec::from_iter(&mut nodes).choose(&mut self.rng).copied(),
            SessionRouting::RandomReplica => Vec::from_iter(replicas).choose(&mut self.rng).copied(),
            _ => replicas.next(),
        };
        chosen.or_else(|| nodes.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_readers_cover_all_other_nodes() {
        let pairs = (0..6).map(|session| (session % 3, reader_node_index(session, 3) % 3));
        assert_eq!(pairs.collect::<Vec<_>>(), [(0, 1), (1, 2), (2, 0), (0, 2), (1, 0), (2, 1)]);
    }
}
