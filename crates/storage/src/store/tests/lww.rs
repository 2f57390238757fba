//! Tests of last-writer-wins buckets: replicas agree on the winning version, and a wrong clock decides
//! nothing once some replica knows cluster time.

use std::assert_matches;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tombstone_gc::{PEERS, record_peer_clocks};
use super::*;
use crate::version::{HlcSource, KeyState};

const HOUR_MS: u64 = 3_600_000;

/// A node's clock, controlled by the test.
#[derive(Debug)]
struct TestClock {
    now_ms: AtomicU64,
    /// True if the node knows cluster time.
    is_synced: AtomicBool,
    is_unconfirmed: AtomicBool,
}

impl HlcSource for TestClock {
    fn max_plausible(&self) -> Option<HlcTimestamp> {
        self.is_synced.load(Relaxed).then(|| HlcTimestamp::at(self.now_ms.load(Relaxed) + 1000))
    }

    fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(Relaxed)
    }
}

struct TestNode {
    store: Store,
    clock: Arc<TestClock>,
}

impl TestNode {
    fn new(seed: u64) -> Self {
        let clock = TestClock {
            now_ms: AtomicU64::new(NOW_MS),
            is_synced: true.into(),
            is_unconfirmed: false.into(),
        };
        let clock = Arc::new(clock);
        let options = StoreOptions { seed, hlc: Some(clock.clone()), ..options() };
        Self { store: Store::open(Arc::new(MemoryEngine::new()), &options).unwrap(), clock }
    }

    /// A node that has not compared its clock with any peer's, and whose clock may be wrong.
    fn unsynced(seed: u64, now_ms: u64) -> Self {
        let node = Self::new(seed);
        node.clock.is_synced.store(false, Relaxed);
        node.clock.now_ms.store(now_ms, Relaxed);
        node
    }

    fn put(&self, now_ms: u64, text: &'static str) -> Arc<KeyState> {
        self.clock.now_ms.store(now_ms, Relaxed);
        self.store.put_lww(&key("k"), value(text), HlcTimestamp::at(now_ms)).unwrap().state
    }

    fn merge(&self, state: &KeyState) -> StoreMergeResult {
        self.store.merge(&key("k"), state).unwrap()
    }

    fn state(&self) -> Arc<KeyState> {
        self.store.get(&key("k")).unwrap().unwrap_or_default()
    }

    fn stored_contents(&self) -> Vec<Content> {
        self.state().siblings().iter().map(|it| it.content.clone()).collect()
    }

    fn sync_clock(&self, now_ms: u64) {
        self.clock.now_ms.store(now_ms, Relaxed);
        self.clock.is_synced.store(true, Relaxed);
    }
}

/// Runs one anti-entropy exchange for the key's replica group. Returns true if the two Merkle trees were
/// already equal.
fn exchange(one: &TestNode, two: &TestNode) -> bool {
    let [ours, theirs] = [one, two].map(|node| node.store.exchange_snapshot(group(0), Cutoff::NONE).unwrap());
    let is_equal = ours.tree.leaf_index.total() == theirs.tree.leaf_index.total();
    let mut left = StateExchange::new(&ours, theirs.clock.clone(), theirs.recent_dots.clone());
    let mut right = StateExchange::new(&theirs, ours.clock.clone(), ours.recent_dots.clone());
    if !is_equal {
        transfer_states(&mut left, one, &mut right, two);
        transfer_states(&mut right, two, &mut left, one);
    }
    drop(left.finish(&one.store, is_equal).unwrap());
    drop(right.finish(&two.store, is_equal).unwrap());
    is_equal
}

fn transfer_states(from: &mut StateExchange, sender: &TestNode, to: &mut StateExchange, receiver: &TestNode) {
    for (key, state) in from.offer(&sender.store, &[key("k").position], None, 9).unwrap().states {
        to.merge_state(&receiver.store, key, &state.decode().unwrap()).unwrap();
    }
    while let Some(response) = to.next_response(&receiver.store, 9).unwrap() {
        for (key, state) in response.states {
            from.merge_state(&sender.store, key, &state).unwrap();
        }
        for key in response.absent {
            from.merge_absent(&sender.store, &key).unwrap();
        }
    }
}

#[test]
fn concurrent_writes_with_clock_skew_converge() {
    // The clock of the second store is behind.
    let one = TestNode::new(1);
    let two = TestNode::new(2);
    let first = one.put(NOW_MS, "early, by a clock ahead");
    let second = two.put(NOW_MS - 500, "late, by a clock behind");
    one.merge(&second);
    two.merge(&first);
    let ahead = vec![value("early, by a clock ahead")];
    assert_eq!([one.stored_contents(), two.stored_contents()], [ahead.clone(), ahead]);
    assert_eq!(one.state(), two.state());
    assert_eq!(one.store.clock(group(0)), two.store.clock(group(0)), "both have seen both");

    // The second node has seen the winning value, so its next write is later regardless of its wall clock.
    let third = two.put(NOW_MS - 400, "knew of it");
    one.merge(&third);
    assert_eq!(one.stored_contents(), [value("knew of it")]);
    assert_eq!(one.merge(&first).change, KeyStateChange::None, "what was replaced is not taken back");
}

#[test]
fn deleted_lww_key_is_purged_and_stays_deleted() {
    let node = TestNode::new(1);
    let before = node.put(NOW_MS, "v");
    node.store.put_lww(&key("k"), Content::Tombstone, HlcTimestamp::at(NOW_MS)).unwrap();
    record_peer_clocks(&node.store);
    assert_eq!(node.store.purge(group(0), &PEERS, NOW_MS, |_| true).unwrap().keys, 1);
    assert_eq!(node.merge(&before).change, KeyStateChange::None);
    assert_eq!(node.store.get(&key("k")).unwrap(), None);
}

#[test]
fn each_displaced_write_counts_as_one_rewrite() {
    let node = TestNode::new(1);
    let from_the_future = TestNode::unsynced(2, 0).put(NOW_MS + HOUR_MS, "from the future");
    node.put(NOW_MS + 10, "now");
    assert_eq!(node.store.counters().lww_rewrites, 0);
    for _ in 0..2 {
        node.merge(&from_the_future);
        assert_eq!(node.store.counters().lww_rewrites, 1);
    }
}

/// An isolated node stores a version with its clock an hour ahead, and rejoins after its clock is corrected.
#[test]
fn a_version_from_an_hour_ahead_does_not_undo_a_later_write() {
    let one = TestNode::new(1);
    let two = TestNode::new(2);
    let unsynced = TestNode::unsynced(3, 0);
    let from_the_future = unsynced.put(NOW_MS + HOUR_MS, "from the future");
    let written = one.put(NOW_MS + 10, "now");
    two.merge(&written);
    unsynced.sync_clock(NOW_MS + 20);

    let mut rounds = 0;
    while ![(&one, &two), (&two, &unsynced), (&unsynced, &one)]
        .map(|(node, other)| exchange(node, other))
        .iter()
        .all(|it| *it)
    {
        rounds += 1;
        assert!(rounds < 5, "they differ for ever");
    }
    for node in [&one, &two, &unsynced] {
        assert_eq!(node.stored_contents(), [value("now")]);
        assert_eq!(
            node.merge(&from_the_future).change,
            KeyStateChange::None,
            "seen and overwritten, whatever way it comes"
        );
    }
    let counted: u64 = [&one, &two, &unsynced].iter().map(|it| it.store.counters().lww_rewrites).sum();
    assert!((1..=2).contains(&counted), "{counted}");

    // Two hours later the timestamp is plausible, but the version is still rejected as superseded.
    [&one, &two, &unsynced].iter().for_each(|it| it.sync_clock(NOW_MS + 2 * HOUR_MS));
    assert_eq!(one.merge(&from_the_future).change, KeyStateChange::None);
    assert_eq!(one.stored_contents(), [value("now")]);
}

#[test]
fn future_timestamp_does_not_block_later_writes() {
    let one = TestNode::new(1);
    let two = TestNode::new(2);
    let unsynced = TestNode::unsynced(3, 0);
    let from_the_future = unsynced.put(NOW_MS + HOUR_MS, "from the future");
    let merged = one.merge(&from_the_future);
    assert_eq!(
        (merged.change, merged.future_timestamp),
        (KeyStateChange::Versions, Some(HlcTimestamp::at(NOW_MS + HOUR_MS))),
        "it is all there is"
    );
    assert_eq!(one.merge(&from_the_future).future_timestamp, None, "that is news once");
    let next = one.put(NOW_MS + 5, "next");
    assert_eq!(one.stored_contents(), [value("next")]);
    assert_eq!(next.timestamp().unwrap().millis(), NOW_MS + 5, "with a true stamp");

    // A later write that has seen neither version wins.
    let unaware = two.put(NOW_MS + 9, "unaware and later");
    one.merge(&unaware);
    assert_eq!(one.stored_contents(), [value("unaware and later")]);
    two.merge(&next);
    assert_eq!(two.stored_contents(), [value("unaware and later")]);
    one.merge(&two.state());
    two.merge(&one.state());
    assert_eq!(one.state(), two.state());
}

/// A node that cannot tell whose clock is wrong writes above its stored timestamp, and rewrites nothing.
#[test]
fn node_without_cluster_time_treats_no_timestamp_as_future() {
    let one = TestNode::new(1);
    let unsynced = TestNode::unsynced(2, 0);
    let old = unsynced.put(NOW_MS - HOUR_MS, "old, by a clock behind");
    let new = one.put(NOW_MS, "new");
    assert_eq!(unsynced.merge(&new).future_timestamp, None);
    assert_eq!(unsynced.stored_contents(), [value("new")]);
    let next = unsynced.put(NOW_MS - HOUR_MS + 5, "next");
    assert!(!one.merge(&old).state.siblings().is_empty());
    one.merge(&next);
    assert_eq!(one.stored_contents(), [value("next")], "it knew of the new one");
}

/// Nodes with wrong clocks write concurrently with the others. In any order of delivery, anti-entropy
/// converges on the last version that had a correct timestamp.
#[test]
fn replicas_converge_on_the_last_correctly_timestamped_version() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes: Vec<TestNode> = (0..4).map(TestNode::new).collect();
        let mut sent: Vec<Arc<KeyState>> = Vec::new();
        let mut last = None;
        for step in 1..30 {
            let now_ms = NOW_MS + step * 2000;
            nodes.iter().for_each(|it| it.sync_clock(now_ms));
            let node = &nodes[rng.random_range(0..nodes.len())];
            match rng.random_range(0..10) {
                0..=2 => {
                    let text: &'static str = step.to_string().leak();
                    sent.push(node.put(now_ms, text));
                    last = Some(value(text));
                }
                3 if last.is_none() || rng.random_range(0..2) == 0 => {
                    // An isolated node with an empty disk, which does not know cluster time.
                    let unsynced = TestNode::unsynced(1000 + step, 0);
                    sent.push(unsynced.put(now_ms + rng.random_range(5..90) * 60_000, "from the future"));
                }
                4..=7 if !sent.is_empty() => drop(node.merge(&sent[rng.random_range(0..sent.len())])),
                _ => {
                    exchange(node, &nodes[rng.random_range(0..nodes.len())]);
                }
            }
        }
        for state in &sent {
            nodes[0].merge(state);
        }
        let mut rounds = 0;
        let pairs = || (0..4).flat_map(|one| (0..one).map(move |two| (one, two)));
        while pairs().filter(|&(one, two)| !exchange(&nodes[one], &nodes[two])).count() > 0 {
            rounds += 1;
            assert!(rounds < 10, "seed {seed}: they differ for ever");
        }
        let stored_contents = nodes[0].stored_contents();
        assert!(nodes.iter().all(|node| node.stored_contents() == stored_contents), "seed {seed}");
        if let Some(last) = last {
            assert_eq!(stored_contents, [last], "seed {seed}");
        }
    }
}

#[test]
fn paused_node_confirms_cluster_time_before_judging_a_timestamp() {
    let asleep = TestNode::new(1);
    let awake = TestNode::new(2);
    awake.merge(&asleep.put(NOW_MS, "old"));
    let new = awake.put(NOW_MS + HOUR_MS, "new");
    asleep.clock.is_unconfirmed.store(true, Relaxed);
    assert_matches!(asleep.store.merge(&key("k"), &new), Err(WriteError::TimeUnconfirmed));
    asleep.clock.now_ms.store(NOW_MS + HOUR_MS, Relaxed);
    asleep.merge(&new);
    awake.merge(&asleep.state());
    assert_eq!((asleep.stored_contents(), awake.stored_contents()), (vec![value("new")], vec![value("new")]));
}

#[test]
fn merged_response_does_not_mark_the_losing_version_as_superseded() {
    let ahead = TestNode::unsynced(1, NOW_MS + HOUR_MS);
    let right = TestNode::new(2);
    let future_version = ahead.put(NOW_MS + HOUR_MS, "false");
    let correct_version = right.put(NOW_MS, "true");
    let mut known = future_version.clone();
    Arc::make_mut(&mut known).merge_response(&correct_version, right.clock.max_plausible());
    assert_eq!(known, correct_version);
    ahead.merge(&correct_version);
    ahead.merge(&known);
    assert_eq!(
        ahead.stored_contents(),
        [value("false")],
        "it has seen the true one and dropped it, and is left something"
    );

    // Only one replica has seen the future version, so its own version is in a later epoch. The other replica
    // then coordinates a write.
    let other = TestNode::new(3);
    other.merge(&correct_version);
    right.merge(&future_version);
    assert!(right.state().timestamp() > other.state().timestamp());
    let last_one = other.put(NOW_MS + 5000, "last");
    right.clock.now_ms.store(NOW_MS + 5000, Relaxed);
    for (first, second) in [(&right, &other), (&other, &right)] {
        let mut known = first.state();
        Arc::make_mut(&mut known).merge_response(&second.state(), right.clock.max_plausible());
        assert_eq!(known, last_one);
    }
    other.merge(&right.state());
    right.merge(&last_one);
    assert_eq!(
        (right.stored_contents(), other.stored_contents()),
        (vec![value("last")], vec![value("last")])
    );
}

/// The stale replica has restarted after the correction, and has not heard that cluster time was ever higher.
#[test]
fn confirmed_version_from_the_future_is_not_displaced() {
    let [writer, stale] = [1, 2].map(TestNode::new);
    let old = writer.put(NOW_MS - HOUR_MS, "old");
    stale.merge(&old);
    let time = LwwTime { timestamp: HlcTimestamp::at(NOW_MS + HOUR_MS), setback_ms: 0, is_confirmed: true };
    let new = writer.store.put_lww(&key("k"), value("new"), time).unwrap().state;

    let mut response = KeyState::clone(&old);
    response.merge_response(&new, stale.clock.max_plausible());
    assert_eq!(response, *new);
    assert_eq!(stale.merge(&new).future_timestamp, None);
    writer.merge(&old);
    assert_eq!([writer.stored_contents(), stale.stored_contents()], [[value("new")], [value("new")]]);
}
