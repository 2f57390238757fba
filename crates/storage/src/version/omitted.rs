//! Key states without the values that their receiver is known to have seen.
//!
//! The sender still names each omitted version. Otherwise the receiver would take that version for superseded.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Dot, DotSet, KeyState, StoredSibling};
use crate::format::encode_padded;

/// The length from which a value takes more space than the name of its version.
const OMITTED_BYTES_MIN: usize = 16;

/// The name of a sibling that was left out of a key state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedVersion {
    pub(crate) dot: Dot,
    /// The hash of the sibling, which reveals a dot that was used for two contents.
    #[serde(with = "postcard::fixint::le")]
    hash: u64,
}

impl OmittedVersion {
    fn of(sibling: &StoredSibling) -> Self {
        Self { dot: sibling.dot, hash: xxh3_64(&encode_padded(0, sibling, 0)) }
    }
}

/// How the receiver's state compares with the versions that a sender has omitted. The variants are in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OmissionOutcome {
    /// The receiver has all these versions.
    Equal,
    /// The receiver has superseded one of the versions, or has freed its value.
    ReceiverIsAhead,
    /// The receiver has another content for one of the dots.
    ReusedDot,
}

impl KeyState {
    /// Returns this state without the values whose dots are in the receiver's replica clock `seen`, and the names of those
    /// versions. Returns `None` if no value can be omitted.
    pub(crate) fn omit_seen(&self, seen: &DotSet) -> Option<(Self, Vec<OmittedVersion>)> {
        let omitted = self.siblings.iter().filter(|sibling| self.can_omit(sibling, seen));
        let omitted = Vec::from_iter(omitted.map(OmittedVersion::of));
        (!omitted.is_empty()).then(|| (self.filtered(|sibling| !self.can_omit(sibling, seen)), omitted))
    }

    fn can_omit(&self, sibling: &StoredSibling, seen: &DotSet) -> bool {
        sibling.content.value_bytes() >= OMITTED_BYTES_MIN
            && seen.contains(sibling.dot)
            && self.siblings_with(sibling.dot).len() == 1
    }

    /// Returns this state with the siblings of the receiver's state `local` in place of the `omitted` versions. Returns
    /// `None` if the result would not be a valid state.
    pub(crate) fn with_omitted(
        &self,
        omitted: &[OmittedVersion],
        local: &Self,
    ) -> Option<(Self, OmissionOutcome)> {
        let mut siblings = self.siblings.clone();
        let mut outcome = OmissionOutcome::Equal;
        for version in omitted {
            let own = local.siblings_with(version.dot);
            outcome = outcome.max(match own {
                [sibling] if OmittedVersion::of(sibling) == *version => OmissionOutcome::Equal,
                _ if own.iter().any(|sibling| OmittedVersion::of(sibling) == *version) => {
                    OmissionOutcome::ReceiverIsAhead
                }
                _ if own.iter().all(StoredSibling::is_freed) => OmissionOutcome::ReceiverIsAhead,
                _ => OmissionOutcome::ReusedDot,
            });
            siblings.extend(own.iter().cloned());
        }
        siblings.sort();
        Some((Self::checked(siblings, self.context.clone())?, outcome))
    }

    /// The siblings that have `dot`. There are several only if the dot was reused.
    fn siblings_with(&self, dot: Dot) -> &[StoredSibling] {
        let from = self.siblings.partition_point(|sibling| sibling.dot < dot);
        &self.siblings[from..self.siblings.partition_point(|sibling| sibling.dot <= dot)]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::version::{Actor, Content};

    /// A state with one sibling for each actor that has a byte in `bytes`. The sibling's value repeats that byte.
    fn state(bytes: [Option<u8>; 3]) -> KeyState {
        let mut state = KeyState::default();
        for (actor, byte) in (0..).zip(bytes).filter_map(|(actor, byte)| Some((Actor(actor), byte?))) {
            state.put(&DotSet::EMPTY, Dot::new(actor, 1), Content::Value(vec![byte; 100].into()), 0);
        }
        state
    }

    proptest! {
        #[test]
        fn receiver_restores_the_state_or_notices_that_its_own_differs(
            held in prop::array::uniform3(prop::option::weighted(0.8, 0..2_u8)),
        ) {
            let sent = state([Some(0); 3]);
            let seen = DotSet::from_iter([0, 1].map(|actor| Dot::new(Actor(actor), 1)));
            let (rest, omitted) = sent.omit_seen(&seen).unwrap();
            prop_assert_eq!((rest.value_bytes(), omitted.len()), (100, 2));
            let (restored, outcome) = rest.with_omitted(&omitted, &state(held)).unwrap();
            let expected = match held {
                [Some(0), Some(0), _] => OmissionOutcome::Equal,
                [Some(1), _, _] | [_, Some(1), _] => OmissionOutcome::ReusedDot,
                _ => OmissionOutcome::ReceiverIsAhead,
            };
            prop_assert_eq!((outcome, restored == sent), (expected, expected == OmissionOutcome::Equal));
        }
    }
}
