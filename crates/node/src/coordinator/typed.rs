//! Coordinates a write in a typed bucket. The client sends no causal context, so the coordinator first reads
//! the key at the write's consistency level and merges the result into its own replica. It then applies the
//! operations once, and replicates the resulting state like that of any put.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_protocol::wire::{Consistency, ErrorCode, ErrorResponse, RequestOptions, WriteRequest};
use chinwag_safety::without_rule;
use chinwag_storage::{Dependencies, KeyState};

use super::Coordinator;
use super::outcomes::{RequestOutcomes, Responder};
use super::put::{LocalWrite, ValidatedPut};
use super::session::{ActiveSession, SessionRead};
use crate::cluster::view::ClusterView;
use crate::key_location::KeyLocation;
use crate::typed;

/// A write that waits for its read.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(super) put: ValidatedPut,
    pub(super) responder: Responder,
}

impl WaitingWrite {
    /// Rejects the write because its read failed. Nothing was written, so the outcome is never unknown.
    pub(super) fn reject(self, outcomes: &RequestOutcomes, mut error: ErrorResponse) {
        if matches!(error.code, ErrorCode::Unknown | ErrorCode::Internal) {
            error.code = ErrorCode::Unavailable;
            error.add_detail("the write was not applied");
        }
        self.responder.reject(outcomes, error);
    }
}

impl Coordinator {
    /// Returns true if the write must observe more than the local replica.
    pub(super) fn needs_read(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        request: &WriteRequest,
    ) -> bool {
        let RequestOptions { consistency, strict, .. } = request.options;
        location.bucket.kind.is_typed()
            && (request.session.is_some()
                || !matches!(consistency, Consistency::One | Consistency::LocalOne)
                || self.topology.is_complete(view, location.group, strict) != Ok(true))
    }

    /// Starts the read that precedes a write. The read may take half of the remaining time, so that its failure
    /// reaches the client as a definite error, and so that the write has time to reach its quorum.
    pub(super) fn read_before_write(&self, view: Arc<ClusterView>, put: ValidatedPut, responder: Responder) {
        let request = &put.request;
        let session = match self.open_session(request.session.as_ref()) {
            Ok(session) => session,
            Err(error) => return responder.reject(&self.outcomes, error),
        };
        let read = session.map(|mut session| {
            // A write takes effect after another write of its key only if it observes that write.
            session.state.read_dependencies.union_with(&session.state.write_dependencies);
            Box::new(SessionRead::new(session, self.session_tokens.abandoned()))
        });
        let options = RequestOptions { trace: None, staleness: false, ..request.options };
        let read_deadline = responder.deadline().halfway();
        let location = put.location.clone();
        let write = Box::new(WaitingWrite { put, responder });
        self.start_get(location, view, options, read_deadline, read, Responder::Write(write));
    }

    /// Continues a typed write with the result of its read; see `Store::merge_read`.
    pub(super) fn write_after_read(
        &self,
        WaitingWrite { put, responder }: WaitingWrite,
        records: &KeyState,
        visible: &KeyState,
    ) {
        let view = self.peers.view();
        let merged = self
            .admit(&view, &put, responder.deadline())
            .and_then(|()| self.replica.merge_read(&put.location, records, visible));
        if let Err(error) = merged {
            return responder.reject(&self.outcomes, error);
        }
        self.write_and_replicate(view, put, responder);
    }

    /// Applies the operations of `write` to the local replica of a typed key.
    pub(super) fn write_typed(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        write: WriteRequest,
        mut session: Option<&mut ActiveSession>,
    ) -> Result<LocalWrite, ErrorResponse> {
        let cluster_ms = self.context.cluster_time.now_ms();
        let now_ms = session.as_ref().map_or(cluster_ms, |session| session.state.read_time_ms(cluster_ms));
        // A session's time may date from before cluster time was set back.
        let setback_ms =
            self.context.cluster_time.high_water().setback_ms.saturating_sub(now_ms - cluster_ms);
        without_rule!(HighWaterTimestamps, let setback_ms = 0);
        let outage = view.outage_duration(location.group);
        let mut replies = Vec::new();
        let stored = self.replica.put_typed(location, now_ms, setback_ms, |key, state| {
            let inherited = self.stored_dependencies(state);
            if let Some(session) = &mut session {
                // The replies reveal the state, so the write is also one of the session's reads.
                session.record_read(location.group, state, now_ms, None);
                if let Some(inherited) = inherited.as_ref().filter(|_| session.has_dependencies()) {
                    session.inherit(inherited);
                }
                self.check_token_growth(session)?;
            }
            if let Some(outage) = outage {
                key.drop_lifetimes_of_outage(outage);
            }
            let value_bytes_max = location.value_limit(self.config.limits.value_bytes);
            let applied = typed::apply(key, &location.bucket, value_bytes_max, write.operations);
            if write.wants_replies {
                replies = applied.replies;
            }
            let mut dependencies = inherited;
            if let Some(session) = session.filter(|session| session.has_dependencies()) {
                dependencies.get_or_insert_default().union_with(&session.state.write_dependencies);
            }
            Ok(dependencies.as_ref().map_or_else(Bytes::new, Dependencies::encode))
        })?;
        Ok(LocalWrite { stored, replies })
    }

    /// Returns the dependencies of the earlier writes of a typed key, without the stable versions. The effects
    /// of those writes stay visible after the next write, which must therefore store their dependencies again.
    fn stored_dependencies(&self, state: &KeyState) -> Option<Dependencies> {
        let mut dependencies = state.dependencies()?;
        self.replica.stable_versions.prune(&mut dependencies);
        dependencies.epoch = dependencies.epoch.max(self.peers.view().configuration.id().epoch());
        Some(dependencies)
    }
}
