//! Last-writer-wins (LWW) resolution: decides which of two versions was written last, even if one has a
//! timestamp from a wrong clock.
//!
//! This module reads no clock. The caller passes the highest timestamp that a correct clock can have issued.

use super::{HlcTimestamp, KeyState, LwwTime, StoredSibling};

/// A version that was written last, but would lose to another version by its HLC timestamp.
#[derive(Debug, Clone)]
pub(crate) struct DisplacedWrite {
    pub(crate) version: StoredSibling,
    /// The time with which the version must be rewritten in order to win.
    pub(crate) new_time: LwwTime,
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
        let (Some((_, ours)), Some((_, theirs))) = (self.lww_version(), other.lww_version()) else {
            self.merge(other);
            return;
        };
        let other_wins = match self.find_displaced(other, max_plausible) {
            Some(DisplacedWrite { version, .. }) => other.has(version.dot),
            None => theirs.is_later_than(ours),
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
    /// happens if the other timestamp comes from a wrong clock, or is in a later epoch that this version's
    /// writer did not know. Returns `None` if `max_plausible` is `None`, because cluster time is then
    /// unknown.
    pub(crate) fn find_displaced(
        &self,
        other: &Self,
        max_plausible: Option<HlcTimestamp>,
    ) -> Option<DisplacedWrite> {
        let ours = self.lww_version()?;
        let theirs = other.lww_version()?;
        let (lesser, greater, seen) = if theirs.1.is_later_than(ours.1) {
            (ours, theirs, &other.context)
        } else {
            (theirs, ours, &self.context)
        };
        let (time @ LwwTime { timestamp, .. }, version) = lesser;
        let (higher, other) = greater;
        if max_plausible.is_none() || version.dot == other.dot || time.is_implausible(max_plausible) {
            return None;
        }
        let timestamp = if higher.is_implausible(max_plausible) {
            timestamp.in_epoch_after(higher.timestamp)?
        } else if timestamp.without_epoch() > higher.timestamp.without_epoch() && !seen.contains(version.dot)
        {
            timestamp.in_epoch_of(higher.timestamp)
        } else {
            return None;
        };
        Some(DisplacedWrite { version: version.clone(), new_time: LwwTime { timestamp, ..time } })
    }

    /// The LWW version with its write time.
    fn lww_version(&self) -> Option<(LwwTime, &StoredSibling)> {
        self.siblings.iter().find_map(|sibling| Some((sibling.lww_time()?, sibling)))
    }
}
