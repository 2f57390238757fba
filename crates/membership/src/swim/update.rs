//! Membership updates, and the precedence order that decides which of two updates wins.

use serde::{Deserialize, Serialize};

use super::record::{Incarnation, RecordVersion};
use crate::identity::NodeId;

/// A statement about one member's state, as carried by gossip and push/pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Update {
    pub(super) subject: NodeId,
    pub(super) record_version: RecordVersion,
    pub(super) incarnation: Incarnation,
    pub(super) claim: ClaimedState,
}

/// The state that an update claims for its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ClaimedState {
    /// The subject is known only from a persisted member list. Its current state is unknown.
    Restored,
    Alive,
    Suspect {
        /// The node whose probe failed. Independent accusers shorten the suspicion timeout.
        by: NodeId,
    },
    Down,
    /// The subject left gracefully.
    Left,
}

impl ClaimedState {
    /// Returns true if the subject is claimed to be alive or suspect.
    pub(super) fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect { .. })
    }
}

impl Update {
    /// Returns the key that orders updates about one subject. The greater key wins.
    ///
    /// As in SWIM §4.2, suspect overrides alive within an incarnation, and down overrides suspect. A higher
    /// incarnation overrides all three. In addition, a newer record version overrides everything, and left is
    /// final for a record version.
    fn precedence(&self) -> (RecordVersion, u8, Incarnation, u8) {
        let (stage, severity) = match self.claim {
            ClaimedState::Restored => (0, 0),
            ClaimedState::Alive => (1, 0),
            ClaimedState::Suspect { .. } => (1, 1),
            ClaimedState::Down => (1, 2),
            ClaimedState::Left => (2, 0),
        };
        let incarnation = if stage == 1 { self.incarnation } else { Incarnation::default() };
        (self.record_version, stage, incarnation, severity)
    }

    /// Returns the subject and the precedence as bytes. Two updates about one subject give equal bytes if
    /// neither overrides the other.
    pub(super) fn canonical_bytes(&self) -> impl Iterator<Item = u8> + use<> {
        let (record_version, stage, incarnation, severity) = self.precedence();
        let RecordVersion { generation, revision, digest } = record_version;
        let numbers = [self.subject.0, generation.get(), revision.into(), digest, incarnation.get()];
        numbers.into_iter().flat_map(u64::to_be_bytes).chain([stage, severity])
    }

    /// Returns true if this update takes precedence over `known`.
    pub(super) fn overrides(&self, known: &Self) -> bool {
        self.precedence() > known.precedence()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swim::record::Generation;

    fn update(generation: u64, incarnation: u64, claim: ClaimedState) -> Update {
        Update {
            subject: NodeId(1),
            record_version: RecordVersion {
                generation: Generation::new(generation).unwrap(),
                revision: 0,
                digest: 9,
            },
            incarnation: Incarnation::new(incarnation).unwrap(),
            claim,
        }
    }

    #[test]
    fn updates_are_ordered_by_precedence() {
        let suspect = ClaimedState::Suspect { by: NodeId(2) };
        let rising = [
            update(1, 5, ClaimedState::Restored),
            update(1, 0, ClaimedState::Alive),
            update(1, 0, suspect),
            update(1, 0, ClaimedState::Down),
            update(1, 1, ClaimedState::Alive),
            update(1, 2, suspect),
            update(1, 0, ClaimedState::Left),
            update(2, 0, ClaimedState::Restored),
            update(2, 0, ClaimedState::Alive),
        ];
        for (i, earlier) in rising.iter().enumerate() {
            assert!(!earlier.overrides(earlier));
            for later in &rising[i + 1..] {
                assert!(later.overrides(earlier) && !earlier.overrides(later), "{earlier:?} {later:?}");
            }
        }
    }

    #[test]
    fn accuser_does_not_affect_precedence() {
        let [one, two] = [2, 3].map(|by| update(1, 0, ClaimedState::Suspect { by: NodeId(by) }));
        assert!(!one.overrides(&two) && !two.overrides(&one));
    }
}
