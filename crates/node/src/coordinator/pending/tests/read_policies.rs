//! Tests of speculative retries and of blocking read repair in the coordinator's state machine.

use std::assert_matches;

use super::*;

const RETRY: Duration = ReadPolicy::DEFAULT.speculative_retry;

fn has(seq: u64) -> Result<ReplicaResponse, &'static str> {
    Ok(ReplicaResponse::State(state(seq)))
}

fn responders(actions: &[CoordinatorAction<()>]) -> &[NodeId] {
    let [CoordinatorAction::RespondToGet(outcome)] = actions else { panic!("{actions:?}") };
    &outcome.replicas
}

#[test]
fn get_from_the_nearest_replicas_contacts_no_other_if_they_respond_in_time() {
    let mut get = Fixture::get_from_nearest(2);
    get.respond(0, has(1));
    get.respond(1, has(1));
    assert_eq!(responders(&get.take_actions()), &get.members[..2]);
    assert_eq!((get.contacted.len(), get.pending.next_deadline()), (2, None));
}

#[test]
fn failed_or_incomplete_replica_is_replaced_at_once() {
    for response in [Err("no"), Ok(ReplicaResponse::IncompleteState(state(1)))] {
        let mut get = Fixture::get_from_nearest(2);
        get.respond(1, response);
        get.respond(2, has(1));
        get.respond(0, has(1));
        assert_eq!(responders(&get.take_actions())[..2], [get.members[2], get.members[0]]);
    }
}

#[test]
fn each_speculative_retry_contacts_one_more_replica_and_a_late_response_still_counts() {
    let mut get = Fixture::get_from_nearest(1);
    assert_eq!((get.run_timer(), get.contacted.len()), (RETRY, 2));
    assert_eq!((get.run_timer(), get.contacted.len()), (2 * RETRY, 3));
    get.respond(0, has(1));
    assert_eq!(responders(&get.take_actions()), &get.members[..1]);
    get.expire();
}

#[test]
fn get_that_has_responded_retries_no_more() {
    let mut get = Fixture::get_from_nearest(1);
    get.run_timer();
    get.respond(1, has(1));
    get.respond(0, Err("no"));
    assert_eq!((get.contacted.len(), get.pending.next_deadline()), (2, None));
}

/// Runs a get with blocking read repair, in which the first primary has a version that the second one lacks.
/// Returns the get, and the outcome that waits for the repair.
fn get_that_needs_repair() -> (Fixture, GetOutcome<()>) {
    let client = WaitingClient::new((), OPTIONS, true);
    let mut get = Fixture::begin(|view| {
        RequestKind::Get(PendingGet::new(
            client,
            Instant::now(),
            any_replicas(view, 2),
            ReadRepair::Blocking,
            None,
        ))
    });
    get.respond(0, has(1));
    get.respond(1, Ok(ReplicaResponse::State(Arc::default())));
    let Some(CoordinatorAction::RespondToGet(outcome)) = get.take_actions().pop() else { panic!() };
    (get, outcome)
}

/// Begins the repair of that get, with the third primary as a spare.
fn blocking_repair() -> Fixture {
    let (_, mut outcome) = get_that_needs_repair();
    let progress = *outcome.repair.take().unwrap();
    Fixture::begin_with(|view, primaries| {
        let stale = PerReplica::from(&progress.stale[..]);
        let spares = SpareReplicas::new(&ReadPolicy::DEFAULT, [primaries[2]].into(), |_| ());
        let get =
            BlockedGet { outcome, progress, requirement: any_replicas(view, 2), spares, failed: Vec::new() };
        (RequestKind::ReadRepair(PendingRepair { state: state(1), blocked: Some(Box::new(get)) }), stale)
    })
}

#[test]
fn replica_that_responds_after_a_blocking_repair_began_is_repaired_in_the_background() {
    let (mut get, _) = get_that_needs_repair();
    get.respond(2, Ok(ReplicaResponse::State(Arc::default())));
    let actions = get.take_actions();
    let [CoordinatorAction::ReadRepair { stale, .. }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(stale, &[get.contacted[2].1]);
}

#[test]
fn blocked_get_responds_once_the_stale_replica_or_a_spare_has_its_result() {
    for index in [0, 1] {
        let mut repair = blocking_repair();
        assert_eq!((repair.run_timer(), repair.contacted.len()), (RETRY, 2));
        assert!(repair.take_actions().is_empty());
        repair.respond(index, Ok(ReplicaResponse::Stored));
        let actions = repair.take_actions();
        assert_matches!(actions[0], CoordinatorAction::CountReadRepair);
        assert_eq!(responders(&actions[1..]), &repair.members[..2]);
    }
}

#[test]
fn blocked_get_fails_if_its_result_reaches_too_few_replicas() {
    let mut repair = blocking_repair();
    repair.respond(0, Err("the disk is full"));
    repair.run_timer();
    repair.expire();
    let actions = repair.take_actions();
    let (code, message) = rejection(&actions);
    assert_eq!(code, ErrorCode::Unknown);
    assert!(message.contains("1 of 2 required replicas have the result; m1: the disk is full"), "{message}");
}
