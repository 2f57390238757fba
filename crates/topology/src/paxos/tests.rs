//! Randomised tests of reconfiguration: five nodes propose changes concurrently while messages are lost,
//! duplicated and reordered, nodes crash, and disks are lost. No epoch may be decided twice, and every
//! decision must follow the configuration on which it was proposed.

use std::collections::BTreeMap;

use chinwag_membership::{
    ClusterParameters, KeySpace, Name, Partitioner, Partitions, ReplicationFactor, Tokens,
};
use chinwag_safety::without_rule;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{Bucket, ClusterVersion, ConfigurationChange, NodeReport};

const MEMBERS: usize = 5;
const SEEDS: u64 = if cfg!(feature = "long") { 2_000 } else { 200 };

#[derive(Clone)]
enum Message {
    Request(PaxosRequest<ProposedConfiguration>),
    Response(PaxosResponse<ProposedConfiguration>),
}

struct Simulation {
    rng: StdRng,
    names: Vec<Name>,
    memory: Vec<VoterState>,
    disks: Vec<VoterState>,
    /// Each ballot, with its proposer and the configuration on which it builds.
    attempts: Vec<(usize, ConfigurationId, ReconfigurationBallot)>,
    /// The messages in flight, each with the index of its ballot and of its voter.
    network: Vec<(usize, usize, Message)>,
    decided: BTreeMap<u64, ProposedConfiguration>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let names: Vec<Name> = (0..MEMBERS).map(|index| Name::new(format!("m{index}")).unwrap()).collect();
        let parameters = ClusterParameters {
            partitions: Partitions::new(1).unwrap(),
            partitioner: Partitioner::Md5,
            key_space: KeySpace::Bytes,
            initial_n: ReplicationFactor::new(1).unwrap(),
        };
        let first_member = (names[0].clone(), Tokens::Derived { count: 1 });
        let buckets = vec![Bucket::new("default")];
        let initial = VoterState::new(ClusterConfiguration::bootstrap(
            parameters,
            buckets,
            first_member,
            0,
            ClusterVersion::NEWEST,
        ));
        let memory: Vec<VoterState> =
            (0..MEMBERS as u64).map(|storage_id| VoterState { storage_id, ..initial.clone() }).collect();
        let rng = StdRng::seed_from_u64(seed);
        let disks = memory.clone();
        let mut simulation = Self {
            rng,
            names,
            memory,
            disks,
            attempts: Vec::new(),
            network: Vec::new(),
            decided: BTreeMap::new(),
        };
        let three = simulation.next_configuration(&initial.configuration, 0b111).unwrap();
        (0..MEMBERS).for_each(|member| simulation.learn(member, &three).unwrap());
        simulation
    }

    /// Returns a successor of `newest` whose members are given by the bit mask `members`. The successor also
    /// gets a unique bucket, so that it differs from every other proposal.
    fn next_configuration(
        &mut self,
        newest: &ClusterConfiguration,
        members: u8,
    ) -> Option<ProposedConfiguration> {
        let bucket = Some(Bucket { siblings_max: Some(self.attempts.len()), ..Bucket::new("b") });
        let mut change = ConfigurationChange { bucket, ..ConfigurationChange::default() };
        let mut reports = BTreeMap::new();
        for (index, name) in self.names.iter().enumerate() {
            let storage_id = self.memory[index].storage_id;
            let version = newest.id().clone();
            reports.insert(
                name.id(),
                NodeReport { storage_id, configuration_id: version, hints: 1, ..NodeReport::default() },
            );
            if members >> index & 1 == 1 {
                change.join.push((name.clone(), Tokens::Derived { count: 1 }));
            } else if newest.is_current_member(name.id()) {
                change.leave.push(name.clone());
            }
        }
        newest.next(&change, &reports).ok()?.map(Arc::new)
    }

    fn learn(&mut self, member: usize, decided: &ProposedConfiguration) -> Result<(), &'static str> {
        if self.decided.entry(decided.id().epoch()).or_insert_with(|| decided.clone()) != decided {
            return Err("an epoch has two configurations");
        }
        if let Some(learned) = self.memory[member].after_learning(decided, self.names[member].id()) {
            (self.memory[member], self.disks[member]) = (learned.clone(), learned);
        }
        Ok(())
    }

    fn broadcast(&mut self, attempt: usize, request: &PaxosRequest<ProposedConfiguration>) {
        let voters =
            (0..MEMBERS).filter(|&index| self.attempts[attempt].2.voters.contains(&self.names[index].id()));
        self.network.extend(voters.map(|to| (attempt, to, Message::Request(request.clone()))));
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let member = self.rng.random_range(0..MEMBERS);
        let newest = self.memory[member].configuration.clone();
        match self.rng.random_range(0..100) {
            0..7 => {
                let members = self.rng.random();
                let Some(wanted) = self.next_configuration(&newest, members) else { return Ok(()) };
                let number = self.attempts.len();
                let ballot =
                    Ballot { epoch: newest.id().epoch(), round: number as u64 + 1, member: 0, generation: 0 };
                let (attempt, request) = ReconfigurationBallot::begin(&newest, wanted, ballot);
                self.attempts.push((member, newest.id().clone(), attempt));
                self.broadcast(number, &request);
            }
            7..17 => {
                let accepted = self.memory[member].accepted();
                without_rule!(SpreadDecidedOnly, let newest = accepted.cloned().unwrap_or(newest));
                let learner = self.rng.random_range(0..MEMBERS);
                self.learn(learner, &newest)?;
            }
            17..27 => self.memory[member] = self.disks[member].clone(),
            27 => {
                self.disks[member] = VoterState {
                    storage_id: self.rng.random(),
                    ..VoterState::new(ClusterConfiguration::clone(&newest))
                };
                self.memory[member] = self.disks[member].clone();
            }
            _ if self.network.is_empty() => {}
            roll => {
                let index = self.rng.random_range(0..self.network.len());
                let (attempt, voter, message) =
                    if roll < 32 { self.network[index].clone() } else { self.network.swap_remove(index) };
                if roll < 94 {
                    self.deliver(attempt, voter, message)?;
                }
            }
        }
        Ok(())
    }

    fn deliver(&mut self, number: usize, voter: usize, message: Message) -> Result<(), &'static str> {
        let id = self.names[voter].id();
        let &mut (proposer, ref after, ref mut attempt) = &mut self.attempts[number];
        match message {
            Message::Request(request) => {
                let is_prepare = matches!(request, PaxosRequest::Prepare(_));
                let Some(reply) = self.memory[voter].vote(id, after, request) else { return Ok(()) };
                let is_persisted = matches!(reply, AcceptorReply::AfterSync(_));
                without_rule!(PersistBeforePromise, let is_persisted = is_persisted && !is_prepare);
                without_rule!(PersistBeforeAccept, let is_persisted = is_persisted && is_prepare);
                if is_persisted {
                    self.disks[voter] = self.memory[voter].clone();
                }
                let (AcceptorReply::Immediate(response) | AcceptorReply::AfterSync(response)) = reply;
                self.network.push((number, voter, Message::Response(response)));
            }
            Message::Response(response) => match attempt.handle(id, response) {
                Some(BallotAction::Broadcast(request)) => self.broadcast(number, &request),
                Some(BallotAction::Decided(decided)) if !decided.id().descends_from(after) => {
                    return Err("the past is decided again");
                }
                Some(BallotAction::Decided(decided)) => self.learn(proposer, &decided)?,
                Some(BallotAction::Preempted(_)) | None => {}
            },
        }
        Ok(())
    }
}

/// Runs one schedule. Returns the number of decided epochs, or the invariant violation.
fn run(seed: u64) -> Result<usize, &'static str> {
    let mut simulation = Simulation::new(seed);
    (0..300).try_for_each(|_| simulation.step()).map(|()| simulation.decided.len() - 1)
}

#[test]
fn each_epoch_decides_one_configuration() {
    let decided: usize =
        (0..SEEDS).map(|seed| run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(decided as u64 > SEEDS, "{decided} decisions prove little");
}

#[cfg(feature = "long")]
#[test]
fn disabling_any_paxos_rule_violates_safety() {
    use chinwag_safety::SafetyRule::{
        AdoptAcceptedValue, CheckStorageId, CurrentVotersDecide, PersistBeforeAccept, PersistBeforePromise,
        ResetAcceptorState, SpreadDecidedOnly, VoteOnNextEpochOnly,
    };
    for rule in [
        AdoptAcceptedValue,
        CurrentVotersDecide,
        ResetAcceptorState,
        VoteOnNextEpochOnly,
        SpreadDecidedOnly,
        CheckStorageId,
        PersistBeforePromise,
        PersistBeforeAccept,
    ] {
        let caught = rule.with_disabled(|| (0..SEEDS).find_map(|seed| Some((seed, run(seed).err()?))));
        println!("{rule:?}: {caught:?}");
        assert!(caught.is_some(), "nothing goes wrong without {rule:?}");
    }
}
