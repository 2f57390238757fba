//! Keeps this node apart from the nodes of other clusters that have the same secret.
//!
//! The handshake usually shows whether two nodes belong to the same cluster (see [`PeerCluster`]). If it does not,
//! the nodes compare their configurations before they exchange member lists. A node that belongs to no cluster
//! adopts one before it receives that cluster's member list, and so never passes a list from one cluster to another.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{Name, NodeId};
use chinwag_protocol::PeerCluster;
use chinwag_topology::{ClusterConfiguration, ConfigurationId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

use super::Topology;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::cluster::{CallKind, PEER_TIMEOUT, RpcError};
use crate::transport::endpoint::Endpoint;

/// A node of another cluster is identified at most this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// A node of another cluster is forgotten if neither side has contacted the other for this long.
const FORGET_AFTER: Duration = Duration::from_secs(45);

/// The nodes of other clusters that this node has met.
#[derive(Debug, Default)]
pub(super) struct OtherClusters {
    nodes: Mutex<BTreeMap<SocketAddr, ForeignNode>>,
    /// The clusters about which a warning was logged.
    logged: Mutex<BTreeSet<u64>>,
}

/// A node of another cluster. `Display` formats the warning for the operator.
#[derive(Debug, Clone)]
pub(crate) struct ForeignNode {
    name: Name,
    pub(crate) address: SocketAddr,
    cluster: u64,
    seen_at: Instant,
}

impl fmt::Display for ForeignNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, address, cluster, .. } = self;
        write!(
            f,
            "node {name} at {address} belongs to another cluster ({cluster:016x}) that has the same secret. Check \
             the seed nodes and the reuse of addresses, and give each cluster its own secret"
        )
    }
}

impl Topology {
    fn cluster_id(&self) -> Option<u64> {
        self.peers.view().configuration.id().cluster_id()
    }

    /// Makes all future handshakes compare the clusters, if this node belongs to one.
    pub(crate) fn name_cluster_in_handshakes(&self) {
        let cluster @ Some(_) = self.cluster_id() else { return };
        if let Err(error) =
            Endpoint::renew_all(&self.endpoints, &self.context, |sources| sources.cluster = cluster)
        {
            tracing::error!(%error, hint = error.hint(), "failed to renew the certificates");
        }
    }

    /// Returns the nodes of other clusters with which this node has been in contact recently.
    pub(crate) fn foreign_nodes(&self) -> Vec<ForeignNode> {
        let mut nodes = self.other_clusters.nodes.lock();
        nodes.retain(|_, node| node.seen_at.elapsed() < FORGET_AFTER);
        nodes.values().cloned().collect()
    }

    /// Returns true if a node of another cluster has taken over the addresses of the member that gossiped at `gossip`.
    pub(in crate::cluster) fn is_foreign_gossip(&self, gossip: SocketAddr) -> bool {
        self.other_clusters.nodes.lock().keys().any(|&address| {
            self.peers.connections.cluster_at(address) == PeerCluster::Other
                && self
                    .peers
                    .view()
                    .members
                    .values()
                    .any(|member| (member.record.address, member.record.gossip) == (address, gossip))
        })
    }

    /// Fails unless this node may start an exchange of member lists with the node at `address`.
    pub(in crate::cluster) async fn check_gossip_peer(&self, address: SocketAddr) -> Result<(), RpcError> {
        let own = self.peers.view().configuration.id().clone();
        let Some(unjoined) = self.identify(address, own).await? else { return Ok(()) };
        // A member that has lost its disk needs this node's help. A new node must ask its own seeds.
        let view = self.peers.view();
        let is_seed = self.peers.other_seeds().contains(&Some(address));
        let is_known = view.address(unjoined) == Some(address)
            || is_seed && view.configuration.is_current_member(unjoined);
        if is_known
            && let Some((_, report)) = self.sync_configuration_at(CallKind::Introduction, address).await
            && report.configuration_id.cluster_id() == self.cluster_id()
        {
            return Ok(());
        }
        Err(RpcError::NotSent(format!("the node at {address} has not joined this cluster")))
    }

    /// Identifies the node at `address` in the background if `theirs`, its configuration, belongs to another cluster.
    pub(crate) fn notice_other_cluster(self: &Arc<Self>, address: SocketAddr, theirs: &ConfigurationId) {
        if self.cluster_id().zip(theirs.cluster_id()).is_some_and(|(own, theirs)| own != theirs) {
            let this = self.clone();
            let task = async move {
                // A request that named this node's cluster would make the other node ask back.
                let identified = timeout(PEER_TIMEOUT, this.identify(address, ConfigurationId::default()));
                this.context.run_until_cancelled(identified).await;
            };
            self.context.tasks.spawn(task.in_current_span());
        }
    }

    /// Determines the cluster of the node at `address`, and records the result in the connection, which then rejects
    /// all requests to another cluster. Returns the node's id if only this node belongs to a cluster.
    async fn identify(
        &self,
        address: SocketAddr,
        version: ConfigurationId,
    ) -> Result<Option<NodeId>, RpcError> {
        let connections = &self.peers.connections;
        connections.open(address, CallKind::Identification).await?;
        let is_recent = self
            .other_clusters
            .nodes
            .lock()
            .get(&address)
            .is_some_and(|node| node.seen_at.elapsed() < REFRESH_INTERVAL);
        match connections.cluster_at(address) {
            PeerCluster::Own => return Ok(None),
            PeerCluster::Other if is_recent => return Ok(None),
            PeerCluster::Other | PeerCluster::Unknown => {}
        }
        let request = PeerRequest::SyncConfiguration { version, configuration: None };
        let (node, report, theirs) =
            match self.peers.call_as(CallKind::Identification, address, &request).await? {
                PeerResponse::ConfigurationSynced { member, report, configuration } => {
                    (member, *report, configuration)
                }
                other => return Err(RpcError::from_response(other)),
            };
        let theirs = theirs.filter(|theirs| theirs.id().cluster_id().is_some());
        if let Some(theirs) = &theirs {
            self.learn(theirs).map_err(|error| RpcError::NotSent(error.to_string()))?;
        }
        match (self.cluster_id(), theirs) {
            (None, _) => {}
            (own, _) if own == report.configuration_id.cluster_id() => {
                connections.set_cluster_at(address, PeerCluster::Own)
            }
            (_, None) => return Ok(Some(node)),
            (_, Some(theirs)) => {
                connections.set_cluster_at(address, PeerCluster::Other);
                self.record_foreign(address, node, &theirs);
            }
        }
        Ok(None)
    }

    /// Records a node whose configuration is `theirs`.
    fn record_foreign(&self, address: SocketAddr, node: NodeId, theirs: &ClusterConfiguration) {
        let Some((cluster, member)) = theirs.id().cluster_id().zip(theirs.members().get(&node)) else {
            return;
        };
        let foreign = ForeignNode { name: member.name.clone(), address, cluster, seen_at: Instant::now() };
        if self.other_clusters.logged.lock().insert(cluster) {
            tracing::warn!("{foreign}");
        }
        self.other_clusters.nodes.lock().insert(address, foreign);
    }
}
