//! Last-writer-wins (LWW) buckets: assigning HLC timestamps, and handling versions from a clock that was too
//! far ahead.
//!
//! This code runs under the store's lock. Every version from another node enters through `StoreState::merge`,
//! and so passes through here.
//!
//! Versions are merged by their timestamps alone, so replicas that have seen the same versions hold the same
//! state. A coordinator that does not know cluster time can issue a timestamp from the future, which would win
//! every merge until real time caught up with it. A replica that knows cluster time therefore does two things with
//! an [implausible](LwwTime::is_implausible) version:
//!
//! - A write over such a version begins the key's next epoch ([`HlcTimestamp`]), and so has a higher
//!   timestamp. No key ever becomes unwritable.
//! - If such a version would supersede one with a plausible timestamp, the latter is **rewritten** in the
//!   next epoch, under a dot of this replica. A version that is below the stored one only because of its
//!   epoch is rewritten in the stored version's epoch.
//!
//! No version is discarded unmerged, and no merge depends on where or when it runs. Merkle trees, replica
//! clocks and exchanges therefore need no special case: the losing version was seen and superseded like any
//! other.

use super::replica::StoreState;
use crate::engine::WriteBatch;
use crate::key::StoreKey;
use crate::version::{DisplacedWrite, Dot, HlcTimestamp, KeyState, LwwTime, NewVersion};

impl StoreState {
    /// The time for a new version that is written at `now`, and replaces a version with the time `current`.
    pub(super) fn next_lww_time(&self, now: LwwTime, current: Option<LwwTime>) -> LwwTime {
        let Some(current) = current else { return now };
        let later = current.timestamp.next().max(now.timestamp.in_epoch_of(current.timestamp));
        let timestamp = if current.is_implausible(self.max_plausible_timestamp()) {
            now.timestamp.in_epoch_after(current.timestamp).unwrap_or(later)
        } else {
            later
        };
        LwwTime { timestamp, ..now }
    }

    /// The highest timestamp that a correct clock can have issued; `None` while cluster time is unknown.
    pub(super) fn max_plausible_timestamp(&self) -> Option<HlcTimestamp> {
        self.hlc.as_ref()?.max_plausible()
    }

    /// Rewrites a displaced version into `state` under a new dot, and adds the updated replica clock to
    /// `batch`. Returns the new dot.
    pub(super) fn rewrite_displaced(
        &mut self,
        key: &StoreKey,
        state: &mut KeyState,
        DisplacedWrite { version, new_time }: DisplacedWrite,
        batch: &mut WriteBatch,
    ) -> Dot {
        let group = self.group_of(key);
        let dot = self.next_dot(key);
        state.put_lww(
            dot,
            new_time,
            NewVersion { dependencies: version.dependencies, ..version.content.into() },
        );
        self.clocks.or_default(group).insert(dot);
        self.put_clock(batch, group, [dot.actor]);
        self.counters.lww_rewrites += 1;
        dot
    }
}
