//! The driver for CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018). It carries
//! messages between this node's proposer and the acceptors of each register, including this node's own
//! acceptor. The protocol itself is in `chinwag_consensus::register`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{
    AcceptorRequest, AcceptorSet, ListEffect, OperationDeadline, Proposer, ProposerDriver, ProposerResult,
    RegisterOperation, RegisterOutcome, RegisterState, RegisterVersion,
};
use chinwag_membership::NodeId;
use chinwag_protocol::codec;
use chinwag_storage::{AdmissionError, ReadError, RegisterKey, WriteError};
use chinwag_topology::EpochTag;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::acceptor::RegisterAcceptor;
use super::lists::ValidatedList;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::cluster::{CallKind, Peers, Topology};
use crate::context::{BACKLOG_MAX, NodeContext};
use crate::coordinator::TRANSFER_TIMEOUT_MS;
use crate::counters::Counter;
use crate::gate::Deadline;
use crate::replica::{Replica, write_rejection};

/// Marks the response tags of CASPaxos requests. A tag consists of this bit, the proposer's call number, and
/// the acceptor's index in the lowest byte.
const PAXOS_TAG_BIT: u64 = 1 << 63;
/// The time for which a transfer repeats failed rounds.
const TRANSFER_RETRY_TIME: Duration = Duration::from_secs(10);
/// The most bytes of requests that wait for the disk of the local acceptor.
const PARKED_BYTES_MAX: usize = 8 << 20;

/// Returns true if `tag` belongs to a CASPaxos request.
pub(crate) const fn is_paxos_tag(tag: u64) -> bool {
    tag & PAXOS_TAG_BIT != 0
}

/// The parts of a client's change that the proposer needs in each round.
#[derive(Default)]
pub(super) struct ChangeDetails {
    /// Present if the operation is a list.
    pub(super) list: Option<Box<ValidatedList>>,
    /// The ordering time after which no round may apply the change.
    pub(super) deadline_ms: Option<u64>,
}

/// The callback that receives an operation's result.
struct Completion {
    on_done: Box<dyn FnOnce(ProposerResult) + Send>,
    details: ChangeDetails,
}

impl fmt::Debug for Completion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Completion")
    }
}

/// This node's CASPaxos proposer, and the entry point of its acceptor.
#[derive(Debug)]
pub(crate) struct PaxosDriver {
    /// The number of times that the proposer has sent a request to a register's acceptors.
    pub(crate) rounds: Counter,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    replica: Arc<Replica>,
    acceptor: Arc<RegisterAcceptor>,
    /// `None` once the node has stopped.
    proposer: Mutex<Option<Proposer<RegisterKey, Completion>>>,
    /// The instant that is time zero for the proposer.
    origin: Instant,
    /// Notified when the proposer's next deadline changes.
    deadline_changed: Notify,
    /// Limits the requests that wait for the local acceptor, which can outlive their operations.
    parked_bytes: Arc<Semaphore>,
}

/// The context of one proposer step, under one view. It collects the proposer's actions, which are executed
/// after the proposer's lock is released.
struct ProposerContext<'a> {
    context: &'a NodeContext,
    view: Arc<ClusterView>,
    now: Duration,
    requests: Vec<(RegisterKey, u64, AcceptorRequest, Option<Duration>)>,
    completions: Vec<(Completion, ProposerResult)>,
}

impl ProposerDriver<RegisterKey, Completion> for ProposerContext<'_> {
    fn now(&self) -> Duration {
        self.now
    }

    fn wall_time_ms(&self) -> Option<u64> {
        self.context.cluster_time.reliable_ms()
    }

    fn jitter(&mut self, longest: Duration) -> Duration {
        self.context.with_rng(|rng| longest.mul_f64(rng.random()))
    }

    fn acceptors(&self, key: &RegisterKey) -> AcceptorSet {
        let placement = self.view.placement(key.group());
        let count =
            placement.read_replicas().len().try_into().expect("a replica group has at most `N_MAX` replicas");
        AcceptorSet { epoch: placement.epoch(), count }
    }

    fn version_floor(&self, key: &RegisterKey) -> RegisterVersion {
        let bucket = self.view.buckets().ok().and_then(|buckets| buckets.by_id(key.bucket()));
        bucket.map_or(0, |bucket| bucket.lifecycle.version_floor)
    }

    fn evaluate(&self, completion: &Completion, state: &RegisterState) -> ListEffect {
        completion.details.list.as_ref().map(|list| list.evaluate(state)).unwrap_or_default()
    }

    fn is_late(&self, completion: &Completion) -> bool {
        self.context.cluster_time.check_deadline(completion.details.deadline_ms).is_err()
    }

    fn broadcast(
        &mut self,
        key: &RegisterKey,
        call: u64,
        request: AcceptorRequest,
        deadline: Option<Duration>,
    ) {
        self.requests.push((key.clone(), call, request, deadline));
    }

    fn complete(&mut self, completion: Completion, result: ProposerResult) {
        self.completions.push((completion, result));
    }
}

impl PaxosDriver {
    /// Creates the driver. `memory` is the number of bytes available for caching prepared ballots.
    pub(super) fn new(
        context: Arc<NodeContext>,
        peers: Arc<Peers>,
        topology: Arc<Topology>,
        replica: Arc<Replica>,
        acceptor: Arc<RegisterAcceptor>,
        memory: u64,
    ) -> Self {
        let proposer = Proposer::new(peers.me.0, replica.boot_id(), memory.try_into().unwrap_or(usize::MAX));
        Self {
            rounds: Counter::default(),
            context,
            peers,
            topology,
            replica,
            acceptor,
            proposer: Mutex::new(Some(proposer)),
            origin: Instant::now(),
            deadline_changed: Notify::new(),
            parked_bytes: Arc::new(Semaphore::new(PARKED_BYTES_MAX)),
        }
    }

    /// Drives the proposer's timers until the node stops. Then drops all operations.
    pub(crate) async fn run(self: Arc<Self>) {
        let expiring = async {
            loop {
                let Some(deadline) = self.proposer.lock().as_ref().and_then(Proposer::deadline) else {
                    self.deadline_changed.notified().await;
                    continue;
                };
                if timeout_at(self.origin + deadline, self.deadline_changed.notified()).await.is_err() {
                    self.run_step(|proposer, step| proposer.expire(step));
                }
            }
        };
        self.context.run_until_cancelled(expiring).await;
        drop(self.proposer.lock().take());
    }

    /// Starts an operation. `on_done` is called by `deadline`, unless the node stops first.
    pub(super) fn propose(
        self: &Arc<Self>,
        key: RegisterKey,
        operation: RegisterOperation,
        details: ChangeDetails,
        deadline: Instant,
        on_done: impl FnOnce(ProposerResult) + Send + 'static,
    ) {
        let deadline = OperationDeadline::Request(deadline - self.origin);
        let completion = Completion { on_done: Box::new(on_done), details };
        self.run_step(|proposer, step| proposer.submit(key, operation, deadline, completion, step));
    }

    /// Runs an operation for as long as its messages make progress. Returns its outcome if a majority has accepted it.
    pub(super) async fn transfer(
        self: &Arc<Self>,
        key: RegisterKey,
        operation: RegisterOperation,
    ) -> Option<RegisterOutcome> {
        let (sender, receiver) = oneshot::channel();
        let deadline = OperationDeadline::Transfer(self.origin.elapsed() + TRANSFER_RETRY_TIME);
        let completion = Completion {
            on_done: Box::new(|result| drop(sender.send(result))),
            details: ChangeDetails::default(),
        };
        self.run_step(|proposer, step| proposer.submit(key, operation, deadline, completion, step));
        match receiver.await.ok()? {
            ProposerResult::Decided(outcome, _) => Some(outcome),
            ProposerResult::NotApplied | ProposerResult::Unknown => None,
        }
    }

    /// Handles an acceptor's response. `None` means that the request failed.
    pub(crate) fn handle_response(self: &Arc<Self>, tag: u64, response: Option<PeerResponse>) {
        let call = (tag & !PAXOS_TAG_BIT) >> u8::BITS;
        let [from, ..] = tag.to_le_bytes();
        let vote = match response {
            // Check the index, because another acceptor may have taken over the address.
            Some(PeerResponse::Register { acceptor, response: vote }) if acceptor == from => Some(vote),
            Some(PeerResponse::EpochMismatch) => {
                self.catch_up(call, from);
                None
            }
            Some(PeerResponse::NoSpace(reason)) => {
                if let Some(peer) = self.node_of(call, from).filter(|&node| node != self.peers.me) {
                    self.peers.record_full_peer(peer, &reason);
                }
                None
            }
            Some(_) | None => None,
        };
        self.run_step(|proposer, step| proposer.handle_response(call, from, vote, step));
    }

    /// Syncs configurations with an acceptor that reported an epoch mismatch, for the benefit of later
    /// rounds.
    fn catch_up(&self, call: u64, acceptor: u8) {
        if let Some(node) = self.node_of(call, acceptor) {
            let topology = self.topology.clone();
            self.context.tasks.spawn(async move {
                topology.catch_up(node).await;
            });
        }
    }

    /// Returns the node that has the index `acceptor` in `call`, unless that call has ended.
    fn node_of(&self, call: u64, acceptor: u8) -> Option<NodeId> {
        let group = self.proposer.lock().as_ref()?.key_of(call)?.group();
        self.peers.view().placement(group).read_replicas().get(usize::from(acceptor)).copied()
    }

    fn run_step(
        self: &Arc<Self>,
        apply: impl FnOnce(&mut Proposer<RegisterKey, Completion>, &mut ProposerContext<'_>),
    ) {
        let mut locked = self.proposer.lock();
        let Some(proposer) = locked.as_mut() else { return };
        let view = self.peers.view();
        let now = self.origin.elapsed();
        let deadline = proposer.deadline();
        let mut step = ProposerContext {
            context: &self.context,
            view,
            now,
            requests: Vec::new(),
            completions: Vec::new(),
        };
        apply(proposer, &mut step);
        if proposer.deadline() != deadline {
            self.deadline_changed.notify_one();
        }
        drop(locked);
        step.completions.into_iter().for_each(|(completion, result)| (completion.on_done)(result));
        for (key, call, request, deadline) in step.requests {
            self.broadcast(&step.view, &key, call, &request, deadline);
        }
    }

    fn broadcast(
        self: &Arc<Self>,
        view: &ClusterView,
        key: &RegisterKey,
        call: u64,
        request: &AcceptorRequest,
        deadline: Option<Duration>,
    ) {
        self.rounds.increment();
        let (kind, deadline) = match deadline {
            Some(deadline) => (CallKind::Request, self.origin + deadline),
            None => (CallKind::Transfer, Deadline::after_ms(TRANSFER_TIMEOUT_MS).end()),
        };
        let epoch_tag = view.epoch_tag(key.group());
        let encoded =
            codec::encode(&PeerRequest::Register { key: key.clone(), epoch_tag, request: request.clone() });
        for (tag, &acceptor) in
            (PAXOS_TAG_BIT | call << u8::BITS..).zip(view.placement(key.group()).read_replicas().iter())
        {
            if acceptor == self.peers.me {
                self.vote_locally(key.clone(), epoch_tag, request.clone(), tag, encoded.len());
            } else if let Some(address) = self.peers.voting_address(view, acceptor) {
                self.peers.send_request(address, kind, tag, deadline, &encoded);
            } else {
                self.handle_response(tag, None);
            }
        }
    }

    /// Passes a request of `length` bytes to this node's acceptor. If that acceptor waits for its disk, the others can
    /// decide without it.
    fn vote_locally(
        self: &Arc<Self>,
        key: RegisterKey,
        epoch_tag: EpochTag,
        request: AcceptorRequest,
        tag: u64,
        length: usize,
    ) {
        let parked = self.acceptor.park(&key);
        let vote = move |driver: &Arc<Self>| {
            let this = driver.clone();
            driver.handle_request(&key, epoch_tag, request, move |response| {
                this.handle_response(tag, Some(response))
            });
        };
        let Some(parked) = parked else { return vote(self) };
        let has_time =
            self.context.prefetcher.request_backlog().is_some_and(|backlog| backlog <= BACKLOG_MAX);
        let memory = self.parked_bytes.clone().try_acquire_many_owned(length.try_into().unwrap_or(u32::MAX));
        let Some(memory) = memory.ok().filter(|_| has_time) else { return self.handle_response(tag, None) };
        let this = self.clone();
        self.context.tasks.spawn(async move {
            match this.context.run_until_cancelled(timeout(BACKLOG_MAX, parked.wait())).await {
                Some(Ok(())) => vote(&this),
                Some(Err(_)) | None => this.handle_response(tag, None),
            }
            drop(memory);
        });
    }

    /// Handles a proposer's request as an acceptor. `on_response` is called once the response may be sent.
    pub(crate) fn handle_request(
        &self,
        key: &RegisterKey,
        epoch_tag: EpochTag,
        request: AcceptorRequest,
        on_response: impl FnOnce(PeerResponse) + Send + 'static,
    ) {
        // The votes of a deleted bucket are being removed, so a vote could break an earlier promise.
        if self.peers.view().is_deleted_bucket(key.bucket()) {
            return on_response(PeerResponse::EpochMismatch);
        }
        let vote = || self.acceptor.handle_request(key, request, self.context.cluster_time.now_ms());
        match self.topology.as_acceptor(key.group(), epoch_tag, vote) {
            Ok((acceptor, Ok((response, commit)))) => self.replica.on_vote_durable(commit, move |durable| {
                on_response(match durable {
                    Ok(()) => PeerResponse::Register { acceptor, response },
                    Err(error) => PeerResponse::Failed(error.to_string()),
                });
            }),
            Ok((_, Err(WriteError::Rejected(error @ AdmissionError::NoSpace { .. })))) => {
                on_response(PeerResponse::NoSpace(write_rejection(&error)));
            }
            Ok((_, Err(error))) => {
                if matches!(error, WriteError::Read(ReadError::Corrupt { .. })) {
                    self.topology.notify_possible_corruption();
                }
                on_response(PeerResponse::Failed(error.to_string()));
            }
            Err(rejection) => on_response(rejection.into()),
        }
    }
}
