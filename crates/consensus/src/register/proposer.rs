//! All operations that one member proposes. Each register has one round under way at most; what comes meanwhile shares the next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::prepared::{PreparedBallot, PreparedBallots};
use super::{
    AcceptorRequest, AcceptorResponse, GcWatermark, RegisterOperation, RegisterOutcome, RegisterState,
};
use crate::rule::PaxosRule;
use crate::{Ballot, Proposal, ProposalEvent};

/// The most operations that share a round.
const BATCH_MAX: usize = 128;
/// How long a round waits for silent acceptors.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause after the first round that failed. It doubles with each further one, so many times.
const BACKOFF_BASE: Duration = Duration::from_millis(2);
const BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// By so many rounds a rival is outbid, which goes on by one with each write meanwhile.
const PREEMPTION_MARGIN: u64 = 16;

/// Who votes on a register. They are numbered from 0, and are the same as long as the epoch is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AcceptorSet {
    /// Higher after any change of them.
    pub epoch: u64,
    /// Up to 8.
    pub count: u8,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerResult {
    /// A majority holds its outcome. With the dependencies of what the register held then.
    Decided(RegisterOutcome, Bytes),
    /// Its time ran out, and nothing that this proposer sent can apply it.
    NotApplied,
    /// It may have been applied, or may be yet.
    Unknown,
}

/// What a proposer is told, and whom it tells what is to be done. `K` names a register, `A` who waits for an operation.
pub trait ProposerDriver<K, A> {
    /// The time on a clock that never goes back.
    fn now(&self) -> Duration;
    /// A random time up to `max`.
    fn jitter(&mut self, max: Duration) -> Duration;
    /// Who votes on a register now.
    fn acceptors(&self, key: &K) -> AcceptorSet;
    /// All of them are to be asked this. Their answers go to [`Proposer::handle_response`], with `call`.
    fn broadcast(&mut self, key: &K, call: u64, broadcast: AcceptorRequest);
    /// An operation is over.
    fn complete(&mut self, responder: A, result: ProposerResult);
}

/// One start of one member as a proposer.
#[derive(Debug)]
pub struct Proposer<K, A> {
    /// Its round is the highest that was used, promised ahead, or heard of.
    last_ballot: Ballot,
    pub(super) prepared: PreparedBallots<K>,
    /// The registers with something under way, by the number of their latest call, and the other way round.
    pub(super) active: BTreeMap<u64, Box<ActiveRegister<K, A>>>,
    calls: BTreeMap<K, u64>,
    last_call: u64,
    deadline: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct ActiveRegister<K, A> {
    key: K,
    call: u64,
    /// In the order in which they came.
    pub(super) waiting: Vec<PendingOperation<A>>,
    phase: RoundPhase,
    acceptors: AcceptorSet,
    /// One bit for each acceptor that has answered the call, and for each that will not.
    responded: u8,
    failed: u8,
    /// When the phase ends at the latest.
    phase_deadline: Duration,
    /// Rounds that have failed in a row.
    failures: u32,
}

#[derive(Debug)]
pub(super) struct PendingOperation<A> {
    pub(super) responder: A,
    operation: RegisterOperation,
    deadline: Duration,
    /// The call that was under way when it came. Answers to that may be from before.
    arrived_during: u64,
    /// How it ends if the accept that is under way is chosen.
    pub(super) proposed: Option<ProposerResult>,
    pub(super) may_be_applied: bool,
}

#[derive(Debug)]
enum RoundPhase {
    /// With the ballot that all answers so far have shown.
    Reading(Option<Ballot>),
    /// With the floors that promises have shown.
    Voting(Proposal<Arc<RegisterState>>, GcWatermark),
    /// An absence is chosen under this ballot; it is forgotten once the rest has accepted it too.
    Collecting(Ballot),
    Backoff,
    Idle,
}

impl<K: Ord + Clone + AsRef<[u8]>, A> Proposer<K, A> {
    /// No other proposer ever has the same `member` and `generation`. `cache_bytes` of memory go to writing in one round.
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

    /// Takes up an operation. It ends once, by `deadline` at the latest.
    pub fn submit(
        &mut self,
        key: K,
        operation: RegisterOperation,
        deadline: Duration,
        responder: A,
        driver: &mut impl ProposerDriver<K, A>,
    ) {
        let register = self.calls.get(&key).and_then(|call| self.active.remove(call));
        let mut register = register.unwrap_or_else(|| Box::new(ActiveRegister::new(key)));
        register.waiting.push(PendingOperation {
            responder,
            operation,
            deadline,
            arrived_during: register.call,
            proposed: None,
            may_be_applied: false,
        });
        self.wake_by(deadline);
        self.advance(register, driver);
    }

    /// Takes in an acceptor's answer, or with `None` that it gives none. Answers may come late, twice, or never.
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

    /// The register that a call is about, as long as answers to it are of use.
    pub fn key_of(&self, call: u64) -> Option<&K> {
        self.active.get(&call).map(|it| &it.key)
    }

    /// When to call [`expire`](Self::expire).
    pub const fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Ends the operations, pauses and rounds whose time is over.
    pub fn expire(&mut self, driver: &mut impl ProposerDriver<K, A>) {
        let now = driver.now();
        let expired: Vec<_> = self.active.extract_if(.., |_, register| register.deadline() <= now).collect();
        for (_, mut register) in expired {
            for late in register.waiting.extract_if(.., |it| it.deadline <= now) {
                driver.complete(
                    late.responder,
                    if late.may_be_applied { ProposerResult::Unknown } else { ProposerResult::NotApplied },
                );
            }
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

    /// Begins a round if one is due, and puts the row back unless it is done.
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
        (register.acceptors, register.phase_deadline) =
            (driver.acceptors(&register.key), driver.now() + ROUND_TIMEOUT);
        self.calls.insert(register.key.clone(), register.call);
        driver.broadcast(&register.key, register.call, request);
    }

    /// Proposes at once under a ballot that was promised, or else asks for promises.
    fn begin_ballot(&mut self, register: &mut ActiveRegister<K, A>, driver: &mut impl ProposerDriver<K, A>) {
        let AcceptorSet { epoch, count } = driver.acceptors(&register.key);
        let (acceptors, epoch) =
            ((0..count.into()).collect(), if PaxosRule::EpochBallot.is_disabled() { 0 } else { epoch });
        let (proposal, request) = match self.prepared.take(&register.key) {
            Some(PreparedBallot { ballot, mut state })
                if ballot.epoch == epoch || PaxosRule::PreparedInSameEpoch.is_disabled() =>
            {
                self.last_ballot.round = self.last_ballot.round.max(ballot.next().round);
                register.apply(Arc::make_mut(&mut state));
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
        let differs = register.responded != 0 && ballot != before && !PaxosRule::ReadSameBallot.is_disabled();
        let is_inherited = ballot
            .is_some_and(|accepted_ballot| accepted_ballot.epoch != register.acceptors.epoch)
            && !PaxosRule::ReadCurrentEpoch.is_disabled();
        if differs || is_inherited {
            return self.begin_ballot(register, driver);
        }
        (register.phase, register.responded) = (RoundPhase::Reading(ballot), register.responded | 1 << from);
        if 2 * register.responded.count_ones() > register.acceptors.count.into() {
            let state = state.unwrap_or_default();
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
        register.responded |= u8::from(matches!(paxos_response, crate::PaxosResponse::Accepted)) << from;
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
                    // Every second try follows at once: after a pause the rival's round is no longer known.
                    if register.failures.is_multiple_of(2) {
                        (register.phase, register.failures) = (RoundPhase::Idle, register.failures + 1);
                    } else {
                        register.back_off(driver);
                    }
                }
            }
        }
        if let RoundPhase::Collecting(ballot) = register.phase
            && (register.responded.count_ones() == register.acceptors.count.into()
                || PaxosRule::PurgeNeedsAll.is_disabled())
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
            failures: 0,
        }
    }

    fn deadline(&self) -> Duration {
        self.waiting.iter().map(|it| it.deadline).fold(self.phase_deadline, Duration::min)
    }

    /// Carries out the first operations, among which are all that were proposed before.
    fn apply(&mut self, state: &mut RegisterState) {
        for waiting in self.waiting.iter_mut().take(BATCH_MAX) {
            let outcome = state.apply(&waiting.operation);
            waiting.may_be_applied |=
                matches!(outcome, RegisterOutcome::Applied(_)) && !PaxosRule::SentMayBeApplied.is_disabled();
            waiting.proposed = Some(match outcome {
                RegisterOutcome::Forgotten(_) if waiting.may_be_applied => ProposerResult::Unknown,
                outcome => ProposerResult::Decided(outcome, state.dependencies()),
            });
        }
    }

    fn back_off(&mut self, driver: &mut impl ProposerDriver<K, A>) {
        self.phase_deadline =
            driver.now() + driver.jitter(BACKOFF_BASE * (1 << self.failures.min(BACKOFF_DOUBLINGS_MAX)));
        (self.phase, self.failures) = (RoundPhase::Backoff, self.failures.saturating_add(1));
    }
}
