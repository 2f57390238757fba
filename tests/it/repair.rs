//! Tests that repair makes divergent replicas converge.

use std::time::Duration;

use chinwag_client::wire::{DumpEntry, WireDot};
use chinwag_client::{Client, Consistency, RequestError};

use crate::cluster::TestCluster;
use crate::process::{satisfied, wait_until};

/// Flags that turn off all automatic repair, so that replicas converge only through an explicit repair.
const NO_REPAIR: [&str; 6] = ["--anti-entropy", "off", "--hinted-handoff", "off", "--read-repair", "off"];

/// Returns each key with the dots of its versions, in ring order.
fn versions(dump: &[DumpEntry]) -> Vec<(&[u8], Vec<WireDot>)> {
    let dots = |entry: &DumpEntry| entry.versions.iter().map(|(dot, _)| *dot).collect();
    dump.iter().map(|entry| (&entry.key[..], dots(entry))).collect()
}

/// Puts `keys` through `client`, 100 at a time.
async fn put_all(client: &Client, keys: impl Iterator<Item = String>, level: Consistency) {
    let keys: Vec<String> = keys.collect();
    for batch in keys.chunks(100) {
        let puts: Vec<_> = batch
            .iter()
            .map(|key| {
                let client = client.clone();
                let key = key.clone();
                tokio::spawn(async move { client.put(key.clone(), key).consistency(level).await })
            })
            .collect();
        for put in puts {
            put.await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn one_repair_round_syncs_two_replicas_in_both_directions() {
    const EACH: usize = 500;
    let mut cluster = TestCluster::start(&["a", "b"], &NO_REPAIR).await;
    // Each node accepts writes while the other is stopped.
    cluster.interrupt("b").await;
    put_all(&cluster.client(&["a"]), (0..EACH).map(|index| format!("a-{index}")), Consistency::One).await;
    cluster.interrupt("a").await;
    cluster.restart(&["b"]).await;
    let b = cluster.client(&["b"]);
    // Right after its start, b still sends to the peers that it remembers, and those writes might reach a
    // after all.
    wait_until("b counts on itself alone", async || {
        let both = b.get("any").consistency(Consistency::Quorum).timeout(Duration::from_millis(200)).await;
        satisfied(matches!(both, Err(RequestError::Unavailable(_))), both)
    })
    .await;
    put_all(&b, (0..EACH).map(|index| format!("b-{index}")), Consistency::One).await;
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    for name in ["a", "b"] {
        let stored = cluster.dump(name).await;
        assert!(
            stored.len() == EACH && stored.iter().all(|it| it.key.starts_with(name.as_bytes())),
            "{name}"
        );
    }

    let report = cluster.run("b", &["cluster", "repair", "--json"]).await;
    report.text();
    let report = report.json();
    assert_eq!((&report["keys_sent"], &report["keys_received"]), (&EACH.into(), &EACH.into()));
    let a = cluster.dump("a").await;
    let b = cluster.dump("b").await;
    assert_eq!(a.len(), 2 * EACH);
    assert_eq!(versions(&a), versions(&b));
    assert_eq!(
        cluster.run("a", &["cluster", "dump", "--json"]).await.json_lines().len(),
        2 * EACH,
        "page by page"
    );

    let again = cluster.run("a", &["cluster", "repair", "--json"]).await.json();
    assert_eq!((&again["partitions_differed"], &again["failed"]), (&0.into(), &serde_json::json!([])));
}

#[tokio::test]
async fn repair_with_a_stopped_peer_names_it_and_fails() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &NO_REPAIR).await;
    cluster.run("a", &["cluster", "repair"]).await.text();
    cluster.interrupt("b").await;
    cluster.wait_until_seen_as("b", "left").await;
    let repaired = cluster.run("a", &["cluster", "repair"]).await;
    repaired.assert_failed(5, &["the repair is incomplete"]);
    let stdout = String::from_utf8_lossy(&repaired.stdout);
    assert!(stdout.starts_with("1  exchanges\n"), "with the third one it was done: {stdout}");
    assert!(
        stdout.ends_with("\n256 partitions not compared with b: the peer has left the cluster\n"),
        "{stdout}"
    );
}

#[tokio::test]
async fn wiped_node_is_restreamed_with_all_repair_off() {
    assert_wiped_node_recovers(&NO_REPAIR).await;
}

#[tokio::test]
async fn wiped_node_is_restreamed_with_anti_entropy_on() {
    let flags = ["--anti-entropy", "500ms", "--hinted-handoff", "off", "--read-repair", "off"];
    assert_wiped_node_recovers(&flags).await;
}

/// Kills the node d, deletes its data directory, and restarts it under the same name. Asserts that streaming
/// restores everything that the node stored before.
async fn assert_wiped_node_recovers(flags: &[&str]) {
    let mut cluster = TestCluster::start(&["a", "b", "c", "d"], flags).await;
    let client = cluster.client(&["a", "b"]);
    put_all(&client, (0..100).map(|index| format!("key-{index}")), Consistency::All).await;
    let before = cluster.dump("d").await;
    assert!(!before.is_empty());

    cluster.kill("d");
    std::fs::remove_dir_all(cluster.data_dir("d")).unwrap();
    cluster.restart(&["d"]).await;
    cluster.wait_until_all_alive().await;

    wait_until("d holds what it held before", async || {
        let stored = cluster.dump("d").await;
        satisfied(
            versions(&stored) == versions(&before),
            format!("{} of {} keys", stored.len(), before.len()),
        )
    })
    .await;

    // The new data directory issues dots under a new actor id, so no new version can be mistaken for a lost
    // one.
    for lost in before.iter().take(10) {
        // A client's first request goes to its contact node, so d coordinates this put.
        let client = cluster.client(&["d"]);
        let dot = client.put(lost.key.clone(), "new").consistency(Consistency::All).await.unwrap().dot;
        let earlier: Vec<_> = before.iter().filter(|entry| entry.partition == lost.partition).collect();
        assert!(
            !earlier.iter().any(|it| it.versions.iter().any(|(it, _)| *it == dot)),
            "{dot:?} twice: {earlier:?}"
        );
    }
}
