//! The progress of the nodes that are receiving partitions, estimated from the key counts of all replicas.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::NodeId;
use chinwag_protocol::admin::IncomingTransfer;
use chinwag_topology::{NodeReports, ReplicaGroup};

use crate::cluster::view::ClusterView;
use crate::cluster::wire::StorageUsage;

/// Returns the progress of each node that has fewer keys in one of its incoming or planned partitions than another node
/// has, or that needs a replica which is not in `usages`.
pub(super) fn estimate(
    view: &ClusterView,
    reports: &NodeReports,
    usages: &BTreeMap<NodeId, StorageUsage>,
) -> BTreeMap<NodeId, IncomingTransfer> {
    let mut most_keys = BTreeMap::<ReplicaGroup, u64>::new();
    for &(group, keys) in usages.values().flat_map(|usage| &usage.keys) {
        most_keys.entry(group).and_modify(|most| *most = keys.max(*most)).or_insert(keys);
    }
    let transfer = |(&node, usage): (&NodeId, &StorageUsage)| {
        let own_keys = BTreeMap::from_iter(usage.keys.iter().copied());
        // A complete replica that only synchronizes again lacks at most the writes in flight.
        let incoming = reports.get(&node)?.incoming.iter();
        let filling = incoming.filter(|(_, was_complete)| !**was_complete).map(|(group, _)| group);
        let missing = filling
            .clone()
            .filter_map(|group| most_keys.get(group)?.checked_sub(*own_keys.get(group).unwrap_or(&0)));
        let planned = view
            .configuration
            .placements()
            .filter(|(_, it)| it.target().contains(&node) && !it.contains(node));
        let planned = planned.filter_map(|(group, _)| most_keys.get(&group).copied());
        let keys_remaining = missing.chain(planned).fold(0, u64::saturating_add);
        let sources: BTreeSet<NodeId> = filling.flat_map(|&group| view.primaries(group)).collect();
        let silent = sources.into_iter().filter(|source| !usages.contains_key(source));
        let mut waiting_for = Vec::from_iter(silent.map(|source| view.name(source)));
        waiting_for.sort_unstable();
        let keys_per_minute = usage.received_keys_per_minute;
        let is_advancing = keys_per_minute > 0 && waiting_for.is_empty();
        let transfer = IncomingTransfer {
            keys_stored: own_keys.into_values().fold(0, u64::saturating_add),
            keys_remaining,
            keys_per_minute,
            seconds_remaining: is_advancing
                .then(|| keys_remaining.saturating_mul(60).div_ceil(keys_per_minute)),
            waiting_for,
        };
        (keys_remaining > 0 || !transfer.waiting_for.is_empty()).then_some((node, transfer))
    };
    usages.iter().filter_map(transfer).collect()
}
