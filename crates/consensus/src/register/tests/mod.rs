//! Random schedules are linearizable; without any one rule, one of them or a directed one is not.

mod history;
mod world;

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::rule::Rule;
use world::{Fault, MEMBERS, Message, World};

const CALLS_MAX: usize = 24;

/// Loss, repetition, delay, a member out of reach, crashes, changes of acceptors; how much of each is drawn too.
fn random_schedule(seed: u64, fault: Option<Fault>) -> World {
    let (mut world, rng) = (World::new(fault), &mut StdRng::seed_from_u64(seed));
    let [loss, crashes, moves, deletes, delays] = [(); 5].map(|()| [0.0, 0.1, 0.5][rng.random_range(0..3)]);
    let (mut away, proposers) = (MEMBERS, rng.random_range(2..=MEMBERS));
    while world.history.calls.len() < CALLS_MAX {
        let member = rng.random_range(0..proposers);
        let open = (0..world.history.calls.len()).rfind(|&it| world.history.calls[it].outcome.is_none());
        match (rng.random_range(0..100), open) {
            (0..3, _) => drop(world.begin(member, random_operation(&world, deletes, rng))),
            (3, Some(number)) => world.repeat(member, number, rng.random_bool(0.2)),
            (4, _) if rng.random_bool(crashes) => world.crash(member),
            (5, _) if rng.random_bool(moves) => world.reconfigure(&random_acceptors(&world, rng)),
            (6, _) if rng.random_bool(0.3) => world.time_out(),
            (7, _) => away = rng.random_range(0..MEMBERS + 2),
            (8..10, _) => world.wait(Duration::from_millis(50)),
            (10..40, _) => world.sync(rng.random_range(0..MEMBERS)),
            (40.., _) if !world.network.is_empty() => {
                let newest = if rng.random_bool(delays) { 0 } else { world.network.len().saturating_sub(4) };
                let message = world.network.remove(rng.random_range(newest..world.network.len()));
                let is_held = message.acceptor == away || message.proposer == away;
                if is_held || rng.random_bool(0.05) {
                    world.network.insert(0, message.clone());
                }
                if !is_held && !rng.random_bool(loss / 3.0) {
                    world.deliver(message);
                }
            }
            _ => {}
        }
    }
    world.time_out();
    world.deliver_all(|_| true);
    assert!(
        matches!(world.read(0, &[0, 1, 2, 3, 4]), Some(Outcome::Found(_))) || fault.is_some(),
        "seed {seed} is stuck"
    );
    world
}

fn random_operation(world: &World, deletes: f64, rng: &mut StdRng) -> Operation {
    let expect = match (rng.random_range(0..8), world.history.seen.clone()) {
        (0..2, _) if rng.random_bool(2.0 * deletes) => return Operation::Sweep,
        (0..4, _) => return Operation::Read,
        (4..6, _) => None,
        (_, None) => Some(Expect::Absent),
        (6, Some(seen)) => Some(Expect::Value(seen.value)),
        (_, Some(seen)) => Some(Expect::Version(seen.version)),
    };
    world.change(rng.random_range(0..4), expect, rng.random_bool(deletes))
}

fn random_acceptors(world: &World, rng: &mut StdRng) -> Vec<(usize, Vec<usize>)> {
    let (former, count) = (world.acceptors(), [2, 3, 3, 3, 4, 5][rng.random_range(0..6)]);
    let members = rand::seq::index::sample(rng, MEMBERS, count);
    members.iter().map(|it| (it, former.sample(rng, former.len().div_ceil(2)).copied().collect())).collect()
}

fn is_accept(message: &Message) -> bool {
    matches!(message.ask, Ask::Vote(crate::Ask::Accept(..)))
}

/// Steps of directed schedules.
impl World {
    /// Lets a member go as far as it can with these acceptors. What it sends to others is lost.
    fn go_on(&mut self, member: usize, through: &[usize]) {
        for _ in 0..4 {
            self.deliver_all(|it| it.proposer == member && through.contains(&it.acceptor));
            self.wait(Duration::from_millis(20));
        }
        self.network.retain(|it| it.proposer != member);
    }

    fn run(&mut self, member: usize, through: &[usize], operation: Operation) -> Option<Outcome> {
        let number = self.begin(member, operation);
        self.go_on(member, through);
        self.history.calls[number].outcome.clone()
    }

    fn read(&mut self, member: usize, through: &[usize]) -> Option<Outcome> {
        self.run(member, through, Operation::Read)
    }

    fn write(&mut self, member: usize, through: &[usize]) -> Option<Outcome> {
        self.run(member, through, self.change(member as u64, None, false))
    }

    /// Begins a write and has it promised; its accept stays on its way.
    fn prepare(&mut self, member: usize, through: &[usize]) -> usize {
        let number = self.begin(member, self.change(member as u64, None, false));
        self.deliver_all(|it| it.proposer == member && through.contains(&it.acceptor) && !is_accept(it));
        self.network.retain(|it| it.proposer != member || is_accept(it));
        number
    }

    /// A write that one acceptor gets, and that then runs out of time.
    fn half_write(&mut self, member: usize, promised: &[usize], accepted: usize) -> usize {
        let number = self.prepare(member, promised);
        self.go_on(member, &[accepted]);
        self.time_out();
        number
    }

    /// Acceptor 2 alone has a write under a high ballot; then 3 and 4, which know nothing of it, join it.
    fn move_past_a_half_write(&mut self) {
        for _ in 0..8 {
            self.run(1, &[], Operation::Sweep);
            self.time_out();
        }
        self.half_write(1, &[1, 2], 2);
        // Promises need not be copied: the epoch outbids them.
        self.members[1].written = self.members[0].written.clone();
        self.reconfigure(&[(2, vec![1, 2]), (3, vec![0, 1]), (4, vec![0, 1])]);
    }
}

/// A schedule is linearizable, and is not with the fault.
fn goes_wrong(fault: Fault, schedule: impl Fn(&mut World)) {
    for fault in [None, Some(fault)] {
        let mut world = World::new(fault);
        schedule(&mut world);
        assert_eq!(world.history.is_linearizable(), fault.is_none(), "{fault:?}: {:#?}", world.history);
    }
}

#[test]
fn random_schedules_are_linearizable() {
    let seeds = std::env::var("CHINWAG_SCHEDULES").map_or(20_000, |it| it.parse().unwrap());
    let mut applied = 0;
    for seed in 0..seeds {
        let history = random_schedule(seed, None).history;
        assert!(history.is_linearizable(), "seed {seed}: {history:#?}");
        applied += history.calls.iter().filter(|it| matches!(it.outcome, Some(Outcome::Applied(_)))).count();
    }
    assert!(applied as u64 > 2 * seeds, "{applied} writes prove little");
}

#[test]
fn random_schedules_catch_these_faults() {
    let rules = [
        Rule::SyncAccept,
        Rule::ReadSame,
        Rule::Sent,
        Rule::Dedup,
        Rule::Evicted,
        Rule::Settled,
        Rule::RecordMiss,
        Rule::ForgetAll,
        Rule::Floor,
        Rule::FreshFloor,
    ];
    let shortcuts =
        [Fault::BallotNotSpent, Fault::BallotRaised, Fault::MismatchAtOnce, Fault::RefusalTrusted];
    let is_missed =
        |&fault: &Fault| (0..20_000).all(|seed| random_schedule(seed, Some(fault)).history.is_linearizable());
    let missed: Vec<_> = rules.map(Fault::Without).into_iter().chain(shortcuts).filter(is_missed).collect();
    assert_eq!(missed, []);
}

#[test]
fn a_ballot_is_kept_only_once_a_majority_has_promised_it() {
    goes_wrong(Fault::KeptByMinority, |w| {
        w.half_write(3, &[0, 1], 0);
        w.write(4, &[1, 2]);
        // Two rounds that change nothing take its ballot past that of the write.
        w.run(3, &[0], Operation::Sweep);
        w.time_out();
        w.run(3, &[0, 1], Operation::Sweep);
        w.read(4, &[0, 1]);
    });
}

#[test]
fn a_kept_ballot_ends_with_its_epoch() {
    goes_wrong(Fault::Without(Rule::KeptEpoch), |w| {
        w.write(0, &[0, 1]);
        w.move_past_a_half_write();
        w.write(0, &[3, 4]);
        w.read(3, &[2, 3]);
    });
}

#[test]
fn a_low_round_of_a_new_epoch_outbids_a_high_one_of_the_old() {
    goes_wrong(Fault::Without(Rule::EpochBallot), |w| {
        w.move_past_a_half_write();
        w.write(4, &[3, 4]);
        w.read(3, &[2, 3]);
    });
}

#[test]
fn equal_ballots_that_were_copied_are_no_majority() {
    goes_wrong(Fault::Without(Rule::ReadOld), |w| {
        w.half_write(0, &[0, 1], 0);
        w.move_past_a_half_write();
        w.read(4, &[3, 4]);
        w.read(3, &[2, 3]);
    });
}

#[test]
fn a_proposer_that_restarts_uses_no_ballot_again() {
    goes_wrong(Fault::Without(Rule::Strict), |w| {
        w.half_write(3, &[0, 1], 2);
        w.crash(3);
        w.write(3, &[0, 1]);
        w.read(4, &[1, 2]);
    });
}

#[test]
fn a_promise_survives_a_crash() {
    goes_wrong(Fault::Without(Rule::SyncPromise), |w| {
        w.prepare(3, &[0, 1]);
        w.prepare(4, &[1, 2]);
        w.crash(1);
        w.go_on(3, &[0, 1]);
        w.go_on(4, &[1, 2]);
    });
}

#[test]
fn a_read_is_shown_only_what_survives_a_crash() {
    goes_wrong(Fault::Without(Rule::SyncRead), |w| {
        w.prepare(3, &[0, 1]);
        w.begin(4, Operation::Read);
        while !w.network.is_empty() {
            let message = w.network.remove(0);
            w.deliver(message);
        }
        (0..MEMBERS).for_each(|it| w.crash(it));
        w.read(4, &[0, 1]);
    });
}

#[test]
fn a_promise_outlasts_the_record_that_is_forgotten() {
    goes_wrong(Fault::Without(Rule::FloorTop), |w| {
        w.begin(0, Operation::Sweep);
        w.deliver_all(|it| !matches!(it.ask, Ask::Forget(_)));
        w.prepare(3, &[0, 1]);
        w.prepare(4, &[1, 2]);
        w.go_on(0, &[0, 1, 2]);
        w.go_on(3, &[0, 1]);
        w.go_on(4, &[1, 2]);
    });
}

#[test]
fn a_change_that_was_finished_deleted_and_forgotten_is_not_applied_again() {
    goes_wrong(Fault::Without(Rule::Evicted), |w| {
        let change = w.half_write(3, &[0, 1], 0);
        w.read(4, &[0, 1]);
        w.run(4, &[0, 1], w.change(4, None, true));
        w.run(4, &[0, 1, 2], Operation::Sweep);
        assert!(w.members.iter().all(|it| it.written.record.is_none()));
        w.repeat(3, change, false);
        w.go_on(3, &[0, 1]);
    });
}

#[test]
fn five_acceptors_become_three_only_by_copying_three() {
    for sources in [vec![2, 3, 4], vec![3, 4]] {
        let mut w = World::new(None);
        w.reconfigure(&[0, 1, 2, 3, 4].map(|it| (it, vec![0, 1])));
        w.write(0, &[0, 1, 2]);
        w.reconfigure(&[2, 3, 4].map(|it| (it, sources.clone())));
        w.read(4, &[3, 4]);
        assert_eq!(w.history.is_linearizable(), sources.len() == 3);
    }
}

#[test]
fn a_proposer_that_wakes_two_epochs_later_builds_on_what_it_missed() {
    let mut w = World::new(None);
    let late = w.prepare(3, &[0, 1]);
    w.reconfigure(&[2, 3, 4].map(|it| (it, vec![0, 1])));
    assert_eq!(w.write(4, &[3, 4]), Some(Outcome::Applied(1)));
    w.reconfigure(&[0, 1, 2].map(|it| (it, vec![2, 3])));
    w.go_on(3, &[0, 1]);
    assert_eq!(w.history.calls[late].outcome, Some(Outcome::Applied(2)));
}

#[test]
fn reads_and_further_writes_take_one_round_and_what_waits_shares_one() {
    let (mut w, all) = (World::new(None), &[0, 1, 2]);
    assert_eq!((w.read(0, all), w.rounds), (Some(Outcome::Found(None)), 1));
    assert!(w.members.iter().all(|it| it.written.record.is_none()));
    assert_eq!((w.write(0, all), w.rounds), (Some(Outcome::Applied(1)), 3));
    assert_eq!((w.read(1, all).is_some(), w.rounds), (true, 4));
    assert_eq!((w.write(0, all), w.rounds), (Some(Outcome::Applied(2)), 5));
    for client in 0..9 {
        w.begin(0, w.change(client, None, false));
    }
    assert_eq!((w.write(0, all), w.rounds), (Some(Outcome::Applied(12)), 7));
}

#[test]
fn an_id_survives_its_text_and_a_wrong_digit_is_noticed() {
    let id = OperationId { born: 0x6_5432_10ab_cdef, client: u64::MAX };
    assert_eq!(id.to_string().parse(), Ok(id));
    for wrong in [id.to_string().replacen('6', "7", 1), id.to_string()[1..].to_owned(), String::new()] {
        assert_eq!(wrong.parse::<OperationId>(), Err(IdError));
    }
}

#[test]
fn the_bytes_on_disk_stay_as_they_are() {
    let mut w = World::new(None);
    w.write(3, &[0, 1]);
    let (promised, accepted, born) = ([1, 2, 3, 0], [1, 1, 1, 3, 0], [128, 142, 206, 28]);
    let expected =
        [&promised[..], &accepted, &[1, 1, b'1', 1, 0, 1], &born, &[3], &born, &[1, 1, 0]].concat();
    assert_eq!(postcard::to_stdvec(w.members[0].written.record.as_ref().unwrap()).unwrap(), expected);
    assert_eq!(
        postcard::to_stdvec(&Floor { version: 5, born: 6, ..Floor::default() }).unwrap(),
        [0, 0, 0, 0, 5, 6]
    );
}
