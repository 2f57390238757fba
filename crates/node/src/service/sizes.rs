//! Collects the sizes of the buckets and the free disk space from all members.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::sizes::{BucketSize, ClusterSizes, NodeDisk};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::DataSize;
use chinwag_topology::Capability;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::NodeService;
use crate::buckets::{Bucket, bucket_id};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::NodeSizes;

/// The timeout for a peer's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeService {
    pub(super) fn own_sizes(&self) -> NodeSizes {
        NodeSizes { stored: self.store.sizes(), free_bytes: self.store.statistics().engine.free_bytes }
    }

    pub(super) async fn sizes(&self) -> Result<ClusterSizes, ErrorResponse> {
        let view = &*self.peers.view();
        view.check_has_cluster()?;
        let is_supported = view.configuration.version().supports(Capability::Sizes);
        let report_of = async |node| match node {
            _ if node == self.peers.me => Some(self.own_sizes()),
            _ if is_supported && view.is_reachable(node) => {
                timeout(REPORT_TIMEOUT, self.peers.sizes(node)).await.ok()?.ok()
            }
            _ => None,
        };
        let mut members = Vec::from_iter(view.configuration.current_members());
        members.sort_by_key(|&member| view.name(member));
        let mut sizes = ClusterSizes::default();
        let mut reports = BTreeMap::new();
        for (&member, report) in members.iter().zip(join_all(members.iter().copied().map(report_of)).await) {
            let name = view.name(member);
            let Some(report) = report else {
                sizes.missing_nodes.push(name);
                continue;
            };
            sizes.nodes.push(NodeDisk {
                name,
                free_bytes: report.free_bytes,
                is_recounting: report.stored.is_estimate,
            });
            reports.insert(member, report);
        }
        let replicas = replicas_by_class(view, &reports);
        let size_of = |bucket: &Bucket| {
            let replicas = replicas.get(&bucket.class(view.configuration.parameters())).copied().unwrap_or(0);
            let parts = reports.values().filter_map(|report| report.stored.buckets.get(&bucket_id(bucket)));
            let one_copy = |field: fn(&DataSize) -> u64| {
                let total: u128 = parts.clone().map(|part| u128::from(field(part))).sum();
                let scaled = total * u128::from(self.config.parameters.partitions.count()) + replicas / 2;
                scaled.checked_div(replicas).map_or(0, |mean| mean.try_into().unwrap_or(u64::MAX))
            };
            BucketSize {
                name: bucket.name.clone(),
                keys: one_copy(|it| it.keys),
                bytes: one_copy(|it| it.bytes),
            }
        };
        sizes.buckets = view.configuration.buckets().iter().map(size_of).collect();
        Ok(sizes)
    }
}

/// Counts the replicas of partitions that the nodes of `reports` own, for each class of replica groups.
fn replicas_by_class(view: &ClusterView, reports: &BTreeMap<NodeId, NodeSizes>) -> BTreeMap<u8, u128> {
    let mut counts = BTreeMap::new();
    for (group, placement) in view.configuration.placements() {
        let reported = placement.read_replicas().iter().filter(|node| reports.contains_key(node));
        *counts.entry(group.class).or_default() += reported.count() as u128;
    }
    counts
}
