//! The gossip queue: at most one pending update per member, ordered by fewest transmissions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::update::Update;
use crate::identity::NodeId;

/// The queue is bounded by the number of members, because a new update replaces the previous one for the same
/// member.
#[derive(Debug, Default)]
pub(super) struct GossipQueue {
    entries: BTreeMap<NodeId, Entry>,
    /// Ordered by fewest transmissions, and then by newest.
    order: BTreeSet<(u32, Reverse<u64>, NodeId)>,
    pushed: u64,
}

#[derive(Debug)]
struct Entry {
    update: Update,
    transmissions: u32,
    sequence: u64,
}

impl Entry {
    fn key(&self) -> (u32, Reverse<u64>, NodeId) {
        (self.transmissions, Reverse(self.sequence), self.update.subject)
    }
}

impl GossipQueue {
    pub(super) fn push(&mut self, update: Update) {
        self.pushed += 1;
        let entry = Entry { update, transmissions: 0, sequence: self.pushed };
        self.order.insert(entry.key());
        if let Some(replaced) = self.entries.insert(update.subject, entry) {
            self.order.remove(&replaced.key());
        }
    }

    /// Offers updates to `try_add` until it returns false. An update is dropped after `retransmit_limit`
    /// transmissions. If `retransmit_limit` is `None`, these transmissions are not counted.
    pub(super) fn offer(&mut self, retransmit_limit: Option<u32>, mut try_add: impl FnMut(&Update) -> bool) {
        let mut added = Vec::new();
        for &(_, _, subject) in &self.order {
            let entry = self.entries.get(&subject).expect("every queued subject has an entry");
            if !try_add(&entry.update) {
                break;
            }
            added.push(subject);
        }
        let Some(retransmit_limit) = retransmit_limit else { return };
        for subject in added {
            let entry = self.entries.get_mut(&subject).expect("the subject was found above");
            self.order.remove(&entry.key());
            entry.transmissions += 1;
            if entry.transmissions < retransmit_limit {
                self.order.insert(entry.key());
            } else {
                self.entries.remove(&subject);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swim::record::{Generation, Incarnation, RecordVersion};
    use crate::swim::update::ClaimedState;

    fn update(subject: u64, claim: ClaimedState) -> Update {
        let record_version = RecordVersion { generation: Generation::default(), revision: 0, digest: 0 };
        Update { subject: NodeId(subject), record_version, incarnation: Incarnation::default(), claim }
    }

    /// Transmits up to `capacity` updates and returns their subjects.
    fn transmit(queue: &mut GossipQueue, capacity: usize) -> Vec<u64> {
        let mut taken = Vec::new();
        queue.offer(Some(3), |update| {
            let fits = taken.len() < capacity;
            if fits {
                taken.push(update.subject.0);
            }
            fits
        });
        taken
    }

    #[test]
    fn least_transmitted_then_newest_updates_go_first() {
        let mut queue = GossipQueue::default();
        queue.push(update(1, ClaimedState::Alive));
        queue.push(update(2, ClaimedState::Alive));
        assert_eq!(transmit(&mut queue, 1), [2]);
        assert_eq!(transmit(&mut queue, 1), [1]);
        queue.push(update(3, ClaimedState::Alive));
        assert_eq!(transmit(&mut queue, 2), [3, 2]);
    }

    #[test]
    fn new_update_replaces_old_one_and_resets_transmissions() {
        let mut queue = GossipQueue::default();
        queue.push(update(1, ClaimedState::Alive));
        assert_eq!((transmit(&mut queue, 9), transmit(&mut queue, 9)), (vec![1], vec![1]));
        queue.push(update(1, ClaimedState::Down));
        for _ in 0..3 {
            assert_eq!(transmit(&mut queue, 9), [1]);
        }
        assert!(queue.is_empty());
    }
}
