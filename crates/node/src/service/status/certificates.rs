//! Checks the certificates from the operator's authority, which a node cannot renew itself.
//!
//! Open connections outlast a certificate, so a cluster with expired certificates appears to be healthy. The check
//! therefore makes a new handshake with each peer.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::tls::{DialError, HandshakeMismatch};
use chinwag_topology::NodeReports;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::NodeService;
use crate::cluster::view::ClusterView;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The results of the check, as messages for the operator.
#[derive(Default)]
pub(super) struct CertificateProblems {
    /// One message for each member that is not known to accept new connections.
    pub(super) of_peers: Vec<String>,
    /// A message if one of this node's certificates has expired. That certificate may be an unused authority.
    pub(super) own: Option<String>,
}

impl NodeService {
    /// Returns the members at whose addresses a handshake was rejected recently, with the causes.
    pub(in crate::service) fn handshake_mismatches(
        &self,
        view: &ClusterView,
    ) -> BTreeMap<NodeId, HandshakeMismatch> {
        let mismatch = |node| Some((node, self.listeners.endpoints[0].mismatches.at(view.address(node)?)?));
        view.configuration.current_members().filter_map(mismatch).collect()
    }

    /// Checks the certificates of this node, and of the members in `reports`.
    pub(super) async fn check_certificates(
        &self,
        view: &ClusterView,
        reports: &NodeReports,
    ) -> CertificateProblems {
        let Some(tls) = self.listeners.endpoints[0].sources().node_tls else {
            return CertificateProblems::default();
        };
        let own = (tls.certificates.expiry() < Duration::from_millis(self.context.wall_ms())).then(|| {
            format!(
                "a certificate in --tls-cert or --tls-ca of {} has expired according to the node's clock, so the node may not start again",
                view.name(self.peers.me)
            )
        });
        let peers = view
            .configuration
            .current_members()
            .filter(|node| *node != self.peers.me && reports.contains_key(node));
        let checks = join_all(peers.map(|peer| self.handshake_problem(view, peer)));
        CertificateProblems { of_peers: checks.await.into_iter().flatten().collect(), own }
    }

    async fn handshake_problem(&self, view: &ClusterView, peer: NodeId) -> Option<String> {
        let name = view.name(peer);
        match timeout(HANDSHAKE_TIMEOUT, self.listeners.endpoints[0].dial(view.address(peer)?)).await {
            Ok(Ok(connection)) => {
                connection.close(0u32.into(), b"done");
                None
            }
            Ok(Err(DialError::Rejected(_, mismatch))) => {
                Some(format!("new connections to {name} fail: {mismatch}"))
            }
            Ok(Err(error)) => Some(format!("new connections to {name} fail: {error}")),
            Err(_elapsed) => {
                Some(format!("the certificate of {name} was not checked, because the handshake timed out"))
            }
        }
    }
}
