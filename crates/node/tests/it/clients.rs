//! What clients may do who choose their keys: nothing that hides a difference from members, or makes finding it dear.

use std::sync::Arc;
use std::time::Duration;

use chinwag_merkle::TreeKey;
use chinwag_node::membership::{Partitioner, Partitions};
use chinwag_node::storage::{BucketId, Causal, Content, MemoryEngine, Store, StoreKey, StoreOptions};
use chinwag_node::{Config, Node};

use super::holdings;
use super::support::{HandClock, acquainted, client, of_two, quiet, start, start_at};

/// Keys of everybody else.
const HONEST: u64 = 8_000;
/// Of which one replica lacks one in so many.
const LACKED_ONE_IN: u64 = 80;
/// Keys of the malicious client.
const CHOSEN: u64 = 10_000;
/// One partition: one exchange over everything.
const PARTITIONS: u32 = 1;

fn config(name: &str, seeds: &[&Node]) -> Config {
    let mut config = of_two(name, 2, seeds);
    config.founding.partitions = Partitions::new(PARTITIONS).unwrap();
    config.founding.partitioner = Partitioner::ByteOrdered;
    config
}

fn store(seed: u64) -> (Store, MemoryEngine) {
    let engine = MemoryEngine::new();
    let options =
        StoreOptions { partitions: PARTITIONS, n: 2, ..StoreOptions::new(TreeKey::new([0; 16]), seed, 1) };
    (Store::open(Arc::new(engine.reopen()), &options).unwrap(), engine)
}

/// Who lacks a key, if one does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lacks {
    Nobody,
    First,
    Second,
}

/// What the one round took that made two members equal of which each lacks some keys.
struct Cost {
    bytes: u64,
    round_trips: u64,
    states: u64,
}

/// Two members hold the same but for the keys that one of them lacks; then one round makes them equal.
async fn cost(keys: impl Iterator<Item = (Vec<u8>, Lacks)>) -> Cost {
    let ((one, one_engine), (two, two_engine)) = (store(1), store(2));
    for (key, lacks) in keys {
        let key = StoreKey::new(BucketId::DEFAULT, Partitioner::ByteOrdered.position(&key).0, key);
        let (writer, other) = if lacks == Lacks::First { (&two, &one) } else { (&one, &two) };
        let written = writer.put(&key, &Causal::EMPTY, Content::Value("value".into()), 0).unwrap();
        if lacks == Lacks::Nobody {
            other.merge(&key, &written.state).unwrap().commit.await.unwrap();
        }
        written.commit.await.unwrap();
    }
    one.close().unwrap();
    two.close().unwrap();
    let a = start(config("a", &[]), Arc::new(one_engine.reopen())).await;
    let b = start(config("b", &[&a]), Arc::new(two_engine.reopen())).await;
    acquainted(&[&a, &b]).await;
    let at_a = client(&a);
    let report = at_a.repair().await.unwrap();
    assert_eq!(report.failed, []);
    assert!(holdings(&at_a).await == holdings(&client(&b)).await, "nothing is hidden");
    let pairs = at_a.anti_entropy(None).await.unwrap();
    for node in [a, b] {
        node.shutdown().await.unwrap();
    }
    Cost {
        bytes: pairs.iter().map(|it| it.bytes).sum(),
        round_trips: pairs.iter().map(|it| it.round_trips).sum(),
        states: report.keys_sent + report.keys_received,
    }
}

/// A key far from its neighbours.
fn spread(number: u64) -> Vec<u8> {
    let place = u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    place.to_be_bytes().to_vec()
}

/// Keys that lie evenly.
fn honest() -> impl Iterator<Item = (Vec<u8>, Lacks)> {
    (0..HONEST).map(|key| {
        let lacks = if key % LACKED_ONE_IN == 0 { Lacks::Second } else { Lacks::Nobody };
        (spread(key), lacks)
    })
}

#[tokio::test]
async fn keys_chosen_to_lie_in_one_place_hide_no_difference_and_make_finding_others_no_dearer() {
    let alone = cost(honest()).await;
    assert_eq!(alone.states, HONEST / LACKED_ONE_IN);
    // All in one place; and in neighbouring places, as keys with a common beginning lie.
    let places: [fn(u64) -> u64; 2] = [|_| 0, |key| key];
    let lacked: [&[_]; 3] = [
        &[],
        &[(CHOSEN / 2, Lacks::Second)],
        &[(CHOSEN / 2, Lacks::First), (CHOSEN / 3, Lacks::Second), (CHOSEN / 4, Lacks::First)],
    ];
    for (place, lacked) in places.into_iter().flat_map(|place| lacked.map(|lacked| (place, lacked))) {
        let key = |key: u64| format!("chosen--{:08}{key}", place(key)).into_bytes();
        let lacks = |number| lacked.iter().find(|(it, _)| *it == number).map_or(Lacks::Nobody, |it| it.1);
        let chosen = (0..CHOSEN).map(|number| (key(number), lacks(number)));
        let with = cost(honest().chain(chosen)).await;
        assert_eq!(with.states, alone.states + lacked.len() as u64);
        assert!(with.bytes <= 2 * alone.bytes, "{} bytes, {} without", with.bytes, alone.bytes);
        assert!(with.round_trips <= 2 * alone.round_trips, "{} round trips", with.round_trips);
    }
}

#[tokio::test]
async fn a_repair_leaves_no_difference_behind() {
    // One exchange misses about one in 20,000 differences: of these it would leave some in three runs of four.
    let keys = (0..40_000_u64).map(|key| {
        let lacks = [Lacks::Nobody, Lacks::First, Lacks::Second][usize::try_from(key % 3).unwrap()];
        (spread(key), lacks)
    });
    cost(keys).await;
}

#[tokio::test]
async fn after_a_month_a_member_shakes_hands_with_a_new_certificate() {
    let clock = HandClock::off_by(0);
    let node = start_at(quiet("a", 1, &[]), Arc::new(MemoryEngine::new()), clock.clone()).await;
    let expires = async || {
        let metrics = client(&node).metrics().await.unwrap();
        metrics.iter().find(|it| it.name == "chinwag_certificate_expiry_timestamp_seconds").unwrap().samples
            [0]
        .value
    };
    let before = expires().await;
    // The clock by which certificates are judged here stands still.
    clock.advance(Duration::from_secs(60));
    tokio::time::pause();
    tokio::time::advance(Duration::from_hours(31 * 24)).await;
    tokio::time::resume();
    assert_eq!(expires().await, before + 60);
    node.shutdown().await.unwrap();
}
