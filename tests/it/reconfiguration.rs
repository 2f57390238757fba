//! Tests of joins, decommissions, removals and bucket changes, through the operator's commands.

use serde_json::Value;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, satisfied, wait_until};
use crate::turnover::replace_all_nodes;

/// Returns one field of each member's status, sorted by name.
async fn status_column(cluster: &TestCluster, node: &str, field: &str) -> Vec<Value> {
    let status: Value =
        serde_json::from_slice(&cluster.run(node, &["cluster", "status", "--json"]).await.stdout).unwrap();
    status["members"].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

fn assert_output(output: &CommandOutput, code: i32, expected_text: &str) {
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.code == Some(code) && stdout.contains(expected_text),
        "{:?}: {stdout}{}",
        output.code,
        output.stderr
    );
}

#[cfg(feature = "long")]
#[tokio::test]
async fn replacing_all_nodes_under_load_loses_no_key() {
    let results = Box::pin(replace_all_nodes(3)).await;
    assert_eq!((results.missing, results.rejected), (0, Vec::new()));
    assert!(results.unknown * 100 < results.latencies.len() as u64, "{} had no answer", results.unknown);
}

#[tokio::test]
async fn only_a_deliberate_check_says_whether_a_node_is_safe_to_stop() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    for plain in [&["cluster", "status"][..], &["cluster", "status", "--wait"]] {
        let output = cluster.run("a", plain).await;
        let text = output.text();
        assert!(text.contains("health               healthy") && !text.contains("safe to stop"), "{text}");
    }
    assert_eq!(cluster.run("a", &["cluster", "status", "--json"]).await.json()["health"], "healthy");
    assert_output(&cluster.run("a", &["cluster", "status", "--probe"]).await, 5, "safe to stop a       no");
}

#[tokio::test]
async fn waiting_node_owns_nothing_until_it_replaces_a_member() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    assert_output(&cluster.run("a", &["cluster", "status", "--probe"]).await, 0, "safe to stop a       yes");
    cluster.run("a", &["cluster", "decommission"]).await.assert_failed(2, &["add a node first"]);
    cluster.run("a", &["cluster", "remove", "b"]).await.assert_failed(2, &["chinwag cluster decommission b"]);
    cluster
        .run("a", &["cluster", "replace", "a", "d"])
        .await
        .assert_failed(2, &["no node named d is waiting", "--join manual"]);

    cluster
        .add("d", &["--seed-node", &cluster.address("a").to_string(), "--join", "manual", "--zone", "east"])
        .await;
    cluster.wait_until_all_alive().await;
    for (new, reason) in
        [("a", &["cannot replace itself", "with its data directory"][..]), ("b", &["is already a member"])]
    {
        cluster.run("a", &["cluster", "replace", "a", new]).await.assert_failed(2, reason);
    }
    let plan = cluster.run("b", &["cluster", "replace", "a", "d", "--dry-run", "--json"]).await.json();
    assert_eq!(
        plan["moves"][1],
        serde_json::json!({ "member": "d", "partitions_in": 256, "partitions_out": 0, "keys": 1, "bytes": 2 })
    );
    assert_eq!(status_column(&cluster, "d", "status").await, ["member", "member", "member", "waiting"]);
    assert_eq!(cluster.run("d", &["get", "k", "--raw"]).await.text(), "v", "it asks the owners");

    cluster.run("a", &["cluster", "replace", "a", "d"]).await.text();
    let (exit_status, log) = cluster.wait_for_exit("a").await;
    assert!(exit_status.success() && log.contains("keys=1 bytes=2"), "{log}");
    assert_eq!(cluster.run("d", &["get", "k", "--local", "--raw"]).await.text(), "v");
    let repeated = cluster.run("b", &["cluster", "replace", "a", "d"]).await;
    assert_output(&repeated, 0, "no partitions need to move");
    assert!(repeated.stderr.contains("adds no node"), "{}", repeated.stderr);
    assert_eq!(status_column(&cluster, "b", "zone").await, [Value::Null, Value::Null, "east".into()]);

    cluster.add("e", &["--seed-node", &cluster.address("b").to_string(), "--join", "manual"]).await;
    cluster
        .run("b", &["cluster", "replace", "a", "e"])
        .await
        .assert_failed(2, &["a is not a member", "chinwag cluster join e"]);
}

#[tokio::test]
async fn one_survivor_of_three_recovers_and_removes_the_others() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    cluster.interrupt("b").await;
    assert_output(&cluster.run("a", &["cluster", "status"]).await, 5, "health               degraded");
    assert_output(
        &cluster.run("a", &["cluster", "status", "--probe"]).await,
        5,
        "256 partitions would have no quorum",
    );
    cluster.run("a", &["cluster", "recover", "--yes"]).await.assert_failed(2, &["recovery is not needed"]);
    cluster.interrupt("c").await;
    assert_output(&cluster.run("a", &["cluster", "recover"]).await, 5, "It has two risks");
    cluster
        .run("a", &["cluster", "remove", "b", "--data-is-lost"])
        .await
        .assert_failed(2, &["majority", "chinwag cluster recover"]);
    cluster.run("a", &["cluster", "join", "a"]).await.assert_failed(2, &["majority"]);
    cluster.run("a", &["cluster", "recover", "--yes"]).await.text();
    cluster
        .run("a", &["cluster", "remove", "b", "c"])
        .await
        .assert_failed(2, &["256 partitions", "--data-is-lost"]);
    assert_output(
        &cluster.run("a", &["cluster", "remove", "b", "c", "--data-is-lost"]).await,
        0,
        "partitions 0-255",
    );
    assert_eq!(
        cluster.run("a", &["get", "k", "--raw", "--consistency", "one", "--strict"]).await.text(),
        "v"
    );
    cluster.restart(&["b"]).await;
    let (exit_status, log) = cluster.wait_for_exit("b").await;
    assert!(exit_status.success() && log.contains("b was removed"), "{log}");
    assert!(log.contains("erased this node's data"), "{log}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn bootstrap_node_rejoins_after_losing_its_disk() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    cluster.kill("a");
    std::fs::remove_dir_all(cluster.data_dir("a")).unwrap();
    cluster.restart(&["a"]).await;
    cluster.wait_until_stable().await;
    assert_eq!(cluster.run("a", &["get", "k", "--local", "--raw"]).await.text(), "v");
    // The ring can be stable before c has connected to the new process of a.
    wait_until("b is safe to stop", async || {
        let status = cluster.run("b", &["cluster", "status", "--probe"]).await;
        let text = String::from_utf8_lossy(&status.stdout);
        satisfied(status.code == Some(0) && text.contains("safe to stop b       yes"), text)
    })
    .await;
}

#[tokio::test]
async fn concurrent_init_commands_create_one_cluster() {
    let mut cluster = TestCluster::empty().await;
    let sockets = [(); 3].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let seeds = sockets.each_ref().map(|socket| format!("localhost:{}", socket.local_addr().unwrap().port()));
    for ((name, socket), advertised) in ["a", "b", "c"].into_iter().zip(sockets).zip(&seeds) {
        let address = socket.local_addr().unwrap();
        drop(socket);
        cluster.add_at(name, address, &["--seed-node", &seeds.join(","), "--advertise", advertised]).await;
        if name == "a" {
            cluster
                .run("a", &["put", "k", "v", "--consistency", "one"])
                .await
                .assert_failed(2, &["has not joined a cluster"]);
        }
    }
    let init = async |node| cluster.run(node, &["cluster", "init", "--json"]).await.json()["created"] == true;
    let (at_b, at_c) = tokio::join!(init("b"), init("c"));
    assert_ne!(at_b, at_c);
    cluster.wait_until_stable().await;
    assert_eq!(status_column(&cluster, "a", "partitions").await, [256; 3]);
}

#[tokio::test]
async fn buckets_can_be_created_and_changed_while_a_node_is_down() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &["--n", "2"]).await;
    cluster.interrupt("c").await;
    for _again in 0..2 {
        cluster.run("a", &["bucket", "create", "seen", "--kind", "lww", "--n", "3"]).await.text();
    }
    cluster.run("a", &["bucket", "create", "seen"]).await.assert_failed(2, &["different settings"]);
    cluster.run("a", &["bucket", "set", "seen", "--n", "4"]).await.assert_failed(2, &["at least 4 members"]);
    cluster.run("a", &["bucket", "set", "sean", "--ttl", "1h"]).await.assert_failed(2, &["default, seen"]);
    for value in ["first", "last"] {
        cluster.run("b", &["put", "k", value, "--bucket", "seen"]).await.text();
    }
    assert_eq!(cluster.run("a", &["get", "k", "--bucket", "seen", "--raw", "--strict"]).await.text(), "last");
    cluster.run("b", &["bucket", "set", "seen", "--value-bytes-max", "4"]).await.text();
    cluster.restart(&["c"]).await;
    cluster.wait_until_stable().await;
    cluster
        .run("c", &["put", "k", "longer", "--bucket", "seen"])
        .await
        .assert_failed(2, &["limit of 4 bytes"]);
    assert_eq!(cluster.run("c", &["bucket", "list", "--json"]).await.json()["buckets"][1]["kind"], "lww");
}
