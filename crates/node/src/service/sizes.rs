//! Reports the size of this node's data, and collects the sizes of the buckets and the free disk space from all members.

use std::collections::BTreeMap;

use chinwag_membership::NodeId;
use chinwag_protocol::sizes::{BucketSize, ClusterSizes, NodeDisk};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::DataSize;

use super::NodeService;
use super::reports::OPERATOR_REPORT_TIMEOUT;
use crate::buckets::{Bucket, bucket_id};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{NodeSizes, StorageUsage};

impl NodeService {
    pub(super) fn own_sizes(&self) -> NodeSizes {
        NodeSizes { stored: self.store.sizes(), free_bytes: self.store.statistics().engine.free_bytes }
    }

    /// Returns this node's key counts and mean key size, without its registers.
    pub(super) fn storage_usage(&self) -> StorageUsage {
        let (view, stored) = (self.peers.view(), self.store.sizes());
        let buckets = view.configuration.buckets().iter().filter(|bucket| !bucket.kind.has_registers());
        let sizes = buckets.filter_map(|bucket| stored.buckets.get(&bucket_id(bucket)));
        let bytes: u64 = sizes.map(|size| size.bytes).sum();
        let groups = self.store.groups_with_data().into_iter();
        let keys = Vec::from_iter(groups.map(|group| (group, self.store.keys_in(group))));
        StorageUsage {
            // These keys include the deleted ones, unlike those of the buckets' sizes.
            bytes_per_key: bytes / keys.iter().map(|(_, count)| count).sum::<u64>().max(1),
            keys,
            received_keys_per_minute: self.repair.counters.transfer.keys_per_minute(),
        }
    }

    pub(super) async fn sizes(&self) -> Result<ClusterSizes, ErrorResponse> {
        let view = &*self.peers.view();
        view.check_has_cluster()?;
        let (reporting, own) = (self.reachable_members(view), async { self.own_sizes() });
        let mut reports = self
            .collect_reports(reporting, OPERATOR_REPORT_TIMEOUT, own, |node| self.peers.sizes(node))
            .await;
        reports.retain(|&node, _| view.configuration.is_current_member(node));
        let mut members = Vec::from_iter(view.configuration.current_members());
        members.sort_by_key(|&member| view.name(member));
        let mut sizes = ClusterSizes::default();
        for member in members {
            let name = view.name(member);
            match reports.get(&member) {
                Some(&NodeSizes { free_bytes, ref stored }) => {
                    sizes.nodes.push(NodeDisk { name, free_bytes, is_recounting: stored.is_estimate });
                }
                None => sizes.missing_nodes.push(name),
            }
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
