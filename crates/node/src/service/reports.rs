//! Asks many members for a report at once, and goes on without those that do not respond.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_membership::NodeId;
use futures_util::future::{OptionFuture, join, join_all};
use tokio::time::timeout;

use super::NodeService;
use crate::cluster::RpcError;
use crate::cluster::view::ClusterView;

/// The timeout for a report that an operator has asked for. The peer may be overloaded, or behind a slow link.
pub(super) const OPERATOR_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl NodeService {
    /// Returns the report of each of `nodes` that responds within `limit`. `own` is the report of this node, and `fetch` asks a peer.
    pub(super) async fn collect_reports<T, F: Future<Output = Result<T, RpcError>>>(
        &self,
        nodes: Vec<NodeId>,
        limit: Duration,
        own: impl Future<Output = T>,
        fetch: impl Fn(NodeId) -> F,
    ) -> BTreeMap<NodeId, T> {
        let me = self.peers.me;
        let own = OptionFuture::from(nodes.contains(&me).then_some(async move { (me, own.await) }));
        let requests = Vec::from_iter(nodes.into_iter().filter(|&node| node != me).map(|node| {
            let response = timeout(limit, fetch(node));
            async move { Some((node, response.await.ok()?.ok()?)) }
        }));
        let (own, others) = join(own, join_all(requests)).await;
        others.into_iter().chain([own]).flatten().collect()
    }

    /// Returns this node, and the current members that it can reach.
    pub(super) fn reachable_members(&self, view: &ClusterView) -> Vec<NodeId> {
        let can_respond = |&node: &NodeId| node != self.peers.me && view.is_reachable(node);
        view.configuration.current_members().filter(can_respond).chain([self.peers.me]).collect()
    }
}
