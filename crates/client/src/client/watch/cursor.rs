//! The position of a watch, and its text form.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chinwag_protocol::listing::{ChangeLogSegment, WireChangeLogOffset};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The first byte of a cursor.
const VERSION: u8 = 1;

type Offsets = BTreeMap<u64, WireChangeLogOffset>;

/// The version, empty offsets and the encoded cursor. An application may still hold a cursor from cluster version 0.3,
/// which has its offsets here. Such a cursor may have passed a value, so its watch starts with a reset.
type Envelope = (u8, Offsets, Option<Vec<u8>>);

/// The position of a [`Watch`](super::Watch). It is valid on any node, for the same bucket and keys. Its text form is safe
/// in URLs, headers and files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// A hash of the bucket's name and the watched keys; `None` if it is not known.
    pub(super) scope: Option<u64>,
    pub(super) offsets: Offsets,
    /// The nodes whose keys are being compared with those of the other nodes in `offsets`.
    pub(super) unverified: BTreeSet<u64>,
    /// The key after which that comparison continues.
    pub(super) compared: Bytes,
    /// The nodes that have failed a comparison. The watch tries them again once it is idle.
    pub(super) avoided: BTreeSet<u64>,
    /// The configuration epoch in which the watch last caught up, or was reset.
    #[serde(with = "always_some")]
    pub(super) epoch: u64,
    /// Whether the batch that ended here had caught up. Only then may the next request wait for changes.
    pub(super) is_caught_up: bool,
}

/// Encodes a field as an `Option` that is always `Some`, as the cursors that applications have saved do.
mod always_some {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_some(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        Option::deserialize(deserializer)?.ok_or_else(|| D::Error::custom("a required field is missing"))
    }
}

/// The error of parsing text that is not a watch cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "malformed watch cursor: expected the exact text that a watch returned, or no cursor for a new watch"
)]
pub struct CursorError;

impl ChangeCursor {
    /// Returns true while the watch is still listing the existing keys after a
    /// [reset](super::ChangeBatch::is_reset). Until that listing is complete, a key may exist although the watch has
    /// not reported it.
    pub fn is_listing(&self) -> bool {
        *self != Self::default() && self.offsets.len() == self.unverified.len()
    }

    /// Advances each offset up to the first log entry whose key was not read. Adds the nodes that are new to the watch as
    /// unverified, unless a comparison is in progress.
    pub(super) fn advance(
        &mut self,
        change_logs: &BTreeMap<u64, Option<ChangeLogSegment>>,
        is_read: impl Fn(&Bytes) -> bool,
    ) {
        let is_comparing = !self.unverified.is_empty();
        for (&node, excerpt) in change_logs {
            let Some(excerpt) = excerpt else { continue };
            if let Some(offset) = self.offsets.get_mut(&node) {
                let read = excerpt.entries.iter().flatten().take_while(|(_, key)| is_read(key));
                *offset = if excerpt.keys().all(&is_read) {
                    excerpt.end
                } else {
                    read.last().map_or(*offset, |it| it.0)
                };
            } else if !is_comparing {
                self.offsets.insert(node, excerpt.end);
                self.unverified.insert(node);
                self.avoided.remove(&node);
            }
        }
    }

    /// Continues the comparison after the key `next`, or ends it. Forgets the nodes that have `failed` to take part.
    pub(super) fn advance_comparison(&mut self, next: Option<Bytes>, failed: &BTreeSet<u64>) {
        self.avoided.extend(failed);
        self.offsets.retain(|node, _| !failed.contains(node));
        self.unverified.retain(|node| next.is_some() && !failed.contains(node));
        self.compared = next.filter(|_| !self.unverified.is_empty()).unwrap_or_default();
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let envelope: Envelope = (VERSION, Offsets::new(), Some(encode(self)));
        f.write_str(&URL_SAFE_NO_PAD.encode(encode(&envelope)))
    }
}

impl FromStr for ChangeCursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        match decode::<Envelope>(&URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_malformed| CursorError)?)? {
            (VERSION, offsets, Some(current)) if offsets.is_empty() => decode(&current),
            (VERSION, ..) => Ok(Self::default()),
            _ => Err(CursorError),
        }
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain values always serialize")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CursorError> {
    postcard::from_bytes_exact(bytes).map_err(|_malformed| CursorError)
}
