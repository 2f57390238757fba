//! Tests of replication and repair, on nodes with in-memory engines.

mod adversarial_keys;
mod backup;
mod bucket_deletion;
mod buckets;
mod clients;
mod clock_corrections;
#[cfg(feature = "long")]
mod costs;
mod deletes;
mod disks;
mod erasure;
mod killed_replica;
mod late_clients;
mod live_restore;
mod lost_directories;
mod outages;
mod power_cuts;
mod routing;
mod sizes;
mod startup_time;
mod transfers;
mod wrong_clock_at_start;
mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_client::wire::{DumpEntry, MemberState, RepairScope};
use chinwag_client::{Client, Consistency};
use chinwag_node::membership::Partitioner;
use chinwag_node::storage::{
    BucketId, Content, DotSet, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey,
};

use crate::support::{TestNet, client, quiet_config, two_node_config, until, until_converged};

/// Returns an engine that holds `keys` with the given values, as written by a node that never had a peer.
fn engine_with(seed: u64, keys: impl Iterator<Item = (String, &'static str)>) -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    let options = StoreOptions { class: 2, ..StoreOptions::new(TreeKey::new([0; 16]), seed, 1) };
    let store = Store::open(engine.clone(), &options).unwrap();
    for (key, value) in keys {
        let position = Partitioner::Md5.position(key.as_bytes()).0;
        let key = StoreKey::new(BucketId::DEFAULT, position, key);
        store.put(&key, &DotSet::default(), Content::Value(value.into()), 0).unwrap().commit.wait().unwrap();
    }
    store.close().unwrap();
    Arc::new(engine.reopen())
}

/// Returns everything that a node stores locally, by key.
pub(crate) async fn dump_all(client: &Client) -> BTreeMap<Bytes, DumpEntry> {
    let mut all = BTreeMap::new();
    let mut after = None;
    loop {
        let page = client.admin().dump(after).await.unwrap();
        all.extend(page.entries.into_iter().map(|entry| (entry.key.clone(), entry)));
        match page.next {
            Some(next) => after = Some(next),
            None => return all,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_anti_entropy_round_reconciles_a_thousand_differing_keys() {
    let net = TestNet::new();
    let keys =
        |prefix: &'static str, count: u32, value| (0..count).map(move |i| (format!("{prefix}{i}"), value));
    // Each side has 350 keys of its own, and 300 keys have concurrent versions on both sides.
    let one = engine_with(1, keys("one-", 350, "1").chain(keys("both-", 300, "1")));
    let two = engine_with(2, keys("two-", 350, "2").chain(keys("both-", 300, "2")));
    let a = net.start(two_node_config("a", 2, &[]), one).await;
    let b = net.start(two_node_config("b", 2, &[&a]), two).await;
    until_converged(&[&a, &b]).await;
    let at_a = client(&a);
    let at_b = client(&b);
    assert_eq!((dump_all(&at_a).await.len(), dump_all(&at_b).await.len()), (650, 650));

    let report = at_a.admin().repair().await.unwrap();

    assert_eq!(report.failed, []);
    let of_a = dump_all(&at_a).await;
    let of_b = dump_all(&at_b).await;
    assert_eq!(of_a.len(), 1000);
    assert!(of_a == of_b, "both directions were repaired");
    assert_eq!((report.keys_sent, report.keys_received), (650, 650));
    let siblings = at_b.get("both-7").consistency(Consistency::All).await.unwrap().siblings;
    assert_eq!(siblings.len(), 2, "values written without knowing of each other are siblings");

    let again = at_b.admin().repair().await.unwrap();
    assert_eq!((again.keys_sent, again.keys_received), (0, 0), "a second round finds nothing to repair");
    for node in [a, b] {
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn repair_reports_unreachable_peers_and_rejects_invalid_requests() {
    let net = TestNet::new();
    let a = net.start(quiet_config("a", 2, &[]), Arc::new(MemoryEngine::new())).await;
    let b = net.start(quiet_config("b", 2, &[&a]), Arc::new(MemoryEngine::new())).await;
    until_converged(&[&a, &b]).await;
    a.shutdown().await;
    // Without its only voter, the cluster cannot join new nodes.
    let c = net.start(quiet_config("c", 2, &[&b]), Arc::new(MemoryEngine::new())).await;
    until("b knows that a has left", || b.members()[0].state == MemberState::Left).await;
    let report = client(&b).admin().repair().await.unwrap();
    let [failed] = &report.failed[..] else { panic!("{report:?}") };
    assert_eq!(
        (&*failed.peer, &*failed.reason, failed.partitions),
        ("a", "the peer has left the cluster", 256)
    );
    let result =
        client(&b).admin().repair_within(RepairScope { with: Some("b".to_owned()), partitions: None }).await;
    assert!(result.unwrap_err().to_string().contains("no peer named b"));
    assert!(client(&c).admin().repair().await.unwrap_err().to_string().contains("has not joined"));
    for node in [b, c] {
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn delta_write_falls_back_to_full_state_if_replica_lacks_siblings() {
    let net = TestNet::new();
    let many = std::iter::repeat_n(("hot".to_owned(), "a value of some thirty bytes or so"), 50);
    let a = net.start(two_node_config("a", 2, &[]), engine_with(1, many)).await;
    let b = net.start(two_node_config("b", 2, &[&a]), engine_with(2, std::iter::empty())).await;
    until_converged(&[&a, &b]).await;
    let at_a = client(&a).consistency(Consistency::All);
    let at_b = client(&b);
    assert!(b.versions("hot").unwrap().is_empty());
    for _ in 0..3 {
        at_a.put("hot", "more").await.unwrap();
        assert_eq!(dump_all(&at_b).await, dump_all(&at_a).await);
    }
    let metrics = at_b.metrics().await.unwrap();
    let deltas = metrics.iter().find(|it| it.name == "chinwag_storage_deltas_total").unwrap();
    assert_eq!(deltas.samples[0].value, 2, "the first had to be sent whole");
    tokio::join!(a.shutdown(), b.shutdown());
}
