//! Tests of node behaviour when peers are down, when startup fails, and after a crash.

use std::sync::Arc;

use chinwag_client::Consistency;
use chinwag_client::wire::MemberState;
use chinwag_merkle::TreeKey;
use chinwag_node::membership::{Partitions, Preset, ReplicationFactor};
use chinwag_node::storage::{
    BucketId, ColumnFamily, Content, DotSet, Engine, MemoryEngine, Store, StoreKey, StoreOptions,
};
use chinwag_node::{Config, Node, StartError};

use super::support::{
    client, environment_with, quiet_config, secret, start, two_node_config, until, until_converged,
};

fn memory() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

fn options(partitions: u32) -> StoreOptions {
    StoreOptions { partitions, ..StoreOptions::new(TreeKey::new([0; 16]), 5, 1) }
}

fn is_down(node: &Node, name: &str) -> bool {
    node.members().iter().any(|it| it.name == name && it.state == MemberState::Down)
}

/// Returns the settings of a node of the four-node preset. Key 10 has the primaries replica0, replica1 and
/// replica2, and the fallback replica3.
fn preset(index: usize, seeds: &[&Node]) -> Config {
    let name = Preset::FourNode.members()[index].0.clone();
    quiet_config(name.as_str(), 3, seeds).with_preset(Preset::FourNode).unwrap()
}

#[tokio::test]
async fn node_joins_when_its_seed_is_supplied_later() {
    let a = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let b =
        start(Config { more_seeds: true, ..quiet_config("b", 1, &[]) }, Arc::new(MemoryEngine::new())).await;
    assert_eq!(b.members().len(), 1);
    b.join(vec![Some(a.address())]).await;
    until_converged(&[&a, &b]).await;
}

#[tokio::test]
async fn empty_fallback_does_not_serve_reads_while_primaries_are_up() {
    let a = start(preset(0, &[]), memory()).await;
    let b = start(preset(1, &[&a]), memory()).await;
    let c = start(preset(2, &[&a]), memory()).await;
    let d = start(preset(3, &[&a]), memory()).await;
    until_converged(&[&a, &b, &c, &d]).await;
    client(&a).put("10", "v").consistency(Consistency::All).await.unwrap();
    c.crash().await;
    until("replica2 is down", || is_down(&d, "replica2")).await;
    let got = client(&d).get("10").consistency(Consistency::One).await.unwrap();
    assert_eq!(got.siblings.len(), 1, "all three owners stored it and two of them live");
}

#[tokio::test]
async fn fallback_serves_reads_from_its_hints() {
    let names = ["a", "b", "c", "d", "e"];
    let mut nodes: Vec<(&str, Node)> = Vec::new();
    for name in names {
        let seeds: Vec<&Node> = nodes.first().map(|(_, node)| node).into_iter().collect();
        let node = start(quiet_config(name, 3, &seeds), memory()).await;
        nodes.push((name, node));
    }
    until_converged(&nodes.iter().map(|(_, node)| node).collect::<Vec<_>>()).await;
    let located = client(&nodes[0].1).locate("k").await.unwrap();
    let take = |nodes: &mut Vec<(&str, Node)>, name: &str| {
        let index = nodes.iter().position(|(it, _)| *it == name).unwrap();
        nodes.remove(index).1
    };
    let fallback = take(&mut nodes, &located.fallbacks[0]);
    let first = take(&mut nodes, &located.owners[0]);
    let second = take(&mut nodes, &located.owners[1]);
    let third = take(&mut nodes, &located.owners[2]);

    third.crash().await;
    until("the third owner is down", || is_down(&first, &located.owners[2])).await;
    let result = client(&first).put("k", "v").consistency(Consistency::All).await.unwrap();
    assert!(result.replicas.contains(&located.fallbacks[0]), "{result:?}");
    first.crash().await;
    second.crash().await;
    until("all owners are down", || located.owners.iter().all(|it| is_down(&fallback, it))).await;
    let got = client(&fallback).get("k").await.unwrap();
    assert_eq!(got.siblings.len(), 1, "the coordinator itself keeps the acknowledged write as a hint");
}

#[tokio::test]
async fn failed_start_leaves_the_data_directory_unchanged() {
    let engine = MemoryEngine::new();
    let mut config = quiet_config("a", 1, &[]);
    let a = start(config.clone(), Arc::new(engine.reopen())).await;
    client(&a).put("k", "v").await.unwrap();
    a.shutdown().await.unwrap();
    let metadata = |engine: &MemoryEngine| {
        let store = Store::open(Arc::new(engine.reopen()), &options(256)).unwrap();
        let metadata = ["founding", "members"].map(|name| store.metadata(name).unwrap());
        store.close().unwrap();
        metadata
    };
    let before = metadata(&engine);
    config.parameters.n = ReplicationFactor::new(2).unwrap();
    let result = Node::start(config, &secret(), environment_with(Arc::new(engine.reopen()))).await;
    assert!(matches!(result, Err(StartError::ParameterMismatch(_))));
    assert_eq!(metadata(&engine), before);
}

#[tokio::test]
async fn crashed_node_writes_nothing_more() {
    for _ in 0..10 {
        if let Some(hints) = hints_after_a_crash().await {
            assert_eq!(hints, 0, "hints were parked by a member that had crashed");
            return;
        }
    }
    panic!("each time the hint was parked before the crash");
}

/// Returns the number of hints stored by a node that crashed while it waited for a dead peer. Returns `None`
/// if the write to that peer had already failed, as can happen on a busy machine.
async fn hints_after_a_crash() -> Option<usize> {
    let engine = MemoryEngine::new();
    let a = start(preset(0, &[]), Arc::new(engine.reopen())).await;
    let b = start(preset(1, &[&a]), memory()).await;
    until_converged(&[&a, &b]).await;
    b.crash().await;
    // Let the connection close first, so that the write below dials a closed port, which takes a while to
    // fail.
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    client(&a).put("10", "v").consistency(Consistency::One).await.unwrap();
    let stored_hints =
        |engine: &MemoryEngine| engine.reopen().scan(ColumnFamily::Hints, &[], None, 10).unwrap().len();
    let had_failed = stored_hints(&engine) > 0;
    a.crash().await;
    (!had_failed).then(|| stored_hints(&engine))
}

#[tokio::test]
async fn anti_entropy_covers_a_ring_with_many_partitions() {
    let partitions = 32_768;
    let config = |name, seeds: &[&Node]| {
        let mut config = two_node_config(name, 3, seeds);
        config.parameters.partitions = Partitions::new(partitions).unwrap();
        config
    };
    let engine = MemoryEngine::new();
    let store = Store::open(Arc::new(engine.reopen()), &options(partitions)).unwrap();
    let last = StoreKey::new(BucketId::DEFAULT, u128::MAX, "k");
    store.put(&last, &DotSet::EMPTY, Content::Value("v".into()), 0).unwrap().commit.await.unwrap();
    store.close().unwrap();
    let a = start(config("a", &[]), Arc::new(engine.reopen())).await;
    let b = start(config("b", &[&a]), memory()).await;
    until_converged(&[&a, &b]).await;
    let report = client(&a).repair().await.unwrap();
    assert_eq!(report.keys_sent, 1, "{report:?}");
}
