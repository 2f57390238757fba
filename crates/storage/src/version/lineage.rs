//! The rules for retries, deletes and conflicts in a bucket with siblings: which versions a reader sees, and which
//! versions a write replaces.
//!
//! Idempotency keys make all attempts at one write count as one sibling. A coordinator that already stores an attempt
//! writes nothing. Coordinators that cannot reach each other give the attempts different dots, so a write names the
//! writes that it replaces by their idempotency keys as well as by their dots. An attempt may also arrive after another
//! attempt was replaced, so each version's **lineage** has the keys of the last writes that the version replaced.
//!
//! [`KeyState::merge`] ignores lineages, so that it stays a join. A replica removes duplicates after each merge, and the
//! removal reaches the other replicas like any other.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use super::{Content, Dot, DotSet, KeyState, StoredSibling};

/// The number of replaced writes that a version remembers. A node rejects a record with a longer list.
const REPLACED_MAX: usize = 8;
/// The most idempotency keys in the context of a read, which exceeds the default limit on siblings.
const CONTEXT_KEYS_MAX: usize = 128;
/// The most runs of one actor in the context that a write returns, apart from the actor's first run.
const CONTEXT_RUNS_MAX: usize = 8;

/// A client's causal context: the writes of one key that the client has seen, and that its next write replaces.
///
/// An empty context says that the client has read the key and has seen no write. A write without any context is `None`
/// wherever this type is expected, and also replaces the key's deletes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientContext {
    /// The dots of the versions.
    pub dots: DotSet,
    /// The idempotency keys of the latest of those versions, which also identify other attempts. The latest is first.
    pub idempotency_keys: Vec<u64>,
    /// If the key was absent, the replica clock that proved its absence. The clock covers the key's purged deletes, but
    /// also the versions of all other keys, so a write stores only the entries that can still matter.
    pub replica_clock: DotSet,
}

impl From<DotSet> for ClientContext {
    fn from(dots: DotSet) -> Self {
        Self { dots, ..Self::default() }
    }
}

impl ClientContext {
    /// True if the context covers no write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn covers(&self, sibling: &StoredSibling) -> bool {
        self.dots.contains(sibling.dot)
            || self.replica_clock.contains(sibling.dot)
            || sibling.idempotency_key().is_some_and(|key| self.idempotency_keys.contains(&key))
    }
}

/// A version's record of its own write and of earlier writes. At least one of the fields is not empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriteLineage {
    /// The idempotency key of this write.
    own: Option<u64>,
    /// The idempotency keys of the writes that this version has replaced, directly or indirectly. The latest is first.
    replaced: Vec<u64>,
    /// The tombstones after which the key was created again. Only version 0.2.0 keeps such tombstones as siblings.
    earlier_deletes: Vec<Dot>,
}

impl WriteLineage {
    /// Returns the lineage of the write with the idempotency key `own`, or `None` if the lineage would be empty.
    pub(super) fn new(own: Option<u64>, replaced: &[u64]) -> Option<Arc<Self>> {
        let replaced = replaced.iter().copied().filter(|&key| Some(key) != own).take(REPLACED_MAX).collect();
        Some(Self { own, replaced, earlier_deletes: Vec::new() }).filter(Self::is_valid).map(Arc::new)
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_empty = self.own.is_none() && self.replaced.is_empty() && self.earlier_deletes.is_empty();
        !is_empty && self.replaced.len() <= REPLACED_MAX
    }

    /// Returns the lineage after the siblings have received new dots, or `None` if it is then empty.
    pub(super) fn renumbered(&self, new_dot: impl Fn(Dot) -> Option<Dot>) -> Option<Arc<Self>> {
        let earlier_deletes = self.earlier_deletes.iter().copied().filter_map(new_dot).collect();
        Some(Self { earlier_deletes, ..self.clone() }).filter(Self::is_valid).map(Arc::new)
    }
}

impl StoredSibling {
    fn idempotency_key(&self) -> Option<u64> {
        self.lineage.as_ref()?.own
    }

    fn replaced_keys(&self) -> &[u64] {
        self.lineage.as_ref().map_or(&[], |lineage| &lineage.replaced)
    }
}

// The versions that a reader sees. All times are in milliseconds since 1970.
impl KeyState {
    /// Returns the siblings that are not duplicates, in order of dot. Of several attempts at one write, only the
    /// earliest counts, and none counts if another sibling has replaced that write.
    pub fn distinct_siblings(&self) -> impl Iterator<Item = &StoredSibling> {
        self.siblings.iter().filter(|sibling| !self.is_duplicate(sibling))
    }

    /// Returns the siblings that a reader sees at `now_ms`: the values that have not expired, and the deletes that
    /// conflict with those values. The key is in conflict if there are several such siblings.
    pub fn visible_siblings(&self, now_ms: u64) -> impl Iterator<Item = &StoredSibling> {
        let is_live = move |sibling: &StoredSibling| sibling.content.value_at(now_ms).is_some();
        let has_value = self.distinct_siblings().any(is_live);
        self.distinct_siblings().filter(move |sibling| {
            is_live(sibling) || has_value && sibling.is_tombstone() && !self.is_earlier_delete(sibling)
        })
    }

    /// Returns the tombstones among the [visible siblings](Self::visible_siblings).
    pub fn conflicting_deletes(&self, now_ms: u64) -> impl Iterator<Item = &StoredSibling> {
        self.visible_siblings(now_ms).filter(|sibling| sibling.is_tombstone())
    }

    /// Returns the time at which expiry ends the key's conflict, which is `u64::MAX` if the conflict lasts until the
    /// next write. Returns `None` if the key has no conflict at any time.
    pub(crate) fn conflict_end_ms(&self) -> Option<u64> {
        self.visible_siblings(0).nth(1)?;
        let (deletes, values): (Vec<_>, Vec<_>) =
            self.visible_siblings(0).partition(|sibling| sibling.is_tombstone());
        let mut ends_ms =
            Vec::from_iter(values.iter().map(|value| value.content.dead_since_ms().unwrap_or(u64::MAX)));
        ends_ms.sort_unstable();
        // The last value conflicts only with a delete.
        ends_ms.into_iter().nth_back(usize::from(deletes.is_empty()))
    }

    /// Returns a copy whose values are empty. Such copies merge, and show conflicts, like the originals.
    #[must_use]
    pub fn without_values(&self) -> Self {
        let mut copy = self.clone();
        for sibling in &mut copy.siblings {
            if let Content::Value(value) | Content::Expiring { value, .. } = &mut sibling.content {
                *value = Bytes::new();
            }
        }
        copy.restore_order();
        copy
    }

    pub(super) fn is_duplicate(&self, sibling: &StoredSibling) -> bool {
        let earliest = sibling.idempotency_key().and_then(|key| self.earliest_attempt_at(key));
        earliest.is_some_and(|earliest| earliest.dot != sibling.dot) || self.is_replaced_attempt(sibling)
    }

    /// True if another sibling has replaced the write of which `attempt` is an attempt. Tombstones do not count against
    /// each other, because the retries of two deletes may each have replaced the other delete.
    fn is_replaced_attempt(&self, attempt: &StoredSibling) -> bool {
        let Some(key) = attempt.idempotency_key() else { return false };
        self.replacements_of(key).any(|replacement| !(replacement.is_tombstone() && attempt.is_tombstone()))
    }

    fn is_earlier_delete(&self, delete: &StoredSibling) -> bool {
        self.siblings
            .iter()
            .flat_map(|sibling| &sibling.lineage)
            .any(|it| it.earlier_deletes.contains(&delete.dot))
    }

    /// Returns the version that has replaced the write with the idempotency key `key`, or else the earliest
    /// attempt at that write.
    pub(crate) fn version_of_write(&self, key: u64) -> Option<&StoredSibling> {
        self.replacements_of(key).next().or_else(|| self.earliest_attempt_at(key))
    }

    fn replacements_of(&self, key: u64) -> impl Iterator<Item = &StoredSibling> {
        self.siblings.iter().filter(move |sibling| sibling.replaced_keys().contains(&key))
    }

    fn earliest_attempt_at(&self, key: u64) -> Option<&StoredSibling> {
        self.siblings
            .iter()
            .filter(|sibling| sibling.idempotency_key() == Some(key))
            .min_by_key(|it| it.written.millis())
    }
}

// The versions that a write replaces.
impl KeyState {
    /// Returns the context of a reader that has seen all versions of this state except those in `unseen`.
    ///
    /// `records` is the merge of the records that were read. This state may also contain the clocks of replicas that have
    /// [no record](crate::Store::read), which the context includes only if the key is absent.
    #[must_use]
    pub fn read_context(&self, records: &Self, unseen: &DotSet) -> ClientContext {
        let mut dots = if records.siblings.is_empty() { DotSet::EMPTY } else { records.context.clone() };
        dots.subtract(unseen);
        let seen = self.distinct_siblings().filter(|sibling| !unseen.contains(sibling.dot));
        let replica_clock = if self.siblings.is_empty() { self.context.clone() } else { DotSet::EMPTY };
        ClientContext { dots, idempotency_keys: idempotency_keys_of(seen, &[]), replica_clock }
    }

    /// Returns everything that a write of `content` replaces. Besides all attempts at the writes in `context`, those are
    /// the versions that would otherwise accumulate although no reader sees them:
    ///
    /// - The values that have expired by `expired_by_ms`.
    /// - The tombstones, if the write has no context and so creates the key again, or if the write leaves no value.
    pub(crate) fn replaced_by(
        &self,
        context: Option<&ClientContext>,
        content: &Content,
        expired_by_ms: u64,
    ) -> ClientContext {
        let nothing = ClientContext::default();
        let seen = context.unwrap_or(&nothing);
        let keeps_value = |sibling: &StoredSibling| {
            !seen.covers(sibling) && sibling.content.value_at(expired_by_ms).is_some()
        };
        let replaces_deletes = match content {
            Content::Tombstone => !self.distinct_siblings().any(keeps_value),
            _ => context.is_none(),
        };
        without_rule!(LimitsIgnoreInvisibleState, let replaces_deletes = false);
        let is_replaced = |sibling: &&StoredSibling| match sibling.content {
            Content::Tombstone => seen.covers(sibling) || replaces_deletes || self.is_earlier_delete(sibling),
            _ => !keeps_value(sibling),
        };
        let idempotency_keys =
            idempotency_keys_of(self.siblings.iter().filter(is_replaced), &seen.idempotency_keys);
        let mut replaced = ClientContext { idempotency_keys, ..seen.dots.clone().into() };
        for sibling in &self.siblings {
            if is_replaced(&sibling) || replaced.covers(sibling) || self.is_replaced_attempt(sibling) {
                replaced.dots.insert(sibling.dot);
            }
        }
        replaced
    }

    /// Returns the context of a client that had seen `seen`, after its write with the given dot and idempotency key.
    /// A retry that has created no version has no dot.
    pub(crate) fn write_context(
        &self,
        seen: &ClientContext,
        dot: Option<Dot>,
        key: Option<u64>,
    ) -> ClientContext {
        let is_own = |sibling: &&StoredSibling| {
            Some(sibling.dot) == dot || key.is_some() && sibling.idempotency_key() == key
        };
        let own = self.siblings.iter().filter(is_own);
        // A write that leaves no other sibling has replaced the key's whole history, whose context has no gaps.
        let mut dots =
            if own.clone().count() == self.siblings.len() { self.context.clone() } else { seen.dots.clone() };
        dots.union_with(&own.clone().map(|sibling| sibling.dot).collect());
        // The omitted versions stay superseded in the key's own context.
        dots.keep_outer_runs(CONTEXT_RUNS_MAX);
        let mut idempotency_keys =
            idempotency_keys_of(own, &[key.as_slice(), &seen.idempotency_keys].concat());
        idempotency_keys.truncate(REPLACED_MAX);
        ClientContext { idempotency_keys, ..dots.into() }
    }

    /// Removes the attempts at writes that another sibling has replaced, and the later attempts at the other writes.
    /// Returns true if a sibling was removed.
    pub(crate) fn remove_duplicates(&mut self) -> bool {
        let duplicates = self.siblings.iter().filter(|sibling| self.is_duplicate(sibling));
        let removed: DotSet = duplicates.map(|sibling| sibling.dot).collect();
        !removed.is_empty() && self.retain(|sibling| !removed.contains(sibling.dot))
    }
}

/// Returns the distinct idempotency keys in `known`, of `versions`, and of the last writes that those versions have
/// replaced, in that order.
fn idempotency_keys_of<'a>(versions: impl Iterator<Item = &'a StoredSibling>, known: &[u64]) -> Vec<u64> {
    // Most versions have no lineage, so this list is usually empty.
    let mut versions = Vec::from_iter(versions.filter(|version| version.lineage.is_some()));
    versions.sort_by_key(|version| Reverse(version.written.millis()));
    let mut keys = Vec::new();
    let mut add = |key, limit| {
        if keys.len() < limit && !keys.contains(&key) {
            keys.push(key);
        }
    };
    for key in known.iter().copied().chain(versions.iter().filter_map(|version| version.idempotency_key())) {
        add(key, CONTEXT_KEYS_MAX);
    }
    for age in 0..REPLACED_MAX {
        versions
            .iter()
            .filter_map(|version| version.replaced_keys().get(age))
            .for_each(|&key| add(key, REPLACED_MAX));
    }
    keys
}
