//! Coordinates a get: sends the read to the replicas that the bucket's read policy selects, and merges and
//! returns the first R responses. Later responses are still used for read repair. A read at a local level is
//! sent only to the replicas in the coordinator's zone.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::typed::{Ttl, TypedOp, TypedResult, TypedValue};
use chinwag_protocol::wire::{
    CausalMetadata, ErrorResponse, GetResponse, ReadRequest, ReadSelection, RequestOptions, WireDot,
    WireSibling,
};
use chinwag_safety::without_rule;
use chinwag_storage::{ClientContext, Content, Dot, DotSet, KeyState, StoredSibling};
use chinwag_topology::{Quorum, QuorumRequirement};
use tokio::time::Instant;

use super::bounded::{BoundedGet, level_for_bound, max_staleness_of};
use super::error::lost_replicas_error;
use super::hot_keys::KeyUse;
use super::outcomes::{GetContents, Responder};
use super::pending::{
    BlockedGet, CoordinatedRequest, GetOutcome, PendingGet, PendingRepair, RepairProgress, RequestKind,
    WaitingClient,
};
use super::read_policy::{self, ReadPurpose, SpareReplicas};
use super::session::SessionRead;
use super::session_tokens::check_token_size;
use super::{Coordinator, names};
use crate::cluster::view::{ClusterView, ReplicaTarget};
use crate::key_location::KeyLocation;
use crate::reply::ClientReply;
use crate::typed;

/// The state of a key that a get has read.
#[derive(Clone, Copy)]
pub(super) struct FoundState<'a> {
    /// The merge of all responses, including the clocks of the replicas that have no record.
    visible: &'a KeyState,
    /// The merge of the replicas' records. It has no siblings if no replica has a record.
    records: &'a KeyState,
}

impl<'a> FoundState<'a> {
    pub(super) const fn of_replica(response: &'a KeyState) -> Self {
        Self { visible: response, records: response }
    }
}

impl Coordinator {
    /// Coordinates a get.
    pub(crate) fn get(&self, get: ReadRequest, reply: ClientReply) {
        let view = self.peers.view();
        let validated = view.locate(get.bucket.as_deref(), &get.key).and_then(|location| {
            let max_staleness = max_staleness_of(&get, &location.bucket)?;
            location.check_is_register(false)?;
            location.check_read(&get.selection)?;
            Ok((location, max_staleness, self.open_session(get.session.as_ref())?))
        });
        let (entries, operations) = match get.selection {
            ReadSelection::Versions { entries } => (entries, Vec::new()),
            ReadSelection::Replies { operations, .. } => (typed::examined_entries(&operations), operations),
            ReadSelection::Register => Default::default(),
        };
        let contents = GetContents { include_metadata: get.include_metadata, entries, operations };
        let responder = Responder::Get { reply, contents, max_staleness: None };
        let (location, max_staleness, session) = match validated {
            Ok((location, _, None)) if get.local => return self.get_local(&location, &view, responder),
            Ok(validated) => validated,
            Err(error) => return responder.reject(&self.outcomes, error),
        };
        if !view.is_primary(location.group, self.peers.me) {
            self.non_primary_requests.increment();
        }
        let session = session.map(|session| {
            Box::new(SessionRead {
                is_local: get.local,
                accepts_loss: get.accept_loss,
                needs_whole_clock: get.include_metadata,
                ..SessionRead::new(session, self.session_tokens.abandoned())
            })
        });
        let options = get.options;
        if let Some(bound) = max_staleness {
            return self.start_bounded_get(view, BoundedGet { location, options, session, responder }, bound);
        }
        let starts_now = match session {
            Some(_) => Some(responder),
            None => self.postpone(&location, options, responder),
        };
        if let Some(responder) = starts_now {
            self.start_get(location, view, options, responder.deadline().end(), session, responder);
        }
    }

    /// Starts a read of the key's replicas under `view`.
    pub(super) fn start_get(
        &self,
        location: KeyLocation,
        view: Arc<ClusterView>,
        mut options: RequestOptions,
        deadline: Instant,
        session: Option<Box<SessionRead>>,
        responder: Responder,
    ) {
        // A get that is repeated under a newer view may have more replicas than when it began.
        if matches!(responder, Responder::Get { max_staleness: Some(_), .. }) {
            options.consistency = level_for_bound(options.consistency, &view, &location);
        }
        // Sessions do not use fallbacks, which may lack the stable versions that were pruned from the session
        // token.
        let allow_fallbacks = self.is_sloppy(options) && session.is_none();
        let plan = self.quorum_rule(&view, &location, options).and_then(|rule| {
            if session.as_ref().is_some_and(|it| it.is_local) {
                let target = self.local_target(&view, &location)?;
                let quorum = Quorum { replicas: [target.replica].into(), needed: 1 };
                return Ok((QuorumRequirement::from_iter([quorum]), [target].into()));
            }
            let requirement = view.configuration.read_requirement(location.group, &rule);
            let mut list =
                self.preference_list(&view, location.group, allow_fallbacks, &requirement, |_| true)?;
            for quorum in requirement.quorums() {
                let count = list.countable_fallbacks(quorum);
                let fallbacks =
                    list.fallbacks.iter().filter(|target| quorum.replicas.contains(&target.primary()));
                list.primaries.extend(fallbacks.take(count).copied());
            }
            Ok((requirement, list.primaries))
        });
        let (requirement, candidates) = match plan {
            Ok(plan) => plan,
            Err(error) => return responder.reject(&self.outcomes, error),
        };
        let purpose = if matches!(responder, Responder::Write(_)) {
            ReadPurpose::BeforeWrite
        } else if options.staleness || session.as_ref().is_some_and(|read| read.attempts > 0) {
            ReadPurpose::GetFromAll
        } else {
            ReadPurpose::Get
        };
        let policy = &location.bucket.read_policy;
        let distance = |node| self.peers.distance(&view, node);
        let (targets, spares) = read_policy::fan_out(policy, purpose, &requirement, candidates, distance);
        let repair = read_policy::repair(policy, purpose, self.config.repair.read_repair);
        let client_round_trip = responder.round_trip();
        let began = responder.deadline().arrived_at;
        let client = WaitingClient::new(responder, options, allow_fallbacks);
        let mut get = PendingGet::new(client, began, requirement, repair, session);
        get.purpose = purpose;
        get.client_round_trip = client_round_trip;
        get.spares = spares;
        let kind = RequestKind::Get(get);
        self.begin(CoordinatedRequest { location, view, trace: options.trace, deadline, kind }, &targets);
    }

    /// Continues a get that has reached its read quorum.
    pub(super) fn respond_to_get(&self, mut outcome: GetOutcome<Responder>) {
        if let Some(progress) = outcome.repair.take() {
            return self.repair_before_response(outcome.view.clone(), outcome, *progress);
        }
        let GetOutcome { responder, location, view, state, records, replicas, session, staleness, .. } =
            outcome;
        let found = FoundState { visible: &state, records: &records };
        if let Responder::Write(write) = responder {
            if location.bucket.kind.is_typed() {
                return self.write_after_read(*write, &records, &state);
            }
            return match self.build_get_response(&location, &view, found, session, replicas, &write.responder)
            {
                Ok(found) => self.continue_lww_list(*write, found),
                Err(error) => write.reject(&self.outcomes, error),
            };
        }
        if let Responder::Shared(gets) = responder {
            for responder in gets.responders {
                let response =
                    self.build_get_response(&location, &view, found, None, replicas.clone(), &responder);
                responder.respond_to_get(&self.outcomes, response);
            }
            return;
        }
        let response = self.build_get_response(&location, &view, found, session, replicas, &responder);
        responder
            .respond_to_get(&self.outcomes, response.map(|response| GetResponse { staleness, ..response }));
    }

    /// Blocking read repair: responds to a get once its result is stored on as many replicas as its
    /// consistency level needs under `view`.
    pub(super) fn repair_before_response(
        &self,
        view: Arc<ClusterView>,
        outcome: GetOutcome<Responder>,
        mut progress: RepairProgress,
    ) {
        let RepairProgress { options, deadline, .. } = progress;
        let location = outcome.location.clone();
        // During a move, a strict get needs the joint quorum of a write. Otherwise a later get from the new
        // replicas could miss the result.
        let is_joint = options.strict;
        without_rule!(RepairJointQuorum, let is_joint = false);
        let requirement = match self.quorum_rule(&view, &location, options) {
            Ok(rule) if is_joint => view.configuration.write_requirement(location.group, &rule),
            Ok(rule) => view.configuration.read_requirement(location.group, &rule),
            Err(error) => return outcome.responder.reject(&self.outcomes, error),
        };
        let mut targets = mem::take(&mut progress.stale);
        let mut expected = progress.up_to_date.clone();
        expected.extend(targets.iter().map(ReplicaTarget::primary));
        let is_spare = |node| !expected.contains(&node) && self.accepts_writes(node);
        let others = view.preference_list(location.group, &requirement, false, is_spare).primaries;
        let distance = |node| self.peers.distance(&view, node);
        let mut spares = SpareReplicas::new(&location.bucket.read_policy, others, distance);
        targets.extend(spares.take_needed(&requirement, expected));

        let state = outcome.records.clone();
        let is_decided = targets.is_empty() || progress.shortfall(&requirement).is_none();
        let get = BlockedGet { outcome, progress, requirement, spares, failed: Vec::new() };
        let blocked = if is_decided {
            self.execute(&mut [get.finish()].into());
            None
        } else {
            Some(Box::new(get))
        };
        if !targets.is_empty() {
            let kind = RequestKind::ReadRepair(PendingRepair { state, blocked });
            self.begin(CoordinatedRequest { location, view, trace: options.trace, deadline, kind }, &targets);
        }
    }

    /// Returns this node as the only target of a session's local read. Fails if this node is not a read
    /// replica of the key.
    fn local_target(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
    ) -> Result<ReplicaTarget, ErrorResponse> {
        let me = self.peers.me;
        let primaries = view.placement(location.group).read_replicas();
        if primaries.contains(&me) && view.is_primary(location.group, me) {
            return Ok(ReplicaTarget { replica: me, hint_for: None });
        }
        let primaries = names(view, primaries.iter().copied()).join(", ");
        Err(ErrorResponse::unavailable(
            "this node is not a primary replica of the key, so it cannot serve a local read in a session",
        )
        .with_hint(format!("connect to one of these nodes: {primaries}")))
    }

    /// Serves a get from the local replica only.
    fn get_local(&self, location: &KeyLocation, view: &ClusterView, responder: Responder) {
        let response = match self.replica.read_without_hints(&location.key) {
            Ok(state) if state.siblings().is_empty() && self.topology.has_lost_replica(location.group) => {
                Err(lost_replicas_error(&[view.name(self.peers.me)]))
            }
            Ok(state) => self.build_get_response(
                location,
                view,
                FoundState::of_replica(&state),
                None,
                [self.peers.me],
                &responder,
            ),
            Err(error) => Err(ErrorResponse::internal(error.to_string())),
        };
        responder.respond_to_get(&self.outcomes, response);
    }

    /// Seals the causal context for the client. The context is empty unless the bucket has siblings.
    pub(super) fn seal_context(&self, location: &KeyLocation, mut context: ClientContext) -> Bytes {
        if !location.bucket.kind.has_siblings() {
            return Bytes::new();
        }
        without_rule!(ContextCoversAllAttempts, context.idempotency_keys.clear());
        self.context_key.seal(context, &location.key)
    }

    /// Seals the context of a read at `now_ms`. If that time may be wrong, the context omits the siblings that seem
    /// to have expired. Otherwise the client's next put would supersede values that the client has not seen.
    fn seal_read_context(&self, location: &KeyLocation, found: FoundState<'_>, now_ms: u64) -> Bytes {
        if !location.bucket.kind.has_siblings() {
            return Bytes::new();
        }
        let expired = found.visible.expired_dots(now_ms);
        let is_certain = expired.is_empty() || self.context.cluster_time.reliable_ms().is_some();
        let unseen = if is_certain { DotSet::EMPTY } else { expired };
        self.seal_context(location, found.visible.read_context(found.records, &unseen))
    }

    /// Builds the response to a get that has read `found` from `replicas`. A session's read comes with the
    /// merged replica clock of those replicas.
    pub(super) fn build_get_response(
        &self,
        location: &KeyLocation,
        view: &ClusterView,
        found: FoundState<'_>,
        session: Option<(Box<SessionRead>, DotSet)>,
        replicas: impl IntoIterator<Item = NodeId>,
        responder: &Responder,
    ) -> Result<GetResponse, ErrorResponse> {
        let contents = responder.get_contents();
        let replicas = contents.include_metadata.then(|| names(view, replicas));
        let state = found.visible;
        self.record_cost(location, KeyUse::of(state, 1), responder.deadline());
        let respond_at = |now_ms, seen: &DotSet| GetResponse {
            context: self.seal_read_context(location, found, now_ms),
            ..Self::build_response(location, state, now_ms, seen, replicas, contents)
        };
        let now_ms = self.context.cluster_time.now_ms();
        let Some((read, mut seen)) = session else { return Ok(respond_at(now_ms, state.context())) };

        let SessionRead { mut session, waiting, .. } = *read;
        seen.union_with(&session.superseded(location.group, state, self.replica.max_timestamp()));
        let now_ms = session.record_read(location.group, state, now_ms, self.replica.max_timestamp());
        let session = self.session_tokens.seal(&mut session);
        check_token_size(session.len())?;
        let waited = waiting.map(|(since, _)| since.elapsed()).inspect(|_| self.outcomes.waited.increment());
        seen.union_with(state.context());
        Ok(GetResponse { session, waited, ..respond_at(now_ms, &seen) })
    }

    /// Builds a response without a context from `state` at the cluster time `now_ms`. If `replicas` is given, the
    /// response includes metadata: those replicas and the dots in `seen`.
    fn build_response(
        location: &KeyLocation,
        state: &KeyState,
        now_ms: u64,
        seen: &DotSet,
        replicas: Option<Vec<String>>,
        GetContents { entries, operations, .. }: &GetContents,
    ) -> GetResponse {
        let replies = replies_to(operations, location, state, now_ms, entries);
        if !replies.is_empty() && replicas.is_none() {
            return GetResponse { replies, ..GetResponse::default() };
        }
        let VisibleVersions { siblings, conflicting_deletes, tombstones, collection, ttl } =
            if location.bucket.kind.is_typed() {
                VisibleVersions::of_typed(state, now_ms, entries)
            } else {
                VisibleVersions::of(state, now_ms)
            };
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
        GetResponse {
            siblings,
            conflicting_deletes,
            metadata,
            collection,
            ttl,
            replies,
            ..GetResponse::default()
        }
    }
}

/// Returns the replies to `reads` of a key with `state`. Unless `entries` is empty, the reads examine only those members or fields.
fn replies_to(
    reads: &[TypedOp],
    KeyLocation { bucket, .. }: &KeyLocation,
    state: &KeyState,
    now_ms: u64,
    entries: &[Bytes],
) -> Vec<TypedResult> {
    if reads.is_empty() {
        return Vec::new();
    }
    let key = if bucket.kind.is_typed() {
        typed::fold_entries(state, now_ms, entries)
    } else {
        let VisibleVersions { mut siblings, ttl, .. } = VisibleVersions::of(state, now_ms);
        typed::string_key(siblings.pop().map(|it| it.value), ttl.map(|ttl| ttl.expires_at_ms), now_ms)
    };
    typed::answer(key, bucket, reads)
}

/// The versions of a key as a client sees them at one time.
#[derive(Default)]
struct VisibleVersions {
    siblings: Vec<WireSibling>,
    conflicting_deletes: Vec<(WireDot, u64)>,
    tombstones: Vec<WireDot>,
    collection: Option<TypedValue>,
    ttl: Option<Ttl>,
}

impl VisibleVersions {
    fn of(state: &KeyState, now_ms: u64) -> Self {
        let mut visible = Self::default();
        for sibling in state.distinct_siblings() {
            match sibling.content.value_at(now_ms) {
                Some(value) => visible.siblings.push(wire_sibling(sibling, value.clone())),
                None => visible.tombstones.push(wire_dot(sibling)),
            }
        }
        let deletes = state.conflicting_deletes(now_ms);
        visible.conflicting_deletes = deletes.map(|it| (wire_dot(it), it.written.millis())).collect();
        visible.ttl = state.readable_until_ms().and_then(|time_ms| Ttl::at(now_ms, time_ms));
        visible
    }

    /// A string is shown as one sibling, with the dot of the key's latest element.
    fn of_typed(state: &KeyState, now_ms: u64, entries: &[Bytes]) -> Self {
        let (value, ttl) = typed::read(&typed::fold_entries(state, now_ms, entries), entries);
        let mut visible = Self { ttl, ..Self::default() };
        match value {
            None => visible.tombstones.extend(state.siblings().iter().map(wire_dot)),
            Some(TypedValue::String(value)) => {
                let elements =
                    state.siblings().iter().filter(|sibling| sibling.content != Content::Tombstone);
                let latest = elements.max_by_key(|sibling| sibling.written);
                visible.siblings.extend(latest.map(|latest| wire_sibling(latest, value)));
            }
            collection @ Some(TypedValue::Set(_) | TypedValue::Hash(_)) => visible.collection = collection,
        }
        visible
    }
}

const fn wire_sibling(sibling: &StoredSibling, value: Bytes) -> WireSibling {
    WireSibling { dot: wire_dot(sibling), written_at_ms: sibling.written.millis(), value }
}

const fn wire_dot(sibling: &StoredSibling) -> WireDot {
    (sibling.dot.actor.0, sibling.dot.seq)
}
