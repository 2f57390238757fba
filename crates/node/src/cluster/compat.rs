//! Finds the releases of peers, and keeps a node of an earlier release out of a cluster that has a later version.

use std::net::SocketAddr;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_protocol::{PeerCluster, protocol_level};
use chinwag_topology::ClusterVersion;

use super::Peers;
use super::view::ClusterView;

impl Peers {
    /// Fails if the peer that has opened `connection` is too old for this node's cluster.
    ///
    /// The check passes if this node has no decided configuration, because it may have lost its data directory and
    /// may have to adopt the peer's cluster. The check also passes for a peer of another cluster, which this node
    /// must identify.
    pub(crate) fn check_inbound_level(&self, connection: &quinn::Connection) -> Result<(), ErrorResponse> {
        let configuration = &self.view().configuration;
        let version = configuration.version();
        if protocol_level(connection) >= Some(version.protocol_level())
            || configuration.id().cluster_id().is_none()
            || PeerCluster::of(connection) == PeerCluster::Other
        {
            return Ok(());
        }
        // The message includes the remedy, because the peer logs no hint.
        Err(ErrorResponse::invalid(format!(
            "the cluster has version {version}; upgrade this node to release {version}"
        )))
    }

    /// Returns the newest cluster version that the node at `address` supported when this node last connected to it.
    pub(super) fn supported_version_at(&self, address: SocketAddr) -> Option<ClusterVersion> {
        self.connections.level(address).map(ClusterVersion::supported_at)
    }

    /// Returns true if `node` did not support the version of `view` when this node last connected to it.
    pub(crate) fn is_too_old(&self, view: &ClusterView, node: NodeId) -> bool {
        let supported = view.address(node).and_then(|address| self.supported_version_at(address));
        supported.is_some_and(|supported| supported < view.configuration.version())
    }
}
