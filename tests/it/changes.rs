//! Members come and go, and buckets are made, as an operator does it.

use serde_json::Value;

use crate::cluster::Cluster;
use crate::process::Ran;
use crate::turnover::turn_over;

/// One field of each member, in name order.
async fn column(cluster: &Cluster, asked: &str, field: &str) -> Vec<Value> {
    let status: Value =
        serde_json::from_slice(&cluster.run(asked, &["status", "--json"]).await.stdout).unwrap();
    status["members"].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

fn assert_says(ran: &Ran, code: i32, words: &str) {
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.code == Some(code) && said.contains(words), "{:?}: {said}{}", ran.code, ran.stderr);
}

#[tokio::test]
async fn all_machines_are_replaced_under_load_and_no_key_is_missed() {
    let seen = Box::pin(turn_over(3)).await;
    assert_eq!((seen.missing, seen.refused), (0, Vec::new()));
    assert!(seen.unanswered * 100 < seen.latencies.len() as u64, "{} had no answer", seen.unanswered);
}

#[tokio::test]
async fn a_newcomer_owns_nothing_until_it_is_admitted_and_then_replaces_a_member() {
    let mut cluster = Cluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    assert_says(&cluster.run("a", &["status"]).await, 0, "safe to stop a    yes");
    cluster.run("a", &["leave"]).await.assert_failed(2, &["add one first"]);
    cluster.run("a", &["remove", "b"]).await.assert_failed(2, &["chinwag leave b"]);
    cluster.run("a", &["replace", "a", "d"]).await.assert_failed(2, &["d does not wait"]);

    cluster
        .add("d", &["--seed", &cluster.address("a").to_string(), "--join", "manual", "--zone", "east"])
        .await;
    cluster.all_alive().await;
    let plan = cluster.run("b", &["replace", "a", "d", "--dry-run", "--json"]).await.json();
    assert_eq!(
        plan["moves"][1],
        serde_json::json!({ "member": "d", "gains": 256, "loses": 0, "keys": 1, "bytes": 2 })
    );
    assert_eq!(column(&cluster, "d", "standing").await, ["member", "member", "member", "waiting"]);
    assert_eq!(cluster.run("d", &["get", "k", "--raw"]).await.text(), "v", "it asks the owners");

    cluster.run("a", &["replace", "a", "d"]).await.text();
    let (ended, log) = cluster.end("a").await;
    assert!(ended.success() && log.contains("keys=1 bytes=2"), "{log}");
    assert_eq!(cluster.run("d", &["get", "k", "--local", "--raw"]).await.text(), "v");
    assert_says(&cluster.run("b", &["replace", "a", "d"]).await, 0, "no partition moves");
    assert_eq!(column(&cluster, "b", "zone").await, [Value::Null, Value::Null, "east".into()]);
}

#[tokio::test]
async fn one_survivor_of_three_recovers_and_gives_the_others_up() {
    let mut cluster = Cluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    cluster.interrupt("b").await;
    assert_says(&cluster.run("a", &["status"]).await, 1, "256 partitions have no quorum without it");
    cluster.run("a", &["recover", "--yes"]).await.assert_failed(2, &["nothing to recover"]);
    cluster.interrupt("c").await;
    assert_says(&cluster.run("a", &["recover"]).await, 1, "These guarantees end");
    cluster.run("a", &["remove", "b"]).await.assert_failed(2, &["majority", "chinwag recover"]);
    cluster.run("a", &["join", "a"]).await.assert_failed(2, &["majority"]);
    cluster.run("a", &["recover", "--yes"]).await.text();
    cluster.run("a", &["remove", "b", "c"]).await.assert_failed(2, &["256 partitions", "--data-is-lost"]);
    assert_says(&cluster.run("a", &["remove", "b", "c", "--data-is-lost"]).await, 0, "partitions 0-255");
    assert_eq!(
        cluster.run("a", &["get", "k", "--raw", "--consistency", "one", "--primaries"]).await.text(),
        "v"
    );
    cluster.restart(&["b"]).await;
    let (ended, log) = cluster.end("b").await;
    assert!(ended.success() && log.contains("b was removed"), "{log}");
}

#[tokio::test]
async fn a_founder_that_lost_its_disk_joins_again() {
    let mut cluster = Cluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    cluster.kill("a");
    std::fs::remove_dir_all(cluster.data("a")).unwrap();
    cluster.restart(&["a"]).await;
    cluster.settled().await;
    assert_eq!(cluster.run("a", &["get", "k", "--local", "--raw"]).await.text(), "v");
    assert_says(&cluster.run("b", &["status"]).await, 0, "safe to stop b    yes");
}

#[tokio::test]
async fn members_that_are_started_alike_found_one_cluster() {
    let mut cluster = Cluster::empty().await;
    let sockets = [(); 3].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let named = sockets.each_ref().map(|it| format!("localhost:{}", it.local_addr().unwrap().port()));
    for ((name, socket), own) in ["a", "b", "c"].into_iter().zip(sockets).zip(&named) {
        let address = socket.local_addr().unwrap();
        drop(socket);
        cluster.add_at(name, address, &["--seed", &named.join(","), "--advertise", own]).await;
        if name == "a" {
            cluster
                .run("a", &["put", "k", "v", "--consistency", "one"])
                .await
                .assert_failed(2, &["waits to be admitted"]);
        }
    }
    cluster.settled().await;
    assert_eq!(column(&cluster, "a", "partitions").await, [256; 3]);
}

#[tokio::test]
async fn buckets_are_made_and_changed_while_a_member_is_away() {
    let mut cluster = Cluster::start(&["a", "b", "c"], &["--n", "2"]).await;
    cluster.interrupt("c").await;
    for _again in 0..2 {
        cluster.run("a", &["bucket", "create", "seen", "--kind", "lww", "--n", "3"]).await.text();
    }
    cluster.run("a", &["bucket", "create", "seen"]).await.assert_failed(2, &["other settings"]);
    cluster.run("a", &["bucket", "set", "sean", "--ttl", "1h"]).await.assert_failed(2, &["default, seen"]);
    for value in ["first", "last"] {
        cluster.run("b", &["put", "k", value, "--bucket", "seen"]).await.text();
    }
    assert_eq!(
        cluster.run("a", &["get", "k", "--bucket", "seen", "--raw", "--primaries"]).await.text(),
        "last"
    );
    cluster.run("b", &["bucket", "set", "seen", "--value-bytes-max", "4"]).await.text();
    cluster.restart(&["c"]).await;
    cluster.settled().await;
    cluster.run("c", &["put", "k", "longer", "--bucket", "seen"]).await.assert_failed(2, &["the limit is 4"]);
    assert_eq!(cluster.run("c", &["bucket", "list", "--json"]).await.json()["buckets"][1]["kind"], "lww");
}
