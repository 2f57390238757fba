//! All operations that one member proposes. Each register has one round under way at most; what comes meanwhile shares the next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::kept::{Kept, KeptBallots};
use super::{Answer, Ask, Floor, Operation, Outcome, State};
use crate::rule::Rule;
use crate::{Ballot, Next, Proposal};

/// The most operations that share a round.
const BATCH_MAX: usize = 128;
/// How long a round waits for silent acceptors.
const PATIENCE: Duration = Duration::from_secs(2);
/// The longest pause after the first round that failed. It doubles with each further one, so many times.
const PAUSE: Duration = Duration::from_millis(2);
const DOUBLINGS: u32 = 7;
/// By so many rounds a rival is outbid, which goes on by one with each write meanwhile.
const LEAD: u64 = 16;

/// Who votes on a register. They are numbered from 0, and are the same as long as the epoch is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Acceptors {
    /// Higher after any change of them.
    pub epoch: u64,
    /// Up to 8.
    pub count: u8,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// A majority holds its outcome. With the dependencies of what the register held then.
    Decided(Outcome, Bytes),
    /// Its time ran out, and nothing that this proposer sent can apply it.
    NotApplied,
    /// It may have been applied, or may be yet.
    Unknown,
}

/// What a proposer is told, and whom it tells what is to be done. `K` names a register, `A` who waits for an operation.
pub trait Surroundings<K, A> {
    /// The time on a clock that never goes back.
    fn now(&self) -> Duration;
    /// A random time up to `longest`.
    fn jitter(&mut self, longest: Duration) -> Duration;
    /// Who votes on a register now.
    fn acceptors(&self, key: &K) -> Acceptors;
    /// All of them are to be asked this. Their answers go to [`Proposer::heard`], with `call`.
    fn ask(&mut self, key: &K, call: u64, ask: Ask);
    /// An operation is over.
    fn end(&mut self, asker: A, ended: Ended);
}

/// One start of one member as a proposer.
#[derive(Debug)]
pub struct Proposer<K, A> {
    /// Its round is the highest that was used, promised ahead, or heard of.
    last: Ballot,
    pub(super) kept: KeptBallots<K>,
    /// The registers with something under way, by the number of their latest call, and the other way round.
    pub(super) rows: BTreeMap<u64, Box<Row<K, A>>>,
    calls: BTreeMap<K, u64>,
    last_call: u64,
    deadline: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Row<K, A> {
    key: K,
    call: u64,
    /// In the order in which they came.
    pub(super) waiting: Vec<Waiting<A>>,
    phase: Phase,
    acceptors: Acceptors,
    /// One bit for each acceptor that has answered the call, and for each that will not.
    answered: u8,
    silent: u8,
    /// When the phase ends at the latest.
    until: Duration,
    /// Rounds that have failed in a row.
    failures: u32,
}

#[derive(Debug)]
pub(super) struct Waiting<A> {
    pub(super) asker: A,
    operation: Operation,
    deadline: Duration,
    /// The call that was under way when it came. Answers to that may be from before.
    came_during: u64,
    /// How it ends if the accept that is under way is chosen.
    pub(super) proposed: Option<Ended>,
    pub(super) may_be_applied: bool,
}

#[derive(Debug)]
enum Phase {
    /// With the ballot that all answers so far have shown.
    Reading(Option<Ballot>),
    /// With the floors that promises have shown.
    Voting(Proposal<Arc<State>>, Floor),
    /// An absence is chosen under this ballot; it is forgotten once the rest has accepted it too.
    Sweeping(Ballot),
    Pausing,
    Idle,
}

impl<K: Ord + Clone + AsRef<[u8]>, A> Proposer<K, A> {
    /// No other proposer ever has the same `member` and `boot`. `kept_bytes` of memory go to writing in one round.
    pub fn new(member: u64, boot: u64, kept_bytes: usize) -> Self {
        Self {
            last: Ballot { member, boot, ..Ballot::default() },
            kept: KeptBallots::new(kept_bytes),
            rows: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            deadline: None,
        }
    }

    /// Takes up an operation. It ends once, by `deadline` at the latest.
    pub fn submit(
        &mut self,
        key: K,
        operation: Operation,
        deadline: Duration,
        asker: A,
        around: &mut impl Surroundings<K, A>,
    ) {
        let row = self.calls.get(&key).and_then(|call| self.rows.remove(call));
        let mut row = row.unwrap_or_else(|| Box::new(Row::new(key)));
        row.waiting.push(Waiting {
            asker,
            operation,
            deadline,
            came_during: row.call,
            proposed: None,
            may_be_applied: false,
        });
        self.wake_by(deadline);
        self.go_on(row, around);
    }

    /// Takes in an acceptor's answer, or with `None` that it gives none. Answers may come late, twice, or never.
    pub fn heard(
        &mut self,
        call: u64,
        from: u8,
        answer: Option<Answer>,
        around: &mut impl Surroundings<K, A>,
    ) {
        let Some(mut row) = self.rows.remove(&call) else { return };
        match answer {
            _ if from >= row.acceptors.count || matches!(row.phase, Phase::Pausing) => {}
            Some(Answer::Shows(accepted)) => self.shown(&mut row, from, accepted, around),
            Some(Answer::Voted(vote, floor)) => self.voted(&mut row, from, vote, floor, around),
            Some(Answer::Noted) | None => {
                row.silent |= 1 << from;
                if 2 * row.silent.count_ones() >= row.acceptors.count.into() {
                    row.pause(around);
                }
            }
        }
        self.go_on(row, around);
    }

    /// The register that a call is about, as long as answers to it are of use.
    pub fn key_of(&self, call: u64) -> Option<&K> {
        self.rows.get(&call).map(|it| &it.key)
    }

    /// When to call [`expire`](Self::expire).
    pub const fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Ends the operations, pauses and rounds whose time is over.
    pub fn expire(&mut self, around: &mut impl Surroundings<K, A>) {
        let now = around.now();
        let expired: Vec<_> = self.rows.extract_if(.., |_, row| row.deadline() <= now).collect();
        for (_, mut row) in expired {
            for late in row.waiting.extract_if(.., |it| it.deadline <= now) {
                around.end(late.asker, if late.may_be_applied { Ended::Unknown } else { Ended::NotApplied });
            }
            if row.until <= now {
                row.phase = Phase::Idle;
            }
            self.go_on(row, around);
        }
        self.deadline = self.rows.values().map(|it| it.deadline()).min();
    }

    fn wake_by(&mut self, time: Duration) {
        self.deadline = Some(self.deadline.map_or(time, |it| it.min(time)));
    }

    /// Begins a round if one is due, and puts the row back unless it is done.
    fn go_on(&mut self, mut row: Box<Row<K, A>>, around: &mut impl Surroundings<K, A>) {
        match (&row.phase, row.waiting.is_empty()) {
            (Phase::Idle, true) => {
                self.calls.remove(&row.key);
                return;
            }
            (Phase::Idle | Phase::Sweeping(_), false) => {
                if row.waiting.iter().all(|it| it.operation == Operation::Read) {
                    self.call(&mut row, Phase::Reading(None), Ask::Read, around);
                } else {
                    self.begin_ballot(&mut row, around);
                }
            }
            _ => {}
        }
        self.wake_by(row.until);
        self.rows.insert(row.call, row);
    }

    fn call(&mut self, row: &mut Row<K, A>, phase: Phase, ask: Ask, around: &mut impl Surroundings<K, A>) {
        self.last_call += 1;
        (row.call, row.phase, row.answered, row.silent) = (self.last_call, phase, 0, 0);
        (row.acceptors, row.until) = (around.acceptors(&row.key), around.now() + PATIENCE);
        self.calls.insert(row.key.clone(), row.call);
        around.ask(&row.key, row.call, ask);
    }

    /// Proposes at once under a ballot that was promised, or else asks for promises.
    fn begin_ballot(&mut self, row: &mut Row<K, A>, around: &mut impl Surroundings<K, A>) {
        let Acceptors { epoch, count } = around.acceptors(&row.key);
        let (acceptors, epoch) =
            ((0..count.into()).collect(), if Rule::EpochBallot.is_off() { 0 } else { epoch });
        let (proposal, ask) = match self.kept.take(&row.key) {
            Some(Kept { at, mut state }) if at.epoch == epoch || Rule::KeptEpoch.is_off() => {
                self.last.round = self.last.round.max(at.next().round);
                row.apply(Arc::make_mut(&mut state));
                let mut proposal = Proposal::resume(acceptors, at);
                let accept = proposal.propose(state);
                (proposal, accept)
            }
            Some(_) | None => {
                self.last = Ballot { epoch, ..self.last.next() };
                Proposal::prepare(acceptors, self.last)
            }
        };
        self.call(row, Phase::Voting(proposal, Floor::default()), Ask::Vote(ask), around);
    }

    fn shown(
        &mut self,
        row: &mut Row<K, A>,
        from: u8,
        accepted: Option<(Ballot, Arc<State>)>,
        around: &mut impl Surroundings<K, A>,
    ) {
        let Phase::Reading(before) = row.phase else { return };
        let (at, state) = accepted.unzip();
        let differs = row.answered != 0 && at != before && !Rule::ReadSame.is_off();
        let is_inherited = at.is_some_and(|it| it.epoch != row.acceptors.epoch) && !Rule::ReadOld.is_off();
        if differs || is_inherited {
            return self.begin_ballot(row, around);
        }
        (row.phase, row.answered) = (Phase::Reading(at), row.answered | 1 << from);
        if 2 * row.answered.count_ones() > row.acceptors.count.into() {
            let state = state.unwrap_or_default();
            for read in row.waiting.extract_if(.., |it| it.came_during != row.call) {
                around.end(read.asker, Ended::Decided(Outcome::Found(state.current()), state.dependencies()));
            }
            (row.phase, row.failures) = (Phase::Idle, 0);
        }
    }

    fn voted(
        &mut self,
        row: &mut Row<K, A>,
        from: u8,
        vote: crate::Answer<Arc<State>>,
        shown: Option<Floor>,
        around: &mut impl Surroundings<K, A>,
    ) {
        row.answered |= u8::from(matches!(vote, crate::Answer::Accepted)) << from;
        if let Phase::Voting(proposal, floor) = &mut row.phase {
            floor.raise(shown.unwrap_or_default());
            let at = proposal.ballot();
            match proposal.handle(from.into(), vote) {
                Next::Wait => {}
                Next::Choose { found } => {
                    let state = found.unwrap_or_else(|| Arc::new(State::above(*floor)));
                    self.kept.keep(row.key.clone(), Kept { at, state });
                    self.begin_ballot(row, around);
                }
                Next::Chosen(state) => self.chosen(row, at, state, around),
                Next::Outbid(highest) => {
                    self.last.round = self.last.round.max(highest.round.saturating_add(LEAD));
                    // Every second try follows at once: after a pause the rival's round is no longer known.
                    if row.failures.is_multiple_of(2) {
                        (row.phase, row.failures) = (Phase::Idle, row.failures + 1);
                    } else {
                        row.pause(around);
                    }
                }
            }
        }
        if let Phase::Sweeping(at) = row.phase
            && (row.answered.count_ones() == row.acceptors.count.into() || Rule::ForgetAll.is_off())
            && around.acceptors(&row.key) == row.acceptors
        {
            self.call(row, Phase::Idle, Ask::Forget(at), around);
        }
    }

    fn chosen(
        &mut self,
        row: &mut Row<K, A>,
        at: Ballot,
        state: Arc<State>,
        around: &mut impl Surroundings<K, A>,
    ) {
        let is_swept =
            state.is_absent() && row.waiting.iter().map(|it| &it.operation).eq([&Operation::Sweep]);
        let decided = row.waiting.extract_if(.., |it| it.proposed.is_some());
        for (asker, ended) in decided.filter_map(|it| Some((it.asker, it.proposed?))) {
            around.end(asker, ended);
        }
        (row.phase, row.failures) = (if is_swept { Phase::Sweeping(at) } else { Phase::Idle }, 0);
        if !is_swept {
            self.kept.keep(row.key.clone(), Kept { at: at.next(), state });
        }
    }
}

impl<K, A> Row<K, A> {
    fn new(key: K) -> Self {
        Self {
            key,
            call: 0,
            waiting: Vec::with_capacity(1),
            phase: Phase::Idle,
            acceptors: Acceptors::default(),
            answered: 0,
            silent: 0,
            until: Duration::ZERO,
            failures: 0,
        }
    }

    fn deadline(&self) -> Duration {
        self.waiting.iter().map(|it| it.deadline).fold(self.until, Duration::min)
    }

    /// Carries out the first operations, among which are all that were proposed before.
    fn apply(&mut self, state: &mut State) {
        for waiting in self.waiting.iter_mut().take(BATCH_MAX) {
            let outcome = state.apply(&waiting.operation);
            waiting.may_be_applied |= matches!(outcome, Outcome::Applied(_)) && !Rule::Sent.is_off();
            waiting.proposed = Some(match outcome {
                Outcome::Forgotten(_) if waiting.may_be_applied => Ended::Unknown,
                outcome => Ended::Decided(outcome, state.dependencies()),
            });
        }
    }

    fn pause(&mut self, around: &mut impl Surroundings<K, A>) {
        self.until = around.now() + around.jitter(PAUSE * (1 << self.failures.min(DOUBLINGS)));
        (self.phase, self.failures) = (Phase::Pausing, self.failures.saturating_add(1));
    }
}
