//! Tracks the peers that reject writes because their disks are full. A peer is recorded only when it reports
//! a full disk, and is then polled every second.

use std::collections::BTreeMap;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{PEER_TIMEOUT, Peers, RpcError};

/// The peers that reject writes, each with its reason.
#[derive(Debug, Default)]
pub(super) struct FullPeers(Mutex<BTreeMap<NodeId, ErrorResponse>>);

impl Peers {
    /// Returns true if `peer` has reported a full disk, and does not accept writes again yet.
    pub(crate) fn is_full(&self, peer: NodeId) -> bool {
        self.full_peers.0.lock().contains_key(&peer)
    }

    /// Returns the reason why `peer` rejects writes, or `None` if it is not known to reject them.
    pub(crate) fn write_rejection_reason(&self, peer: NodeId) -> Option<ErrorResponse> {
        self.full_peers.0.lock().get(&peer).cloned()
    }

    /// Records that a peer rejected a write. Writes skip the peer until it accepts them again.
    pub(crate) fn record_full_peer(&self, node: NodeId, reason: &ErrorResponse) {
        if self.full_peers.0.lock().insert(node, reason.clone()).is_none() {
            tracing::warn!(
                member = %self.view().name(node),
                %reason,
                hint = reason.hint,
                "peer is rejecting writes"
            );
        }
    }

    /// Asks `peer` whether its disk rejects writes. A peer that is only busy does not count.
    pub(super) async fn rejects_writes(&self, peer: NodeId) -> bool {
        let response = self.check_writable(peer).await;
        matches!(response, Err(RpcError::NoSpace(error)) if error.code != ErrorCode::Overloaded)
    }

    /// Asks each full peer whether it accepts writes again. A peer that does not respond is dropped from the
    /// list, because reachability is tracked by the view.
    pub(crate) async fn poll_full_peers(&self) {
        let peers: Vec<NodeId> = self.full_peers.0.lock().keys().copied().collect();
        for node in peers {
            let response = timeout(PEER_TIMEOUT, self.check_writable(node)).await;
            if let Ok(Err(RpcError::NoSpace(reason))) = response {
                self.record_full_peer(node, &reason);
            } else {
                self.full_peers.0.lock().remove(&node);
                tracing::info!(member = %self.view().name(node), "resuming writes to peer");
            }
        }
    }
}
