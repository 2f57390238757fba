//! Collects the [most costly keys](crate::coordinator::hot_keys) from all members.

use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::wire::ErrorResponse;
use tokio::time::Instant;

use super::NodeService;
use super::reports::OPERATOR_REPORT_TIMEOUT;
use crate::buckets::bucket_id;
use crate::coordinator::names;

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
        let own = async { self.own_hot_keys(bucket.as_deref()) };
        let fetch = |node| self.peers.hot_keys(node, bucket.clone());
        let reporting = self.reachable_members(&view);
        let reports = self.collect_reports(reporting, OPERATOR_REPORT_TIMEOUT, own, fetch).await;
        let missing = view.configuration.current_members().filter(|node| !reports.contains_key(node));
        let mut report = HotKeyReport { missing_nodes: names(&view, missing), ..HotKeyReport::default() };
        reports.into_values().for_each(|other| report.merge(other));
        Ok(report)
    }
}
