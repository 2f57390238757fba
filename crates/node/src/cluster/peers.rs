//! This node's peers: the current view of the cluster, and the connections to the other nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::socket::canonical;
use chinwag_topology::ClusterVersion;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, mpsc};

use super::changes::MembershipChanges;
use super::full_disks::FullPeers;
use super::gossip::GossipInput;
use super::links::Links;
use super::responsiveness::ResponseTimes;
use super::view::ClusterView;
use crate::config::Config;
use crate::context::NodeContext;
use crate::counters::Counter;
use crate::transport::data::ConnectionPool;

/// The cluster as seen by this node, and the means to send requests to its peers.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) me: NodeId,
    /// The newest cluster version that this node supports.
    pub(crate) supported_version: ClusterVersion,
    /// The log of membership changes.
    pub(crate) changes: MembershipChanges,
    /// Notified when a peer comes back, so that its hints can be delivered.
    pub(crate) peer_returned: Notify,
    /// Notified when the view changes, because there may be partitions to stream in or hand off.
    pub(crate) view_changed: Notify,
    /// The number of RPCs sent to peers, excluding anti-entropy exchanges.
    pub(crate) rpcs_sent: Counter,
    /// The number of RPCs received from peers, excluding anti-entropy exchanges.
    pub(crate) rpcs_received: Counter,
    /// The number of connections that peers have opened to this node.
    pub(crate) inbound_connections: Counter,
    pub(super) context: Arc<NodeContext>,
    pub(super) connections: ConnectionPool,
    pub(super) gossip: mpsc::Sender<GossipInput>,
    view: Mutex<Arc<ClusterView>>,
    /// The peers whose disks are full.
    pub(super) full_peers: FullPeers,
    pub(super) links: Links,
    pub(super) response_times: ResponseTimes,
    /// The seed addresses known so far. `None` stands for a host name that has not been resolved.
    seeds: Mutex<Vec<Option<SocketAddr>>>,
    /// The seeds at which this node has reached itself, for example through address translation.
    own_seeds: Mutex<BTreeSet<SocketAddr>>,
}

impl Peers {
    /// Creates the peer state with the initial `view`. `gossip` sends inputs to the membership state machine.
    pub(crate) fn new(
        config: &Config,
        supported_version: ClusterVersion,
        context: Arc<NodeContext>,
        connections: ConnectionPool,
        gossip: mpsc::Sender<GossipInput>,
        view: ClusterView,
    ) -> Self {
        let seeds =
            config.more_seeds.then_some(None).into_iter().chain(config.seeds.iter().copied().map(Some));
        connections.live_peers.set(view.live_addresses());
        Self {
            me: config.name.id(),
            supported_version,
            seeds: Mutex::new(seeds.collect()),
            own_seeds: Mutex::default(),
            changes: MembershipChanges::new(context.with_rng(|rng| rng.random())),
            view_changed: Notify::new(),
            inbound_connections: Counter::default(),
            peer_returned: Notify::new(),
            rpcs_sent: Counter::default(),
            rpcs_received: Counter::default(),
            context,
            connections,
            gossip,
            view: Mutex::new(Arc::new(view)),
            full_peers: FullPeers::default(),
            links: Links::default(),
            response_times: ResponseTimes::default(),
        }
    }

    /// Returns an immutable snapshot of the current view.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.lock().clone()
    }

    /// Replaces the view with the result of `next`, and notifies `view_changed`. Other modules use
    /// `Topology::update_view`, which also wakes the topology's tasks.
    pub(super) fn update_view(&self, next: impl FnOnce(&ClusterView) -> ClusterView) -> Arc<ClusterView> {
        let mut view = self.view.lock();
        *view = Arc::new(next(&view));
        self.connections.live_peers.set(view.live_addresses());
        self.view_changed.notify_one();
        view.clone()
    }

    /// Replaces the seed list. `None` stands for a host name that has not been resolved.
    pub(crate) fn set_seeds(&self, seeds: Vec<Option<SocketAddr>>) {
        self.own_seeds.lock().retain(|&seed| seeds.contains(&Some(seed)));
        *self.seeds.lock() = seeds;
    }

    /// Records that this node has responded to its own request at `seed`.
    pub(super) fn record_own_seed(&self, seed: SocketAddr) {
        self.own_seeds.lock().insert(seed);
    }

    /// Returns the known seeds, except those that are this node.
    pub(super) fn other_seeds(&self) -> Vec<Option<SocketAddr>> {
        let advertised = self.view().address(self.me);
        let mut seeds = self.seeds.lock().clone();
        seeds.retain(|seed| *seed != advertised);
        let own_seeds = self.own_seeds.lock();
        let is_other = |seed: &Option<SocketAddr>| seed.is_none_or(|seed| !own_seeds.contains(&seed));
        // A sole seed may be the load balancer of an existing cluster, which has chosen this node by chance.
        if seeds.iter().any(is_other) {
            seeds.retain(is_other);
        }
        seeds
    }

    /// Returns true if attempts to connect to `node` have been failing for a while. The attempts continue.
    pub(crate) fn is_connection_failing(&self, view: &ClusterView, node: NodeId) -> bool {
        node != self.me && view.address(node).is_some_and(|address| self.connections.is_failing(address))
    }

    /// Returns the address at which to request `node`'s vote, or `None` if it is not a current member or
    /// connections to it are failing. Connection state is used because it reacts sooner than the failure
    /// detector.
    pub(crate) fn voting_address(&self, view: &ClusterView, node: NodeId) -> Option<SocketAddr> {
        view.address(node)
            .filter(|_| view.configuration.is_current_member(node) && !self.is_connection_failing(view, node))
    }

    /// Returns a value that orders nodes by how soon they are expected to respond: this node, then the others
    /// by their round-trip times, and last those that seem to be down. A peer without a connection comes before
    /// the connected ones, so that a request measures its round-trip time.
    pub(crate) fn distance(&self, view: &ClusterView, node: NodeId) -> impl Ord + use<> {
        (node != self.me).then(|| {
            (self.is_connection_failing(view, node), view.is_suspect(node), self.round_trip(view, node))
        })
    }

    /// Returns the estimated round-trip time to a peer, or `None` if no connection to it is open.
    pub(crate) fn round_trip(&self, view: &ClusterView, node: NodeId) -> Option<Duration> {
        self.connections.round_trip(view.address(node)?)
    }

    /// Returns true if the process at the other end of `connection` has the name of another running process.
    pub(crate) fn is_refused(&self, connection: &quinn::Connection) -> bool {
        self.connections.live_peers.is_refused(canonical(connection.remote_address()))
    }
}
