//! Tests of node behaviour when peers are down, when startup fails, and after a crash.

use std::assert_matches;
use std::sync::Arc;

use chinwag_client::Consistency;
use chinwag_node::membership::{Partitioner, Partitions, Preset};
use chinwag_node::storage::{
    BucketId, ColumnFamily, Content, DotSet, Engine, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey,
};
use chinwag_node::{Config, StartError};

use crate::support::{TIMEOUT, TestNet, TestNode, client, quiet_config, two_node_config, until_converged};

fn memory() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

fn options(partitions: u32) -> StoreOptions {
    StoreOptions { partitions, ..StoreOptions::new(TreeKey::new([0; 16]), 5, 1) }
}

/// Returns the settings of a node of the four-node preset. Key 10 has the primaries replica0, replica1 and
/// replica2, and the fallback replica3.
fn preset(index: usize, seeds: &[&TestNode]) -> Config {
    let name = Preset::FourNode.members()[index].0.clone();
    quiet_config(name.as_str(), 3, seeds).with_preset(Preset::FourNode).unwrap()
}

#[tokio::test(start_paused = true)]
async fn node_joins_when_its_seed_is_supplied_later() {
    let net = TestNet::new();
    let a = net.start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let b = net
        .start(Config { more_seeds: true, ..quiet_config("b", 1, &[]) }, Arc::new(MemoryEngine::new()))
        .await;
    assert_eq!(b.members().len(), 1);
    b.join(vec![Some(a.address())]).await;
    until_converged(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn failed_start_leaves_the_data_directory_unchanged() {
    let net = TestNet::new();
    let engine = MemoryEngine::new();
    let mut config = quiet_config("a", 1, &[]);
    let a = net.start(config.clone(), Arc::new(engine.reopen())).await;
    client(&a).put("k", "v").await.unwrap();
    a.shutdown().await;
    let metadata = |engine: &MemoryEngine| {
        let store = Store::open(Arc::new(engine.reopen()), &options(256)).unwrap();
        let metadata = ["founding", "members"].map(|name| store.metadata(name).unwrap());
        store.close().unwrap();
        metadata
    };
    let before = metadata(&engine);
    config.parameters.partitioner = Partitioner::ByteOrdered;
    let error = net.start_error(config, Arc::new(engine.reopen())).await;
    assert_matches!(error, StartError::ParameterMismatch(_));
    assert_eq!(metadata(&engine), before);
}

#[tokio::test(start_paused = true)]
async fn crashed_node_writes_nothing_more() {
    let net = TestNet::new();
    let engine = MemoryEngine::new();
    let a = net.start(preset(0, &[]), Arc::new(engine.reopen())).await;
    let b = net.start(preset(1, &[&a]), memory()).await;
    let c = net.start(preset(2, &[&a]), memory()).await;
    until_converged(&[&a, &b, &c]).await;
    // The crash ends the write to this peer. A running node would store a hint for a write that fails.
    net.faults().unplug("replica1");
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    client(&a).put("10", "v").consistency(Consistency::One).await.unwrap();
    let stored_hints =
        |engine: &MemoryEngine| engine.reopen().scan(ColumnFamily::Hints, &[], None, 10).unwrap().len();
    assert_eq!(stored_hints(&engine), 0, "the write to the unplugged peer is still in flight");
    a.crash().await;
    tokio::time::sleep(TIMEOUT).await;
    assert_eq!(stored_hints(&engine), 0, "a node stored hints after its crash");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn anti_entropy_covers_a_ring_with_many_partitions() {
    let net = TestNet::new();
    let partitions = 32_768;
    let config = |name, seeds: &[&TestNode]| {
        let mut config = two_node_config(name, 3, seeds);
        config.parameters.partitions = Partitions::new(partitions).unwrap();
        config
    };
    let engine = MemoryEngine::new();
    let store = Store::open(Arc::new(engine.reopen()), &options(partitions)).unwrap();
    let last = StoreKey::new(BucketId::DEFAULT, u128::MAX, "k");
    store.put(&last, &DotSet::EMPTY, Content::Value("v".into()), 0).unwrap().commit.await.unwrap();
    store.close().unwrap();
    let a = net.start(config("a", &[]), Arc::new(engine.reopen())).await;
    let b = net.start(config("b", &[&a]), memory()).await;
    until_converged(&[&a, &b]).await;
    let report = client(&a).admin().repair().await.unwrap();
    assert_eq!(report.keys_sent, 1, "{report:?}");
}
