//! Reclamation of expired versions, which needs the confirmation of every replica.
//!
//! A version that one replica removes is removed on all replicas. One replica cannot know that a version has
//! expired: its clock may be wrong, and it may lack a change of the key's expiry. Reclamation therefore has three
//! steps:
//!
//! 1. [`Store::expired_versions`] lists the versions that have expired by some time, the *horizon*.
//! 2. Every other replica checks that the horizon has passed, and then calls [`Store::confirms_expiry`]. A replica
//!    extends only live entries, so it cannot extend these versions after its confirmation.
//! 3. [`Store::reclaim_expired`] removes the versions.
//!
//! An expired value is freed even if its record cannot be purged. `store::expired_values` frees the values of the
//! versions that cannot be extended, also while a replica is missing. A typed key is replaced by a tombstone.

use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use super::replica::StoreState;
use super::time_index::DuePass;
use super::{NodeGeneration, Store, WriteError};
use crate::engine::{ReadError, WriteBatch};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState, StoredSibling};

/// The versions of one key that have expired in one replica's view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredVersions {
    /// The key.
    pub key: StoreKey,
    dots: DotSet,
}

/// The result of [`Store::expired_versions`].
#[derive(Debug)]
pub struct ExpiredPage {
    /// The expired versions of each key.
    pub keys: Vec<ExpiredVersions>,
    /// True if the group has more keys to examine, so that the caller should call again.
    pub more: bool,
}

impl Store {
    /// Examines the next `limit` keys of `group` of which a version has expired by `horizon_ms`, in milliseconds since
    /// 1970. Omits a key whose record waits for its purge, because one of `peers` is not known to have seen it.
    /// Stops sooner after about 256 KiB of records.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn expired_versions(
        &self,
        group: ReplicaGroup,
        peers: &[NodeGeneration],
        limit: usize,
        horizon_ms: u64,
    ) -> Result<ExpiredPage, ReadError> {
        let mut keys = Vec::new();
        let more =
            self.lock().visit_due((group, DuePass::Reclaim), horizon_ms, limit, |inner, key, loaded| {
                if let Some(state) = loaded.state
                    && (inner.outlasts(&key, &state, horizon_ms)
                        || inner.removal_of(group, peers, &state, horizon_ms).is_some())
                {
                    keys.push(ExpiredVersions { key, dots: state.expired_dots(horizon_ms) });
                }
            })?;
        Ok(ExpiredPage { keys, more })
    }

    /// True if this replica has seen all of `versions`, and if those that it still stores are exactly the key's
    /// versions that have expired by `horizon_ms`.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn confirms_expiry(&self, versions: &ExpiredVersions, horizon_ms: u64) -> Result<bool, ReadError> {
        without_rule!(ReplicasConfirmExpiry, return Ok(true));
        let state = self.read(&versions.key)?;
        let stored = state.siblings().iter().map(|sibling| sibling.dot);
        let listed: DotSet = stored.filter(|&dot| versions.dots.contains(dot)).collect();
        Ok(state.context().includes(&versions.dots) && state.expired_dots(horizon_ms) == listed)
    }

    /// Removes versions whose expiry by `horizon_ms` every other replica has confirmed, if `may_purge` returns true
    /// for them. If the key has nothing else to keep, its whole record is purged under the conditions of
    /// [`purge`](Self::purge), and the result is true. A typed key that may never meet those conditions is replaced by
    /// a tombstone. Nothing is removed if the key's expired versions have changed since they were listed.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn reclaim_expired(
        &self,
        ExpiredVersions { key, dots }: &ExpiredVersions,
        peers: &[NodeGeneration],
        horizon_ms: u64,
        may_purge: impl Fn(&KeyState) -> bool,
    ) -> Result<bool, WriteError> {
        self.admit_delete()?;
        let mut inner = self.lock();
        let old = inner.load(key)?;
        let is_unchanged = |state: &&KeyState| state.expired_dots(horizon_ms) == *dots;
        let Some(state) = old.state.as_deref().filter(is_unchanged) else { return Ok(false) };
        if !inner.outlasts(key, state, horizon_ms) {
            return Ok(inner.purge_record(key, &old, peers, horizon_ms, &may_purge));
        }
        if may_purge(&state.filtered(|sibling| dots.contains(sibling.dot))) {
            let remaining = state.without_versions(dots).into();
            drop(inner.write(key, &old, Some(&remaining), WriteBatch::default()));
        }
        Ok(false)
    }
}

impl StoreState {
    /// True if a key keeps its record when the versions that have expired by `horizon_ms` are removed, because the key
    /// has another value, or a delete that its bucket retains.
    fn outlasts(&self, key: &StoreKey, state: &KeyState, horizon_ms: u64) -> bool {
        let has_delete = state.distinct_siblings().any(StoredSibling::is_tombstone);
        state.dead_since_ms().is_none_or(|time_ms| horizon_ms < time_ms)
            || has_delete && self.time_index.retentions.of(key.bucket).is_some()
    }
}
