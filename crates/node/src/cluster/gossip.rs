//! The shell around the membership machine: gives it datagrams, exchanges and deadlines, carries out what it asks for,
//! publishes what it believes as the member's view and what happens to it as changes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::{
    Counters, Event, ExchangeId, Incarnation, Input, Life, MemberRecord, Membership, Meta, NodeId, Output,
    Partitions, Remembered, Time, WireError,
};
use chinwag_protocol::wire::{ChangeKind, MemberChange, MemberState};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::Instrument;

use super::{AskError, Cluster, MEMBER_TIMEOUT};
use crate::ambient::Failure;
use crate::notes;
use crate::transport::gossip::{Gossip, Received};

/// Most inputs that wait for the machine.
pub(crate) const INPUTS_MAX: usize = 256;
/// Most datagrams that wait for the machine; more are dropped, as the network would.
pub(crate) const DATAGRAMS_MAX: usize = 1024;

/// Who is suspected so often has more than bad luck.
const ACCUSATIONS_MANY: u64 = 4;

/// What other tasks hand to the machine.
#[derive(Debug)]
pub(crate) enum GossipInput {
    /// A member opened an exchange with us.
    Asked { bytes: Bytes, reply: oneshot::Sender<Answer> },
    /// An exchange that the machine opened has its answer, or none.
    Answered { exchange: ExchangeId, answer: Option<Bytes> },
    /// An exchange that the machine opened was refused in the handshake.
    Strange { exchange: ExchangeId, address: SocketAddr, reason: String },
    /// Say goodbye, or that this member has failed; `done` is dropped once it is on its way.
    Leave { failed: bool, done: oneshot::Sender<()> },
    /// There are others to be met here.
    Join { seeds: Vec<SocketAddr> },
    /// This member is to be reached here.
    Advertise { address: SocketAddr },
    /// How is it going?
    Report { reply: oneshot::Sender<Report> },
}

/// What the machine has to say to an exchange that another member opened.
#[derive(Debug)]
pub(crate) enum Answer {
    Reply(Bytes),
    /// Nothing, for now.
    Silence,
    /// The request was none: its sender loses the connection.
    Garbage,
}

/// What only the machine knows of itself.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Report {
    pub(crate) health: u8,
    pub(crate) counters: Counters,
}

impl Cluster {
    /// Hands something to the membership machine, waiting while its queue is full; false if the machine has ended.
    async fn tell_gossip(&self, input: GossipInput) -> bool {
        let told = self.gossip.send(input).await.is_ok();
        self.ambient.queues.gossip_inputs.note_channel(&self.gossip);
        told
    }

    /// The machine's answer to an exchange that another member opened.
    pub(crate) async fn answer_gossip(&self, bytes: Bytes) -> Answer {
        let (reply, answered) = oneshot::channel();
        if !self.tell_gossip(GossipInput::Asked { bytes, reply }).await {
            return Answer::Silence;
        }
        match timeout(MEMBER_TIMEOUT, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Answer::Silence,
        }
    }

    /// What the machine says of itself; `None` if it does not answer, as when the member stops.
    pub(crate) async fn report(&self) -> Option<Report> {
        let (reply, reported) = oneshot::channel();
        if !self.tell_gossip(GossipInput::Report { reply }).await {
            return None;
        }
        timeout(MEMBER_TIMEOUT, reported).await.ok()?.ok()
    }

    /// Takes the addresses at which others are to be met.
    pub(crate) async fn join(&self, seeds: Vec<Option<SocketAddr>>) {
        self.seeds.lock().clone_from(&seeds);
        self.chain.wake();
        self.tell_gossip(GossipInput::Join { seeds: seeds.into_iter().flatten().collect() }).await;
    }

    /// Tells the others where this member is from now on.
    pub(crate) async fn advertise(&self, address: SocketAddr) {
        self.tell_gossip(GossipInput::Advertise { address }).await;
    }

    /// Tells the others that this member goes, or that it has failed and is down; returns when that was handed to the
    /// network. What is said first counts.
    pub(crate) async fn leave(&self, failed: bool) {
        let (done, said) = oneshot::channel();
        if self.tell_gossip(GossipInput::Leave { failed, done }).await {
            // An error only means that the task ended: then there is nobody to say it.
            said.await.ok();
        }
    }
}

/// Why the machine had something to do.
#[derive(Debug, Clone, Copy)]
enum Occasion {
    /// Its own time had come: what it finds is its own finding.
    Deadline,
    /// It was told something.
    Heard,
}

/// What became of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fed {
    Understood,
    /// It was no message: whoever sent it loses the connection.
    Garbage,
}

impl Fed {
    fn is_garbage(self) -> bool {
        self == Self::Garbage
    }
}

fn life(record: &MemberRecord, incarnation: Incarnation) -> Life {
    Life { name: record.name.clone(), generation: record.generation, incarnation }
}

/// The one task that owns the machine.
#[derive(Debug)]
pub(crate) struct GossipTask {
    cluster: Arc<Cluster>,
    machine: Membership,
    gossip: Gossip,
    started: Instant,
    /// Where the answer to the exchange being taken in goes.
    asked: Option<oneshot::Sender<Answer>>,
    last_asked: u64,
    most_members: usize,
    /// The members as they were last noted.
    noted: Vec<u8>,
    /// Where strangers were met, so that each is spoken of once.
    strangers: BTreeSet<SocketAddr>,
    /// How many requests clients had sent when that was last looked at, and when it was.
    client_requests: (u64, Time),
}

impl GossipTask {
    pub(crate) fn new(cluster: Arc<Cluster>, machine: Membership, gossip: Gossip) -> Self {
        Self {
            cluster,
            machine,
            gossip,
            started: Instant::now(),
            asked: None,
            last_asked: 0,
            most_members: 0,
            noted: Vec::new(),
            strangers: BTreeSet::new(),
            client_requests: (0, Time::ORIGIN),
        }
    }

    pub(crate) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<GossipInput>,
        mut received: mpsc::Receiver<Received>,
    ) {
        let seeds = self.cluster.config.seeds.clone();
        if !seeds.is_empty() {
            self.feed(Input::Join { seeds });
        }
        self.carry_out(Occasion::Heard);
        let stop = self.cluster.ambient.stop.clone();
        loop {
            self.notice_clients();
            let deadline = self.machine.deadline().map(|it| self.instant(it));
            let due = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            let occasion = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                // Before the queues, which a flood could keep full; a deadline that was handled has moved on.
                () = due => {
                    self.machine.handle_deadline(self.now());
                    self.dismiss_the_gone();
                    Occasion::Deadline
                }
                Some(input) = inputs.recv() => {
                    self.take(input);
                    Occasion::Heard
                }
                Some((from, bytes)) = received.recv() => {
                    if self.feed(Input::Datagram { from, bytes: &bytes }).is_garbage() {
                        self.gossip.refuse(from);
                    }
                    Occasion::Heard
                }
            };
            self.carry_out(occasion);
        }
    }

    fn now(&self) -> Time {
        Time::after_origin(self.started.elapsed())
    }

    fn instant(&self, time: Time) -> Instant {
        self.started + time.elapsed()
    }

    /// Tells the machine if clients have reached this member since they were last looked for.
    fn notice_clients(&mut self) {
        let (before, at) = self.client_requests;
        let requests = self.cluster.ambient.demand.clients.value();
        self.client_requests = (requests, self.now());
        if requests != before {
            self.feed(Input::Reached { at });
        }
    }

    fn feed(&mut self, input: Input<'_>) -> Fed {
        let Err(error) = self.machine.handle(self.now(), input) else { return Fed::Understood };
        tracing::debug!(%error, "not understood");
        match error {
            WireError::TooLong(_) | WireError::Malformed(_) | WireError::Absurd(_) => Fed::Garbage,
            // They are told why, or will be.
            WireError::Version(_) | WireError::Foreign => Fed::Understood,
        }
    }

    fn take(&mut self, input: GossipInput) {
        match input {
            GossipInput::Asked { bytes, reply } => {
                self.last_asked += 1;
                let exchange = ExchangeId(self.last_asked);
                self.asked = Some(reply);
                let fed = self.feed(Input::Request { exchange, bytes: &bytes });
                // An answer comes at once or not at all.
                self.carry_out(Occasion::Heard);
                if let Some(reply) = self.asked.take() {
                    reply.send(if fed.is_garbage() { Answer::Garbage } else { Answer::Silence }).ok();
                }
            }
            GossipInput::Answered { exchange, answer } => {
                let input = match &answer {
                    Some(bytes) => Input::Response { exchange, bytes },
                    None => Input::Failed { exchange },
                };
                self.feed(input);
            }
            GossipInput::Strange { exchange, address, reason } => {
                self.feed(Input::Failed { exchange });
                let is_new = self.strangers.insert(address);
                if self.machine.members().count() == 1 && self.is_refused_by_all() {
                    // It has never met anybody: the mistake is its own.
                    self.cluster.ambient.fail(Failure::Refused(format!("cannot join: {reason}")));
                } else if is_new {
                    tracing::warn!(%reason, "no handshake with a known address");
                }
            }
            GossipInput::Leave { failed, done } => {
                self.feed(if failed { Input::Fail } else { Input::Leave });
                self.carry_out(Occasion::Heard);
                let (gossip, ambient) = (self.gossip.clone(), self.cluster.ambient.clone());
                let saying = async move {
                    ambient.unless_stopped(gossip.flush()).await;
                    drop(done);
                };
                self.cluster.ambient.tasks.spawn(saying.in_current_span());
            }
            GossipInput::Join { seeds } => {
                self.feed(Input::Join { seeds });
            }
            GossipInput::Advertise { address } => self.advertise(address),
            GossipInput::Report { reply } => {
                let report = Report { health: self.machine.health(), counters: self.machine.counters() };
                // Who asked may have given up.
                reply.send(report).ok();
            }
        }
    }

    fn advertise(&mut self, address: SocketAddr) {
        let MemberRecord { address: before, mut gossip, tokens, version, .. } =
            MemberRecord::clone(self.machine.me().record());
        if gossip.ip() == before.ip() {
            gossip.set_ip(address.ip());
        }
        match self.machine.set_meta(self.now(), Meta { address, gossip, tokens, version }) {
            Ok(()) => self.publish(),
            Err(error) => tracing::warn!(%error, "the address stays as it was"),
        }
    }

    /// Has the machine stop looking for those that are down and no members any more.
    fn dismiss_the_gone(&mut self) {
        let view = self.cluster.view();
        for (&member, _) in view.configuration.members().iter().filter(|(_, it)| it.is_gone()) {
            self.feed(Input::Dismiss(member));
        }
    }

    /// Whether a stranger was met at every seed, but for this member's own address.
    fn is_refused_by_all(&self) -> bool {
        self.cluster.other_seeds().iter().all(|seed| seed.is_some_and(|it| self.strangers.contains(&it)))
    }

    /// Does what the machine asks for until it asks for nothing.
    fn carry_out(&mut self, occasion: Occasion) {
        let mut changes = Vec::new();
        while let Some(output) = self.machine.poll() {
            match output {
                Output::Datagram { to, bytes } => self.gossip.send(to, bytes.into()),
                Output::Open { exchange, to, bytes } => self.open(exchange, to, bytes.into()),
                Output::Reply { exchange: _, bytes } => {
                    if let Some(reply) = self.asked.take() {
                        reply.send(Answer::Reply(bytes.into())).ok();
                    }
                }
                Output::Event(event) => changes.extend(self.observe(event, occasion)),
            }
        }
        if !changes.is_empty() {
            self.publish();
            self.cluster.changes.note(changes);
        }
    }

    /// Carries one exchange over a data connection; its answer comes back as an input.
    fn open(&self, exchange: ExchangeId, to: SocketAddr, bytes: Bytes) {
        let cluster = self.cluster.clone();
        let call = async move {
            let input = match timeout(MEMBER_TIMEOUT, cluster.exchange_views(to, bytes)).await {
                Ok(Ok(bytes)) => GossipInput::Answered { exchange, answer: Some(bytes) },
                Err(_elapsed) => GossipInput::Answered { exchange, answer: None },
                Ok(Err(AskError::Refused(reason))) => GossipInput::Strange { exchange, address: to, reason },
                Ok(Err(error)) => {
                    tracing::debug!(%error, "membership exchange failed");
                    GossipInput::Answered { exchange, answer: None }
                }
            };
            // The task may have ended meanwhile.
            cluster.tell_gossip(input).await;
        };
        self.cluster.ambient.tasks.spawn(call.in_current_span());
    }

    /// Logs an event and acts on it; gives the change of the view that it is, if it is one.
    fn observe(&self, event: Event, occasion: Occasion) -> Option<MemberChange> {
        let (kind, life) = match event {
            Event::Up { record, incarnation } => (ChangeKind::Up, life(&record, incarnation)),
            Event::Suspect(life) => (ChangeKind::Suspect, life),
            Event::Refuted(life) => (ChangeKind::Refuted, life),
            Event::Down(life) => (ChangeKind::Down, life),
            Event::Left(life) => (ChangeKind::Left, life),
            Event::MetaChanged { record } => {
                let incarnation = self.machine.member(record.id()).map(|it| it.incarnation());
                (ChangeKind::MetaChanged, life(&record, incarnation.unwrap_or_default()))
            }
            Event::SelfAccused { as_state, life } => {
                tracing::debug!(%as_state, "was accused");
                let times = self.cluster.changes.count(ChangeKind::Accused) + 1;
                if times >= ACCUSATIONS_MANY && times.is_power_of_two() {
                    let MemberRecord { address, gossip, .. } = &**self.machine.me().record();
                    tracing::warn!(
                        times,
                        "others keep suspecting this member: if they cannot reach it at {address} and {gossip} (UDP), \
                         give an address that they can with --advertise"
                    );
                }
                (ChangeKind::Accused, life)
            }
            Event::Refused(refused) => {
                self.cluster.ambient.fail(Failure::Refused(refused.to_string()));
                return None;
            }
            Event::SeedUnreachable { address, attempts } => {
                // It is tried every few seconds, for ever.
                if attempts.is_power_of_two() {
                    tracing::warn!(seed = %address, attempts, "seed cannot be reached; will keep trying");
                }
                return None;
            }
        };
        self.change(kind, life, occasion)
    }

    /// One change, logged. `None` only if it is of nobody the machine knows.
    fn change(&self, kind: ChangeKind, life: Life, occasion: Occasion) -> Option<MemberChange> {
        let member = self.machine.member(life.name.id())?;
        let by = match (kind, occasion) {
            (ChangeKind::Suspect, _) => member.accuser().map(|it| self.name(it)),
            (ChangeKind::Down, Occasion::Deadline) => Some(self.cluster.config.name.to_string()),
            _ => None,
        };
        let Life { name, generation, incarnation } = life;
        let address = member.record().address;
        let by_whom = by.as_deref().map(tracing::field::display);
        tracing::info!(member = %name, %address, %generation, %incarnation, by = by_whom, "{kind}");
        Some(MemberChange {
            at_ms: self.cluster.ambient.now(),
            kind,
            name: name.to_string(),
            address,
            incarnation: incarnation.get(),
            generation: generation.get(),
            by,
        })
    }

    fn name(&self, member: NodeId) -> String {
        self.machine.member(member).map_or_else(|| member.to_string(), |it| it.name().to_string())
    }

    /// Makes the machine's beliefs the view; closes connections to members that went or came back as another process.
    fn publish(&mut self) {
        let old = self.cluster.view();
        let view = self.cluster.update_view(|it| it.believing(&self.machine));
        let mut returned = false;
        for (id, now) in &view.members {
            let Some(before) = old.members.get(id) else {
                self.cluster.links.is_there(now.info.address);
                returned = true;
                continue;
            };
            let gone = matches!(now.info.state, MemberState::Down | MemberState::Left);
            if (gone && before.info.state != now.info.state) || before.info.generation != now.info.generation
            {
                self.cluster.links.disconnect(before.info.address);
                self.gossip.disconnect(before.record.gossip);
            }
            returned |= now.info.state == MemberState::Alive && before.info.state != MemberState::Alive;
        }
        self.advise(view.listed().count());

        if returned {
            self.cluster.returned.notify_one();
            self.cluster.chain.tell_news();
            self.cluster.ambient.clocks.due.notify_one();
        }
        self.note_members();
    }

    /// Warns, once for each number of members, when there are too few partitions to share out evenly among them.
    fn advise(&mut self, members: usize) {
        let partitions = self.cluster.config.founding.partitions;
        if members > self.most_members && !partitions.suits(members) {
            let advised = Partitions::advised(members);
            tracing::warn!(members, %partitions, %advised, "too few partitions for a balanced ring");
        }
        self.most_members = self.most_members.max(members);
    }

    /// Remembers the members, so that a restart finds them without a seed.
    fn note_members(&mut self) {
        let me = self.cluster.me;
        let known: Vec<Remembered> =
            self.machine.members().filter(|it| it.id() != me).map(|it| it.remember()).collect();
        let bytes = notes::encode(&known);
        if bytes == self.noted {
            return;
        }
        if let Err(error) = self.cluster.store.put_note(notes::MEMBERS, &bytes) {
            tracing::warn!(%error, "the members could not be noted");
            return;
        }
        self.noted = bytes;
    }
}
