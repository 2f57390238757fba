//! Reads of a key's state from the local replica and from the hints that it holds.

use std::sync::Arc;

use chinwag_merkle::EntryHash;
use chinwag_storage::{DotSet, KeyState, ReadError, StoreKey};

use super::Replica;
use crate::tracer::TraceEvent;

impl Replica {
    /// Reads `key`, merged with any hints stored for it. If the node has no record, the state has no siblings
    /// and its causal context covers all superseded versions. Also returns the record's entry hash if no hint
    /// contributed to the state.
    pub(crate) fn read(
        &self,
        key: &StoreKey,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>), ReadError> {
        let result = self.read_with_hints(key)?;
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(result)
    }

    fn read_with_hints(&self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<EntryHash>), ReadError> {
        let mut hinted = KeyState::default();
        for backlog in self.store.backlogs() {
            if let Some(state) = self.store.get_hint(backlog.target, key)? {
                hinted.merge_response(&state, self.max_timestamp());
            }
        }
        if hinted.siblings().is_empty() {
            return self.store.read_with_hash(key);
        }
        if let Some(state) = self.store.get(key)? {
            hinted.merge_response(&state, self.max_timestamp());
        }
        Ok((Arc::new(hinted), None))
    }

    /// Like [`Replica::read`], but ignores hints.
    pub(crate) fn read_without_hints(&self, key: &StoreKey) -> Result<Arc<KeyState>, ReadError> {
        self.store.read(key)
    }

    /// Reads `key` for a session, together with its entry hash and the [dots that the replica has
    /// seen](chinwag_storage::Store::read_with_clock). Hints are
    /// ignored, because a hint may hold a version that has since been deleted.
    pub(crate) fn read_with_clock(
        &self,
        key: &StoreKey,
        dependencies: Option<&DotSet>,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>, DotSet), ReadError> {
        let result = self.store.read_with_clock(key, dependencies)?;
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(result)
    }
}
