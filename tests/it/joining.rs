//! Tests of nodes that are given a single seed, and of their resulting view of the cluster.

use std::collections::BTreeSet;

use crate::cluster::TestCluster;
use crate::process::{satisfied, wait_until};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

#[cfg(feature = "long")]
#[tokio::test]
async fn four_nodes_discover_each_other_through_one_seed() {
    let cluster = TestCluster::start(&NAMES, &[]).await;
    for observer in NAMES {
        let response = cluster.run(observer, &["cluster", "members", "--json"]).await.json();
        let members = response["members"].as_array().unwrap();
        assert_eq!(members.len(), NAMES.len());
        for (member, name) in members.iter().zip(NAMES) {
            assert_eq!(member["name"], name);
            assert_eq!(member["address"], cluster.address(name).to_string());
            assert_eq!(member["state"], "alive");
            assert!(member["incarnation"].is_u64(), "{member}");
        }
    }

    let text = cluster.run("c", &["cluster", "members"]).await;
    let lines: Vec<Vec<&str>> = text.text().lines().map(|it| it.split_whitespace().collect()).collect();
    assert_eq!(lines[0][..4], ["name", "address", "state", "incarnation"]);
    for (line, name) in lines[1..].iter().zip(NAMES) {
        assert_eq!(line[..3], [name, &cluster.address(name).to_string(), "alive"]);
    }

    assert_all_nodes_have_the_same_ring(&cluster).await;
    let rejected = cluster.run("b", &["cluster", "ring", "--key-ranges"]).await;
    rejected.assert_failed(2, &["keys are the integers 0 to 255"]);
    assert!(rejected.stdout.is_empty());
}

async fn assert_all_nodes_have_the_same_ring(cluster: &TestCluster) {
    let ring = cluster.run("a", &["cluster", "ring", "--json"]).await.json();
    for other in &NAMES[1..] {
        assert_eq!(
            cluster.run(other, &["cluster", "ring", "--json"]).await.json(),
            ring,
            "{other} sees another ring"
        );
    }
    let mut next = 0;
    for range in ring["partitions"].as_array().unwrap() {
        assert_eq!(range["first"], next, "partitions follow each other: {ring}");
        next = range["last"].as_u64().unwrap() + 1;
        let owners: BTreeSet<&str> =
            range["owners"].as_array().unwrap().iter().map(|it| it.as_str().unwrap()).collect();
        assert!(owners.len() == 3 && owners.iter().all(|it| NAMES.contains(it)), "{range}");
    }
    assert_eq!(next, 256);
    let text = cluster.run("d", &["cluster", "ring"]).await;
    assert!(text.text().starts_with("256 partitions on 4 members, 3 replicas per key, partitioner md5\n"));
}

#[tokio::test]
async fn node_joins_through_a_seed_that_starts_later() {
    let mut cluster = TestCluster::empty().await;
    // Reserve a port that does not respond until the seed starts on it.
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = socket.local_addr().unwrap();
    cluster.add("early", &["--seed-node", &seed.to_string()]).await;
    wait_until("the member says that it keeps trying", async || {
        let log = cluster.log("early");
        let reports_retry = |line: &str| line.contains("retrying") && line.contains(&seed.to_string());
        satisfied(log.lines().any(reports_retry), log)
    })
    .await;
    assert!(!cluster.log("early").contains('\x1b'), "a log in a file has no colours");
    let alone = cluster.run("early", &["put", "k", "v", "--consistency", "one"]).await;
    alone.assert_failed(2, &["has not joined a cluster"]);

    drop(socket);
    cluster.add_at("late", seed, &[]).await;
    assert_eq!(cluster.address("late"), seed);
    cluster.wait_until_all_alive().await;
}
