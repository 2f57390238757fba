//! Who is to own each partition. In this order of importance: replicas are spread over zones, loads are in proportion to
//! weights, little moves, and a partition is with those whose tokens follow it.
//!
//! Owners stay where they may. A vacancy goes to the next member clockwise that has less than its share: consistent hashing
//! with bounded loads (Mirrokni, Thorup, Zadimoghaddam, 2018). Then single replicas go from fuller members to emptier ones
//! for as long as that lowers the sum of load² / weight, which is least where loads are in proportion.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use super::Configuration;
use crate::{NodeId, PartitionId, Ring};

/// The owners of each partition with `n` replicas, given those that hold it now.
pub(super) fn balance(
    configuration: &Configuration,
    ring: &Ring,
    n: u8,
    holders: &[&[NodeId]],
) -> Vec<Vec<NodeId>> {
    let mut plan = Plan::new(configuration, ring, n, holders);
    for (partition, holders) in holders.iter().enumerate() {
        for holder in *holders {
            if let Some(member) = plan.index(*holder).filter(|&it| plan.fits(partition, None, it)) {
                plan.give(partition, member);
            }
        }
    }
    for partition in 0..holders.len() {
        while let Some(member) = plan.for_vacancy(partition) {
            plan.give(partition, member);
        }
    }
    while plan.even_out() {}
    (0..holders.len()).map(|partition| plan.preference_list(partition)).collect()
}

/// An active member. They are known by their places in a list.
struct Machine {
    id: NodeId,
    zone: usize,
    weight: usize,
    partitions: BTreeSet<usize>,
}

struct Plan<'a> {
    ring: &'a Ring,
    holders: &'a [&'a [NodeId]],
    /// In order of their ids.
    members: Vec<Machine>,
    owners: Vec<Vec<usize>>,
    /// Owners of each partition: N, or all members.
    copies: usize,
    /// Every zone has so many replicas of each partition, or all its members have one.
    per_zone: usize,
    /// So many zones have one more.
    spare: usize,
    weights: usize,
}

impl<'a> Plan<'a> {
    fn new(configuration: &Configuration, ring: &'a Ring, n: u8, holders: &'a [&'a [NodeId]]) -> Self {
        let (mut zones, mut members) = (Vec::new(), Vec::new());
        for (id, member) in configuration.active() {
            let zone = zones.iter().position(|(name, _)| *name == &member.zone).unwrap_or_else(|| {
                zones.push((&member.zone, 0));
                zones.len() - 1
            });
            zones[zone].1 += 1;
            members.push(Machine {
                id,
                zone,
                weight: member.weight.get().into(),
                partitions: BTreeSet::new(),
            });
        }
        let copies = members.len().min(n.into());
        let placed = |each: usize| zones.iter().map(|(_, size)| each.min(*size)).sum::<usize>();
        let per_zone = (0..=copies).rfind(|&each| placed(each) <= copies).unwrap_or(0);
        let (spare, weights) = (copies - placed(per_zone), members.iter().map(|it| it.weight).sum());
        Self {
            ring,
            holders,
            members,
            owners: vec![Vec::new(); holders.len()],
            copies,
            per_zone,
            spare,
            weights,
        }
    }

    fn index(&self, id: NodeId) -> Option<usize> {
        self.members.binary_search_by_key(&id, |it| it.id).ok()
    }

    fn give(&mut self, partition: usize, member: usize) {
        self.owners[partition].push(member);
        self.members[member].partitions.insert(partition);
    }

    /// Whether zones allow `member` as one more owner, or as one in the place of another.
    fn fits(&self, partition: usize, in_place_of: Option<usize>, member: usize) -> bool {
        let staying = self.owners[partition].iter().copied().filter(|&it| Some(it) != in_place_of);
        let zones = staying.chain([member]).map(|it| self.members[it].zone);
        // For each owner, how many before it are in its zone.
        let mut before = zones
            .clone()
            .enumerate()
            .map(|(at, zone)| zones.clone().take(at).filter(|&it| it == zone).count());
        !self.owners[partition].contains(&member)
            && before.clone().filter(|&it| it == self.per_zone).count() <= self.spare
            && before.all(|it| it <= self.per_zone)
    }

    fn clockwise(&self, partition: usize) -> &[NodeId] {
        u16::try_from(partition).map_or(&[], |it| self.ring.order(PartitionId(it)))
    }

    /// How many members come before this one, clockwise from the partition.
    fn rank(&self, partition: usize, member: usize) -> usize {
        self.clockwise(partition).iter().take_while(|&&it| it != self.members[member].id).count()
    }

    fn for_vacancy(&self, partition: usize) -> Option<usize> {
        if self.owners[partition].len() == self.copies {
            return None;
        }
        let share = |it: &Machine| self.owners.len() * self.copies * it.weight / self.weights;
        let has_room = |&it: &usize| self.members[it].partitions.len() < share(&self.members[it]);
        let fits = |&it: &usize| self.fits(partition, None, it);
        let near = self.clockwise(partition).iter().filter_map(|&it| self.index(it));
        let emptiest = || {
            near.clone()
                .chain(0..self.members.len())
                .filter(fits)
                .min_by(|&a, &b| self.compare((a, 1), (b, 1)))
        };
        near.clone().filter(has_room).find(fits).or_else(emptiest)
    }

    /// Compares what their last replica adds to load² / weight, for two members with so many more than they have.
    fn compare(&self, a: (usize, usize), b: (usize, usize)) -> Ordering {
        let cost = |(member, more): (usize, usize), other: usize| {
            (2 * (self.members[member].partitions.len() + more)).saturating_sub(1)
                * self.members[other].weight
        };
        cost(a, b.0).cmp(&cost(b, a.0))
    }

    /// Gives to the emptiest member from the fullest that can, again and again; whether anything moved.
    fn even_out(&mut self) -> bool {
        let mut offers: BTreeMap<(usize, usize), Vec<usize>> = BTreeMap::new();
        let mut takers: BTreeSet<usize> = (0..self.members.len()).collect();
        let mut has_moved = false;
        while let Some(taker) = takers.iter().copied().min_by(|&a, &b| self.compare((a, 1), (b, 1))) {
            let can_give = |&it: &usize| {
                self.compare((it, 0), (taker, 1)).is_gt()
                    && offers.get(&(it, taker)).is_none_or(|left| !left.is_empty())
            };
            let givers = (0..self.members.len()).filter(can_give);
            let Some(giver) = givers.max_by(|&a, &b| self.compare((a, 0), (b, 0))) else {
                takers.remove(&taker);
                continue;
            };
            let offer = offers.entry((giver, taker)).or_insert_with(|| self.offer(giver, taker));
            let is_open = |&it: &usize| self.owners[it].contains(&giver) && self.fits(it, Some(giver), taker);
            if let Some(partition) = std::iter::from_fn(|| offer.pop()).find(is_open) {
                self.owners[partition].retain(|&it| it != giver);
                self.members[giver].partitions.remove(&partition);
                self.give(partition, taker);
                has_moved = true;
            }
        }
        has_moved
    }

    /// The giver's partitions, the best to give last: what the taker holds already, what the giver does not hold yet, and
    /// what tokens would give to the one rather than to the other.
    fn offer(&self, giver: usize, taker: usize) -> Vec<usize> {
        let mut partitions: Vec<usize> = self.members[giver].partitions.iter().copied().collect();
        partitions.sort_by_cached_key(|&it| {
            let holds = |member: usize| self.holders[it].contains(&self.members[member].id);
            (holds(taker), !holds(giver), Reverse(self.rank(it, taker)), self.rank(it, giver))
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
