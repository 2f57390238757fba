//! Owns what a replica knows of one key: its siblings and their causal past, and the two ways it grows, put and merge.
//! Refuses to give dots or to keep clocks; that is the store's.

use super::{Dot, DotSet, HlcTimestamp, wire};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

/// What a version says.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Content {
    /// The key has this value.
    Value(Bytes),
    /// The key was deleted. A version like any other, so that a delete competes with writes on equal terms.
    Tombstone,
    /// The key has this value until a certain time, and from then on reads as deleted.
    ///
    /// The time is part of the version: all replicas hold it alike, before and after, whatever their clocks say.
    Expiring {
        /// The value.
        value: Bytes,
        /// Wall time in milliseconds since 1970, given by the coordinator.
        expires_at_ms: u64,
    },
}

impl Content {
    /// The value a reader is shown at a wall time, in milliseconds since 1970.
    #[must_use]
    pub fn value_at(&self, now_ms: u64) -> Option<&Bytes> {
        match self {
            Self::Value(value) => Some(value),
            Self::Expiring { value, expires_at_ms } if now_ms < *expires_at_ms => Some(value),
            Self::Expiring { .. } | Self::Tombstone => None,
        }
    }

    /// The bytes of its value, if it holds one.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Value(value) | Self::Expiring { value, .. } => value.len(),
            Self::Tombstone => 0,
        }
    }

    /// From when on it has no value: 0 for a tombstone; `None` if it never ends by itself.
    const fn dead_since_ms(&self) -> Option<u64> {
        match self {
            Self::Value(_) => None,
            Self::Tombstone => Some(0),
            Self::Expiring { expires_at_ms, .. } => Some(*expires_at_ms),
        }
    }
}

/// A version that has yet to be given its dot.
#[derive(Debug, Clone)]
pub struct NewVersion {
    /// What it says.
    pub content: Content,
    /// See [`StoredSibling::dependencies`].
    pub dependencies: Bytes,
}

impl From<Content> for NewVersion {
    fn from(content: Content) -> Self {
        Self { content, dependencies: Bytes::new() }
    }
}

/// One of a key's concurrent versions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoredSibling {
    /// The version's name.
    pub dot: Dot,
    /// When it was written.
    pub written: WrittenAt,
    /// What it says.
    pub content: Content,
    /// The [`Dependencies`](super::Dependencies) that its writer's session passed on, encoded: only sessions look into them. Empty if it passed on nothing.
    pub dependencies: Bytes,
}

/// Mostly there is one.
pub(super) type Siblings = SmallVec<[StoredSibling; 1]>;

/// When a version was written, by its coordinator's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WrittenAt {
    /// In milliseconds of wall time since 1970. It tells young versions from old ones and decides nothing.
    Wall(u64),
    /// In a bucket that keeps the latest version. Of versions that have a stamp the latest is kept, and never becomes a
    /// sibling of another.
    Hlc(HlcTimestamp),
}

impl WrittenAt {
    /// Milliseconds of wall time since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        match self {
            Self::Wall(millis) => millis,
            Self::Hlc(timestamp) => timestamp.millis(),
        }
    }
}

impl StoredSibling {
    /// Its stamp, in a bucket that keeps the latest version.
    #[must_use]
    pub const fn timestamp(&self) -> Option<HlcTimestamp> {
        match self.written {
            WrittenAt::Wall(_) => None,
            WrittenAt::Hlc(timestamp) => Some(timestamp),
        }
    }

    /// Whether this version takes the place of `other` by its stamp.
    fn is_later_than(&self, other: &Self) -> bool {
        self.timestamp().is_some()
            && other.timestamp().is_some()
            && (self.timestamp(), self) > (other.timestamp(), other)
    }
}

/// Everything a replica knows of one key, and what owners send each other: never one version alone.
///
/// Invariants: siblings are in strict order of (dot, time, content), at most one of them has a stamp, and the context
/// covers every sibling's dot.
///
/// For each dot a state says one of three things: not seen (context does not cover it), seen and current (a sibling),
/// seen and overwritten (covered, no sibling). `merge` takes the later of the two sides' words, dot by dot, which makes
/// it a join: idempotent, commutative, associative. A version with a stamp is the greatest that this state has met, and a
/// maximum is a join too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "wire::UncheckedState")]
pub struct KeyState {
    #[serde(serialize_with = "<[StoredSibling]>::serialize")]
    pub(super) siblings: Siblings,
    pub(super) context: DotSet,
}

/// What a merge did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MergeReport {
    /// True if the state is not what it was before.
    pub changed: bool,
    /// Dots under which this merge met two different contents. A dot names one value for ever, so each of these is
    /// evidence of a directory used twice or restored behind the store's back. All contents are kept as siblings.
    pub reused_dots: Vec<Dot>,
}

impl KeyState {
    /// The state of a key of which nothing is left: every version in `context` is over.
    pub(crate) const fn context_only(context: DotSet) -> Self {
        Self { siblings: SmallVec::new_const(), context }
    }

    /// Applies a write that this replica coordinates: drops the siblings the writer had seen, adds the new version.
    ///
    /// `seen` is the past the writer supplied, `dot` the new version's name, given by this replica, `now_ms` its wall time in
    /// milliseconds since 1970.
    ///
    /// The context is *advanced* to the new dot, that is it then covers every earlier dot of this replica's actor in
    /// the partition, although the key saw only some of them. That is sound for this actor alone: the coordinator's
    /// state contains all its own earlier dots of this key that are not over, so the others that are rounded in belong to
    /// other keys and never appear here; and whoever receives this context receives the whole state with it. It keeps
    /// contexts at one run per actor. A context that a *client* brings is united as it is: the client may know a later
    /// dot of an actor and not an earlier one, and rounding up there would overwrite siblings nobody has read.
    ///
    /// # Panics
    /// If `dot` was seen before: the caller would be giving one name to two values.
    pub fn put(&mut self, seen: &DotSet, dot: Dot, version: impl Into<NewVersion>, now_ms: u64) {
        let NewVersion { content, dependencies } = version.into();
        assert!(!self.context.contains(dot) && !seen.contains(dot), "dot {dot:?} already names a version");
        self.siblings.retain(|sibling| !seen.contains(sibling.dot));
        self.context.union_with(seen);
        self.context.advance(dot);
        let index = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings
            .insert(index, StoredSibling { dot, written: WrittenAt::Wall(now_ms), content, dependencies });
    }

    /// Applies a write that this replica coordinates in a bucket that keeps the latest version: it takes the place of all
    /// that this replica knows of the key.
    ///
    /// # Panics
    /// If `dot` was seen before, or `timestamp` is not above that of the version held.
    pub fn put_lww(&mut self, dot: Dot, timestamp: HlcTimestamp, version: impl Into<NewVersion>) {
        let NewVersion { content, dependencies } = version.into();
        assert!(!self.context.contains(dot), "dot {dot:?} already names a version");
        let is_later = self.timestamp().is_none_or(|current| current < timestamp) || timestamp.is_max();
        assert!(is_later, "a later version is held than {timestamp:?}");
        self.siblings =
            smallvec![StoredSibling { dot, written: WrittenAt::Hlc(timestamp), content, dependencies }];
        self.context.advance(dot);
    }

    /// The stamp of the version held, in a bucket that keeps the latest.
    #[must_use]
    pub fn timestamp(&self) -> Option<HlcTimestamp> {
        self.siblings.iter().find_map(StoredSibling::timestamp)
    }

    /// Takes in what another replica knows of the key. A sibling stays if the other side has its dot too, or has not
    /// seen it; of two with a stamp the later stays; contexts unite.
    pub fn merge(&mut self, other: &Self) -> MergeReport {
        let count = self.siblings.len();
        let gained: Siblings = other
            .siblings
            .iter()
            .filter(|theirs| match theirs.timestamp() {
                Some(_) if self.timestamp().is_some() => {
                    !self.siblings.iter().any(|ours| ours.is_later_than(theirs))
                }
                Some(_) => !self.context.contains(theirs.dot),
                None => self.has(theirs.dot) || !self.context.contains(theirs.dot),
            })
            .filter(|theirs| self.siblings.binary_search(theirs).is_err())
            .cloned()
            .collect();
        let reused_dots = gained.iter().map(|theirs| theirs.dot).filter(|&dot| self.has(dot)).collect();
        self.siblings.retain(|ours| match ours.timestamp() {
            Some(_) if other.timestamp().is_some() => {
                !other.siblings.iter().any(|theirs| theirs.is_later_than(ours))
            }
            Some(_) => !other.context.contains(ours.dot),
            None => !other.supersedes(ours),
        });
        let mut changed = self.siblings.len() != count || !gained.is_empty();
        if !gained.is_empty() {
            self.siblings.extend(gained);
            self.siblings.sort_unstable();
        }
        changed |= self.context.union_with(&other.context);
        MergeReport { changed, reused_dots }
    }

    /// Whether this state has seen the end of a version that has no stamp.
    pub(crate) fn supersedes(&self, version: &StoredSibling) -> bool {
        version.timestamp().is_none() && !self.has(version.dot) && self.context.contains(version.dot)
    }

    /// Drops the siblings that `keep` does not want, without any word of them in the context; true if any went.
    ///
    /// Only someone who knows that they were overwritten may say so: see `store::replica`.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&StoredSibling) -> bool) -> bool {
        let count = self.siblings.len();
        self.siblings.retain(|sibling| keep(sibling));
        self.siblings.len() != count
    }

    /// The same as a copy. What goes is not copied first.
    pub(crate) fn filtered(&self, keep: impl Fn(&StoredSibling) -> bool) -> Self {
        Self {
            siblings: self.siblings.iter().filter(|sibling| keep(sibling)).cloned().collect(),
            context: self.context.clone(),
        }
    }

    /// From when on the key has no value, in milliseconds of wall time since 1970, if nobody writes it: 0 if all its
    /// versions are tombstones; `None` if it keeps a value for ever, or was never written.
    #[must_use]
    pub fn dead_since_ms(&self) -> Option<u64> {
        let mut ends = self.siblings.iter().map(|sibling| sibling.content.dead_since_ms());
        ends.next()?.and_then(|first| ends.try_fold(first, |last, end| Some(last.max(end?))))
    }

    /// When the youngest of its versions was written, in milliseconds of wall time since 1970; 0 if there is none.
    #[must_use]
    pub fn written_at_ms(&self) -> u64 {
        self.siblings.iter().map(|sibling| sibling.written.millis()).max().unwrap_or(0)
    }

    /// The key's concurrent versions, in order of dot. None at all means the key was never written.
    #[must_use]
    pub fn siblings(&self) -> &[StoredSibling] {
        &self.siblings
    }

    /// Every dot this state has seen of the key: what a reader of this state has seen too.
    #[must_use]
    pub const fn context(&self) -> &DotSet {
        &self.context
    }

    /// Rough size in memory in bytes: what quotas count.
    #[must_use]
    pub(crate) fn weight(&self) -> usize {
        const SIBLING: usize = size_of::<StoredSibling>();
        const RUN: usize = 32;
        let contents: usize = self
            .siblings
            .iter()
            .map(|sibling| sibling.content.value_bytes() + sibling.dependencies.len() + SIBLING)
            .sum();
        size_of::<DotSet>() + contents + self.context.runs().len() * RUN
    }

    /// True if one of the siblings has this dot.
    pub(crate) fn has(&self, dot: Dot) -> bool {
        let index = self.siblings.partition_point(|sibling| sibling.dot < dot);
        self.siblings.get(index).is_some_and(|sibling| sibling.dot == dot)
    }

    /// A state from parts that came from elsewhere; `None` if they break an invariant.
    pub(super) fn checked(siblings: impl Into<Siblings>, context: DotSet) -> Option<Self> {
        let siblings = siblings.into();
        let ordered = siblings.is_sorted_by(|a, b| a < b);
        let covered = siblings.iter().all(|sibling| sibling.dot.seq > 0 && context.contains(sibling.dot));
        let has_one_lww_at_most =
            siblings.iter().filter(|sibling| sibling.timestamp().is_some()).count() <= 1;
        (ordered && covered && has_one_lww_at_most).then_some(Self { siblings, context })
    }
}
