//! Tests that the bytes of removed values are freed during an outage, and that no wrong clock hastens a removal.

use super::*;
use crate::support::value_bytes;

const TTL: Duration = Duration::from_secs(40);
const DAY_NANOS: i64 = 24 * 3600 * 1_000_000_000;

#[tokio::test(start_paused = true)]
async fn removed_values_are_freed_in_records_and_hints_while_a_replica_is_down() {
    // With three nodes, the coordinators store the hints. With four, a fallback does.
    for (names, kind) in [("abc", BucketKind::Siblings), ("abcd", BucketKind::Lww)] {
        let mut cluster = Cluster::start(names, |_| ()).await;
        let delete_retention = kind.has_siblings().then_some(Duration::ZERO);
        let settings = BucketSettings { kind: Some(kind), delete_retention, ..bucket("cache") };
        cluster.at("a").admin().create_bucket(settings).await.unwrap();
        let owners = cluster.at("a").locate("k").await.unwrap().owners;
        let [first, second, down] = [0, 1, 2].map(|index| cluster.at(&owners[index]).bucket("cache"));
        let old = first.put("overwritten", "old").consistency(All).await.unwrap().context;
        first.put("on all replicas", "value").ttl(TTL).consistency(All).await.unwrap();
        cluster.nodes.stop(&owners[2]).await.unwrap();
        let put = first.put("overwritten", "new").ttl(TTL);
        if kind.has_siblings() { put.context(old) } else { put }.await.unwrap();
        let context = first.put("deleted", "value").await.unwrap().context;
        second.delete("deleted", kind.has_siblings().then_some(context)).await.unwrap();
        sleep(TTL + SETTLE_TIME).await;
        assert_eq!(value_bytes(&cluster.nodes), 0, "{kind}");
        let warnings = first.admin().status().await.unwrap().warnings.concat();
        assert!(
            warnings.contains(&format!("wait for {} before they remove tombstones", owners[2])),
            "{warnings}"
        );

        cluster.start_node(&owners[2]).await;
        for key in ["overwritten", "on all replicas", "deleted"] {
            assert_eq!(siblings(&down.consistency(All), key).await, [], "{kind}: {key}");
        }
        down.admin().repair().await.unwrap();
        assert_eq!(value_bytes(&cluster.nodes), 0, "{kind}");
        sleep(4 * SETTLE_TIME).await;
        for (name, node) in cluster.nodes.running() {
            assert_eq!((node.store().len(), node.store().counters().reused_dots), (0, 0), "{kind}: {name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_fast_clock_nor_a_minority_frees_a_value() {
    let mut cluster = Cluster::start("abc", |_| ()).await;
    cluster.at("a").put("k", "v").ttl(TTL).consistency(All).await.unwrap();
    cluster.nodes.stop("c").await.unwrap();
    cluster.nodes.set_clock("b", ClockOffset::from_nanos(DAY_NANOS));
    sleep(TTL / 2).await;
    assert_eq!(value_bytes(&cluster.nodes), 2);
    cluster.partition(["a", "b"]).await;
    sleep(TTL).await;
    assert_eq!(value_bytes(&cluster.nodes), 2);
    cluster.heal().await;
    assert_eq!(value_bytes(&cluster.nodes), 0);
}

#[tokio::test(start_paused = true)]
async fn slow_clock_of_an_isolated_node_does_not_shorten_the_retention_of_its_delete() {
    let retention = Duration::from_mins(1);
    let mut cluster = Cluster::start("abc", |_| ()).await;
    let client = cluster.at("a").consistency(All);
    client
        .admin()
        .set_bucket(BucketSettings { delete_retention: Some(retention), ..bucket("default") })
        .await
        .unwrap();
    let draft = client.put("k", "draft").await.unwrap().context;
    cluster.nodes.stop("c").await.unwrap();
    cluster.nodes.set_clock("c", ClockOffset::from_nanos(-DAY_NANOS / 24));
    cluster.partition(["ab", "c"]).await;
    cluster.start_node("c").await;
    cluster.at("c").delete("k", draft).consistency(One).await.unwrap();
    cluster.heal().await;
    let records_after_repair = async || {
        client.admin().repair().await.unwrap();
        cluster.nodes.node("a").unwrap().store().len()
    };
    assert_eq!(records_after_repair().await, 1);
    sleep(retention).await;
    assert_eq!(records_after_repair().await, 0);
}
