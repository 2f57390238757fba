//! The decisions of a bucket's read policy: which replicas a get contacts first, which it contacts later, and
//! when it repairs them. This module does no IO.
//!
//! The policies follow Dynamo (DeCandia et al., 2007, sections 4.5 and 5), and Cassandra's speculative retry
//! and blocking read repair. Blocking read repair is the write-back phase of Attiya, Bar-Noy and Dolev,
//! "Sharing Memory Robustly in Message-Passing Systems" (1995).

use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_topology::{QuorumRequirement, ReadFanout, ReadPolicy, ReadRepair};
use tokio::time::Instant;

use crate::cluster::view::{PerReplica, ReplicaTarget};

/// The reason for a read of a key's replicas, as far as the read policy depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// An ordinary get.
    Get,
    /// A get that needs every replica's response: its client waits for the staleness verdict, or the replicas
    /// of an earlier attempt did not satisfy its session.
    GetFromAll,
    /// The read before a typed write. The write sends its state to all replicas, which repairs them.
    BeforeWrite,
}

/// Returns when a read repairs stale replicas. `node_default` is the node's own setting.
pub(super) const fn repair(
    policy: &ReadPolicy,
    purpose: ReadPurpose,
    node_default: ReadRepair,
) -> ReadRepair {
    match (purpose, policy.repair) {
        (ReadPurpose::BeforeWrite, _) => ReadRepair::Off,
        (_, Some(repair)) => repair,
        (_, None) => node_default,
    }
}

/// Divides `candidates` into the replicas that a read contacts at once, and the spare ones. `distance` orders
/// the replicas, with the nearest first.
pub(super) fn fan_out<D: Ord>(
    policy: &ReadPolicy,
    purpose: ReadPurpose,
    requirement: &QuorumRequirement,
    candidates: PerReplica<ReplicaTarget>,
    distance: impl Fn(NodeId) -> D,
) -> (PerReplica<ReplicaTarget>, SpareReplicas) {
    match (policy.fanout, purpose) {
        (ReadFanout::All, _) | (_, ReadPurpose::GetFromAll | ReadPurpose::BeforeWrite) => {
            (candidates, SpareReplicas::default())
        }
        (ReadFanout::Nearest, ReadPurpose::Get) => {
            let mut spares = SpareReplicas::new(policy, candidates, distance);
            (spares.take_needed(requirement, []), spares)
        }
    }
}

/// The replicas that a request contacts only in place of others that fail or are slow.
#[derive(Debug, Default)]
pub(super) struct SpareReplicas {
    /// The replicas, with the nearest first.
    replicas: PerReplica<ReplicaTarget>,
    retry_delay: Duration,
}

impl SpareReplicas {
    /// Keeps `replicas` as spares. `distance` orders them, with the nearest first.
    pub(super) fn new<D: Ord>(
        policy: &ReadPolicy,
        mut replicas: PerReplica<ReplicaTarget>,
        distance: impl Fn(NodeId) -> D,
    ) -> Self {
        replicas.sort_by_cached_key(|target| distance(target.replica));
        Self { replicas, retry_delay: policy.speculative_retry }
    }

    /// Returns the instant from which the responses that are awaited at `now` count as overdue, or `None` if no
    /// replica is left to replace them.
    pub(super) fn next_retry(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        (!self.replicas.is_empty()).then(|| now() + self.retry_delay)
    }

    /// Removes and returns the nearest replicas that `requirement` needs besides `expected`. `expected` are the
    /// primaries whose responses have counted, or are awaited and not overdue.
    pub(super) fn take_needed(
        &mut self,
        requirement: &QuorumRequirement,
        expected: impl IntoIterator<Item = NodeId>,
    ) -> PerReplica<ReplicaTarget> {
        let mut taken = PerReplica::new();
        if self.replicas.is_empty() {
            return taken;
        }
        let mut expected = PerReplica::from_iter(expected);
        for quorum in requirement.quorums() {
            while quorum.count(expected.iter().copied()) < quorum.needed
                && let Some(index) =
                    self.replicas.iter().position(|it| quorum.replicas.contains(&it.primary()))
            {
                let target = self.replicas.remove(index);
                expected.push(target.primary());
                taken.push(target);
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use chinwag_topology::Quorum;

    use super::*;

    const NEAREST: ReadPolicy = ReadPolicy { fanout: ReadFanout::Nearest, ..ReadPolicy::DEFAULT };

    fn requirement(quorums: &[([u64; 3], usize)]) -> QuorumRequirement {
        let quorum = |&(replicas, needed): &([u64; 3], usize)| Quorum {
            replicas: replicas.map(NodeId).into(),
            needed,
        };
        quorums.iter().map(quorum).collect()
    }

    fn numbers(targets: &[ReplicaTarget]) -> Vec<u64> {
        targets.iter().map(|target| target.replica.0).collect()
    }

    /// Plans a read of the replicas 1 to 6, of which those with higher numbers are nearer.
    fn plan(
        policy: &ReadPolicy,
        purpose: ReadPurpose,
        requirement: &QuorumRequirement,
    ) -> (Vec<u64>, SpareReplicas) {
        let candidates = (1..=6).map(|number| ReplicaTarget { replica: NodeId(number), hint_for: None });
        let (first, spares) = fan_out(policy, purpose, requirement, candidates.collect(), |node| 6 - node.0);
        (numbers(&first), spares)
    }

    #[test]
    fn only_an_ordinary_get_is_limited_to_the_nearest_replicas_of_each_quorum() {
        let zones = requirement(&[([1, 2, 3], 2), ([4, 5, 6], 1)]);
        assert_eq!(plan(&NEAREST, ReadPurpose::Get, &zones).0, [3, 2, 6]);
        for (policy, purpose) in [
            (ReadPolicy::DEFAULT, ReadPurpose::Get),
            (NEAREST, ReadPurpose::GetFromAll),
            (NEAREST, ReadPurpose::BeforeWrite),
        ] {
            let (first, spares) = plan(&policy, purpose, &zones);
            assert_eq!((first, spares.next_retry(Instant::now)), (vec![1, 2, 3, 4, 5, 6], None));
        }
    }

    #[test]
    fn missing_response_is_replaced_by_the_next_replica_of_its_quorum() {
        let zones = requirement(&[([1, 2, 3], 2), ([4, 5, 6], 1)]);
        let (_, mut spares) = plan(&NEAREST, ReadPurpose::Get, &zones);
        let mut take =
            |expected: &[u64]| numbers(&spares.take_needed(&zones, expected.iter().copied().map(NodeId)));
        assert!(take(&[3, 2, 6]).is_empty());
        assert_eq!(take(&[3, 2]), [5]);
        assert_eq!(take(&[5]), [1], "the first zone has only one spare replica");
        assert_eq!(take(&[]), [4]);
        assert_eq!(spares.next_retry(Instant::now), None);
    }

    #[test]
    fn replica_that_is_in_two_quorums_counts_for_both() {
        let joint = requirement(&[([1, 5, 6], 2), ([2, 3, 6], 2)]);
        assert_eq!(plan(&NEAREST, ReadPurpose::Get, &joint).0, [6, 5, 3]);
    }

    #[test]
    fn setting_of_the_bucket_overrides_that_of_the_node() {
        use ReadRepair::{Background, Blocking, Off};
        for (setting, purpose, expected) in [
            (None, ReadPurpose::Get, [Off, Background, Blocking]),
            (Some(Off), ReadPurpose::Get, [Off; 3]),
            (Some(Blocking), ReadPurpose::GetFromAll, [Blocking; 3]),
            (Some(Blocking), ReadPurpose::BeforeWrite, [Off; 3]),
        ] {
            let policy = ReadPolicy { repair: setting, ..ReadPolicy::DEFAULT };
            assert_eq!(ReadRepair::ALL.map(|node_default| repair(&policy, purpose, node_default)), expected);
        }
    }
}
