//! Which keys there are, and which have changed. Members tell of keys alone: clients read the values. Types only.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::wire::Consistency;

/// Most keys of a page.
pub const PAGE_KEYS_MAX: usize = 1000;

/// One key, or many.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeySelector {
    /// This one.
    One(Bytes),
    /// Those that begin so: all of a bucket if it is empty.
    Prefix(Bytes),
}

impl KeySelector {
    /// Whether `key` is among them.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => key == one,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// Whom a question about many keys goes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// To all owners of this bucket; `None` for `default`.
    pub bucket: Option<String>,
    /// How many owners of each partition must answer. Of registers a majority must.
    pub consistency: Consistency,
    /// Milliseconds that they have.
    pub timeout_ms: u32,
}

/// Asks for a page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRequest {
    /// Who is asked.
    pub coverage: Coverage,
    /// What they begin with.
    pub prefix: Bytes,
    /// The key after which the page begins; empty for the first.
    pub after: Bytes,
    /// Most keys, from 1 to [`PAGE_KEYS_MAX`].
    pub limit: usize,
}

/// The keys for which any owner holds a value, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListResponse {
    /// Each with whether all owners that answered hold one. If not, only a read can tell a new key from a deleted one.
    pub keys: Vec<(Bytes, bool)>,
    /// The next page's `after`; `None` at the end.
    pub next: Option<Bytes>,
    /// Why keys may be missing, for a person; `None` if enough owners of every partition answered.
    pub incomplete: Option<String>,
    /// Whether the keys are registers.
    pub has_registers: bool,
}

/// An entry of one member's journal of changes: its number and its term.
pub type WireChangeLogOffset = (u64, u64);

/// Asks which keys have changed, and waits until any has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// Who is asked.
    pub coverage: Coverage,
    /// Of which.
    pub keys: KeySelector,
    /// How far each journal was read, by the id of its member.
    pub after: BTreeMap<u64, WireChangeLogOffset>,
    /// Milliseconds after which it is answered at the latest.
    pub wait_ms: u32,
}

/// What the owners' journals hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesResponse {
    /// Of every owner, by its id; `None` if it did not answer.
    pub change_logs: BTreeMap<u64, Option<ChangeLogSegment>>,
    /// Whether the keys are registers.
    pub has_registers: bool,
}

impl ChangesResponse {
    /// Whether a change since these offsets may go untold: some journal does not reach back to its offset, or has gone with its owner.
    pub fn has_gap(&self, after: &BTreeMap<u64, WireChangeLogOffset>) -> bool {
        self.change_logs.values().flatten().any(|it| it.entries.is_none())
            || !after.keys().all(|id| self.change_logs.contains_key(id))
    }
}

/// A stretch of one journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeLogSegment {
    /// Those of its entries that were asked for, with their keys. `None` if what has happened before `end` is not known.
    pub entries: Option<Vec<(WireChangeLogOffset, Bytes)>>,
    /// Its last entry.
    pub end: WireChangeLogOffset,
    /// Whether more follows.
    pub has_more: bool,
}
