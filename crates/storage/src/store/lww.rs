//! Owns what becomes of versions from a clock that was too far ahead, in buckets that keep the latest. Runs under the store's
//! lock; every way into the store goes through `StoreState::merge`, and so through here.
//!
//! Versions are merged by their stamps alone, so that replicas that have met the same versions hold the same. A stamp
//! from too far ahead would win that for as long as the clock was wrong. So a replica that knows the time has two duties:
//!
//! - What is written over such a version begins the key's next epoch ([`HlcTimestamp`]), and is later than it. No key is ever
//!   frozen.
//! - If such a version would take the place of one that has a true stamp, that one is **written again** in the next
//!   epoch, under a dot of this replica. So is one that is older than what is held by its epoch alone, in that epoch.
//!
//! Nothing is turned away and no merge depends on who does it and when, so trees, clocks and exchanges need not know: the
//! version that lost was seen and overwritten, like any other.

use super::replica::StoreState;
use crate::engine::WriteBatch;
use crate::key::StoreKey;
use crate::version::{DisplacedWrite, Dot, HlcTimestamp, KeyState, NewVersion};

impl StoreState {
    /// The stamp of a version that is written now over the one held.
    pub(super) fn next_timestamp(&self, current: Option<HlcTimestamp>) -> HlcTimestamp {
        let earliest = self.hlc.as_ref().map_or(HlcTimestamp::at(0), |hlc| hlc.min_next());
        let Some(current) = current else { return earliest };
        let later = current.next().max(earliest.in_epoch_of(current));
        if current.is_ahead_of(self.max_plausible_timestamp()) {
            earliest.in_epoch_after(current).unwrap_or(later)
        } else {
            later
        }
    }

    /// The last stamp that a clock which is right can have given; `None` while nobody can tell.
    pub(super) fn max_plausible_timestamp(&self) -> Option<HlcTimestamp> {
        self.hlc.as_ref()?.max_plausible()
    }

    /// Puts a version in its place in `state`, with the clock that names the next one; returns the dot it has now.
    pub(super) fn rewrite_displaced(
        &mut self,
        key: &StoreKey,
        state: &mut KeyState,
        DisplacedWrite { version, new_timestamp: due }: DisplacedWrite,
        batch: &mut WriteBatch,
    ) -> Dot {
        let (group, dot) = (self.group_of(key), self.next_dot(key));
        state.put_lww(dot, due, NewVersion { content: version.content, dependencies: version.dependencies });
        self.clocks.or_default(group).insert(dot);
        self.put_clock(batch, group, [dot.actor]);
        self.counters.lww_rewrites += 1;
        dot
    }
}
