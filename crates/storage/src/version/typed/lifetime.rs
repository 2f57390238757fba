//! The rules that determine when each version of a key expires.
//!
//! A **lifetime** of a typed key begins with the write that creates the key. Later writes join the lifetime
//! that their coordinator sees. A change of expiry names its lifetime, so it never affects a value that was
//! assigned or created independently.
//!
//! The rules read no clock, so replicas with the same state compute the same times. A time that has passed only
//! hides a version: another replica may hold a change that extends the version's lifetime.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Element, EntryName};
use crate::version::{Content, Dot, DotSet, KeyState, StoredSibling, WrittenAt};

/// The expiry time of a version that does not expire, where times are compared.
pub(super) const NEVER: u64 = u64::MAX;
/// The expiry time of an entry that lost against a concurrent write of another type.
pub(super) const REPLACED: u64 = 0;

/// Identifies one lifetime of a typed key, from the key's creation to its expiry or deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LifetimeId(#[serde(with = "postcard::fixint::le")] pub(crate) u64);

impl LifetimeId {
    /// The id of the lifetime that begins with the write whose first dot is `dot`.
    pub(super) fn beginning_at(dot: Dot) -> Self {
        without_rule!(ExpiryNamesLifetime, return Self(0));
        Self(xxh3_64_with_seed(&dot.seq.to_le_bytes(), dot.actor.0))
    }
}

/// A new expiry time for the entries of one lifetime. All times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ExpiryChange {
    pub(crate) lifetime: LifetimeId,
    /// The earliest write time of an affected entry. Earlier entries had expired before the change.
    pub(crate) oldest_ms: u64,
    /// The write time of the newest entry that the coordinator knew.
    pub(crate) newest_ms: u64,
    /// The new expiry time; `None` makes the entries persistent.
    pub(crate) expires_at_ms: Option<u64>,
}

impl ExpiryChange {
    /// True if the change affects an entry that was written in `lifetime` at `written_ms`.
    pub(super) fn applies_to(&self, lifetime: LifetimeId, written_ms: u64) -> bool {
        lifetime == self.lifetime && self.write_times_ms().contains(&written_ms)
    }

    /// A concurrent write after the new expiry time is not affected. On a single server, that write would have
    /// created the key again.
    fn write_times_ms(&self) -> RangeInclusive<u64> {
        without_rule!(ExpirySparesLaterEntries, return self.oldest_ms..=NEVER);
        self.oldest_ms..=self.newest_ms.max(self.expires_at_ms.unwrap_or(NEVER).saturating_sub(1))
    }
}

/// A sibling that holds a value or an entry, and the time at which it expires.
pub(super) struct TimedVersion<'a> {
    pub(super) sibling: &'a StoredSibling,
    /// Milliseconds since 1970, [`NEVER`] or [`REPLACED`].
    pub(super) end_ms: u64,
}

impl<'a> TimedVersion<'a> {
    pub(super) fn name(&self) -> Option<&'a EntryName> {
        match self.sibling.element()? {
            Element::Entry { name, .. } => Some(name),
            Element::Subtotal { .. } | Element::Expiry(_) => None,
        }
    }

    fn is_assignment(&self) -> bool {
        matches!(self.sibling.element(), Some(Element::Entry { name, value: Some(_), .. }) if name.has_single_winner())
    }

    /// The order in which concurrent writes win.
    const fn write_order(&self) -> (u64, Dot) {
        (self.sibling.written.high_water_ms(), self.sibling.dot)
    }
}

impl KeyState {
    /// The expiry time of each value or entry, in milliseconds since 1970; `None` if it does not expire.
    pub(crate) fn expiry_times_ms(&self) -> impl Iterator<Item = Option<u64>> {
        let times_ms = self.timed_versions().into_iter().map(|version| version.end_ms);
        times_ms.filter(|&time_ms| time_ms != REPLACED).map(finite)
    }

    /// Like [`expiry_times_ms`](Self::expiry_times_ms), without the values that do not expire or were already freed.
    pub(crate) fn unfreed_expiry_times_ms(&self) -> impl Iterator<Item = u64> {
        let unfreed = self.timed_versions().into_iter().filter(|version| !version.sibling.is_freed());
        unfreed.map(|version| version.end_ms).filter(|time_ms| ![REPLACED, NEVER].contains(time_ms))
    }

    /// The latest expiry time among the values and entries that `include` accepts, or 0 if it accepts none. Returns
    /// `None` if one of them does not expire, or if the key has no versions.
    pub(crate) fn last_expiry_time_ms(&self, include: impl Fn(&StoredSibling) -> bool) -> Option<u64> {
        let included = self.timed_versions().into_iter().filter(|version| include(version.sibling));
        let last_ms = included.map(|version| version.end_ms).max().unwrap_or(0);
        finite(last_ms).filter(|_| !self.siblings.is_empty())
    }

    /// The dots of the values and entries that have expired by `time_ms`, in milliseconds since 1970.
    #[must_use]
    pub fn expired_dots(&self, time_ms: u64) -> DotSet {
        let expired = self.timed_versions().into_iter().filter(|version| version.end_ms <= time_ms);
        expired.map(|version| version.sibling.dot).collect()
    }

    /// Returns a copy without the versions `dots`, without duplicates, and without the subtotals and expiry changes
    /// that affect none of the remaining entries.
    pub(crate) fn without_versions(&self, dots: &DotSet) -> Self {
        let remaining = self.filtered(|sibling| !dots.contains(sibling.dot) && !self.is_duplicate(sibling));
        let lifetime_of = |sibling: &StoredSibling| match sibling.element()? {
            Element::Entry { lifetime, .. } => Some(*lifetime),
            Element::Subtotal { .. } | Element::Expiry(_) => None,
        };
        let lifetimes: BTreeSet<_> = remaining.siblings.iter().filter_map(lifetime_of).collect();
        remaining.filtered(|sibling| match sibling.element() {
            Some(Element::Subtotal { base, .. }) => remaining.has(*base),
            Some(Element::Expiry(change)) => lifetimes.contains(&change.lifetime),
            Some(Element::Entry { .. }) | None => true,
        })
    }

    /// Gives the elements of a typed key plain write times that keep their order, and that are not after `now_ms`.
    ///
    /// A change of expiry selects entries by their write times. If any time moves, each entry therefore gets the expiry
    /// time that the changes have given it, and the changes are dropped.
    pub(crate) fn remove_typed_setbacks(&mut self, now_ms: u64) {
        let times = || self.siblings.iter().filter(|it| it.element().is_some()).map(|it| it.written);
        let excess_ms = |written: WrittenAt| written.high_water_ms() - written.millis().min(now_ms);
        let shift_ms = times().map(excess_ms).max().unwrap_or(0);
        let shifted_ms = |written: WrittenAt| written.high_water_ms().saturating_sub(shift_ms);
        if times().all(|written| shifted_ms(written) == written.millis()) {
            return;
        }
        let ends_ms = BTreeMap::from_iter(self.timed_versions().iter().map(|it| (it.sibling.dot, it.end_ms)));
        self.siblings.retain(|sibling| !matches!(sibling.element(), Some(Element::Expiry(_))));
        for sibling in &mut self.siblings {
            let Content::Typed(element) = &mut sibling.content else { continue };
            sibling.written = WrittenAt::Wall(shifted_ms(sibling.written));
            if let (Element::Entry { expires_at_ms, .. }, Some(&end_ms)) =
                (Arc::make_mut(element), ends_ms.get(&sibling.dot))
            {
                *expires_at_ms = finite(end_ms);
            }
        }
    }

    pub(super) fn expiry_changes(&self) -> impl Iterator<Item = (Dot, ExpiryChange)> {
        self.siblings.iter().filter_map(|sibling| match sibling.element()? {
            Element::Expiry(change) => Some((sibling.dot, *change)),
            Element::Entry { .. } | Element::Subtotal { .. } => None,
        })
    }

    /// The siblings that hold a value or an entry. An entry expires at the latest time among the changes that
    /// apply to it, or else at its own time.
    pub(super) fn timed_versions(&self) -> SmallVec<TimedVersion<'_>, 2> {
        let mut changes: SmallVec<_, 2> = self.expiry_changes().map(|(_, change)| change).collect();
        changes.sort_unstable_by_key(|change| change.lifetime);
        let changes_of = |lifetime| {
            let first = changes.partition_point(|change| change.lifetime < lifetime);
            changes[first..].iter().take_while(move |change| change.lifetime == lifetime)
        };
        let mut versions = SmallVec::with_capacity(self.siblings.len());
        for sibling in self.distinct_siblings().filter(|sibling| !sibling.is_tombstone()) {
            let changed_ms = match sibling.element() {
                Some(&Element::Entry { lifetime, .. }) => changes_of(lifetime)
                    .filter(|change| change.applies_to(lifetime, sibling.written.millis()))
                    .map(|change| change.expires_at_ms.unwrap_or(NEVER))
                    .max(),
                Some(Element::Subtotal { .. } | Element::Expiry(_)) => continue,
                None => None,
            };
            let end_ms = changed_ms.or_else(|| sibling.content.dead_since_ms()).unwrap_or(NEVER);
            versions.push(TimedVersion { sibling, end_ms });
        }
        replace_other_types(&mut versions);
        end_losers_with_winners(&mut versions);
        versions
    }
}

/// The latest entry determines the key's type, even after that entry has expired.
fn replace_other_types(versions: &mut [TimedVersion<'_>]) {
    let latest = versions.iter().max_by_key(|version| version.write_order());
    let Some(latest) = latest.and_then(TimedVersion::name) else { return };
    for version in versions {
        if version.name().is_some_and(|name| !name.has_type_of(latest)) {
            version.end_ms = REPLACED;
        }
    }
}

/// A version that lost against a concurrent assignment expires no later than the winner, so it never reappears.
/// A counter that was created after the assignment, or after its expiry, has not lost.
fn end_losers_with_winners(versions: &mut [TimedVersion<'_>]) {
    without_rule!(LoserExpiresWithWinner, return);
    if versions.windows(2).all(|pair| pair[0].end_ms == pair[1].end_ms) {
        return;
    }
    let mut winners = BTreeMap::new();
    for version in versions.iter().filter(|version| version.is_assignment()) {
        let candidate = (version.write_order(), version.end_ms);
        let winner = winners.entry(version.name()).or_insert(candidate);
        *winner = candidate.max(*winner);
    }
    for version in versions {
        let written = version.sibling.written;
        if let Some(&((high_water_ms, _), end_ms)) = winners.get(&version.name())
            && (version.is_assignment()
                || written.high_water_ms() < high_water_ms && written.millis() < end_ms)
        {
            version.end_ms = version.end_ms.min(end_ms);
        }
    }
}

pub(super) fn finite(time_ms: u64) -> Option<u64> {
    (time_ms != NEVER).then_some(time_ms)
}
