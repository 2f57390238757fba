use chinwag_storage::{Actor, Content, Dot, Draft};

use super::*;

const TREES: [TreeId; 3] = [tree(0), tree(1), tree(2)];
const DOT: Dot = Dot::new(Actor(7), 5);

const fn tree(partition: u16) -> TreeId {
    TreeId { partition, n: 3 }
}

fn reading(guarantees: Guarantees) -> SessionRead {
    let session = Session { guarantees, past: SessionPast::default() };
    SessionRead {
        session,
        is_local: false,
        accepts_loss: false,
        given_up: Arc::default(),
        attempts: 0,
        waiting: None,
        seat: None,
    }
}

/// A key whose one version depends on `DOT` of a tree.
fn state(content: Content, depends_on: TreeId) -> KeyState {
    let (mut state, mut floors) = (KeyState::default(), Floors::default());
    floors.insert(depends_on, DOT);
    state.put(&Causal::EMPTY, Dot::new(Actor(1), 1), Draft { content, dependencies: floors.encode() }, 0);
    state
}

#[test]
fn each_guarantee_keeps_what_it_needs_and_no_more() {
    let [written, read, inherited] = TREES;
    let kept = |guarantees| {
        let (mut it, state) = (reading(guarantees), state(Content::Tombstone, inherited));
        it.session.wrote(written, &state.siblings()[0], None);
        assert_eq!(it.admit(read, &state, &Causal::EMPTY, 1, None), Ok(None));
        it.session.read(read, &state, 0, None);
        let passed_on = Floors::decode(&it.session.dependencies()).unwrap();
        [it.session.past.before_reads, passed_on]
            .map(|it| it.actors().map(|(tree, _)| tree).collect::<Vec<_>>())
    };
    assert_eq!(kept(Guarantees::READ_YOUR_WRITES), [vec![written], vec![]]);
    assert_eq!(kept(Guarantees::MONOTONIC_READS), [vec![read], vec![]]);
    assert_eq!(kept(Guarantees::MONOTONIC_WRITES), [[inherited], [written]]);
    assert_eq!(kept(Guarantees::WRITES_FOLLOW_READS), [[inherited], [read]]);
    assert_eq!(kept(Guarantees::CAUSAL), [TREES, TREES]);
}

#[test]
fn a_version_is_not_shown_without_what_may_be_its_sibling() {
    let (mut it, state) = (reading(Guarantees::CAUSAL), state(Content::Tombstone, tree(0)));
    let missing = it.admit(tree(0), &state, &Causal::EMPTY, 1, None).unwrap().unwrap();
    assert_eq!(missing.in_words(), "version 0000000000000007:5");
    assert_eq!(it.session.past, SessionPast::default(), "what was not shown leaves no trace");
    assert_eq!(it.admit(tree(0), &state, &[DOT].into_iter().collect(), 1, None), Ok(None));
}

#[test]
fn what_has_expired_stays_so_where_the_clock_is_behind() {
    let mut session = reading(Guarantees::MONOTONIC_READS).session;
    let state = state(Content::Expiring { value: Bytes::new(), expires_at: 100 }, tree(1));
    assert_eq!([90, 80, 500, 80].map(|now| session.read(tree(0), &state, now, None)), [90, 80, 500, 100]);
}
