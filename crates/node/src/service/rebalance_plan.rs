//! The plan that an operator sees for a change of the members or of a replication factor: the data to move, and the
//! consequences for the consistency levels.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::{Name, NodeId};
use chinwag_protocol::admin::{MemberMove, RebalancePlan, ZoneReplicas};
use chinwag_topology::{ClusterConfiguration, NodeReports, ReplicationClass};

use crate::cluster::levels::in_zone;
use crate::cluster::wire::StorageUsage;

/// Describes the change from `before` to `next`, given the `usage` of the nodes.
pub(super) fn plan(
    before: &ClusterConfiguration,
    next: &ClusterConfiguration,
    usage: impl Iterator<Item = StorageUsage>,
) -> RebalancePlan {
    let mut plan = RebalancePlan {
        epoch: next.id().epoch(),
        moves: plan_moves(next, usage),
        ..RebalancePlan::default()
    };
    for class in next.used_classes() {
        let [old_n, n] = [before, next].map(|it| it.replication_factor(class).get());
        if n != old_n {
            plan.buckets = bucket_names(next, class);
            plan.warnings.extend(level_warnings(old_n, n));
        }
        if next.uses_zones() {
            describe_zones(before, next, class, &mut plan);
        }
    }
    plan
}

/// Describes the members without which some partitions of `configuration` cannot move, and the remedy. The `reports`
/// were made under the configuration `reported`. The remedy includes a removal only for a member that `may_be_lost`.
pub(super) fn stalled_moves(
    configuration: &ClusterConfiguration,
    reported: &ClusterConfiguration,
    reports: &NodeReports,
    may_be_lost: impl Fn(NodeId) -> bool,
) -> impl Iterator<Item = String> {
    configuration.stalled_partitions(reports).into_iter().map(move |(id, partitions)| {
        let name = &configuration.members()[&id].name;
        let problem = if reports.contains_key(&id) {
            "rejects writes; if handing off its other partitions does not free enough space, enlarge its disk or \
             replace the node"
        } else if !may_be_lost(id) {
            "is not responding, but appears to be running; the warnings of `chinwag cluster status` name the cause"
        } else if reported.partitions_at_risk(std::slice::from_ref(name), reports).is_empty() {
            &format!(
                "is not responding; start the node or, if it is permanently lost, run `chinwag cluster remove {name}`"
            )
        } else {
            "is not responding; start the node"
        };
        format!("{} partitions wait for {name}, which {problem}", partitions.len())
    })
}

/// Returns the sorted names of the buckets of `class`.
pub(super) fn bucket_names(configuration: &ClusterConfiguration, class: ReplicationClass) -> Vec<String> {
    let buckets = configuration.buckets().iter().filter(|it| it.class(configuration.parameters()) == class);
    Vec::from_iter(BTreeSet::from_iter(buckets.map(|bucket| bucket.name.clone())))
}

/// Describes what the levels without zones mean once the replication factor has changed from `old_n` to `n`.
fn level_warnings(old_n: u8, n: u8) -> Vec<String> {
    let [old_majority, majority] = [old_n, n].map(|n| n / 2 + 1);
    let mut warnings = vec![format!(
        "`quorum` and registers will need {majority} of {n} replicas instead of {old_majority} of {old_n}"
    )];
    if n > old_n {
        let sums = if n == old_n + 1 { n.to_string() } else { format!("{} to {n}", old_n + 1) };
        warnings.push(format!(
            "numeric levels with R + W = {sums}, such as R = {} and W = {old_majority}, stop overlapping; \
             use `quorum`, or R + W > {n}",
            old_n + 1 - old_majority
        ));
    } else {
        warnings.push(format!(
            "requests with R or W above {n} will be rejected, and \
             numeric levels need R + W > {old_n} to overlap until the rebalance has ended"
        ));
    }
    if old_n == 1 {
        warnings.push(
            "a partition needs its first new replica for a quorum; if that node fails, \
             remove it and return to --n 1"
                .to_owned(),
        );
    }
    warnings
}

/// Adds the replicas that `class` has in each zone to `plan`, with warnings about the levels that would suffer.
fn describe_zones(
    before: &ClusterConfiguration,
    next: &ClusterConfiguration,
    class: ReplicationClass,
    plan: &mut RebalancePlan,
) {
    let [old_n, n] = [before, next].map(|it| it.replication_factor(class).get());
    let [old_zones, zones] = [before, next]
        .map(|it| BTreeSet::from_iter(it.active_members().map(|(_, member)| member.zone.as_ref())));
    let mut essential = Vec::new();
    for &zone in old_zones.union(&zones) {
        let [old_counts, counts] = [before, next].map(|configuration| {
            let in_zone =
                |target: &[_]| target.iter().filter(|&&id| configuration.zone_of(id) == zone).count();
            Vec::from_iter(
                configuration.placements_of(class).map(|(_, placement)| in_zone(placement.target())),
            )
        });
        let [before, after] = [&old_counts, &counts]
            .map(|it| [it.iter().min(), it.iter().max()].map(|it| it.copied().unwrap_or(0)));
        let lacking = counts.iter().filter(|&&count| count == 0).count();
        let place = in_zone(zone);
        if !zones.contains(&zone) {
            plan.warnings.push(format!("with N = {n}, no replica will remain {place}"));
        } else if lacking > 0 && counts != old_counts {
            plan.warnings.push(format!(
                "with N = {n}, `local_one` and `local_quorum` will fail {place} \
                 for {lacking} of {} partitions",
                counts.len()
            ));
        } else if after[0] < before[0] {
            plan.warnings.push(format!(
                "with N = {n}, `local_quorum` and `each_quorum` will depend on \
                 {} instead of {} replicas {place}",
                after[0], before[0]
            ));
        }
        if 2 * after[1] >= usize::from(n) {
            essential.push((place, 2 * before[1] < usize::from(old_n)));
        }
        plan.zones.push(ZoneReplicas { zone: zone.map(ToString::to_string), n, before, after });
    }
    if zones.len() > 1 && essential.iter().any(|&(_, is_new)| is_new) {
        let places = Vec::from_iter(essential.into_iter().map(|(place, _)| place)).join(" and ");
        plan.warnings
            .push(format!("with N = {n}, strict `quorum` and registers will need replicas {places}"));
    }
}

/// Returns the partitions that each member gains and loses under `next`. A replica group's size is taken from
/// its largest replica.
fn plan_moves(next: &ClusterConfiguration, usage: impl Iterator<Item = StorageUsage>) -> Vec<MemberMove> {
    let mut largest = BTreeMap::new();
    for StorageUsage { keys, bytes_per_key, .. } in usage {
        for (group, keys) in keys {
            let size = largest.entry(group).or_insert((0, 0));
            *size = (keys, keys.saturating_mul(bytes_per_key)).max(*size);
        }
    }
    let mut moves: BTreeMap<&Name, MemberMove> = BTreeMap::new();
    // A partition has one replica group for each replication class, but counts once.
    let mut gained = BTreeSet::new();
    let mut lost = BTreeSet::new();
    for (group, placement) in next.placements() {
        let (keys, bytes) = largest.get(&group).copied().unwrap_or_default();
        let involved =
            BTreeSet::from_iter(placement.write_replicas().chain(placement.target().iter().copied()));
        for (id, member) in involved.into_iter().filter_map(|id| next.members().get_key_value(&id)) {
            if !placement.target().contains(id) {
                moves.entry(&member.name).or_default().partitions_out +=
                    u64::from(lost.insert((id, group.partition)));
            } else if !placement.read_replicas().contains(id) {
                let entry = moves.entry(&member.name).or_default();
                entry.partitions_in += u64::from(gained.insert((id, group.partition)));
                entry.keys = entry.keys.saturating_add(keys);
                entry.bytes = entry.bytes.saturating_add(bytes);
            }
        }
    }
    moves.into_iter().map(|(name, entry)| MemberMove { member: name.to_string(), ..entry }).collect()
}
