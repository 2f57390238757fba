//! A simulation of five nodes and one register. It has real proposers and acceptors, a network that delivers
//! messages on command, and disks that lose unsynced writes in a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chinwag_safety::{DisabledRule, SafetyRule, without_rule};

use super::history::History;
use crate::Ballot;
use crate::register::prepared::PreparedBallot;
use crate::register::{
    AcceptorRequest, AcceptorResponse, AcceptorSet, Expectation, GcWatermark, ListEffect, OperationDeadline,
    OperationId, Proposer, ProposerDriver, ProposerResult, RegisterOperation, RegisterOutcome,
    RegisterRecord, RegisterState, RegisterUpdate, RegisterWrite, handle_request, merge_transferred,
};

pub(super) const MEMBERS: usize = 5;
const KEY: Key = "key";
const TIMEOUT: Duration = Duration::from_secs(3);
type Key = &'static str;

/// An injected bug: a disabled safety rule, or an unsafe optimization. The simulation implements the
/// optimizations by manipulating the proposer's internal state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Without(SafetyRule),
    /// A prepared ballot stays cached after a failed write has used it.
    BallotNotSpent,
    /// The proposer caches its next ballot as promised, although no majority has accepted the current one.
    PreparedByMinority,
    /// After a nack, the proposer skips the prepare phase: it raises its ballot, and reuses the register
    /// state that it last proposed.
    BallotRaised,
    /// A mismatch is returned before its round has completed.
    #[cfg_attr(not(feature = "long"), expect(dead_code, reason = "only a long test injects this fault"))]
    EarlyMismatch,
    /// A change whose accept request was nacked counts as not sent.
    NackTrusted,
}

#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) proposer: usize,
    pub(super) acceptor: usize,
    generation: u64,
    epoch: usize,
    call: u64,
    pub(super) request: AcceptorRequest,
    /// `None` while the request is on its way to the acceptor.
    pub(super) response: Option<Option<AcceptorResponse>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) record: Option<RegisterRecord>,
    watermark: GcWatermark,
}

pub(super) struct SimNode {
    proposer: Proposer<Key, usize>,
    generation: u64,
    pub(super) written: Disk,
    synced: Disk,
    /// The responses that wait for a sync.
    held: Vec<Message>,
}

pub(super) struct Simulation {
    fault: Option<Fault>,
    _disabled_rule: Option<DisabledRule>,
    pub(super) members: Vec<SimNode>,
    /// The acceptors of each epoch.
    pub(super) epochs: Vec<Vec<usize>>,
    pub(super) network: Vec<Message>,
    pub(super) history: History,
    pub(super) rounds: usize,
    /// The last ballot and state that each node proposed.
    proposed: BTreeMap<usize, PreparedBallot>,
    now: Duration,
}

struct TestDriver {
    now: Duration,
    wall_time_ms: Option<u64>,
    acceptors: AcceptorSet,
    requests: Vec<(u64, AcceptorRequest)>,
    completed: Vec<(usize, ProposerResult)>,
}

impl ProposerDriver<Key, usize> for TestDriver {
    fn now(&self) -> Duration {
        self.now
    }

    fn wall_time_ms(&self) -> Option<u64> {
        self.wall_time_ms
    }

    fn jitter(&mut self, max: Duration) -> Duration {
        max
    }

    fn acceptors(&self, _: &Key) -> AcceptorSet {
        self.acceptors
    }

    /// Every list appends its call's number to the value, and replies with the result.
    fn evaluate(&self, number: &usize, state: &RegisterState) -> ListEffect {
        let value = Bytes::from(
            [&state.current().map(|it| it.value).unwrap_or_default(), number.to_string().as_bytes()].concat(),
        );
        ListEffect {
            write: Some(RegisterWrite { value: Some(value.clone()), ..RegisterWrite::default() }),
            replies: value,
        }
    }

    fn broadcast(&mut self, _: &Key, call: u64, request: AcceptorRequest, _: Option<Duration>) {
        self.requests.push((call, request));
    }

    fn complete(&mut self, responder: usize, result: ProposerResult) {
        self.completed.push((responder, result));
    }
}

impl SimNode {
    fn start(member: usize, generation: u64, disk: Disk) -> Self {
        // Two mechanisms each prevent the reuse of a ballot: a new generation at every start, and the rule
        // `PromiseOnce`. A test can show a failure only if both are disabled.
        let ballot_generation = generation;
        without_rule!(PromiseOnce, let ballot_generation = 0);
        let proposer = Proposer::new(member as u64, ballot_generation, 1 << 20);
        Self { proposer, generation, written: disk.clone(), synced: disk, held: Vec::new() }
    }
}

impl Simulation {
    /// Creates a simulation in which nodes 0, 1 and 2 are the acceptors.
    pub(super) fn new(fault: Option<Fault>) -> Self {
        let disabled_rule = if let Some(Fault::Without(rule)) = fault { Some(rule.disable()) } else { None };
        Self {
            fault,
            _disabled_rule: disabled_rule,
            members: (0..MEMBERS).map(|it| SimNode::start(it, 0, Disk::default())).collect(),
            epochs: vec![vec![0, 1, 2]],
            network: Vec::new(),
            history: History::default(),
            rounds: 0,
            proposed: BTreeMap::new(),
            now: Duration::ZERO,
        }
    }

    pub(super) fn acceptors(&self) -> &[usize] {
        self.epochs.last().unwrap()
    }

    /// Returns a change with a unique value. Creation times are far apart, so that the register keeps few
    /// outcomes.
    pub(super) fn change(
        &self,
        client: u64,
        expect: Option<Expectation>,
        deletes: bool,
    ) -> RegisterOperation {
        let number = self.history.calls.len() as u64 + 1;
        let id = OperationId { created_at_us: number * 60_000_000, client };
        let acked_before_us = self.history.oldest_pending(client).unwrap_or(id.created_at_us);
        let value = (!deletes).then(|| number.to_string().into());
        RegisterOperation::RegisterUpdate(RegisterUpdate {
            id,
            acked_before_us,
            expect,
            value,
            expires_at_ms: None,
            dependencies: Bytes::new(),
        })
    }

    /// Returns the wall time of `member`. The clocks are up to 2 s apart, and one node does not know the time.
    pub(super) fn wall_time_ms(&self, member: usize) -> Option<u64> {
        let offset_ms = [Some(0), Some(2000), None, Some(100), Some(1000)][member]?;
        Some(u64::try_from(self.now.as_millis()).unwrap() + offset_ms)
    }

    /// Starts an operation on `member`, and returns its index in the history.
    pub(super) fn begin(&mut self, member: usize, operation: RegisterOperation) -> usize {
        let number = self.history.begin(operation.clone());
        self.send(member, number, operation);
        number
    }

    /// Retries an operation, or resolves it if `resolves` is true.
    pub(super) fn retry(&mut self, member: usize, number: usize, resolves: bool) {
        match self.history.calls[number].operation.clone() {
            RegisterOperation::RegisterUpdate(change) if resolves => {
                self.send(member, number, RegisterOperation::Resolve(change.id))
            }
            operation => self.send(member, number, operation),
        }
    }

    fn send(&mut self, member: usize, number: usize, operation: RegisterOperation) {
        self.history.calls[number].in_doubt += 1;
        self.with_proposer(member, |proposer, driver| {
            proposer.submit(KEY, operation, OperationDeadline::Request(driver.now + TIMEOUT), number, driver)
        });
    }

    fn with_proposer(
        &mut self,
        member: usize,
        action: impl FnOnce(&mut Proposer<Key, usize>, &mut TestDriver),
    ) {
        let epoch = self.epochs.len();
        let count = self.acceptors().len().try_into().unwrap();
        let acceptors = AcceptorSet { epoch: epoch as u64, count };
        let mut driver = TestDriver {
            now: self.now,
            wall_time_ms: self.wall_time_ms(member),
            acceptors,
            requests: Vec::new(),
            completed: Vec::new(),
        };
        let SimNode { proposer, generation, .. } = &mut self.members[member];
        action(proposer, &mut driver);
        self.history.latest_time_ms = self.history.latest_time_ms.max(driver.wall_time_ms);
        for (call, request) in driver.requests {
            self.rounds += 1;
            if let AcceptorRequest::Paxos(crate::PaxosRequest::Accept(ballot, state)) = request.clone() {
                self.proposed.insert(member, PreparedBallot { ballot, state });
            }
            let to = |&acceptor| Message {
                proposer: member,
                acceptor,
                generation: *generation,
                epoch,
                call,
                request: request.clone(),
                response: None,
            };
            self.network.extend(self.epochs[epoch - 1].iter().map(to));
        }
        for waiting in proposer.active.values().flat_map(|it| &it.waiting) {
            if let (
                Some(Fault::EarlyMismatch),
                Some(result @ ProposerResult::Decided(RegisterOutcome::Mismatch(_), _)),
            ) = (self.fault, &waiting.proposed)
            {
                driver.completed.push((waiting.responder, result.clone()));
            }
        }
        driver.completed.into_iter().for_each(|(number, result)| self.history.complete(number, result));
    }

    pub(super) fn deliver(&mut self, mut message: Message) {
        let Some(response) = message.response.take() else { return self.deliver_request(message) };
        let Message { proposer: member, acceptor, generation, epoch, call, .. } = message;
        if generation != self.members[member].generation {
            return;
        }
        if let (Some(AcceptorResponse::Paxos(crate::PaxosResponse::Nack(highest), _)), Some(register)) =
            (&response, self.members[member].proposer.active.get_mut(&call))
        {
            if self.fault == Some(Fault::NackTrusted) {
                register.waiting.iter_mut().for_each(|it| it.may_be_applied = false);
            }
            self.inject_prepared_ballot(Fault::BallotRaised, member, |at| Ballot {
                round: highest.round + 1,
                ..at
            });
        }
        let from = self.epochs[epoch - 1].iter().position(|&it| it == acceptor).unwrap().try_into().unwrap();
        self.with_proposer(member, |proposer, driver| proposer.handle_response(call, from, response, driver));
    }

    fn inject_prepared_ballot(
        &mut self,
        fault: Fault,
        member: usize,
        make_ballot: impl Fn(Ballot) -> Ballot,
    ) {
        if self.fault == Some(fault)
            && let Some(PreparedBallot { ballot, state }) = self.proposed.remove(&member)
        {
            let cache = &mut self.members[member].proposer.prepared;
            let existing = cache.take(&KEY);
            cache.insert(
                KEY,
                existing.unwrap_or_else(|| PreparedBallot { ballot: make_ballot(ballot), state }),
            );
        }
    }

    fn deliver_request(&mut self, message: Message) {
        if message.epoch != self.epochs.len() {
            return self.network.push(Message { response: Some(None), ..message });
        }
        let SimNode { written, held, .. } = &mut self.members[message.acceptor];
        let mut disk = written.clone();
        let effect = handle_request(&mut disk.record, &mut disk.watermark, message.request.clone());
        if effect.is_changed {
            *written = disk;
        }
        let queue = if effect.awaits_sync { held } else { &mut self.network };
        queue.push(Message { response: Some(Some(effect.response)), ..message });
    }

    pub(super) fn sync(&mut self, member: usize) {
        let member = &mut self.members[member];
        member.synced = member.written.clone();
        self.network.append(&mut member.held);
    }

    pub(super) fn crash(&mut self, member: usize) {
        let SimNode { generation, synced, .. } = &self.members[member];
        self.members[member] = SimNode::start(member, generation + 1, synced.clone());
        self.proposed.remove(&member);
    }

    pub(super) fn wait(&mut self, time: Duration) {
        self.now += time;
        for member in 0..MEMBERS {
            if time >= TIMEOUT {
                self.inject_prepared_ballot(Fault::BallotNotSpent, member, |at| at);
                self.inject_prepared_ballot(Fault::PreparedByMinority, member, Ballot::next);
            }
            if self.members[member].proposer.deadline().is_some_and(|it| it <= self.now) {
                self.with_proposer(member, Proposer::expire);
            }
        }
    }

    /// Advances time until all operations in flight time out.
    pub(super) fn time_out(&mut self) {
        self.wait(TIMEOUT);
    }

    /// Starts a new epoch. Each entry is a new acceptor and the old acceptors whose state it copies.
    pub(super) fn reconfigure(&mut self, acceptors: &[(usize, Vec<usize>)]) {
        let before: Vec<Disk> = self.members.iter().map(|it| it.written.clone()).collect();
        for (member, sources) in acceptors {
            let mut disk = Disk::default();
            for Disk { record, watermark } in sources.iter().map(|&it| before[it].clone()) {
                disk.watermark.raise(watermark);
                disk.record =
                    record.and_then(|it| merge_transferred(disk.record.as_ref(), it)).or(disk.record);
            }
            self.members[*member].written = disk;
        }
        (0..MEMBERS).for_each(|it| self.sync(it));
        self.epochs.push(acceptors.iter().map(|(it, _)| *it).collect());
    }

    /// Delivers all messages that satisfy `filter`, including those sent as a result. Disks sync immediately
    /// when a response waits for them.
    pub(super) fn deliver_all(&mut self, filter: impl Fn(&Message) -> bool) {
        while let Some(at) = self.network.iter().position(&filter) {
            let message = self.network.remove(at);
            let acceptor = message.acceptor;
            self.deliver(message);
            if !self.members[acceptor].held.is_empty() {
                self.sync(acceptor);
            }
        }
    }
}
