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

use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use super::{Store, WriteError};
use crate::engine::{ReadError, WriteBatch};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState};

/// The versions of one key that have expired in one replica's view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredVersions {
    /// The key.
    pub key: StoreKey,
    dots: DotSet,
}

impl Store {
    /// Lists up to `limit` keys of `group` that follow `after`, with their versions that have expired by
    /// `horizon_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn expired_versions(
        &self,
        group: ReplicaGroup,
        after: Option<&StoreKey>,
        limit: usize,
        horizon_ms: u64,
    ) -> Result<Vec<ExpiredVersions>, ReadError> {
        let mut inner = self.lock();
        let keys = inner.tombstones.expired_keys(group, after, limit, horizon_ms);
        let versions_of = |key| {
            let dots = inner.load(&key)?.state.unwrap_or_default().expired_dots(horizon_ms);
            Ok(ExpiredVersions { key, dots })
        };
        keys.into_iter().map(versions_of).collect()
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
    /// for them. If the key has no other value, its whole record is left to [`purge`](Self::purge). Nothing is
    /// removed if the key's expired versions have changed since they were listed.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn reclaim_expired(
        &self,
        ExpiredVersions { key, dots }: &ExpiredVersions,
        horizon_ms: u64,
        may_purge: impl Fn(&KeyState) -> bool,
    ) -> Result<(), WriteError> {
        self.engine.admit()?;
        let mut inner = self.lock();
        let group = inner.group_of(key);
        let old = inner.load(key)?;
        match old.state.as_deref().filter(|state| !dots.is_empty() && state.expired_dots(horizon_ms) == *dots)
        {
            None => inner.tombstones.update(group, key, None, old.state.as_deref()),
            Some(state) if state.dead_since_ms().is_some_and(|time_ms| time_ms <= horizon_ms) => {
                inner.tombstones.allow_purge(group, key);
            }
            Some(state) if may_purge(&state.filtered(|sibling| dots.contains(sibling.dot))) => {
                drop(inner.write(
                    key,
                    &old,
                    Some(&state.without_versions(dots).into()),
                    WriteBatch::default(),
                ));
            }
            Some(_) => {}
        }
        Ok(())
    }
}
