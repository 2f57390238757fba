//! A get: every reachable replica is asked, the first R answers are merged and returned, the rest still count for read
//! repair.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::wire::{CausalMetadata, ErrorResponse, GetResponse, RequestOptions, WireSibling};
use chinwag_storage::{Dot, DotSet, KeyState};
use smallvec::smallvec;
use tokio::time::Instant;

use super::outcomes::Responder;
use super::pending::{CoordinatedRequest, RequestKind, WaitingClient};
use super::quorum::ReadQuorum;
use super::session::SessionRead;
use super::session_tokens::check_token_size;
use super::{Coordinator, deadline, names};
use crate::buckets::ConflictPolicy;
use crate::cluster::view::{ClusterView, ReplicaTarget};
use crate::key_location::KeyLocation;

/// A client's get; `chinwag_protocol::wire::StreamRequest` says what its parts mean.
#[derive(Debug)]
pub(crate) struct ClientGet {
    pub(crate) bucket: Option<String>,
    pub(crate) key: Bytes,
    pub(crate) options: RequestOptions,
    pub(crate) local: bool,
    pub(crate) session: Option<WireSessionToken>,
    pub(crate) accept_loss: bool,
}

impl Coordinator {
    /// Runs a get as its coordinator.
    pub(crate) fn get(&self, get: &ClientGet, responder: Responder) {
        let view = self.cluster.view();
        let session = get.session.as_ref().map(|token| self.session_tokens.open(token)).transpose();
        match (view.locate(get.bucket.as_deref(), &get.key).and_then(KeyLocation::reject_register), session) {
            (Err(error), _) | (_, Err(error)) => responder.reject(&self.outcomes, error),
            (Ok(location), Ok(None)) if get.local => self.get_local(&location, &view, responder),
            (Ok(location), Ok(session)) => {
                if !view.is_primary(location.group, self.cluster.me) {
                    self.non_primary_requests.increment();
                }
                let read = session.map(|session| {
                    Box::new(SessionRead {
                        session,
                        is_local: get.local,
                        accepts_loss: get.accept_loss,
                        abandoned: self.session_tokens.abandoned(),
                        attempts: 0,
                        waiting: None,
                        wait_permit: None,
                    })
                });
                self.start_get(
                    location,
                    view,
                    get.options,
                    deadline(get.options.timeout_ms),
                    read,
                    responder,
                );
            }
        }
    }

    /// Asks those that hold a key under `view`.
    pub(super) fn start_get(
        &self,
        location: KeyLocation,
        view: Arc<ClusterView>,
        options: RequestOptions,
        deadline: Instant,
        session: Option<Box<SessionRead>>,
        responder: Responder,
    ) {
        // A fallback cannot vouch for what tokens have dropped.
        let allow_fallbacks = self.is_sloppy(options) && session.is_none();
        let plan = location.required_replicas(options.consistency).and_then(|level| {
            if session.as_ref().is_some_and(|it| it.is_local) {
                return Ok((1, smallvec![self.local_target(&view, &location)?]));
            }
            let quorum = view.placement(location.group).read_quorum(level);
            let mut preference_list = self.preference_list(
                &view,
                location.group,
                allow_fallbacks,
                &[Some(quorum.clone())],
                |_| true,
            )?;
            let fallback_count = preference_list.countable_fallbacks(&quorum);
            preference_list.primaries.extend_from_slice(&preference_list.fallbacks[..fallback_count]);
            Ok((quorum.needed, preference_list.primaries))
        });
        match plan {
            Err(error) => responder.reject(&self.outcomes, error),
            Ok((needed, targets)) => {
                let client = WaitingClient { responder: Some(responder), options, allow_fallbacks };
                let read_repair = self.config.repair.read_repair;
                let kind = RequestKind::Get {
                    client,
                    read_quorum: ReadQuorum::default(),
                    needed,
                    read_repair,
                    session,
                };
                self.begin(
                    CoordinatedRequest { location, view, trace: options.trace, deadline, kind },
                    &targets,
                );
            }
        }
    }

    /// This member as the only one that a session asks.
    fn local_target(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
    ) -> Result<ReplicaTarget, ErrorResponse> {
        let (me, primaries) = (self.cluster.me, view.placement(location.group).read_replicas());
        if primaries.contains(&me) && view.is_primary(location.group, me) {
            return Ok(ReplicaTarget { replica: me, hint_for: None });
        }
        let primaries = names(view, primaries.iter().copied()).join(", ");
        Err(ErrorResponse::unavailable(format!(
            "a session reads locally only at an owner of the key: ask one of {primaries}"
        )))
    }

    /// What this member holds itself, and asks nobody for.
    fn get_local(&self, location: &KeyLocation, view: &ClusterView, responder: Responder) {
        let me = responder.replica_names(view, [self.cluster.me]);
        let state = self
            .replica
            .read_without_hints(&location.key)
            .map_err(|error| ErrorResponse::internal(error.to_string()));
        responder.respond_to_get(
            &self.outcomes,
            state.map(|state| {
                self.build_response(location, &state, self.context.now_ms(), state.context(), me)
            }),
        );
    }

    /// The context a client is given: none where the last writer wins, whatever it has seen.
    pub(super) fn seal_context(&self, location: &KeyLocation, context: &DotSet) -> Bytes {
        match location.bucket.kind {
            ConflictPolicy::Siblings => self.context_key.seal(context, &location.key),
            ConflictPolicy::Lww | ConflictPolicy::Register => Bytes::new(),
        }
    }

    /// What a session is told of `state`, by replicas that have `seen` so much of its tree.
    pub(super) fn build_session_response(
        &self,
        read: SessionRead,
        location: &KeyLocation,
        state: &KeyState,
        mut seen: DotSet,
        replicas: Option<Vec<String>>,
    ) -> Result<GetResponse, ErrorResponse> {
        let SessionRead { mut session, waiting, .. } = read;
        // A clock that is ahead of the cluster's would end values for this session at all members.
        let now_ms = self.context.now_ms().min(self.context.cluster_time.now_ms());
        seen.union_with(&session.superseded(location.group, state, self.replica.max_timestamp()));
        let now_ms = session.record_read(location.group, state, now_ms, self.replica.max_timestamp());
        let session = self.session_tokens.seal(&mut session);
        check_token_size(session.len())?;
        let waited = waiting.map(|(since, _)| since.elapsed()).inspect(|_| self.outcomes.waited.increment());
        seen.union_with(state.context());
        Ok(GetResponse { session, waited, ..self.build_response(location, state, now_ms, &seen, replicas) })
    }

    /// The client's form of `state` at the wall time `now_ms`; if the replicas that gave it are named, with evidence of what they have `seen`.
    pub(super) fn build_response(
        &self,
        location: &KeyLocation,
        state: &KeyState,
        now_ms: u64,
        seen: &DotSet,
        replicas: Option<Vec<String>>,
    ) -> GetResponse {
        let mut siblings = Vec::with_capacity(state.siblings().len());
        let mut tombstones = Vec::new();
        for sibling in state.siblings() {
            let dot = (sibling.dot.actor.0, sibling.dot.seq);
            match sibling.content.value_at(now_ms) {
                Some(value) => siblings.push(WireSibling { dot, value: value.clone() }),
                None => tombstones.push(dot),
            }
        }
        let context = self.seal_context(location, state.context());
        let metadata = replicas.map(|replicas| {
            let beyond = seen.runs().filter(|(first, _)| first.seq > 1);
            let dots =
                beyond.flat_map(|(Dot { actor, seq }, last)| (seq..=last).map(move |seq| (actor.0, seq)));
            CausalMetadata {
                vv: seen.vector().map(|(actor, seq)| (actor.0, seq)).collect(),
                dots: dots.collect(),
                tombstones,
                replicas,
            }
        });
        GetResponse { siblings, context, metadata, session: Bytes::new(), waited: None, staleness: None }
    }
}
