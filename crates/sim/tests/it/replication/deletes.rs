//! Tests of deletes: tombstones are purged from every node once all primaries have seen them, and deleted
//! keys are never resurrected.

use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_node::membership::{Name, NodeId, Partitioner};
use chinwag_node::storage::{
    Actor, BucketId, ColumnFamily, Content, Dot, DotSet, Engine, KeyState, MemoryEngine, Store, StoreKey,
    StoreOptions, TreeKey, WriteBatch,
};

use super::dump_all;
use crate::support::{
    ManualClock, TestNet, TestNode, client, quiet_config, two_node_config, until, until_converged,
};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const KEYS: usize = 40;
/// The repair rounds needed on all nodes: one to exchange clocks, one to purge, and one to propagate the
/// purge.
const ROUNDS: usize = 3;

fn key(number: usize) -> String {
    format!("key{number}")
}

fn store_key(key: &str) -> StoreKey {
    let position = Partitioner::Md5.position(key.as_bytes()).0;
    StoreKey::new(BucketId::DEFAULT, position, key.to_owned())
}

fn open(engine: &MemoryEngine) -> Store {
    let options = StoreOptions::new(TreeKey::new([0; 16]), 77, 1);
    Store::open(Arc::new(engine.reopen()), &options).unwrap()
}

/// Returns a copy of the engine's current contents.
fn copy(engine: &MemoryEngine) -> MemoryEngine {
    let copy = MemoryEngine::new();
    let mut batch = WriteBatch::default();
    for table in ColumnFamily::ALL {
        for (key, record) in engine.reopen().scan(table, &[], None, usize::MAX).unwrap() {
            batch.put(table, key, record);
        }
    }
    copy.commit(batch).wait().unwrap();
    copy
}

async fn repair_all(nodes: &[TestNode]) {
    for _ in 0..ROUNDS {
        for node in nodes {
            assert_eq!(client(node).admin().repair().await.unwrap().failed, []);
        }
    }
}

async fn assert_empty(nodes: &[TestNode]) {
    for node in nodes {
        assert_eq!(dump_all(&client(node)).await.keys().collect::<Vec<_>>(), Vec::<&bytes::Bytes>::new());
        assert_eq!(node.tombstones(), 0);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn deleted_keys_are_purged_and_never_resurrected() {
    let net = TestNet::new();
    let disks = NAMES.map(|_| MemoryEngine::new());
    let mut nodes: Vec<TestNode> = Vec::new();
    for (name, disk) in NAMES.iter().zip(&disks) {
        let seeds: Vec<&TestNode> = nodes.first().into_iter().collect();
        nodes.push(net.start(quiet_config(name, 3, &seeds), Arc::new(disk.reopen())).await);
    }
    until_converged(&nodes.iter().collect::<Vec<_>>()).await;
    let at_a = client(&nodes[0]);
    for number in 0..KEYS {
        at_a.put(key(number), "old").consistency(Consistency::All).await.unwrap();
    }
    let old = copy(&disks[1]);
    for number in 0..KEYS {
        let got = at_a.get(key(number)).consistency(Consistency::All).await.unwrap();
        at_a.delete(key(number), got.context).consistency(Consistency::All).await.unwrap();
    }
    assert!(nodes.iter().any(|node| node.tombstones() > 0));
    repair_all(&nodes).await;
    assert_empty(&nodes).await;
    assert!(nodes[0].activity().tombstones_purged > 0, "it heard of everyone first");

    // One node is restored from an old copy that has the deleted values. Another gets a new disk that holds
    // hints, from before the deletes, for a third node.
    let hints = MemoryEngine::new();
    let store = open(&hints);
    let from = open(&copy(&old));
    let target = NodeId::of(&Name::new("c").unwrap()).0;
    for number in 0..KEYS {
        if let Some(state) = from.get(&store_key(&key(number))).unwrap() {
            store.store_hint(target, &store_key(&key(number)), &state, 1).unwrap().commit.await.unwrap();
        }
    }
    store.close().unwrap();
    nodes.remove(3).crash().await;
    nodes.remove(1).crash().await;
    let b = net.start(quiet_config("b", 3, &[&nodes[0]]), Arc::new(old.reopen())).await;
    assert!(!dump_all(&client(&b)).await.is_empty(), "the copy has the values");
    let d = net.start(quiet_config("d", 3, &[&nodes[0]]), Arc::new(hints.reopen())).await;
    nodes.extend([b, d]);
    until_converged(&nodes.iter().collect::<Vec<_>>()).await;
    until("the old hints are delivered", || nodes.iter().all(|node| node.deliverable_hints() == 0)).await;
    repair_all(&nodes).await;
    assert_empty(&nodes).await;

    // The keys can be written again.
    let at_a = client(&nodes[0]);
    for number in 0..KEYS {
        at_a.put(key(number), "new").consistency(Consistency::All).await.unwrap();
        let got = at_a.get(key(number)).consistency(Consistency::All).await.unwrap();
        assert_eq!(got.siblings.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn hints_are_delivered_to_the_current_primaries() {
    let net = TestNet::new();
    let disk = MemoryEngine::new();
    let options = StoreOptions { class: 1, ..StoreOptions::new(TreeKey::new([0; 16]), 77, 1) };
    let store = Store::open(Arc::new(disk.reopen()), &options).unwrap();
    let target = NodeId::of(&Name::new("a").unwrap()).0;
    for number in 0..KEYS {
        let mut state = KeyState::default();
        state.put(&DotSet::EMPTY, Dot::new(Actor(5), number as u64 + 1), Content::Value("parked".into()), 0);
        store.store_hint(target, &store_key(&key(number)), &state, 1).unwrap().commit.await.unwrap();
    }
    store.close().unwrap();
    let a = net.start(two_node_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let b = net.start(two_node_config("b", 1, &[&a]), Arc::new(disk.reopen())).await;
    until_converged(&[&a, &b]).await;
    until("no hint is left", || b.activity().hints_delivered == KEYS as u64).await;
    let of_a = dump_all(&client(&a)).await;
    let of_b = dump_all(&client(&b)).await;
    assert!(of_a.len() > 1 && of_b.len() > 1, "{} and {}", of_a.len(), of_b.len());
    for (node, entries) in [("a", &of_a), ("b", &of_b)] {
        for (key, entry) in entries {
            assert_eq!(entry.hint_for, None);
            assert_eq!(client(&a).locate(key.clone()).await.unwrap().owners, [node]);
        }
    }
    assert_eq!(of_a.len() + of_b.len(), KEYS);
}

#[tokio::test(start_paused = true)]
async fn tombstone_is_kept_while_a_primary_cannot_compute_its_root() {
    let net = TestNet::new();
    let clock = ManualClock::off_by(0);
    let disk = MemoryEngine::new();
    let config = |name, seeds: &[&TestNode]| {
        let mut config = quiet_config(name, 2, seeds);
        config.repair.hinted_handoff = false;
        config
    };
    let mut often = config("a", &[]);
    often.repair.anti_entropy = Some(Duration::from_millis(100));
    let a = net.start_with_clock(often, Arc::new(MemoryEngine::new()), clock.clone()).await;
    // Two nodes with different clocks have no majority, so each uses its own.
    let ahead = || ManualClock::off_by(60_000);
    let b = net.start_with_clock(config("b", &[&a]), Arc::new(disk.reopen()), ahead()).await;
    until_converged(&[&a, &b]).await;
    let at_a = client(&a);
    let written = at_a.put("k", "v").consistency(Consistency::All).await.unwrap();
    b.crash().await;
    at_a.delete("k", written.context).consistency(Consistency::One).await.unwrap();

    // Node b can compute roots only for cutoffs in the last 20 seconds, and by its clock a's cutoffs are much
    // older.
    let b = net.start_with_clock(config("b", &[&a]), Arc::new(disk.reopen()), ahead()).await;
    until_converged(&[&a, &b]).await;
    clock.advance(Duration::from_secs(15));
    let before = a.activity().exchanges;
    until("it has asked a few times", || a.activity().exchanges > before + 3).await;
    assert_eq!(a.tombstones(), 1);
    repair_all(&[a, b]).await;
}
