//! Owns what becomes of versions from a clock that was too far ahead, in buckets that keep the latest. Runs under the store's
//! lock; every way into the store goes through `Replica::merge`, and so through here.
//!
//! Versions are merged by their stamps alone, so that replicas that have met the same versions hold the same. A stamp
//! from too far ahead would win that for as long as the clock was wrong. So a replica that knows the time has two duties:
//!
//! - What is written over such a version begins the key's next epoch ([`Stamp`]), and is later than it. No key is ever
//!   frozen.
//! - If such a version would take the place of one that has a true stamp, that one is **written again** in the next
//!   epoch, under a dot of this replica. So is one that is older than what is held by its epoch alone, in that epoch.
//!
//! Nothing is turned away and no merge depends on who does it and when, so trees, clocks and exchanges need not know: the
//! version that lost was seen and overwritten, like any other.

use super::replica::Replica;
use crate::engine::Batch;
use crate::key::StoreKey;
use crate::version::{Dot, Draft, KeyState, Stamp, Wronged};

impl Replica {
    /// The stamp of a version that is written now over the one held.
    pub(super) fn next_stamp(&self, held: Option<Stamp>) -> Stamp {
        let least = self.stamps.as_ref().map_or(Stamp::at(0), |stamps| stamps.least());
        let Some(held) = held else { return least };
        let later = held.next().max(least.in_epoch_of(held));
        if held.is_ahead_of(self.last_stamp()) { least.in_epoch_after(held).unwrap_or(later) } else { later }
    }

    /// The last stamp that a clock which is right can have given; `None` while nobody can tell.
    pub(super) fn last_stamp(&self) -> Option<Stamp> {
        self.stamps.as_ref()?.last()
    }

    /// Puts a version in its place in `state`, with the clock that names the next one; returns the dot it has now.
    pub(super) fn write_again(
        &mut self,
        key: &StoreKey,
        state: &mut KeyState,
        Wronged { version, due }: Wronged,
        batch: &mut Batch,
    ) -> Dot {
        let (tree, dot) = (self.tree_of(key), self.next_dot(key));
        state.put_latest(dot, due, Draft { content: version.content, dependencies: version.dependencies });
        self.clocks.or_default(tree).insert(dot);
        self.put_clock(batch, tree, [dot.actor]);
        self.counters.written_again += 1;
        dot
    }
}
