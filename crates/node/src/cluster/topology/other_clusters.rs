//! Keeps this node apart from the nodes of other clusters that have the same secret.
//!
//! The handshake usually shows whether two nodes belong to the same cluster (see [`PeerCluster`]). If it does not,
//! the nodes compare their configurations before they exchange member lists. A node that has no
//! [established](ClusterConfiguration::established_cluster) cluster adopts one before it receives that cluster's
//! member list, and so never passes a list from one cluster to another.
//!
//! The other cluster is either unrelated, or one cluster has replaced the other by accident (see
//! [`survivors`](super::survivors)). A replacement reuses names, but no name is running in both clusters at once.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{Name, NodeId};
use chinwag_protocol::PeerCluster;
use chinwag_topology::{ClusterConfiguration, ConfigurationId, NodeReport};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::survivors::Survivor;
use super::{RPC_TIMEOUT, Topology};
use crate::cluster::wire::{ClusterOrigin, PeerRequest, PeerResponse};
use crate::cluster::{CallKind, PEER_TIMEOUT, RpcError};
use crate::metadata;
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
    /// Notified when this node has joined an established cluster.
    joined: Notify,
}

/// A node of another cluster. `Display` formats the warning for the operator.
#[derive(Debug, Clone)]
pub(crate) struct ForeignNode {
    pub(crate) name: Name,
    pub(crate) address: SocketAddr,
    pub(crate) report: NodeReport,
    /// Whether one of the two clusters may have replaced the other.
    pub(crate) may_be_recreated: bool,
    cluster: u64,
    seen_at: Instant,
}

impl fmt::Display for ForeignNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, address, cluster, .. } = self;
        write!(
            f,
            "node {name} at {address} belongs to another cluster ({cluster:016x}) that has the same secret. "
        )?;
        f.write_str(if self.may_be_recreated {
            "Either one of the clusters was recreated empty by accident, or the clusters are unrelated and an \
             address was reused. If they are unrelated, do not reunite them, and give each its own secret"
        } else {
            "Check the seed nodes and the reuse of addresses, and give each cluster its own secret"
        })
    }
}

/// The facts that this node has learned from a node of another cluster.
#[derive(Debug, Clone, Copy)]
struct ClusterComparison {
    /// Whether the name of either node is running in both clusters.
    has_namesake: bool,
    /// Whether the other cluster lists this node's name with another data directory.
    had_this_name: bool,
    /// Whether this cluster lists the other node's name with another data directory.
    had_that_name: bool,
    /// `Less` if the other cluster was established before this cluster.
    established: Ordering,
    /// Whether the other node has keys, or its cluster has a register bucket.
    may_have_data: bool,
}

/// The relation of another cluster to this node's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterRelation {
    /// Neither cluster has replaced the other.
    Unrelated,
    /// One cluster may have replaced the other, but this node keeps serving.
    PossibleReplacement,
    /// This cluster appears to have replaced the other, which may still have data. This node stops serving.
    Predecessor,
}

impl ClusterComparison {
    fn relation(self) -> ClusterRelation {
        if self.has_namesake || !(self.had_this_name || self.had_that_name) {
            return ClusterRelation::Unrelated;
        }
        let is_other_older = match self.established {
            Ordering::Less => true,
            Ordering::Equal => !self.had_that_name,
            Ordering::Greater => false,
        };
        if self.had_this_name && is_other_older && self.may_have_data {
            ClusterRelation::Predecessor
        } else {
            ClusterRelation::PossibleReplacement
        }
    }
}

/// Takes over the cluster's age from the voters, after this node has joined.
pub(super) async fn learn_age(topology: &Topology) {
    topology.other_clusters.joined.notified().await;
    // The addresses of the voters arrive after the configuration.
    sleep(RPC_TIMEOUT).await;
    let view = topology.peers.view();
    let voters = view.configuration.voters().filter(|&voter| voter != topology.me);
    let requests = voters.map(async |voter| {
        let address = view.address(voter)?;
        topology.peers.connections.ready(address).await.ok()?;
        let origin = timeout(PEER_TIMEOUT, topology.origin_at(address)).await.ok()?.ok()?;
        Some(origin.established_ms)
    });
    let times = join_all(requests).await.into_iter().flatten();
    topology.set_established_ms(times.fold(topology.established_ms(), u64::min));
}

impl Topology {
    fn established_cluster(&self) -> Option<u64> {
        self.peers.view().configuration.established_cluster()
    }

    /// Makes all future handshakes compare the clusters, if this node's cluster is established.
    pub(crate) fn name_cluster_in_handshakes(&self) {
        let cluster @ Some(_) = self.established_cluster() else { return };
        if let Err(error) =
            Endpoint::renew_all(&self.endpoints, &self.context, |sources| sources.cluster = cluster)
        {
            tracing::error!(%error, hint = error.hint(), "failed to renew the certificates");
        }
    }

    /// Records that this node has just learned its first configuration of an established cluster.
    pub(super) fn on_cluster_established(&self) {
        self.name_cluster_in_handshakes();
        self.set_established_ms(self.context.cluster_time.now_ms());
        self.other_clusters.joined.notify_one();
    }

    /// See [`ClusterOrigin::established_ms`].
    fn established_ms(&self) -> u64 {
        let record = self.store.metadata(metadata::ESTABLISHED).ok().flatten();
        record.and_then(|bytes| postcard::from_bytes(&bytes).ok()).unwrap_or(0)
    }

    fn set_established_ms(&self, time_ms: u64) {
        if let Err(error) = self.store.put_metadata(metadata::ESTABLISHED, &metadata::encode(&time_ms)) {
            tracing::debug!(%error, "failed to persist the age of the cluster");
        }
    }

    /// Returns the origin of this node's cluster, for a comparison with the cluster of the node `other`.
    pub(crate) async fn origin_for(&self, other: NodeId) -> ClusterOrigin {
        let namesake = self.sync_configuration(other).await;
        let has_namesake =
            namesake.is_some_and(|report| report.configuration_id.cluster_id() == self.established_cluster());
        ClusterOrigin { established_ms: self.established_ms(), has_namesake }
    }

    /// Fetches the origin of a connected node's cluster.
    async fn origin_at(&self, address: SocketAddr) -> Result<ClusterOrigin, RpcError> {
        match self
            .peers
            .call_as(CallKind::Identification, address, &PeerRequest::Origin { from: self.me })
            .await?
        {
            PeerResponse::Origin(origin) => Ok(origin),
            other => Err(RpcError::from_response(other)),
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
            && report.configuration_id.cluster_id() == self.established_cluster()
        {
            return Ok(());
        }
        Err(RpcError::NotSent(format!("the node at {address} has not joined this cluster")))
    }

    /// Identifies the node at `address` in the background if `theirs`, its configuration, belongs to another cluster.
    pub(crate) fn notice_other_cluster(self: &Arc<Self>, address: SocketAddr, theirs: &ConfigurationId) {
        if self.established_cluster().zip(theirs.cluster_id()).is_some_and(|(own, theirs)| own != theirs) {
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
    /// all requests to another cluster. Returns the node's id if only this node has an established cluster.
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
        let theirs = theirs.filter(|theirs| theirs.established_cluster().is_some());
        if let Some(theirs) = &theirs {
            self.learn(theirs).map_err(|error| RpcError::NotSent(error.to_string()))?;
        }
        match (self.established_cluster(), theirs) {
            (None, _) => {}
            (own, _) if own == report.configuration_id.cluster_id() => {
                connections.set_cluster_at(address, PeerCluster::Own)
            }
            (_, None) => return Ok(Some(node)),
            (_, Some(theirs)) => {
                connections.set_cluster_at(address, PeerCluster::Other);
                self.record_foreign(address, node, report, &theirs).await?;
            }
        }
        Ok(None)
    }

    /// Records a node whose configuration is `theirs`, and decides whether this node must stop serving because of it.
    async fn record_foreign(
        &self,
        address: SocketAddr,
        node: NodeId,
        report: NodeReport,
        theirs: &ClusterConfiguration,
    ) -> Result<(), RpcError> {
        let Some((cluster, member)) = theirs.established_cluster().zip(theirs.members().get(&node)) else {
            return Ok(());
        };
        let (own, other) = tokio::join!(biased; self.origin_for(node), self.origin_at(address));
        let other = other?;
        let relation = ClusterComparison {
            has_namesake: own.has_namesake || other.has_namesake,
            had_this_name: theirs.has_other_storage_id(self.me, self.storage_id()),
            had_that_name: self.peers.view().configuration.has_other_storage_id(node, report.storage_id),
            established: other.established_ms.cmp(&own.established_ms),
            may_have_data: report.keys > 0 || theirs.register_placements().next().is_some(),
        }
        .relation();
        let survivor = Survivor { name: member.name.to_string(), cluster, keys: report.keys };
        let foreign = ForeignNode {
            name: member.name.clone(),
            address,
            report,
            may_be_recreated: relation != ClusterRelation::Unrelated,
            cluster,
            seen_at: Instant::now(),
        };
        if self.other_clusters.logged.lock().insert(cluster) {
            tracing::warn!("{foreign}");
        }
        self.other_clusters.nodes.lock().insert(address, foreign);
        self.set_survivor(node, (relation == ClusterRelation::Predecessor).then_some(survivor));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering::{Equal, Greater, Less};

    use super::ClusterComparison;
    use super::ClusterRelation::{PossibleReplacement, Predecessor, Unrelated};

    #[test]
    fn node_stops_serving_only_for_an_older_cluster_that_had_its_name_and_may_have_data() {
        for (case, has_namesake, had_this_name, had_that_name, established, may_have_data, expected) in [
            ("this node was recreated", false, true, false, Less, true, Predecessor),
            ("both names were reused", false, true, true, Less, true, Predecessor),
            ("equal ages, and this name was reused", false, true, false, Equal, true, Predecessor),
            ("equal ages, and both names were reused", false, true, true, Equal, true, PossibleReplacement),
            ("the other cluster is newer", false, true, false, Greater, true, PossibleReplacement),
            ("the other node is empty", false, true, false, Less, false, PossibleReplacement),
            ("only the other name was reused", false, false, true, Less, true, PossibleReplacement),
            ("no name was reused", false, false, false, Less, true, Unrelated),
            ("a name is running in both clusters", true, true, true, Less, true, Unrelated),
        ] {
            let comparison =
                ClusterComparison { has_namesake, had_this_name, had_that_name, established, may_have_data };
            assert_eq!(comparison.relation(), expected, "{case}");
        }
    }
}
