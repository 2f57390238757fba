//! Five members around one register: real proposers and acceptors, a network that delivers what it is told to, and disks that lose
//! what is not synced.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::history::History;
use crate::Ballot;
use crate::register::kept::Kept;
use crate::register::{
    Acceptors, Answer, Ask, Change, Ended, Expect, Floor, Operation, OperationId, Outcome, Proposer, Record,
    Surroundings, answer, copy,
};
use crate::rule::{OFF, Rule};

pub(super) const MEMBERS: usize = 5;
const KEY: Key = "key";
const TIMEOUT: Duration = Duration::from_secs(3);
type Key = &'static str;

/// What is done wrong. Shortcuts that the proposer has no code for are taken here, behind its back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Without(Rule),
    /// A ballot is still kept after a write that failed has used it.
    BallotNotSpent,
    /// The next ballot is kept although no majority has accepted.
    KeptByMinority,
    /// After a refusal the kept state is proposed under a higher ballot, unprepared.
    BallotRaised,
    /// A mismatch is answered before its round.
    MismatchAtOnce,
    /// A change whose accept was refused counts as not sent.
    RefusalTrusted,
}

#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) proposer: usize,
    pub(super) acceptor: usize,
    boot: u64,
    epoch: usize,
    call: u64,
    pub(super) ask: Ask,
    /// `None` on the way there.
    pub(super) answer: Option<Option<Answer>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) record: Option<Record>,
    floor: Floor,
}

pub(super) struct Member {
    proposer: Proposer<Key, usize>,
    boot: u64,
    pub(super) written: Disk,
    synced: Disk,
    /// Answers that wait for a sync.
    held: Vec<Message>,
}

pub(super) struct World {
    fault: Option<Fault>,
    pub(super) members: Vec<Member>,
    /// The acceptors of each epoch.
    pub(super) epochs: Vec<Vec<usize>>,
    pub(super) network: Vec<Message>,
    pub(super) history: History,
    pub(super) rounds: usize,
    /// What each member proposed last.
    proposed: BTreeMap<usize, Kept>,
    now: Duration,
}

struct Turn {
    now: Duration,
    acceptors: Acceptors,
    asks: Vec<(u64, Ask)>,
    ended: Vec<(usize, Ended)>,
}

impl Surroundings<Key, usize> for Turn {
    fn now(&self) -> Duration {
        self.now
    }

    fn jitter(&mut self, longest: Duration) -> Duration {
        longest
    }

    fn acceptors(&self, _: &Key) -> Acceptors {
        self.acceptors
    }

    fn ask(&mut self, _: &Key, call: u64, ask: Ask) {
        self.asks.push((call, ask));
    }

    fn end(&mut self, asker: usize, ended: Ended) {
        self.ended.push((asker, ended));
    }
}

impl Member {
    fn start(member: usize, boot: u64, disk: Disk) -> Self {
        // Either keeps a ballot from being used twice, so the two go together.
        let told = if Rule::Strict.is_off() { 0 } else { boot };
        let proposer = Proposer::new(member as u64, told, 1 << 20);
        Self { proposer, boot, written: disk.clone(), synced: disk, held: Vec::new() }
    }
}

impl World {
    /// Members 0, 1 and 2 are the acceptors.
    pub(super) fn new(fault: Option<Fault>) -> Self {
        OFF.set(if let Some(Fault::Without(rule)) = fault { Some(rule) } else { None });
        Self {
            fault,
            members: (0..MEMBERS).map(|it| Member::start(it, 0, Disk::default())).collect(),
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

    /// A change with a value of its own. They are born far apart, so that the register remembers few.
    pub(super) fn change(&self, client: u64, expect: Option<Expect>, deletes: bool) -> Operation {
        let number = self.history.calls.len() as u64 + 1;
        let id = OperationId { born: number * 60_000_000, client };
        let settled = self.history.first_open(client).unwrap_or(id.born);
        let value = (!deletes).then(|| number.to_string().into());
        Operation::Change(Change { id, settled, expect, value, dependencies: Bytes::new() })
    }

    /// Returns its number.
    pub(super) fn begin(&mut self, member: usize, operation: Operation) -> usize {
        let number = self.history.begin(operation.clone());
        self.send(member, number, operation);
        number
    }

    /// Sends an operation once more, or has it resolved.
    pub(super) fn repeat(&mut self, member: usize, number: usize, resolves: bool) {
        match self.history.calls[number].operation.clone() {
            Operation::Change(change) if resolves => self.send(member, number, Operation::Resolve(change.id)),
            operation => self.send(member, number, operation),
        }
    }

    fn send(&mut self, member: usize, number: usize, operation: Operation) {
        self.history.calls[number].in_doubt += 1;
        self.turn(member, |proposer, turn| proposer.submit(KEY, operation, turn.now + TIMEOUT, number, turn));
    }

    fn turn(&mut self, member: usize, what: impl FnOnce(&mut Proposer<Key, usize>, &mut Turn)) {
        let (epoch, count) = (self.epochs.len(), self.acceptors().len().try_into().unwrap());
        let acceptors = Acceptors { epoch: epoch as u64, count };
        let mut turn = Turn { now: self.now, acceptors, asks: Vec::new(), ended: Vec::new() };
        let Member { proposer, boot, .. } = &mut self.members[member];
        what(proposer, &mut turn);
        for (call, ask) in turn.asks {
            self.rounds += 1;
            if let Ask::Vote(crate::Ask::Accept(at, state)) = ask.clone() {
                self.proposed.insert(member, Kept { at, state });
            }
            let to = |&acceptor| Message {
                proposer: member,
                acceptor,
                boot: *boot,
                epoch,
                call,
                ask: ask.clone(),
                answer: None,
            };
            self.network.extend(self.epochs[epoch - 1].iter().map(to));
        }
        for waiting in proposer.rows.values().flat_map(|it| &it.waiting) {
            if let (Some(Fault::MismatchAtOnce), Some(ended @ Ended::Decided(Outcome::Mismatch(_), _))) =
                (self.fault, &waiting.proposed)
            {
                turn.ended.push((waiting.asker, ended.clone()));
            }
        }
        turn.ended.into_iter().for_each(|(number, ended)| self.history.end(number, ended));
    }

    pub(super) fn deliver(&mut self, mut message: Message) {
        let Some(answered) = message.answer.take() else { return self.ask(message) };
        let Message { proposer: member, acceptor, boot, epoch, call, .. } = message;
        if boot != self.members[member].boot {
            return;
        }
        if let (Some(Answer::Voted(crate::Answer::Refused(highest), _)), Some(row)) =
            (&answered, self.members[member].proposer.rows.get_mut(&call))
        {
            if self.fault == Some(Fault::RefusalTrusted) {
                row.waiting.iter_mut().for_each(|it| it.may_be_applied = false);
            }
            self.keep_wrongly(Fault::BallotRaised, member, |at| Ballot { round: highest.round + 1, ..at });
        }
        let from = self.epochs[epoch - 1].iter().position(|&it| it == acceptor).unwrap().try_into().unwrap();
        self.turn(member, |proposer, turn| proposer.heard(call, from, answered, turn));
    }

    fn keep_wrongly(&mut self, fault: Fault, member: usize, ballot: impl Fn(Ballot) -> Ballot) {
        if self.fault == Some(fault)
            && let Some(Kept { at, state }) = self.proposed.remove(&member)
        {
            let kept = &mut self.members[member].proposer.kept;
            let rightly = kept.take(&KEY);
            kept.keep(KEY, rightly.unwrap_or_else(|| Kept { at: ballot(at), state }));
        }
    }

    fn ask(&mut self, message: Message) {
        if message.epoch != self.epochs.len() {
            return self.network.push(Message { answer: Some(None), ..message });
        }
        let Member { written, held, .. } = &mut self.members[message.acceptor];
        let mut disk = written.clone();
        let effect = answer(&mut disk.record, &mut disk.floor, message.ask.clone());
        if effect.is_changed {
            *written = disk;
        }
        let queue = if effect.awaits_sync { held } else { &mut self.network };
        queue.push(Message { answer: Some(Some(effect.answer)), ..message });
    }

    pub(super) fn sync(&mut self, member: usize) {
        let member = &mut self.members[member];
        member.synced = member.written.clone();
        self.network.append(&mut member.held);
    }

    pub(super) fn crash(&mut self, member: usize) {
        let Member { boot, synced, .. } = &self.members[member];
        self.members[member] = Member::start(member, boot + 1, synced.clone());
        self.proposed.remove(&member);
    }

    pub(super) fn wait(&mut self, time: Duration) {
        self.now += time;
        for member in 0..MEMBERS {
            if time >= TIMEOUT {
                self.keep_wrongly(Fault::BallotNotSpent, member, |at| at);
                self.keep_wrongly(Fault::KeptByMinority, member, Ballot::next);
            }
            if self.members[member].proposer.deadline().is_some_and(|it| it <= self.now) {
                self.turn(member, Proposer::expire);
            }
        }
    }

    /// Lets all that is under way run out of time.
    pub(super) fn time_out(&mut self) {
        self.wait(TIMEOUT);
    }

    /// Begins an epoch: each new acceptor, with the former ones that it copies.
    pub(super) fn reconfigure(&mut self, acceptors: &[(usize, Vec<usize>)]) {
        let before: Vec<Disk> = self.members.iter().map(|it| it.written.clone()).collect();
        for (member, sources) in acceptors {
            let mut disk = Disk::default();
            for Disk { record, floor } in sources.iter().map(|&it| before[it].clone()) {
                disk.floor.raise(floor);
                disk.record = record.and_then(|it| copy(disk.record.as_ref(), it)).or(disk.record);
            }
            self.members[*member].written = disk;
        }
        (0..MEMBERS).for_each(|it| self.sync(it));
        self.epochs.push(acceptors.iter().map(|(it, _)| *it).collect());
    }

    /// Delivers such messages, and such that follow from them, with disks that sync at once where an answer waits for it.
    pub(super) fn deliver_all(&mut self, is_such: impl Fn(&Message) -> bool) {
        while let Some(at) = self.network.iter().position(&is_such) {
            let message = self.network.remove(at);
            let acceptor = message.acceptor;
            self.deliver(message);
            if !self.members[acceptor].held.is_empty() {
                self.sync(acceptor);
            }
        }
    }
}
