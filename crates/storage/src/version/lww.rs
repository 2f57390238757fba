//! Owns which of two versions with stamps was written last, although a clock may have been wrong. Refuses to know the time:
//! it is told the last stamp that a clock which is right can have given.

use super::{HlcTimestamp, KeyState, StoredSibling};
use std::cmp::Ordering;

/// A version that was written last and would be lost to another by its stamp.
#[derive(Debug, Clone)]
pub(crate) struct DisplacedWrite {
    pub(crate) version: StoredSibling,
    /// The stamp by which it is the last.
    pub(crate) new_timestamp: HlcTimestamp,
}

impl HlcTimestamp {
    /// Whether the clock that gave it must have been wrong.
    #[must_use]
    pub fn is_ahead_of(self, max_plausible: Option<Self>) -> bool {
        max_plausible.is_some_and(|max_plausible| self.without_epoch() > max_plausible)
    }
}

impl KeyState {
    /// Takes in what another replica answered, to show it or to hand it on. Siblings merge. Of two versions with stamps the
    /// one that was written last stays, as its replica had it: a state that had seen both would tell a replica which holds
    /// the other that it was overwritten, and each is to judge that for itself.
    pub fn merge_response(&mut self, other: &Self, max_plausible: Option<HlcTimestamp>) {
        let (Some(ours), Some(theirs)) = (self.lww_version(), other.lww_version()) else {
            self.merge(other);
            return;
        };
        let other_wins = match self.find_displaced(other, max_plausible) {
            Some(DisplacedWrite { version, .. }) => other.has(version.dot),
            None => theirs > ours,
        };
        if other_wins {
            self.clone_from(other);
        }
    }

    /// Whether a replica that answered `self` lacks something of `known`, which was gathered from the answers of several.
    #[must_use]
    pub fn is_stale_against(&self, known: &Self) -> bool {
        if known.timestamp().is_some() { self.siblings != known.siblings } else { self != known }
    }

    /// The version of the two states that was written last, if its stamp says otherwise: the other's is from too far ahead,
    /// or of a later epoch that this one did not know of. `None` if nobody knows the time.
    pub(crate) fn find_displaced(
        &self,
        other: &Self,
        max_plausible: Option<HlcTimestamp>,
    ) -> Option<DisplacedWrite> {
        let (ours, theirs) = (self.lww_version()?, other.lww_version()?);
        let (lesser, greater, seen) = match ours.cmp(&theirs) {
            Ordering::Less => (ours, theirs, &other.context),
            Ordering::Equal | Ordering::Greater => (theirs, ours, &self.context),
        };
        let ((timestamp, version), (higher_timestamp, other)) = (lesser, greater);
        if max_plausible.is_none() || version.dot == other.dot || timestamp.is_ahead_of(max_plausible) {
            return None;
        }
        let new_timestamp = if higher_timestamp.is_ahead_of(max_plausible) {
            timestamp.in_epoch_after(higher_timestamp)?
        } else if timestamp.without_epoch() > higher_timestamp.without_epoch() && !seen.contains(version.dot)
        {
            timestamp.in_epoch_of(higher_timestamp)
        } else {
            return None;
        };
        Some(DisplacedWrite { version: version.clone(), new_timestamp })
    }

    /// The version with a stamp, in the order by which they are merged.
    fn lww_version(&self) -> Option<(HlcTimestamp, &StoredSibling)> {
        self.siblings.iter().find_map(|sibling| Some((sibling.timestamp()?, sibling)))
    }
}
