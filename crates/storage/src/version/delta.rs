//! Owns the short form of a key state, for a replica that holds all of its siblings but one. Refuses to mean anything of its own: the
//! receiver puts the very same state together, or asks for all of it.

use super::{Dot, DotSet, KeyState, StoredSibling};
use crate::format::encode_padded;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

/// To leave out less than a packet is not worth the risk of a second round trip.
const SAVED_BYTES_MIN: usize = 1200;
/// What a sibling takes beside its value, about.
const SIBLING_BYTES: usize = 20;

/// A key state with one sibling spelled out, and the others named.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StateDelta {
    new: StoredSibling,
    others: DotSet,
    context: DotSet,
    /// Of the whole state.
    digest: u128,
}

impl KeyState {
    /// This state for who lacks the version `new` alone; `None` if that is hardly shorter, or there is no such version.
    #[must_use]
    pub fn delta(&self, new: Dot) -> Option<StateDelta> {
        let others = self.siblings.iter().filter(|it| it.dot != new);
        if others.clone().map(|sibling| SIBLING_BYTES + sibling.content.value_bytes()).sum::<usize>()
            < SAVED_BYTES_MIN
        {
            return None;
        }
        Some(StateDelta {
            new: self.siblings.iter().find(|it| it.dot == new)?.clone(),
            others: others.map(|it| it.dot).collect(),
            context: self.context.clone(),
            digest: digest(self),
        })
    }
}

impl StateDelta {
    /// The state that it was made of; `None` unless `local` has all the other siblings.
    #[must_use]
    pub fn reconstruct(self, local: &KeyState) -> Option<KeyState> {
        let others = local.siblings.iter().filter(|it| self.others.contains(it.dot));
        let mut siblings: Vec<_> = others.cloned().collect();
        siblings.insert(siblings.partition_point(|it| *it < self.new), self.new);
        KeyState::checked(siblings, self.context).filter(|state| digest(state) == self.digest)
    }
}

fn digest(state: &KeyState) -> u128 {
    xxh3_128(&encode_padded(0, state, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Content};
    use proptest::prelude::*;

    const NEW: Dot = Dot::new(Actor(2), 1);

    /// A sibling for each actor that has a byte, filled with it.
    fn state(bytes: [Option<u8>; 5]) -> KeyState {
        let mut state = KeyState::default();
        for (actor, byte) in (0..).zip(bytes).filter_map(|(actor, byte)| Some((Actor(actor), byte?))) {
            state.put(
                &DotSet::EMPTY,
                Dot::new(actor, 1),
                Content::Value(vec![byte; SAVED_BYTES_MIN].into()),
                0,
            );
        }
        state
    }

    proptest! {
        #[test]
        fn delta_reconstructs_the_state_only_with_all_other_siblings(
            held in prop::array::uniform5(prop::option::weighted(0.8, 0..2_u8)),
        ) {
            let sent = state([Some(0), None, Some(0), Some(1), None]);
            let delta = sent.delta(NEW).unwrap();
            prop_assert!(encode_padded(0, &delta, 0).len() < SAVED_BYTES_MIN + 64);
            prop_assert_eq!(delta.reconstruct(&state(held)), matches!(held, [Some(0), _, _, Some(1), _]).then_some(sent));
        }
    }

    #[test]
    fn single_version_has_no_delta() {
        assert!(state([None, None, Some(0), None, None]).delta(NEW).is_none());
    }
}
