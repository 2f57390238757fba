//! Tracks the peers that reject writes because their disks are full. A peer is recorded only when it reports
//! a full disk, and is then polled every second.

use std::collections::BTreeMap;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberInfo;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::view::KnownMember;
use super::{Cluster, PEER_TIMEOUT, RpcError};

/// The peers that reject writes, each with its reason.
#[derive(Debug, Default)]
pub(super) struct FullPeers(Mutex<BTreeMap<NodeId, String>>);

impl Cluster {
    /// Returns the reason why `node` rejects writes, or `None` if it is not known to reject them.
    pub(crate) fn write_rejection_reason(&self, node: NodeId) -> Option<String> {
        if node == self.me {
            return self.store.admit().err().map(|error| error.to_string());
        }
        self.full_peers.0.lock().get(&node).cloned()
    }

    pub(crate) fn accepts_writes(&self, node: NodeId) -> bool {
        if node == self.me {
            self.store.admit().is_ok()
        } else {
            !self.full_peers.0.lock().contains_key(&node)
        }
    }

    /// Records that a peer rejected a write. Writes skip the peer until it accepts them again.
    pub(crate) fn record_full_peer(&self, node: NodeId, reason: &str) {
        if self.full_peers.0.lock().insert(node, reason.to_owned()).is_none() {
            tracing::warn!(member = %self.view().name(node), %reason, "a member takes no writes");
        }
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
                tracing::info!(member = %self.view().name(node), "a member is given writes again");
            }
        }
    }

    /// Returns the member list as shown to clients, sorted by name.
    pub(crate) fn member_infos(&self) -> Vec<MemberInfo> {
        let view = self.view();
        let info = |(node, known): (NodeId, &KnownMember)| MemberInfo {
            refuses_writes: self.write_rejection_reason(node),
            ..known.info.clone()
        };
        let mut infos: Vec<_> = view.listed().map(info).collect();
        infos.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        infos
    }
}
