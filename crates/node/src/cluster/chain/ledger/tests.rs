//! Random schedules: five members propose changes at once while messages are lost, repeated and reordered, members crash, and
//! disks are lost. No epoch may be decided twice, and no decision may fail to lead on.

use std::collections::BTreeMap;

use chinwag_membership::chain::{Bucket, Change, Report};
use chinwag_membership::{Copies, Name, Partitions, Tokens};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::config::Config;

const MEMBERS: usize = 5;
const SEEDS: u64 = 2_000;

#[derive(Clone)]
enum Message {
    Ask(Ask<Value>),
    Answer(Answer<Value>),
}

struct World {
    rng: StdRng,
    names: Vec<Name>,
    memory: Vec<Ledger>,
    disks: Vec<Ledger>,
    /// Each with its proposer and what it builds on.
    attempts: Vec<(usize, Version, Attempt)>,
    /// Of an attempt, to or from a member.
    network: Vec<(usize, usize, Message)>,
    known: BTreeMap<u64, Value>,
}

impl World {
    fn new(seed: u64) -> Self {
        let names: Vec<Name> = (0..MEMBERS).map(|it| Name::new(format!("m{it}")).unwrap()).collect();
        let mut config = Config::new(names[0].clone(), ([127, 0, 0, 1], 1).into());
        (config.founding.partitions, config.founding.n) =
            (Partitions::new(1).unwrap(), Copies::new(1).unwrap());
        config.share.tokens = Tokens::Derived { count: 1 };
        let founded = Ledger::new(config.founded(0));
        let memory: Vec<Ledger> =
            (0..MEMBERS as u64).map(|identity| Ledger { identity, ..founded.clone() }).collect();
        let (rng, disks) = (StdRng::seed_from_u64(seed), memory.clone());
        let mut world = Self {
            rng,
            names,
            memory,
            disks,
            attempts: Vec::new(),
            network: Vec::new(),
            known: BTreeMap::new(),
        };
        let three = world.wish(&founded.configuration, 0b111).unwrap();
        (0..MEMBERS).for_each(|member| world.learn(member, &three).unwrap());
        world
    }

    /// What follows `newest` with these members, a bit each, and unlike what anybody else wishes.
    fn wish(&mut self, newest: &Configuration, members: u8) -> Option<Value> {
        let bucket = Some(Bucket { siblings_max: Some(self.attempts.len()), ..Bucket::new("b") });
        let (mut change, mut reports) = (Change { bucket, ..Change::default() }, BTreeMap::new());
        for (at, name) in self.names.iter().enumerate() {
            let (identity, version) = (self.memory[at].identity, newest.version().clone());
            reports.insert(name.id(), Report { identity, version, hints: 1, ..Report::default() });
            if members >> at & 1 == 1 {
                change.join.push((name.clone(), Tokens::Derived { count: 1 }));
            } else if newest.is_present(name.id()) {
                change.leave.push(name.clone());
            }
        }
        newest.after(&change, &reports).ok()?.map(Arc::new)
    }

    fn learn(&mut self, member: usize, decided: &Value) -> Result<(), &'static str> {
        if self.known.entry(decided.version().epoch()).or_insert_with(|| decided.clone()) != decided {
            return Err("an epoch has two configurations");
        }
        if let Some(learned) = self.memory[member].learning(decided, self.names[member].id()) {
            (self.memory[member], self.disks[member]) = (learned.clone(), learned);
        }
        Ok(())
    }

    fn ask_all(&mut self, attempt: usize, ask: &Ask<Value>) {
        let voters =
            (0..MEMBERS).filter(|&it| self.attempts[attempt].2.voters.contains(&self.names[it].id()));
        self.network.extend(voters.map(|to| (attempt, to, Message::Ask(ask.clone()))));
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let member = self.rng.random_range(0..MEMBERS);
        let newest = self.memory[member].configuration.clone();
        match self.rng.random_range(0..100) {
            0..7 => {
                let members = self.rng.random();
                let Some(wanted) = self.wish(&newest, members) else { return Ok(()) };
                let number = self.attempts.len();
                let at =
                    Ballot { epoch: newest.version().epoch(), round: number as u64 + 1, member: 0, boot: 0 };
                let (attempt, ask) = Attempt::begin(&newest, wanted, at);
                self.attempts.push((member, newest.version().clone(), attempt));
                self.ask_all(number, &ask);
            }
            7..17 => {
                let accepted = self.memory[member].accepted().filter(|_| Rule::DecidedOnly.is_off()).cloned();
                let hearer = self.rng.random_range(0..MEMBERS);
                self.learn(hearer, &accepted.unwrap_or(newest))?;
            }
            17..27 => self.memory[member] = self.disks[member].clone(),
            27 => {
                self.disks[member] =
                    Ledger { identity: self.rng.random(), ..Ledger::new(Configuration::clone(&newest)) };
                self.memory[member] = self.disks[member].clone();
            }
            _ if self.network.is_empty() => {}
            fate => {
                let at = self.rng.random_range(0..self.network.len());
                let (attempt, voter, message) =
                    if fate < 32 { self.network[at].clone() } else { self.network.swap_remove(at) };
                if fate < 94 {
                    self.deliver(attempt, voter, message)?;
                }
            }
        }
        Ok(())
    }

    fn deliver(&mut self, number: usize, voter: usize, message: Message) -> Result<(), &'static str> {
        let (id, &mut (proposer, ref after, ref mut attempt)) =
            (self.names[voter].id(), &mut self.attempts[number]);
        match message {
            Message::Ask(ask) => {
                let sync = if matches!(ask, Ask::Prepare(_)) { Rule::SyncPromise } else { Rule::SyncAccept };
                let Some(reply) = self.memory[voter].vote(id, after, ask) else { return Ok(()) };
                if matches!(reply, Reply::Synced(_)) && !sync.is_off() {
                    self.disks[voter] = self.memory[voter].clone();
                }
                let (Reply::AtOnce(answer) | Reply::Synced(answer)) = reply;
                self.network.push((number, voter, Message::Answer(answer)));
            }
            Message::Answer(answer) => match attempt.handle(id, answer) {
                Some(Turn::Ask(ask)) => self.ask_all(number, &ask),
                Some(Turn::Decided(it)) if !it.version().follows(after) => {
                    return Err("the past is decided again");
                }
                Some(Turn::Decided(it)) => self.learn(proposer, &it)?,
                Some(Turn::Outbid(_)) | None => {}
            },
        }
        Ok(())
    }
}

/// How many epochs were decided, or what went wrong.
fn run(seed: u64) -> Result<usize, &'static str> {
    let mut world = World::new(seed);
    (0..300).try_for_each(|_| world.step()).map(|()| world.known.len() - 1)
}

#[test]
fn an_epoch_has_one_configuration() {
    let decided: usize =
        (0..SEEDS).map(|seed| run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(decided as u64 > SEEDS, "{decided} decisions prove little");
}

#[test]
fn each_rule_of_deciding_is_needed() {
    use Rule::{DecidedOnly, Finish, Identity, OldVoters, Past, Slot, SyncAccept, SyncPromise};
    for rule in [Finish, OldVoters, Slot, Past, DecidedOnly, Identity, SyncPromise, SyncAccept] {
        let caught = rule.switched_off(|| (0..SEEDS).find_map(|seed| Some((seed, run(seed).err()?))));
        println!("{rule:?}: {caught:?}");
        assert!(caught.is_some(), "nothing goes wrong without {rule:?}");
    }
}
