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

use crate::ClusterConfiguration;
use chinwag_membership::{NodeId, PartitionId, Ring};

/// Returns the `n` target replicas of each partition. `current_replicas` lists the current replicas of each
/// partition.
pub(crate) fn balance(
    configuration: &ClusterConfiguration,
    ring: &Ring,
    n: u8,
    current_replicas: &[&[NodeId]],
) -> Vec<Vec<NodeId>> {
    let mut balancer = Balancer::new(configuration, ring, n, current_replicas);
    for (partition, current_replicas) in current_replicas.iter().enumerate() {
        for replica in *current_replicas {
            if let Some(member) = balancer
                .index_of(*replica)
                .filter(|&candidate| balancer.zones_allow(partition, None, candidate))
            {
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
    ) -> Self {
        let mut zones = Vec::new();
        let mut members = Vec::new();
        for (id, member) in configuration.active_members() {
            let zone = zones.iter().position(|(name, _)| *name == &member.zone).unwrap_or_else(|| {
                zones.push((&member.zone, 0));
                zones.len() - 1
            });
            zones[zone].1 += 1;
            members.push(MemberLoad {
                id,
                zone,
                weight: member.weight.get().into(),
                partitions: BTreeSet::new(),
            });
        }
        let replica_count = members.len().min(n.into());
        let placed = |each: usize| zones.iter().map(|(_, size)| each.min(*size)).sum::<usize>();
        let per_zone = (0..=replica_count).rfind(|&each| placed(each) <= replica_count).unwrap_or(0);
        let zones_with_extra = replica_count - placed(per_zone);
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
        let is_under_share =
            |&member: &usize| self.members[member].partitions.len() < share(&self.members[member]);
        let fits = |&member: &usize| self.zones_allow(partition, None, member);
        let near = self.clockwise(partition).iter().filter_map(|&id| self.index_of(id));
        let least_loaded = || {
            near.clone()
                .chain(0..self.members.len())
                .filter(fits)
                .min_by(|&a, &b| self.compare_marginal_cost((a, 1), (b, 1)))
        };
        near.clone().filter(is_under_share).find(fits).or_else(least_loaded)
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
        let mut receivers: BTreeSet<usize> = (0..self.members.len()).collect();
        let mut has_moved = false;
        while let Some(receiver) =
            receivers.iter().copied().min_by(|&a, &b| self.compare_marginal_cost((a, 1), (b, 1)))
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
