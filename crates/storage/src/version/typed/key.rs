//! The value of a typed key at one time, and the changes that one write makes to it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use chinwag_safety::without_rule;
use smallvec::SmallVec;

use super::lifetime::{NEVER, REPLACED, TimedVersion, finite};
use super::{Element, EntryName, ExpiryChange, LifetimeId};
use crate::version::{Actor, Content, Dot, DotSet, KeyState, NewVersion, WrittenAt};

/// During an outage, a key keeps its newest expired lifetimes until they reach this size. That is about 40 lifetimes
/// of a counter.
const NEWEST_EXPIRED_BYTES: usize = 8 << 10;
/// During an outage, a key keeps each lifetime for this long after its expiry. The failure detector needs less time
/// to notice that a further replica has become unreachable.
const OUTAGE_GRACE_MS: u64 = 30_000;
/// An upper bound on the stored size of an entry's metadata, together with a subtotal and a change of expiry.
const EXPIRED_OVERHEAD_BYTES: usize = 200;

/// The value of a typed key, as a map from [`EntryName`] to bytes. A string has one entry, and the members of
/// a set have empty values.
///
/// [`Store::put_typed`](crate::Store::put_typed) writes the changes that are made to a `TypedKey`. The caller
/// must not mix entries of different types. All times are in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct TypedKey {
    now_ms: u64,
    /// The concurrent live versions of each entry. The version that wins is last.
    entries: Entries,
    /// The versions that have expired in this replica's view. A write keeps them unless it overwrites or removes
    /// them, because another replica may have extended their lifetime.
    expired: Entries,
    /// The lifetime that new entries join; `None` if they begin a new lifetime.
    lifetime: Option<LifetimeId>,
    expires_at_ms: Option<u64>,
    /// The stored changes of expiry.
    changes: Vec<(Dot, ExpiryChange)>,
    /// True if this write changes the expiry.
    has_new_expiry: bool,
}

type Entries = BTreeMap<EntryName, SmallVec<EntryVersion, 1>>;

/// An [`Element::Entry`] with its increments.
#[derive(Debug, Clone, Default)]
struct EntryVersion {
    /// `None` if this write creates the version.
    dot: Option<Dot>,
    /// `None` if this write begins the lifetime.
    lifetime: Option<LifetimeId>,
    written_ms: u64,
    /// The time that orders a stored version among its concurrent ones.
    high_water_ms: u64,
    /// The expiry time of a stored version, before this write.
    end_ms: u64,
    value: Option<Bytes>,
    subtotals: Vec<(Dot, i128)>,
    /// The sum of this write's increments, if it has any.
    increment: Option<i128>,
}

impl EntryVersion {
    /// The value to which increments are added; `None` if the version is not a counter.
    fn start(&self) -> Option<i64> {
        self.value.as_deref().map_or(Some(0), parse_integer)
    }
}

impl TypedKey {
    /// Folds the siblings of `state` into the value that a reader sees at `now_ms`.
    ///
    /// If concurrent writes gave the key different types, the latest entry determines the type. Among
    /// concurrent versions of one entry, the latest assigned value wins, and the increments of all live versions
    /// are added to it.
    #[must_use]
    pub fn at(state: &KeyState, now_ms: u64) -> Self {
        Self::fold(state, state.timed_versions(), now_ms)
    }

    /// Like [`at`](Self::at), but folds only the members or fields whose names are selected, and one
    /// further entry that shows the key's type. The result serves only to read those entries and the type.
    #[must_use]
    pub fn partial_at(state: &KeyState, now_ms: u64, is_selected: impl Fn(&Bytes) -> bool) -> Self {
        let mut versions = state.timed_versions();
        let any_live = versions.iter().filter(|version| now_ms < version.end_ms).find_map(TimedVersion::name);
        let is_wanted = |name: &EntryName| Some(name) == any_live || is_selected(name.bytes());
        versions.retain(|version| version.name().is_some_and(is_wanted));
        Self::fold(state, versions, now_ms)
    }

    fn fold<'a>(state: &KeyState, versions: impl IntoIterator<Item = TimedVersion<'a>>, now_ms: u64) -> Self {
        let mut subtotals = BTreeMap::<Dot, Vec<_>>::new();
        for sibling in state.siblings() {
            if let Some(&Element::Subtotal { base, sum }) = sibling.element() {
                subtotals.entry(base).or_default().push((sibling.dot, sum));
            }
        }
        let mut key = Self { changes: state.expiry_changes().collect(), ..Self::empty(now_ms) };
        for TimedVersion { sibling, end_ms } in versions {
            let Some(Element::Entry { name, value, lifetime, .. }) = sibling.element() else { continue };
            let mut version = EntryVersion {
                dot: Some(sibling.dot),
                lifetime: Some(*lifetime),
                written_ms: sibling.written.millis(),
                high_water_ms: sibling.written.high_water_ms(),
                end_ms,
                value: value.clone(),
                subtotals: subtotals.remove(&sibling.dot).unwrap_or_default(),
                increment: None,
            };
            without_rule!(
                SubtotalNeedsBase,
                version.subtotals.extend(mem::take(&mut subtotals).into_values().flatten())
            );
            if end_ms != REPLACED {
                let entries = if now_ms < end_ms { &mut key.entries } else { &mut key.expired };
                entries.entry(name.clone()).or_default().push(version);
            }
        }
        for versions in key.entries.values_mut() {
            versions.sort_by_key(|version| {
                (version.value.is_some(), version.end_ms, version.high_water_ms, version.dot)
            });
        }
        key.join_longest_lifetime();
        key
    }

    const fn empty(now_ms: u64) -> Self {
        Self {
            now_ms,
            entries: BTreeMap::new(),
            expired: BTreeMap::new(),
            lifetime: None,
            expires_at_ms: None,
            changes: Vec::new(),
            has_new_expiry: false,
        }
    }

    /// Chooses the key's expiry time and the lifetime of new entries. Concurrent writes that each created the key
    /// leave several live lifetimes.
    fn join_longest_lifetime(&mut self) {
        let winners = self.entries.values().filter_map(|versions| versions.last());
        let Some(longest) = winners.max_by_key(|version| (version.end_ms, version.lifetime)) else { return };
        self.expires_at_ms = finite(longest.end_ms);
        // A change that has covered an entry from a fast clock can cover the present time after its own end.
        self.lifetime = longest.lifetime.filter(|&lifetime| {
            let mut applicable =
                self.changes.iter().filter(|(_, change)| change.applies_to(lifetime, self.now_ms));
            applicable.all(|(_, change)| self.now_ms < change.expires_at_ms.unwrap_or(NEVER))
        });
    }

    /// The time at which the key is read or written.
    #[must_use]
    pub const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The key's expiry time; `None` if the key does not expire.
    #[must_use]
    pub const fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at_ms
    }

    /// True if the key has a value.
    #[must_use]
    pub fn exists(&self) -> bool {
        !self.entries.is_empty()
    }

    /// The entries and their values, in order of name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&EntryName, Bytes)> {
        self.entries.iter().map(|(name, versions)| (name, resolve(versions)))
    }

    /// The value of an entry. A counter is returned in decimal.
    #[must_use]
    pub fn get(&self, name: &EntryName) -> Option<Bytes> {
        self.entries.get(name).map(|versions| resolve(versions))
    }

    /// The value of a counter, which is 0 for a missing entry. Returns `None` if the assigned value is not a
    /// 64-bit integer in canonical decimal form. Concurrent increments can take a counter beyond 64 bits.
    #[must_use]
    pub fn counter(&self, name: &EntryName) -> Option<i128> {
        self.entries.get(name).map_or(Some(0), |versions| total(versions))
    }

    /// Assigns `value` to an entry, and replaces its known versions and their increments. The entry gets a new
    /// dot even if its value stays the same, so that it survives a concurrent removal.
    pub fn insert(&mut self, name: EntryName, value: Bytes) {
        without_rule!(AddAlwaysWrites if self.get(&name).as_ref() == Some(&value), return);
        if name.has_single_winner() {
            self.expired.remove(&name);
        }
        let version = self.new_version(Some(value));
        self.entries.insert(name, [version].into());
    }

    /// Adds `amount` to an entry, which is created if it is missing. The increment has no visible effect unless
    /// the entry is a [counter](Self::counter).
    pub fn increment(&mut self, name: EntryName, amount: i64) {
        let zero = self.new_version(None);
        if let Some(winner) = self.entries.entry(name).or_insert_with(|| [zero].into()).last_mut() {
            *winner.increment.get_or_insert(0) += i128::from(amount);
        }
    }

    /// Removes the known versions of an entry, and returns true if any was live. Removing the last entry also
    /// removes the key's expiry.
    pub fn remove(&mut self, name: &EntryName) -> bool {
        self.expired.remove(name);
        let was_present = self.entries.remove(name).is_some();
        if !self.exists() {
            self.lifetime = None;
            self.expires_at_ms = None;
        }
        was_present
    }

    /// Removes all entries, including the expired ones, and the key's expiry.
    pub fn clear(&mut self) {
        *self = Self::empty(self.now_ms);
    }

    /// Sets the expiry time; `None` means never. A time that is not in the future clears the key. If the key
    /// does not exist, the time applies to the entries that this write goes on to create.
    pub fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|time_ms| time_ms <= self.now_ms) {
            return self.clear();
        }
        self.expires_at_ms = expires_at_ms;
        self.has_new_expiry = self.exists();
        without_rule!(
            ExpiryWritesNoValue,
            self.entries.values_mut().flatten().for_each(|version| version.dot = None)
        );
    }

    /// True if `state` stores a value that has lost against a concurrent write by `now_ms`, and that the key's next write drops.
    #[must_use]
    pub fn has_losers(state: &KeyState, now_ms: u64) -> bool {
        let mut key = Self::at(state, now_ms);
        key.drop_losers();
        let kept: usize = key.entries.values().chain(key.expired.values()).map(SmallVec::len).sum();
        kept < state.timed_versions().len()
    }

    /// The approximate size in bytes of the expired entries that the key still stores.
    #[must_use]
    pub fn expired_bytes(&self) -> usize {
        self.expired_versions().map(|(_, bytes)| bytes).sum()
    }

    /// Bounds the size of a key that expires and is created again many times while replicas are down, so that
    /// nothing can be reclaimed. `outage` is the time since the last of those replicas went down.
    ///
    /// A replica can extend only a lifetime that it has received. This method therefore drops only lifetimes that
    /// began during the outage. It keeps the newest of them, which a reachable replica may have extended.
    pub fn drop_lifetimes_of_outage(&mut self, outage: Duration) {
        let outage_start_ms = self.now_ms.saturating_sub(outage.as_millis().try_into().unwrap_or(u64::MAX));
        // The entries of a lifetime share their expiry time, and so do the versions that lost against them.
        let mut start_and_bytes_by_end = BTreeMap::new();
        for (version, bytes) in self.expired_versions() {
            let (start_ms, total) = start_and_bytes_by_end.entry(version.end_ms).or_insert((NEVER, 0));
            *start_ms = version.written_ms.min(*start_ms);
            *total += bytes;
        }
        let mut newer_bytes = 0;
        let mut dropped_ends_ms = BTreeSet::new();
        for (end_ms, (start_ms, bytes)) in start_and_bytes_by_end.into_iter().rev() {
            let is_recent = newer_bytes < NEWEST_EXPIRED_BYTES || self.now_ms - end_ms < OUTAGE_GRACE_MS;
            if start_ms > outage_start_ms && !is_recent {
                dropped_ends_ms.insert(end_ms);
            }
            newer_bytes += bytes;
        }
        for versions in self.expired.values_mut() {
            versions.retain(|version| !dropped_ends_ms.contains(&version.end_ms));
        }
    }

    /// Each expired version with its approximate size in bytes.
    fn expired_versions(&self) -> impl Iterator<Item = (&EntryVersion, usize)> {
        self.expired.iter().flat_map(|(name, versions)| {
            let base_bytes = EXPIRED_OVERHEAD_BYTES + name.bytes().len();
            versions
                .iter()
                .map(move |version| (version, base_bytes + version.value.as_ref().map_or(0, Bytes::len)))
        })
    }

    fn new_version(&self, value: Option<Bytes>) -> EntryVersion {
        EntryVersion { lifetime: self.lifetime, written_ms: self.now_ms, value, ..EntryVersion::default() }
    }

    /// Applies the changes to `state`, from which this value was folded, and drops every sibling that cannot
    /// become part of the value. The new siblings get consecutive dots from `first` on. Returns those dots.
    ///
    /// A write without new elements adds a tombstone, so that sessions have a dot to wait for. `dependencies`
    /// are stored on such a tombstone too. The next write drops it, so a key does not accumulate them.
    ///
    /// In each counter, the subtotals of the actors for which `is_own` returns true are folded into one.
    pub(crate) fn write_to(
        mut self,
        state: &mut KeyState,
        first: Dot,
        setback_ms: u64,
        dependencies: Bytes,
        is_own: impl Fn(Actor) -> bool,
    ) -> DotSet {
        let written = WrittenAt::typed(self.now_ms, setback_ms);
        self.drop_losers();
        without_rule!(WriteKeepsExpired, self.expired.clear());
        let (mut kept, elements) = self.into_elements(first, is_own);
        kept.sort_unstable();
        state.retain(|sibling| kept.binary_search(&sibling.dot).is_ok());

        let needs_tombstone = elements.is_empty() || !dependencies.is_empty();
        without_rule!(RemovalHasDot, let needs_tombstone = needs_tombstone && kept.is_empty());
        let tombstone = needs_tombstone.then_some(NewVersion { dependencies, ..Content::Tombstone.into() });
        let versions = elements.into_iter().map(|element| Content::Typed(element.into()).into());
        let mut dots = DotSet::default();
        for (seq, version) in (first.seq..).zip(versions.chain(tombstone)) {
            let dot = Dot::new(first.actor, seq);
            state.replace(&DotSet::EMPTY.into(), dot, version, written);
            dots.insert(dot);
        }
        dots
    }

    /// Drops the versions that lost a conflict. A counter stays, because its increments still count.
    fn drop_losers(&mut self) {
        if let Some(live) = self.entries.keys().next() {
            self.expired.retain(|name, _| name.has_type_of(live));
        }
        for (_, versions) in self.entries.iter_mut().filter(|(name, _)| name.has_single_winner()) {
            let winner = versions.pop();
            versions.retain(|loser| loser.start().is_some());
            versions.extend(winner);
        }
    }

    /// Returns this write's changes of expiry: one for each stored lifetime that has a live entry.
    fn new_changes(&self) -> impl Iterator<Item = ExpiryChange> {
        let mut write_times_ms = BTreeMap::new();
        for version in self.entries.values().flatten().filter(|_| self.has_new_expiry) {
            if let Some(lifetime) = version.lifetime {
                let (oldest_ms, newest_ms) = write_times_ms.entry(lifetime).or_insert((NEVER, 0));
                *oldest_ms = version.written_ms.min(*oldest_ms);
                *newest_ms = version.written_ms.max(*newest_ms);
            }
        }
        write_times_ms.into_iter().map(|(lifetime, (oldest_ms, newest_ms))| {
            let has_expired =
                self.expired.values().flatten().any(|version| version.lifetime == Some(lifetime));
            without_rule!(ExpirySparesExpiredEntries, let has_expired = false);
            let oldest_ms = if has_expired { oldest_ms } else { 0 };
            ExpiryChange { lifetime, oldest_ms, newest_ms, expires_at_ms: self.expires_at_ms }
        })
    }

    /// The dots of the stored changes of expiry that still determine when some entry expires.
    fn remaining_changes(&self) -> Vec<Dot> {
        let [live, expired] = [&self.entries, &self.expired].map(|entries| {
            BTreeSet::from_iter(entries.values().flatten().filter_map(|version| version.lifetime))
        });
        let is_needed = |change: &ExpiryChange| {
            if change.expires_at_ms.is_some_and(|time_ms| time_ms <= self.now_ms) {
                expired.contains(&change.lifetime)
            } else {
                !self.has_new_expiry && live.contains(&change.lifetime)
            }
        };
        self.changes.iter().filter(|(_, change)| is_needed(change)).map(|&(dot, _)| dot).collect()
    }

    /// Returns the dots of the stored elements that remain, and the new elements in order of their dots.
    fn into_elements(self, first: Dot, is_own: impl Fn(Actor) -> bool) -> (Vec<Dot>, Vec<Element>) {
        let mut new: Vec<_> = self.new_changes().map(Element::Expiry).collect();
        let mut kept = self.remaining_changes();
        let expires_at_ms = self.expires_at_ms;
        without_rule!(EntryHasOwnExpiry, let expires_at_ms = None);
        for (name, versions) in self.entries.into_iter().chain(self.expired) {
            for EntryVersion { dot, lifetime, value, mut subtotals, increment, .. } in versions {
                let next_dot = Dot::new(first.actor, first.seq + new.len() as u64);
                let base = dot.unwrap_or(next_dot);
                let lifetime = lifetime.unwrap_or_else(|| LifetimeId::beginning_at(first));
                match dot {
                    Some(dot) => kept.push(dot),
                    None => new.push(Element::Entry { name: name.clone(), value, lifetime, expires_at_ms }),
                }
                if increment.is_some() || subtotals.iter().filter(|(dot, _)| is_own(dot.actor)).count() > 1 {
                    let own = subtotals.extract_if(.., |(dot, _)| {
                        without_rule!(ReplaceOwnSubtotalOnly, return true);
                        is_own(dot.actor)
                    });
                    let sum = own.map(|(_, sum)| sum).fold(increment.unwrap_or(0), i128::saturating_add);
                    new.push(Element::Subtotal { base, sum });
                }
                kept.extend(subtotals.into_iter().map(|(dot, _)| dot));
            }
        }
        (kept, new)
    }
}

/// The value of an entry with these concurrent versions.
fn resolve(versions: &[EntryVersion]) -> Bytes {
    match total(versions) {
        Some(total) => total.to_string().into(),
        None => versions.last().and_then(|winner| winner.value.clone()).unwrap_or_default(),
    }
}

/// The winning value plus all increments; `None` if that value is not an integer.
fn total(versions: &[EntryVersion]) -> Option<i128> {
    let start = versions.last()?.start()?;
    let amounts = versions
        .iter()
        .flat_map(|version| version.subtotals.iter().map(|&(_, sum)| sum).chain(version.increment));
    Some(amounts.fold(start.into(), i128::saturating_add))
}

/// Parses a decimal integer without a plus sign or leading zeros, so that formatting gives the same bytes.
fn parse_integer(bytes: &[u8]) -> Option<i64> {
    match bytes {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    }
}
