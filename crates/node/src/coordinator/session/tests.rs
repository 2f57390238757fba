use chinwag_storage::{Actor, Content, Dot, NewVersion};

use super::*;

const GROUPS: [ReplicaGroup; 3] = [group(0), group(1), group(2)];
const DOT: Dot = Dot::new(Actor(7), 5);

const fn group(partition: u16) -> ReplicaGroup {
    ReplicaGroup { partition, class: 3 }
}

fn session_read(guarantees: Guarantees) -> SessionRead {
    let session = ActiveSession { guarantees, state: SessionState::default() };
    SessionRead {
        session,
        is_local: false,
        accepts_loss: false,
        abandoned: Arc::default(),
        needs_whole_clock: false,
        inherited: DotSet::EMPTY,
        attempts: 0,
        waiting: None,
        wait_permit: None,
    }
}

/// Returns a key state whose only version depends on `DOT` in the replica group `depends_on`.
fn state(content: Content, depends_on: ReplicaGroup) -> KeyState {
    let mut state = KeyState::default();
    let mut dependencies = Dependencies::default();
    dependencies.insert(depends_on, DOT);
    state.put(
        &DotSet::EMPTY,
        Dot::new(Actor(1), 1),
        NewVersion { content, dependencies: dependencies.encode(), idempotency_key: None },
        0,
    );
    state
}

#[test]
fn each_guarantee_tracks_exactly_the_dependencies_it_needs() {
    let [written, read, inherited] = GROUPS;
    let tracked = |guarantees| {
        let mut attempt = session_read(guarantees);
        let state = state(Content::Tombstone, inherited);
        attempt.session.record_write(written, &state.siblings()[0], None);
        assert_eq!(attempt.check_dependencies(read, &state, &DotSet::EMPTY, 1, None), Ok(None));
        attempt.session.record_read(read, &state, 0, None);
        let passed_on = Dependencies::decode(&attempt.session.dependencies()).unwrap();
        [attempt.session.state.read_dependencies, passed_on]
            .map(|dependencies| dependencies.actors().map(|(group, _)| group).collect::<Vec<_>>())
    };
    assert_eq!(tracked(Guarantees::READ_YOUR_WRITES), [vec![written], vec![]]);
    assert_eq!(tracked(Guarantees::MONOTONIC_READS), [vec![read], vec![]]);
    assert_eq!(tracked(Guarantees::MONOTONIC_WRITES), [[inherited], [written]]);
    assert_eq!(tracked(Guarantees::WRITES_FOLLOW_READS), [[inherited], [read]]);
    assert_eq!(tracked(Guarantees::CAUSAL), [GROUPS, GROUPS]);
}

#[test]
fn version_is_not_returned_without_a_dependency_that_may_be_its_sibling() {
    let mut attempt = session_read(Guarantees::CAUSAL);
    let state = state(Content::Tombstone, group(0));
    let missing = attempt.check_dependencies(group(0), &state, &DotSet::EMPTY, 1, None).unwrap().unwrap();
    assert_eq!(missing.describe(), "version 0000000000000007:5");
    assert_eq!(attempt.session.state, SessionState::default(), "what was not shown leaves no trace");
    assert_eq!(attempt.check_dependencies(group(0), &state, &[DOT].into_iter().collect(), 1, None), Ok(None));
}

#[test]
fn expired_value_stays_expired_on_a_node_with_a_slow_clock() {
    let mut session = session_read(Guarantees::MONOTONIC_READS).session;
    let state = state(Content::Expiring { value: Bytes::new(), expires_at_ms: 100 }, group(1));
    assert_eq!(
        [90, 80, 500, 80].map(|now_ms| session.record_read(group(0), &state, now_ms, None)),
        [90, 80, 500, 100]
    );
}
