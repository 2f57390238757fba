//! A bounded log of the most recent anti-entropy exchanges that changed local data.

use std::collections::VecDeque;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of exchanges retained.
const RETAINED_MAX: usize = 1024;

/// An anti-entropy exchange that changed data on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairLogEntry {
    /// The instant of the exchange's first change.
    pub at: Instant,
    /// The name of the peer.
    pub peer: String,
    /// The partition that was exchanged.
    pub partition: u16,
    /// The number of local key states that the exchange changed.
    pub keys: u64,
}

/// The most recent exchanges that changed local data.
#[derive(Debug, Default)]
pub(crate) struct RepairLog(Mutex<RepairLogState>);

#[derive(Debug, Default)]
struct RepairLogState {
    total: u64,
    retained: VecDeque<RetainedExchange>,
}

#[derive(Debug, Clone, Copy)]
struct RetainedExchange {
    at: Instant,
    peer: NodeId,
    group: ReplicaGroup,
    keys: u64,
}

/// The position of an exchange in the log, or `None` until the exchange has changed a key.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RepairLogPosition(Option<u64>);

impl RepairLog {
    /// Counts one more changed key for the exchange at `position`, and adds an entry if the exchange has
    /// none.
    pub(crate) fn record_change(&self, position: &mut RepairLogPosition, peer: NodeId, group: ReplicaGroup) {
        let mut log = self.0.lock();
        let first_retained = log.total - log.retained.len() as u64;
        let index = position.0.and_then(|number| usize::try_from(number.checked_sub(first_retained)?).ok());
        if let Some(entry) = index.and_then(|index| log.retained.get_mut(index)) {
            entry.keys += 1;
            return;
        }
        if log.retained.len() == RETAINED_MAX {
            log.retained.pop_front();
        }
        log.retained.push_back(RetainedExchange { at: Instant::now(), peer, group, keys: 1 });
        *position = RepairLogPosition(Some(log.total));
        log.total += 1;
    }

    /// Returns the retained entries, in the order of their first change.
    pub(crate) fn entries(&self, name: impl Fn(NodeId) -> String) -> Vec<RepairLogEntry> {
        let entry = |&RetainedExchange { at, peer, group, keys }: &RetainedExchange| RepairLogEntry {
            at,
            peer: name(peer),
            partition: group.partition,
            keys,
        };
        self.0.lock().retained.iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(7);

    fn keys(log: &RepairLog) -> Vec<(u16, u64)> {
        log.entries(|it| it.0.to_string()).iter().map(|it| (it.partition, it.keys)).collect()
    }

    fn group(partition: u16) -> ReplicaGroup {
        ReplicaGroup { partition, class: 3 }
    }

    #[tokio::test(start_paused = true)]
    async fn each_exchange_has_one_entry_for_all_its_changes() {
        let log = RepairLog::default();
        let mut one = RepairLogPosition::default();
        let mut other = RepairLogPosition::default();
        log.record_change(&mut one, PEER, group(1));
        log.record_change(&mut other, PEER, group(2));
        log.record_change(&mut one, PEER, group(1));
        assert_eq!(keys(&log), [(1, 2), (2, 1)]);
        assert_eq!(log.entries(|it| it.0.to_string())[0].peer, "7");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_most_recent_entries_are_retained() {
        let log = RepairLog::default();
        let mut first = RepairLogPosition::default();
        log.record_change(&mut first, PEER, group(0));
        for _ in 0..RETAINED_MAX {
            log.record_change(&mut RepairLogPosition::default(), PEER, group(1));
        }
        assert_eq!(keys(&log), [(1, 1)].repeat(RETAINED_MAX));
        log.record_change(&mut first, PEER, group(0));
        assert_eq!((keys(&log).len(), keys(&log).last()), (RETAINED_MAX, Some(&(0, 1))), "a new entry");
    }
}
