//! Which answers of replicas count, and who missed a write or lags behind. Refuses to ask anybody: it is told the answers,
//! in whatever order they come.

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_membership::chain::Quorum;
use chinwag_merkle::TreeId;
use chinwag_protocol::staleness::Staleness;
use chinwag_storage::{Causal, KeyState, Stamp};

use crate::cluster::view::{Few, Target, Targets, View, among};

/// One replica's answer to a read or write.
#[derive(Debug)]
pub(super) struct Answer<T> {
    pub(super) target: Target,
    pub(super) result: Result<T, String>,
}

/// Who has a write.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// Owners that have it.
    primaries: Few<Target>,
    /// Fallbacks that keep it as a hint.
    stand_ins: Vec<Target>,
    /// What it needs of the owners, and of the former ones while they change; each with how many stand-ins count.
    quorums: [Option<(Quorum, usize)>; 2],
    /// Owners known not to have it, nor anybody in their place.
    pub(super) missed: Vec<NodeId>,
    /// Why, as they said themselves.
    pub(super) reasons: Vec<String>,
}

impl Stored {
    /// Of a write to `targets`. So many stand-ins count as owners are too few.
    pub(super) fn new(quorums: [Option<Quorum>; 2], targets: &Targets) -> Self {
        let with_stand_ins = |quorum| {
            let counted = targets.stand_ins_counted(&quorum);
            (quorum, counted)
        };
        Self {
            quorums: quorums.map(|it| it.map(with_stand_ins)),
            missed: targets.unserved.clone(),
            ..Self::default()
        }
    }

    /// Lets stand-ins count for the owners that turned out not to store it.
    pub(super) fn go_further(&mut self) {
        for (quorum, stand_ins) in self.quorums.iter_mut().flatten() {
            *stand_ins = quorum.needed.saturating_sub(among(&self.primaries, quorum));
        }
    }

    /// Everyone who has it.
    pub(super) fn have(&self) -> impl Iterator<Item = NodeId> {
        self.primaries.iter().chain(&self.stand_ins).map(|it| it.replica)
    }

    /// Takes an answer in.
    pub(super) fn take(&mut self, Answer { target, result }: Answer<()>) {
        match (result, target.hint_for) {
            (Ok(()), None) => self.primaries.push(target),
            (Ok(()), Some(owner)) => {
                self.stand_ins.push(target);
                self.missed.retain(|&it| it != owner);
            }
            (Err(reason), hint_for) => {
                tracing::debug!(%reason, "a replica missed a write");
                let owner = hint_for.unwrap_or(target.replica);
                if !self.missed.contains(&owner) {
                    self.missed.push(owner);
                }
                self.reasons.push(reason);
            }
        }
    }

    /// Of a quorum that is not reached, how many answers count and how many must; `None` once all are.
    pub(super) fn shortfall(&self) -> Option<(usize, usize)> {
        let count = |(quorum, stand_ins): &(Quorum, usize)| {
            (among(&self.primaries, quorum) + among(&self.stand_ins, quorum).min(*stand_ins), quorum.needed)
        };
        self.quorums.iter().flatten().map(count).find(|(counted, needed)| counted < needed)
    }
}

/// What replicas hold of a key.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// What those have seen the end of that hold nothing: for the client alone.
    over: Option<Arc<KeyState>>,
    answered: Few<(Target, Arc<KeyState>)>,
    /// Owners that are being filled: what they lack may be there all the same.
    incomplete: Vec<(NodeId, Arc<KeyState>)>,
    pub(super) failed: Vec<(NodeId, String)>,
    /// What those that answered a session have seen of the key's tree, together.
    pub(super) clock: Causal,
    /// Whether enough have answered, and the session needs more.
    pub(super) is_behind: bool,
    /// What the client was told.
    pub(super) told: Option<Arc<KeyState>>,
}

impl Held {
    /// What those know together that hold anything: what the others may be given. `last` is the last stamp that can have been
    /// given by now.
    pub(super) fn known(&self, last: Option<Stamp>) -> Arc<KeyState> {
        let mut states = self.answered.iter().map(|(_, state)| state).filter(|it| !it.siblings().is_empty());
        let Some(first) = states.next() else { return Arc::default() };
        let mut known = first.clone();
        // Mostly they hold the same, and then nothing is copied.
        for state in states.filter(|state| !Arc::ptr_eq(state, first) && *state != first) {
            Arc::make_mut(&mut known).take_answer(state, last);
        }
        known
    }

    /// What is `known` and what those have seen the end of that hold nothing: what a reader is to know.
    pub(super) fn seen(&self, mut known: Arc<KeyState>) -> Arc<KeyState> {
        if let Some(over) = &self.over {
            Arc::make_mut(&mut known).merge(over);
        }
        known
    }

    /// Holds what the client was told against all replies, of a key with so many `owners`; `None` if it was told nothing. `began`
    /// says when it asked, in the cluster's milliseconds.
    pub(super) fn staleness(
        &self,
        owners: usize,
        last: Option<Stamp>,
        began: impl FnOnce() -> u64,
    ) -> Option<Staleness> {
        let told = self.told.as_ref()?;
        if !self.answered.iter().all(|(_, state)| Arc::ptr_eq(state, told)) {
            let known = self.seen(self.known(last));
            let missed =
                known.siblings().iter().filter(|it| !told.siblings().iter().any(|had| had.dot == it.dot));
            if let Some(oldest) = missed.clone().map(|it| it.written.millis()).min() {
                return Some(Staleness::Stale {
                    versions: missed.count() as u64,
                    age_ms: began().saturating_sub(oldest),
                });
            }
        }
        let replied = self.answered.iter().filter(|(target, _)| target.hint_for.is_none()).count();
        Some(if replied < owners { Staleness::Unverified } else { Staleness::Fresh })
    }

    /// What the first one that answered holds.
    pub(super) fn first(&self) -> Option<Arc<KeyState>> {
        self.answered.first().map(|(_, state)| state.clone())
    }

    /// The replicas that have answered, in that order.
    pub(super) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.answered.iter().map(|(target, _)| target.replica)
    }

    /// The owners that have not answered.
    pub(super) fn missed(&self, view: &View, tree: TreeId) -> Vec<NodeId> {
        view.placement(tree)
            .readers()
            .iter()
            .copied()
            .filter(|&it| !self.replicas().any(|answered| answered == it))
            .collect()
    }

    /// Whether nobody has answered who would know of a value that was written before the owners were gone.
    pub(super) fn is_of_stand_ins_alone(&self) -> bool {
        self.answered.iter().all(|(target, _)| target.hint_for.is_some())
    }

    /// The owners that hold less than is `known`. What a fallback lacks is none of its business.
    pub(super) fn lagging(&self, known: &KeyState) -> Vec<Target> {
        let lags = |(target, state): &&(Target, Arc<KeyState>)| {
            target.hint_for.is_none() && !std::ptr::eq(&**state, known) && state.lacks_of(known)
        };
        self.answered.iter().filter(lags).map(|(target, _)| *target).collect()
    }

    /// Takes an answer in.
    pub(super) fn take(&mut self, Answer { target, result }: Answer<Arc<KeyState>>) {
        match result {
            Ok(state) if state.siblings().is_empty() => {
                if !state.context().is_empty() {
                    Arc::make_mut(self.over.get_or_insert_default()).merge(&state);
                }
                self.answered.push((target, Arc::default()));
            }
            Ok(state) => self.answered.push((target, state)),
            Err(reason) => self.failed.push((target.replica, reason)),
        }
    }

    /// Takes in the answer of an owner that is being filled. It does not count yet.
    pub(super) fn take_incomplete(&mut self, owner: NodeId, state: Arc<KeyState>) {
        self.failed.push((owner, "it is still being filled".to_owned()));
        self.incomplete.push((owner, state));
    }

    /// Whether the answers would be so many, once those owners are filled.
    pub(super) fn will_count(&self, needed: usize) -> bool {
        self.counted() + self.incomplete.len() >= needed
    }

    /// Lets such owners stand in for themselves.
    pub(super) fn count_incomplete(&mut self) {
        for (replica, state) in std::mem::take(&mut self.incomplete) {
            self.take(Answer { target: Target { replica, hint_for: Some(replica) }, result: Ok(state) });
        }
    }

    /// The answers that count towards the consistency level.
    pub(super) fn counted(&self) -> usize {
        self.answered.len()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_storage::{Actor, Content, Dot};

    use super::*;

    const fn owner(replica: u64) -> Target {
        Target { replica: NodeId(replica), hint_for: None }
    }

    const fn stand_in(replica: u64, owner: u64) -> Target {
        Target { replica: NodeId(replica), hint_for: Some(NodeId(owner)) }
    }

    fn refused<T>(target: Target) -> Answer<T> {
        Answer { target, result: Err("no".to_owned()) }
    }

    fn quorum(owners: [u64; 3], needed: usize) -> Quorum {
        Quorum { owners: owners.map(NodeId).into(), needed }
    }

    #[test]
    fn while_owners_change_a_write_needs_its_quorum_of_both_and_who_stays_counts_twice() {
        let is_enough = |owners: &[u64]| {
            let mut stored =
                Stored::new([Some(quorum([2, 3, 4], 2)), Some(quorum([1, 2, 3], 2))], &Targets::default());
            owners.iter().for_each(|&it| stored.take(Answer { target: owner(it), result: Ok(()) }));
            stored.shortfall().is_none()
        };
        assert!(is_enough(&[2, 3]) && is_enough(&[1, 2, 4]));
        assert!(!is_enough(&[1, 2]) && !is_enough(&[3, 4]));
    }

    fn taken(stand_ins_counted: usize, answers: impl IntoIterator<Item = Answer<()>>) -> Stored {
        let mut stored =
            Stored { quorums: [Some((quorum([1, 2, 3], 3), stand_ins_counted)), None], ..Stored::default() };
        answers.into_iter().for_each(|answer| stored.take(answer));
        stored
    }

    #[test]
    fn stand_ins_count_only_as_far_as_owners_were_too_few() {
        let answers =
            || [owner(1), stand_in(4, 2), stand_in(5, 3)].map(|target| Answer { target, result: Ok(()) });
        let counted = [0, 1, 2].map(|most| taken(most, answers()).shortfall());
        assert_eq!(counted, [Some((1, 3)), Some((2, 3)), None]);
        assert_eq!(
            taken(0, answers()).have().collect::<Vec<_>>(),
            [1, 4, 5].map(NodeId),
            "they have it all the same"
        );
    }

    #[test]
    fn an_owner_has_missed_a_write_unless_it_or_its_stand_in_has_it() {
        let ok = |target| Answer { target, result: Ok(()) };
        assert_eq!(taken(1, [refused(owner(1)), ok(owner(2))]).missed, [NodeId(1)]);
        assert_eq!(taken(1, [refused(stand_in(4, 1))]).missed, [NodeId(1)], "not the one who stood in");
        assert_eq!(taken(1, [refused(owner(1)), refused(stand_in(4, 1))]).missed, [NodeId(1)], "once");
        assert_eq!(taken(1, [refused(owner(1)), ok(stand_in(4, 1))]).missed, []);
    }

    fn state(seq: u64, value: &'static [u8]) -> KeyState {
        let mut state = KeyState::default();
        state.put(&Causal::default(), Dot { actor: Actor(7), seq }, Content::Value(value.into()), 0);
        state
    }

    fn held(answers: impl IntoIterator<Item = (Target, KeyState)>) -> Held {
        let mut held = Held::default();
        answers
            .into_iter()
            .for_each(|(target, state)| held.take(Answer { target, result: Ok(Arc::new(state)) }));
        held
    }

    #[test]
    fn owners_that_lack_what_others_hold_lag_and_stand_ins_never_do() {
        let nothing = KeyState::default;
        let held = held([(owner(1), state(1, b"a")), (owner(2), nothing()), (stand_in(4, 3), nothing())]);
        let known = held.known(None);
        assert_eq!(*known, state(1, b"a"));
        assert_eq!(held.lagging(&known), [owner(2)]);
        assert!(!held.is_of_stand_ins_alone());
    }

    #[test]
    fn a_failure_is_no_answer() {
        let mut held = held([(stand_in(4, 1), state(1, b"a"))]);
        held.take(refused(owner(1)));
        assert_eq!((held.counted(), held.failed.len()), (1, 1));
        assert!(held.is_of_stand_ins_alone());
    }
}
