//! The CRDTs of typed buckets: strings, counters, add-wins sets and hashes, with expiry.
//!
//! A [`KeyState`](super::KeyState) is already a causal CRDT: a set of dots with a causal context (Almeida,
//! Shoker and Baquero, *Delta State Replicated Data Types*, 2018). In a typed bucket, each sibling is one
//! [`Element`] of the key's value. Merges, hints, replica clocks and anti-entropy therefore need no special
//! case. [`TypedKey`] folds the elements into a value, and turns changes of that value into new elements.

mod key;

use std::fmt;

use bytes::Bytes;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{Content, Dot, KeyState, StoredSibling};
pub use key::TypedKey;

/// The expiry time of an entry that does not expire, where times are compared.
const NEVER: u64 = u64::MAX;

/// The name of one entry in a typed value. The variant determines the type of the value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EntryName {
    /// The only entry of a string or a counter.
    String,
    /// A member of a set.
    Member(Bytes),
    /// A field of a hash.
    Field(Bytes),
}

impl EntryName {
    /// The member or the name of the field; empty for a string.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        static EMPTY: Bytes = Bytes::new();
        match self {
            Self::String => &EMPTY,
            Self::Member(bytes) | Self::Field(bytes) => bytes,
        }
    }
}

/// One sibling of a typed key. All times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Element {
    /// A write of a string, a member or a field.
    Entry {
        /// The entry that was written.
        name: EntryName,
        /// The assigned value. `None` for a counter that an increment created, which starts at 0.
        value: Option<Bytes>,
        /// The key's expiry time, as the coordinator knew it.
        expires_at_ms: Option<u64>,
    },
    /// The sum of one actor's increments of an entry, as in a PN-counter. The actor is that of the sibling's
    /// dot.
    Subtotal {
        /// The dot of the [`Entry`](Self::Entry) that was incremented. The subtotal counts only while that
        /// entry is live.
        base: Dot,
        /// The sum of the increments.
        sum: i128,
    },
    /// A change of the key's expiry. It applies to every entry whose own lifetime overlaps the interval from
    /// `since_ms` to `expires_at_ms`.
    Expiry {
        /// The write time of the oldest entry that the coordinator knew.
        since_ms: u64,
        /// The new expiry time; `None` makes the key persistent.
        expires_at_ms: Option<u64>,
    },
}

impl Element {
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::Entry { name, value, .. } => name.bytes().len() + value.as_ref().map_or(0, Bytes::len),
            Self::Subtotal { .. } | Self::Expiry { .. } => 0,
        }
    }

    /// The time from which this element, taken alone, contributes nothing to a value.
    pub(super) const fn dead_since_ms(&self) -> Option<u64> {
        match self {
            Self::Entry { expires_at_ms, .. } | Self::Expiry { expires_at_ms, .. } => *expires_at_ms,
            Self::Subtotal { .. } => Some(0),
        }
    }
}

/// Describes the element for a dump. The description contains stored values, so it must not be logged.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry { name, value, .. } => {
                let value = value.as_deref().unwrap_or(b"0").escape_ascii();
                match name {
                    EntryName::String => write!(f, "string {value}"),
                    EntryName::Member(member) => write!(f, "member {}", member.escape_ascii()),
                    EntryName::Field(field) => write!(f, "field {}={value}", field.escape_ascii()),
                }
            }
            Self::Subtotal { sum, .. } => write!(f, "subtotal {sum:+}"),
            Self::Expiry { expires_at_ms: Some(time_ms), .. } => write!(f, "expiry at {time_ms} ms"),
            Self::Expiry { expires_at_ms: None, .. } => f.write_str("no expiry"),
        }
    }
}

impl KeyState {
    fn elements(&self) -> impl Iterator<Item = (&StoredSibling, &Element)> {
        self.siblings.iter().filter_map(|sibling| match &sibling.content {
            Content::Typed(element) => Some((sibling, &**element)),
            Content::Value(_) | Content::Tombstone | Content::Expiring { .. } => None,
        })
    }

    /// Each sibling, with the time from which it holds no value: 0 if it never holds one, and `None` if its
    /// value does not expire. For an entry of a typed key, this is the latest [`Element::Expiry`] that
    /// applies to it, or else the entry's own expiry time.
    pub(crate) fn lifetimes(&self) -> impl Iterator<Item = (&StoredSibling, Option<u64>)> {
        let changes: SmallVec<[(u64, u64); 2]> = self
            .elements()
            .filter_map(|(_, element)| match *element {
                Element::Expiry { since_ms, expires_at_ms } => {
                    Some((since_ms, expires_at_ms.unwrap_or(NEVER)))
                }
                Element::Entry { .. } | Element::Subtotal { .. } => None,
            })
            .collect();
        self.siblings.iter().map(move |sibling| {
            let Content::Typed(element) = &sibling.content else {
                return (sibling, sibling.content.dead_since_ms());
            };
            let Element::Entry { expires_at_ms, .. } = **element else { return (sibling, Some(0)) };
            let own_ms = expires_at_ms.unwrap_or(NEVER);
            let applicable = changes.iter().filter(|&&(since_ms, until_ms)| {
                let is_later = sibling.written.millis() >= until_ms;
                let is_earlier = own_ms <= since_ms;
                without_rule!(ExpirySparesLaterEntries, let is_later = false);
                without_rule!(ExpirySparesExpiredEntries, let is_earlier = false);
                !is_later && !is_earlier
            });
            (sibling, finite(applicable.map(|&(_, until_ms)| until_ms).max().unwrap_or(own_ms)))
        })
    }
}

fn finite(time_ms: u64) -> Option<u64> {
    (time_ms != NEVER).then_some(time_ms)
}
