//! Tests with adversarial keys: a client that chooses its keys can neither hide a difference from
//! anti-entropy nor make it expensive to find.

use std::sync::Arc;

use chinwag_node::Config;
use chinwag_node::membership::{Partitioner, Partitions};
use chinwag_node::storage::{
    BucketId, Content, DotSet, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey,
};

use super::dump_all;
use crate::support::{TestNet, TestNode, client, two_node_config, until_converged};

/// The number of keys written by honest clients.
const HONEST: u64 = 8_000;
/// One replica lacks one in this many honest keys.
const LACKED_ONE_IN: u64 = 80;
/// The number of keys written by the malicious client.
const CHOSEN: u64 = 10_000;
/// A single partition, so that one exchange covers all keys.
const PARTITIONS: u32 = 1;

fn config(name: &str, seeds: &[&TestNode]) -> Config {
    let mut config = two_node_config(name, 2, seeds);
    config.parameters.partitions = Partitions::new(PARTITIONS).unwrap();
    config.parameters.partitioner = Partitioner::ByteOrdered;
    config
}

fn store(seed: u64) -> (Store, MemoryEngine) {
    let engine = MemoryEngine::new();
    let options = StoreOptions {
        partitions: PARTITIONS,
        class: 2,
        ..StoreOptions::new(TreeKey::new([0; 16]), seed, 1)
    };
    (Store::open(Arc::new(engine.reopen()), &options).unwrap(), engine)
}

/// The replica that lacks a key, if any.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingOn {
    Neither,
    First,
    Second,
}

/// The cost of the anti-entropy round that reconciled two replicas.
struct RepairCost {
    bytes: u64,
    round_trips: u64,
    states: u64,
}

/// Starts two nodes whose data differs only in the keys that one of them lacks, and measures the round that
/// reconciles them.
async fn measure_repair(keys: impl Iterator<Item = (Vec<u8>, MissingOn)>) -> RepairCost {
    let net = TestNet::new();
    let (one, one_engine) = store(1);
    let (two, two_engine) = store(2);
    for (key, lacks) in keys {
        let key = StoreKey::new(BucketId::DEFAULT, Partitioner::ByteOrdered.position(&key).0, key);
        let (writer, other) = if lacks == MissingOn::First { (&two, &one) } else { (&one, &two) };
        let written = writer.put(&key, &DotSet::EMPTY, Content::Value("value".into()), 0).unwrap();
        if lacks == MissingOn::Neither {
            other.merge(&key, &written.state).unwrap().commit.await.unwrap();
        }
        written.commit.await.unwrap();
    }
    one.close().unwrap();
    two.close().unwrap();
    let a = net.start(config("a", &[]), Arc::new(one_engine.reopen())).await;
    let b = net.start(config("b", &[&a]), Arc::new(two_engine.reopen())).await;
    until_converged(&[&a, &b]).await;
    let at_a = client(&a);
    let report = at_a.admin().repair().await.unwrap();
    assert_eq!(report.failed, []);
    assert!(dump_all(&at_a).await == dump_all(&client(&b)).await, "nothing is hidden");
    let pairs = at_a.admin().anti_entropy(None).await.unwrap();
    for node in [a, b] {
        node.shutdown().await;
    }
    RepairCost {
        bytes: pairs.iter().map(|it| it.bytes).sum(),
        round_trips: pairs.iter().map(|it| it.round_trips).sum(),
        states: report.keys_sent + report.keys_received,
    }
}

/// Returns a key whose ring position is far from those of neighbouring numbers.
fn scattered_key(number: u64) -> Vec<u8> {
    let position = u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    position.to_be_bytes().to_vec()
}

/// Returns the honest keys, which are spread evenly over the ring.
fn honest() -> impl Iterator<Item = (Vec<u8>, MissingOn)> {
    (0..HONEST).map(|key| {
        let lacks = if key % LACKED_ONE_IN == 0 { MissingOn::Second } else { MissingOn::Neither };
        (scattered_key(key), lacks)
    })
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn colliding_keys_hide_no_difference_and_barely_raise_repair_cost() {
    let baseline = measure_repair(honest()).await;
    assert_eq!(baseline.states, HONEST / LACKED_ONE_IN);
    // All keys at one ring position, and keys at adjacent positions, as with a common prefix.
    let positions: [fn(u64) -> u64; 2] = [|_| 0, |key| key];
    let lacked: [&[_]; 3] = [
        &[],
        &[(CHOSEN / 2, MissingOn::Second)],
        &[(CHOSEN / 2, MissingOn::First), (CHOSEN / 3, MissingOn::Second), (CHOSEN / 4, MissingOn::First)],
    ];
    for (position, lacked) in
        positions.into_iter().flat_map(|position| lacked.map(|lacked| (position, lacked)))
    {
        let key = |key: u64| format!("chosen--{:08}{key}", position(key)).into_bytes();
        let lacks =
            |number| lacked.iter().find(|(it, _)| *it == number).map_or(MissingOn::Neither, |it| it.1);
        let chosen = (0..CHOSEN).map(|number| (key(number), lacks(number)));
        let attacked = measure_repair(honest().chain(chosen)).await;
        assert_eq!(attacked.states, baseline.states + lacked.len() as u64);
        assert!(attacked.bytes <= 2 * baseline.bytes, "{} bytes, {} without", attacked.bytes, baseline.bytes);
        assert!(attacked.round_trips <= 2 * baseline.round_trips, "{} round trips", attacked.round_trips);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn operator_repair_finds_every_difference() {
    // One exchange misses about one in 20,000 differences, so a single exchange would fail this test in three
    // runs out of four.
    let keys = (0..40_000_u64).map(|key| {
        let lacks =
            [MissingOn::Neither, MissingOn::First, MissingOn::Second][usize::try_from(key % 3).unwrap()];
        (scattered_key(key), lacks)
    });
    measure_repair(keys).await;
}
