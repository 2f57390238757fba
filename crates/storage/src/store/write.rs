//! The write of a key's record, with everything that is derived from the record: the key cache, the Merkle tree, the
//! indexes, the sizes and the change log.
//!
//! A write is first *staged*: the structures in memory change, and the records are added to a batch. One batch can hold
//! the writes of many distinct keys. The store's lock is held until that batch is committed, and no record of these
//! keys may be read before then.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_merkle::{EntryHash, ReplicaGroup, TreeKey};
use smallvec::SmallVec;

use super::replica::{LoadedState, NO_STATE, StoreState};
use super::scan::entry_hash_of;
use super::sizes::DataSize;
use crate::engine::{ColumnFamily, Commit, WriteBatch};
use crate::format;
use crate::key::StoreKey;
use crate::version::{HlcTimestamp, KeyState};

/// A key state with its record and its Merkle entry hash.
#[derive(Debug, Clone)]
pub(super) struct EncodedState {
    pub(super) state: Arc<KeyState>,
    record: Bytes,
    pub(super) entry_hash: EntryHash,
}

impl EncodedState {
    pub(super) fn new(tree_key: &TreeKey, key: &StoreKey, state: Arc<KeyState>) -> Self {
        let raw_key = format::state_key_inline(key);
        let record = format::encode_record(ColumnFamily::Keys, &raw_key, &*state);
        Self { state, entry_hash: entry_hash_of(tree_key, &raw_key, &record), record }
    }
}

/// The writes that are staged, and not yet committed.
#[derive(Debug, Default)]
pub(super) struct StagedWrites<'a> {
    pub(super) batch: WriteBatch,
    /// The keys that have changed for watchers.
    changed_keys: SmallVec<&'a StoreKey, 1>,
    /// A position whose Merkle leaf has become so large that its split cannot wait.
    oversized_leaf: Option<(ReplicaGroup, u128)>,
    max_plausible_timestamp: OnceCell<Option<HlcTimestamp>>,
}

impl StagedWrites<'_> {
    /// Like [`StoreState::max_plausible_timestamp`], but reads the clock only once for all writes of the batch.
    pub(super) fn max_plausible_timestamp(&self, store: &StoreState) -> Option<HlcTimestamp> {
        *self.max_plausible_timestamp.get_or_init(|| store.max_plausible_timestamp())
    }
}

impl StoreState {
    /// Commits `batch` together with a key's new state, or with the deletion of its record. Returns the commit and the
    /// key's new entry hash. This cannot fail, because the engine has already admitted the write.
    pub(super) fn write(
        &mut self,
        key: &StoreKey,
        old: &LoadedState,
        state: Option<&Arc<KeyState>>,
        batch: WriteBatch,
    ) -> (Commit, Option<EntryHash>) {
        let mut writes = StagedWrites { batch, ..StagedWrites::default() };
        let new = state.map(|state| EncodedState::new(self.forest.tree_key(), key, state.clone()));
        let entry_hash = self.stage_write(&mut writes, key, old, new);
        (self.commit_staged(writes), entry_hash)
    }

    /// Stages the write of a key's `new` state, or the deletion of its record. Returns the key's new entry hash.
    pub(super) fn stage_write<'a>(
        &mut self,
        writes: &mut StagedWrites<'a>,
        key: &'a StoreKey,
        old: &LoadedState,
        new: Option<EncodedState>,
    ) -> Option<EntryHash> {
        let batch = &mut writes.batch;
        let group = self.group_of(key);
        let before = old.state.as_deref();
        let entry_hash = new.as_ref().map(|new| new.entry_hash);
        let (state, record) = new.map(|new| (new.state, new.record)).unzip();
        let after = state.as_deref();
        if let Some(before) = before {
            // After a crash, the scan of the dirty leaves would no longer find the versions that this write replaces.
            if after.is_some() && !self.forest.is_clean(group) {
                self.recover_dots(batch, group, before.siblings().iter().map(|sibling| sibling.dot));
            }
            self.put_clock_for_removed(batch, group, before, after.unwrap_or(&NO_STATE));
            if after.is_none() {
                self.purged_deletes.record(batch, before);
            }
        }
        let raw_key = format::state_key_inline(key);
        if let Some(((state, record), entry_hash)) = state.as_ref().zip(record).zip(entry_hash) {
            if !old.bypasses_cache {
                self.cache.insert(key, state, format::body(&record), entry_hash);
            }
            batch.put(ColumnFamily::Keys, &raw_key, record);
        } else {
            self.cache.remove(key);
            batch.remove(ColumnFamily::Keys, &raw_key);
        }
        if let Some(leaf) = self.forest.mark_dirty(key) {
            format::set(batch, ColumnFamily::DirtyLeaves, format::dirty_leaf_key(group, leaf), Some(&()));
        }
        if !self.known_corrupt.is_empty()
            && self.known_corrupt.remove(&(ColumnFamily::Keys, format::state_key(key)))
        {
            self.time_index.forget_corrupt(batch, group, key);
        }
        self.time_index.update(batch, group, key, before, after);
        let [old_size, new_size] = [before, after].map(|state| DataSize::of_state(key, state));
        self.sizes.record((ColumnFamily::Keys, &raw_key), key.bucket, old_size, new_size);
        if self.update_index(batch, key, before, after) && !old.is_moved {
            writes.changed_keys.push(key);
        }
        if self.change_logs.head(key.bucket).is_some() {
            self.expiries.update(key, before, after);
        }
        // A version with a timestamp from the future counts at all cutoffs, so that anti-entropy does not
        // wait for that time.
        let is_ahead = after
            .and_then(KeyState::lww_time)
            .is_some_and(|time| time.is_implausible(writes.max_plausible_timestamp(self)));
        let written_at_ms = after.filter(|_| !is_ahead).map_or(0, KeyState::written_at_ms);
        self.open_scans.record_write(group, key, entry_hash);
        if self.forest.apply(key, old.entry_hash, entry_hash, written_at_ms) {
            writes.oversized_leaf = Some((group, key.position));
        }
        entry_hash
    }

    /// Commits staged writes, together with their entries in the change logs.
    pub(super) fn commit_staged(&mut self, writes: StagedWrites<'_>) -> Commit {
        let changed_keys = writes.changed_keys.iter().map(|key| (key.bucket, &key.key[..]));
        let commit = self.change_logs.commit(writes.batch, changed_keys);
        if let Some((group, position)) = writes.oversized_leaf {
            self.help_to_split(group, position);
        }
        commit
    }
}
