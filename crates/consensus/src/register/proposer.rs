//! The CASPaxos proposer, which runs all register operations of one node (Rystsov, "CASPaxos: Replicated
//! State Machines without logs", 2018).
//!
//! Each register has at most one round in flight. Operations that arrive in the meantime are batched into the
//! next round.
//!
//! A *call* is one request that is broadcast to a register's acceptors: a read, a prepare, an accept or a
//! purge. Each call has a unique number, by which its responses are matched to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_safety::without_rule;

use super::prepared::{PreparedBallot, PreparedBallots};
use super::{
    AcceptorRequest, AcceptorResponse, GcWatermark, ListEffect, RegisterOperation, RegisterOutcome,
    RegisterState, RegisterVersion,
};
use crate::{Ballot, Proposal, ProposalEvent};

/// The maximum number of operations in one round.
const BATCH_MAX: usize = 128;
/// The shortest time for which a round waits for acceptors that do not respond. A round may also take a third of the
/// time that its requests have left, because a repeated round would only lengthen the queue of a slow link.
const ROUND_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The base of the randomized backoff after a failed round. It doubles with each consecutive failure, at most
/// `BACKOFF_DOUBLINGS_MAX` times.
const BACKOFF_BASE: Duration = Duration::from_millis(2);
const BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// The number of rounds by which a preempted proposer jumps ahead of the ballot that preempted it. The
/// competing proposer advances by one round with each write, so it could overtake a smaller jump before the
/// retry arrives.
const PREEMPTION_MARGIN: u64 = 16;

/// The acceptors of a register. They are numbered from 0, and do not change within an epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AcceptorSet {
    /// The epoch, which increases whenever the set changes.
    pub epoch: u64,
    /// The number of acceptors, at most 16.
    pub count: u8,
}

/// The time at which an operation times out, on the clock of the [`ProposerDriver`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationDeadline {
    /// A fixed time.
    Request(Duration),
    /// A time that is postponed while the operation waits for the acceptors, so that a value of any size can cross a
    /// link of any speed. The time is not postponed while a request waits for the same register.
    Transfer(Duration),
}

/// The final result of an operation that was submitted to a proposer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerResult {
    /// A majority has accepted this outcome. The second field holds the
    /// [dependencies](super::RegisterUpdate::dependencies) that were stored with the register's value when
    /// the operation took effect.
    Decided(RegisterOutcome, Bytes),
    /// The operation timed out, and no message from this proposer can cause it to be applied.
    NotApplied,
    /// The operation may have been applied, or may still be.
    Unknown,
}

/// The interface through which a proposer reads the time, sends requests and completes operations. `K` is a
/// register's key, and `A` is the handle of a caller that waits for an operation.
pub trait ProposerDriver<K, A> {
    /// Returns the time on a monotonic clock.
    fn now(&self) -> Duration;
    /// Returns the time by which values expire, in milliseconds since the Unix epoch, or `None` if that time is
    /// not reliably known. Proposers need not agree on the time.
    fn wall_time_ms(&self) -> Option<u64>;
    /// Returns a random duration of at most `max`.
    fn jitter(&mut self, max: Duration) -> Duration;
    /// Returns the current acceptors of a register.
    fn acceptors(&self, key: &K) -> AcceptorSet;
    /// Returns the version above which the register starts when it is created. The default is 0.
    fn version_floor(&self, _key: &K) -> RegisterVersion {
        0
    }
    /// Returns the effect on `state` of the [list](RegisterOperation::Apply) for which `responder` waits. Each round evaluates
    /// the list again, and only the effect of a chosen round counts.
    fn evaluate(&self, responder: &A, state: &RegisterState) -> ListEffect;
    /// Returns true if the operation for which `responder` waits must no longer take effect. The default is false.
    fn is_late(&self, _responder: &A) -> bool {
        false
    }
    /// Sends a request to all acceptors of a register. `call` is a unique number for this broadcast, and must
    /// be passed to [`Proposer::handle_response`] with each response.
    ///
    /// No response is needed after `deadline`. A call without a deadline is a transfer: the driver must report each
    /// acceptor that does not respond, once the transfer to or from that acceptor makes no progress.
    fn broadcast(&mut self, key: &K, call: u64, request: AcceptorRequest, deadline: Option<Duration>);
    /// Completes an operation.
    fn complete(&mut self, responder: A, result: ProposerResult);
}

/// The proposer for all registers on one node. Its state is not persisted: a restarted node creates a new
/// proposer.
#[derive(Debug)]
pub struct Proposer<K, A> {
    /// The ballot above which this proposer starts its next prepare phase. Its round is at least as high as
    /// every round that the proposer has used, that acceptors have promised it in advance, or that it has
    /// seen in a nack.
    last_ballot: Ballot,
    pub(super) prepared: PreparedBallots<K>,
    /// The registers with operations in flight, by the number of their latest call. `calls` maps each
    /// register's key to that number.
    pub(super) active: BTreeMap<u64, Box<ActiveRegister<K, A>>>,
    calls: BTreeMap<K, u64>,
    last_call: u64,
    deadline: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct ActiveRegister<K, A> {
    key: K,
    call: u64,
    /// The pending operations, in order of arrival.
    pub(super) waiting: Vec<PendingOperation<A>>,
    phase: RoundPhase,
    acceptors: AcceptorSet,
    /// Bitmaps of the acceptors that have responded to the call, and of those that will not respond.
    responded: u16,
    failed: u16,
    /// The deadline of the current phase.
    phase_deadline: Duration,
    /// True if a call is in flight for which only transfers have waited.
    is_transferring: bool,
    /// The number of consecutive failed rounds.
    failures: u32,
}

#[derive(Debug)]
pub(super) struct PendingOperation<A> {
    pub(super) responder: A,
    operation: RegisterOperation,
    deadline: Duration,
    is_transfer: bool,
    /// The call that was in flight when the operation arrived. An acceptor may have answered that call before
    /// the operation began, so a read must not use its responses: they could miss a write that completed in
    /// between.
    arrived_during: u64,
    /// The operation's result if the accept request in flight is chosen.
    pub(super) proposed: Option<ProposerResult>,
    pub(super) may_be_applied: bool,
}

#[derive(Debug)]
enum RoundPhase {
    /// A read without a Paxos round. Holds the accepted ballot that all responses so far have reported.
    Reading(Option<Ballot>),
    /// A Paxos round. Holds the maximum of the GC watermarks in the promises.
    Voting(Proposal<Arc<RegisterState>>, GcWatermark),
    /// Garbage collection: a majority has accepted a state without a value under this ballot. The proposer
    /// waits for the remaining acceptors to accept it too, and then tells all of them to purge their records.
    Collecting(Ballot),
    Backoff,
    Idle,
}

impl<K: Ord + Clone + AsRef<[u8]>, A> Proposer<K, A> {
    /// Creates a proposer. The pair of `member` and `generation` must never be used by another proposer.
    /// `cache_bytes` limits the memory of the cache of prepared ballots, which enables writes in one round
    /// trip.
    pub fn new(member: u64, generation: u64, cache_bytes: usize) -> Self {
        Self {
            last_ballot: Ballot { member, generation, ..Ballot::default() },
            prepared: PreparedBallots::new(cache_bytes),
            active: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            deadline: None,
        }
    }

    /// Submits an operation. It completes exactly once, by `deadline` at the latest.
    pub fn submit(
        &mut self,
        key: K,
        operation: RegisterOperation,
        deadline: OperationDeadline,
        responder: A,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        let register = self.calls.get(&key).and_then(|call| self.active.remove(call));
        let mut register = register.unwrap_or_else(|| Box::new(ActiveRegister::new(key)));
        let (deadline, is_transfer) = match deadline {
            OperationDeadline::Request(time) => (time, false),
            OperationDeadline::Transfer(time) => (time, true),
        };
        register.is_transferring &= is_transfer;
        register.waiting.push(PendingOperation {
            responder,
            operation,
            deadline,
            is_transfer,
            arrived_during: register.call,
            proposed: None,
            may_be_applied: false,
        });
        self.wake_by(deadline);
        self.advance(register, driver);
    }

    /// Handles the response of acceptor `from`. `None` means that the acceptor will not respond. Responses
    /// may be late, duplicated or lost.
    pub fn handle_response(
        &mut self,
        call: u64,
        from: u8,
        response: Option<AcceptorResponse>,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        let Some(mut register) = self.active.remove(&call) else { return };
        match response {
            _ if from >= register.acceptors.count || matches!(register.phase, RoundPhase::Backoff) => {}
            Some(AcceptorResponse::Read(accepted)) => {
                self.handle_read_response(&mut register, from, accepted, driver)
            }
            Some(AcceptorResponse::Paxos(paxos_response, watermark)) => {
                self.handle_paxos_response(&mut register, from, paxos_response, watermark, driver)
            }
            Some(AcceptorResponse::Purged) | None => {
                register.failed |= 1 << from;
                if 2 * register.failed.count_ones() >= register.acceptors.count.into() {
                    register.back_off(driver);
                }
            }
        }
        self.advance(register, driver);
    }

    /// Returns the key of the register that `call` concerns, or `None` if responses to that call are no
    /// longer needed.
    pub fn key_of(&self, call: u64) -> Option<&K> {
        self.active.get(&call).map(|it| &it.key)
    }

    /// Returns the time at which to call [`expire`](Self::expire).
    pub const fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Ends the operations, backoffs and rounds whose deadline has passed.
    pub fn expire(&mut self, driver: &mut impl ProposerDriver<K, A>) {
        let now = driver.now();
        let expired: Vec<_> = self.active.extract_if(.., |_, register| register.deadline() <= now).collect();
        for (_, mut register) in expired {
            if register.is_transferring {
                register.postpone_deadlines(ROUND_TIMEOUT_MIN + (now - register.deadline()));
            }
            register.waiting.extract_if(.., |it| it.deadline <= now).for_each(|late| late.abandon(driver));
            if register.phase_deadline <= now {
                register.phase = RoundPhase::Idle;
            }
            self.advance(register, driver);
        }
        self.deadline = self.active.values().map(|it| it.deadline()).min();
    }

    fn wake_by(&mut self, time: Duration) {
        self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
    }

    /// Starts a round if one is due, and reinserts the register into `active` unless it has no work left.
    fn advance(&mut self, mut register: Box<ActiveRegister<K, A>>, driver: &mut impl ProposerDriver<K, A>) {
        match (&register.phase, register.waiting.is_empty()) {
            (RoundPhase::Idle, true) => {
                self.calls.remove(&register.key);
                return;
            }
            (RoundPhase::Idle | RoundPhase::Collecting(_), false) => {
                if register.waiting.iter().all(|it| it.operation == RegisterOperation::Read) {
                    self.start_call(&mut register, RoundPhase::Reading(None), AcceptorRequest::Read, driver);
                } else {
                    self.begin_ballot(&mut register, driver);
                }
            }
            _ => {}
        }
        self.wake_by(register.phase_deadline);
        self.active.insert(register.call, register);
    }

    fn start_call(
        &mut self,
        register: &mut ActiveRegister<K, A>,
        phase: RoundPhase,
        request: AcceptorRequest,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        self.last_call += 1;
        (register.call, register.phase, register.responded, register.failed) = (self.last_call, phase, 0, 0);
        let now = driver.now();
        let requests = register.waiting.iter().filter(|pending| !pending.is_transfer);
        let time_left = requests.map(|pending| pending.deadline.saturating_sub(now)).min();
        register.phase_deadline = now + ROUND_TIMEOUT_MIN.max(time_left.unwrap_or_default() / 3);
        register.is_transferring = time_left.is_none() && !register.waiting.is_empty();
        register.acceptors = driver.acceptors(&register.key);
        self.calls.insert(register.key.clone(), register.call);
        let deadline = (!register.is_transferring).then_some(register.phase_deadline);
        driver.broadcast(&register.key, register.call, request, deadline);
    }

    /// Sends an accept request directly if a prepared ballot is cached, and a prepare request otherwise.
    fn begin_ballot(&mut self, register: &mut ActiveRegister<K, A>, driver: &mut impl ProposerDriver<K, A>) {
        let AcceptorSet { epoch, count } = driver.acceptors(&register.key);
        let acceptors = (0..count.into()).collect();
        without_rule!(OrderBallotsByEpoch, let epoch = 0);
        let is_current = |ballot: Ballot| {
            without_rule!(PreparedInSameEpoch, return true);
            ballot.epoch == epoch
        };
        let (proposal, request) = match self.prepared.take(&register.key) {
            Some(PreparedBallot { ballot, mut state }) if is_current(ballot) => {
                self.last_ballot.round = self.last_ballot.round.max(ballot.next().round);
                let next_state = Arc::make_mut(&mut state);
                next_state.start_above(driver.version_floor(&register.key));
                register.apply(next_state, driver);
                let mut proposal = Proposal::resume(acceptors, ballot);
                let accept = proposal.propose(state);
                (proposal, accept)
            }
            Some(_) | None => {
                self.last_ballot = Ballot { epoch, ..self.last_ballot.next() };
                Proposal::prepare(acceptors, self.last_ballot)
            }
        };
        self.start_call(
            register,
            RoundPhase::Voting(proposal, GcWatermark::default()),
            AcceptorRequest::Paxos(request),
            driver,
        );
    }

    fn handle_read_response(
        &mut self,
        register: &mut ActiveRegister<K, A>,
        from: u8,
        accepted: Option<(Ballot, Arc<RegisterState>)>,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        let RoundPhase::Reading(before) = register.phase else { return };
        let (ballot, state) = accepted.unzip();
        let differs = register.responded != 0 && ballot != before;
        let is_inherited =
            ballot.is_some_and(|accepted_ballot| accepted_ballot.epoch != register.acceptors.epoch);
        without_rule!(FastReadNeedsSameBallot, let differs = false);
        without_rule!(FastReadNeedsCurrentEpoch, let is_inherited = false);
        let has_expired = state.as_ref().is_some_and(|state| state.has_expired(driver.wall_time_ms()));
        without_rule!(ExpiryIsChosen, let has_expired = false);
        if differs || is_inherited || has_expired {
            return self.begin_ballot(register, driver);
        }
        (register.phase, register.responded) = (RoundPhase::Reading(ballot), register.responded | 1 << from);
        if 2 * register.responded.count_ones() > register.acceptors.count.into() {
            let state = state.unwrap_or_default();
            without_rule!(ExpiryIsChosen, let state = {
                let mut state = Arc::unwrap_or_clone(state);
                state.expire(driver.wall_time_ms());
                Arc::new(state)
            });
            for read in register.waiting.extract_if(.., |it| it.arrived_during != register.call) {
                driver.complete(
                    read.responder,
                    ProposerResult::Decided(RegisterOutcome::Found(state.current()), state.dependencies()),
                );
            }
            (register.phase, register.failures) = (RoundPhase::Idle, 0);
        }
    }

    fn handle_paxos_response(
        &mut self,
        register: &mut ActiveRegister<K, A>,
        from: u8,
        paxos_response: crate::PaxosResponse<Arc<RegisterState>>,
        reported: Option<GcWatermark>,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        register.responded |= u16::from(matches!(paxos_response, crate::PaxosResponse::Accepted)) << from;
        if let RoundPhase::Voting(proposal, watermark) = &mut register.phase {
            watermark.raise(reported.unwrap_or_default());
            let ballot = proposal.ballot();
            match proposal.handle(from.into(), paxos_response) {
                ProposalEvent::Wait => {}
                ProposalEvent::Prepared { found } => {
                    let state = found.unwrap_or_else(|| Arc::new(RegisterState::from_watermark(*watermark)));
                    self.prepared.insert(register.key.clone(), PreparedBallot { ballot, state });
                    self.begin_ballot(register, driver);
                }
                ProposalEvent::Chosen(state) => self.on_chosen(register, ballot, state, driver),
                ProposalEvent::Preempted(highest) => {
                    self.last_ballot.round =
                        self.last_ballot.round.max(highest.round.saturating_add(PREEMPTION_MARGIN));
                    // Retries alternate between immediate and delayed. An immediate retry can win, because
                    // the nack has just revealed the competitor's round, which would be out of date after a
                    // backoff. The delayed retries keep two proposers from preempting each other forever.
                    if register.failures.is_multiple_of(2) {
                        (register.phase, register.failures) = (RoundPhase::Idle, register.failures + 1);
                    } else {
                        register.back_off(driver);
                    }
                }
            }
        }
        let have_all_responded = register.responded.count_ones() == register.acceptors.count.into();
        without_rule!(PurgeAwaitsAllAcceptors, let have_all_responded = true);
        if let RoundPhase::Collecting(ballot) = register.phase
            && have_all_responded
            && driver.acceptors(&register.key) == register.acceptors
        {
            self.start_call(register, RoundPhase::Idle, AcceptorRequest::Purge(ballot), driver);
        }
    }

    fn on_chosen(
        &mut self,
        register: &mut ActiveRegister<K, A>,
        ballot: Ballot,
        state: Arc<RegisterState>,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        let is_collected = state.is_absent()
            && register.waiting.iter().map(|it| &it.operation).eq([&RegisterOperation::GarbageCollect]);
        let decided = register.waiting.extract_if(.., |it| it.proposed.is_some());
        for (responder, result) in decided.filter_map(|it| Some((it.responder, it.proposed?))) {
            driver.complete(responder, result);
        }
        (register.phase, register.failures) =
            (if is_collected { RoundPhase::Collecting(ballot) } else { RoundPhase::Idle }, 0);
        if !is_collected {
            self.prepared.insert(register.key.clone(), PreparedBallot { ballot: ballot.next(), state });
        }
    }
}

impl<A> PendingOperation<A> {
    fn abandon<K>(self, driver: &mut impl ProposerDriver<K, A>) {
        let result = if self.may_be_applied { ProposerResult::Unknown } else { ProposerResult::NotApplied };
        driver.complete(self.responder, result);
    }
}

impl<K, A> ActiveRegister<K, A> {
    fn new(key: K) -> Self {
        Self {
            key,
            call: 0,
            waiting: Vec::with_capacity(1),
            phase: RoundPhase::Idle,
            acceptors: AcceptorSet::default(),
            responded: 0,
            failed: 0,
            phase_deadline: Duration::ZERO,
            is_transferring: false,
            failures: 0,
        }
    }

    fn deadline(&self) -> Duration {
        self.waiting.iter().map(|it| it.deadline).fold(self.phase_deadline, Duration::min)
    }

    fn postpone_deadlines(&mut self, delay: Duration) {
        self.phase_deadline += delay;
        self.waiting.iter_mut().for_each(|pending| pending.deadline += delay);
    }

    /// Applies the first `BATCH_MAX` waiting operations to `state`, and records their tentative results.
    /// Operations wait in order of arrival, so the batch includes every operation that a failed round has
    /// proposed, and no tentative result from such a round survives.
    fn apply(&mut self, state: &mut RegisterState, driver: &mut impl ProposerDriver<K, A>) {
        let late = Vec::from_iter(self.waiting.extract_if(.., |it| driver.is_late(&it.responder)));
        late.into_iter().for_each(|late| late.abandon(driver));
        let now_ms = driver.wall_time_ms();
        for waiting in self.waiting.iter_mut().take(BATCH_MAX) {
            state.expire(now_ms);
            let outcome = state.apply(&waiting.operation, |state| driver.evaluate(&waiting.responder, state));
            let is_applied =
                matches!(outcome, RegisterOutcome::Applied(_) | RegisterOutcome::Replied(Some(_), _));
            without_rule!(SentMayBeApplied, let is_applied = false);
            waiting.may_be_applied |= is_applied;
            waiting.proposed = Some(match outcome {
                RegisterOutcome::Forgotten(_) if waiting.may_be_applied => ProposerResult::Unknown,
                outcome => ProposerResult::Decided(outcome, state.dependencies()),
            });
        }
    }

    fn back_off(&mut self, driver: &mut impl ProposerDriver<K, A>) {
        self.is_transferring = false;
        self.phase_deadline =
            driver.now() + driver.jitter(BACKOFF_BASE * (1 << self.failures.min(BACKOFF_DOUBLINGS_MAX)));
        (self.phase, self.failures) = (RoundPhase::Backoff, self.failures.saturating_add(1));
    }
}
