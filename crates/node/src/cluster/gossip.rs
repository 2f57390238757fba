//! The driver of the SWIM membership state machine. It feeds the state machine datagrams, push/pull messages
//! and timer events, executes its outputs, and publishes its state as the cluster view and as membership
//! changes.

mod events;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::{
    ExchangeId, Incarnation, MemberIncarnation, MemberMetadata, MemberRecord, Membership, MonotonicTime,
    Partitions, PersistedMember, SwimCounters, SwimInput, SwimOutput, WireError,
};
use chinwag_protocol::HandshakeMismatch;
use chinwag_protocol::wire::{MemberChange, MemberChangeKind, MemberState};
use chinwag_storage::Store;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::Instrument;

use super::{PEER_TIMEOUT, Peers, RpcError, Topology};
use crate::config::Config;
use crate::context::{NodeContext, NodeFailure};
use crate::metadata;
use crate::transport::gossip::{GossipTransport, ReceivedDatagram};

/// The capacity of the state machine's input queue.
pub(crate) const INPUTS_MAX: usize = 256;
/// The capacity of the state machine's datagram queue. Further datagrams are dropped, as on a congested
/// network.
pub(crate) const DATAGRAMS_MAX: usize = 1024;

/// An input that another task sends to the membership state machine.
#[derive(Debug)]
pub(crate) enum GossipInput {
    /// A peer started a push/pull with this node.
    PushPullRequest { from: SocketAddr, bytes: Bytes, reply: oneshot::Sender<PushPullOutcome> },
    /// A push/pull that this node started has finished, with or without a response.
    PushPullResponse { exchange: ExchangeId, response: Option<Bytes> },
    /// A push/pull that this node started was rejected in the handshake.
    HandshakeRejected { exchange: ExchangeId, address: SocketAddr, reason: String },
    /// Announces that this node leaves or has failed. `done` is dropped once the announcement has been sent.
    Leave { failed: bool, done: oneshot::Sender<()> },
    /// Joins the cluster through these seeds.
    Join { seeds: Vec<SocketAddr> },
    /// Changes this node's advertised address.
    Advertise { address: SocketAddr },
    /// Requests the state machine's health score and counters.
    Stats { reply: oneshot::Sender<GossipStats> },
}

/// The state machine's reaction to a push/pull that a peer started.
#[derive(Debug)]
pub(crate) enum PushPullOutcome {
    Reply(Bytes),
    /// There is no response at present.
    NoReply,
    /// The request was malformed, and the sender's connection should be closed.
    Malformed,
}

/// The membership state machine's local health score and counters.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GossipStats {
    pub(crate) health: u8,
    pub(crate) counters: SwimCounters,
}

impl Peers {
    /// Sends `input` to the membership state machine, waiting while its queue is full. Returns false if the
    /// gossip task has exited.
    async fn send_gossip_input(&self, input: GossipInput) -> bool {
        let is_sent = self.gossip.send(input).await.is_ok();
        self.context.queues.gossip_inputs.record_channel(&self.gossip);
        is_sent
    }

    /// Handles a push/pull that a peer started.
    pub(crate) async fn handle_push_pull(&self, from: SocketAddr, bytes: Bytes) -> PushPullOutcome {
        let (reply, receiver) = oneshot::channel();
        if !self.send_gossip_input(GossipInput::PushPullRequest { from, bytes, reply }).await {
            return PushPullOutcome::NoReply;
        }
        match timeout(PEER_TIMEOUT, receiver).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => PushPullOutcome::NoReply,
        }
    }

    /// Returns the state machine's statistics, or `None` if it does not respond, as during shutdown.
    pub(crate) async fn gossip_stats(&self) -> Option<GossipStats> {
        let (reply, receiver) = oneshot::channel();
        if !self.send_gossip_input(GossipInput::Stats { reply }).await {
            return None;
        }
        timeout(PEER_TIMEOUT, receiver).await.ok()?.ok()
    }

    /// Joins the cluster through `seeds`.
    pub(crate) async fn join(&self, seeds: Vec<SocketAddr>) {
        self.send_gossip_input(GossipInput::Join { seeds }).await;
    }

    /// Announces a new address for this node to its peers.
    pub(crate) async fn advertise(&self, address: SocketAddr) {
        self.send_gossip_input(GossipInput::Advertise { address }).await;
    }

    /// Announces that this node leaves, or that it is down if `failed` is set. Returns once the announcement
    /// has been handed to the network. Only the first announcement counts.
    pub(crate) async fn leave(&self, failed: bool) {
        let (done, sent) = oneshot::channel();
        if self.send_gossip_input(GossipInput::Leave { failed, done }).await {
            // The sender is only ever dropped: when the announcement has been sent or the gossip task has
            // exited.
            sent.await.ok();
        }
    }
}

/// The kind of event that made the state machine produce output.
#[derive(Debug, Clone, Copy)]
enum GossipTrigger {
    /// A timer fired, so any failure that the state machine reports is this node's own verdict.
    Deadline,
    /// The state machine received an input.
    Input,
}

/// Whether the state machine could decode an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InputValidity {
    WellFormed,
    /// The input was not a valid message, and the sender's connection should be closed.
    Malformed,
}

impl InputValidity {
    fn is_malformed(self) -> bool {
        self == Self::Malformed
    }
}

fn member_incarnation(record: &MemberRecord, incarnation: Incarnation) -> MemberIncarnation {
    MemberIncarnation { name: record.name.clone(), generation: record.generation, incarnation }
}

/// The task that owns the membership state machine.
#[derive(Debug)]
pub(crate) struct GossipTask {
    config: Arc<Config>,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    /// The store in which the member list is persisted.
    store: Arc<Store>,
    membership: Membership,
    gossip: GossipTransport,
    started: Instant,
    /// The channel for the response to the push/pull that is being handled.
    pending_reply: Option<oneshot::Sender<PushPullOutcome>>,
    last_exchange_id: u64,
    peak_members: usize,
    /// The records that `persist_members` has last written.
    persisted: [Vec<u8>; 2],
    /// The address of the original, once this node has been refused as a copy.
    original: Option<SocketAddr>,
    /// The addresses at which a handshake was rejected. Each is logged only once.
    rejected_addresses: BTreeSet<SocketAddr>,
    /// The number of client requests at the last check, and the time of that check.
    client_requests: (u64, MonotonicTime),
}

impl GossipTask {
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        peers: Arc<Peers>,
        topology: Arc<Topology>,
        store: Arc<Store>,
        membership: Membership,
        gossip: GossipTransport,
    ) -> Self {
        Self {
            config,
            context,
            peers,
            topology,
            store,
            membership,
            gossip,
            started: Instant::now(),
            pending_reply: None,
            last_exchange_id: 0,
            peak_members: 0,
            persisted: Default::default(),
            original: None,
            rejected_addresses: BTreeSet::new(),
            client_requests: (0, MonotonicTime::ORIGIN),
        }
    }

    pub(crate) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<GossipInput>,
        mut received: mpsc::Receiver<ReceivedDatagram>,
    ) {
        self.record_initial_peers();
        let seeds = self.config.seeds.clone();
        if !seeds.is_empty() {
            self.feed(SwimInput::Join { seeds });
        }
        self.execute_outputs(GossipTrigger::Input);
        let stop = self.context.stop.clone();
        let live_peers = self.peers.connections.live_peers.clone();
        loop {
            self.report_client_activity();
            let deadline = self.membership.deadline().map(|it| self.instant(it));
            let due = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            let trigger = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                // Poll the timer before the queues, which a flood could keep full. The timer cannot starve
                // them, because handling a deadline advances it.
                () = due => {
                    self.membership.handle_deadline(self.now());
                    self.forget_former_members();
                    GossipTrigger::Deadline
                }
                Some(input) = inputs.recv() => {
                    self.handle_input(input);
                    GossipTrigger::Input
                }
                awaited = live_peers.take_awaited() => {
                    for address in awaited.into_iter().filter(|&it| !live_peers.contains(it)) {
                        self.feed(SwimInput::Reached { address });
                    }
                    GossipTrigger::Input
                }
                Some((from, bytes)) = received.recv() => {
                    if !self.topology.is_foreign_gossip(from)
                        && self.feed(SwimInput::Datagram { from, bytes: &bytes }).is_malformed()
                    {
                        self.gossip.close_for_protocol_error(from);
                    }
                    GossipTrigger::Input
                }
            };
            self.execute_outputs(trigger);
        }
    }

    /// Logs and persists the peers that are live from the start, as in a cluster that starts already formed.
    fn record_initial_peers(&mut self) {
        let peers =
            self.membership.members().filter(|member| member.is_live() && member.id() != self.peers.me);
        let changes: Vec<MemberChange> = peers
            .map(|peer| member_incarnation(peer.record(), peer.incarnation()))
            .filter_map(|peer| self.log_change(MemberChangeKind::Up, peer, GossipTrigger::Input))
            .collect();
        if !changes.is_empty() {
            self.persist_members();
            self.peers.changes.record(changes);
        }
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::after_origin(self.started.elapsed())
    }

    fn instant(&self, time: MonotonicTime) -> Instant {
        self.started + time.elapsed()
    }

    /// Tells the state machine if any client request has arrived since the last check.
    fn report_client_activity(&mut self) {
        let (before, at) = self.client_requests;
        let requests = self.context.foreground_load.client_requests.value();
        self.client_requests = (requests, self.now());
        if requests != before {
            self.feed(SwimInput::ClientActivity { at });
        }
    }

    fn feed(&mut self, input: SwimInput<'_>) -> InputValidity {
        let Err(error) = self.membership.handle(self.now(), input) else { return InputValidity::WellFormed };
        tracing::debug!(%error, "failed to decode a gossip message");
        match error {
            WireError::TooLong(_) | WireError::Malformed(_) | WireError::OutOfRange(_) => {
                InputValidity::Malformed
            }
            // The sender has been or will be told about the mismatch.
            WireError::Version(_) | WireError::ParameterMismatch => InputValidity::WellFormed,
        }
    }

    fn handle_input(&mut self, input: GossipInput) {
        match input {
            GossipInput::PushPullRequest { from, bytes, reply } => {
                self.last_exchange_id += 1;
                let exchange = ExchangeId(self.last_exchange_id);
                self.pending_reply = Some(reply);
                let validity = self.feed(SwimInput::Request { exchange, from, bytes: &bytes });
                // The state machine responds immediately or not at all.
                self.execute_outputs(GossipTrigger::Input);
                if let Some(reply) = self.pending_reply.take() {
                    reply
                        .send(if validity.is_malformed() {
                            PushPullOutcome::Malformed
                        } else {
                            PushPullOutcome::NoReply
                        })
                        .ok();
                }
            }
            GossipInput::PushPullResponse { exchange, response } => {
                let input = match &response {
                    Some(bytes) => SwimInput::Response { exchange, bytes },
                    None => SwimInput::Failed { exchange },
                };
                self.feed(input);
            }
            GossipInput::HandshakeRejected { exchange, address, reason } => {
                self.feed(SwimInput::Failed { exchange });
                self.handle_rejected_handshake(address, &reason);
            }
            GossipInput::Leave { failed, done } => {
                self.feed(if failed { SwimInput::Fail } else { SwimInput::Leave });
                self.execute_outputs(GossipTrigger::Input);
                let gossip = self.gossip.clone();
                let context = self.context.clone();
                let announce = async move {
                    context.run_until_cancelled(gossip.flush()).await;
                    drop(done);
                };
                self.context.tasks.spawn(announce.in_current_span());
            }
            GossipInput::Join { seeds } => {
                self.feed(SwimInput::Join { seeds });
            }
            GossipInput::Advertise { address } => self.advertise(address),
            GossipInput::Stats { reply } => {
                let stats =
                    GossipStats { health: self.membership.health(), counters: self.membership.counters() };
                // The requester may have timed out.
                reply.send(stats).ok();
            }
        }
    }

    fn advertise(&mut self, address: SocketAddr) {
        let MemberRecord { address: before, mut gossip, tokens, version, .. } =
            MemberRecord::clone(self.membership.me().record());
        if gossip.ip() == before.ip() {
            gossip.set_ip(address.ip());
        }
        match self.membership.set_metadata(self.now(), MemberMetadata { address, gossip, tokens, version }) {
            Ok(()) => self.publish(),
            Err(error) => tracing::warn!(%error, "failed to update the advertised address"),
        }
    }

    /// Tells the state machine to stop reconnecting to nodes that are down and no longer in the
    /// configuration. Such a node may be running, so a node that has just started first waits for its response.
    fn forget_former_members(&mut self) {
        let view = self.peers.view();
        for (&member, entry) in view.configuration.members() {
            if entry.has_departed() && !view.is_reachable(member) {
                self.feed(SwimInput::MemberRemoved(member));
            }
        }
    }

    /// Stops a new node that all its seeds reject, unless the correction of a clock can end the rejection.
    fn handle_rejected_handshake(&mut self, address: SocketAddr, reason: &str) {
        let mismatch = self.peers.connections.mismatch_at(address);
        let hint = mismatch.map(HandshakeMismatch::hint);
        let is_new = self.rejected_addresses.insert(address);
        let is_permanent = mismatch != Some(HandshakeMismatch::Clock);
        if is_permanent && self.membership.members().count() == 1 && self.is_rejected_by_all_seeds() {
            // This node has never met a peer, so its own settings must be wrong.
            self.context.fail(NodeFailure::Rejected {
                reason: format!("cannot join the cluster: {reason}"),
                hint: hint.map(str::to_owned),
            });
        } else if is_new {
            tracing::warn!(%reason, hint, "handshake with a peer failed");
        }
    }

    /// Returns true if the handshake was rejected at every seed other than this node's own address.
    fn is_rejected_by_all_seeds(&self) -> bool {
        self.peers
            .other_seeds()
            .iter()
            .all(|seed| seed.is_some_and(|it| self.rejected_addresses.contains(&it)))
    }

    /// Executes the state machine's outputs until none are left.
    fn execute_outputs(&mut self, trigger: GossipTrigger) {
        let mut changes = Vec::new();
        while let Some(output) = self.membership.poll() {
            match output {
                SwimOutput::Datagram { to, bytes } => self.gossip.send(to, bytes.into()),
                SwimOutput::Open { exchange, to, bytes } => self.start_push_pull(exchange, to, bytes.into()),
                SwimOutput::Reply { exchange: _, bytes } => {
                    if let Some(reply) = self.pending_reply.take() {
                        reply.send(PushPullOutcome::Reply(bytes.into())).ok();
                    }
                }
                SwimOutput::Event(event) => changes.extend(self.handle_event(event, trigger)),
            }
        }
        if !changes.is_empty() {
            self.publish();
            self.peers.changes.record(changes);
        }
    }

    /// Runs one push/pull over a data connection. The result comes back as an input.
    fn start_push_pull(&self, exchange: ExchangeId, to: SocketAddr, bytes: Bytes) {
        let peers = self.peers.clone();
        let topology = self.topology.clone();
        let call = async move {
            let push_pull = async {
                topology.check_gossip_peer(to).await?;
                peers.push_pull(to, bytes).await
            };
            let input = match timeout(PEER_TIMEOUT, push_pull).await {
                Ok(Ok(bytes)) => GossipInput::PushPullResponse { exchange, response: Some(bytes) },
                Err(_elapsed) => GossipInput::PushPullResponse { exchange, response: None },
                Ok(Err(RpcError::Rejected(reason))) => {
                    GossipInput::HandshakeRejected { exchange, address: to, reason }
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "membership exchange failed");
                    GossipInput::PushPullResponse { exchange, response: None }
                }
            };
            // The task may have ended meanwhile.
            peers.send_gossip_input(input).await;
        };
        self.context.tasks.spawn(call.in_current_span());
    }

    /// Publishes the state machine's member list as the view, and closes connections to peers that went down,
    /// left or restarted.
    fn publish(&mut self) {
        let old = self.peers.view();
        let view = self.topology.update_view(|it| it.with_membership(&self.membership));
        let mut returned = Vec::new();
        for (id, current) in &view.members {
            let Some(before) = old.members.get(id) else {
                self.peers.connections.reset_failures(current.info.address);
                returned.push(*id);
                continue;
            };
            let gone = matches!(current.info.state, MemberState::Down | MemberState::Left);
            if (gone && before.info.state != current.info.state)
                || !before.record.is_same_process(&current.record)
            {
                self.peers.connections.disconnect(before.info.address);
                self.gossip.disconnect(before.record.gossip);
            }
            if current.info.state == MemberState::Alive && before.info.state != MemberState::Alive {
                returned.push(*id);
            }
        }
        self.warn_if_too_few_partitions(view.listed().count());

        if !returned.is_empty() {
            self.peers.peer_returned.notify_one();
            self.topology.disseminate_to(returned);
            self.context.cluster_time.sync_requested.notify_one();
        }
        self.persist_members();
    }

    /// Warns, once per cluster size, if there are too few partitions to distribute evenly among the members.
    fn warn_if_too_few_partitions(&mut self, members: usize) {
        let partitions = self.config.parameters.partitions;
        if members > self.peak_members && !partitions.is_enough_for(members) {
            let advised = Partitions::recommended(members);
            tracing::warn!(members, %partitions, %advised, "the cluster has too few partitions to spread \
                data evenly over its nodes");
        }
        self.peak_members = self.peak_members.max(members);
    }

    /// Persists the member list, so that the node finds its peers after a restart without a seed. Also persists the
    /// address of the process that holds this node's name.
    fn persist_members(&mut self) {
        let me = self.membership.me();
        let peers = self.membership.members().filter(|member| member.id() != me.id());
        let known: Vec<PersistedMember> = peers.map(|member| member.to_persisted()).collect();
        let holder = self.original.unwrap_or_else(|| me.record().address);
        let records = [
            (metadata::MEMBERS, metadata::encode(&known)),
            (metadata::HOLDER_ADDRESS, metadata::encode(&holder)),
        ];
        for ((name, bytes), persisted) in records.into_iter().zip(&mut self.persisted) {
            if bytes != *persisted {
                match self.store.put_metadata(name, &bytes) {
                    Ok(_commit) => *persisted = bytes,
                    Err(error) => return tracing::warn!(%error, "failed to persist the member list"),
                }
            }
        }
    }
}
