//! Tests of single requests from the command line: bytes round-trip unchanged, and exit codes report the
//! outcome.

use std::time::Duration;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, chinwag};

#[tokio::test]
async fn binary_values_round_trip_and_size_limits_are_enforced() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    cluster.run_with_input("a", &["put", "picture", "-"], &bytes).await.text();
    let raw = cluster.run("a", &["get", "picture", "--raw"]).await;
    assert!(raw.code == Some(0) && raw.stdout == bytes, "{} bytes came back", raw.stdout.len());
    cluster.run("a", &["put", "empty", ""]).await.text();
    assert_eq!(cluster.run("a", &["get", "empty", "--raw"]).await.text(), "");

    let oversized = vec![b'x'; (1 << 20) + 1];
    cluster
        .run_with_input("a", &["put", "long", "-"], &oversized)
        .await
        .assert_failed(2, &["1048577 bytes", "1048576"]);
    cluster.run("a", &["put", "", "v"]).await.assert_failed(2, &["must not be empty"]);
    let long_key = "k".repeat(4097);
    cluster.run("a", &["put", &long_key, "v"]).await.assert_failed(2, &["4096"]);
    cluster.run("a", &["get", "absent"]).await.assert_failed(1, &["absent has no value"]);
    assert_eq!(cluster.dump("a").await.len(), 2, "what was refused is not stored");
}

#[tokio::test]
async fn forged_context_or_context_of_another_key_is_rejected() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let context = cluster.run("a", &["put", "k", "v", "--json"]).await.json()["context"].clone();
    let context = context.as_str().unwrap();
    // Do not alter the last character. It has spare bits, and base64 with those bits set is rejected before
    // it reaches a node.
    let (start, end) = context.split_at(context.len() - 2);
    let forged = format!("{start}{}{}", if end.starts_with('A') { 'B' } else { 'A' }, &end[1..]);
    for (key, context, expected_text) in [
        ("other", context, "belongs to another key"),
        ("k", &forged, "is corrupt"),
        ("k", "!", "malformed causal context"),
        ("k", "abc", "malformed causal context"),
    ] {
        let put = cluster.run("a", &["put", key, "w", "--context", context]).await;
        put.assert_failed(2, &[expected_text]);
    }
    assert_eq!(cluster.run("a", &["get", "k", "--raw"]).await.text(), "v");
    cluster.run("a", &["get", "other"]).await.assert_failed(1, &[]);
}

#[tokio::test]
async fn unreachable_consistency_level_is_rejected_without_writing() {
    // A single node, with a replication factor of 3.
    let cluster = TestCluster::start(&["a"], &[]).await;
    for command in [&["put", "k", "v"][..], &["get", "k"]] {
        cluster.run("a", command).await.assert_failed(
            2,
            &["2 of the key's replicas required, 1 reachable", "hint: this node has no peers"],
        );
    }
    let four = cluster.run("a", &["put", "k", "v", "--consistency", "4"]).await;
    four.assert_failed(2, &["consistency level 4", "N = 3"]);
    cluster.run("a", &["put", "k", "v", "--consistency", "most"]).await.assert_failed(2, &["`most`"]);
    assert_eq!(cluster.dump("a").await, []);
    cluster.run("a", &["put", "k", "v", "--consistency", "one"]).await.text();
}

#[tokio::test]
async fn nodes_are_tried_in_order_until_one_responds() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent = socket.local_addr().unwrap().to_string();
    let both = format!("{silent},{}", cluster.address("a"));
    let command = |connect: &str| {
        let mut command = chinwag();
        command.env("CHINWAG_SECRET", cluster.secret_path()).args(["put", "k", "v", "--connect", connect]);
        command
    };
    // Run both concurrently, because the client waits several seconds for an unresponsive address.
    let mut first_silent = command(&both);
    let mut all_silent = command(&silent);
    let (put, unreachable) =
        tokio::join!(CommandOutput::run(&mut first_silent, b""), CommandOutput::run(&mut all_silent, b""));
    put.text();
    unreachable.assert_failed(2, &["cannot reach", &silent, "HTTP"]);
    CommandOutput::run(&mut command("127.0.0.1:port"), b"")
        .await
        .assert_failed(2, &["invalid node address", "HOST:PORT"]);
}

#[tokio::test]
async fn the_longest_client_timeout_does_not_overflow() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let client = cluster.client(&["a"]).with_timeout(Duration::MAX);
    client.put("key", "value").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().siblings.len(), 1);
    client.watch_members(None, Duration::MAX).await.unwrap();
}

#[tokio::test]
async fn first_register_operation_skips_an_unresponsive_address() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    cluster.run("a", &["bucket", "create", "r", "--kind", "register"]).await.text();
    cluster.wait_until_stable().await;
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let both = format!("{},{}", silent.local_addr().unwrap(), cluster.address("a"));
    let mut write = chinwag();
    write.env("CHINWAG_SECRET", cluster.secret_path());
    write.args(["register", "cas", "k", "v", "--if-absent", "--bucket", "r", "--connect", &both]);
    assert_eq!(CommandOutput::run(&mut write, b"").await.text(), "version  1\n");
}
