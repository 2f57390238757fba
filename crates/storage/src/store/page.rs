//! The merge of a page of key states, which is how copies, repairs, hints and restores store their keys.
//!
//! One scan finds the keys of a sorted page that already have a record, and one batch stores the whole page. The store's
//! lock is held from that scan to the commit, so a concurrent write is merged and never overwritten. The records can be
//! [encoded](IncomingState::encode) beforehand, on another thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use chinwag_merkle::{EntryHash, ReplicaGroup, TreeEntry, TreeKey};

use super::replica::{LoadedState, StoreState};
use super::scan::PAGE;
use super::write::{EncodedState, StagedWrites};
use super::{KeyStateChange, Store, WriteError};
use crate::engine::{ColumnFamily, ReadError, ScanLimit, ScanPage};
use crate::format;
use crate::key::StoreKey;
use crate::version::{DotSet, HlcTimestamp, KeyState, OmittedVersion};

/// The most keys that one step merges if few of them have a record.
const NEW_KEYS_MAX: usize = 128;
/// The most keys that one step looks up, which takes about as long as storing [`NEW_KEYS_MAX`] new keys.
const LOOKUPS_MAX: usize = 32;
/// A scan costs about as much as this many lookups.
const LOOKUPS_PER_SCAN: usize = 16;
/// The most replica groups for which [`InsertedEntries`] are kept.
const INSERTING_GROUPS_MAX: usize = 32;

/// Another replica's state of a key, as one entry of a page.
#[derive(Debug, Clone)]
pub struct IncomingState {
    /// The key.
    pub key: StoreKey,
    /// The state, without the `omitted` versions.
    pub state: Arc<KeyState>,
    /// The versions that the sender has only named. Only an [exchange](super::StateExchange) accepts any.
    pub omitted: Vec<OmittedVersion>,
    pub(super) encoded: Option<EncodedState>,
}

impl IncomingState {
    /// Creates an entry without omitted versions.
    #[must_use]
    pub const fn new(key: StoreKey, state: Arc<KeyState>) -> Self {
        Self { key, state, omitted: Vec::new(), encoded: None }
    }

    /// Creates the entries for `states`.
    #[must_use]
    pub fn page(states: Vec<(StoreKey, Arc<KeyState>)>) -> Vec<Self> {
        states.into_iter().map(|(key, state)| Self::new(key, state)).collect()
    }

    /// Encodes and hashes the record of the state, so that a merge need not do so. `tree_key` must be that of the
    /// [store](super::StoreOptions::tree_key).
    pub fn encode(&mut self, tree_key: &TreeKey) {
        self.encoded = Some(EncodedState::new(tree_key, &self.key, self.state.clone()));
    }
}

/// The result of merging one key of a page. The fields are those of a [`StoreMergeResult`](super::StoreMergeResult).
#[derive(Debug)]
pub struct MergedKey {
    /// How the key's state changed.
    pub change: KeyStateChange,
    /// The key's full state after the merge.
    pub state: Arc<KeyState>,
    /// The timestamp of the incoming version, if that version is new and too far in the future.
    pub future_timestamp: Option<HlcTimestamp>,
    pub(super) entry_hash: Option<EntryHash>,
}

/// For some replica groups, the Merkle entries that the last pages have inserted, in order of position. A leaf that has
/// only such entries can be split without a scan. The leaf's digest reveals whether that is so.
#[derive(Debug, Default)]
pub(super) struct InsertedEntries(BTreeMap<ReplicaGroup, Vec<TreeEntry>>);

impl InsertedEntries {
    /// Adds the `entries` of a page, and returns them together with the ascending entries that precede them.
    fn extend(&mut self, group: ReplicaGroup, entries: Vec<TreeEntry>) -> &[TreeEntry] {
        if self.0.len() >= INSERTING_GROUPS_MAX && !self.0.contains_key(&group) {
            self.0.pop_first();
        }
        let inserted = self.0.entry(group).or_default();
        inserted.drain(..inserted.len().saturating_sub(NEW_KEYS_MAX));
        inserted.extend(entries);
        // The positions begin again with each bucket.
        inserted.chunk_by(|one, next| one <= next).next_back().unwrap_or_default()
    }
}

impl Store {
    /// Merges the first of `states`, like [`merge`](Self::merge), in one step of bounded length. Returns the results for
    /// those keys, of which there is at least one. The caller repeats the call with the remaining states, and then awaits a
    /// [`barrier`](Self::barrier). The keys must belong to one replica group, and should be in ascending order.
    ///
    /// # Errors
    /// See [`WriteError`]. Nothing was merged. If a key other than the first one fails, the step ends before that key.
    pub fn merge_page(&self, states: &[IncomingState]) -> Result<Vec<MergedKey>, WriteError> {
        let states = self.admit_page(states)?;
        let mut inner = self.lock();
        let loaded = inner.load_page(states)?;
        inner.merge_loaded(states, loaded, &DotSet::EMPTY)
    }

    /// Returns the first of `states` that one step may merge. Their keys are ascending, and therefore distinct.
    pub(super) fn admit_page<'a>(
        &self,
        states: &'a [IncomingState],
    ) -> Result<&'a [IncomingState], WriteError> {
        let ascending = states.chunk_by(|one, next| one.key < next.key).next().unwrap_or_default();
        let mut bytes = 0;
        let has_space = |incoming: &&IncomingState| {
            let has_space = bytes < PAGE.bytes;
            bytes += incoming.state.weight();
            has_space
        };
        let states = &states[..ascending.iter().take(NEW_KEYS_MAX).take_while(has_space).count()];
        self.admit_write(states.iter().all(|incoming| incoming.state.is_deleted()))?;
        Ok(states)
    }
}

impl StoreState {
    /// Loads the stored states of the first of the [admitted](Store::admit_page) `states`, up to about 256 KiB.
    pub(super) fn load_page(&mut self, states: &[IncomingState]) -> Result<Vec<LoadedState>, ReadError> {
        let stored_keys = self.few_stored_keys_around(states)?;
        let states = if stored_keys.is_some() { states } else { &states[..states.len().min(LOOKUPS_MAX)] };
        let is_absent = |key| stored_keys.as_ref().is_some_and(|stored| stored.binary_search(key).is_err());
        self.require_keys(states.iter().map(|incoming| &incoming.key).filter(|key| !is_absent(key)))?;
        let mut loaded = Vec::with_capacity(states.len());
        let loaded_bytes_max = self.loaded_bytes + PAGE.bytes as u64;
        for IncomingState { key, .. } in states {
            if is_absent(key) && self.cache.get(key).is_none() {
                loaded.push(LoadedState { bypasses_cache: true, ..LoadedState::default() });
                continue;
            }
            match self.load(key) {
                Ok(old) => loaded.push(old),
                Err(error) if loaded.is_empty() => return Err(error),
                Err(_reported_by_next_step) => break,
            }
            if self.loaded_bytes >= loaded_bytes_max {
                break;
            }
        }
        Ok(loaded)
    }

    /// Merges each of `states` into its `loaded` state, and commits the results in one batch. See
    /// [`merge`](Self::merge) for `peer_clock`.
    pub(super) fn merge_loaded(
        &mut self,
        states: &[IncomingState],
        loaded: Vec<LoadedState>,
        peer_clock: &DotSet,
    ) -> Result<Vec<MergedKey>, WriteError> {
        let mut writes = StagedWrites::default();
        let mut keys = Vec::with_capacity(loaded.len());
        let mut inserted = Vec::new();
        for (IncomingState { key, state, encoded, .. }, old) in states.iter().zip(loaded) {
            let merged = match self.stage_merge(&mut writes, key, &old, state, encoded.as_ref(), peer_clock) {
                Ok((merged, _reused_dots)) => merged,
                Err(error) if keys.is_empty() => return Err(error),
                Err(_reported_by_next_step) => break,
            };
            let new_hash = merged.entry_hash.filter(|_| old.state.is_none());
            inserted.extend(new_hash.map(|entry_hash| TreeEntry { position: key.position, entry_hash }));
            keys.push(merged);
        }
        if !inserted.is_empty() {
            let group = self.group_of(&states[0].key);
            self.forest.split_known_leaves(group, self.leaves.inserted.extend(group, inserted));
        }
        drop(self.commit_staged(writes));
        Ok(keys)
    }

    /// Returns, in order, the keys that have a record in the range from the first key of `states` to the last. Returns
    /// `None` if the range has many records, or if `states` is short.
    fn few_stored_keys_around(&self, states: &[IncomingState]) -> Result<Option<Vec<StoreKey>>, ReadError> {
        let ([first, .., last], LOOKUPS_PER_SCAN..) = (states, states.len()) else { return Ok(None) };
        let limit = ScanLimit { records: LOOKUPS_PER_SCAN.min(states.len() / 4), ..PAGE };
        let to = format::successor(&format::state_key(&last.key));
        let ScanPage { records, next } =
            self.engine.scan_page(ColumnFamily::Keys, &format::state_key(&first.key), Some(&to), limit)?;
        if next.is_some() {
            return Ok(None);
        }
        Ok(records.iter().map(|(raw_key, _)| format::parse_state_key(raw_key)).collect())
    }
}
