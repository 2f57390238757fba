//! Replicated writes: a key state from a coordinator is merged into the local replica, or stored as a hint.

use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_storage::{
    AdmissionError, Commit, EngineRead, HlcTimestamp, IncomingState, KeyState, MergedKey, StateDelta,
    StoreHintError, StoreKey, WriteError,
};
use tracing::Instrument;

use super::{DurabilityError, Replica};
use crate::tracer::{MergeSource, TraceEvent};

/// The reason why a replicated write does not count towards its quorum.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaWriteError {
    /// The store rejected the write, and changed nothing.
    #[error(transparent)]
    Store(#[from] WriteError),
    /// The hints for the primary have reached their quota, or this hint is too large. Nothing was changed.
    #[error(transparent)]
    HintQuota(StoreHintError),
    /// The version's timestamp is too far in the future, by this much.
    #[error("the write's timestamp is {0:?} ahead of cluster time, which indicates clock skew")]
    TimestampAhead(Duration),
    /// The write was applied, but is not known to be durable.
    #[error(transparent)]
    NotDurable(#[from] DurabilityError),
}

impl Replica {
    /// Fails if the store would reject a write now, for any reason.
    pub(crate) fn admit(&self, is_delete: bool) -> Result<(), AdmissionError> {
        self.store.admit_write(is_delete)
    }

    /// Fails if the disk is full or stalled, so that coordinators should avoid this node for writes.
    pub(super) fn check_writable(&self, is_delete: bool) -> Result<(), AdmissionError> {
        match self.admit(is_delete) {
            Err(error @ (AdmissionError::NoSpace { .. } | AdmissionError::Stalled { .. })) => Err(error),
            Err(AdmissionError::Busy | AdmissionError::Poisoned | AdmissionError::Closed) | Ok(()) => Ok(()),
        }
    }

    /// Reconstructs the full state from `delta`. Returns `None` if this replica lacks the omitted siblings.
    pub(super) fn expand_delta(&self, key: &StoreKey, delta: StateDelta) -> Option<KeyState> {
        delta.reconstruct(&*self.store.get(key).ok()??).inspect(|_| self.deltas.increment())
    }

    /// Merges `state`, or stores it as a hint for the primary `hint_for`, and waits until it is durable. A
    /// version whose timestamp is too far in the future is reported as an error. Such a version is not stored
    /// as a hint, but is still merged, and then remains until any other version is written.
    pub(crate) async fn write(
        &self,
        key: &StoreKey,
        state: &KeyState,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    ) -> Result<(), ReplicaWriteError> {
        let confirmation = self.context.cluster_time.next_confirmation();
        let mut result = self.apply_write(key, state, hint_for, trace);
        if let Err(ReplicaWriteError::Store(WriteError::TimeUnconfirmed)) = result {
            confirmation.await;
            result = self.apply_write(key, state, hint_for, trace);
        }
        Ok(self.until_durable(result?).await?)
    }

    /// Like [`Replica::write`], but calls `on_done` with the result instead of waiting.
    pub(crate) fn write_with_callback(
        self: &Arc<Self>,
        key: &StoreKey,
        state: &Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
        on_done: impl FnOnce(Result<(), ReplicaWriteError>) + Send + 'static,
    ) {
        match self.apply_write(key, state, hint_for, trace) {
            Ok(commit) => {
                self.on_durable(commit, |durable| on_done(durable.map_err(ReplicaWriteError::from)))
            }
            Err(ReplicaWriteError::Store(WriteError::TimeUnconfirmed)) => {
                let this = self.clone();
                let key = key.clone();
                let state = state.clone();
                let writing = async move { on_done(this.write(&key, &state, hint_for, trace).await) };
                self.context.tasks.spawn(writing.in_current_span());
            }
            Err(error) => on_done(Err(error)),
        }
    }

    /// Merges `state` or stores it as a hint. Returns the commit to wait for.
    fn apply_write(
        &self,
        key: &StoreKey,
        state: &KeyState,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    ) -> Result<Commit, ReplicaWriteError> {
        if let Some(timestamp) = state.timestamp() {
            self.hlc.observe(timestamp);
        }
        self.context.cluster_time.persist_high_water(&self.store);
        let commit = match hint_for {
            None => self.merge(key, state, trace)?,
            Some(primary) => self.store_hint(primary, key, state)?,
        };
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(commit)
    }

    fn merge(
        &self,
        key: &StoreKey,
        state: &KeyState,
        trace: Option<u64>,
    ) -> Result<Commit, ReplicaWriteError> {
        let merged = self.store.merge(key, state)?;
        self.trace_merge(
            key,
            merged.change,
            &merged.state,
            trace.map_or(MergeSource::Hint, MergeSource::Request),
        );
        match merged.future_timestamp {
            Some(timestamp) => Err(self.too_far_ahead(timestamp)),
            None => Ok(merged.commit),
        }
    }

    /// Advances the HLC beyond the timestamps of a page of replicated writes.
    pub(super) fn observe_page(&self, states: &[IncomingState]) {
        self.hlc.observe_all(states.iter().filter_map(|incoming| incoming.state.timestamp()));
        self.context.cluster_time.persist_high_water(&self.store);
    }

    /// Returns the reads for which a write or a hint of `key` may have to wait, if the disk is slow.
    pub(crate) fn slow_reads(&self, key: &StoreKey) -> Vec<EngineRead> {
        self.store.slow_reads(key)
    }

    /// Takes one step of merging a [page](chinwag_storage::Store::merge_page) of replicated writes. The caller must have
    /// [observed](Self::observe_page) their timestamps.
    pub(super) fn merge_page(&self, states: &[IncomingState]) -> Result<Vec<MergedKey>, WriteError> {
        let merged = self.store.merge_page(states)?;
        // The sender reports a restore as done, or deletes its hints. The caller's barrier waits for this sync.
        drop(self.store.sync());
        for (incoming, merged) in states.iter().zip(&merged) {
            self.trace_merge(&incoming.key, merged.change, &merged.state, MergeSource::Hint);
        }
        Ok(merged)
    }

    fn store_hint(
        &self,
        primary: NodeId,
        key: &StoreKey,
        state: &KeyState,
    ) -> Result<Commit, ReplicaWriteError> {
        if let Some(time) = state.lww_time().filter(|time| time.is_implausible(self.max_timestamp())) {
            return Err(self.too_far_ahead(time.timestamp));
        }
        match self.store.store_hint(primary.0, key, state, self.context.cluster_time.now_ms()) {
            Ok(hint) => Ok(hint.commit),
            Err(StoreHintError::Write(error)) => Err(error.into()),
            Err(error @ (StoreHintError::Quota { .. } | StoreHintError::TooLarge(_))) => {
                self.missed_writes.lock().insert(primary);
                Err(ReplicaWriteError::HintQuota(error))
            }
        }
    }

    fn too_far_ahead(&self, timestamp: HlcTimestamp) -> ReplicaWriteError {
        let ahead_ms =
            timestamp.millis().saturating_sub(self.context.cluster_time.high_water().time_us / 1000);
        ReplicaWriteError::TimestampAhead(Duration::from_millis(ahead_ms))
    }
}
