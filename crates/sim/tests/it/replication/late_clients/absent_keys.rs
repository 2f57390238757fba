//! Tests of writes with the context of a key that was absent.

use super::*;

#[tokio::test(start_paused = true)]
async fn context_of_an_absent_key_conflicts_with_a_later_delete_with_and_without_other_keys() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let [phone, laptop] = ["a", "b"].map(|node| cluster.at(node).consistency(All));
    for key in ["in an empty cluster", "beside another key"] {
        let absent = phone.get(key).await.unwrap().context;
        laptop.delete(key, laptop.put(key, "tea").await.unwrap().context).await.unwrap();
        phone.put(key, "milk").context(absent).await.unwrap();
        assert_eq!(siblings(&phone, key).await, [Some("milk".into()), None], "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_key_and_its_reads_do_not_grow_with_restarts() {
    let mut cluster = Cluster::start("abc", without_repair).await;
    let client = cluster.at("a").consistency(All);
    for restart in 0..6 {
        client.put(restart.to_string(), "old").await.unwrap();
        cluster.nodes.stop("a").await.unwrap();
        cluster.start_node("a").await;
    }
    let one_actor = client.put("blind", "new").await.unwrap().context.to_string().len();
    let absent = client.get("k").await.unwrap().context;
    assert!(absent.to_string().len() > 2 * one_actor);
    // c misses the key, and so responds to the read with its replica clock.
    cluster.partition(["ab", "c"]).await;
    let written = cluster.at("a").put("k", "new").context(absent).await.unwrap().context;
    cluster.heal().await;
    let read = client.get("k").await.unwrap().context;
    assert_eq!([written, read].map(|context| context.to_string().len()), [one_actor; 2]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn new_key_covers_the_purged_delete_that_its_client_has_seen() {
    // a has purged the delete, b still stores it, and c has lost its disk.
    for coordinator in ["a", "b", "c"] {
        let mut cluster = Cluster::start("abc", |config| {
            without_repair(config);
            config.buckets = without_delete_retention();
        })
        .await;
        let [a, b] = ["a", "b"].map(|node| cluster.at(node).consistency(All));
        b.delete("k", b.put("k", "old").await.unwrap().context).await.unwrap();
        sleep(SETTLE_TIME).await;
        a.admin().repair().await.unwrap();
        assert_eq!(["a", "b"].map(|node| cluster.nodes.node(node).unwrap().store().len()), [0, 1]);
        let absent = a.get("k").local(true).await.unwrap().context;
        cluster.partition(["ac", "b"]).await;
        cluster.nodes.stop("c").await.unwrap();
        cluster.nodes.wipe("c").unwrap();
        cluster.start_node("c").await;
        let client = cluster.at(coordinator).consistency(One);
        client.put("k", "new").context(absent).await.unwrap();
        let covered = client.get("k").local(true).include_metadata(true).await.unwrap().metadata.unwrap();
        let deleter = cluster.nodes.node("b").unwrap().store().identity().actor.0;
        assert!(covered.vv.iter().any(|&(actor, seq)| actor == deleter && seq >= 2), "{coordinator}");
        assert_eq!(covered.tombstones, [], "{coordinator}");
    }
}
