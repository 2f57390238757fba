//! Makes ordinary writes survive a power loss, for an operator's command that consists of such writes.
//!
//! A write with a strict quorum is on a majority of its replicas. It is therefore synced on at least one of them once another
//! majority has synced, provided that those nodes have not restarted without it.

use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::Capability;

use super::NodeService;
use super::coverage::placements;
use super::reports::OPERATOR_REPORT_TIMEOUT;
use crate::cluster::wire::PeerResponse;

impl NodeService {
    /// Syncs all members, and checks that they have kept the strict writes to `bucket` of the last `age`.
    pub(super) async fn sync_bucket(&self, bucket: &str, age: Duration) -> Result<(), ErrorResponse> {
        let view = self.peers.view();
        let bucket = view.buckets()?.bucket(Some(bucket))?;
        if bucket.kind.has_registers() || !view.configuration.version().supports(Capability::Sync) {
            return Ok(());
        }
        let nodes = self.reachable_members(&view);
        let sync = |node| self.peers.sync(node);
        let responses = self.collect_reports(nodes, OPERATOR_REPORT_TIMEOUT, self.sync_locally(), sync).await;
        let has_kept_writes = |node: &&NodeId| match responses.get(node) {
            Some(PeerResponse::Synced(uptime)) => uptime.is_none_or(|uptime| uptime > age),
            _ => false,
        };
        // A cluster that syncs every write needs no majority in the partitions that the command has not changed.
        let is_needless = responses.values().all(|response| matches!(response, PeerResponse::Synced(None)));
        let doubtful = placements(&view, bucket).find(|(_, placement)| {
            let replicas = placement.read_replicas();
            2 * replicas.iter().filter(has_kept_writes).count() <= replicas.len()
        });
        match doubtful.filter(|_| !is_needless) {
            None => Ok(()),
            Some((group, _)) => Err(ErrorResponse::unknown(format!(
                "the changes may not survive a power loss: too many replicas of partition {} have restarted or \
                 do not respond",
                group.partition
            ))
            .with_hint("start any nodes that are down, and repeat the command")),
        }
    }

    /// Syncs this node's writes.
    pub(super) async fn sync_locally(&self) -> PeerResponse {
        let uptime = (!self.store.syncs_every_write()).then(|| self.context.cluster_time.uptime());
        match self.store.sync().await {
            Ok(()) => PeerResponse::Synced(uptime),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }
}
