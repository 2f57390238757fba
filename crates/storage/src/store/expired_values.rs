//! Frees the bytes of expired values in `siblings` and `lww` buckets before their versions can be reclaimed.
//!
//! Reclamation needs every replica, so an outage would let expired values fill the other disks. Outside typed buckets,
//! no replica can extend an expiry, and only the time needs confirmation. The version stays as [`Content::Expired`], with
//! its dot, timestamp and context. It therefore still supersedes the older values of a replica that returns.
//!
//! [`Content::Expired`]: crate::Content::Expired

use chinwag_merkle::ReplicaGroup;

use super::time_index::DuePass;
use super::{Store, WriteError};
use crate::engine::WriteBatch;
use crate::key::BucketId;

impl Store {
    /// Returns each pair of a replica group and a bucket that may store a value which has expired by `time_ms`, in
    /// milliseconds since 1970.
    #[must_use]
    pub fn buckets_with_expired_values(&self, time_ms: u64) -> Vec<(ReplicaGroup, BucketId)> {
        self.lock().time_index.with_expired_values(time_ms)
    }

    /// Frees the values that have expired by `horizon_ms`, in milliseconds since 1970, in at most `limit` keys of a bucket
    /// that is not typed. Returns true if the caller should call again.
    ///
    /// The change spreads to all replicas, so a majority of the primaries must have confirmed that the time has passed.
    ///
    /// # Errors
    /// See [`WriteError`]. Like a delete, the change may use the reserve of a full disk.
    pub fn free_expired_values(
        &self,
        group: ReplicaGroup,
        bucket: BucketId,
        limit: usize,
        horizon_ms: u64,
    ) -> Result<bool, WriteError> {
        self.admit_delete()?;
        Ok(self.lock().visit_due((group, DuePass::Free(bucket)), horizon_ms, limit, |inner, key, old| {
            if let Some(mut state) = old.state.as_deref().cloned() {
                state.free_expired_values(horizon_ms);
                drop(inner.write(&key, &old, Some(&state.into()), WriteBatch::default()));
            }
        })?)
    }
}
