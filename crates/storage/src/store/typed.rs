//! Writes in typed buckets, where the coordinator works out which siblings a write supersedes.

use std::convert::Infallible;

use bytes::Bytes;
use chinwag_safety::without_rule;

use super::{Store, StorePutResult, WriteError};
use crate::key::StoreKey;
use crate::version::{Dependencies, KeyState, StoredSibling, TypedKey};

impl Store {
    /// Coordinates a write in a typed bucket at `now_ms`, in milliseconds since 1970. `setback_ms` is
    /// the time by which cluster time has been set back.
    ///
    /// `change` receives the key's value and its stored state, under the store's lock. It changes the value,
    /// and returns the [dependencies](StoredSibling::dependencies) that replace those in the stored state. The
    /// write takes one or more consecutive dots, even if the value is unchanged. In the result, `dot` is the
    /// first of them and `context` has them all.
    ///
    /// # Errors
    /// See [`WriteError`]. The inner result carries the error of `change`, after which nothing is written.
    pub fn put_typed<E>(
        &self,
        key: &StoreKey,
        now_ms: u64,
        setback_ms: u64,
        change: impl FnOnce(&mut TypedKey, &KeyState) -> Result<Bytes, E>,
    ) -> Result<Result<StorePutResult, E>, WriteError> {
        self.admit_delete()?;
        let mut inner = self.lock();
        let old = inner.load(key)?;
        let mut state = old.state.as_deref().cloned().unwrap_or_default();
        let mut value = TypedKey::at(&state, now_ms);
        let dependencies = match change(&mut value, &state) {
            Ok(dependencies) => dependencies,
            Err(error) => return Ok(Err(error)),
        };
        let first = inner.next_dot(key);
        let group = inner.group_of(key);
        let is_own = |actor| actor == first.actor || inner.lineage.may_fold(group, actor);
        let dots = value.write_to(&mut state, first, setback_ms, dependencies, is_own);
        self.admit_write(state.is_deleted())?;
        inner.lineage.record_write(group, key, &state);
        Ok(Ok(inner.store_coordinated(key, &old, first, dots, state)))
    }

    /// Writes a typed key without changing its value. The write folds the key's subtotals, and drops the versions that have
    /// lost a conflict. `now_ms` is the time in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn compact_typed(&self, key: &StoreKey, now_ms: u64) -> Result<(), WriteError> {
        if self.get(key)?.is_some() {
            let Ok(_) = self.put_typed(key, now_ms, 0, |_, state| {
                Ok::<_, Infallible>(
                    state.dependencies().as_ref().map_or_else(Bytes::new, Dependencies::encode),
                )
            })?;
        }
        Ok(())
    }

    /// Merges the result of a quorum read, so that a following [`put_typed`](Self::put_typed) observes it.
    ///
    /// `records` is the merge of the replicas' records. `visible` is `records` merged with the
    /// [responses](Self::read) of the replicas that have no record. Its context removes superseded siblings
    /// here too, but is not stored.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn merge_read(
        &self,
        key: &StoreKey,
        records: &KeyState,
        visible: &KeyState,
    ) -> Result<(), WriteError> {
        without_rule!(ReadBeforeTypedWrite, return Ok(()));
        self.admit_delete()?;
        let mut inner = self.lock();
        let local = inner.load(key)?.state.unwrap_or_default();
        let is_superseded = |sibling: &StoredSibling| visible.supersedes(sibling);
        if !local.context().includes(records.context())
            || local.siblings_missing_from(visible).any(is_superseded)
        {
            // Batches become durable in order, so the commit of the following write covers this one.
            inner.merge(key, &records.filtered(|sibling| !is_superseded(sibling)), visible.context())?;
        }
        Ok(())
    }
}
