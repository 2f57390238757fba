//! Tests of the coordinator's state machine with five nodes, three of which are primaries of the key. The
//! tests supply the replicas' responses.

mod read_policies;

use std::assert_matches;
use std::time::Duration;

use chinwag_protocol::wire::{Consistency, ErrorCode, MemberState};
use chinwag_storage::{Actor, Content, Dot, DotSet};
use chinwag_topology::{Quorum, QuorumRequirement, QuorumRule, ReadFanout, ReadPolicy, ReadRepair};
use proptest::prelude::*;

use super::*;
use crate::cluster::RpcError;
use crate::cluster::view::PreferenceList;
use crate::cluster::view::tests::{GROUP, view};
use crate::coordinator::quorum::WriteQuorum;
use crate::coordinator::read_policy::{ReadPurpose, fan_out};

const TIMEOUT: Duration = Duration::from_secs(1);
const OPTIONS: RequestOptions = RequestOptions {
    consistency: Consistency::Quorum,
    strict: false,
    timeout_ms: 1000,
    trace: None,
    staleness: false,
};

fn any_replicas(view: &ClusterView, needed: usize) -> QuorumRequirement {
    view.configuration.read_requirement(GROUP, &QuorumRule::Count(needed))
}

/// One request and the actions that it has produced.
struct Fixture {
    pending: PendingRequests<()>,
    members: Vec<NodeId>,
    view: Arc<ClusterView>,
    begun: Instant,
    /// The contacted replicas in order, each with its response tag.
    contacted: Vec<(u64, ReplicaTarget)>,
    actions: Vec<CoordinatorAction<()>>,
}

impl Fixture {
    fn begin(kind: impl FnOnce(&ClusterView) -> RequestKind<()>) -> Self {
        Self::begin_with(|view, primaries| (kind(view), primaries))
    }

    /// Begins the request that `plan` returns, and sends it to the primaries that `plan` selects.
    fn begin_with(
        plan: impl FnOnce(&ClusterView, PerReplica<ReplicaTarget>) -> (RequestKind<()>, PerReplica<ReplicaTarget>),
    ) -> Self {
        let (view, members) = view([MemberState::Alive; 5]);
        let location = view.locate(None, &Bytes::from_static(b"key")).unwrap();
        let view = Arc::new(view);
        let begun = Instant::now();
        let primaries = members[..3].iter().map(|&replica| ReplicaTarget { replica, hint_for: None });
        let (kind, primaries) = plan(&view, primaries.collect());
        let request =
            CoordinatedRequest { location, view: view.clone(), trace: None, deadline: begun + TIMEOUT, kind };
        let mut fixture = Self {
            pending: PendingRequests::new(u64::MAX),
            view,
            begun,
            contacted: Vec::new(),
            actions: Vec::new(),
            members,
        };
        let mut actions = CoordinatorActions::new();
        let first = fixture.pending.begin(request, &primaries, || begun, &mut actions).unwrap();
        // The coordinator does not send a request to itself for its own write.
        fixture.contacted.push((first, primaries[0]));
        fixture.record_actions(actions);
        fixture
    }

    fn get(needed: usize) -> Self {
        let client = WaitingClient { responder: Some(()), options: OPTIONS, allow_fallbacks: true };
        Self::begin(|view| {
            RequestKind::Get(PendingGet::new(
                client,
                Instant::now(),
                any_replicas(view, needed),
                ReadRepair::Background,
                None,
            ))
        })
    }

    /// Begins a get whose nearest replicas are the first ones in the preference list.
    fn get_from_nearest(needed: usize) -> Self {
        Self::begin_with(|view, primaries| {
            let client = WaitingClient::new((), OPTIONS, true);
            let policy = ReadPolicy { fanout: ReadFanout::Nearest, ..ReadPolicy::DEFAULT };
            let requirement = any_replicas(view, needed);
            let (first, spares) = fan_out(&policy, ReadPurpose::Get, &requirement, primaries, |_| ());
            let mut get = PendingGet::new(client, Instant::now(), requirement, ReadRepair::Background, None);
            get.spares = spares;
            (RequestKind::Get(get), first)
        })
    }

    fn put(needed: usize) -> Self {
        Self::put_with(|view| view.configuration.write_requirement(GROUP, &QuorumRule::Count(needed)))
    }

    fn put_with(requirement: impl Fn(&ClusterView) -> QuorumRequirement) -> Self {
        let client = WaitingClient { responder: Some(()), options: OPTIONS, allow_fallbacks: true };
        Self::begin(|view| {
            let location = view.locate(None, &Bytes::from_static(b"key")).unwrap();
            let written = WrittenVersion {
                dot: (1, 1),
                context: Bytes::new(),
                session: Bytes::new(),
                replies: Vec::new(),
                sibling_count: None,
                timestamp: None,
                logged: LoggedWrite::relayed(&location, (1, 1)),
            };
            let write_quorum = WriteQuorum::new(requirement(view), &PreferenceList::default());
            RequestKind::Put(PendingPut {
                client,
                write_quorum,
                state: state(1),
                local_replica: view.primaries(GROUP).next(),
                written,
            })
        })
    }

    fn record_actions(&mut self, actions: CoordinatorActions<()>) {
        for action in actions {
            if let CoordinatorAction::Send(ReplicaRequest { targets, .. }) = &action {
                let known = self.contacted.clone();
                self.contacted.extend(targets.iter().filter(|it| !known.contains(it)));
            }
            self.actions.push(action);
        }
    }

    fn handle_event(
        &mut self,
        apply: impl FnOnce(&mut PendingRequests<()>, &CoordinatorContext<'_>, &mut CoordinatorActions<()>),
    ) {
        let context =
            CoordinatorContext { max_timestamp: &|_| None, accepts_writes: &|_| true, now: &Instant::now };
        let mut actions = CoordinatorActions::new();
        apply(&mut self.pending, &context, &mut actions);
        self.record_actions(actions);
    }

    /// Delivers the response of the replica that was contacted at position `index`.
    fn respond(&mut self, index: usize, response: Result<ReplicaResponse, &str>) {
        let tag = self.contacted[index].0;
        let response = response.map_err(|reason| RpcError::Failed(reason.to_owned()).into());
        self.handle_event(|pending, context, actions| {
            pending.record_response(tag, response, context, actions);
        });
    }

    /// Runs the next timer, and returns the time from the start of the request until then.
    fn run_timer(&mut self) -> Duration {
        let due = self.pending.next_deadline().unwrap();
        self.handle_event(|pending, context, actions| pending.expire(due, context, actions));
        due - self.begun
    }

    fn expire(&mut self) {
        assert_eq!(self.run_timer(), TIMEOUT);
        assert_eq!(self.pending.next_deadline(), None, "nothing is left");
    }

    /// Returns the actions since the last call, except requests to replicas.
    fn take_actions(&mut self) -> Vec<CoordinatorAction<()>> {
        self.actions
            .extract_if(.., |_| true)
            .filter(|action| !matches!(action, CoordinatorAction::Send(_)))
            .collect()
    }
}

/// Returns a key state with one version.
fn state(seq: u64) -> Arc<KeyState> {
    let mut state = KeyState::default();
    state.put(&DotSet::default(), Dot { actor: Actor(7), seq }, Content::Value("a".into()), 0);
    Arc::new(state)
}

fn rejection(actions: &[CoordinatorAction<()>]) -> (ErrorCode, &str) {
    let [CoordinatorAction::Reject { error, .. }] = actions else { panic!("{actions:?}") };
    (error.code, &error.message)
}

#[test]
fn get_responds_at_quorum_and_read_repairs_after_all_responses() {
    let mut get = Fixture::get(2);
    get.respond(0, Ok(ReplicaResponse::State(state(1))));
    assert!(get.take_actions().is_empty());
    get.respond(2, Ok(ReplicaResponse::SameState));
    let responded = [get.members[0], get.members[2]];
    let actions = get.take_actions();
    let [CoordinatorAction::RespondToGet(GetOutcome { state: known, replicas, .. })] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!((known, &replicas[..]), (&state(1), &responded[..]));
    get.respond(1, Ok(ReplicaResponse::State(Arc::default())));
    let actions = get.take_actions();
    let [CoordinatorAction::ReadRepair { state: repaired, stale, .. }] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!((repaired, stale), (&state(1), &vec![get.contacted[1].1]));
    assert_eq!(get.pending.next_deadline(), None, "nothing is left");
}

#[tokio::test(start_paused = true)]
async fn late_responses_determine_staleness_without_changing_the_result() {
    let holds = |seq| Ok(ReplicaResponse::State(state(seq)));
    for (late, verdict) in [
        ([Ok(ReplicaResponse::SameState), holds(1)], Some(Staleness::Fresh)),
        ([holds(2), Err("gone")], Some(Staleness::Unverified)),
        ([holds(3), Err("gone")], None),
    ] {
        let client = WaitingClient {
            responder: Some(()),
            options: RequestOptions { staleness: true, ..OPTIONS },
            allow_fallbacks: true,
        };
        let mut get = Fixture::begin(|view| {
            RequestKind::Get(PendingGet::new(
                client,
                Instant::now(),
                any_replicas(view, 1),
                ReadRepair::Off,
                None,
            ))
        });
        get.respond(0, holds(2));
        tokio::time::advance(Duration::from_millis(10)).await;
        (1..).zip(late).for_each(|(index, response)| get.respond(index, response));
        let actions = get.take_actions();
        let response = match &actions[..] {
            [CoordinatorAction::CheckStaleness { read, response: Some(response), .. }] => {
                assert_eq!(read.missed.siblings, [(Dot::new(Actor(7), 3), 0)]);
                assert_eq!(read.missed.read_from, get.members[..1]);
                assert_eq!((read.began, read.has_all_primaries), (get.begun, false));
                &**response
            }
            [CoordinatorAction::RespondToGet(response)] => response,
            _ => panic!("{actions:?}"),
        };
        assert_eq!((&response.state, response.staleness), (&state(2), verdict));
        let counted: u64 = get.pending.staleness.reads().iter().map(|it| it.verdicts.reads()).sum();
        assert_eq!(counted, u64::from(verdict.is_some()));
    }
}

#[test]
fn put_is_acknowledged_only_once_durable_at_the_coordinator() {
    let mut put = Fixture::put(2);
    put.respond(1, Ok(ReplicaResponse::Stored));
    put.respond(2, Ok(ReplicaResponse::Stored));
    assert!(put.take_actions().is_empty());
    put.respond(0, Ok(ReplicaResponse::Stored));
    assert_matches!(
        &put.take_actions()[..],
        [CoordinatorAction::RespondToPut { replicas, .. }] if replicas.len() == 3
    );
    assert_eq!(put.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn put_that_coordinator_cannot_store_fails_without_hints() {
    let mut put = Fixture::put(1);
    put.respond(0, Err("the disk is gone"));
    assert_eq!(rejection(&put.take_actions()), (ErrorCode::Internal, "the disk is gone"));
    put.respond(1, Ok(ReplicaResponse::Stored));
    put.respond(2, Err("no"));
    assert!(put.take_actions().is_empty());
}

#[test]
fn hint_is_stored_once_a_replica_times_out() {
    let mut put = Fixture::put(2);
    put.respond(0, Ok(ReplicaResponse::Stored));
    put.respond(1, Ok(ReplicaResponse::Stored));
    assert_matches!(&put.take_actions()[..], [CoordinatorAction::RespondToPut { .. }]);
    put.expire();
    let late = put.members[2];
    assert_matches!(
        &put.take_actions()[..],
        [CoordinatorAction::StoreHints { missed, .. }] if *missed == [late]
    );
}

#[test]
fn fallbacks_are_tried_once_before_the_write_quorum_fails() {
    let mut put = Fixture::put(3);
    put.respond(0, Ok(ReplicaResponse::Stored));
    put.respond(1, Err("no"));
    assert_eq!(put.contacted.len(), 3, "the last one may still do");
    put.respond(2, Err("no"));
    let fallbacks: Vec<_> =
        put.contacted[3..].iter().map(|(_, target)| (target.replica, target.hint_for)).collect();
    let members = put.members.clone();
    let node = |index: usize| members[index];
    assert_eq!(fallbacks, [(node(3), Some(node(1))), (node(4), Some(node(2)))]);
    put.respond(3, Ok(ReplicaResponse::Stored));
    assert!(put.take_actions().is_empty());
    put.respond(4, Err("no"));
    let actions = put.take_actions();
    let missed = vec![node(2)];
    let [CoordinatorAction::Reject { error, .. }, CoordinatorAction::StoreHints { missed: hinted, .. }] =
        &actions[..]
    else {
        panic!("{actions:?}")
    };
    assert_eq!((error.code, hinted), (ErrorCode::Unknown, &missed));
    assert!(error.message.contains("2 of 3 required replicas acknowledged"), "{}", error.message);
}

#[test]
fn fallbacks_alone_cannot_report_a_key_as_missing() {
    let mut get = Fixture::get(1);
    (0..3).for_each(|primary| get.respond(primary, Err("no")));
    get.respond(3, Ok(ReplicaResponse::State(Arc::default())));
    assert_eq!(rejection(&get.take_actions()).0, ErrorCode::Unavailable);
    assert_eq!(get.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn incomplete_replica_counts_only_as_a_last_resort() {
    let mut get = Fixture::get(1);
    get.respond(0, Ok(ReplicaResponse::IncompleteState(state(1))));
    get.respond(1, Err("no"));
    assert!(get.take_actions().is_empty());
    get.respond(2, Err("no"));
    assert_matches!(
        &get.take_actions()[..],
        [CoordinatorAction::RespondToGet(GetOutcome { state: known, .. })] if *known == state(1)
    );
}

#[test]
fn epoch_mismatch_resends_to_outdated_replica_and_restarts_outdated_request() {
    let mut put = Fixture::put(2);
    let behind = put.contacted[1];
    let view = put.view.clone();
    put.actions.clear();
    put.handle_event(|pending, context, actions| {
        pending.handle_catch_up(behind.0, &view, true, context, actions)
    });
    assert_matches!(
        &put.actions[..],
        [CoordinatorAction::Send(request)] if request.targets[..] == [behind]
    );
    let newer = view.with_configuration(Arc::new(view.configuration.recovered(put.members[0], 1, 1)));
    put.handle_event(|pending, context, actions| {
        pending.handle_catch_up(behind.0, &newer, true, context, actions)
    });
    assert_matches!(&put.take_actions()[..], [CoordinatorAction::Restart(_)]);
    assert_eq!(put.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn duplicate_and_unknown_responses_are_ignored() {
    let mut get = Fixture::get(2);
    get.respond(0, Ok(ReplicaResponse::State(state(1))));
    get.respond(0, Ok(ReplicaResponse::State(state(1))));
    assert_eq!(get.pending.awaited_target(get.contacted[0].0), None);
    for tag in [0, get.contacted[0].0 + 7, get.contacted[0].0 << 1, u64::MAX] {
        assert_eq!(get.pending.awaited_target(tag), None);
        get.handle_event(|pending, context, actions| {
            pending.record_response(tag, Ok(ReplicaResponse::Stored), context, actions)
        });
    }
    assert!(get.take_actions().is_empty());
    get.expire();
    let actions = get.take_actions();
    assert!(rejection(&actions).1.contains("1 of 2 required replicas responded"), "{actions:?}");
}

#[test]
fn request_awaits_old_and_new_primaries_and_their_fallbacks_at_the_highest_n() {
    let mut fixture = Fixture::get(1);
    let targets: Vec<_> =
        (0..4 * u64::from(N_MAX)).map(|id| ReplicaTarget { replica: NodeId(id), hint_for: None }).collect();
    let request = CoordinatedRequest {
        location: fixture.view.locate(None, &Bytes::from_static(b"key")).unwrap(),
        view: fixture.view.clone(),
        trace: None,
        deadline: fixture.begun,
        kind: RequestKind::ReadRepair(PendingRepair { state: state(1), blocked: None }),
    };
    let first_tag =
        fixture.pending.begin(request, &targets, Instant::now, &mut CoordinatorActions::new()).unwrap();
    for (tag, &target) in (first_tag..).zip(&targets) {
        assert_eq!(fixture.pending.next_deadline(), Some(fixture.begun), "the request is in flight");
        assert_eq!(fixture.pending.awaited_target(tag), Some((target, None)));
        fixture.handle_event(|pending, context, actions| {
            pending.record_response(tag, Ok(ReplicaResponse::Stored), context, actions);
        });
    }
    assert_eq!(fixture.take_actions().len(), targets.len());
    assert_eq!(fixture.pending.next_deadline(), Some(fixture.begun + TIMEOUT), "only the get is left");
}

#[test]
fn no_request_starts_after_close() {
    let mut get = Fixture::get(1);
    get.pending.close();
    get.respond(0, Ok(ReplicaResponse::State(state(1))));
    assert!(get.take_actions().is_empty());
    let client = WaitingClient { responder: Some(()), options: OPTIONS, allow_fallbacks: false };
    let kind = RequestKind::Get(PendingGet::new(
        client,
        Instant::now(),
        any_replicas(&get.view, 1),
        ReadRepair::Off,
        None,
    ));
    let location = get.view.locate(None, &Bytes::from_static(b"key")).unwrap();
    let request =
        CoordinatedRequest { location, view: get.view.clone(), trace: None, deadline: get.begun, kind };
    assert_eq!(get.pending.begin(request, &[], Instant::now, &mut CoordinatorActions::new()), None);
}

/// Generates a sequence of responses: the index of a replica, and whether it succeeds. Replicas that do not
/// appear never respond.
fn response_sequences() -> impl Strategy<Value = Vec<(usize, bool)>> {
    proptest::collection::vec((0..5_usize, any::<bool>()), 0..12)
}

proptest! {
    #[test]
    fn every_client_gets_exactly_one_truthful_response(
        is_put in any::<bool>(), is_nearest in any::<bool>(), needed in 1..=3_usize, answers in response_sequences(),
    ) {
        let mut fixture = match (is_put, is_nearest) {
            (true, _) => Fixture::put(needed),
            (false, true) => Fixture::get_from_nearest(needed),
            (false, false) => Fixture::get(needed),
        };
        let mut done = BTreeSet::new();
        for (index, is_done) in answers {
            let Some(&(tag, target)) = fixture.contacted.get(index) else { continue };
            if is_done && fixture.pending.awaited_target(tag).is_some() {
                done.insert(target.replica);
            }
            let response = if is_put { ReplicaResponse::Stored } else { ReplicaResponse::State(state(1)) };
            fixture.respond(index, if is_done { Ok(response) } else { Err("no") });
        }
        while fixture.pending.next_deadline().is_some() {
            fixture.run_timer();
        }
        let mut client_responses = 0;
        for action in fixture.take_actions() {
            match action {
                CoordinatorAction::RespondToGet(GetOutcome { replicas, .. }) | CoordinatorAction::RespondToPut { replicas, .. } => {
                    client_responses += 1;
                    prop_assert!(replicas.len() >= needed);
                    prop_assert!(replicas.iter().all(|it| done.contains(it)));
                    prop_assert!(!is_put || replicas.contains(&fixture.members[0]));
                }
                CoordinatorAction::Reject { .. } => client_responses += 1,
                CoordinatorAction::StoreHints { missed, .. } => prop_assert!(!missed.iter().any(|it| done.contains(it))),
                _ => {}
            }
        }
        prop_assert_eq!(client_responses, 1);
    }
}

#[test]
fn put_tries_fallbacks_without_waiting_for_replicas_that_do_not_count() {
    let mut put = Fixture::put_with(|view| {
        let local = Quorum { replicas: view.primaries(GROUP).take(2).collect(), needed: 2 };
        QuorumRequirement::from_iter([
            local,
            view.configuration.read_requirement(GROUP, &QuorumRule::Count(0)).quorums()[0].clone(),
        ])
    });
    put.respond(0, Ok(ReplicaResponse::Stored));
    put.respond(1, Err("the disk failed"));
    put.respond(3, Ok(ReplicaResponse::Stored));
    assert_matches!(put.actions.last(), Some(CoordinatorAction::RespondToPut { .. }));
    put.expire();
    assert_matches!(
        put.actions.last(),
        Some(CoordinatorAction::StoreHints { missed, .. }) if *missed == [put.members[2]]
    );
}
