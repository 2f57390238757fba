//! Who is to own each partition. In this order of importance: replicas are spread over zones, loads are in proportion to
//! weights, little moves, and a partition is with those whose tokens follow it.
//!
//! Owners stay where they may. A vacancy goes to the next member clockwise that has less than its share: consistent hashing
//! with bounded loads (Mirrokni, Thorup, Zadimoghaddam, 2018). Then single replicas go from fuller members to emptier ones
//! for as long as that lowers the sum of load² / weight, which is least where loads are in proportion.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use super::ClusterConfiguration;
use crate::{NodeId, PartitionId, Ring};

/// The owners of each partition with `n` replicas, given those that hold it now.
pub(super) fn balance(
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

/// An active member. They are known by their places in a list.
struct MemberLoad {
    id: NodeId,
    zone: usize,
    weight: usize,
    partitions: BTreeSet<usize>,
}

struct Balancer<'a> {
    ring: &'a Ring,
    current_replicas: &'a [&'a [NodeId]],
    /// In order of their ids.
    members: Vec<MemberLoad>,
    owners: Vec<Vec<usize>>,
    /// Owners of each partition: N, or all members.
    replica_count: usize,
    /// Every zone has so many replicas of each partition, or all its members have one.
    per_zone: usize,
    /// So many zones have one more.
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
        let (mut zones, mut members) = (Vec::new(), Vec::new());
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
        let (zones_with_extra, total_weight) =
            (replica_count - placed(per_zone), members.iter().map(|it| it.weight).sum());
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

    /// Whether zones allow `member` as one more owner, or as one in the place of another.
    fn zones_allow(&self, partition: usize, in_place_of: Option<usize>, member: usize) -> bool {
        let staying = self.owners[partition].iter().copied().filter(|&owner| Some(owner) != in_place_of);
        let zones = staying.chain([member]).map(|it| self.members[it].zone);
        // For each owner, how many before it are in its zone.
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

    /// How many members come before this one, clockwise from the partition.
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

    /// Compares what their last replica adds to load² / weight, for two members with so many more than they have.
    fn compare_marginal_cost(&self, a: (usize, usize), b: (usize, usize)) -> Ordering {
        let cost = |(member, more): (usize, usize), other: usize| {
            (2 * (self.members[member].partitions.len() + more)).saturating_sub(1)
                * self.members[other].weight
        };
        cost(a, b.0).cmp(&cost(b, a.0))
    }

    /// Gives to the emptiest member from the fullest that can, again and again; whether anything moved.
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

    /// The giver's partitions, the best to give last: what the taker holds already, what the giver does not hold yet, and
    /// what tokens would give to the one rather than to the other.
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
