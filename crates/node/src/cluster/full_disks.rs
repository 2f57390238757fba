//! Which members have said that they take no writes now, because their disk is full. Refuses to guess: a member is believed
//! until it says otherwise, and it is asked every second.

use std::collections::BTreeMap;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberInfo;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::view::KnownMember;
use super::{Cluster, PEER_TIMEOUT, RpcError};

/// Members that take no writes, and why.
#[derive(Debug, Default)]
pub(super) struct FullPeers(Mutex<BTreeMap<NodeId, String>>);

impl Cluster {
    /// Why the member takes no writes; `None` if it does, as far as is known.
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

    /// Takes in that a member has refused a write: until it takes them again it is passed over.
    pub(crate) fn record_full_peer(&self, node: NodeId, reason: &str) {
        if self.full_peers.0.lock().insert(node, reason.to_owned()).is_none() {
            tracing::warn!(member = %self.view().name(node), %reason, "a member takes no writes");
        }
    }

    /// Asks the members that took no writes whether they do now. One that does not answer is no longer believed: whether
    /// it can be reached at all is the view's business.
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

    /// The members as clients are told of them, in name order.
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
