//! Anti-entropy status for each pair of a replica group and a peer: when the two replicas were last equal,
//! and what their repair has cost. The status is kept in memory only.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::NodeId;
use chinwag_merkle::{ReplicaGroup, ReplicationClass};
use chinwag_protocol::wire::AntiEntropyStatus;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::exchange::ExchangeOutcome;

/// The status of every pair of a replica group and a peer that has been, or should be, compared.
#[derive(Debug, Default)]
pub(crate) struct ExchangeStatus(Mutex<BTreeMap<(ReplicaGroup, NodeId), PairState>>);

#[derive(Debug, Clone, Copy)]
struct PairState {
    /// The instant at which the pair was first tracked.
    since: Instant,
    last_compared: Option<Instant>,
    last_in_sync: Option<Instant>,
    exchanges: u64,
    totals: ExchangeOutcome,
}

impl PairState {
    fn new(since: Instant) -> Self {
        Self {
            since,
            last_compared: None,
            last_in_sync: None,
            exchanges: 0,
            totals: ExchangeOutcome::default(),
        }
    }
}

impl ExchangeStatus {
    /// Records that `groups` were compared with `peer`, and that those in `differing` were not equal.
    pub(crate) fn record_comparison(
        &self,
        peer: NodeId,
        groups: &[ReplicaGroup],
        differing: &[ReplicaGroup],
    ) {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        for group in groups {
            let pair = pairs.entry((*group, peer)).or_insert_with(|| PairState::new(now));
            pair.last_compared = Some(now);
            if !differing.contains(group) {
                pair.last_in_sync = Some(now);
            }
        }
    }

    /// Records the outcome of an exchange.
    pub(crate) fn record_exchange(&self, peer: NodeId, group: ReplicaGroup, outcome: &ExchangeOutcome) {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        let pair = pairs.entry((group, peer)).or_insert_with(|| PairState::new(now));
        pair.exchanges += 1;
        pair.totals.add(outcome);
        if outcome.was_in_sync {
            pair.last_in_sync = Some(now);
        }
    }

    /// Returns the anti-entropy status for each pair of a replica group and a peer, sorted by group and then
    /// by peer. If `partition` is given, returns only that partition's groups.
    ///
    /// `owned` lists the pairs that currently exist: each group of which this node is a replica, with each
    /// other replica of that group. A listed pair is reported even if it has never been compared. The stored
    /// status of any other pair is deleted, because a ring change has made it obsolete.
    pub(crate) fn status(
        &self,
        owned: Vec<(ReplicaGroup, NodeId)>,
        partition: Option<u16>,
        name: impl Fn(NodeId) -> String,
        replication_factor: impl Fn(ReplicationClass) -> u8,
    ) -> Vec<AntiEntropyStatus> {
        let now = Instant::now();
        let ago = |moment: Option<Instant>| {
            moment.map(|instant| u64::try_from((now - instant).as_millis()).unwrap_or(u64::MAX))
        };
        let mut pairs = self.0.lock();
        let owned: BTreeSet<_> = owned.into_iter().collect();
        pairs.retain(|pair, _| owned.contains(pair));
        for pair in owned {
            pairs.entry(pair).or_insert_with(|| PairState::new(now));
        }
        let selected =
            pairs.iter().filter(|((group, _), _)| partition.is_none_or(|wanted| wanted == group.partition));
        selected
            .map(|((group, peer), pair)| AntiEntropyStatus {
                partition: group.partition,
                n: replication_factor(group.class),
                peer: name(*peer),
                compared_ago_ms: ago(pair.last_compared),
                in_sync_ago_ms: ago(pair.last_in_sync),
                exchanges: pair.exchanges,
                bytes: pair.totals.bytes,
                round_trips: pair.totals.round_trips,
                keys_sent: pair.totals.sent,
                keys_received: pair.totals.received,
            })
            .collect()
    }

    /// True if each of the `owned` pairs was in sync at `instant` or later.
    pub(crate) fn were_in_sync_since(&self, owned: &[(ReplicaGroup, NodeId)], instant: Instant) -> bool {
        let pairs = self.0.lock();
        owned.iter().all(|pair| pairs.get(pair).is_some_and(|pair| pair.last_in_sync >= Some(instant)))
    }

    /// Returns the longest time, in seconds, since any of the `owned` pairs was last in sync. A pair that
    /// never was in sync counts from when it was first tracked. Returns `None` if there are no pairs.
    pub(crate) fn longest_unsynced_secs(&self, owned: Vec<(ReplicaGroup, NodeId)>) -> Option<u64> {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        let mut age = |pair| {
            let pair = pairs.entry(pair).or_insert_with(|| PairState::new(now));
            (now - pair.last_in_sync.unwrap_or(pair.since)).as_secs()
        };
        owned.into_iter().map(&mut age).max()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    const PAIR: (ReplicaGroup, NodeId) = (ReplicaGroup { partition: 1, class: 3 }, NodeId(7));
    const NEVER: (ReplicaGroup, NodeId) = (ReplicaGroup { partition: 2, class: 3 }, NodeId(7));

    #[tokio::test(start_paused = true)]
    async fn pair_that_was_never_in_sync_is_reported() {
        let pairs = ExchangeStatus::default();
        assert_eq!(pairs.longest_unsynced_secs(vec![]), None, "there is nobody to compare with");
        assert_eq!(pairs.longest_unsynced_secs(vec![PAIR, NEVER]), Some(0));
        advance(Duration::from_secs(60)).await;
        pairs.record_comparison(PAIR.1, &[PAIR.0], &[]);
        assert_eq!(
            (pairs.longest_unsynced_secs(vec![PAIR]), pairs.longest_unsynced_secs(vec![PAIR, NEVER])),
            (Some(0), Some(60))
        );
        let status = pairs.status(vec![PAIR, NEVER], None, |it| it.0.to_string(), |_| 3);
        assert_eq!(status.iter().map(|it| it.in_sync_ago_ms).collect::<Vec<_>>(), [Some(0), None]);
        let status = pairs.status(vec![NEVER], None, |it| it.0.to_string(), |_| 3);
        assert_eq!(status.len(), 1, "the other has another owner now");
    }
}
