//! Tests that repair makes divergent replicas converge.

use std::time::Duration;

use chinwag_client::wire::{DumpEntry, WireDot};
use chinwag_client::{Client, Consistency, ErrorCode, ErrorResponse, RequestError};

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
        satisfied(
            matches!(both, Err(RequestError::Response(ErrorResponse { code: ErrorCode::Unavailable, .. }))),
            both,
        )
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

#[cfg(feature = "long")]
#[tokio::test]
async fn sloppy_quorum_uses_fallbacks_unless_primaries_are_required() {
    let mut cluster =
        TestCluster::start(&["a", "b", "c", "d"], &["--anti-entropy", "off", "--read-repair", "off"]).await;
    let key = key_replicated_on(&cluster, ["c", "d"]).await;
    cluster.kill("c");
    cluster.kill("d");
    cluster.wait_until_seen_as("c", "down").await;
    cluster.wait_until_seen_as("d", "down").await;

    let strict = cluster.run("a", &["put", &key, "strict", "--strict"]).await;
    strict.assert_failed(2, &["2 of the key's primaries required, 1 reachable"]);
    let sloppy = cluster.run("a", &["put", &key, "sloppy", "--json"]).await.json();
    assert_eq!(sloppy["replicas"].as_array().unwrap().len(), 2, "{sloppy}");
    let read = cluster.run("b", &["get", &key, "--json"]).await.json();
    assert_eq!(read["siblings"].as_array().unwrap().len(), 1, "what was refused is not stored: {read}");
    assert_eq!(read["siblings"][0]["value"], "sloppy");

    cluster.restart(&["c", "d"]).await;
    for name in ["c", "d"] {
        wait_until("the owner gets the write it missed", async || {
            let local = cluster.run(name, &["get", &key, "--local", "--raw"]).await;
            satisfied(local.stdout == b"sloppy", local)
        })
        .await;
    }
}

/// Returns a key whose preference list contains both nodes.
async fn key_replicated_on(cluster: &TestCluster, nodes: [&str; 2]) -> String {
    let client = cluster.client(&["a"]);
    for key in (0..1_000).map(|index| format!("key-{index}")) {
        let located = client.locate(key.clone()).await.unwrap();
        if nodes.iter().all(|&node| located.owners.iter().any(|it| it == node)) {
            return key;
        }
    }
    panic!("{nodes:?} share no key");
}
