//! The storage side of hinted handoff: key states that a fallback keeps for unreachable primaries until they
//! are delivered.
//!
//! A hint's target is an opaque node number that the caller chooses.

use super::nonblocking::require;
use super::replica::{RecordLookup, StoreState};
use super::scan::{RecordCursor, StatePageBuilder};
use super::{StatePage, Store, WriteError};
use crate::engine::{ColumnFamily, Commit, EngineRead, ReadError, ReadKind, WriteBatch};
use crate::format::{self, HintBody, RecordError};
use crate::key::StoreKey;
use crate::version::KeyState;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The hints that wait for one unreachable primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintBacklog {
    /// The node that the hints are for.
    pub target: u64,
    /// The number of hints, one for each key.
    pub hints: u64,
    /// The size of the hints' raw keys and records in bytes, which counts against the quota.
    pub bytes: u64,
    /// The wall time at which the oldest hint was stored, in milliseconds since 1970, as given by the caller.
    pub oldest_ms: u64,
}

/// The result of storing a hint.
#[derive(Debug)]
pub struct StoredHint {
    /// The full state that is now stored for this target and key.
    pub state: Arc<KeyState>,
    /// Resolves when the hint is durable. Only then may it count towards a write's sloppy quorum.
    pub commit: Commit,
}

/// The reason why a hint was not stored. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreHintError {
    /// The target's hints have reached their quota. Another fallback may accept the hint; if none does,
    /// anti-entropy delivers the write.
    #[error("the hint quota for node {target:016x} is exhausted: {bytes} of {quota} bytes used")]
    Quota {
        /// The node that the hints are for.
        target: u64,
        /// The current size of the target's hints, in bytes.
        bytes: u64,
        /// The quota in bytes.
        quota: u64,
    },
    /// The hint could never be delivered, because its state is [oversized](KeyState::is_oversized). Anti-entropy
    /// delivers the write.
    #[error("the key \"{}\" is too large for a hint", .0.escape_ascii())]
    TooLarge(Bytes),
    /// The write failed; see [`WriteError`].
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Store {
    /// Stores a hint for hinted handoff: merges `state` into the hint that is kept for the unreachable
    /// primary `target` under `key`. `now_ms` is the wall time in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`StoreHintError`].
    pub fn store_hint(
        &self,
        target: u64,
        key: &StoreKey,
        state: &KeyState,
        now_ms: u64,
    ) -> Result<StoredHint, StoreHintError> {
        self.engine.admit().map_err(WriteError::from)?;
        self.lock().store_hint(target, key, state, now_ms)
    }

    /// Returns the hint for `target` under `key`, if any. A fallback answers reads with it in place of the
    /// unreachable primary.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn get_hint(&self, target: u64, key: &StoreKey) -> Result<Option<Arc<KeyState>>, ReadError> {
        match self.lock().read::<HintBody>(ColumnFamily::Hints, &format::hint_key(target, key))? {
            RecordLookup::Record { body: hint, .. } => Ok(Some(Arc::new(hint.state))),
            RecordLookup::Missing | RecordLookup::Corrupt => Ok(None),
        }
    }

    /// Returns up to `limit` hints for `target` in key order, starting after the key `after`, or at the first
    /// hint.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn hints(&self, target: u64, after: Option<&StoreKey>, limit: usize) -> Result<StatePage, ReadError> {
        let from = after.map_or_else(
            || format::hint_prefix(target),
            |key| format::successor(&format::hint_key(target, key)),
        );
        let to = target.checked_add(1).map(format::hint_prefix);
        let read = |raw_key: &Bytes, record: &Bytes| {
            read_hint(raw_key, record).map(|(_, key, hint)| (key, hint.state))
        };
        let mut page = StatePageBuilder::new(limit);
        page.fill(&mut self.lock(), ColumnFamily::Hints, from, to.as_deref(), read)?;
        Ok(page.finish())
    }

    /// Deletes hints for `target` in one batch, after the given states of distinct keys were handed off. A
    /// hint that has changed since it was read is kept.
    ///
    /// # Errors
    /// See [`WriteError`]. No hint was deleted.
    pub fn delete_hints(
        &self,
        target: u64,
        delivered: &[(StoreKey, Arc<KeyState>)],
    ) -> Result<Commit, WriteError> {
        self.admit_from_reserve()?;
        self.lock().delete_hints(target, delivered)
    }

    /// Frees the removed values in `hint`, which was read for `target` and `key`: the values that have expired by
    /// `horizon_ms`, as in [`free_expired_values`](Self::free_expired_values), and those that the key's local record
    /// supersedes. Returns the number of bytes freed.
    ///
    /// # Errors
    /// See [`StoreHintError`]. Like a delete, the change may use the reserve of a full disk.
    pub fn shrink_hint(
        &self,
        target: u64,
        key: &StoreKey,
        hint: &KeyState,
        horizon_ms: Option<u64>,
    ) -> Result<usize, StoreHintError> {
        let mut inner = self.lock();
        let mut state = hint.clone();
        // The record bypasses the key cache, because no client has asked for it.
        let record = inner.read(ColumnFamily::Keys, &format::state_key(key)).map_err(WriteError::from)?;
        if let RecordLookup::Record { body, .. } = record {
            state.merge_response(&body, inner.max_plausible_timestamp());
        }
        if let Some(horizon_ms) = horizon_ms {
            state.free_expired_values(horizon_ms);
        }
        let freed_bytes = hint.value_bytes().saturating_sub(state.value_bytes());
        if freed_bytes > 0 {
            self.admit_delete().map_err(WriteError::from)?;
            let now_ms = inner.forest.now_ms().unwrap_or(0);
            inner.store_hint(target, key, &state, now_ms)?;
        }
        Ok(freed_bytes)
    }

    /// The hint backlog of each target, in order of target.
    #[must_use]
    pub fn backlogs(&self) -> Vec<HintBacklog> {
        self.lock().backlogs.all()
    }

    /// Returns the largest backlog that any target has had since the store was opened, and the quota per
    /// target, both in bytes.
    #[must_use]
    pub fn hint_bytes(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.backlogs.peak_bytes, inner.backlogs.quota)
    }
}

impl StoreState {
    fn store_hint(
        &mut self,
        target: u64,
        key: &StoreKey,
        state: &KeyState,
        now_ms: u64,
    ) -> Result<StoredHint, StoreHintError> {
        let raw_key = format::hint_key(target, key);
        let found = self.read::<HintBody>(ColumnFamily::Hints, &raw_key).map_err(WriteError::from)?;
        let (old, old_size) = match found {
            RecordLookup::Record { body, record } => (Some(body), size(&raw_key, &record)),
            RecordLookup::Missing | RecordLookup::Corrupt => (None, 0),
        };
        let old_stored_at_ms = old.as_ref().map(|hint| hint.stored_at_ms);
        let mut hint = old.unwrap_or_else(|| HintBody { stored_at_ms: now_ms, state: KeyState::default() });
        let before = hint.state.clone();
        hint.state.merge_response(state, self.max_plausible_timestamp());
        if hint.state == before {
            return Ok(StoredHint {
                state: Arc::new(hint.state),
                commit: self.engine.commit(WriteBatch::default()),
            });
        }
        if hint.state.is_oversized() {
            return Err(StoreHintError::TooLarge(key.key.clone()));
        }
        let record = format::encode_record(ColumnFamily::Hints, &raw_key, &hint);
        let new_size = size(&raw_key, &record);
        self.backlogs.check_quota(target, old_size, new_size)?;

        self.renew_actor_if_behind(self.group_of(key), state.context());
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Hints, raw_key.clone(), record);
        self.known_corrupt.remove(&(ColumnFamily::Hints, raw_key));
        if let Some(stored_at_ms) = old_stored_at_ms {
            self.backlogs.remove(target, old_size, stored_at_ms);
        }
        self.backlogs.add(target, new_size, hint.stored_at_ms);
        Ok(StoredHint { state: Arc::new(hint.state), commit: self.engine.commit(batch) })
    }

    /// Recomputes a target's backlog after one of its hints was found corrupt.
    pub(super) fn recount_hints(&mut self, target: u64) {
        self.backlogs.clear_target(target);
        let to = target.checked_add(1).map(format::hint_prefix);
        let mut records = RecordCursor::new(ColumnFamily::Hints, format::hint_prefix(target), to);
        while let Ok(Some((raw_key, record))) = records.next(&*self.engine) {
            // Any other corrupt hint is reported when its own key is read.
            if let Err(error) = self.backlogs.recover(&raw_key, &record) {
                tracing::debug!(bad = %error, "skipping a corrupt hint");
            }
        }
    }

    fn delete_hints(
        &mut self,
        target: u64,
        delivered: &[(StoreKey, Arc<KeyState>)],
    ) -> Result<Commit, WriteError> {
        let reads = delivered
            .iter()
            .map(|(key, _)| EngineRead::lookup(ColumnFamily::Hints, format::hint_key(target, key)));
        require(&*self.engine, ReadKind::Lookup, reads)?;
        // A corrupt hint causes a recount, so all hints are read before the backlog changes.
        let mut unchanged = Vec::with_capacity(delivered.len());
        for (key, state) in delivered {
            let raw_key = format::hint_key(target, key);
            if let RecordLookup::Record { body: hint, record } =
                self.read::<HintBody>(ColumnFamily::Hints, &raw_key)?
                && hint.state == **state
            {
                unchanged.push((size(&raw_key, &record), hint.stored_at_ms, raw_key));
            }
        }
        let mut batch = WriteBatch::default();
        for (size, stored_at_ms, raw_key) in &unchanged {
            self.backlogs.remove(target, *size, *stored_at_ms);
            batch.remove(ColumnFamily::Hints, raw_key);
        }
        Ok(self.engine.commit(batch))
    }
}

/// The hint totals of all targets.
#[derive(Debug)]
pub(super) struct HintBacklogs {
    quota: u64,
    /// The largest backlog that any target has had, in bytes.
    peak_bytes: u64,
    targets: BTreeMap<u64, BacklogTotals>,
}

#[derive(Debug, Default)]
struct BacklogTotals {
    hints: u64,
    bytes: u64,
    /// The number of hints by the time at which they were stored.
    hints_by_time: BTreeMap<u64, u64>,
}

impl HintBacklogs {
    pub(super) const fn new(quota: u64) -> Self {
        Self { quota, peak_bytes: 0, targets: BTreeMap::new() }
    }

    /// Adds a hint that was read from disk to the totals.
    pub(super) fn recover(&mut self, raw_key: &Bytes, record: &Bytes) -> Result<(), RecordError> {
        let (target, _, hint) = read_hint(raw_key, record)?;
        self.add(target, size(raw_key, record), hint.stored_at_ms);
        Ok(())
    }

    /// Clears all totals before they are recomputed.
    pub(super) fn clear(&mut self) {
        self.targets.clear();
    }

    /// Clears one target's totals before they are recomputed.
    fn clear_target(&mut self, target: u64) {
        self.targets.remove(&target);
    }

    /// Checks that the quota lets a hint grow from `old_size` to `new_size`. A hint may always shrink.
    fn check_quota(&self, target: u64, old_size: u64, new_size: u64) -> Result<(), StoreHintError> {
        let bytes = self.targets.get(&target).map_or(0, |totals| totals.bytes);
        if new_size > old_size && bytes.saturating_sub(old_size).saturating_add(new_size) > self.quota {
            return Err(StoreHintError::Quota { target, bytes, quota: self.quota });
        }
        Ok(())
    }

    fn add(&mut self, target: u64, size: u64, stored_at_ms: u64) {
        let totals = self.targets.entry(target).or_default();
        totals.hints += 1;
        totals.bytes += size;
        self.peak_bytes = self.peak_bytes.max(totals.bytes);
        *totals.hints_by_time.entry(stored_at_ms).or_default() += 1;
    }

    fn remove(&mut self, target: u64, size: u64, stored_at_ms: u64) {
        let Some(totals) = self.targets.get_mut(&target) else { return };
        totals.bytes = totals.bytes.saturating_sub(size);
        if let Some(count) = totals.hints_by_time.get_mut(&stored_at_ms) {
            totals.hints -= 1;
            *count -= 1;
            if *count == 0 {
                totals.hints_by_time.remove(&stored_at_ms);
            }
        }
        if totals.hints_by_time.is_empty() {
            self.targets.remove(&target);
        }
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = u64> {
        self.targets.keys().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(super) fn all(&self) -> Vec<HintBacklog> {
        let backlog = |(&target, totals): (&u64, &BacklogTotals)| {
            let (&oldest_ms, _) = totals.hints_by_time.first_key_value()?;
            Some(HintBacklog { target, hints: totals.hints, bytes: totals.bytes, oldest_ms })
        };
        self.targets.iter().filter_map(backlog).collect()
    }
}

pub(super) fn read_hint(raw_key: &Bytes, record: &Bytes) -> Result<(u64, StoreKey, HintBody), RecordError> {
    let hint = format::decode_record(ColumnFamily::Hints, raw_key, record)?;
    let (target, key) = format::parse_hint_key(raw_key).ok_or(RecordError::Truncated)?;
    Ok((target, key, hint))
}

fn size(raw_key: &Bytes, record: &Bytes) -> u64 {
    (raw_key.len() + record.len()) as u64
}
