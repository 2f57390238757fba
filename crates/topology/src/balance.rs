//! The balanced assignment that a rebalance moves to: assigns the replicas of each partition to members.
//!
//! The goals, in order of priority: replicas are spread over zones, load is proportional to weight, little
//! data moves, and a partition is placed on the members whose tokens follow it on the ring.
//!
//! The assignment is computed in three passes. A member's *load* is its number of replicas.
//!
//! 1. Current replicas stay in place where the zones allow it.
//! 2. Each replica that is still missing goes to the next member clockwise that has less than its share
//!    (Mirrokni, Thorup and Zadimoghaddam, "Consistent Hashing with Bounded Loads", 2018).
//! 3. Single replicas move from more loaded to less loaded members for as long as that lowers the sum of
//!    load² / weight. That sum is minimal when load is proportional to weight.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use crate::{ClusterConfiguration, ReplicationClass};
use chinwag_membership::{Name, NodeId, PartitionId, Ring};

/// The number of members in each zone.
type ZoneSizes<'a> = BTreeMap<&'a Option<Name>, usize>;

/// Counts the members of each zone, given the zone of each member.
pub(crate) fn zone_sizes<'a>(zones: impl Iterator<Item = &'a Option<Name>>) -> ZoneSizes<'a> {
    let mut sizes = ZoneSizes::new();
    zones.for_each(|zone| *sizes.entry(zone).or_default() += 1);
    sizes
}

/// Returns the number of replicas that a partition has in every zone with that many members, and the number of zones
/// in which the partition has one more.
pub(crate) fn replicas_per_zone(sizes: &ZoneSizes<'_>, n: usize) -> (usize, usize) {
    let count = n.min(sizes.values().sum());
    let placed = |each: usize| sizes.values().map(|&size| each.min(size)).sum::<usize>();
    let per_zone = (0..=count).rfind(|&each| placed(each) <= count).unwrap_or(0);
    (per_zone, count - placed(per_zone))
}

/// Reorders few of the replica `lists`, so that no member is first in over 4/3 of its share of them. The first
/// replica coordinates the requests of clients that know the ring.
pub(crate) fn spread_first_replicas(lists: &mut [Vec<NodeId>]) {
    let Some(n) = lists.first().map(Vec::len).filter(|&n| n > 1) else { return };
    // For each member, the number of lists that contain it, and the number that it leads.
    let mut counts = BTreeMap::<NodeId, (usize, usize)>::new();
    for (position, &member) in lists.iter().flat_map(|list| list.iter().enumerate()) {
        let (load, led) = counts.entry(member).or_default();
        *load += 1;
        *led += usize::from(position == 0);
    }
    let mut excess = BTreeMap::from_iter(counts.into_iter().map(|(member, (load, led))| {
        (member, led.cast_signed() - load.div_ceil(n).max(4 * load / (3 * n)).cast_signed())
    }));
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for list in lists.iter_mut() {
            let best = (1..list.len()).min_by_key(|&position| excess[&list[position]]).unwrap_or(0);
            if excess[&list[0]] > (excess[&list[best]] + 1).max(0) {
                excess.entry(list[0]).and_modify(|excess| *excess -= 1);
                excess.entry(list[best]).and_modify(|excess| *excess += 1);
                list[..=best].rotate_right(1);
                has_changed = true;
            }
        }
    }
}

/// Returns the target replicas of each partition of `class`. `current_replicas` lists the current replicas of each
/// partition. A member in `avoided` gets a further partition only if no other member can take it.
pub(crate) fn balance(
    configuration: &ClusterConfiguration,
    class: ReplicationClass,
    current_replicas: &[&[NodeId]],
    avoided: &BTreeSet<NodeId>,
) -> Vec<Vec<NodeId>> {
    let ring = configuration.ring();
    let n = configuration.replication_factor(class).get();
    let mut balancer = Balancer::new(configuration, &ring, n, current_replicas, avoided);
    for (partition, current_replicas) in current_replicas.iter().enumerate() {
        let mut holders = Vec::from_iter(current_replicas.iter().filter_map(|&id| balancer.index_of(id)));
        // If the replication factor was lowered, the least loaded replicas stay.
        if holders.len() > balancer.replica_count {
            holders.sort_by(|&a, &b| balancer.compare_marginal_cost((a, 1), (b, 1)));
        }
        for member in holders {
            if balancer.zones_allow(partition, None, member) {
                balancer.assign(partition, member);
            }
        }
    }
    for partition in 0..current_replicas.len() {
        while let Some(member) = balancer.pick_for_vacancy(partition) {
            balancer.assign(partition, member);
        }
    }
    while balancer.equalize_loads() {}
    (0..current_replicas.len()).map(|partition| balancer.preference_list(partition)).collect()
}

/// An active member. The balancer refers to members by their index in its list.
struct MemberLoad {
    id: NodeId,
    zone: usize,
    weight: usize,
    is_avoided: bool,
    partitions: BTreeSet<usize>,
}

struct Balancer<'a> {
    ring: &'a Ring,
    current_replicas: &'a [&'a [NodeId]],
    /// Sorted by id.
    members: Vec<MemberLoad>,
    owners: Vec<Vec<usize>>,
    /// The number of replicas per partition: N, or the number of members if that is smaller.
    replica_count: usize,
    /// The number of replicas that each partition has in every zone. If a zone has fewer members than this
    /// number, each of its members holds one replica of the partition.
    per_zone: usize,
    /// The number of zones that hold one replica more than `per_zone`.
    zones_with_extra: usize,
    total_weight: usize,
}

impl<'a> Balancer<'a> {
    fn new(
        configuration: &ClusterConfiguration,
        ring: &'a Ring,
        n: u8,
        current_replicas: &'a [&'a [NodeId]],
        avoided: &BTreeSet<NodeId>,
    ) -> Self {
        let zones = zone_sizes(configuration.active_members().map(|(_, member)| &member.zone));
        let members = Vec::from_iter(configuration.active_members().map(|(id, member)| MemberLoad {
            id,
            zone: zones.keys().take_while(|&&zone| *zone != member.zone).count(),
            weight: member.weight.get().into(),
            is_avoided: avoided.contains(&id),
            partitions: BTreeSet::new(),
        }));
        let replica_count = members.len().min(n.into());
        let (per_zone, zones_with_extra) = replicas_per_zone(&zones, replica_count);
        let total_weight = members.iter().map(|it| it.weight).sum();
        Self {
            ring,
            current_replicas,
            members,
            owners: vec![Vec::new(); current_replicas.len()],
            replica_count,
            per_zone,
            zones_with_extra,
            total_weight,
        }
    }

    fn index_of(&self, id: NodeId) -> Option<usize> {
        self.members.binary_search_by_key(&id, |it| it.id).ok()
    }

    fn assign(&mut self, partition: usize, member: usize) {
        self.owners[partition].push(member);
        self.members[member].partitions.insert(partition);
    }

    /// Returns true if the limits on replicas per zone allow `member` to become a replica of `partition`: in
    /// addition to the current ones, or as a replacement for `in_place_of`.
    fn zones_allow(&self, partition: usize, in_place_of: Option<usize>, member: usize) -> bool {
        let staying = self.owners[partition].iter().copied().filter(|&owner| Some(owner) != in_place_of);
        let zones = staying.chain([member]).map(|it| self.members[it].zone);
        // For each replica, the number of earlier replicas in the same zone.
        let mut before = zones
            .clone()
            .enumerate()
            .map(|(at, zone)| zones.clone().take(at).filter(|&it| it == zone).count());
        !self.owners[partition].contains(&member)
            && before.clone().filter(|&it| it == self.per_zone).count() <= self.zones_with_extra
            && before.all(|it| it <= self.per_zone)
    }

    fn clockwise(&self, partition: usize) -> &[NodeId] {
        u16::try_from(partition).map_or(&[], |it| self.ring.preference_list(PartitionId(it)))
    }

    /// Returns the number of members that precede `member`, clockwise from the partition.
    fn rank(&self, partition: usize, member: usize) -> usize {
        self.clockwise(partition).iter().take_while(|&&id| id != self.members[member].id).count()
    }

    fn pick_for_vacancy(&self, partition: usize) -> Option<usize> {
        if self.owners[partition].len() == self.replica_count {
            return None;
        }
        let share =
            |member: &MemberLoad| self.owners.len() * self.replica_count * member.weight / self.total_weight;
        let is_under_share = |&member: &usize| {
            !self.members[member].is_avoided
                && self.members[member].partitions.len() < share(&self.members[member])
        };
        let fits = |&member: &usize| self.zones_allow(partition, None, member);
        let near = self.clockwise(partition).iter().filter_map(|&id| self.index_of(id));
        let least_loaded = || {
            near.clone()
                .chain(0..self.members.len())
                .filter(fits)
                .min_by(|&a, &b| self.compare_as_receivers(a, b))
        };
        near.clone().filter(is_under_share).find(fits).or_else(least_loaded)
    }

    /// Orders two members so that the one that should get a further replica comes first.
    fn compare_as_receivers(&self, a: usize, b: usize) -> Ordering {
        let by_avoidance = self.members[a].is_avoided.cmp(&self.members[b].is_avoided);
        by_avoidance.then_with(|| self.compare_marginal_cost((a, 1), (b, 1)))
    }

    /// Compares the marginal costs of two members. A member's marginal cost is the amount that its last
    /// replica adds to load² / weight, which is (2 × load − 1) / weight.
    ///
    /// Each argument is a member and a number of replicas to add to its load first. With 0, the cost is what
    /// the member saves by giving up a replica. With 1, it is what the member incurs by taking one more.
    fn compare_marginal_cost(&self, a: (usize, usize), b: (usize, usize)) -> Ordering {
        let cost = |(member, more): (usize, usize), other: usize| {
            (2 * (self.members[member].partitions.len() + more)).saturating_sub(1)
                * self.members[other].weight
        };
        cost(a, b.0).cmp(&cost(b, a.0))
    }

    /// Repeatedly moves a replica to the least loaded member from the most loaded member that can give one.
    /// Returns true if any replica moved.
    fn equalize_loads(&mut self) -> bool {
        let mut offers: BTreeMap<(usize, usize), Vec<usize>> = BTreeMap::new();
        let mut receivers: BTreeSet<usize> =
            (0..self.members.len()).filter(|&it| !self.members[it].is_avoided).collect();
        let mut has_moved = false;
        while let Some(receiver) = receivers.iter().copied().min_by(|&a, &b| self.compare_as_receivers(a, b))
        {
            let can_give = |&member: &usize| {
                self.compare_marginal_cost((member, 0), (receiver, 1)).is_gt()
                    && offers.get(&(member, receiver)).is_none_or(|left| !left.is_empty())
            };
            let donors = (0..self.members.len()).filter(can_give);
            let Some(donor) = donors.max_by(|&a, &b| self.compare_marginal_cost((a, 0), (b, 0))) else {
                receivers.remove(&receiver);
                continue;
            };
            let offer =
                offers.entry((donor, receiver)).or_insert_with(|| self.transfer_candidates(donor, receiver));
            let can_move = |&partition: &usize| {
                self.owners[partition].contains(&donor) && self.zones_allow(partition, Some(donor), receiver)
            };
            if let Some(partition) = std::iter::from_fn(|| offer.pop()).find(can_move) {
                self.owners[partition].retain(|&owner| owner != donor);
                self.members[donor].partitions.remove(&partition);
                self.assign(partition, receiver);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Returns the partitions of `donor`, sorted so that the best one to move to `receiver` comes last. The
    /// criteria, in order of priority:
    ///
    /// 1. `receiver` already stores the partition's data.
    /// 2. `donor` was assigned the partition, but does not store its data yet.
    /// 3. `receiver` follows the partition closely on the ring, and `donor` does not.
    fn transfer_candidates(&self, donor: usize, receiver: usize) -> Vec<usize> {
        let mut partitions: Vec<usize> = self.members[donor].partitions.iter().copied().collect();
        partitions.sort_by_cached_key(|&partition| {
            let holds = |member: usize| self.current_replicas[partition].contains(&self.members[member].id);
            (
                holds(receiver),
                !holds(donor),
                Reverse(self.rank(partition, receiver)),
                self.rank(partition, donor),
            )
        });
        partitions
    }

    fn preference_list(&self, partition: usize) -> Vec<NodeId> {
        let owners = self.owners[partition].iter().map(|&it| self.members[it].id);
        let clockwise = self.clockwise(partition);
        let near = clockwise.iter().copied().filter(|id| owners.clone().any(|it| it == *id));
        near.chain(owners.clone().filter(|it| !clockwise.contains(it))).collect()
    }
}
