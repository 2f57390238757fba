//! The CRDTs of typed buckets: strings, counters, add-wins sets and hashes, with expiry.
//!
//! A [`KeyState`](super::KeyState) is already a causal CRDT: a set of dots with a causal context (Almeida,
//! Shoker and Baquero, *Delta State Replicated Data Types*, 2018). In a typed bucket, each sibling is one
//! [`Element`] of the key's value. Merges, hints, replica clocks and anti-entropy therefore need no special
//! case. [`TypedKey`] folds the elements into a value, and turns changes of that value into new elements.

mod key;
mod lifetime;

use std::{fmt, mem};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Actor, Content, Dot, KeyState, StoredSibling};
pub use key::TypedKey;
pub use lifetime::{ExpiryChange, LifetimeId};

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

    /// True if both names belong to the same type of value.
    fn has_type_of(&self, other: &Self) -> bool {
        mem::discriminant(self) == mem::discriminant(other)
    }

    /// True if only one of the entry's concurrent versions wins. The versions of a member do not conflict.
    const fn has_single_winner(&self) -> bool {
        !matches!(self, Self::Member(_))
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
        /// The lifetime of the key in which the entry was written.
        lifetime: LifetimeId,
        /// The lifetime's expiry time, as the coordinator knew it.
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
    /// A change of the key's expiry.
    Expiry(ExpiryChange),
}

impl Element {
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::Entry { name, value, .. } => name.bytes().len() + value.as_ref().map_or(0, Bytes::len),
            Self::Subtotal { .. } | Self::Expiry(_) => 0,
        }
    }

    /// The time from which this element, taken alone, contributes nothing to a value.
    pub(super) const fn dead_since_ms(&self) -> Option<u64> {
        match self {
            Self::Entry { expires_at_ms, .. } => *expires_at_ms,
            Self::Expiry(change) => change.expires_at_ms,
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
            Self::Expiry(change) => match change.expires_at_ms {
                Some(time_ms) => write!(f, "expiry at {time_ms} ms"),
                None => f.write_str("no expiry"),
            },
        }
    }
}

impl KeyState {
    /// The actor of each subtotal.
    pub(crate) fn subtotal_actors(&self) -> impl Iterator<Item = Actor> {
        let subtotals =
            self.siblings.iter().filter(|it| matches!(it.element(), Some(Element::Subtotal { .. })));
        subtotals.map(|sibling| sibling.dot.actor)
    }
}

impl StoredSibling {
    fn element(&self) -> Option<&Element> {
        match &self.content {
            Content::Typed(element) => Some(element),
            Content::Value(_) | Content::Tombstone | Content::Expiring { .. } | Content::Expired { .. } => {
                None
            }
        }
    }
}
