use chinwag_storage::{Actor, Dot};
use proptest::prelude::*;

use super::super::published::PublishedClocks;
use super::*;

const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };
const ME: NodeId = NodeId(0);
const PEER: NodeId = NodeId(1);
const NOW: Duration = Duration::from_secs(100);

fn clock(seqs: impl IntoIterator<Item = u64>) -> DotSet {
    seqs.into_iter().map(|seq| Dot::new(Actor(7), seq)).collect()
}

fn new_progress() -> PeerProgress {
    let mut progress = PeerProgress::default();
    progress.set_configuration(EpochTag::default());
    progress
}

/// Returns the times of a round whose response arrives after 10 ms.
fn round(sent_ms: u64) -> RoundTimes {
    RoundTimes { sent: Duration::from_millis(sent_ms), received: Duration::from_millis(sent_ms + 10) }
}

/// Records a response of `peer` with the clock `reported`. Returns true if the group needs repair.
fn respond(
    progress: &mut PeerProgress,
    peer: NodeId,
    sent_ms: u64,
    reported: DotSet,
    local: &DotSet,
) -> bool {
    let changes = PublishedClocks::new(sent_ms).changes_since(None, [(GROUP, Some(reported))]);
    progress.record_response(peer, EpochTag::default(), round(sent_ms), changes, |_| local.clone()) == [GROUP]
}

/// Returns the safe time in milliseconds, for reads of `needed` of the replicas 0, 1 and 2.
fn safe_ms(progress: &mut PeerProgress, group: ReplicaGroup, needed: usize, local: &DotSet) -> Option<u128> {
    let requirement =
        QuorumRequirement::from_iter([Quorum { replicas: [0, 1, 2].map(NodeId).into(), needed }]);
    progress.safe_time(group, &requirement, (ME, NOW), || local.clone()).map(|time| time.as_millis())
}

#[test]
fn safe_time_is_that_of_the_last_replica_that_the_level_needs() {
    let mut progress = new_progress();
    let local = clock([1]);
    let by_level =
        |progress: &mut PeerProgress| [1, 2, 3, 4].map(|needed| safe_ms(progress, GROUP, needed, &local));
    assert_eq!(by_level(&mut progress), [Some(100_000), None, None, None]);
    respond(&mut progress, PEER, 300, clock([1]), &local);
    respond(&mut progress, NodeId(2), 200, clock([]), &local);
    respond(&mut progress, NodeId(3), 900, clock([]), &local);
    assert_eq!(by_level(&mut progress), [Some(100_000), Some(300), Some(200), None]);
}

#[test]
fn older_rounds_stay_pending_while_the_replica_lags() {
    let mut progress = new_progress();
    for round in 1..=100 {
        respond(&mut progress, PEER, round, clock(1..=round), &clock([]));
    }
    assert_eq!(progress.peers[&PEER].groups[&GROUP].pending.len(), PENDING_ROUNDS_MAX);
    let safe =
        [clock([2]), clock(1..=3), clock(1..=100)].map(|local| safe_ms(&mut progress, GROUP, 2, &local));
    assert_eq!(safe, [None, Some(3), Some(100)]);
}

#[test]
fn version_counts_as_missed_only_after_it_can_have_arrived() {
    let mut progress = new_progress();
    let is_behind = [0, 49, 50].map(|sent_ms| respond(&mut progress, PEER, sent_ms, clock([1]), &clock([])));
    assert_eq!(is_behind, [false, false, true]);
    assert!(!respond(&mut progress, PEER, 200, clock([1, 2]), &clock([1])));
}

#[test]
fn responses_count_only_under_their_configuration() {
    let mut progress = new_progress();
    let local = clock([]);
    respond(&mut progress, PEER, 1, clock([]), &local);
    progress.set_configuration(postcard::from_bytes(&[1; 8]).unwrap());
    assert_eq!((progress.cursor(PEER), safe_ms(&mut progress, GROUP, 2, &local)), (None, None));
    respond(&mut progress, PEER, 2, clock([]), &local);
    assert_eq!(safe_ms(&mut progress, GROUP, 2, &local), None);
}

#[test]
fn response_has_only_the_clocks_that_changed() {
    let mut published = PublishedClocks::new(1);
    let other = ReplicaGroup { partition: 1, ..GROUP };
    let mut changes =
        |since, seq| published.changes_since(since, [(GROUP, Some(clock([seq]))), (other, None)]);
    let first = changes(None, 1);
    assert_eq!(first.clocks.len(), 2);
    assert_eq!(changes(Some(first.cursor), 1).clocks, []);
    assert_eq!(changes(Some(first.cursor), 2).clocks, [(GROUP, Some(clock([2])))]);
    assert_eq!(changes(Some(ClockCursor { boot_id: 2, ..first.cursor }), 2).clocks.len(), 2);
}

proptest! {
    /// The peer writes to two groups and restarts, while requests and responses overtake each other. Version `n`
    /// is written at `n` ms.
    #[test]
    fn local_replica_has_every_version_from_before_its_safe_time(
        steps in prop::collection::vec((0..7_u8, any::<prop::sample::Index>()), 0..200),
    ) {
        let groups = [GROUP, ReplicaGroup { partition: 1, ..GROUP }];
        let mut progress = new_progress();
        let mut published = PublishedClocks::new(0);
        let mut remote = [DotSet::EMPTY; 2];
        let mut local = [DotSet::EMPTY; 2];
        let mut requests = Vec::new();
        let mut responses = Vec::new();
        for (now_ms, (action, choice)) in (1..).zip(steps) {
            match action {
                0 => drop(remote[choice.index(2)].insert(Dot::new(Actor(7), now_ms))),
                1 => local[choice.index(2)].clone_from(&remote[choice.index(2)]),
                2 | 3 => requests.push((now_ms, progress.cursor(PEER))),
                4 if !requests.is_empty() => {
                    let (sent_ms, since) = requests.swap_remove(choice.index(requests.len()));
                    let current = groups.into_iter().zip(remote.clone().map(Some));
                    responses.push((sent_ms, published.changes_since(since, current)));
                }
                5 if !responses.is_empty() => {
                    let (sent_ms, changes) = responses.swap_remove(choice.index(responses.len()));
                    let local_clock = |group: ReplicaGroup| local[usize::from(group.partition)].clone();
                    progress.record_response(PEER, EpochTag::default(), round(sent_ms), changes, local_clock);
                }
                6 if choice.index(5) == 0 => published = PublishedClocks::new(now_ms),
                _ => {}
            }
            for ((group, local), remote) in groups.into_iter().zip(&local).zip(&remote) {
                let mut missing = remote.clone();
                missing.subtract(local);
                let first_missing = missing.runs().next().map_or(u128::MAX, |(dot, _)| dot.seq.into());
                prop_assert!(safe_ms(&mut progress, group, 2, local) < Some(first_missing));
            }
        }
    }
}
