//! The value of a typed key at one time, and the changes that one write makes to it.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use chinwag_safety::without_rule;
use smallvec::{SmallVec, smallvec};

use super::{Element, EntryName, NEVER, finite};
use crate::version::{Content, Dot, DotSet, KeyState, NewVersion};

/// The value of a typed key, as a map from [`EntryName`] to bytes. A string has one entry, and the members of
/// a set have empty values.
///
/// [`Store::put_typed`](crate::Store::put_typed) writes the changes that are made to a `TypedKey`. The caller
/// must not mix entries of different types. All times are in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct TypedKey {
    now_ms: u64,
    /// The concurrent versions of each entry. The version that wins is last.
    entries: BTreeMap<EntryName, SmallVec<[EntryVersion; 1]>>,
    expires_at_ms: Option<u64>,
    /// The stored expiry changes that are still in effect.
    expiry_dots: Vec<Dot>,
    /// True if this write changes the expiry.
    has_new_expiry: bool,
}

/// A live [`Element::Entry`] with its increments.
#[derive(Debug, Clone, Default)]
struct EntryVersion {
    /// `None` if this write creates the version.
    dot: Option<Dot>,
    written_ms: u64,
    expires_at_ms: Option<u64>,
    value: Option<Bytes>,
    subtotals: Vec<(Dot, i128)>,
    /// The sum of this write's increments, if it has any.
    increment: Option<i128>,
}

impl TypedKey {
    /// Folds the siblings of `state` into the value that a reader sees at `now_ms`.
    ///
    /// If concurrent writes gave the key different types, the latest live entry determines the type. Among
    /// concurrent versions of one entry, the latest assigned value wins, and the increments of all versions
    /// are added to it.
    #[must_use]
    pub fn at(state: &KeyState, now_ms: u64) -> Self {
        let is_live = |expires_at_ms: Option<u64>| expires_at_ms.is_none_or(|time_ms| now_ms < time_ms);
        let mut versions = Vec::new();
        let mut subtotals = BTreeMap::<Dot, Vec<_>>::new();
        let mut expiry_dots = Vec::new();
        for (sibling, expires_at_ms) in state.lifetimes() {
            let Content::Typed(element) = &sibling.content else { continue };
            match &**element {
                Element::Entry { name, value, .. } if is_live(expires_at_ms) => {
                    let version = EntryVersion {
                        dot: Some(sibling.dot),
                        written_ms: sibling.written.millis(),
                        expires_at_ms,
                        value: value.clone(),
                        ..EntryVersion::default()
                    };
                    versions.push((name, version));
                }
                Element::Subtotal { base, sum } => {
                    subtotals.entry(*base).or_default().push((sibling.dot, *sum))
                }
                Element::Expiry { expires_at_ms, .. } if is_live(*expires_at_ms) => {
                    expiry_dots.push(sibling.dot)
                }
                Element::Entry { .. } | Element::Expiry { .. } => {}
            }
        }
        let latest = versions.iter().max_by_key(|(_, version)| (version.written_ms, version.dot));
        let Some(&(latest, _)) = latest else { return Self::empty(now_ms) };
        versions.retain(|&(name, _)| mem::discriminant(name) == mem::discriminant(latest));
        versions.sort_by_key(|(_, version)| (version.value.is_some(), version.written_ms, version.dot));

        let mut key = Self { expiry_dots, ..Self::empty(now_ms) };
        for (name, mut version) in versions {
            version.subtotals = version.dot.and_then(|dot| subtotals.remove(&dot)).unwrap_or_default();
            without_rule!(
                SubtotalNeedsBase,
                version.subtotals.extend(mem::take(&mut subtotals).into_values().flatten())
            );
            key.entries.entry(name.clone()).or_default().push(version);
        }
        key.expires_at_ms = match key.entries.get(&EntryName::String).and_then(|versions| versions.last()) {
            Some(winner) => winner.expires_at_ms,
            None => {
                key.versions().map(|version| version.expires_at_ms.unwrap_or(NEVER)).max().and_then(finite)
            }
        };
        key
    }

    const fn empty(now_ms: u64) -> Self {
        Self {
            now_ms,
            entries: BTreeMap::new(),
            expires_at_ms: None,
            expiry_dots: Vec::new(),
            has_new_expiry: false,
        }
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
        let version = self.new_version(Some(value));
        self.entries.insert(name, smallvec![version]);
    }

    /// Adds `amount` to an entry, which is created if it is missing. The increment has no visible effect unless
    /// the entry is a [counter](Self::counter).
    pub fn increment(&mut self, name: EntryName, amount: i64) {
        let zero = self.new_version(None);
        if let Some(winner) = self.entries.entry(name).or_insert_with(|| smallvec![zero]).last_mut() {
            *winner.increment.get_or_insert(0) += i128::from(amount);
        }
    }

    /// Removes the known versions of an entry, and returns true if there were any. Removing the last entry
    /// also removes the key's expiry.
    pub fn remove(&mut self, name: &EntryName) -> bool {
        let was_present = self.entries.remove(name).is_some();
        if !self.exists() {
            self.clear();
        }
        was_present
    }

    /// Removes all entries and the key's expiry.
    pub fn clear(&mut self) {
        *self = Self::empty(self.now_ms);
    }

    /// Sets the expiry time; `None` means never. A time that is not in the future clears the key. If the key
    /// does not exist, the time applies to the entries that this write goes on to create.
    pub fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|time_ms| time_ms <= self.now_ms) {
            return self.clear();
        }
        // The change must apply to every known entry, even to one from a coordinator whose clock was ahead.
        let newest_ms = self.versions().map(|version| version.written_ms).max().unwrap_or(0);
        self.expires_at_ms = expires_at_ms.map(|time_ms| time_ms.max(newest_ms.saturating_add(1)));
        self.expiry_dots.clear();
        self.has_new_expiry = self.exists();
        without_rule!(
            ExpiryWritesNoValue,
            self.entries.values_mut().flatten().for_each(|version| version.dot = None)
        );
    }

    fn new_version(&self, value: Option<Bytes>) -> EntryVersion {
        EntryVersion { written_ms: self.now_ms, value, ..EntryVersion::default() }
    }

    fn versions(&self) -> impl Iterator<Item = &EntryVersion> {
        self.entries.values().flatten()
    }

    /// Applies the changes to `state`, from which this value was folded, and drops every sibling that is not
    /// part of the value. The new siblings get consecutive dots from `first` on. Returns those dots.
    ///
    /// A write without new elements adds a tombstone, so that sessions have a dot to wait for. `dependencies`
    /// are stored on such a tombstone too. The next write drops it, so a key does not accumulate them.
    pub(crate) fn write_to(self, state: &mut KeyState, first: Dot, dependencies: Bytes) -> DotSet {
        let now_ms = self.now_ms;
        let (mut kept, elements) = self.into_elements(first);
        kept.sort_unstable();
        state.retain(|sibling| kept.binary_search(&sibling.dot).is_ok());

        let needs_tombstone = elements.is_empty() || !dependencies.is_empty();
        without_rule!(RemovalHasDot, let needs_tombstone = needs_tombstone && kept.is_empty());
        let tombstone = needs_tombstone.then_some(NewVersion { content: Content::Tombstone, dependencies });
        let versions = elements.into_iter().map(|element| Content::Typed(element.into()).into());
        let mut dots = DotSet::default();
        for (seq, version) in (first.seq..).zip(versions.chain(tombstone)) {
            let dot = Dot::new(first.actor, seq);
            state.put(&DotSet::EMPTY, dot, version, now_ms);
            dots.insert(dot);
        }
        dots
    }

    /// Returns the dots of the stored elements that remain, and the new elements in order of their dots.
    fn into_elements(self, first: Dot) -> (Vec<Dot>, Vec<Element>) {
        let expires_at_ms = self.expires_at_ms;
        let since_ms =
            self.versions().map(|version| version.written_ms).min().filter(|_| self.has_new_expiry);
        let mut new = Vec::from_iter(since_ms.map(|since_ms| Element::Expiry { since_ms, expires_at_ms }));
        let mut kept = self.expiry_dots;
        without_rule!(EntryHasOwnExpiry, let expires_at_ms = None);
        for (name, versions) in self.entries {
            for EntryVersion { dot, value, mut subtotals, increment, .. } in versions {
                let next_dot = Dot::new(first.actor, first.seq + new.len() as u64);
                let base = dot.unwrap_or(next_dot);
                match dot {
                    Some(dot) => kept.push(dot),
                    None => new.push(Element::Entry { name: name.clone(), value, expires_at_ms }),
                }
                if let Some(increment) = increment {
                    let own = subtotals.extract_if(.., |(dot, _)| {
                        without_rule!(ReplaceOwnSubtotalOnly, return true);
                        dot.actor == first.actor
                    });
                    let sum = own.map(|(_, sum)| sum).fold(increment, i128::saturating_add);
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
    let start = versions.last()?.value.as_deref().map_or(Some(0), parse_integer)?;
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
