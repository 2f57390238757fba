//! Carries asks and answers between this member's proposer and the acceptors of registers, its own among them. The rules are
//! `chinwag_consensus::register`'s.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{Acceptors, Ask, Ended, Operation, Proposer, Surroundings};
use chinwag_membership::chain::Fence;
use chinwag_protocol::codec;
use chinwag_storage::{ReadError, RegisterKey, WriteError};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::ambient::Ambient;
use crate::cluster::view::View;
use crate::cluster::wire::{MemberRequest, MemberResponse};
use crate::cluster::{Cluster, MEMBER_TIMEOUT};
use crate::count::Counter;
use crate::replica::Replica;

/// A tag is this bit, the proposer's call, and in its last byte the acceptor's number.
const TAG: u64 = 1 << 63;

/// Whether a tag is of a request that was made here.
pub(super) const fn has_given(tag: u64) -> bool {
    tag & TAG != 0
}

/// Who is told how an operation ended.
struct Then(Box<dyn FnOnce(Ended) + Send>);

impl fmt::Debug for Then {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Then")
    }
}

/// This member as proposer and acceptor.
#[derive(Debug)]
pub(crate) struct Voting {
    /// How often it has asked the acceptors of a register.
    pub(crate) rounds: Counter,
    pub(super) ambient: Arc<Ambient>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) replica: Arc<Replica>,
    /// `None` once the member stops.
    proposer: Mutex<Option<Proposer<RegisterKey, Then>>>,
    /// The proposer's time 0.
    origin: Instant,
    /// Its deadline is another.
    sooner: Notify,
}

/// One step of the proposer, under one view. What it wants done is done afterwards, without its lock.
struct Turn<'a> {
    ambient: &'a Ambient,
    view: Arc<View>,
    now: Duration,
    asks: Vec<(RegisterKey, u64, Ask)>,
    ended: Vec<(Then, Ended)>,
}

impl Surroundings<RegisterKey, Then> for Turn<'_> {
    fn now(&self) -> Duration {
        self.now
    }

    fn jitter(&mut self, longest: Duration) -> Duration {
        self.ambient.draw(|rng| longest.mul_f64(rng.random()))
    }

    fn acceptors(&self, key: &RegisterKey) -> Acceptors {
        let placement = self.view.placement(key.tree());
        let count = placement.readers().len().try_into().expect("a slot has 7 owners at most");
        Acceptors { epoch: placement.changed(), count }
    }

    fn ask(&mut self, key: &RegisterKey, call: u64, ask: Ask) {
        self.asks.push((key.clone(), call, ask));
    }

    fn end(&mut self, then: Then, ended: Ended) {
        self.ended.push((then, ended));
    }
}

impl Voting {
    /// With so many bytes of memory for ballots that were promised ahead.
    pub(super) fn new(
        ambient: Arc<Ambient>,
        cluster: Arc<Cluster>,
        replica: Arc<Replica>,
        memory: u64,
    ) -> Self {
        let proposer = Proposer::new(cluster.me.0, replica.boot(), memory.try_into().unwrap_or(usize::MAX));
        Self {
            rounds: Counter::default(),
            ambient,
            cluster,
            replica,
            proposer: Mutex::new(Some(proposer)),
            origin: Instant::now(),
            sooner: Notify::new(),
        }
    }

    /// Tells the proposer the time until the member stops; then it drops all operations.
    pub(crate) async fn run(self: Arc<Self>) {
        let watching = async {
            loop {
                let Some(deadline) = self.proposer.lock().as_ref().and_then(Proposer::deadline) else {
                    self.sooner.notified().await;
                    continue;
                };
                if timeout_at(self.origin + deadline, self.sooner.notified()).await.is_err() {
                    self.turn(|proposer, turn| proposer.expire(turn));
                }
            }
        };
        self.ambient.unless_stopped(watching).await;
        drop(self.proposer.lock().take());
    }

    /// Begins an operation. `then` is called by `deadline`, unless the member stops.
    pub(super) fn propose(
        self: &Arc<Self>,
        key: RegisterKey,
        operation: Operation,
        deadline: Instant,
        then: impl FnOnce(Ended) + Send + 'static,
    ) {
        self.turn(|proposer, turn| {
            proposer.submit(key, operation, deadline - self.origin, Then(Box::new(then)), turn)
        });
    }

    /// Takes in an acceptor's response, or that there is none.
    pub(super) fn heard(self: &Arc<Self>, tag: u64, response: Option<MemberResponse>) {
        let (call, [from, ..]) = ((tag & !TAG) >> u8::BITS, tag.to_le_bytes());
        let answer = match response {
            // Another acceptor may have taken over the address.
            Some(MemberResponse::Register { acceptor, answer }) if acceptor == from => Some(answer),
            Some(MemberResponse::OtherEpoch) => {
                self.catch_up(call, from);
                None
            }
            Some(_) | None => None,
        };
        self.turn(|proposer, turn| proposer.heard(call, from, answer, turn));
    }

    /// Comes to terms with an acceptor that goes by another configuration, for the rounds to come.
    fn catch_up(&self, call: u64, acceptor: u8) {
        let tree = self.proposer.lock().as_ref().and_then(|it| it.key_of(call)).map(RegisterKey::tree);
        let cluster = self.cluster.clone();
        if let Some(member) =
            tree.and_then(|it| cluster.view().placement(it).readers().get(usize::from(acceptor)).copied())
        {
            self.ambient.tasks.spawn(async move {
                cluster.catch_up(member).await;
            });
        }
    }

    fn turn(self: &Arc<Self>, step: impl FnOnce(&mut Proposer<RegisterKey, Then>, &mut Turn<'_>)) {
        let mut locked = self.proposer.lock();
        let Some(proposer) = locked.as_mut() else { return };
        let (view, now, deadline) = (self.cluster.view(), self.origin.elapsed(), proposer.deadline());
        let mut turn = Turn { ambient: &self.ambient, view, now, asks: Vec::new(), ended: Vec::new() };
        step(proposer, &mut turn);
        if proposer.deadline() != deadline {
            self.sooner.notify_one();
        }
        drop(locked);
        turn.ended.into_iter().for_each(|(then, ended)| then.0(ended));
        for (key, call, ask) in turn.asks {
            self.ask_all(&turn.view, &key, call, &ask, self.origin + now + MEMBER_TIMEOUT);
        }
    }

    fn ask_all(self: &Arc<Self>, view: &View, key: &RegisterKey, call: u64, ask: &Ask, until: Instant) {
        self.rounds.increment();
        let fence = view.fence(key.tree());
        let request = codec::encode(&MemberRequest::Register { key: key.clone(), fence, ask: ask.clone() });
        for (tag, &acceptor) in (TAG | call << u8::BITS..).zip(view.placement(key.tree()).readers().iter()) {
            if acceptor == self.cluster.me {
                let this = self.clone();
                self.answer(key, fence, ask.clone(), move |response| this.heard(tag, Some(response)));
            } else if let Some(address) = self.cluster.way_to(view, acceptor) {
                self.cluster.ask_at(address, tag, until, &request);
            } else {
                self.heard(tag, None);
            }
        }
    }

    /// Answers a proposer as an acceptor: `then` is called once the response may leave.
    pub(crate) fn answer(
        &self,
        key: &RegisterKey,
        fence: Fence,
        ask: Ask,
        then: impl FnOnce(MemberResponse) + Send + 'static,
    ) {
        let vote = || self.replica.registers.answer(key, ask, self.ambient.now());
        match self.cluster.as_acceptor(key.tree(), fence, vote) {
            Ok((acceptor, Ok((answer, commit)))) => {
                self.replica.after(commit, move |durable| {
                    then(durable.map_or_else(MemberResponse::Failed, |()| MemberResponse::Register {
                        acceptor,
                        answer,
                    }));
                })
            }
            Ok((_, Err(error))) => {
                if matches!(error, WriteError::Read(ReadError::Damaged { .. })) {
                    self.cluster.votes_may_be_damaged();
                }
                then(MemberResponse::Failed(error.to_string()));
            }
            Err(refusal) => then(refusal.into()),
        }
    }
}
