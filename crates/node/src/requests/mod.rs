//! Runs client requests as their coordinator. `pending` is the machine that knows them all; here is what it stands on: who is
//! asked, and how it is told. `get` and `put` are how requests begin and what clients are told in the end; which answers
//! count is `tally`'s. For sessions there are `session` (what the guarantees ask), `waiting` and `tokens`.
//! Registers take another way: `register` (a client's request), `voting` (proposer and acceptor), `sweep`.

mod get;
pub(crate) mod outcomes;
mod pending;
mod put;
mod register;
mod session;
mod staleness;
pub(crate) mod sweep;
mod tally;
pub(crate) mod tokens;
mod voting;
mod waiting;

use std::cell::LazyCell;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::chain::Quorum;
use chinwag_merkle::{Element, TreeId};
use chinwag_protocol::codec;
use chinwag_protocol::wire::{Got, Refusal, RequestOptions};
use chinwag_storage::{ContextKey, KeyState, StoreKey};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::ambient::Ambient;
use crate::buckets::Kind;
use crate::cluster::view::{Few, Target, Targets, View};
use crate::cluster::wire::{MemberRequest, MemberResponse, Reading};
use crate::cluster::{AskError, Cluster, Hearer, MEMBER_TIMEOUT};
use crate::config::Config;
use crate::count::Counter;
use crate::place::Place;
use crate::replica::Replica;
use crate::witness::Moment;
pub(crate) use get::Get;
use outcomes::{Asker, Outcomes};
use pending::{Client, Pending, Question, Request, Said, Step, Steps, Surroundings, Work};
pub(crate) use staleness::StalenessCounts;
use tokens::Tokens;
use voting::Voting;

/// This member as the coordinator of requests.
#[derive(Debug)]
pub(crate) struct Requests {
    /// States handed to a replica that a read found lagging.
    pub(crate) read_repairs: Counter,
    pub(crate) outcomes: Outcomes,
    /// Requests of clients for keys that this member does not own.
    pub(crate) hops: Counter,
    pub(crate) tokens: Tokens,
    pub(crate) voting: Arc<Voting>,
    this: Weak<Self>,
    config: Arc<Config>,
    ambient: Arc<Ambient>,
    cluster: Arc<Cluster>,
    replica: Arc<Replica>,
    context_key: ContextKey,
    pending: Mutex<Pending<Asker>>,
    /// Something is to be ended sooner than was known.
    sooner: Notify,
    /// For reads that wait for what their sessions depend on.
    seats: Arc<Semaphore>,
}

impl Requests {
    pub(crate) fn new(
        config: Arc<Config>,
        ambient: Arc<Ambient>,
        cluster: Arc<Cluster>,
        replica: Arc<Replica>,
        context_key: ContextKey,
        tokens: Tokens,
    ) -> Arc<Self> {
        let requests = Arc::new_cyclic(|this: &Weak<Self>| Self {
            read_repairs: Counter::default(),
            outcomes: Outcomes::default(),
            hops: Counter::default(),
            tokens,
            voting: Arc::new(Voting::new(
                ambient.clone(),
                cluster.clone(),
                replica.clone(),
                config.limits.memory / 16,
            )),
            this: this.clone(),
            config,
            ambient,
            cluster,
            replica,
            context_key,
            pending: Mutex::default(),
            sooner: Notify::new(),
            seats: Arc::new(Semaphore::new(waiting::WAITING_MAX)),
        });
        let hearer: Weak<Self> = Arc::downgrade(&requests);
        requests.cluster.answers_go_to(hearer);
        requests
    }

    /// Ends requests whose time is over and keeps tokens small, until the member stops; then it drops all requests.
    pub(crate) async fn run(&self) {
        let watching = async {
            loop {
                let deadline = self.pending.lock().next_deadline();
                tokio::select! {
                    biased;
                    () = self.sooner.notified() => {}
                    () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                        self.happened(|pending, around, steps| pending.expire(Instant::now(), around, steps));
                    }
                }
            }
        };
        let both = async { tokio::join!(biased; watching, self.tokens.watch_owners()) };
        let never: Option<((), ())> = self.ambient.unless_stopped(both).await;
        debug_assert!(never.is_none());
        self.pending.lock().end();
    }

    /// Looks at how stale its answers were.
    pub(crate) fn staleness<T>(&self, look: impl FnOnce(&StalenessCounts) -> T) -> T {
        look(&self.pending.lock().staleness)
    }

    /// Takes up a request and asks these members; `None` if the member stops. Returns the tag of the first one's answer.
    fn begin(&self, request: Request<Asker>, targets: &[Target]) -> Option<u64> {
        let mut steps = Steps::new();
        let mut pending = self.pending.lock();
        let is_first = pending.next_deadline().is_none_or(|first| request.deadline < first);
        let tag = pending.begin(request, targets, &mut steps);
        drop(pending);
        if is_first {
            self.sooner.notify_one();
        }
        self.carry_out(&mut steps);
        tag
    }

    /// Takes in that a replica has done what it was asked, or why not.
    fn answered(&self, tag: u64, result: Result<Said, String>) {
        self.happened(|pending, around, steps| pending.answered(tag, result, around, steps));
    }

    fn happened(&self, what: impl FnOnce(&mut Pending<Asker>, &Surroundings<'_>, &mut Steps<Asker>)) {
        let mut steps = Steps::new();
        let around = Surroundings {
            last_stamp: &|place| (place.bucket.kind == Kind::Lww).then(|| self.replica.last_stamp())?,
            takes_writes: &|member| self.cluster.takes_writes(member),
            now: &Instant::now,
            time: &|| self.ambient.clocks.now(),
        };
        what(&mut self.pending.lock(), &around, &mut steps);
        self.carry_out(&mut steps);
    }

    fn carry_out(&self, steps: &mut Steps<Asker>) {
        for step in steps.drain(..) {
            match step {
                Step::Ask(question) => {
                    let is_own = |(_, target): &(u64, Target)| target.replica == self.cluster.me;
                    let (own, others) = question.asked.iter().copied().partition(is_own);
                    match &question.state {
                        None => self.read(&question, own, others),
                        Some(state) => self.write(&question, state, own, others),
                    }
                }
                Step::Again(request) => self.again(*request),
                Step::WaitForOthers { id, since } => self.wait_for_others(id, since),
                Step::TryLater(request) => self.try_later(*request),
                Step::Got { asker, place, view, known, replicas, session, staleness } => {
                    let replicas = asker.evidence(&view, replicas);
                    let got = match session {
                        Some((read, clock)) => self.render_for(*read, &place, &known, clock, replicas),
                        None => {
                            Ok(self.render(&place, &known, self.ambient.now(), known.context(), replicas))
                        }
                    };
                    asker.got(&self.outcomes, got.map(|got| Got { staleness, ..got }));
                }
                Step::Written { asker, view, version, replicas } => {
                    asker.written(&self.outcomes, Ok(put::written(&view, version, replicas)));
                }
                Step::Refuse { asker, refusal } => asker.refused(&self.outcomes, refusal),
                Step::Repair { place, view, trace, state, lagging } => {
                    let deadline = Instant::now() + MEMBER_TIMEOUT;
                    let work = Work::Repair { state };
                    self.begin(Request { place, view, trace, deadline, work }, &lagging);
                }
                Step::Repaired => self.read_repairs.increment(),
                Step::Hint { place, state, missed } => self.keep_hints(&place, &state, &missed),
            }
        }
    }

    /// Begins a request anew, under the newest configuration.
    fn again(&self, Request { place, deadline, work, .. }: Request<Asker>) {
        match work {
            Work::Get { client: Client { asker: Some(asker), options, .. }, session, .. } => {
                self.get_until(place, self.cluster.view(), options, deadline, session, asker)
            }
            Work::Put { client: Client { asker: Some(asker), options, .. }, state, written, .. } => {
                self.put_again(place, state, written, options, deadline, asker)
            }
            Work::Get { .. } | Work::Put { .. } | Work::Repair { .. } => {}
        }
    }

    /// Comes to terms with a replica that goes by other owners. Meanwhile the request goes on with the others.
    fn catch_up(&self, tag: u64, replica: NodeId) {
        let Some(this) = self.this.upgrade() else { return };
        self.ambient.tasks.spawn(async move {
            let (agree, view) = (this.cluster.catch_up(replica).await, this.cluster.view());
            this.happened(|pending, around, steps| pending.caught_up(tag, &view, agree, around, steps));
        });
    }

    /// Asks replicas what they hold. This member is the first: those that hold the same need not send it.
    fn read(&self, question: &Question, own: Few<(u64, Target)>, others: Few<(u64, Target)>) {
        let &Question { ref place, ref view, trace, reading, .. } = question;
        let mut seen = None;
        for (tag, target) in own {
            self.replica.saw(trace, target.replica, Moment::Asked);
            let said = self.read_here(view, place.tree, &place.key, reading, trace).and_then(
                |(response, element)| {
                    seen = element.filter(|_| target.hint_for.is_none());
                    said(response).map_err(|error| error.to_string())
                },
            );
            self.replica.saw(trace, target.replica, Moment::Heard);
            self.answered(tag, said);
        }
        if !others.is_empty() {
            let (key, fence) = (place.key.clone(), view.fence(place.tree));
            let request = codec::encode(&MemberRequest::Read { key, fence, reading, seen, trace });
            others.into_iter().for_each(|asked| self.ask(question, asked, &request));
        }
    }

    /// This member's answer to a read, and the element of the record if it is from a complete copy.
    pub(crate) fn read_here(
        &self,
        view: &View,
        tree: TreeId,
        key: &StoreKey,
        reading: Reading,
        trace: Option<u64>,
    ) -> Result<(MemberResponse, Option<Element>), String> {
        let held = if reading.is_of_session {
            self.replica.vouch(key, trace).map(|(state, element, clock)| (state, element, Some(clock)))
        } else {
            self.replica.read(key, trace).map(|(state, element)| (state, element, None))
        };
        let (state, element, clock) = held.map_err(|error| error.to_string())?;
        // Asked afterwards: the read may have found the record damaged.
        if !self.cluster.is_complete(view, tree, reading.is_strict)? {
            return Ok((MemberResponse::Incomplete(state), None));
        }
        if reading.pulls {
            self.replica.want(tree);
        }
        Ok(match clock {
            Some(clock) => (MemberResponse::Vouched(Some(state), clock), element),
            None => (MemberResponse::State(state), element),
        })
    }

    /// Hands a state to replicas.
    fn write(
        &self,
        question: &Question,
        state: &Arc<KeyState>,
        own: Few<(u64, Target)>,
        others: Few<(u64, Target)>,
    ) {
        let &Question { ref place, trace, .. } = question;
        let (key, fence) = (&place.key, question.view.fence(place.tree));
        let whole = |hint_for| MemberRequest::Write {
            key: key.clone(),
            fence,
            state: state.clone(),
            hint_for,
            trace,
        };
        // All owners are sent the same bytes.
        let to_owners = LazyCell::new(|| {
            let takes_deltas =
                || others.iter().all(|(_, it)| !question.view.runs(it.replica, &["0.0.0", "0.1.0"]));
            codec::encode(&match question.new.and_then(|dot| state.delta(dot)).filter(|_| takes_deltas()) {
                Some(delta) => MemberRequest::Add { key: key.clone(), fence, delta: Box::new(delta), trace },
                None => whole(None),
            })
        });
        for &asked @ (_, Target { hint_for, .. }) in &others {
            match hint_for {
                None => self.ask(question, asked, &to_owners),
                Some(_) => self.ask(question, asked, &codec::encode(&whole(hint_for))),
            }
        }
        for (tag, target) in own {
            let this = self.this.clone();
            self.replica.write_then(&place.key, state, target.hint_for, trace, move |stored| {
                if let Some(this) = this.upgrade() {
                    this.answered(tag, stored.map(|()| Said::Stored));
                }
            });
        }
    }

    fn ask(&self, question: &Question, (tag, target): (u64, Target), request: &Bytes) {
        self.replica.saw(question.trace, target.replica, Moment::Asked);
        match question.view.address(target.replica) {
            Some(address) => self.cluster.ask_at(address, tag, question.deadline, request),
            None => self.answered(tag, Err(format!("{} has never been met", target.replica))),
        }
    }

    fn keep_hints(&self, place: &Place, state: &Arc<KeyState>, missed: &[NodeId]) {
        // A member that stops fails its own requests: nobody missed anything.
        if !self.config.repairs.hinted_handoff || self.ambient.stop.is_cancelled() {
            return;
        }
        for &owner in missed {
            self.replica.write_then(&place.key, state, Some(owner), None, |kept| {
                if let Err(reason) = kept {
                    tracing::debug!(%reason, "no hint was kept; anti-entropy will repair");
                }
            });
        }
    }

    /// Whom a request that needs `quorums` goes to, of those that are `fit`. Where fallbacks may stand in, a member that this
    /// one has tried in vain for a while is one that cannot be reached, whatever the others think of it.
    fn targets(
        &self,
        view: &View,
        tree: TreeId,
        sloppy: bool,
        quorums: &[Option<Quorum>],
        fit: impl Fn(NodeId) -> bool,
    ) -> Result<Targets, Refusal> {
        let short = |targets: &Targets| quorums.iter().flatten().find(|it| targets.countable(it) < it.needed);
        let sure =
            || view.targets(tree, quorums, sloppy, |it| fit(it) && !self.cluster.is_in_doubt(view, it));
        let sure = sloppy.then(sure).filter(|sure| short(sure).is_none());
        let targets = sure.unwrap_or_else(|| view.targets(tree, quorums, sloppy, &fit));
        if let Some(quorum) = short(&targets) {
            let what = if sloppy { "replicas" } else { "primaries" };
            return Err(too_few(targets.countable(quorum), quorum.needed, what, view.members.len()));
        }
        Ok(targets)
    }

    /// Whether fallbacks may stand in: they keep hints, so not where hinted handoff is switched off.
    fn is_sloppy(&self, options: RequestOptions) -> bool {
        !options.primaries && self.config.repairs.hinted_handoff
    }
}

impl Hearer for Requests {
    fn heard(&self, tag: u64, answer: Result<MemberResponse, AskError>) {
        if voting::has_given(tag) {
            return self.voting.heard(tag, answer.ok());
        }
        let Some((target, trace)) = self.pending.lock().asked(tag) else { return };
        let said = match answer {
            Ok(MemberResponse::OtherEpoch) => return self.catch_up(tag, target.replica),
            Ok(MemberResponse::NeedsAll) => {
                return self.happened(|pending, _, steps| pending.ask_again(tag, steps));
            }
            answer => answer.and_then(said),
        };
        match &said {
            Ok(_) => self.replica.saw(trace, target.replica, Moment::Heard),
            Err(AskError::NoSpace(reason)) => self.cluster.note_full(target.replica, reason),
            Err(_) => {}
        }
        self.answered(tag, said.map_err(|error| error.to_string()));
    }
}

/// What a replica's answer means to the machine.
fn said(response: MemberResponse) -> Result<Said, AskError> {
    match response {
        MemberResponse::State(state) => Ok(Said::Holds(state)),
        MemberResponse::Same => Ok(Said::HoldsTheSame),
        MemberResponse::Incomplete(state) => Ok(Said::HoldsSoFar(state)),
        MemberResponse::Vouched(state, clock) => Ok(Said::Vouches(state, clock)),
        MemberResponse::Stored => Ok(Said::Stored),
        other => Err(AskError::instead(other)),
    }
}

/// Nothing was sent: too few of the key's replicas can be reached, in a cluster of so many `members`.
fn too_few(reachable: usize, needed: usize, what: &str, members: usize) -> Refusal {
    let fewer = if reachable > 0 { ", and a lower consistency needs fewer" } else { "" };
    let replicas = if needed == 1 { "replica" } else { "replicas" };
    let advice = match members {
        1 => "this member has met no other: start some with --seed and its address",
        _ => "`chinwag members` shows who is down",
    };
    Refusal::unavailable(format!(
        "{needed} {replicas} must answer and {reachable} of the key's {what} can be reached: {advice}{fewer}"
    ))
}

/// Names of the members in `nodes`.
fn names(view: &View, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    nodes.into_iter().map(|it| view.name(it)).collect()
}

/// The time a request may take, from now.
fn deadline(timeout_ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms.into())
}
