//! Key states in their encoded form, which is the same on disk and between nodes. A sender therefore need not decode a
//! record that it only passes on.

use bytes::Bytes;
use chinwag_merkle::{EntryHash, TreeKey, entry_hash};

use crate::engine::ColumnFamily;
use crate::format::{self, RecordError};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState, OmittedVersion};

/// A [`KeyState`] in the postcard format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateBytes(Bytes);

impl StateBytes {
    /// Encodes `state`.
    #[must_use]
    pub fn new(state: &KeyState) -> Self {
        Self(format::encode_padded(0, state, 0).into())
    }

    /// Verifies the checksum of a record in `ColumnFamily::Keys`, and returns its key and its state.
    pub(super) fn read(raw_key: &Bytes, record: &Bytes) -> Result<(StoreKey, Self), RecordError> {
        let body = format::checked_body(ColumnFamily::Keys, raw_key, record)?;
        Ok((format::parse_state_key(raw_key).ok_or(RecordError::Truncated)?, Self(record.slice_ref(body))))
    }

    /// Returns the encoded state.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the Merkle entry hash of `key` with this state. `tree_key` must be that of the
    /// [store](super::StoreOptions::tree_key).
    #[must_use]
    pub fn entry_hash(&self, tree_key: &TreeKey, key: &StoreKey) -> EntryHash {
        entry_hash(tree_key, &format::state_key_inline(key), &self.0)
    }

    /// Removes the values whose dots are in the receiver's replica clock `seen`, and returns the names of those versions.
    pub fn omit_seen(&mut self, seen: &DotSet) -> Vec<OmittedVersion> {
        if seen.is_empty() {
            return Vec::new();
        }
        let Some((rest, omitted)) = self.decode().and_then(|state| state.omit_seen(seen)) else {
            return Vec::new();
        };
        *self = Self::new(&rest);
        omitted
    }

    /// Returns `None` only for a record that a bug has written. The scrubber reports such a record as corrupt.
    pub(super) fn decode(&self) -> Option<KeyState> {
        postcard::from_bytes(&self.0).ok()
    }
}
