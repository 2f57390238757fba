//! Last-writer-wins (LWW) resolution: decides which of two versions was written last, even if one has a
//! timestamp from a wrong clock.
//!
//! This module reads no clock. The caller passes the highest timestamp that a correct clock can have issued.

use super::{HlcTimestamp, KeyState, StoredSibling};
use std::cmp::Ordering;

/// A version that was written last, but would lose to another version by its HLC timestamp.
#[derive(Debug, Clone)]
pub(crate) struct DisplacedWrite {
    pub(crate) version: StoredSibling,
    /// The timestamp with which the version must be rewritten in order to win.
    pub(crate) new_timestamp: HlcTimestamp,
}

impl HlcTimestamp {
    /// True if this timestamp's time is above `max_plausible`, the highest that a correct clock can have
    /// issued. False if `max_plausible` is `None`.
    #[must_use]
    pub fn is_ahead_of(self, max_plausible: Option<Self>) -> bool {
        max_plausible.is_some_and(|max_plausible| self.without_epoch() > max_plausible)
    }
}

impl KeyState {
    /// Merges another replica's response into this state, to be returned to a client or sent to other
    /// replicas.
    ///
    /// Siblings are merged as usual. Of two LWW versions, the one that was written last is kept with its own
    /// state, unmerged. A merged context would tell a replica that holds the losing version that it was
    /// superseded, and each replica must decide that for itself. `max_plausible` is the highest plausible
    /// timestamp, if known.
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

    /// True if a replica that responded with `self` needs read repair, given `known`, the merged responses of
    /// several replicas.
    #[must_use]
    pub fn is_stale_against(&self, known: &Self) -> bool {
        if known.timestamp().is_some() { self.siblings != known.siblings } else { self != known }
    }

    /// Returns the version of the two states that was written last, if it has the lower timestamp. That
    /// happens if the other timestamp is too far in the future, or is in a later epoch that this version's
    /// writer did not know. Returns `None` if `max_plausible` is `None`, because cluster time is then
    /// unknown.
    pub(crate) fn find_displaced(
        &self,
        other: &Self,
        max_plausible: Option<HlcTimestamp>,
    ) -> Option<DisplacedWrite> {
        let ours = self.lww_version()?;
        let theirs = other.lww_version()?;
        let (lesser, greater, seen) = match ours.cmp(&theirs) {
            Ordering::Less => (ours, theirs, &other.context),
            Ordering::Equal | Ordering::Greater => (theirs, ours, &self.context),
        };
        let (timestamp, version) = lesser;
        let (higher_timestamp, other) = greater;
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

    /// The LWW version with its timestamp. The pair sorts in the order in which such versions are merged.
    fn lww_version(&self) -> Option<(HlcTimestamp, &StoredSibling)> {
        self.siblings.iter().find_map(|sibling| Some((sibling.timestamp()?, sibling)))
    }
}
