//! The request coordinator: runs client requests against the replicas of a key, as in DeCandia et al.,
//! "Dynamo: Amazon's Highly Available Key-value Store" (2007), sections 4.5 and 4.6.
//!
//! `pending` is the sans-IO state machine that tracks all requests in flight. This module is its driver: it
//! builds preference lists, sends requests to replicas, and executes read repair and the storing of hints.
//! `get` and `put` start requests and build the responses. `quorum` counts responses towards the read quorum
//! and the write quorum. `read_policy` decides which replicas a get contacts and repairs. `typed` adds a read
//! to the writes of typed buckets, and `combining` joins those of one key. `hot_keys` finds the most costly keys.
//! `staleness` counts stale reads. `bounded` serves gets with a maximum
//! staleness, which `safe_time` proves. `large_reads` limits the memory of the values that gets hold. `slow_disk` passes
//! puts to another primary while this node's disk is slow.
//!
//! Session guarantees are implemented in `session`, `session_wait` and `session_tokens`. Registers use
//! CASPaxos instead of quorum reads and writes: see the `registers` module.

mod bounded;
mod combining;
mod error;
mod get;
pub(crate) mod hot_keys;
pub(crate) mod import;
mod large_reads;
mod lww_list;
pub(crate) mod outcomes;
mod pending;
mod put;
mod quorum;
mod read_policy;
pub(crate) mod safe_time;
pub(crate) mod session;
pub(crate) mod session_tokens;
mod session_wait;
mod slow_disk;
mod staleness;
mod typed;

use std::cell::LazyCell;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{Name, NodeId};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::codec;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::wire::{ErrorResponse, RequestOptions};
use chinwag_storage::{ContextKey, HlcTimestamp, KeyState};
use chinwag_topology::{Quorum, QuorumRequirement, QuorumRule};
use combining::BusyKeys;
use error::ReplicaError;
use hot_keys::HotKeys;
use outcomes::{RequestOutcomes, Responder};
use parking_lot::Mutex;
use pending::{
    CoordinatedRequest, CoordinatorAction, CoordinatorActions, CoordinatorContext, PendingGet, PendingPut,
    PendingRepair, PendingRequests, ReplicaRequest, ReplicaResponse, RequestKind,
};
use safe_time::SafeTimes;
use session::ActiveSession;
use session_tokens::SessionTokens;
use slow_disk::SlowDiskRouting;
use staleness::StalenessChecks;
pub(crate) use staleness::StalenessCounts;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::levels::{check_zone_has_replicas, in_zone};
use crate::cluster::view::{ClusterView, PerReplica, PreferenceList, ReplicaTarget};
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::cluster::{CallKind, PEER_TIMEOUT, Peers, RESEND_PAUSE, ResponseHandler, RpcError, Topology};
use crate::cluster_time::DISAGREEMENT_MAX_MS;
use crate::config::Config;
use crate::context::NodeContext;
use crate::counters::Counter;
use crate::key_location::KeyLocation;
use crate::replica::{Replica, ReplicaHandler, ReplicaWriteError};
use crate::tracer::TraceEvent;

/// This node in its role as the coordinator of client requests.
#[derive(Debug)]
pub(crate) struct Coordinator {
    /// The number of key states that read repair wrote to stale replicas.
    pub(crate) read_repairs: Counter,
    pub(crate) outcomes: RequestOutcomes,
    /// The number of client requests for keys of which this node is not a primary.
    pub(crate) non_primary_requests: Counter,
    pub(crate) session_tokens: SessionTokens,
    pub(crate) safe_times: SafeTimes,
    pub(crate) hot_keys: Mutex<HotKeys>,
    busy_keys: Arc<BusyKeys>,
    routing: SlowDiskRouting,
    this: Weak<Self>,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    replica: Arc<Replica>,
    replica_handler: ReplicaHandler,
    context_key: ContextKey,
    pending: Mutex<PendingRequests<Responder>>,
    staleness_checks: StalenessChecks,
    /// Notified when a new request has the earliest deadline or speculative retry.
    deadline_changed: Notify,
    /// Limits the number of reads that wait for their session's dependencies.
    session_wait_permits: Arc<Semaphore>,
    /// One permit for each byte of the imported pages that may wait for a primary after they have reached their quorum.
    import_backlog: Semaphore,
}

impl Coordinator {
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        topology: Arc<Topology>,
        replica: Arc<Replica>,
        context_key: ContextKey,
        session_tokens: SessionTokens,
        safe_times: SafeTimes,
    ) -> Arc<Self> {
        let peers = topology.peers.clone();
        Arc::new_cyclic(|this: &Weak<Self>| Self {
            read_repairs: Counter::default(),
            outcomes: RequestOutcomes::default(),
            non_primary_requests: Counter::default(),
            session_tokens,
            safe_times,
            replica_handler: ReplicaHandler::new(peers.clone(), topology.clone(), replica.clone()),
            hot_keys: Mutex::new(HotKeys::new(Instant::now())),
            busy_keys: Arc::default(),
            routing: SlowDiskRouting::default(),
            this: this.clone(),
            pending: Mutex::new(PendingRequests::new(config.limits.memory_budget().replication)),
            import_backlog: Semaphore::new(
                usize::try_from(config.limits.memory_budget().pages).unwrap_or(Semaphore::MAX_PERMITS),
            ),
            config,
            context,
            peers,
            topology,
            replica,
            context_key,
            staleness_checks: StalenessChecks::new(),
            deadline_changed: Notify::new(),
            session_wait_permits: Arc::new(Semaphore::new(session_wait::WAITING_MAX)),
        })
    }

    /// Expires requests at their deadlines, tracks stable versions for session tokens and refreshes safe times,
    /// until the node stops. Then drops all requests.
    pub(crate) async fn run(&self) {
        let expiring = async {
            loop {
                let deadline = self.pending.lock().next_deadline();
                tokio::select! {
                    biased;
                    () = self.deadline_changed.notified() => {}
                    () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                        self.handle_event(|pending, context, actions| pending.expire(Instant::now(), context, actions));
                    }
                }
            }
        };
        let all = async {
            tokio::join!(biased; expiring, self.session_tokens.track_stability(), self.safe_times.refresh())
        };
        let never: Option<((), (), ())> = self.context.run_until_cancelled(all).await;
        debug_assert!(never.is_none());
        self.pending.lock().close();
        self.busy_keys.clear();
    }

    /// Waits until the requests that have started so far have all their responses, or have left their hints. Checks after each `pause`.
    pub(crate) async fn wait_for_started_requests(&self, pause: Duration) {
        let last_id = self.pending.lock().last_id();
        while self.pending.lock().has_request_up_to(last_id) {
            sleep(pause).await;
        }
    }

    /// Calls `inspect` with the staleness statistics of the reads that this node coordinated in the buckets
    /// that still exist.
    pub(crate) fn staleness<T>(&self, inspect: impl FnOnce(&StalenessCounts) -> T) -> T {
        let view = self.peers.view();
        let counts = &mut self.pending.lock().staleness;
        counts.remove_deleted_buckets(&view);
        inspect(counts)
    }

    /// Starts a request and sends it to `replicas`. Returns the response tag of the first target, or `None`
    /// if the node is stopping.
    fn begin(&self, request: CoordinatedRequest<Responder>, replicas: &[ReplicaTarget]) -> Option<u64> {
        let mut actions = CoordinatorActions::new();
        let mut pending = self.pending.lock();
        let earliest = pending.next_deadline();
        let tag = pending.begin(request, replicas, Instant::now, &mut actions);
        let is_earliest = pending.next_deadline() != earliest;
        drop(pending);
        if is_earliest {
            self.deadline_changed.notify_one();
        }
        self.execute(&mut actions);
        tag
    }

    /// Records a replica's response or failure.
    fn record_response(&self, tag: u64, result: Result<ReplicaResponse, ReplicaError>) {
        if let Ok(response) = &result {
            self.charge_or_postpone(tag, response);
        }
        self.handle_event(|pending, context, actions| pending.record_response(tag, result, context, actions));
    }

    /// Records the result of a write to this node's own replica.
    fn record_local_write(&self, tag: u64, result: Result<(), ReplicaWriteError>) {
        self.record_response(tag, result.map(|()| ReplicaResponse::Stored).map_err(ReplicaError::from));
    }

    fn handle_event(
        &self,
        apply: impl FnOnce(
            &mut PendingRequests<Responder>,
            &CoordinatorContext<'_>,
            &mut CoordinatorActions<Responder>,
        ),
    ) {
        let mut actions = CoordinatorActions::new();
        let context = CoordinatorContext {
            max_timestamp: &|location| self.max_timestamp(location),
            accepts_writes: &|node| self.accepts_writes(node),
            now: &Instant::now,
        };
        apply(&mut self.pending.lock(), &context, &mut actions);
        self.execute(&mut actions);
    }

    fn execute(&self, actions: &mut CoordinatorActions<Responder>) {
        for action in actions.drain(..) {
            match action {
                CoordinatorAction::Send(replica_request) => {
                    let is_own = |(_, target): &(u64, ReplicaTarget)| target.replica == self.peers.me;
                    let (own, others) = replica_request.targets.iter().copied().partition(is_own);
                    match &replica_request.state {
                        None => self.send_read(&replica_request, own, others),
                        Some(state) => self.send_write(&replica_request, state, own, others),
                    }
                }
                CoordinatorAction::ResendLater { tag, replica } => self.resend_later(tag, replica),
                CoordinatorAction::Abandon { tag, replica } => self.peers.abandon_request(replica, tag),
                CoordinatorAction::Restart(request) => self.restart(*request),
                CoordinatorAction::WaitForReplicas { id, since } => self.wait_for_replicas(id, since),
                CoordinatorAction::RetryLater(request) => self.retry_later(*request),
                CoordinatorAction::RespondToGet(outcome) => self.respond_to_get(outcome),
                CoordinatorAction::CheckStaleness { read, response: None, .. } => {
                    self.check_staleness_later(*read)
                }
                CoordinatorAction::CheckStaleness { read, response: Some(response), deadline } => {
                    self.check_staleness_and_respond(*read, response, deadline)
                }
                CoordinatorAction::RespondToPut { responder, view, version, replicas } => {
                    self.staleness_checks.record_acknowledgement(version.logged, &replicas, &responder);
                    responder.respond_to_put(
                        &self.outcomes,
                        Ok(put::build_put_response(&view, version, replicas)),
                    );
                }
                CoordinatorAction::Reject { responder, error } => responder.reject(&self.outcomes, error),
                CoordinatorAction::ReadRepair { location, view, trace, state, stale } => {
                    let deadline = Instant::now() + PEER_TIMEOUT;
                    let kind = RequestKind::ReadRepair(PendingRepair { state, blocked: None });
                    self.begin(CoordinatedRequest { location, view, trace, deadline, kind }, &stale);
                }
                CoordinatorAction::RecordDivergence { key, state } => self.record_divergence(&key, &state),
                CoordinatorAction::CountReadRepair => self.read_repairs.increment(),
                CoordinatorAction::StoreHints { location, state, missed } => {
                    self.store_hints(&location, &state, &missed)
                }
            }
        }
    }

    /// Returns the view under which a request continues after it has waited. Fails if its bucket has been deleted.
    fn newest_view(&self, location: &KeyLocation) -> Result<Arc<ClusterView>, ErrorResponse> {
        let view = self.peers.view();
        if view.is_deleted_bucket(location.key.bucket) {
            let name = &location.bucket.name;
            return Err(ErrorResponse::unavailable(format!(
                "bucket {name:?} was deleted during the request"
            )));
        }
        Ok(view)
    }

    /// Restarts a request under the newest configuration.
    fn restart(&self, CoordinatedRequest { location, deadline, kind, .. }: CoordinatedRequest<Responder>) {
        let view = match self.newest_view(&location) {
            Ok(view) => view,
            Err(error) => {
                let Some(responder) = kind.into_responder() else { return };
                return responder.reject(&self.outcomes, error);
            }
        };
        match kind {
            RequestKind::Get(PendingGet { client, session, .. }) => {
                let Some(responder) = client.responder else { return };
                self.start_get(location, view, client.options, deadline, session, responder);
            }
            RequestKind::Put(PendingPut { client, state, written, .. }) => {
                let Some(responder) = client.responder else { return };
                self.restart_put(location, state, written, client.options, deadline, responder);
            }
            RequestKind::ReadRepair(PendingRepair { blocked, .. }) => {
                let Some(blocked) = blocked else { return };
                self.repair_before_response(view, blocked.outcome, blocked.progress);
            }
        }
    }

    /// Sends a request to `replica` again after a pause, unless gossip has declared the replica down by then.
    fn resend_later(&self, tag: u64, replica: NodeId) {
        let Some(this) = self.this.upgrade() else { return };
        self.context.tasks.spawn(async move {
            let Some(()) = this.context.run_until_cancelled(sleep(RESEND_PAUSE)).await else { return };
            if this.peers.view().is_reachable(replica) {
                this.handle_event(|pending, _, actions| pending.resend(tag, actions));
            } else {
                this.record_response(tag, Err(ReplicaError::TimedOut));
            }
        });
    }

    /// Syncs configurations with a replica that reported an epoch mismatch. Meanwhile the request continues
    /// with the other replicas.
    fn catch_up(&self, tag: u64, replica: NodeId) {
        let Some(this) = self.this.upgrade() else { return };
        self.context.tasks.spawn(async move {
            let agree = this.topology.catch_up(replica).await;
            let view = this.peers.view();
            this.handle_event(|pending, context, actions| {
                pending.handle_catch_up(tag, &view, agree, context, actions)
            });
        });
    }

    /// Sends a read to the replicas. The local replica is read first, so that replicas with the same state
    /// need not send it.
    fn send_read(
        &self,
        replica_request: &ReplicaRequest,
        own: PerReplica<(u64, ReplicaTarget)>,
        others: PerReplica<(u64, ReplicaTarget)>,
    ) {
        let &ReplicaRequest { ref location, ref view, trace, read_options: options, .. } = replica_request;
        let dependencies = replica_request.dependencies.as_ref();
        let mut known_hash = None;
        for (tag, target) in own {
            self.replica.trace_message(trace, target.replica, TraceEvent::RequestSent);
            let result = match self.replica_handler.read(
                view,
                location.group,
                &location.key,
                options,
                dependencies,
                trace,
            ) {
                Ok((response, entry_hash)) => {
                    known_hash = entry_hash.filter(|_| target.hint_for.is_none());
                    to_replica_response(response).map_err(ReplicaError::from)
                }
                Err(error) => Err(error.into()),
            };
            self.replica.trace_message(trace, target.replica, TraceEvent::ResponseReceived);
            self.record_response(tag, result);
        }
        if !others.is_empty() {
            let key = location.key.clone();
            let epoch_tag = view.epoch_tag(location.group);
            let dependencies = dependencies.cloned();
            let request = codec::encode(&PeerRequest::Read {
                key,
                epoch_tag,
                options,
                known_hash,
                trace,
                dependencies,
            });
            others
                .into_iter()
                .for_each(|tagged_target| self.send_to_replica(replica_request, tagged_target, &request));
        }
    }

    /// Sends a key's state to the replicas.
    fn send_write(
        &self,
        replica_request: &ReplicaRequest,
        state: &Arc<KeyState>,
        own: PerReplica<(u64, ReplicaTarget)>,
        others: PerReplica<(u64, ReplicaTarget)>,
    ) {
        let &ReplicaRequest { ref location, trace, .. } = replica_request;
        let key = &location.key;
        let epoch_tag = replica_request.view.epoch_tag(location.group);
        let full_write = |hint_for| PeerRequest::Write {
            key: key.clone(),
            epoch_tag,
            state: state.clone(),
            hint_for,
            trace,
        };
        // All primaries receive the same bytes, so encode them once.
        let to_primaries = LazyCell::new(|| {
            let delta_write = replica_request.new_dot.and_then(|dot| {
                let delta = Box::new(state.delta(dot)?);
                Some(PeerRequest::WriteDelta { key: key.clone(), epoch_tag, delta, trace })
            });
            codec::encode(&delta_write.unwrap_or_else(|| full_write(None)))
        });
        self.time_replica_writes(others.iter().map(|&(tag, target)| (tag, target.replica)));
        for &tagged_target @ (_, ReplicaTarget { hint_for, .. }) in &others {
            match hint_for {
                None => self.send_to_replica(replica_request, tagged_target, &to_primaries),
                Some(_) => self.send_to_replica(
                    replica_request,
                    tagged_target,
                    &codec::encode(&full_write(hint_for)),
                ),
            }
        }
        for (tag, target) in own {
            let this = self.this.clone();
            self.replica.write_with_callback(&location.key, state, target.hint_for, trace, move |stored| {
                if let Some(this) = this.upgrade() {
                    this.record_local_write(tag, stored);
                }
            });
        }
    }

    fn send_to_replica(
        &self,
        replica_request: &ReplicaRequest,
        (tag, target): (u64, ReplicaTarget),
        request: &Bytes,
    ) {
        self.replica.trace_message(replica_request.message_trace, target.replica, TraceEvent::RequestSent);
        match replica_request.view.address(target.replica) {
            Some(address) => {
                self.peers.send_request(address, CallKind::Request, tag, replica_request.deadline, request)
            }
            None => self.record_response(tag, Err(ReplicaError::UnknownAddress(target.replica))),
        }
    }

    /// Hinted handoff: stores a local hint for each primary that missed the write.
    fn store_hints(&self, location: &KeyLocation, state: &Arc<KeyState>, missed: &[NodeId]) {
        // A stopping node fails its own requests, which does not mean that the replicas missed anything.
        if !self.config.repair.hinted_handoff || self.context.stop.is_cancelled() {
            return;
        }
        let is_in_window = |primary: &&NodeId| {
            self.config
                .repair
                .hint_window
                .is_none_or(|window| self.peers.view().downtime(**primary) <= Some(window))
        };
        for &primary in missed.iter().filter(is_in_window) {
            self.replica.write_with_callback(&location.key, state, Some(primary), None, |stored| {
                if let Err(reason) = stored {
                    tracing::debug!(%reason, "failed to store a hint; anti-entropy will repair the replica");
                }
            });
        }
    }

    /// Builds the preference list for a request that has `requirement`, from the nodes that `is_eligible`
    /// accepts. With a sloppy quorum, a node to which connections have been failing counts as unreachable
    /// whatever gossip says, as long as the quorums can be met without it. Fails if too few replicas are
    /// reachable.
    fn preference_list(
        &self,
        view: &ClusterView,
        group: ReplicaGroup,
        sloppy: bool,
        requirement: &QuorumRequirement,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Result<PreferenceList, ErrorResponse> {
        let shortfall = |list: &PreferenceList| requirement.shortfall(|_, quorum| list.countable(quorum));
        let connectable = || {
            view.preference_list(group, requirement, sloppy, |node| {
                is_eligible(node) && !self.peers.is_connection_failing(view, node)
            })
        };
        let connectable = sloppy.then(connectable).filter(|connectable| shortfall(connectable).is_none());
        let preference_list =
            connectable.unwrap_or_else(|| view.preference_list(group, requirement, sloppy, &is_eligible));
        let is_short = |quorum: &&Quorum| preference_list.countable(quorum) < quorum.needed;
        if let Some(quorum) = requirement.quorums().iter().find(is_short) {
            check_zone_has_replicas(requirement, self.zone(view))?;
            let mut what = if sloppy { "replicas" } else { "primaries" }.to_owned();
            if let Some(&replica) = quorum.replicas.first().filter(|_| requirement.is_per_zone()) {
                what = format!("{what} {}", in_zone(view.configuration.zone_of(replica)));
            }
            let reachable = preference_list.countable(quorum);
            return Err(quorum_unavailable(reachable, quorum.needed, &what, view.members.len()));
        }
        Ok(preference_list)
    }

    /// Returns the highest timestamp that a correct clock can have issued, if the key's bucket uses timestamps.
    fn max_timestamp(&self, location: &KeyLocation) -> Option<HlcTimestamp> {
        location.bucket.kind.uses_timestamps().then(|| self.replica.max_timestamp())?
    }

    /// Returns this node's zone, to which the local consistency levels refer.
    pub(crate) fn zone<'a>(&'a self, view: &'a ClusterView) -> Option<&'a Name> {
        view.own_zone(self.peers.me, &self.config)
    }

    fn open_session(&self, token: Option<&WireSessionToken>) -> Result<Option<ActiveSession>, ErrorResponse> {
        let Some(token) = token else { return Ok(None) };
        let mut session = self.session_tokens.open(token)?;
        if let Some(now_ms) = self.context.cluster_time.agreed_ms() {
            session.state.limit_read_time(now_ms.saturating_add(DISAGREEMENT_MAX_MS));
        }
        Ok(Some(session))
    }

    fn quorum_rule(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        options: RequestOptions,
    ) -> Result<QuorumRule, ErrorResponse> {
        view.quorum_rule(options.consistency, &location.bucket, self.zone(view))
    }

    /// Returns true if the request may use a sloppy quorum. Fallbacks store hints, so this requires hinted
    /// handoff without a window.
    fn is_sloppy(&self, options: RequestOptions) -> bool {
        !options.strict && self.config.repair.hinted_handoff && self.config.repair.hint_window.is_none()
    }
}

impl ResponseHandler for Coordinator {
    fn handle_response(&self, tag: u64, response: Result<PeerResponse, RpcError>) {
        let Some((target, trace)) = self.pending.lock().awaited_target(tag) else { return };
        if matches!(response, Ok(PeerResponse::Stored)) {
            self.routing.record_stored(target.replica, tag);
        }
        let result = match response {
            Ok(PeerResponse::EpochMismatch) => return self.catch_up(tag, target.replica),
            Ok(PeerResponse::NeedFullState) => {
                return self.handle_event(|pending, _, actions| pending.resend(tag, actions));
            }
            response => response.and_then(to_replica_response),
        };
        match &result {
            Ok(_) => self.replica.trace_message(trace, target.replica, TraceEvent::ResponseReceived),
            Err(RpcError::NoSpace(reason)) => self.peers.record_full_peer(target.replica, reason),
            Err(_) => {}
        }
        self.record_response(tag, result.map_err(ReplicaError::from));
    }
}

/// Converts a peer's response to an input of the state machine.
fn to_replica_response(response: PeerResponse) -> Result<ReplicaResponse, RpcError> {
    match response {
        PeerResponse::State(state) => Ok(ReplicaResponse::State(state)),
        PeerResponse::Same => Ok(ReplicaResponse::SameState),
        PeerResponse::Incomplete(state) => Ok(ReplicaResponse::IncompleteState(state)),
        PeerResponse::LostReplica(state) => Ok(ReplicaResponse::LostState(state)),
        PeerResponse::StateWithClock(state, clock) => Ok(ReplicaResponse::StateWithClock(state, clock)),
        PeerResponse::Stored => Ok(ReplicaResponse::Stored),
        other => Err(RpcError::from_response(other)),
    }
}

/// Builds the error for a request that was not sent because too few replicas are reachable. `members` is the
/// cluster size.
fn quorum_unavailable(reachable: usize, needed: usize, what: &str, members: usize) -> ErrorResponse {
    let fewer = if reachable > 0 { "; a get or put can also use a lower consistency level" } else { "" };
    let advice = match members {
        1 => "this node has no peers; start more nodes with `--seed-node ADDRESS`",
        _ => "check which nodes are down with `chinwag cluster members`",
    };
    ErrorResponse::unavailable(format!(
        "quorum unavailable: {needed} of the key's {what} required, {reachable} reachable"
    ))
    .with_hint(format!("{advice}{fewer}"))
}

/// Returns the names of `nodes`.
pub(crate) fn names(view: &ClusterView, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    nodes.into_iter().map(|it| view.name(it)).collect()
}

/// The timeout of a transfer: the longest possible one, because a transfer fails when it makes no progress.
pub(crate) const TRANSFER_TIMEOUT_MS: u32 = u32::MAX;
