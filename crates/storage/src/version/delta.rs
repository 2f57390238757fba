//! Delta encoding of a key state, for a replica that already has all siblings but those of one write.
//!
//! The receiver either reconstructs exactly the sender's state, or requests the full state.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{Dot, DotSet, KeyState, StoredSibling};
use crate::format::encode_padded;

/// The least saving for which a delta is used. Saving less than a packet is not worth the risk of a second
/// round trip.
const SAVED_BYTES_MIN: usize = 1200;
/// The approximate encoded size of a sibling, excluding its value.
const SIBLING_BYTES: usize = 20;

/// A key state that carries the siblings of one write in full, and only the dots of the others.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StateDelta {
    new: Vec<StoredSibling>,
    others: DotSet,
    context: DotSet,
    /// The hash of the full state, against which the reconstruction is verified.
    digest: u128,
}

impl KeyState {
    /// Returns the delta for a replica that lacks only the write whose first dot is `first`. Returns `None`
    /// if that would save less than 1,200 bytes.
    #[must_use]
    pub fn delta(&self, first: Dot) -> Option<StateDelta> {
        let is_new = |sibling: &&StoredSibling| sibling.dot.actor == first.actor && sibling.dot >= first;
        let others = self.siblings.iter().filter(|sibling| !is_new(sibling));
        if others.clone().map(|sibling| SIBLING_BYTES + sibling.content.value_bytes()).sum::<usize>()
            < SAVED_BYTES_MIN
        {
            return None;
        }
        Some(StateDelta {
            new: self.siblings.iter().filter(is_new).cloned().collect(),
            others: others.map(|it| it.dot).collect(),
            context: self.context.clone(),
            digest: digest(self),
        })
    }
}

impl StateDelta {
    /// Reconstructs the full state with the siblings of the local state `local`. Returns `None` unless
    /// `local` has all the other siblings.
    #[must_use]
    pub fn reconstruct(self, local: &KeyState) -> Option<KeyState> {
        let others = local.siblings.iter().filter(|it| self.others.contains(it.dot));
        let mut siblings = Vec::with_capacity(local.siblings.len() + self.new.len());
        siblings.extend(others.cloned().chain(self.new));
        siblings.sort();
        KeyState::checked(siblings, self.context).filter(|state| digest(state) == self.digest)
    }
}

fn digest(state: &KeyState) -> u128 {
    xxh3_128(&encode_padded(0, state, 0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::version::{Actor, Content};

    const NEW: Dot = Dot::new(Actor(2), 1);

    /// A state with one sibling for each actor that has a byte in `bytes`. The sibling's value repeats that
    /// byte.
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
