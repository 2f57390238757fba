//! This node's view of the cluster and its communication with peers. This module does not interpret the
//! contents of keys.
//!
//! Start reading at `view`, the snapshot from which preference lists are computed. `gossip` updates the
//! view's liveness information and `topology` its ring ownership. `rpc` sends the requests that `wire`
//! defines. `full_disks` tracks peers that reject writes, `time_sync` compares clocks, and `changes` logs
//! membership changes for watchers.

mod changes;
mod features;
mod full_disks;
pub(crate) mod gossip;
mod rpc;
pub(crate) mod time_sync;
pub(crate) mod topology;
pub(crate) mod view;
pub(crate) mod wire;

pub(crate) use features::Feature;
pub(crate) use rpc::{PEER_TIMEOUT, ResponseHandler, RootComparison, RpcError};
pub(crate) use topology::NotServingError;

use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::Store;
use chinwag_topology::VoterState;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::context::NodeContext;
use crate::counters::Counter;
use crate::transport::data::ConnectionPool;
use changes::MembershipChanges;
use full_disks::FullPeers;
use gossip::GossipInput;
use time_sync::InboundPeers;
use topology::TopologyState;
use view::ClusterView;

/// The cluster as seen by this node, and the means to send requests to its peers.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) me: NodeId,
    /// The log of membership changes.
    pub(crate) changes: MembershipChanges,
    /// Notified when a peer comes back, so that its hints can be delivered.
    pub(crate) peer_returned: Notify,
    /// Notified when the view changes, because there may be partitions to stream in or hand off.
    pub(crate) view_changed: Notify,
    /// Cancelled once this node has left or was removed, and holds no more data.
    pub(crate) decommissioned: CancellationToken,
    /// The number of RPCs sent to peers, excluding anti-entropy exchanges.
    pub(crate) rpcs_sent: Counter,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    /// The local store, which reports whether this node's disk is full and persists the cluster metadata.
    store: Arc<Store>,
    connections: ConnectionPool,
    gossip: mpsc::Sender<GossipInput>,
    view: Mutex<Arc<ClusterView>>,
    topology: TopologyState,
    /// The number of connections that peers have opened to this node.
    inbound_connections: Counter,
    /// The peers whose disks are full.
    full_peers: FullPeers,
    /// The addresses of peers that connected recently and may know cluster time.
    inbound_peers: InboundPeers,
    /// The seed addresses known so far. `None` stands for a host name that has not been resolved.
    seeds: Mutex<Vec<Option<SocketAddr>>>,
}

impl Cluster {
    /// Creates the cluster state with the initial `view`. `gossip` sends inputs to the membership state
    /// machine.
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        store: Arc<Store>,
        connections: ConnectionPool,
        gossip: mpsc::Sender<GossipInput>,
        view: ClusterView,
        voter_state: VoterState,
    ) -> Self {
        let seeds =
            config.more_seeds.then_some(None).into_iter().chain(config.seeds.iter().copied().map(Some));
        Self {
            me: config.name.id(),
            seeds: Mutex::new(seeds.collect()),
            changes: MembershipChanges::new(context.with_rng(|rng| rng.random())),
            topology: TopologyState::new(voter_state, config.name.id(), &store),
            view_changed: Notify::new(),
            decommissioned: CancellationToken::new(),
            inbound_connections: Counter::default(),
            peer_returned: Notify::new(),
            rpcs_sent: Counter::default(),
            config,
            context,
            store,
            connections,
            gossip,
            view: Mutex::new(Arc::new(view)),
            full_peers: FullPeers::default(),
            inbound_peers: InboundPeers::default(),
        }
    }

    /// Returns an immutable snapshot of the current view.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.lock().clone()
    }

    /// Replaces the view with the result of `next`, and wakes the tasks that depend on the view.
    fn update_view(&self, next: impl FnOnce(&ClusterView) -> ClusterView) -> Arc<ClusterView> {
        let mut view = self.view.lock();
        *view = Arc::new(next(&view));
        self.view_changed.notify_one();
        self.topology.wake();
        view.clone()
    }

    /// Returns the known seeds, except this node's own address.
    fn other_seeds(&self) -> Vec<Option<SocketAddr>> {
        let own = self.view().address(self.me);
        self.seeds.lock().iter().copied().filter(|seed| *seed != own).collect()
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

    /// Returns the reachable primaries of `group`, with those most likely to respond first.
    pub(crate) fn primaries_by_responsiveness(&self, view: &ClusterView, group: ReplicaGroup) -> Vec<NodeId> {
        let mut primaries = view.reachable_primaries(group);
        primaries.sort_by_key(|&it| self.is_connection_failing(view, it));
        primaries
    }
}
