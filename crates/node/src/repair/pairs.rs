//! Owns what this member knows of its trees beside those of other members: when they were last equal, and what repair has
//! cost. Refuses to outlive the process.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::NodeId;
use chinwag_merkle::TreeId;
use chinwag_protocol::wire::PairStatus;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::exchange::Swapped;

/// Every pair of a tree and a member that it was, or should have been, compared with.
#[derive(Debug, Default)]
pub(crate) struct Pairs(Mutex<BTreeMap<(TreeId, NodeId), Pair>>);

#[derive(Debug, Clone, Copy)]
struct Pair {
    /// When it was first heard of.
    since: Instant,
    compared: Option<Instant>,
    clean: Option<Instant>,
    exchanges: u64,
    took: Swapped,
}

impl Pair {
    fn new(since: Instant) -> Self {
        Self { since, compared: None, clean: None, exchanges: 0, took: Swapped::default() }
    }
}

impl Pairs {
    /// Notes that these trees were compared with a member's, and which of them were not equal.
    pub(crate) fn compared(&self, member: NodeId, trees: &[TreeId], differing: &[TreeId]) {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        for tree in trees {
            let pair = pairs.entry((*tree, member)).or_insert_with(|| Pair::new(now));
            pair.compared = Some(now);
            if !differing.contains(tree) {
                pair.clean = Some(now);
            }
        }
    }

    /// Notes an exchange.
    pub(crate) fn exchanged(&self, member: NodeId, tree: TreeId, swapped: &Swapped) {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        let pair = pairs.entry((tree, member)).or_insert_with(|| Pair::new(now));
        pair.exchanges += 1;
        pair.took.add(swapped);
        if swapped.clean {
            pair.clean = Some(now);
        }
    }

    /// The `owned` pairs of a partition, or of all, in order, whether they were compared or are still to be. What is known of
    /// others is forgotten: a ring change has parted them.
    pub(crate) fn status(
        &self,
        owned: Vec<(TreeId, NodeId)>,
        partition: Option<u16>,
        name: impl Fn(NodeId) -> String,
    ) -> Vec<PairStatus> {
        let now = Instant::now();
        let ago = |moment: Option<Instant>| {
            moment.map(|it| u64::try_from((now - it).as_millis()).unwrap_or(u64::MAX))
        };
        let mut pairs = self.0.lock();
        let owned: BTreeSet<_> = owned.into_iter().collect();
        pairs.retain(|pair, _| owned.contains(pair));
        for pair in owned {
            pairs.entry(pair).or_insert_with(|| Pair::new(now));
        }
        let asked = pairs.iter().filter(|((tree, _), _)| partition.is_none_or(|it| it == tree.partition));
        asked
            .map(|((tree, member), pair)| PairStatus {
                partition: tree.partition,
                n: tree.n,
                member: name(*member),
                compared_ago_ms: ago(pair.compared),
                clean_ago_ms: ago(pair.clean),
                exchanges: pair.exchanges,
                bytes: pair.took.bytes,
                round_trips: pair.took.round_trips,
                keys_sent: pair.took.sent,
                keys_received: pair.took.received,
            })
            .collect()
    }

    /// How long ago the pair was equal that has been so the least lately, of the `owned` ones. One that never was counts from
    /// when it was first heard of. `None` if there are none.
    pub(crate) fn oldest_clean(&self, owned: Vec<(TreeId, NodeId)>) -> Option<u64> {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        let mut age = |pair| {
            let pair = pairs.entry(pair).or_insert_with(|| Pair::new(now));
            (now - pair.clean.unwrap_or(pair.since)).as_secs()
        };
        owned.into_iter().map(&mut age).max()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    const PAIR: (TreeId, NodeId) = (TreeId { partition: 1, n: 3 }, NodeId(7));
    const NEVER: (TreeId, NodeId) = (TreeId { partition: 2, n: 3 }, NodeId(7));

    #[tokio::test(start_paused = true)]
    async fn a_pair_that_was_never_equal_is_not_left_out() {
        let pairs = Pairs::default();
        assert_eq!(pairs.oldest_clean(vec![]), None, "there is nobody to compare with");
        assert_eq!(pairs.oldest_clean(vec![PAIR, NEVER]), Some(0));
        advance(Duration::from_secs(60)).await;
        pairs.compared(PAIR.1, &[PAIR.0], &[]);
        assert_eq!(
            (pairs.oldest_clean(vec![PAIR]), pairs.oldest_clean(vec![PAIR, NEVER])),
            (Some(0), Some(60))
        );
        let status = pairs.status(vec![PAIR, NEVER], None, |it| it.0.to_string());
        assert_eq!(status.iter().map(|it| it.clean_ago_ms).collect::<Vec<_>>(), [Some(0), None]);
        let status = pairs.status(vec![NEVER], None, |it| it.0.to_string());
        assert_eq!(status.len(), 1, "the other has another owner now");
    }
}
