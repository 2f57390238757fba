//! The encoding of dot sets and key states, on disk and between nodes.
//!
//! Only the canonical encoding is accepted, so that equal states have equal bytes and untrusted bytes cannot
//! violate an invariant.
//!
//! Under postcard (varints, no padding):
//!
//! ```text
//! DotSet    runs: n, then n x ( actor: u64 | first seq: u64 | last - first: u64 ), in order, none touching
//! StoredSibling   actor: u64 | seq: u64 | written | content
//! written   0, u64 (milliseconds)  or  1, u64 (HLC timestamp)
//!           or  2 or 3: like 0 or 1, then n, n bytes (the version's dependencies)
//!           or  4: like 2, where n may be 0, then the version's `WriteLineage`
//!           or  5: like 4, with an unconfirmed time and an optional lineage
//!           or  6, an `LwwTime` with a setback or a confirmation, then n, n bytes, where n may be 0
//!           or  7, u64 (milliseconds), u64 (the setback), then n, n bytes, where n may be 0
//! content   0, n, n bytes (a value)  or  1 (a tombstone)  or  2, n, n bytes, u64 (a value and its expiry)
//!           or  3, an `Element` of a typed key  or  4, u64 (the expiry of a freed value)
//! KeyState  siblings: n, then n x StoredSibling, in strict order | context: DotSet
//! ```

use super::state::Siblings;
use super::{Actor, Dot, DotSet, HlcTimestamp, KeyState, LwwTime, StoredSibling, WriteLineage, WrittenAt};
use bytes::Bytes;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

impl Serialize for DotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.runs().map(|(first, last)| (first.actor, first.seq, last - first.seq)))
    }
}

impl<'de> Deserialize<'de> for DotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let runs: SmallVec<(Actor, u64, u64), 4> = few(deserializer)?;
        let mut set = Self::default();
        for (actor, first, extra) in runs {
            first
                .checked_add(extra)
                .and_then(|last| set.append_run(Dot::new(actor, first), last))
                .ok_or_else(|| D::Error::custom("the ranges of a dot set are not sorted"))?;
        }
        Ok(set)
    }
}

/// Deserializes a sequence that is usually short. Allocates for the items that actually arrive, not for the
/// announced length.
fn few<'de, D: Deserializer<'de>, T: Deserialize<'de>, const N: usize>(
    deserializer: D,
) -> Result<SmallVec<T, N>, D::Error> {
    struct ShortSeqVisitor<T, const N: usize>(SmallVec<T, N>);

    impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for ShortSeqVisitor<T, N> {
        type Value = SmallVec<T, N>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<S: SeqAccess<'de>>(mut self, mut items: S) -> Result<Self::Value, S::Error> {
            while let Some(item) = items.next_element()? {
                self.0.push(item);
            }
            Ok(self.0)
        }
    }

    deserializer.deserialize_seq(ShortSeqVisitor(SmallVec::new()))
}

/// The encoding of a version's write time, dependencies and lineage. A version spends no byte on the
/// parts that it lacks.
#[derive(Serialize, Deserialize)]
enum EncodedWriteTime {
    Wall(u64),
    Hlc(HlcTimestamp),
    WallWithDependencies(u64, Bytes),
    HlcWithDependencies(HlcTimestamp, Bytes),
    WallWithLineage(u64, Bytes, Arc<WriteLineage>),
    Unconfirmed(u64, Bytes, Option<Arc<WriteLineage>>),
    Lww(LwwTime, Bytes),
    SetBack(u64, NonZeroU64, Bytes),
}

impl Serialize for StoredSibling {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let written = match (self.written, self.dependencies.is_empty()) {
            (WrittenAt::Wall(at), _) if let Some(lineage) = &self.lineage => {
                EncodedWriteTime::WallWithLineage(at, self.dependencies.clone(), lineage.clone())
            }
            (WrittenAt::Unconfirmed(at), _) => {
                EncodedWriteTime::Unconfirmed(at, self.dependencies.clone(), self.lineage.clone())
            }
            (WrittenAt::SetBack { millis, setback_ms }, _) => {
                EncodedWriteTime::SetBack(millis, setback_ms, self.dependencies.clone())
            }
            (WrittenAt::Hlc(at), _) if at != at.timestamp.into() => {
                EncodedWriteTime::Lww(at, self.dependencies.clone())
            }
            (WrittenAt::Wall(at), true) => EncodedWriteTime::Wall(at),
            (WrittenAt::Hlc(at), true) => EncodedWriteTime::Hlc(at.timestamp),
            (WrittenAt::Wall(at), false) => {
                EncodedWriteTime::WallWithDependencies(at, self.dependencies.clone())
            }
            (WrittenAt::Hlc(at), false) => {
                EncodedWriteTime::HlcWithDependencies(at.timestamp, self.dependencies.clone())
            }
        };
        (self.dot, written, &self.content).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredSibling {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (dot, written, content) = Deserialize::deserialize(deserializer)?;
        let (written, dependencies, lineage) = match written {
            EncodedWriteTime::Wall(at) => (WrittenAt::Wall(at), Bytes::new(), None),
            EncodedWriteTime::Hlc(at) => (WrittenAt::Hlc(at.into()), Bytes::new(), None),
            EncodedWriteTime::WallWithDependencies(_, after)
            | EncodedWriteTime::HlcWithDependencies(_, after)
                if after.is_empty() =>
            {
                return Err(D::Error::custom("a version's dependencies are empty"));
            }
            EncodedWriteTime::WallWithDependencies(at, after) => (WrittenAt::Wall(at), after, None),
            EncodedWriteTime::HlcWithDependencies(at, after) => (WrittenAt::Hlc(at.into()), after, None),
            EncodedWriteTime::WallWithLineage(_, _, lineage)
            | EncodedWriteTime::Unconfirmed(_, _, Some(lineage))
                if !lineage.is_valid() =>
            {
                return Err(D::Error::custom("a version's lineage is empty or too long"));
            }
            EncodedWriteTime::WallWithLineage(at, after, lineage) => {
                (WrittenAt::Wall(at), after, Some(lineage))
            }
            EncodedWriteTime::Unconfirmed(at, after, lineage) => (WrittenAt::Unconfirmed(at), after, lineage),
            EncodedWriteTime::Lww(at, _) if at == at.timestamp.into() => {
                return Err(D::Error::custom("a version's timestamp has a shorter encoding"));
            }
            EncodedWriteTime::Lww(at, after) => (WrittenAt::Hlc(at), after, None),
            EncodedWriteTime::SetBack(millis, setback_ms, after) => {
                (WrittenAt::SetBack { millis, setback_ms }, after, None)
            }
        };
        Ok(Self { dot, written, content, dependencies, lineage })
    }
}

/// A decoded key state whose invariants have not been checked yet.
#[derive(Deserialize)]
pub(super) struct UncheckedState {
    #[serde(deserialize_with = "few")]
    siblings: Siblings,
    context: DotSet,
}

impl TryFrom<UncheckedState> for KeyState {
    type Error = &'static str;

    fn try_from(parts: UncheckedState) -> Result<Self, Self::Error> {
        Self::checked(parts.siblings, parts.context).ok_or(
            "invalid key state: its siblings are unsorted, are not covered by its context, or have several \
             timestamps",
        )
    }
}
