//! The message types for listing keys and watching for changed keys. Nodes return only keys; clients read the
//! values separately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::wire::{Consistency, ErrorResponse};

/// The maximum number of keys in a page.
pub const PAGE_KEYS_MAX: usize = 1000;

/// Selects one key, or all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeySelector {
    /// Exactly this key.
    One(Bytes),
    /// All keys that start with this prefix. An empty prefix selects the whole bucket.
    Prefix(Bytes),
}

impl KeySelector {
    /// Returns the key or the prefix.
    pub const fn bytes(&self) -> &Bytes {
        let (Self::One(bytes) | Self::Prefix(bytes)) = self;
        bytes
    }

    /// Returns true if `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => key == one,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// The replicas that a request about many keys must cover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The bucket whose replicas are queried. `None` means `default`.
    pub bucket: Option<String>,
    /// How many replicas of each partition must respond. A register bucket requires a majority.
    pub consistency: Consistency,
    /// How long the replicas have to respond, in milliseconds.
    pub timeout_ms: u32,
}

/// A request for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRequest {
    /// The replicas to query.
    pub coverage: Coverage,
    /// Only keys with this prefix are listed.
    pub prefix: Bytes,
    /// The page starts after this key. It is empty for the first page.
    pub after: Bytes,
    /// The maximum number of keys, from 1 to [`PAGE_KEYS_MAX`].
    pub limit: usize,
}

/// One page of the keys for which any replica has a value, in key order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListResponse {
    /// The keys.
    pub keys: Vec<ListedKey>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Bytes>,
    /// A human-readable reason why keys may be missing. `None` if enough replicas of every partition
    /// responded.
    pub incomplete: Option<String>,
    /// True if the keys are registers.
    pub has_registers: bool,
}

/// One key of a [`ListResponse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKey {
    /// The key.
    pub key: Bytes,
    /// True if all responding replicas have a value for the key, and agree on whether the key expires. Otherwise
    /// only a read can distinguish a new key from a deleted one.
    pub is_unanimous: bool,
    /// The longest time to live that a replica reports. `None` if the key does not expire.
    pub ttl: Option<Duration>,
}

/// A position in one node's change log: an entry's number and its term.
pub type WireChangeLogOffset = (u64, u64);

/// A long-poll request for changed keys. The response is sent as soon as a selected key has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// The replicas to query.
    pub coverage: Coverage,
    /// The keys to watch.
    pub keys: KeySelector,
    /// The offset up to which each node's change log has been read, by node id.
    pub after: BTreeMap<u64, WireChangeLogOffset>,
    /// The maximum time to wait for a change, in milliseconds.
    pub wait_ms: u32,
}

/// The new entries in the replicas' change logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesResponse {
    /// The entries of each replica, by node id. A replica that did not respond has `None`, or an empty range
    /// at the offset up to which its log was read.
    pub change_logs: BTreeMap<u64, Option<ChangeLogSegment>>,
    /// True if the keys are registers.
    pub has_registers: bool,
}

/// A range of one node's change log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeLogSegment {
    /// The entries that match the request, with their keys. `None` if the changes before `end` are not known.
    pub entries: Option<Vec<(WireChangeLogOffset, Bytes)>>,
    /// The offset of the last entry in the range.
    pub end: WireChangeLogOffset,
    /// True if more entries follow.
    pub has_more: bool,
}

impl ChangeLogSegment {
    /// Returns the keys of the entries, oldest first.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.entries.iter().flatten().map(|(_, key)| key)
    }

    /// Returns true if the range reaches from the reader's offset to the end of the log, and has no entry.
    pub fn is_idle(&self) -> bool {
        !self.has_more && self.entries.as_ref().is_some_and(Vec::is_empty)
    }

    /// Ends the range before the first key for which `is_excess` returns true, unless that is the first entry.
    pub fn truncate_at(&mut self, is_excess: impl FnMut(&Bytes) -> bool) {
        let excess = self.keys().position(is_excess);
        if let (Some(entries), Some(count @ 1..)) = (&mut self.entries, excess) {
            entries.truncate(count);
            (self.end, self.has_more) = (entries[count - 1].0, true);
        }
    }
}

/// For some keys, the sealed token of a session with monotonic reads. A read with the token includes the versions of
/// the replicas that reported the key.
pub type MinimumTokens = BTreeMap<Bytes, Bytes>;

/// A long poll of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollRequest {
    /// The keys and the offsets.
    pub changes: ChangesRequest,
    /// The nodes with an offset whose keys have not all been [compared](CompareRequest) yet.
    pub unverified: BTreeSet<u64>,
    /// The nodes that have failed a comparison. Their logs are read only if the other nodes are too few.
    pub avoided: BTreeSet<u64>,
    /// The configuration epoch in which the watch last caught up, or was reset.
    pub epoch: u64,
}

/// The response to a [`PollRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollResponse {
    /// The new entries. A range without entries belongs to a node that is new to the watch.
    pub changes: ChangesResponse,
    /// The tokens with which to read the changed keys.
    pub minimums: MinimumTokens,
    /// True if a removal may have been missed. The request's offsets are then void.
    pub is_reset: bool,
    /// True if the ranges come from enough replicas for the watch to catch up.
    pub is_complete: bool,
    /// The current configuration epoch.
    pub epoch: u64,
}

/// A request for the keys of which some nodes have versions that a watch has not read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareRequest {
    /// The page of keys to examine.
    pub page: ListRequest,
    /// The offsets of the watch, by node id.
    pub offsets: BTreeMap<u64, WireChangeLogOffset>,
    /// The nodes to compare with the watch's other nodes.
    pub unverified: BTreeSet<u64>,
}

/// The response to a [`CompareRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareResponse {
    /// The keys to read, in key order.
    pub keys: Vec<Bytes>,
    /// The tokens with which to read the keys.
    pub minimums: MinimumTokens,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The unverified nodes that did not respond. The watch must forget their offsets.
    pub failed: BTreeSet<u64>,
}

/// A complete listing can replace a comparison.
impl TryFrom<ListResponse> for CompareResponse {
    type Error = ErrorResponse;

    fn try_from(ListResponse { keys, next, incomplete, .. }: ListResponse) -> Result<Self, ErrorResponse> {
        match incomplete {
            Some(reason) => Err(ErrorResponse::unavailable(reason)),
            None => Ok(Self { keys: keys.into_iter().map(|it| it.key).collect(), next, ..Self::default() }),
        }
    }
}
