//! The local replica as requests use it. It never contacts a peer.
//!
//! `read` reads a key's state, `put` creates new versions, and `write` merges replicated states and stores
//! hints. `handler` is the replica's side of the peer protocol: it checks a coordinator's request against the
//! cluster configuration, and builds the response.

mod commit_queue;
mod handler;
pub(crate) mod hlc;
mod put;
mod read;
pub(crate) mod stability;
mod write;
pub(crate) mod write_timer;

use std::collections::BTreeSet;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::{HlcSource, HlcTimestamp, KeyState, KeyStateChange, Store, StoreKey};
use commit_queue::CommitQueue;
pub(crate) use commit_queue::DurabilityError;
pub(crate) use handler::{ReplicaHandler, ReplicaReadError};
use hlc::HybridLogicalClock;
use parking_lot::Mutex;
pub(crate) use put::write_rejection;
use stability::StableVersions;
use tokio::sync::Notify;
pub(crate) use write::ReplicaWriteError;

use crate::context::NodeContext;
use crate::counters::{Counter, HighWaterMark};
use crate::tracer::{MergeSource, RequestTracer, TraceEvent};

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
    /// The replica groups that need an on-demand repair, and the notification that the set is not empty.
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

    /// Requests an on-demand repair of a replica group that a session or a safe time is waiting for.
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
    pub(crate) fn trace_merge(
        &self,
        key: &StoreKey,
        change: KeyStateChange,
        state: &KeyState,
        source: MergeSource,
    ) {
        if let Some(tracer) = self.tracer.as_ref().filter(|_| change == KeyStateChange::Versions) {
            let dots = state.siblings().iter().map(|sibling| (sibling.dot.actor.0, sibling.dot.seq));
            tracer.on_merge(self.me, &key.key, dots.collect(), source);
        }
    }
}
