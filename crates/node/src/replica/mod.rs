//! This member's copy of the data, as requests use it: what it answers and takes in, the versions it gives, and whom it owes
//! a write. Refuses to ask another member.

mod commit_queue;
pub(crate) mod hlc;
pub(crate) mod registers;
pub(crate) mod stability;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{EntryHash, TreeId};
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
use registers::RegisterAcceptor;
use stability::StableVersions;

/// What a sibling takes besides its value, at most: its dot and its length.
const SIBLING_OVERHEAD_BYTES: usize = 32;
/// With so many siblings of a key there is a program that does not reconcile, and it is time to say so.
const SIBLING_WARNING_THRESHOLD: u64 = 25;

/// The copy of this member.
#[derive(Debug)]
pub(crate) struct Replica {
    me: NodeId,
    context: Arc<NodeContext>,
    store: Arc<Store>,
    hlc: Arc<HybridLogicalClock>,
    tracer: Option<Arc<dyn RequestTracer>>,
    /// Members that miss a write for which no hint could be kept.
    missed_writes: Mutex<BTreeSet<NodeId>>,
    /// Trees that a session waits for, and the news that there are any.
    repair_requests: (Mutex<BTreeSet<TreeId>>, Notify),
    commit_queue: CommitQueue,
    /// The most siblings that a put has left here.
    pub(crate) peak_siblings: HighWaterMark,
    /// Writes that came without the siblings that were here already.
    pub(crate) deltas: Counter,
    pub(crate) stable_versions: Arc<StableVersions>,
    pub(crate) registers: RegisterAcceptor,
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
            registers: RegisterAcceptor::new(store.registers()),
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

    /// Tells this start from all others, also from those of a copy of the directory.
    pub(crate) fn boot_id(&self) -> u64 {
        self.store.identity().actor.0
    }

    /// What this member knows of `key`, with what it keeps of it for absent primaries. If it holds nothing, the state has
    /// no siblings, and a context of all that it has seen the end of. With it the element of the key's record, if that is all.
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

    /// As [`Replica::read`], without what it keeps for others.
    pub(crate) fn read_without_hints(&self, key: &StoreKey) -> Result<Arc<KeyState>, ReadError> {
        self.store.read(key)
    }

    /// The same with the clock of the key's tree, for a session. A hint may be of what has been deleted since.
    pub(crate) fn read_with_clock(
        &self,
        key: &StoreKey,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>, DotSet), ReadError> {
        let result = self.store.read_with_clock(key)?;
        self.trace_message(trace, self.me, TraceEvent::Served);
        Ok(result)
    }

    /// The state that `delta` stands for, if its other siblings are here.
    pub(crate) fn expand_delta(&self, key: &StoreKey, delta: StateDelta) -> Option<KeyState> {
        delta.reconstruct(&*self.store.get(key).ok()??).inspect(|_| self.deltas.increment())
    }

    /// Notes that a session waits for something of a tree.
    pub(crate) fn request_repair(&self, group: TreeId) {
        self.repair_requests.0.lock().insert(group);
        self.repair_requests.1.notify_one();
    }

    /// The trees that were wanted since the last call, once there are any.
    pub(crate) async fn next_repair_requests(&self) -> BTreeSet<TreeId> {
        self.repair_requests.1.notified().await;
        std::mem::take(&mut self.repair_requests.0.lock())
    }

    /// Makes the stamps of all further writes later than this one, unless it is from too far ahead.
    pub(crate) fn observe_timestamp(&self, timestamp: HlcTimestamp) {
        self.hlc.observe(timestamp);
    }

    /// Takes in `state`, or keeps it as a hint for an absent primary; returns once it is durable. A version whose stamp is
    /// too far ahead does not count as stored: it is taken in, and stays until anything else is written.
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

    /// The same for who does not wait: `on_done` is told what came of it.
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
                let (this, key, state) = (self.clone(), key.clone(), state.clone());
                let writing = async move { on_done(this.write(&key, &state, hint_for, trace).await) };
                self.context.tasks.spawn(writing.in_current_span());
            }
            Err(error) => on_done(Err(error.to_string())),
        }
    }

    /// Takes in `state`, or keeps it as a hint; what resolves once it is durable, or why it does not count.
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

    /// Gives a write its version, as the kind of its bucket has it.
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

    /// Warns once of keys whose siblings pile up.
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

    /// The last stamp that can have been given by now; `None` while the cluster's time is not known.
    pub(crate) fn max_timestamp(&self) -> Option<HlcTimestamp> {
        self.hlc.max_plausible()
    }

    /// The first of these members that misses a write for which no hint could be kept: it is the next to be compared with.
    pub(crate) fn first_with_missed_writes(&self, peers: &[NodeId]) -> Option<NodeId> {
        let missed_writes = self.missed_writes.lock();
        peers.iter().copied().find(|it| missed_writes.contains(it))
    }

    /// Notes that `peer` was compared with.
    pub(crate) fn clear_missed_writes(&self, peer: NodeId) {
        self.missed_writes.lock().remove(&peer);
    }

    /// Tells the witness, if there is one and the request is traced.
    pub(crate) fn trace_message(&self, trace: Option<u64>, replica: NodeId, event: TraceEvent) {
        if let (Some(trace), Some(tracer)) = (trace, &self.tracer) {
            tracer.on_message(trace, replica, event);
        }
    }

    /// Tells the witness, if there is one, of what this replica took in.
    pub(crate) fn trace_merge(&self, key: &StoreKey, merged: &StoreMergeResult, source: MergeSource) {
        if let Some(tracer) = self.tracer.as_ref().filter(|_| merged.change == KeyStateChange::Versions) {
            let dots = merged.state.siblings().iter().map(|sibling| (sibling.dot.actor.0, sibling.dot.seq));
            tracer.on_merge(self.me, &key.key, dots.collect(), source);
        }
    }
}

/// Refuses a put that would leave more siblings than its bucket allows, or than can travel together. One that reconciles
/// them is taken.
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

/// A store that takes no write has changed nothing.
fn cannot_write(error: &WriteError) -> ErrorResponse {
    ErrorResponse::unavailable(format!("the coordinating member cannot write: {error}"))
}
