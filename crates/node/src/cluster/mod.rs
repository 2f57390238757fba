//! The other members: what this one believes of them, what became of them, and every request it makes of them. Refuses to
//! know what keys hold.
//!
//! Reading order: `view` is what is believed, kept by `gossip` (who is alive) and `topology` (who owns
//! what); `rpc` are the requests, in the words of `wire`; `full_disks` and
//! `time_sync` are what members tell each other of their disks and clocks; `changes` is the log for whoever watches.

mod changes;
mod full_disks;
pub(crate) mod gossip;
mod rpc;
pub(crate) mod time_sync;
pub(crate) mod topology;
pub(crate) mod view;
pub(crate) mod wire;

pub(crate) use rpc::{PEER_TIMEOUT, ResponseHandler, RootComparison, RpcError};

use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_merkle::TreeId;
use chinwag_storage::Store;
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
use topology::{TopologyState, VoterState};
use view::ClusterView;

/// This member among the others.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) me: NodeId,
    /// What became of the members.
    pub(crate) changes: MembershipChanges,
    /// A member came back: hints for it may be delivered.
    pub(crate) peer_returned: Notify,
    /// The view is another: there may be partitions to fill or to hand over.
    pub(crate) view_changed: Notify,
    /// This member is none any more, and nothing depends on it.
    pub(crate) decommissioned: CancellationToken,
    /// Requests made of other members; exchanges count as none.
    pub(crate) rpcs_sent: Counter,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    /// Its own disk may be full, too, and what it knows of the others is noted there.
    store: Arc<Store>,
    connections: ConnectionPool,
    gossip: mpsc::Sender<GossipInput>,
    view: Mutex<Arc<ClusterView>>,
    topology: TopologyState,
    /// Connections that other members have opened to this one.
    inbound_connections: Counter,
    /// Other members whose disks are full.
    full_peers: FullPeers,
    /// Where members have connected from that may know the time.
    inbound_peers: InboundPeers,
    /// Where others are to be met, as far as this member has been told; `None` for a name without an address.
    seeds: Mutex<Vec<Option<SocketAddr>>>,
}

impl Cluster {
    /// A member that believes `view` and tells its membership machine what it hears through `gossip`.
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

    /// The view as it is now; it does not change under the caller.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.lock().clone()
    }

    /// Makes the next view from the present one, and wakes those that go by it.
    fn update_view(&self, next: impl FnOnce(&ClusterView) -> ClusterView) -> Arc<ClusterView> {
        let mut view = self.view.lock();
        *view = Arc::new(next(&view));
        self.view_changed.notify_one();
        self.topology.wake();
        view.clone()
    }

    /// The seeds so far but this member's own address.
    fn other_seeds(&self) -> Vec<Option<SocketAddr>> {
        let own = self.view().address(self.me);
        self.seeds.lock().iter().copied().filter(|seed| *seed != own).collect()
    }

    /// Whether this member has tried in vain for a while to connect to another. It goes on trying.
    pub(crate) fn is_connection_failing(&self, view: &ClusterView, node: NodeId) -> bool {
        node != self.me && view.address(node).is_some_and(|address| self.connections.is_failing(address))
    }

    /// Where to ask a member for its vote. Whether it can be connected to is known sooner than whether gossip takes it for alive.
    pub(crate) fn voting_address(&self, view: &ClusterView, node: NodeId) -> Option<SocketAddr> {
        view.address(node)
            .filter(|_| view.configuration.is_current_member(node) && !self.is_connection_failing(view, node))
    }

    /// The owners of `group` that can be reached, those first that are likely to answer.
    pub(crate) fn primaries_by_responsiveness(&self, view: &ClusterView, group: TreeId) -> Vec<NodeId> {
        let mut primaries = view.reachable_primaries(group);
        primaries.sort_by_key(|&it| self.is_connection_failing(view, it));
        primaries
    }
}
