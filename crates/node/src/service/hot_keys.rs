//! Collects the [most costly keys](crate::coordinator::hot_keys) from all members.

use std::time::Duration;

use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::Capability;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::NodeService;
use crate::buckets::bucket_id;

/// The timeout for a peer's report. The peer may be overloaded.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl NodeService {
    /// Returns the most costly keys that this node has coordinated in `bucket`, or in all buckets.
    pub(super) fn own_hot_keys(&self, bucket: Option<&str>) -> HotKeyReport {
        let view = self.peers.view();
        self.coordinator.hot_keys.lock().report(Instant::now(), |id, key| {
            let found = view.configuration.buckets().iter().find(|it| bucket_id(it) == id)?;
            bucket.is_none_or(|name| name == found.name).then(|| (found.name.clone(), self.client_key(key)))
        })
    }

    /// Like [`own_hot_keys`](Self::own_hot_keys), for the whole cluster.
    pub(super) async fn hot_keys(&self, bucket: Option<String>) -> Result<HotKeyReport, ErrorResponse> {
        let view = self.peers.view();
        if bucket.is_some() {
            view.buckets()?.bucket(bucket.as_deref())?;
        }
        let is_supported = view.configuration.version().supports(Capability::HotKeys);
        let report_of = async |node| {
            let fetch = timeout(REPORT_TIMEOUT, self.peers.hot_keys(node, bucket.clone()));
            let report = if is_supported && view.is_reachable(node) {
                fetch.await.ok().and_then(Result::ok)
            } else {
                None
            };
            report.unwrap_or_else(|| HotKeyReport {
                missing_nodes: vec![view.name(node)],
                ..HotKeyReport::default()
            })
        };
        let peers =
            Vec::from_iter(view.configuration.current_members().filter(|&node| node != self.peers.me));
        let mut report = self.own_hot_keys(bucket.as_deref());
        join_all(peers.into_iter().map(report_of)).await.into_iter().for_each(|other| report.merge(other));
        Ok(report)
    }
}
