//! Linearizability tests of the registers. Random schedules must be linearizable. Disabling any one safety
//! rule must make a random or a hand-written schedule fail.

mod history;
mod simulation;

use std::time::Duration;

use bytes::Bytes;
use chinwag_safety::SafetyRule;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use simulation::{Fault, MEMBERS, Message, Simulation};

const CALLS_MAX: usize = 24;
const SCHEDULES: u64 = if cfg!(feature = "long") { 20_000 } else { 500 };

/// Runs a random schedule with message loss, duplication and delay, an unreachable node, crashes and acceptor
/// changes. The rate of each fault is random too.
fn random_schedule(seed: u64, fault: Option<Fault>) -> Simulation {
    random_schedule_of(seed, fault, random_operation)
}

/// Like [`random_schedule`], with operations from `draw_operation`, which is given the rate of deletes.
fn random_schedule_of(
    seed: u64,
    fault: Option<Fault>,
    draw_operation: fn(&Simulation, f64, &mut StdRng) -> RegisterOperation,
) -> Simulation {
    let mut sim = Simulation::new(fault);
    let rng = &mut StdRng::seed_from_u64(seed);
    let [loss, crashes, moves, deletes, delays] = [(); 5].map(|()| [0.0, 0.1, 0.5][rng.random_range(0..3)]);
    let mut unreachable_node = MEMBERS;
    let proposers = rng.random_range(2..=MEMBERS);
    while sim.history.calls.len() < CALLS_MAX {
        let member = rng.random_range(0..proposers);
        let pending =
            (0..sim.history.calls.len()).rfind(|&number| sim.history.calls[number].outcome.is_none());
        match (rng.random_range(0..100), pending) {
            (0..3, _) => drop(sim.begin(member, draw_operation(&sim, deletes, rng))),
            (3, Some(number)) => sim.retry(member, number, rng.random_bool(0.2)),
            (4, _) if rng.random_bool(crashes) => sim.crash(member),
            (5, _) if rng.random_bool(moves) => sim.reconfigure(&random_acceptors(&sim, rng)),
            (6, _) if rng.random_bool(0.3) => sim.time_out(),
            (7, _) => unreachable_node = rng.random_range(0..MEMBERS + 2),
            (8..10, _) => sim.wait(Duration::from_millis(50)),
            (10..40, _) => sim.sync(rng.random_range(0..MEMBERS)),
            (40.., _) if !sim.network.is_empty() => {
                let newest = if rng.random_bool(delays) { 0 } else { sim.network.len().saturating_sub(4) };
                let message = sim.network.remove(rng.random_range(newest..sim.network.len()));
                let is_held = message.acceptor == unreachable_node || message.proposer == unreachable_node;
                if is_held || rng.random_bool(0.05) {
                    sim.network.insert(0, message.clone());
                }
                if !is_held && !rng.random_bool(loss / 3.0) {
                    sim.deliver(message);
                }
            }
            _ => {}
        }
    }
    sim.time_out();
    sim.deliver_all(|_| true);
    assert!(
        matches!(sim.read(0, &[0, 1, 2, 3, 4]), Some(RegisterOutcome::Found(_))) || fault.is_some(),
        "seed {seed} is stuck"
    );
    sim
}

fn random_operation(sim: &Simulation, deletes: f64, rng: &mut StdRng) -> RegisterOperation {
    let expect = match (rng.random_range(0..8), sim.history.seen.clone()) {
        (0..2, _) if rng.random_bool(2.0 * deletes) => return RegisterOperation::GarbageCollect,
        (0..4, _) => return RegisterOperation::Read,
        (4..6, _) => None,
        (_, None) => Some(Expectation::Absent),
        (6, Some(seen)) => Some(Expectation::Value(seen.value)),
        (_, Some(seen)) => Some(Expectation::Version(seen.version)),
    };
    sim.change(rng.random_range(0..4), expect, rng.random_bool(deletes))
}

#[cfg(feature = "long")]
fn random_expiring_operation(sim: &Simulation, deletes: f64, rng: &mut StdRng) -> RegisterOperation {
    match random_operation(sim, deletes, rng) {
        RegisterOperation::RegisterUpdate(change) if rng.random_bool(0.8) => {
            let expires_at_ms = sim.wall_time_ms(0).map(|now_ms| now_ms + rng.random_range(0..4000));
            RegisterOperation::RegisterUpdate(RegisterUpdate { expires_at_ms, ..change })
        }
        RegisterOperation::Read if rng.random_bool(0.1) => RegisterOperation::Expire,
        operation => operation,
    }
}

fn random_acceptors(sim: &Simulation, rng: &mut StdRng) -> Vec<(usize, Vec<usize>)> {
    let former = sim.acceptors();
    let count = [2, 3, 3, 3, 4, 5][rng.random_range(0..6)];
    let members = rand::seq::index::sample(rng, MEMBERS, count);
    members
        .iter()
        .map(|member| (member, former.sample(rng, former.len().div_ceil(2)).copied().collect()))
        .collect()
}

fn is_accept(message: &Message) -> bool {
    matches!(message.request, AcceptorRequest::Paxos(crate::PaxosRequest::Accept(..)))
}

/// Building blocks for hand-written schedules.
impl Simulation {
    /// Lets the proposer on `member` make all the progress it can with the acceptors in `reachable`. Its
    /// messages to other acceptors are lost.
    fn advance(&mut self, member: usize, reachable: &[usize]) {
        for _ in 0..4 {
            self.deliver_all(|message| message.proposer == member && reachable.contains(&message.acceptor));
            self.wait(Duration::from_millis(20));
        }
        self.network.retain(|it| it.proposer != member);
    }

    fn run(
        &mut self,
        member: usize,
        reachable: &[usize],
        operation: RegisterOperation,
    ) -> Option<RegisterOutcome> {
        let number = self.begin(member, operation);
        self.advance(member, reachable);
        self.history.calls[number].outcome.clone()
    }

    fn read(&mut self, member: usize, reachable: &[usize]) -> Option<RegisterOutcome> {
        self.run(member, reachable, RegisterOperation::Read)
    }

    fn write(&mut self, member: usize, reachable: &[usize]) -> Option<RegisterOutcome> {
        self.run(member, reachable, self.change(member as u64, None, false))
    }

    /// Starts a write and completes its prepare phase. Its accept requests stay in flight.
    fn prepare(&mut self, member: usize, reachable: &[usize]) -> usize {
        let number = self.begin(member, self.change(member as u64, None, false));
        self.deliver_all(|message| {
            message.proposer == member && reachable.contains(&message.acceptor) && !is_accept(message)
        });
        self.network.retain(|message| message.proposer != member || is_accept(message));
        number
    }

    /// Runs a write that only one acceptor accepts, and that then times out.
    fn partial_write(&mut self, member: usize, promised: &[usize], accepted: usize) -> usize {
        let number = self.prepare(member, promised);
        self.advance(member, &[accepted]);
        self.time_out();
        number
    }

    /// Runs a write that only acceptor 2 accepts, under a high ballot. Then makes nodes 2, 3 and 4 the
    /// acceptors. Nodes 3 and 4 copy their state from nodes that never saw the write.
    fn reconfigure_after_partial_write(&mut self) {
        for _ in 0..8 {
            self.run(1, &[], RegisterOperation::GarbageCollect);
            self.time_out();
        }
        self.partial_write(1, &[1, 2], 2);
        // Promises need not be transferred, because the new epoch supersedes them.
        self.members[1].written = self.members[0].written.clone();
        self.reconfigure(&[(2, vec![1, 2]), (3, vec![0, 1]), (4, vec![0, 1])]);
    }
}

/// Asserts that `schedule` is linearizable without `fault`, and is not with it.
fn assert_fault_is_caught(fault: Fault, schedule: impl Fn(&mut Simulation)) {
    for fault in [None, Some(fault)] {
        let mut sim = Simulation::new(fault);
        schedule(&mut sim);
        assert_eq!(sim.history.is_linearizable(), fault.is_none(), "{fault:?}: {:#?}", sim.history);
    }
}

#[test]
fn random_schedules_are_linearizable() {
    let seeds = std::env::var("CHINWAG_SCHEDULES").map_or(SCHEDULES, |it| it.parse().unwrap());
    let mut applied = 0;
    for seed in 0..seeds {
        let history = random_schedule(seed, None).history;
        assert!(history.is_linearizable(), "seed {seed}: {history:#?}");
        applied +=
            history.calls.iter().filter(|it| matches!(it.outcome, Some(RegisterOutcome::Applied(_)))).count();
    }
    assert!(applied as u64 > 2 * seeds, "{applied} writes prove little");
}

#[cfg(feature = "long")]
#[test]
fn expiry_is_linearizable_with_skewed_clocks_only_if_it_is_chosen() {
    let violation = |fault| {
        (0..10_000).find(|&seed| {
            !random_schedule_of(seed, fault, random_expiring_operation).history.is_linearizable()
        })
    };
    assert_eq!(violation(None), None);
    assert_ne!(violation(Some(Fault::Without(SafetyRule::ExpiryIsChosen))), None);
}

#[cfg(feature = "long")]
#[test]
fn random_schedules_catch_these_faults() {
    let rules = [
        SafetyRule::PersistBeforeAccept,
        SafetyRule::FastReadNeedsSameBallot,
        SafetyRule::SentMayBeApplied,
        SafetyRule::ApplyChangeOnce,
        SafetyRule::RejectEvicted,
        SafetyRule::RejectAcked,
        SafetyRule::RecordMismatch,
        SafetyRule::PurgeAwaitsAllAcceptors,
        SafetyRule::WatermarkRejects,
        SafetyRule::StartAboveWatermark,
    ];
    let shortcuts = [Fault::BallotNotSpent, Fault::BallotRaised, Fault::EarlyMismatch, Fault::NackTrusted];
    let is_missed = |&fault: &Fault| {
        (0..SCHEDULES).all(|seed| random_schedule(seed, Some(fault)).history.is_linearizable())
    };
    let missed: Vec<_> = rules.map(Fault::Without).into_iter().chain(shortcuts).filter(is_missed).collect();
    assert_eq!(missed, []);
}

/// Returns a list that is identified as a write of `client` would be.
fn list(sim: &Simulation, client: u64) -> RegisterOperation {
    let RegisterOperation::RegisterUpdate(RegisterUpdate { id, acked_before_us, .. }) =
        sim.change(client, None, false)
    else {
        unreachable!("a change is an update")
    };
    RegisterOperation::Apply(RegisterList { id, acked_before_us, expect: None })
}

#[test]
fn list_that_another_proposer_has_completed_is_not_applied_again() {
    for length in [1, 100] {
        let mut sim = Simulation::new(None);
        let start = "v".repeat(length);
        let RegisterOperation::RegisterUpdate(write) = sim.change(0, None, false) else { unreachable!() };
        sim.run(
            0,
            &[0, 1],
            RegisterOperation::RegisterUpdate(RegisterUpdate { value: Some(start.clone().into()), ..write }),
        );
        // Only acceptor 0 accepts the list. A read through another proposer then completes the proposal.
        let number = sim.begin(0, list(&sim, 1));
        sim.advance(0, &[0]);
        sim.time_out();
        let applied =
            RegisterValue { value: format!("{start}{number}").into(), version: 2, expires_at_ms: None };
        assert_eq!(sim.read(1, &[0, 1]), Some(RegisterOutcome::Found(Some(applied.clone()))));

        sim.retry(2, number, false);
        sim.advance(2, &[1, 2]);
        let expected = if length == 1 {
            RegisterOutcome::Replied(Some(2), applied.value.clone())
        } else {
            RegisterOutcome::Applied(2)
        };
        assert_eq!(sim.history.calls[number].outcome, Some(expected));
        assert_eq!(sim.read(1, &[1, 2]), Some(RegisterOutcome::Found(Some(applied))));
    }
}

#[test]
fn list_that_wrote_nothing_writes_nothing_when_it_is_repeated() {
    let write = ListEffect {
        write: Some(RegisterWrite { value: Some("v".into()), ..RegisterWrite::default() }),
        replies: Bytes::new(),
    };
    let short = Bytes::from("no");
    for (replies, repeated) in [
        (short.clone(), RegisterOutcome::Replied(None, short)),
        (vec![0; 100].into(), RegisterOutcome::Cancelled),
    ] {
        let (mut state, list) = (RegisterState::default(), list(&Simulation::new(None), 1));
        state.apply(&list, |_| ListEffect { write: None, replies });
        assert_eq!(state.apply(&list, |_| write.clone()), repeated);
        assert_eq!(state.current(), None);
    }
}

#[test]
fn ballot_is_cached_only_after_majority_promised_it() {
    assert_fault_is_caught(Fault::PreparedByMinority, |sim| {
        sim.partial_write(3, &[0, 1], 0);
        sim.write(4, &[1, 2]);
        // Two no-op rounds raise node 3's ballot above that of the write.
        sim.run(3, &[0], RegisterOperation::GarbageCollect);
        sim.time_out();
        sim.run(3, &[0, 1], RegisterOperation::GarbageCollect);
        sim.read(4, &[0, 1]);
    });
}

#[test]
fn prepared_ballot_is_invalid_in_later_epoch() {
    assert_fault_is_caught(Fault::Without(SafetyRule::PreparedInSameEpoch), |sim| {
        sim.write(0, &[0, 1]);
        sim.reconfigure_after_partial_write();
        sim.write(0, &[3, 4]);
        sim.read(3, &[2, 3]);
    });
}

#[test]
fn low_round_of_new_epoch_beats_high_round_of_old_epoch() {
    assert_fault_is_caught(Fault::Without(SafetyRule::OrderBallotsByEpoch), |sim| {
        sim.reconfigure_after_partial_write();
        sim.write(4, &[3, 4]);
        sim.read(3, &[2, 3]);
    });
}

#[test]
fn transferred_ballots_do_not_count_as_read_quorum() {
    assert_fault_is_caught(Fault::Without(SafetyRule::FastReadNeedsCurrentEpoch), |sim| {
        sim.partial_write(0, &[0, 1], 0);
        sim.reconfigure_after_partial_write();
        sim.read(4, &[3, 4]);
        sim.read(3, &[2, 3]);
    });
}

#[test]
fn restarted_proposer_does_not_reuse_ballots() {
    assert_fault_is_caught(Fault::Without(SafetyRule::PromiseOnce), |sim| {
        sim.partial_write(3, &[0, 1], 2);
        sim.crash(3);
        sim.write(3, &[0, 1]);
        sim.read(4, &[1, 2]);
    });
}

#[test]
fn a_promise_survives_a_crash() {
    assert_fault_is_caught(Fault::Without(SafetyRule::PersistBeforePromise), |sim| {
        sim.prepare(3, &[0, 1]);
        sim.prepare(4, &[1, 2]);
        sim.crash(1);
        sim.advance(3, &[0, 1]);
        sim.advance(4, &[1, 2]);
    });
}

#[test]
fn read_sees_only_durable_state() {
    assert_fault_is_caught(Fault::Without(SafetyRule::PersistBeforeRead), |sim| {
        sim.prepare(3, &[0, 1]);
        sim.begin(4, RegisterOperation::Read);
        while !sim.network.is_empty() {
            let message = sim.network.remove(0);
            sim.deliver(message);
        }
        (0..MEMBERS).for_each(|it| sim.crash(it));
        sim.read(4, &[0, 1]);
    });
}

#[test]
fn promise_survives_garbage_collection() {
    assert_fault_is_caught(Fault::Without(SafetyRule::WatermarkKeepsPromises), |sim| {
        sim.begin(0, RegisterOperation::GarbageCollect);
        sim.deliver_all(|it| !matches!(it.request, AcceptorRequest::Purge(_)));
        sim.prepare(3, &[0, 1]);
        sim.prepare(4, &[1, 2]);
        sim.advance(0, &[0, 1, 2]);
        sim.advance(3, &[0, 1]);
        sim.advance(4, &[1, 2]);
    });
}

#[test]
fn change_is_not_reapplied_after_delete_and_garbage_collection() {
    assert_fault_is_caught(Fault::Without(SafetyRule::RejectEvicted), |sim| {
        let change = sim.partial_write(3, &[0, 1], 0);
        sim.read(4, &[0, 1]);
        sim.run(4, &[0, 1], sim.change(4, None, true));
        sim.run(4, &[0, 1, 2], RegisterOperation::GarbageCollect);
        assert!(sim.members.iter().all(|it| it.written.record.is_none()));
        sim.retry(3, change, false);
        sim.advance(3, &[0, 1]);
    });
}

#[test]
fn shrinking_from_five_acceptors_needs_transfer_from_three() {
    for sources in [vec![2, 3, 4], vec![3, 4]] {
        let mut sim = Simulation::new(None);
        sim.reconfigure(&[0, 1, 2, 3, 4].map(|it| (it, vec![0, 1])));
        sim.write(0, &[0, 1, 2]);
        sim.reconfigure(&[2, 3, 4].map(|it| (it, sources.clone())));
        sim.read(4, &[3, 4]);
        assert_eq!(sim.history.is_linearizable(), sources.len() == 3);
    }
}

#[test]
fn proposer_delayed_by_two_epochs_sees_intervening_writes() {
    let mut sim = Simulation::new(None);
    let late = sim.prepare(3, &[0, 1]);
    sim.reconfigure(&[2, 3, 4].map(|it| (it, vec![0, 1])));
    assert_eq!(sim.write(4, &[3, 4]), Some(RegisterOutcome::Applied(1)));
    sim.reconfigure(&[0, 1, 2].map(|it| (it, vec![2, 3])));
    sim.advance(3, &[0, 1]);
    assert_eq!(sim.history.calls[late].outcome, Some(RegisterOutcome::Applied(2)));
}

#[test]
fn reads_and_repeated_writes_take_one_round_and_are_batched() {
    let mut sim = Simulation::new(None);
    let all = &[0, 1, 2];
    assert_eq!((sim.read(0, all), sim.rounds), (Some(RegisterOutcome::Found(None)), 1));
    assert!(sim.members.iter().all(|it| it.written.record.is_none()));
    assert_eq!((sim.write(0, all), sim.rounds), (Some(RegisterOutcome::Applied(1)), 3));
    assert_eq!((sim.read(1, all).is_some(), sim.rounds), (true, 4));
    assert_eq!((sim.write(0, all), sim.rounds), (Some(RegisterOutcome::Applied(2)), 5));
    for client in 0..9 {
        sim.begin(0, sim.change(client, None, false));
    }
    assert_eq!((sim.write(0, all), sim.rounds), (Some(RegisterOutcome::Applied(12)), 7));
}

#[test]
fn operation_id_round_trips_and_check_digits_detect_typos() {
    let id = OperationId { created_at_us: 0x6_5432_10ab_cdef, client: u64::MAX };
    assert_eq!(id.to_string().parse(), Ok(id));
    for wrong in [id.to_string().replacen('6', "7", 1), id.to_string()[1..].to_owned(), String::new()] {
        assert_eq!(wrong.parse::<OperationId>(), Err(OperationIdError));
    }
}

#[test]
fn disk_format_is_stable() {
    let mut sim = Simulation::new(None);
    sim.write(3, &[0, 1]);
    let promised = [1, 2, 3, 0];
    let accepted = [1, 1, 1, 3, 0];
    let created_at = [128, 142, 206, 28];
    let expected =
        [&promised[..], &accepted, &[1, 1, b'1', 0, 1, 0, 1], &created_at, &[3], &created_at, &[1, 1, 0]]
            .concat();
    assert_eq!(postcard::to_vec(sim.members[0].written.record.as_ref().unwrap()).unwrap(), expected);
    assert_eq!(
        postcard::to_vec(&GcWatermark { version: 5, created_at_us: 6, ..GcWatermark::default() }).unwrap(),
        [0, 0, 0, 0, 5, 6]
    );
}
