//! The table of `SCAN` cursors.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use ring::digest::{SHA256, digest};

/// The memory for each of the two generations of cursors.
const GENERATION_BYTES_MAX: usize = 2 << 20;

/// Maps each recent cursor to the key after which its scan continues. Clients require cursors to be integers.
///
/// A cursor is a hash of its key and its scope, which names the credential and the bucket. A cursor from another
/// gateway or an earlier process is therefore either unknown or correct.
#[derive(Debug, Default)]
pub(super) struct CursorTable {
    current: BTreeMap<u64, Bytes>,
    current_bytes: usize,
    /// The generation that is dropped when the current one is full.
    previous: BTreeMap<u64, Bytes>,
}

impl CursorTable {
    pub(super) fn insert(&mut self, scope: &str, after: &[u8]) -> u64 {
        if self.current_bytes >= GENERATION_BYTES_MAX {
            *self = Self { previous: mem::take(&mut self.current), ..Self::default() };
        }
        let cursor = Self::cursor(scope, after);
        self.current.insert(cursor, Bytes::copy_from_slice(after));
        self.current_bytes += size_of::<(u64, Bytes)>() + after.len();
        cursor
    }

    pub(super) fn get(&self, scope: &str, cursor: u64) -> Option<Bytes> {
        if cursor == 0 {
            return Some(Bytes::new());
        }
        let after = self.current.get(&cursor).or_else(|| self.previous.get(&cursor))?;
        (Self::cursor(scope, after) == cursor).then(|| after.clone())
    }

    /// Returns a number from 1 to 2^52, which JavaScript can represent exactly.
    fn cursor(scope: &str, after: &[u8]) -> u64 {
        let hash = digest(&SHA256, &[scope.as_bytes(), after].concat());
        let first = hash.as_ref().first_chunk().expect("a SHA-256 hash has 32 bytes");
        (u64::from_be_bytes(*first) >> 12) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_valid_in_its_scope_for_two_generations() {
        let mut table = CursorTable::default();
        let cursor = table.insert("alice", b"key");
        assert_eq!(table.get("bob", cursor), None);
        for _ in 0..3 {
            assert_eq!(table.get("alice", cursor), Some("key".into()));
            table.insert("bob", &vec![0; GENERATION_BYTES_MAX]);
        }
        assert_eq!(table.get("alice", cursor), None);
    }
}
