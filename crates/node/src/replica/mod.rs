//! The local replica as requests use it: it serves reads, merges writes, stores hints, and creates new
//! versions. It never contacts a peer.

mod commit_queue;
pub(crate) mod hlc;
pub(crate) mod stability;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{EntryHash, ReplicaGroup};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{
    Commit, DotSet, HlcSource, HlcTimestamp, KeyState, KeyStateChange, NewVersion, ReadError, StateDelta,
    Store, StoreHintError, StoreKey, StoreMergeResult, StorePutResult, WriteError,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::Instrument;

use crate::buckets::{ConflictPolicy, SIBLINGS_MAX, content};
use crate::config::VALUE_BYTES_LIMIT;
use crate::context::NodeContext;
use crate::counters::{Counter, HighWaterMark};
use crate::key_location::KeyLocation;
use crate::tracer::{MergeSource, RequestTracer, TraceEvent};
use commit_queue::CommitQueue;
use hlc::HybridLogicalClock;
use stability::StableVersions;

/// An upper bound on the size of a sibling's overhead: its dot and its length.
const SIBLING_OVERHEAD_BYTES: usize = 32;
/// The sibling count at which the node warns that some client does not resolve siblings.
const SIBLING_WARNING_THRESHOLD: u64 = 25;

/// This node's replica of the data.
#[derive(Debug)]
pub(crate) struct Replica {
    me: NodeId,
    context: Arc<NodeContext>,
    store: Arc<Store>,
    hlc: Arc<HybridLogicalClock>,
    tracer: Option<Arc<dyn RequestTracer>>,
    /// The peers that missed a write for which no hint could be stored.
    missed_writes: Mutex<BTreeSet<NodeId>>,
    /// The replica groups that sessions are waiting for, and the notification that the set is not empty.
    repair_requests: (Mutex<BTreeSet<ReplicaGroup>>, Notify),
    commit_queue: CommitQueue,
    /// The greatest number of siblings that a put has left on this node.
    pub(crate) peak_siblings: HighWaterMark,
    /// The number of delta writes, which omit the siblings that this node already has.
    pub(crate) deltas: Counter,
    pub(crate) stable_versions: Arc<StableVersions>,
}

impl Replica {
    pub(crate) fn new(
        me: NodeId,
        context: Arc<NodeContext>,
        store: Arc<Store>,
        hlc: Arc<HybridLogicalClock>,
        tracer: Option<Arc<dyn RequestTracer>>,
    ) -> Self {
        Self {
            me,
            context,
            store,
            hlc,
            tracer,
            missed_writes: Mutex::default(),
            repair_requests: Default::default(),
            commit_queue: CommitQueue::new(),
            peak_siblings: HighWaterMark::default(),
            deltas: Counter::default(),
            stable_versions: Arc::default(),
        }
    }

    /// Returns an id that distinguishes this start from all others, including starts from a copy of the data
    /// directory.
    pub(crate) fn boot_id(&self) -> u64 {
        self.store.identity().actor.0
    }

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

    /// Reads `key` for a session, together with its entry hash and the replica clock of its group. Hints are
    /// ignored, because a hint may hold a version that has since been deleted.
    pub(crate) fn read_with_clock(
        &self,
        key: &StoreKey,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>, DotSet), ReadError> {
        let result = self.store.read_with_clock(key)?;
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(result)
    }

    /// Reconstructs the full state from `delta`. Returns `None` if this replica lacks the omitted siblings.
    pub(crate) fn expand_delta(&self, key: &StoreKey, delta: StateDelta) -> Option<KeyState> {
        delta.reconstruct(&*self.store.get(key).ok()??).inspect(|_| self.deltas.increment())
    }

    /// Requests an on-demand repair of a replica group that a session is waiting for.
    pub(crate) fn request_repair(&self, group: ReplicaGroup) {
        self.repair_requests.0.lock().insert(group);
        self.repair_requests.1.notify_one();
    }

    /// Waits for repair requests, and returns the replica groups requested since the last call.
    pub(crate) async fn next_repair_requests(&self) -> BTreeSet<ReplicaGroup> {
        self.repair_requests.1.notified().await;
        std::mem::take(&mut self.repair_requests.0.lock())
    }

    /// Advances the HLC so that all further writes get timestamps after `timestamp`, unless `timestamp` is
    /// too far in the future.
    pub(crate) fn observe_timestamp(&self, timestamp: HlcTimestamp) {
        self.hlc.observe(timestamp);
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
    ) -> Result<(), String> {
        let confirmation = self.context.cluster_time.next_confirmation();
        let mut result = self.merge_or_store_hint(key, state, hint_for, trace);
        if let Err(WriteError::TimeUnconfirmed) = result {
            confirmation.await;
            result = self.merge_or_store_hint(key, state, hint_for, trace);
        }
        self.until_durable(result.map_err(|error| error.to_string())??).await
    }

    /// Like [`Replica::write`], but calls `on_done` with the result instead of waiting.
    pub(crate) fn write_with_callback(
        self: &Arc<Self>,
        key: &StoreKey,
        state: &Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
        on_done: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        match self.merge_or_store_hint(key, state, hint_for, trace) {
            Ok(Ok(commit)) => self.on_durable(commit, on_done),
            Ok(Err(reason)) => on_done(Err(reason)),
            Err(WriteError::TimeUnconfirmed) => {
                let this = self.clone();
                let key = key.clone();
                let state = state.clone();
                let writing = async move { on_done(this.write(&key, &state, hint_for, trace).await) };
                self.context.tasks.spawn(writing.in_current_span());
            }
            Err(error) => on_done(Err(error.to_string())),
        }
    }

    /// Merges `state` or stores it as a hint. Returns the commit to wait for, or the reason why the write
    /// does not count.
    fn merge_or_store_hint(
        &self,
        key: &StoreKey,
        state: &KeyState,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    ) -> Result<Result<Commit, String>, WriteError> {
        if let Some(timestamp) = state.timestamp() {
            self.hlc.observe(timestamp);
        }
        let commit = match hint_for {
            None => {
                let merged = self.store.merge(key, state)?;
                self.trace_merge(key, &merged, trace.map_or(MergeSource::Hint, MergeSource::Request));
                if let Some(timestamp) = merged.future_timestamp {
                    return Ok(Err(self.too_far_ahead(timestamp)));
                }
                merged.commit
            }
            Some(primary) => {
                if let Some(timestamp) =
                    state.timestamp().filter(|timestamp| timestamp.is_ahead_of(self.max_timestamp()))
                {
                    return Ok(Err(self.too_far_ahead(timestamp)));
                }
                match self.store.store_hint(primary.0, key, state, self.context.now_ms()) {
                    Ok(hint) => hint.commit,
                    Err(StoreHintError::Write(error)) => return Err(error),
                    Err(error @ StoreHintError::Quota { .. }) => {
                        self.missed_writes.lock().insert(primary);
                        return Ok(Err(error.to_string()));
                    }
                }
            }
        };
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(Ok(commit))
    }

    fn too_far_ahead(&self, timestamp: HlcTimestamp) -> String {
        let ahead =
            Duration::from_millis(timestamp.millis().saturating_sub(self.context.cluster_time.now_ms()));
        format!("the version's stamp is {ahead:?} ahead of the cluster's time: compare the members' clocks")
    }

    /// Creates the new version for a put, according to the bucket's kind.
    pub(crate) fn put(
        &self,
        location: &KeyLocation,
        context: &DotSet,
        value: Option<Bytes>,
        dependencies: Bytes,
    ) -> Result<StorePutResult, ErrorResponse> {
        let now_ms = self.context.cluster_time.now_ms();
        let version =
            NewVersion { content: content(&location.bucket, value, self.context.now_ms()), dependencies };
        if location.bucket.kind == ConflictPolicy::Siblings {
            let value_bytes = version.content.value_bytes();
            let check = |state: &KeyState| check_siblings(location, state, context, value_bytes);
            let written = self.store.put_if(&location.key, context, version, now_ms, check);
            let written = written.map_err(|error| cannot_write(&error))??;
            self.record_sibling_count(&location.bucket.name, written.state.siblings().len());
            return Ok(written);
        }
        let written = self.store.put_lww(&location.key, version).map_err(|error| cannot_write(&error))?;
        if let Some(timestamp) = written.state.timestamp() {
            self.hlc.observe(timestamp);
        }
        Ok(written)
    }

    /// Records a key's sibling count, and warns the first time that any key reaches
    /// `SIBLING_WARNING_THRESHOLD`.
    fn record_sibling_count(&self, bucket: &str, siblings: usize) {
        let previous_peak = self.peak_siblings.value();
        self.peak_siblings.record(siblings);
        if previous_peak < SIBLING_WARNING_THRESHOLD
            && self.peak_siblings.value() >= SIBLING_WARNING_THRESHOLD
        {
            tracing::warn!(
                bucket,
                siblings,
                "a key's siblings pile up: some program puts without the context of what it got"
            );
        }
    }

    /// Returns the highest timestamp that a correct clock can have issued by now, or `None` while cluster
    /// time is unknown.
    pub(crate) fn max_timestamp(&self) -> Option<HlcTimestamp> {
        self.hlc.max_plausible()
    }

    /// Returns the first of `peers` that missed a write for which no hint could be stored. Anti-entropy
    /// repairs that peer next.
    pub(crate) fn first_with_missed_writes(&self, peers: &[NodeId]) -> Option<NodeId> {
        let missed_writes = self.missed_writes.lock();
        peers.iter().copied().find(|it| missed_writes.contains(it))
    }

    /// Records that anti-entropy has repaired `peer`.
    pub(crate) fn clear_missed_writes(&self, peer: NodeId) {
        self.missed_writes.lock().remove(&peer);
    }

    /// Reports a message event to the tracer, if there is one and the request is traced.
    pub(crate) fn trace_message(&self, trace: Option<u64>, replica: NodeId, event: TraceEvent) {
        if let (Some(trace), Some(tracer)) = (trace, &self.tracer) {
            tracer.on_message(trace, replica, event);
        }
    }

    /// Reports a merge that changed the key's versions to the tracer, if there is one.
    pub(crate) fn trace_merge(&self, key: &StoreKey, merged: &StoreMergeResult, source: MergeSource) {
        if let Some(tracer) = self.tracer.as_ref().filter(|_| merged.change == KeyStateChange::Versions) {
            let dots = merged.state.siblings().iter().map(|sibling| (sibling.dot.actor.0, sibling.dot.seq));
            tracer.on_merge(self.me, &key.key, dots.collect(), source);
        }
    }
}

/// Rejects a put that would leave more siblings than the bucket allows, or more bytes than fit into one
/// message. A put that supersedes all siblings is always accepted.
fn check_siblings(
    location: &KeyLocation,
    state: &KeyState,
    context: &DotSet,
    value_bytes: usize,
) -> Result<(), ErrorResponse> {
    let remaining = state.siblings().iter().filter(|sibling| !context.contains(sibling.dot));
    let (count, bytes) = remaining.fold((0, 0), |(count, bytes), sibling| {
        (
            count + 1,
            bytes + SIBLING_OVERHEAD_BYTES + sibling.content.value_bytes() + sibling.dependencies.len(),
        )
    });
    let is_below_limit = count < location.bucket.siblings_max.unwrap_or(SIBLINGS_MAX);
    if count == 0 || is_below_limit && bytes + value_bytes <= VALUE_BYTES_LIMIT {
        return Ok(());
    }
    Err(ErrorResponse::invalid(format!(
        "the key already has {count} siblings of {bytes} bytes that this put has not seen: reconcile first, that is get the \
         key and put one value with the context you got"
    )))
}

/// Converts a store's write error to `Unavailable`, because a rejected write has changed nothing.
fn cannot_write(error: &WriteError) -> ErrorResponse {
    ErrorResponse::unavailable(format!("the coordinating member cannot write: {error}"))
}
