//! The state of one key: its siblings and their causal context, and the two operations that change it, put
//! and merge.
//!
//! This is a dotted version vector with one context for all siblings (Preguiça, Baquero, Almeida, Fonte and
//! Gonçalves, *Dotted Version Vectors: Logical Clocks for Optimistic Replication*, 2010). The store issues
//! the dots and keeps the replica clocks.

use super::{ClientContext, Dot, DotSet, Element, HlcTimestamp, LwwTime, WriteLineage, wire};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The content of a version: a value, a tombstone, or an element of a typed value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Content {
    /// The key has this value.
    Value(Bytes),
    /// The key was deleted. A tombstone is an ordinary version, so a delete conflicts with concurrent writes
    /// like any other write.
    Tombstone,
    /// The key has this value until the expiry time, and then reads as deleted.
    ///
    /// The expiry time is part of the version, so it is the same on all replicas, regardless of their wall clocks.
    Expiring {
        /// The value.
        value: Bytes,
        /// The expiry time in milliseconds since 1970, set by the coordinator.
        expires_at_ms: u64,
    },
    /// One element of a value in a typed bucket. [`TypedKey`](super::TypedKey) folds the elements into the value.
    Typed(Arc<Element>),
    /// An [`Expiring`](Self::Expiring) version whose value was freed, after a majority of the primaries had confirmed the
    /// expiry. In a merge, this form replaces the same version with its value.
    Expired {
        /// The expiry time in milliseconds since 1970.
        expires_at_ms: u64,
    },
}

impl Content {
    /// The value that a reader sees at the wall time `now_ms`, in milliseconds since 1970. `None` for a
    /// tombstone, an expired value or an element of a typed value.
    #[must_use]
    pub fn value_at(&self, now_ms: u64) -> Option<&Bytes> {
        match self {
            Self::Value(value) => Some(value),
            Self::Expiring { value, expires_at_ms } if now_ms < *expires_at_ms => Some(value),
            Self::Expiring { .. } | Self::Expired { .. } | Self::Tombstone | Self::Typed(_) => None,
        }
    }

    /// The length of the value in bytes; 0 for a tombstone.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Value(value) | Self::Expiring { value, .. } => value.len(),
            Self::Tombstone | Self::Expired { .. } => 0,
            Self::Typed(element) => element.value_bytes(),
        }
    }

    /// The wall time from which this version has no value: 0 for a tombstone, and `None` if it never expires.
    pub(crate) fn dead_since_ms(&self) -> Option<u64> {
        match self {
            Self::Value(_) => None,
            Self::Tombstone => Some(0),
            Self::Expiring { expires_at_ms, .. } | Self::Expired { expires_at_ms } => Some(*expires_at_ms),
            Self::Typed(element) => element.dead_since_ms(),
        }
    }
}

/// A version that has not been assigned a dot yet.
#[derive(Debug, Clone)]
pub struct NewVersion {
    /// The value or tombstone.
    pub content: Content,
    /// See [`StoredSibling::dependencies`].
    pub dependencies: Bytes,
    /// A number that is the same in all attempts at this write, and in no other write of the key. A
    /// last-writer-wins version ignores it.
    pub idempotency_key: Option<u64>,
}

impl From<Content> for NewVersion {
    fn from(content: Content) -> Self {
        Self { content, dependencies: Bytes::new(), idempotency_key: None }
    }
}

/// The versions that one write adds to a key. They get consecutive dots, and are siblings of each other.
#[derive(Debug, Clone)]
pub struct NewSiblings {
    /// The version whose dot and idempotency key identify the write.
    pub first: NewVersion,
    /// The other versions, which must be values.
    pub others: Vec<NewVersion>,
}

impl From<NewVersion> for NewSiblings {
    fn from(first: NewVersion) -> Self {
        Self { first, others: Vec::new() }
    }
}

impl NewSiblings {
    /// The total size of the values, in bytes.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.others.iter().chain([&self.first]).map(|version| version.content.value_bytes()).sum()
    }
}

/// One of a key's concurrent versions.
#[derive(Debug, Clone, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::derived_hash_with_manual_eq, reason = "`eq` compares all fields")]
pub struct StoredSibling {
    /// The version's unique id.
    pub dot: Dot,
    /// The time at which the version was written.
    pub written: WrittenAt,
    /// The value or tombstone.
    pub content: Content,
    /// The encoded [`Dependencies`](super::Dependencies) that the writer's session attached, or empty if
    /// there are none. Only sessions decode them.
    pub dependencies: Bytes,
    /// The record by which repeated writes are recognized. Most versions have none.
    pub lineage: Option<Arc<WriteLineage>>,
}

impl PartialEq for StoredSibling {
    fn eq(&self, other: &Self) -> bool {
        let Self { dot, written, content, dependencies, lineage } = self;
        // Empty `Bytes` have an unmapped address, on which glibc's `memcmp` for AVX-512 is about 70 times slower.
        let are_both_independent = dependencies.is_empty() && other.dependencies.is_empty();
        (dot, written, content, lineage) == (&other.dot, &other.written, &other.content, &other.lineage)
            && (are_both_independent || *dependencies == other.dependencies)
    }
}

/// The siblings of a key, stored inline in the common case of one.
pub(super) type Siblings = SmallVec<StoredSibling, 1>;

/// The time at which a version was written, by its coordinator's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WrittenAt {
    /// The wall time in milliseconds since 1970. It tells recent versions from old ones, and resolves a conflict
    /// only in a typed bucket.
    Wall(u64),
    /// The HLC timestamp, in a last-writer-wins bucket. Of several such versions only the one with the
    /// highest timestamp is kept, so they never become siblings.
    Hlc(LwwTime),
    /// Like [`Wall`](Self::Wall), for a delete whose coordinator did not know the cluster time. The delete retention is
    /// not counted from such a time.
    Unconfirmed(u64),
    /// Like [`Wall`](Self::Wall), for a write in a typed bucket after cluster time was set back.
    SetBack {
        /// The wall time in milliseconds since 1970.
        millis: u64,
        /// The milliseconds by which cluster time had been set back.
        setback_ms: NonZeroU64,
    },
}

impl WrittenAt {
    /// Returns the time of a write in a typed bucket; see [`SetBack`](Self::SetBack).
    pub(crate) fn typed(millis: u64, setback_ms: u64) -> Self {
        NonZeroU64::new(setback_ms)
            .map_or(Self::Wall(millis), |setback_ms| Self::SetBack { millis, setback_ms })
    }

    /// The wall time in milliseconds since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        match self {
            Self::Wall(millis) | Self::Unconfirmed(millis) | Self::SetBack { millis, .. } => millis,
            Self::Hlc(time) => time.millis(),
        }
    }

    /// The wall time as if cluster time had never been set back, which orders concurrent writes of a typed key.
    pub(super) const fn high_water_ms(self) -> u64 {
        match self {
            Self::Wall(millis) | Self::Unconfirmed(millis) => millis,
            Self::SetBack { millis, setback_ms } => millis.saturating_add(setback_ms.get()),
            Self::Hlc(time) => time.timestamp.millis(),
        }
    }
}

impl StoredSibling {
    /// True if the version records a delete.
    #[must_use]
    pub const fn is_tombstone(&self) -> bool {
        matches!(self.content, Content::Tombstone)
    }

    /// True if the version has expired, and its value was freed.
    pub(crate) const fn is_freed(&self) -> bool {
        matches!(self.content, Content::Expired { .. })
    }

    /// Returns this version without its value, if the value has a fixed expiry time of at most `time_ms`.
    fn freed_by(&self, time_ms: u64) -> Option<Self> {
        match self.content {
            Content::Expiring { expires_at_ms, .. } if expires_at_ms <= time_ms => {
                Some(Self { content: Content::Expired { expires_at_ms }, ..self.clone() })
            }
            _ => None,
        }
    }

    /// The version's write time; `None` outside last-writer-wins buckets.
    #[must_use]
    pub const fn lww_time(&self) -> Option<LwwTime> {
        match self.written {
            WrittenAt::Wall(_) | WrittenAt::Unconfirmed(_) | WrittenAt::SetBack { .. } => None,
            WrittenAt::Hlc(time) => Some(time),
        }
    }

    /// The version's HLC timestamp; `None` outside last-writer-wins buckets.
    #[must_use]
    pub fn timestamp(&self) -> Option<HlcTimestamp> {
        self.lww_time().map(|time| time.timestamp)
    }

    /// True if both versions have an HLC timestamp and this one wins.
    pub(super) fn is_later_than(&self, other: &Self) -> bool {
        self.timestamp().is_some()
            && other.timestamp().is_some()
            && (self.timestamp(), self) > (other.timestamp(), other)
    }
}

/// A replica's state of one key: its siblings and their causal context. Replicas merge only whole
/// states, never a single version. A write may be sent as a delta, from which the receiver first reconstructs the
/// whole state.
///
/// Invariants: the siblings are in strictly ascending order of (dot, time, content), at most one of them has
/// an HLC timestamp, and the context contains every sibling's dot.
///
/// In a state, each dot is either unseen (not in the context), current (a sibling), freed (a sibling
/// without its expired value), or superseded (in the context, but not a sibling). For each dot, `merge` takes
/// the further advanced of the two sides' statuses, which makes it a join: idempotent, commutative and associative.
/// A last-writer-wins version is the maximum of those that the state has seen, and a maximum is a join too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "wire::UncheckedState")]
pub struct KeyState {
    #[serde(serialize_with = "<[StoredSibling]>::serialize")]
    pub(super) siblings: Siblings,
    pub(super) context: DotSet,
}

/// The result of [`KeyState::merge`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MergeReport {
    /// True if the merge changed the state.
    pub changed: bool,
    /// The dots that this merge found with two different contents. A dot identifies one version for ever, so
    /// each is evidence that a data directory was used twice, or restored without the store's knowledge. All
    /// contents are kept as siblings.
    pub reused_dots: Vec<Dot>,
}

impl KeyState {
    /// A state without siblings, in which every version in `context` is superseded.
    pub(crate) const fn context_only(context: DotSet) -> Self {
        Self { siblings: SmallVec::new(), context }
    }

    /// Applies a write that this replica coordinates: drops the siblings that the writer had seen, and adds
    /// the new version.
    ///
    /// `seen` is the writer's causal context, `dot` is the dot that this replica issued for the new version,
    /// and `now_ms` is the wall time in milliseconds since 1970.
    ///
    /// The context is *advanced* to the new dot: it then contains every earlier dot of this replica's actor
    /// in the replica group, although only some of them belong to this key. That keeps contexts at one run
    /// per actor, and is safe only for the coordinator's own actor. The coordinator's state holds all its own
    /// earlier versions of this key that are not superseded, so the other dots belong to other keys and never
    /// appear here; and a replica that receives this context receives the whole state with it.
    ///
    /// A *client's* context is added exactly as it is. The client may know a later dot of an actor but not an
    /// earlier one, and rounding up would supersede siblings that no client has read.
    ///
    /// # Panics
    /// If the state or `seen` already contains `dot`, because one dot would then identify two versions.
    pub fn put(&mut self, seen: &DotSet, dot: Dot, version: impl Into<NewVersion>, now_ms: u64) {
        self.replace(&seen.clone().into(), dot, version.into(), WrittenAt::Wall(now_ms));
    }

    /// Like [`put`](Self::put), but the new version also remembers the idempotency keys of the `replaced` writes.
    pub(crate) fn replace(
        &mut self,
        replaced: &ClientContext,
        dot: Dot,
        version: NewVersion,
        written: WrittenAt,
    ) {
        let NewVersion { content, dependencies, idempotency_key } = version;
        let lineage = WriteLineage::new(idempotency_key, &replaced.idempotency_keys);
        let seen = &replaced.dots;
        assert!(!self.context.contains(dot) && !seen.contains(dot), "dot {dot:?} already names a version");
        self.siblings.retain(|sibling| !seen.contains(sibling.dot));
        self.context.union_with(seen);
        self.context.advance(dot);
        let index = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings.insert(index, StoredSibling { dot, written, content, dependencies, lineage });
    }

    /// Applies a write that this replica coordinates in a last-writer-wins bucket. The new version replaces
    /// all siblings.
    ///
    /// # Panics
    /// If the state already contains `dot`, or if the timestamp of `time` is not above that of the current
    /// version.
    pub fn put_lww(&mut self, dot: Dot, time: impl Into<LwwTime>, version: impl Into<NewVersion>) {
        let time @ LwwTime { timestamp, .. } = time.into();
        let NewVersion { content, dependencies, .. } = version.into();
        assert!(!self.context.contains(dot), "dot {dot:?} already names a version");
        let is_later = self.timestamp().is_none_or(|current| current < timestamp) || timestamp.is_max();
        assert!(is_later, "the key has a version later than {timestamp:?}");
        self.siblings =
            [StoredSibling { dot, written: WrittenAt::Hlc(time), content, dependencies, lineage: None }]
                .into();
        self.context.advance(dot);
    }

    /// The HLC timestamp of the current version; `None` if the state has no last-writer-wins version.
    #[must_use]
    pub fn timestamp(&self) -> Option<HlcTimestamp> {
        self.siblings.iter().find_map(StoredSibling::timestamp)
    }

    /// The write time of the current version; `None` if the state has no last-writer-wins version.
    #[must_use]
    pub fn lww_time(&self) -> Option<LwwTime> {
        self.siblings.iter().find_map(StoredSibling::lww_time)
    }

    /// Merges another replica's state of the key. A sibling is kept if the other state also has it as a
    /// sibling, or has not seen it. Of two last-writer-wins versions, the later one is kept. The new context
    /// is the union of both.
    pub fn merge(&mut self, other: &Self) -> MergeReport {
        let gained: Siblings =
            other.siblings_missing_from(self).filter(|theirs| self.admits(theirs)).cloned().collect();
        let lost: Siblings =
            self.siblings_missing_from(other).filter(|ours| !other.admits(ours)).cloned().collect();
        let reused = gained.iter().filter(|theirs| self.has(theirs.dot) && !theirs.is_freed());
        let reused_dots = reused.map(|theirs| theirs.dot).collect();
        let mut changed = !gained.is_empty() || !lost.is_empty();
        if changed {
            self.siblings.retain(|ours| lost.binary_search(ours).is_err());
            self.siblings.extend(gained);
            // The stable sort detects the two sorted runs and merges them.
            self.siblings.sort();
        }
        changed |= self.context.union_with(&other.context);
        MergeReport { changed, reused_dots }
    }

    /// The siblings that `other` does not have, found in one pass over both sorted lists.
    pub(crate) fn siblings_missing_from<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = &'a StoredSibling> {
        let mut theirs = other.siblings.iter().peekable();
        self.siblings.iter().filter(move |&ours| {
            while theirs.next_if_eq(&ours).is_none() {
                if theirs.next_if(|&sibling| sibling < ours).is_none() {
                    return true;
                }
            }
            false
        })
    }

    /// True if a merge with this state keeps `version`, which is not one of this state's siblings.
    fn admits(&self, version: &StoredSibling) -> bool {
        match version.timestamp() {
            Some(_) if self.timestamp().is_some() => {
                !self.siblings.iter().any(|ours| ours.is_later_than(version))
            }
            Some(_) => !self.context.contains(version.dot),
            None => !self.supersedes(version) && !self.has_freed(version),
        }
    }

    /// True if this state has `version` without its value.
    fn has_freed(&self, version: &StoredSibling) -> bool {
        version.freed_by(u64::MAX).is_some_and(|freed| self.siblings.binary_search(&freed).is_ok())
    }

    /// Frees the values that have a fixed expiry time of at most `time_ms`, in milliseconds since 1970. The versions stay.
    pub(crate) fn free_expired_values(&mut self, time_ms: u64) {
        for sibling in &mut self.siblings {
            if let Some(freed) = sibling.freed_by(time_ms) {
                *sibling = freed;
            }
        }
        self.restore_order();
    }

    /// Sorts the siblings after they were changed in place. Two versions with a reused dot may have become equal.
    pub(super) fn restore_order(&mut self) {
        self.siblings.sort();
        self.siblings.dedup();
    }

    /// True if this state has seen `version` superseded. Always false for a last-writer-wins version.
    pub(crate) fn supersedes(&self, version: &StoredSibling) -> bool {
        version.timestamp().is_none() && !self.has(version.dot) && self.context.contains(version.dot)
    }

    /// Drops the siblings for which `keep` returns false, and leaves the context unchanged. Returns true if
    /// any was dropped.
    ///
    /// The caller must know that the dropped siblings are superseded; see `store::replica`.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&StoredSibling) -> bool) -> bool {
        let count = self.siblings.len();
        self.siblings.retain(|sibling| keep(sibling));
        self.siblings.len() != count
    }

    /// Marks the versions in `dots` as superseded, except for this state's siblings. The caller must know that those
    /// versions are superseded; see `store::replica`.
    pub(crate) fn supersede_absent(&mut self, dots: &DotSet) {
        self.context.union_with(dots);
    }

    /// Returns a copy with only the siblings for which `keep` returns true. The other siblings are not
    /// cloned.
    pub(crate) fn filtered(&self, keep: impl Fn(&StoredSibling) -> bool) -> Self {
        let mut siblings = Siblings::with_capacity(self.siblings.len());
        siblings.extend(self.siblings.iter().filter(|sibling| keep(sibling)).cloned());
        Self { siblings, context: self.context.clone() }
    }

    /// The wall time from which the key has no value unless it is written again, in milliseconds since 1970.
    /// Returns 0 if all its versions are tombstones, and `None` if a value never expires or the key has no
    /// versions.
    #[must_use]
    pub fn dead_since_ms(&self) -> Option<u64> {
        self.last_expiry_time_ms(|_| true)
    }

    /// Like [`dead_since_ms`](Self::dead_since_ms), for readers: a freed value counts as 0. That value stays absent even
    /// if the clocks are set back to before its expiry.
    #[must_use]
    pub fn readable_until_ms(&self) -> Option<u64> {
        self.last_expiry_time_ms(|sibling| !sibling.is_freed())
    }

    /// True if the key has versions, and all of them are tombstones.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        !self.siblings.is_empty() && self.siblings.iter().all(StoredSibling::is_tombstone)
    }

    /// The write time of the newest sibling, in milliseconds since 1970; 0 if there are no siblings.
    #[must_use]
    pub fn written_at_ms(&self) -> u64 {
        self.siblings.iter().map(|sibling| sibling.written.millis()).max().unwrap_or(0)
    }

    /// The total size of the values of all siblings, in bytes.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.siblings.iter().map(|sibling| sibling.content.value_bytes()).sum()
    }

    /// The key's concurrent versions, in order of dot. Empty if the key was never written, or if its record
    /// was purged.
    #[must_use]
    pub fn siblings(&self) -> &[StoredSibling] {
        &self.siblings
    }

    /// The causal context: every dot that this state has seen, and that a reader of the state has therefore
    /// seen too.
    #[must_use]
    pub const fn context(&self) -> &DotSet {
        &self.context
    }

    /// The approximate size in memory, in bytes, which counts towards cache and page limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        const SIBLING: usize = size_of::<StoredSibling>();
        const RUN: usize = 32;
        let contents: usize = self
            .siblings
            .iter()
            .map(|sibling| sibling.content.value_bytes() + sibling.dependencies.len() + SIBLING)
            .sum();
        size_of::<DotSet>() + contents + self.context.runs().len() * RUN
    }

    /// True if the state has more than 11 MiB, so that it may not fit into one message together with a page of other
    /// keys. Only concurrent writes can make a key this large.
    #[must_use]
    pub fn is_oversized(&self) -> bool {
        self.weight() > 11 << 20
    }

    /// True if one of the siblings has this dot.
    pub(crate) fn has(&self, dot: Dot) -> bool {
        let index = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings.get(index).is_some_and(|sibling| sibling.dot == dot)
    }

    /// Builds a state from untrusted parts. Returns `None` if they violate an invariant.
    pub(super) fn checked(siblings: impl Into<Siblings>, context: DotSet) -> Option<Self> {
        let siblings = siblings.into();
        let ordered = siblings.is_sorted_by(|a, b| a < b);
        let covered = siblings.iter().all(|sibling| sibling.dot.seq > 0 && context.contains(sibling.dot));
        let has_one_lww_at_most =
            siblings.iter().filter(|sibling| sibling.timestamp().is_some()).count() <= 1;
        (ordered && covered && has_one_lww_at_most).then_some(Self { siblings, context })
    }
}
