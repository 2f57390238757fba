//! What acceptors vote on, and what an operation makes of it. Carries no change out twice.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Change, Expect, Floor, Operation, OperationId, Outcome, Version, Versioned};
use crate::rule::Rule;

/// So many changes are remembered whatever their age. Few in tests, so that short schedules forget.
const REMEMBERED_MIN: usize = if cfg!(test) { 2 } else { 16 };
/// And up to so many while they are young.
const REMEMBERED_MAX: usize = 512;
/// Twice a client's usual timeout, in microseconds.
const YOUNG: u64 = 10_000_000;

/// One register.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    value: Option<Bytes>,
    version: Version,
    dependencies: Bytes,
    /// Changes that somebody may ask about again, oldest first.
    remembered: Vec<Remembered>,
    /// Changes born up to this time may have been pushed out of those.
    evicted: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    id: OperationId,
    /// As [`Change::settled`]: this entry stands for those changes too.
    settled: u64,
    applied: Option<Version>,
}

impl State {
    /// Of a register that a majority knows nothing of. It may be one that they have forgotten.
    pub(super) fn above(floor: Floor) -> Self {
        let floor = if Rule::FreshFloor.is_off() { Floor::default() } else { floor };
        Self { version: floor.version, evicted: floor.born, ..Self::default() }
    }

    /// What must outlast it.
    pub(super) fn floor(&self) -> Floor {
        let born = self.remembered.last().map_or(0, |it| it.id.born).max(self.evicted);
        Floor { version: self.version, born, ..Floor::default() }
    }

    /// This state with `version`, or `None` if its version is already that high.
    pub(super) fn raised_to(&self, version: Version) -> Option<Self> {
        (self.version < version).then(|| Self { version, ..self.clone() })
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.value.is_none()
    }

    pub(super) fn current(&self) -> Option<Versioned> {
        self.value.clone().map(|value| Versioned { value, version: self.version })
    }

    pub(super) fn dependencies(&self) -> Bytes {
        self.dependencies.clone()
    }

    /// About how much memory it takes, in bytes.
    pub(super) fn weight(&self) -> usize {
        let bytes = self.value.as_ref().map_or(0, Bytes::len) + self.dependencies.len();
        size_of::<Self>() + bytes + self.remembered.capacity() * size_of::<Remembered>()
    }

    /// Carries an operation out. The outcome holds once this state, or one made from it, is chosen.
    pub(super) fn apply(&mut self, operation: &Operation) -> Outcome {
        match operation {
            Operation::Read | Operation::Sweep => Outcome::Found(self.current()),
            Operation::Change(change) => self.change(change),
            &Operation::Resolve(id) => self.recall(id, false).unwrap_or_else(|| {
                self.remember(Remembered { id, settled: 0, applied: None });
                Outcome::Cancelled
            }),
        }
    }

    fn change(&mut self, change: &Change) -> Outcome {
        let fits = match &change.expect {
            None => true,
            Some(Expect::Absent) => self.is_absent(),
            Some(Expect::Value(value)) => self.value.as_ref() == Some(value),
            Some(Expect::Version(version)) => !self.is_absent() && self.version == *version,
        };
        let is_keyed = change.settled == Change::KEYED;
        match self.recall(change.id, is_keyed) {
            // A keyed attempt gets the first attempt's result, even if its condition holds by now.
            Some(Outcome::Cancelled) if !fits || is_keyed && change.expect.is_some() => {
                return Outcome::Mismatch(self.current());
            }
            Some(outcome) => return outcome,
            None => {}
        }
        if fits {
            self.version = self.version.saturating_add(1);
            (self.value, self.dependencies) = (change.value.clone(), change.dependencies.clone());
        }
        let (id, applied) = (change.id, fits.then_some(self.version));
        if fits || !Rule::RecordMiss.is_off() {
            let settled = if is_keyed { Change::KEYED } else { change.settled.min(id.born) };
            self.remember(Remembered { id, settled, applied });
        }
        applied.map_or_else(|| Outcome::Mismatch(self.current()), Outcome::Applied)
    }

    /// What came of a change; `None` if it surely is new.
    fn recall(&self, id: OperationId, is_keyed: bool) -> Option<Outcome> {
        let is_same_change = |known: &&Remembered| {
            let ignores_time = is_keyed || known.settled == Change::KEYED;
            known.id.client == id.client && (ignores_time || known.id.born == id.born)
        };
        if let Some(known) = self.remembered.iter().find(is_same_change).filter(|_| !Rule::Dedup.is_off()) {
            return Some(known.applied.map_or(Outcome::Cancelled, Outcome::Applied));
        }
        let is_settled = self.remembered.iter().any(|it| it.stands_for(id)) && !Rule::Settled.is_off();
        let is_evicted = id.born <= self.evicted && !Rule::Evicted.is_off();
        (is_settled || is_evicted).then(|| Outcome::Forgotten(self.floor().born))
    }

    fn remember(&mut self, new: Remembered) {
        let all = &mut self.remembered;
        all.retain(|it| !new.stands_for(it.id));
        all.insert(all.partition_point(|it| it.id < new.id), new);
        let old = all.partition_point(|it| it.id.born < new.id.born.saturating_sub(YOUNG));
        let going =
            old.clamp(all.len().saturating_sub(REMEMBERED_MAX), all.len().saturating_sub(REMEMBERED_MIN));
        self.evicted = all.drain(..going).map(|it| it.id.born).fold(self.evicted, u64::max);
    }
}

impl Remembered {
    const fn stands_for(&self, id: OperationId) -> bool {
        id.client == self.id.client && id.born < self.settled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: u64 = 7;

    fn keyed(key: u64, born: u64, expect: Expect) -> Operation {
        Operation::Change(Change {
            id: OperationId { born, client: key },
            settled: Change::KEYED,
            expect: Some(expect),
            value: Some(Bytes::from_static(b"value")),
            dependencies: Bytes::new(),
        })
    }

    #[test]
    fn attempts_with_one_idempotency_key_are_one_change() {
        let mut state = State::default();
        for born in [100, 200, 50] {
            assert_eq!(state.apply(&keyed(KEY, born, Expect::Absent)), Outcome::Applied(1));
        }
        let resolve = Operation::Resolve(OperationId { born: 300, client: KEY });
        assert_eq!(state.apply(&resolve), Outcome::Applied(1));
    }

    #[test]
    fn a_keyed_change_that_met_a_mismatch_or_was_resolved_is_never_applied() {
        let mut state = State::default();
        assert_eq!(state.apply(&keyed(KEY, 100, Expect::Version(1))), Outcome::Mismatch(None));
        assert_eq!(state.apply(&keyed(KEY + 1, 150, Expect::Absent)), Outcome::Applied(1));
        assert_eq!(state.apply(&keyed(KEY, 200, Expect::Version(1))), Outcome::Mismatch(state.current()));
        state.apply(&Operation::Resolve(OperationId { born: 300, client: KEY + 2 }));
        state.apply(&keyed(KEY + 2, 400, Expect::Version(1)));
        assert_eq!(state.version, 1);
    }

    #[test]
    fn a_keyed_attempt_that_is_older_than_the_remembered_changes_is_not_applied() {
        let mut state = State::default();
        for key in 1..=REMEMBERED_MIN as u64 + 1 {
            state.apply(&keyed(key, 2 * key * YOUNG, Expect::Version(9)));
        }
        assert!(matches!(state.apply(&keyed(1, YOUNG, Expect::Absent)), Outcome::Forgotten(_)));
    }
}
