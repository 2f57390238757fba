//! Requests whose quorums do not need a node that is 300 ms away.

use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Consistency, KeySelector};
use chinwag_node::ReadRepair;
use chinwag_node::membership::Partitions;
use tokio::time::sleep;

use super::{latency, set_round_trip, start};
use crate::support::RestartableCluster;

#[tokio::test(start_paused = true)]
async fn listings_and_reads_do_not_wait_for_a_distant_node() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let cluster = RestartableCluster::start(&names, |config| {
        config.parameters.partitions = Partitions::new(8).unwrap()
    })
    .await;
    let client = cluster.client("a");
    let settings = BucketSettings {
        name: "registers".to_owned(),
        kind: Some(BucketKind::Register),
        ..Default::default()
    };
    client.admin().create_bucket(settings).await.unwrap();
    cluster.wait_until_stable().await;
    let registers = client.bucket("registers");
    let keys = || (0..16).map(|key| key.to_string());
    for key in keys() {
        client.put(key.clone(), "value").await.unwrap();
        registers.write(key, "value").await.unwrap();
    }
    let measure = async || {
        [
            latency(client.list("")).await,
            latency(client.list("").conflicts(true)).await,
            latency(registers.list("")).await,
            latency(client.get_many(keys())).await,
            latency(futures_util::future::try_join_all(keys().map(async |key| registers.read(key).await)))
                .await,
        ]
    };
    set_round_trip(&cluster, "abcdefgh", "abcdefgh", 2);
    let near = measure().await;
    set_round_trip(&cluster, "abcdefg", "h", 300);
    let far = measure().await;
    assert!(near.iter().zip(far).all(|(&near, far)| far <= 2 * near), "{near:?} {far:?}");
    let page = client.list("").await.unwrap();
    assert_eq!((page.keys.len(), page.incomplete), (16, None));
    assert!(latency(client.consistency(Consistency::All).list("")).await.as_millis() >= 300);
}

#[tokio::test(start_paused = true)]
async fn watch_follows_the_log_of_a_distant_replica_without_waiting_for_it() {
    let cluster = start(|_| ()).await;
    set_round_trip(&cluster, "ab", "c", 300);
    let client = cluster.client("a");
    let mut watch = client.watch(KeySelector::Prefix("".into()));
    assert!(watch.next().await.unwrap().is_reset);
    for key in (100..200).map(|key| key.to_string()) {
        client.put(key.clone(), "value").await.unwrap();
        let changes = tokio::time::timeout(Duration::from_millis(20), watch.next()).await.unwrap().unwrap();
        assert!(!changes.is_reset && changes.entries.iter().any(|entry| entry.key == key), "{changes:?}");
        sleep(Duration::from_millis(20)).await;
    }
    // The offset of c has advanced during the writes, so its log repeats only the last keys.
    let mut repeated = Vec::new();
    for _ in 0..5 {
        let changes = watch.poll(Duration::from_secs(1)).await.unwrap();
        assert!(!changes.is_reset);
        repeated.extend(changes.entries.into_iter().map(|entry| entry.key));
    }
    assert!(repeated[0] > "160" && repeated.last().unwrap() == "199", "{repeated:?}");
}

#[tokio::test(start_paused = true)]
async fn watch_is_woken_by_a_change_that_only_a_distant_replica_has() {
    let mut cluster = start(|config| {
        config.repair.anti_entropy = None;
        config.repair.hinted_handoff = false;
        config.repair.read_repair = ReadRepair::Off;
    })
    .await;
    let keys = KeySelector::Prefix("".into());
    let cursor = cluster.client("a").watch(keys.clone()).next().await.unwrap().cursor;
    for name in ["a", "b"] {
        cluster.nodes.stop(name).await.unwrap();
    }
    cluster.client("c").put("key", "value").consistency(Consistency::One).await.unwrap();
    cluster.restart(&["a", "b"]).await;
    cluster.wait_until_stable().await;
    let client = cluster.client("a");
    let all = client.consistency(Consistency::All);
    crate::support::poll_until("all replicas count", async || {
        all.list("").await.unwrap().incomplete.is_none()
    })
    .await;
    set_round_trip(&cluster, "ab", "c", 300);

    let mut watch = client.watch(keys).after(cursor);
    assert!(watch.poll(Duration::ZERO).await.unwrap().entries.is_empty());
    // One round trip finds the key, and the read of its value takes up to two. The periodic read would follow after 2 s.
    let changes = tokio::time::timeout(Duration::from_secs(1), watch.next()).await.unwrap().unwrap();
    assert!(!changes.is_reset && changes.entries[0].values() == ["value"], "{changes:?}");
}

#[tokio::test(start_paused = true)]
async fn response_to_an_earlier_poll_counts_towards_no_quorum() {
    let mut cluster = start(|_| ()).await;
    set_round_trip(&cluster, "ab", "c", 300);
    let mut watch = cluster.client("a").watch(KeySelector::Prefix("watched".into()));
    watch.next().await.unwrap();
    cluster.client("a").put("other", "value").consistency(Consistency::All).await.unwrap();
    watch.poll(Duration::ZERO).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    for name in ["b", "c"] {
        cluster.nodes.stop(name).await.unwrap();
    }
    assert!(watch.poll(Duration::ZERO).await.unwrap_err().code().is_unavailable());
}
