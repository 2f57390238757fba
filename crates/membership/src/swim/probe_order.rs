//! The selection of probe and gossip targets. Probing round-robin in random order bounds the detection time
//! (SWIM §4.3; Das, Gupta and Motivala, 2002).

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::identity::NodeId;

/// The number of random draws per requested member before `pick` gives up.
const DRAWS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ProbeOrder {
    order: Vec<NodeId>,
    cursor: usize,
}

impl ProbeOrder {
    /// Returns a probe order with the given members, shuffled.
    pub(super) fn new(rng: &mut StdRng, mut order: Vec<NodeId>) -> Self {
        order.shuffle(rng);
        Self { order, cursor: 0 }
    }

    /// Adds a member at a random position, so that new members are not probed in order of arrival. This takes
    /// linear time, so call it only when a member becomes live.
    pub(super) fn insert(&mut self, rng: &mut StdRng, id: NodeId) {
        if !self.order.contains(&id) {
            self.order.push(id);
            let last = self.order.len() - 1;
            self.order.swap(rng.random_range(0..=last), last);
        }
    }

    /// Returns the next member that satisfies `is_eligible`. After each full pass, members that do not
    /// satisfy `should_keep` are dropped and the rest are shuffled.
    pub(super) fn next(
        &mut self,
        rng: &mut StdRng,
        is_eligible: impl Fn(NodeId) -> bool,
        should_keep: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        // The rest of this pass and one more pass cover every member.
        for _ in 0..2 {
            while let Some(&id) = self.order.get(self.cursor) {
                self.cursor += 1;
                if is_eligible(id) {
                    return Some(id);
                }
            }
            self.cursor = 0;
            self.order.retain(|id| should_keep(*id));
            self.order.shuffle(rng);
        }
        None
    }

    /// Returns up to `count` distinct random members that satisfy `is_eligible`.
    pub(super) fn pick(
        &self,
        rng: &mut StdRng,
        count: usize,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let mut picked = Vec::with_capacity(count);
        if self.order.is_empty() {
            return picked;
        }
        for _ in 0..count * DRAWS_MAX {
            let id = self.order[rng.random_range(0..self.order.len())];
            if !picked.contains(&id) && is_eligible(id) {
                picked.push(id);
                if picked.len() == count {
                    break;
                }
            }
        }
        picked
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn each_pass_visits_every_eligible_member_once() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut probe_order = ProbeOrder::default();
        assert_eq!(probe_order.next(&mut rng, |_| true, |_| true), None);
        (0..10).for_each(|id| probe_order.insert(&mut rng, NodeId(id)));
        probe_order.insert(&mut rng, NodeId(3));
        for _ in 0..5 {
            let visited: BTreeSet<_> =
                (0..9).filter_map(|_| probe_order.next(&mut rng, |id| id.0 != 7, |_| true)).collect();
            assert_eq!(visited.len(), 9);
        }
        assert_eq!(probe_order.next(&mut rng, |_| false, |id| id.0 < 5), None);
        assert_eq!(probe_order.order.len(), 5);
    }

    #[test]
    fn pick_returns_distinct_members() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut probe_order = ProbeOrder::default();
        (0..4).for_each(|id| probe_order.insert(&mut rng, NodeId(id)));
        let picked: BTreeSet<_> = probe_order.pick(&mut rng, 3, |id| id.0 != 2).into_iter().collect();
        assert_eq!(picked, BTreeSet::from([NodeId(0), NodeId(1), NodeId(3)]));
    }
}
