//! Read quorum and write quorum accounting: decides which replica responses count, which primaries missed a
//! write, and which need read repair. It follows the sloppy quorums of DeCandia et al., "Dynamo: Amazon's
//! Highly Available Key-value Store" (2007). Responses can be recorded in any order, and this module does no
//! IO.

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_storage::{DotSet, HlcTimestamp, KeyState};
use chinwag_topology::{Quorum, QuorumRequirement, QuorumShortfall};
use smallvec::SmallVec;

use super::error::ReplicaError;
use super::staleness::key_hash;
use crate::cluster::view::{PerReplica, PreferenceList, ReplicaTarget, count_in_quorum};
use crate::cluster::wire::MissedWrites;
use crate::key_location::KeyLocation;

/// One replica's result for a read or write.
#[derive(Debug)]
pub(super) struct ReplicaResult<T> {
    pub(super) target: ReplicaTarget,
    pub(super) result: Result<T, ReplicaError>,
}

/// The write quorum of one put: tracks the replicas that have stored the write.
#[derive(Debug, Default)]
pub(super) struct WriteQuorum {
    /// The primaries that have stored the write.
    primaries: PerReplica<ReplicaTarget>,
    /// The fallbacks that have stored the write as a hint.
    fallbacks: Vec<ReplicaTarget>,
    /// The quorum of the current primaries and, during a move, that of the old primaries (a joint quorum).
    pub(super) requirement: QuorumRequirement,
    /// For each quorum of the requirement, the number of fallbacks that may count towards it.
    allowed_fallbacks: SmallVec<usize, 2>,
    /// Further quorums, towards which no fallback counts.
    strict_quorums: Vec<Quorum>,
    /// The primaries known to have missed the write, with no fallback storing it for them.
    pub(super) missed: Vec<NodeId>,
    /// The errors that the replicas reported.
    pub(super) errors: Vec<ReplicaError>,
}

impl WriteQuorum {
    /// Creates the quorum for a write to `preference_list`. Fallbacks count only as far as too few primaries
    /// are reachable.
    pub(super) fn new(requirement: QuorumRequirement, preference_list: &PreferenceList) -> Self {
        Self {
            allowed_fallbacks: requirement
                .quorums()
                .iter()
                .map(|it| preference_list.countable_fallbacks(it))
                .collect(),
            requirement,
            missed: preference_list.uncovered.clone(),
            ..Self::default()
        }
    }

    /// Also requires `strict_quorums`, towards which no fallback counts.
    pub(super) fn with_strict_quorums(self, strict_quorums: Vec<Quorum>) -> Self {
        Self { strict_quorums, ..self }
    }

    /// Lets fallbacks count in place of the primaries that failed to store the write.
    pub(super) fn allow_fallbacks(&mut self) {
        for (quorum, allowed_fallbacks) in self.requirement.quorums().iter().zip(&mut self.allowed_fallbacks)
        {
            *allowed_fallbacks = quorum.needed.saturating_sub(count_in_quorum(&self.primaries, quorum));
        }
    }

    /// Returns all replicas that have stored the write.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = NodeId> {
        self.primaries.iter().chain(&self.fallbacks).map(|it| it.replica)
    }

    /// Records one replica's result.
    pub(super) fn record(&mut self, ReplicaResult { target, result }: ReplicaResult<()>) {
        match (result, target.hint_for) {
            (Ok(()), hint_for) => {
                if hint_for.is_some() {
                    self.fallbacks.push(target)
                } else {
                    self.primaries.push(target)
                }
                self.missed.retain(|&node| node != target.primary());
            }
            (Err(reason), hint_for) => {
                tracing::debug!(%reason, "a replica missed a write");
                let primary = hint_for.unwrap_or(target.replica);
                if !self.missed.contains(&primary) {
                    self.missed.push(primary);
                }
                self.errors.push(reason);
            }
        }
    }

    /// Returns the shortfall of a quorum that has not been reached, or `None` once all quorums are reached.
    pub(super) fn shortfall(&self) -> Option<QuorumShortfall> {
        let shortfall = self.requirement.shortfall(|index, quorum| {
            let fallbacks = count_in_quorum(&self.fallbacks, quorum).min(self.allowed_fallbacks[index]);
            count_in_quorum(&self.primaries, quorum) + fallbacks
        });
        shortfall.or_else(|| {
            self.strict_quorums.iter().find_map(|quorum| {
                let counted = count_in_quorum(&self.primaries, quorum);
                (counted < quorum.needed).then_some(QuorumShortfall { counted, needed: quorum.needed })
            })
        })
    }
}

/// The read quorum of one get: collects and merges the replicas' states.
#[derive(Debug, Default)]
pub(super) struct ReadQuorum {
    /// The quorums that the responses must reach. No replica is in two of them.
    pub(super) requirement: QuorumRequirement,
    /// The merged clocks of replicas that have no record of the key. They prove deletes whose tombstones were
    /// purged. Used for the response, never for read repair.
    superseded: Option<Arc<KeyState>>,
    responses: PerReplica<(ReplicaTarget, Arc<KeyState>)>,
    /// The responses of primaries that are still streaming the partition. A version that they lack may still
    /// exist.
    incomplete: Vec<(NodeId, Arc<KeyState>)>,
    pub(super) failed: Vec<(NodeId, ReplicaError)>,
    /// The merged replica clock of the replicas that responded to a session read.
    pub(super) clock: DotSet,
    /// Whether enough replicas have responded but the session's dependencies are still not met.
    pub(super) is_behind: bool,
    /// The state that was returned to the client, and the number of responses that formed it.
    returned: Option<(Arc<KeyState>, usize)>,
}

impl ReadQuorum {
    pub(super) fn new(requirement: QuorumRequirement) -> Self {
        Self { requirement, ..Self::default() }
    }

    /// Returns the merged state of the replicas that have a record of the key. Read repair writes this state.
    /// `max_timestamp` is the highest timestamp that a correct clock can have issued by now.
    pub(super) fn merged(&self, max_timestamp: Option<HlcTimestamp>) -> Arc<KeyState> {
        let mut states =
            self.responses.iter().map(|(_, state)| state).filter(|state| !state.siblings().is_empty());
        let Some(first) = states.next() else { return Arc::default() };
        let mut merged = first.clone();
        // The replicas usually have equal states, and then nothing is copied.
        for state in states.filter(|state| !Arc::ptr_eq(state, first) && *state != first) {
            Arc::make_mut(&mut merged).merge_response(state, max_timestamp);
        }
        merged
    }

    /// Returns the state for the client: `merged`, merged with the clocks of the replicas that have no record
    /// of the key.
    pub(super) fn visible(&self, mut merged: Arc<KeyState>) -> Arc<KeyState> {
        if let Some(superseded) = &self.superseded {
            Arc::make_mut(&mut merged).merge(superseded);
        }
        merged
    }

    /// Records that `state`, which the responses so far have formed, was returned to the client.
    pub(super) fn record_returned(&mut self, state: Arc<KeyState>) {
        self.returned = Some((state, self.responses.len()));
    }

    /// Returns true if a state was returned to the client.
    pub(super) const fn has_returned(&self) -> bool {
        self.returned.is_some()
    }

    /// Returns the size of the values that were returned to the client.
    pub(super) fn returned_bytes(&self) -> usize {
        self.returned.as_ref().map_or(0, |(state, _)| state.value_bytes())
    }

    /// Returns the writes that later responses had and the client's result lacked, if there are any.
    pub(super) fn missed_writes(
        &self,
        location: &KeyLocation,
        max_timestamp: Option<HlcTimestamp>,
    ) -> Option<MissedWrites> {
        let (returned, response_count) = self.returned.as_ref()?;
        let (early, late) = self.responses.split_at(*response_count);
        if late.iter().all(|(_, state)| Arc::ptr_eq(state, returned)) {
            return None;
        }
        let merged = self.merged(max_timestamp);
        let mut dots = merged.context().clone();
        dots.subtract(returned.context());
        let mut siblings = Vec::new();
        for sibling in self.visible(merged).siblings() {
            if returned.siblings().binary_search_by_key(&sibling.dot, |it| it.dot).is_err() {
                dots.insert(sibling.dot);
                siblings.push((sibling.dot, sibling.written.millis()));
            }
        }
        (!siblings.is_empty()).then(|| MissedWrites {
            group: location.group,
            key_hash: key_hash(&location.key),
            dots,
            siblings,
            returned_timestamp: returned.timestamp(),
            read_from: Self::primaries_among(early).collect(),
        })
    }

    /// Returns the primaries that have responded with complete data.
    pub(super) fn responding_primaries(&self) -> impl Iterator<Item = NodeId> {
        Self::primaries_among(&self.responses)
    }

    fn primaries_among(responses: &[(ReplicaTarget, Arc<KeyState>)]) -> impl Iterator<Item = NodeId> {
        responses.iter().filter(|(target, _)| target.hint_for.is_none()).map(|(target, _)| target.replica)
    }

    /// Returns the state in the first response.
    pub(super) fn first(&self) -> Option<Arc<KeyState>> {
        self.responses.first().map(|(_, state)| state.clone())
    }

    /// Returns the response with the most siblings, unless all responses are equal.
    pub(super) fn largest_if_divergent(&self) -> Option<Arc<KeyState>> {
        let mut states = self.responses.iter().map(|(_, state)| state);
        let largest = states.clone().max_by_key(|state| state.siblings().len())?;
        states.any(|state| !Arc::ptr_eq(state, largest) && state != largest).then(|| largest.clone())
    }

    /// Returns the replicas that have responded, in order of arrival.
    pub(super) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.responses.iter().map(|(target, _)| target.replica)
    }

    /// Returns the primaries whose responses count.
    pub(super) fn primaries(&self) -> impl Iterator<Item = NodeId> {
        self.requirement.quorums().iter().flat_map(|quorum| quorum.replicas.iter().copied())
    }

    /// Returns the primaries whose responses count and that have not responded.
    pub(super) fn missed(&self) -> Vec<NodeId> {
        self.primaries().filter(|&primary| !self.replicas().any(|responder| responder == primary)).collect()
    }

    /// Returns true if only fallbacks have responded. They cannot know of values written before the primaries
    /// became unreachable.
    pub(super) fn has_only_fallbacks(&self) -> bool {
        self.responses.iter().all(|(target, _)| target.hint_for.is_some())
    }

    /// Returns the primaries that lack part of `merged` and so need read repair. Fallbacks are never
    /// repaired.
    pub(super) fn stale_primaries(&self, merged: &KeyState) -> Vec<ReplicaTarget> {
        let is_stale = |(target, state): &&(ReplicaTarget, Arc<KeyState>)| {
            target.hint_for.is_none() && !std::ptr::eq(&**state, merged) && state.is_stale_against(merged)
        };
        self.responses.iter().filter(is_stale).map(|(target, _)| *target).collect()
    }

    /// Records one replica's result.
    pub(super) fn record(&mut self, ReplicaResult { target, result }: ReplicaResult<Arc<KeyState>>) {
        match result {
            Ok(state) if state.siblings().is_empty() => {
                if !state.context().is_empty() {
                    Arc::make_mut(self.superseded.get_or_insert_default()).merge(&state);
                }
                self.responses.push((target, Arc::default()));
            }
            Ok(state) => self.responses.push((target, state)),
            Err(reason) => self.failed.push((target.replica, reason)),
        }
    }

    /// Records the response of a primary whose replica is incomplete, for `reason`. The response does not count yet.
    pub(super) fn record_incomplete(&mut self, primary: NodeId, state: Arc<KeyState>, reason: ReplicaError) {
        self.failed.push((primary, reason));
        self.incomplete.push((primary, state));
    }

    /// Returns the primaries that have responded, but have lost their data directories.
    pub(super) fn lost_primaries(&self) -> impl Iterator<Item = NodeId> {
        let is_lost = |(_, error): &&(NodeId, ReplicaError)| matches!(error, ReplicaError::LostDirectory);
        self.failed.iter().filter(is_lost).map(|(primary, _)| *primary)
    }

    /// Returns true if the responses would be enough once the incomplete primaries have finished
    /// streaming.
    pub(super) fn will_be_reached(&self) -> bool {
        let incomplete = || self.incomplete.iter().map(|(primary, _)| *primary);
        self.requirement.shortfall(|_, quorum| self.counted(quorum) + quorum.count(incomplete())).is_none()
    }

    /// Counts the incomplete primaries as if each were its own fallback.
    pub(super) fn count_incomplete(&mut self) {
        for (replica, state) in std::mem::take(&mut self.incomplete) {
            self.record(ReplicaResult {
                target: ReplicaTarget { replica, hint_for: Some(replica) },
                result: Ok(state),
            });
        }
    }

    /// Returns the shortfall of a quorum that has not been reached, or `None` once all quorums are reached.
    pub(super) fn shortfall(&self) -> Option<QuorumShortfall> {
        self.requirement.shortfall(|_, quorum| self.counted(quorum))
    }

    fn counted(&self, quorum: &Quorum) -> usize {
        quorum.count(self.counted_primaries())
    }

    /// Returns the primaries that have responded, or for which a fallback has responded.
    pub(super) fn counted_primaries(&self) -> impl Iterator<Item = NodeId> {
        self.responses.iter().map(|(target, _)| target.primary())
    }
}

#[cfg(test)]
mod tests {
    use chinwag_storage::{Actor, Content, Dot};

    use super::*;

    const fn primary(replica: u64) -> ReplicaTarget {
        ReplicaTarget { replica: NodeId(replica), hint_for: None }
    }

    const fn fallback(replica: u64, primary: u64) -> ReplicaTarget {
        ReplicaTarget { replica: NodeId(replica), hint_for: Some(NodeId(primary)) }
    }

    fn failed<T>(target: ReplicaTarget) -> ReplicaResult<T> {
        ReplicaResult { target, result: Err(ReplicaError::TimedOut) }
    }

    fn quorum(owners: [u64; 3], needed: usize) -> Quorum {
        Quorum { replicas: owners.map(NodeId).into(), needed }
    }

    #[test]
    fn write_during_a_move_needs_a_joint_quorum_of_old_and_new_primaries() {
        let is_enough = |primaries: &[u64]| {
            let mut write_quorum = WriteQuorum::new(
                QuorumRequirement::from_iter([quorum([2, 3, 4], 2), quorum([1, 2, 3], 2)]),
                &PreferenceList::default(),
            );
            primaries
                .iter()
                .for_each(|&id| write_quorum.record(ReplicaResult { target: primary(id), result: Ok(()) }));
            write_quorum.shortfall().is_none()
        };
        assert!(is_enough(&[2, 3]) && is_enough(&[1, 2, 4]));
        assert!(!is_enough(&[1, 2]) && !is_enough(&[3, 4]));
    }

    fn write_quorum_after(
        allowed_fallbacks: usize,
        results: impl IntoIterator<Item = ReplicaResult<()>>,
    ) -> WriteQuorum {
        let mut write_quorum = WriteQuorum {
            requirement: QuorumRequirement::from_iter([quorum([1, 2, 3], 3)]),
            allowed_fallbacks: [allowed_fallbacks].into(),
            ..WriteQuorum::default()
        };
        results.into_iter().for_each(|result| write_quorum.record(result));
        write_quorum
    }

    #[test]
    fn fallbacks_count_only_up_to_the_missing_primaries() {
        let results = || {
            [primary(1), fallback(4, 2), fallback(5, 3)]
                .map(|target| ReplicaResult { target, result: Ok(()) })
        };
        let counted = [0, 1, 2].map(|most| write_quorum_after(most, results()).shortfall());
        let short = |counted| Some(QuorumShortfall { counted, needed: 3 });
        assert_eq!(counted, [short(1), short(2), None]);
        assert_eq!(
            write_quorum_after(0, results()).acknowledged().collect::<Vec<_>>(),
            [1, 4, 5].map(NodeId),
            "they have it all the same"
        );
    }

    #[test]
    fn fallbacks_do_not_count_towards_the_strict_quorum() {
        let ok = |target| ReplicaResult { target, result: Ok(()) };
        let mut write_quorum = write_quorum_after(2, [primary(1), fallback(4, 2), fallback(5, 3)].map(ok));
        write_quorum = write_quorum.with_strict_quorums(vec![quorum([2, 3, 6], 1)]);
        assert_eq!(write_quorum.shortfall(), Some(QuorumShortfall { counted: 0, needed: 1 }));
        write_quorum.record(ok(primary(6)));
        assert_eq!(write_quorum.shortfall(), None);
    }

    #[test]
    fn primary_missed_a_write_unless_it_or_its_fallback_stored_it() {
        let ok = |target| ReplicaResult { target, result: Ok(()) };
        assert_eq!(write_quorum_after(1, [failed(primary(1)), ok(primary(2))]).missed, [NodeId(1)]);
        assert_eq!(
            write_quorum_after(1, [failed(fallback(4, 1))]).missed,
            [NodeId(1)],
            "not the one who stood in"
        );
        assert_eq!(
            write_quorum_after(1, [failed(primary(1)), failed(fallback(4, 1))]).missed,
            [NodeId(1)],
            "once"
        );
        assert_eq!(write_quorum_after(1, [failed(primary(1)), ok(fallback(4, 1))]).missed, []);
    }

    fn state(seq: u64, value: &'static [u8]) -> KeyState {
        let mut state = KeyState::default();
        state.put(&DotSet::default(), Dot { actor: Actor(7), seq }, Content::Value(value.into()), 0);
        state
    }

    fn read_quorum_after(results: impl IntoIterator<Item = (ReplicaTarget, KeyState)>) -> ReadQuorum {
        let mut read_quorum = ReadQuorum::default();
        results.into_iter().for_each(|(target, state)| {
            read_quorum.record(ReplicaResult { target, result: Ok(Arc::new(state)) })
        });
        read_quorum
    }

    #[test]
    fn read_repair_targets_stale_primaries_but_not_fallbacks() {
        let nothing = KeyState::default;
        let read_quorum = read_quorum_after([
            (primary(1), state(1, b"a")),
            (primary(2), nothing()),
            (fallback(4, 3), nothing()),
        ]);
        let merged = read_quorum.merged(None);
        assert_eq!(*merged, state(1, b"a"));
        assert_eq!(read_quorum.stale_primaries(&merged), [primary(2)]);
        assert!(!read_quorum.has_only_fallbacks());
    }

    #[test]
    fn failure_does_not_count_towards_the_read_quorum() {
        let mut read_quorum = read_quorum_after([(fallback(4, 1), state(1, b"a"))]);
        read_quorum.record(failed(primary(1)));
        assert_eq!((read_quorum.counted(&quorum([1, 2, 3], 2)), read_quorum.failed.len()), (1, 1));
        assert!(read_quorum.has_only_fallbacks());
    }
}
