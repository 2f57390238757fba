//! The replica's side of reads and writes: checks a coordinator's request against this node's configuration,
//! serves it from the local replica, and builds the response.

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_merkle::{EntryHash, ReplicaGroup};
use chinwag_storage::{DotSet, IncomingState, KeyState, ReadError, StateDelta, StoreKey, WriteError};
use chinwag_topology::EpochTag;

use super::{Replica, write_rejection};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerResponse, ReadOptions};
use crate::cluster::{NotServingError, Peers, Topology};
use crate::tracer::TraceEvent;

/// The reason why the local replica cannot serve a read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaReadError {
    #[error(transparent)]
    Store(#[from] ReadError),
    #[error(transparent)]
    NotServing(#[from] NotServingError),
}

/// Serves the reads and writes that coordinators send to this node's replica.
#[derive(Debug)]
pub(crate) struct ReplicaHandler {
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    replica: Arc<Replica>,
}

impl ReplicaHandler {
    pub(crate) const fn new(peers: Arc<Peers>, topology: Arc<Topology>, replica: Arc<Replica>) -> Self {
        Self { peers, topology, replica }
    }

    /// Serves a peer's read. The response omits a state that has the coordinator's entry hash, `known_hash`. A session's
    /// read without `dependencies` gets the whole replica clock.
    pub(crate) fn handle_read(
        &self,
        key: &StoreKey,
        epoch_tag: EpochTag,
        options: ReadOptions,
        dependencies: Option<&DotSet>,
        known_hash: Option<EntryHash>,
        trace: Option<u64>,
    ) -> PeerResponse {
        let me = self.replica.me;
        let view = self.peers.view();
        let as_primary = options.is_strict || options.is_session_read;
        let Some(group) = view.group_if_epoch_matches(key, epoch_tag, as_primary.then_some(me)) else {
            return PeerResponse::EpochMismatch;
        };
        if !options.is_session_read
            && known_hash.is_some_and(|hash| self.replica.store.has_only_cached_record(key, hash))
            && self.topology.is_complete(&view, group, options.is_strict) == Ok(true)
        {
            self.replica.trace_message(trace, me, TraceEvent::Served);
            return PeerResponse::Same;
        }
        let (response, entry_hash) = match self.read(&view, group, key, options, dependencies, trace) {
            Ok(read) => read,
            Err(error) => return PeerResponse::Failed(error.to_string()),
        };
        let is_known = entry_hash.is_some() && entry_hash == known_hash;
        match response {
            PeerResponse::State(_) if is_known => PeerResponse::Same,
            PeerResponse::StateWithClock(_, clock) if is_known => PeerResponse::StateWithClock(None, clock),
            response => response,
        }
    }

    /// Serves a read whose coordinator has the same `view` of the key's replicas, such as this node itself.
    /// Also returns the record's entry hash if the replica is complete.
    pub(crate) fn read(
        &self,
        view: &ClusterView,
        group: ReplicaGroup,
        key: &StoreKey,
        options: ReadOptions,
        dependencies: Option<&DotSet>,
        trace: Option<u64>,
    ) -> Result<(PeerResponse, Option<EntryHash>), ReplicaReadError> {
        let (state, entry_hash, clock) = if options.is_session_read {
            let (state, entry_hash, clock) = self.replica.read_with_clock(key, dependencies, trace)?;
            (state, entry_hash, Some(clock))
        } else {
            let (state, entry_hash) = self.replica.read(key, trace)?;
            (state, entry_hash, None)
        };
        if self.topology.has_lost_replica(group) {
            return Ok((PeerResponse::LostReplica(state), None));
        }
        // Check completeness after the read, which may have found the record corrupt.
        if !self.topology.is_complete(view, group, options.is_strict)? {
            return Ok((PeerResponse::Incomplete(state), None));
        }
        if options.requests_repair {
            self.replica.request_repair(group);
        }
        Ok(match clock {
            Some(clock) => (PeerResponse::StateWithClock(Some(state), clock), entry_hash),
            None => (PeerResponse::State(state), entry_hash),
        })
    }

    /// Serves a peer's write, and calls `respond` once the write is durable or has failed.
    pub(crate) fn handle_write(
        &self,
        key: &StoreKey,
        epoch_tag: EpochTag,
        state: &Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
        respond: impl FnOnce(PeerResponse) + Send + 'static,
    ) {
        let me = self.replica.me;
        let view = self.peers.view();
        let Some(group) = view.group_if_epoch_matches(key, epoch_tag, hint_for.is_none().then_some(me))
        else {
            return respond(PeerResponse::EpochMismatch);
        };
        if let Some(rejection) = self.write_rejection(hint_for.is_none() && state.is_deleted()) {
            return respond(rejection);
        }
        if hint_for.is_some() && !view.configuration.is_current_member(me) {
            return respond(PeerResponse::failed(
                "the node does not store hints, because it is not a member of the ring",
            ));
        }
        self.record_write_during_move(&view, group, [key]);
        let peers = self.peers.clone();
        let epoch_tag = view.epoch_tag(group);
        self.replica.write_with_callback(key, state, hint_for, trace, move |stored| {
            respond(match stored {
                // The write may have waited for cluster time, and so may have been stored after a new primary
                // finished streaming.
                Ok(()) if peers.view().epoch_tag(group) != epoch_tag => PeerResponse::EpochMismatch,
                Ok(()) => PeerResponse::Stored,
                Err(error) => PeerResponse::Failed(error.to_string()),
            });
        });
    }

    /// Serves a write of many keys of one replica group, in steps of the background budget. Responds once each key is
    /// durable or has failed.
    pub(crate) async fn handle_page_write(
        &self,
        epoch_tag: EpochTag,
        states: &[IncomingState],
    ) -> PeerResponse {
        let Replica { me, context, store, .. } = &*self.replica;
        let Some(first) = states.first() else { return PeerResponse::HintsStored(Vec::new()) };
        let view = self.peers.view();
        let group_of =
            |incoming: &IncomingState| view.group_if_epoch_matches(&incoming.key, epoch_tag, Some(*me));
        let Some(group) =
            group_of(first).filter(|&group| states.iter().all(|it| group_of(it) == Some(group)))
        else {
            return PeerResponse::EpochMismatch;
        };
        let is_current = || self.peers.view().epoch_tag(group) == view.epoch_tag(group);
        self.record_write_during_move(&view, group, states.iter().map(|incoming| &incoming.key));

        let mut is_stored = Vec::with_capacity(states.len());
        let mut may_retry = true;
        while let rest @ [next, ..] = &states[is_stored.len()..] {
            if let Some(rejection) = self.write_rejection(next.state.is_deleted()) {
                return rejection;
            }
            self.replica.observe_page(rest);
            let confirmation = context.cluster_time.next_confirmation();
            match context.background.run(|| is_current().then(|| self.replica.merge_page(rest))).await {
                None => return PeerResponse::EpochMismatch,
                Some(Ok(merged)) => is_stored.extend(merged.iter().map(|key| key.future_timestamp.is_none())),
                Some(Err(WriteError::TimeUnconfirmed)) if may_retry => {
                    may_retry = false;
                    confirmation.await;
                    continue;
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "rejected one key of a page; its sender keeps the key");
                    is_stored.push(false);
                }
            }
            may_retry = true;
        }
        match self.replica.until_durable(store.barrier()).await {
            Ok(()) if is_current() => PeerResponse::HintsStored(is_stored),
            Ok(()) => PeerResponse::EpochMismatch,
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Adds written keys to the change logs of a replica that a move is adding. That replica may already have copied the
    /// versions without log entries, but watches must find a write on every replica that acknowledges it.
    fn record_write_during_move<'a>(
        &self,
        view: &ClusterView,
        group: ReplicaGroup,
        keys: impl IntoIterator<Item = &'a StoreKey>,
    ) {
        if view.placement(group).adds_beside_old_replica(self.replica.me) {
            let change_logs = self.replica.store.change_logs();
            keys.into_iter().for_each(|key| change_logs.record(key));
        }
    }

    /// Serves a peer's delta write like a write of the full state, unless this replica lacks the siblings
    /// that the delta omits.
    pub(crate) fn handle_delta_write(
        &self,
        key: &StoreKey,
        epoch_tag: EpochTag,
        delta: StateDelta,
        trace: Option<u64>,
        respond: impl FnOnce(PeerResponse) + Send + 'static,
    ) {
        match self.replica.expand_delta(key, delta) {
            Some(state) => self.handle_write(key, epoch_tag, &Arc::new(state), None, trace, respond),
            None => respond(PeerResponse::NeedFullState),
        }
    }

    /// Returns the response with which this node rejects writes, if its disk is full or stalled.
    pub(crate) fn write_rejection(&self, is_delete: bool) -> Option<PeerResponse> {
        self.replica
            .check_writable(is_delete)
            .err()
            .map(|error| PeerResponse::NoSpace(write_rejection(&error)))
    }
}
