//! Checks that one order of a register's overlapping writes can explain all reads.
//!
//! A read that must reflect a write, and returns an overlapping write, is correct only if the store ordered the
//! returned write last. A guarantee holds if these constraints and the real-time order form no cycle. Real time is
//! an interval order, so a shortest cycle has at most one real-time edge.

use std::collections::{BTreeMap, BTreeSet};

/// The order of two writes that a read requires. Operations are given as history indexes.
#[derive(Debug, Clone, Copy)]
pub(super) struct OrderConstraint {
    pub(super) read: u32,
    /// The write that the read must reflect.
    pub(super) earlier: u32,
    pub(super) earlier_sent_ns: u64,
    /// The write that the read returned.
    pub(super) later: u32,
    /// The time by which `later` had certainly taken effect.
    pub(super) later_completed_ns: u64,
}

/// The constraints that one guarantee has placed on one key.
#[derive(Debug, Default)]
pub(super) struct AssumedOrder {
    /// The constraints, by their earlier and their later write.
    constraints: BTreeMap<(u32, u32), OrderConstraint>,
    /// For a write, the latest send time of a write that must precede it, and a read that requires that order.
    preceded_until_ns: BTreeMap<u32, (u64, u32)>,
    is_refuted: bool,
}

impl AssumedOrder {
    /// Adds a constraint. If that constraint is the first that no order can satisfy, returns an earlier read that it
    /// contradicts. Later contradictions are not reported, because the first may have caused them.
    pub(super) fn require(&mut self, new: OrderConstraint) -> Option<u32> {
        if self.is_refuted || self.constraints.insert((new.earlier, new.later), new).is_some() {
            return None;
        }
        let inherited = self.preceded_until_ns.get(&new.earlier).copied().unwrap_or_default();
        let (sent_ns, cause) = inherited.max((new.earlier_sent_ns, new.read));
        let mut visited = BTreeSet::new();
        let mut pending = vec![new];
        while let Some(OrderConstraint { read, later, later_completed_ns, .. }) = pending.pop() {
            if later == new.earlier || later_completed_ns < sent_ns {
                self.is_refuted = true;
                return Some(if read == new.read { cause } else { read });
            }
            if visited.insert(later) {
                let preceded = self.preceded_until_ns.entry(later).or_default();
                *preceded = (sent_ns, new.read).max(*preceded);
                pending.extend(self.constraints.range((later, 0)..=(later, u32::MAX)).map(|(_, next)| next));
            }
        }
        None
    }
}
