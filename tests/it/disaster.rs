//! Tests the procedures of the disaster recovery guide on real processes.

use crate::cluster::TestCluster;
use crate::process::{satisfied, wait_until};

const NODES: [&str; 3] = ["a", "b", "c"];

/// Three nodes that have the same seeds, a key, and a register in the bucket `locks` at version 1.
async fn cluster_with_data() -> TestCluster {
    let mut cluster = TestCluster::start(&NODES, &[]).await;
    let seeds = NODES.map(|node| cluster.address(node).to_string()).join(",");
    NODES.iter().for_each(|node| cluster.set_flags(node, &["--seed-node", &seeds]));
    cluster.run("a", &["bucket", "create", "locks", "--kind", "register"]).await.text();
    cluster.run("a", &["put", "key", "value", "--consistency", "all"]).await.text();
    cluster.run("a", &["put", "register", "first", "--bucket", "locks"]).await.text();
    cluster
}

fn rename_directory(cluster: &TestCluster, node: &str, suffix: &str) {
    std::fs::rename(cluster.data_dir(node), cluster.path(&format!("{node}.{suffix}"))).unwrap();
}

/// Waits until the status of `node` has warnings that contain all of `texts`.
pub(crate) async fn wait_for_warnings(cluster: &TestCluster, node: &str, texts: &[&str]) {
    wait_until("status warns", async || {
        let status = cluster.client(&[node]).admin().status().await.map_err(|error| error.to_string())?;
        satisfied(texts.iter().all(|text| status.warnings.join("\n").contains(text)), status.warnings)
    })
    .await;
}

async fn wait_for_exit_code(cluster: &TestCluster, node: &str, arguments: &[&str], code: i32) {
    wait_until(&arguments.join(" "), async || {
        let output = cluster.run(node, arguments).await;
        satisfied(output.code == Some(code), output)
    })
    .await;
}

/// Runs both `recover` commands on `node`, and waits until registers respond.
async fn recover(cluster: &TestCluster, node: &str) {
    wait_for_warnings(cluster, node, &["chinwag cluster recover --help"]).await;
    cluster.run(node, &["cluster", "recover", "--yes"]).await.text();
    wait_for_exit_code(cluster, node, &["cluster", "recover", "--registers", "--yes"], 0).await;
    cluster.run(node, &["cluster", "status", "--until-safe"]).await.text();
}

#[cfg(feature = "long")]
#[tokio::test]
async fn nodes_that_have_lost_their_directories_wait_for_the_node_with_the_data() {
    let mut cluster = cluster_with_data().await;
    NODES.iter().for_each(|node| cluster.kill(node));
    ["a", "b"].iter().for_each(|node| rename_directory(&cluster, node, "lost"));
    cluster.restart(&["a", "b"]).await;
    cluster.run("a", &["put", "key", "new"]).await.assert_failed(2, &["chinwag cluster init"]);
    let silent = cluster.address("c").to_string();
    cluster.run("b", &["cluster", "init", "--wait", "1s"]).await.assert_failed(2, &[&silent]);

    cluster.restart(&["c"]).await;
    assert_eq!(cluster.run("b", &["cluster", "init", "--json"]).await.json()["created"], false);
    wait_for_warnings(&cluster, "c", &["a has lost its data directory", "b has lost its data directory"])
        .await;
    recover(&cluster, "c").await;
    for node in NODES {
        assert!(cluster.run(node, &["get", "key", "--local"]).await.text().contains("value"));
    }
}

#[tokio::test]
async fn lost_partitions_need_an_operator_and_then_accept_a_backup() {
    let mut cluster = TestCluster::start(&["a", "b"], &["--n", "1", "--partitions", "4"]).await;
    let mut keys = (0..).map(|number| format!("key{number}"));
    let key = loop {
        let key = keys.next().unwrap();
        if cluster.preference_list(&key).await == ["b"] {
            break key;
        }
    };
    cluster.run("a", &["put", &key, "value"]).await.text();
    let backup = cluster.path("backup").display().to_string();
    cluster.run("a", &["cluster", "backup", &backup]).await.text();
    cluster.kill("b");
    rename_directory(&cluster, "b", "lost");
    cluster.restart(&["b"]).await;
    wait_for_warnings(&cluster, "a", &["2 partitions are lost", "chinwag cluster recover --partitions"])
        .await;
    cluster.run("a", &["get", &key]).await.assert_failed(2, &["has lost its data directory"]);

    assert_eq!(cluster.run("a", &["cluster", "recover", "--partitions"]).await.code, Some(5));
    cluster.run("a", &["cluster", "recover", "--partitions", "--yes"]).await.text();
    cluster.run("a", &["cluster", "status", "--wait"]).await.text();
    assert_eq!(cluster.run("a", &["get", &key]).await.code, Some(1));
    cluster.run("a", &["cluster", "restore", &backup]).await.text();
    assert_eq!(cluster.run("a", &["get", &key, "--raw"]).await.text(), "value");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn after_all_nodes_are_restored_no_version_or_fencing_token_is_issued_again() {
    let mut cluster = cluster_with_data().await;
    cluster.terminate_all().await;
    for node in NODES {
        cluster.save_data(node).await;
    }
    cluster.restart(&NODES).await;
    cluster.wait_until_all_alive().await;
    wait_for_exit_code(&cluster, "a", &["get", "register", "--bucket", "locks"], 0).await;
    let token = async |cluster: &TestCluster| -> u64 {
        let output =
            cluster.run("a", &["register", "lock", "job", "--", "printenv", "CHINWAG_FENCING_TOKEN"]).await;
        output.text().trim().parse().unwrap()
    };
    let issued = [token(&cluster).await, token(&cluster).await];
    cluster.run("a", &["put", "register", "second", "--bucket", "locks"]).await.text();
    for node in NODES {
        cluster.kill(node);
        cluster.restore_data(node).await;
    }
    cluster.restart(&NODES).await;
    cluster.wait_until_all_alive().await;
    recover(&cluster, "a").await;

    assert!(token(&cluster).await > issued[1]);
    let read = cluster.run("b", &["get", "register", "--bucket", "locks", "--json"]).await.json();
    assert!(read["siblings"][0]["value"] == "first" && read["version"].as_u64() > Some(2), "{read}");
    cluster.run("c", &["put", "register", "third", "--bucket", "locks"]).await.text();
    let stale = cluster
        .run("a", &["register", "cas", "register", "x", "--if-version", "2", "--bucket", "locks"])
        .await;
    assert_eq!(stale.code, Some(5), "{stale:?}");
}

#[tokio::test]
async fn status_does_not_suggest_removing_nodes_that_may_have_the_only_copy() {
    let mut cluster = cluster_with_data().await;
    cluster.kill("c");
    wait_for_warnings(&cluster, "a", &["`chinwag cluster remove c`"]).await;
    cluster.kill("b");
    wait_for_warnings(&cluster, "a", &["keep its data directory"]).await;
    assert!(
        !cluster
            .client(&["a"])
            .admin()
            .status()
            .await
            .unwrap()
            .warnings
            .concat()
            .contains("chinwag cluster remove")
    );
}

#[tokio::test]
async fn a_node_without_a_zone_waits_and_status_names_differing_settings() {
    let mut cluster = TestCluster::start(&["a"], &["--zone", "east"]).await;
    let seed = cluster.address("a").to_string();
    cluster
        .add(
            "b",
            &["--seed-node", &seed, "--zone", "west", "--durability", "buffered", "--value-bytes-max", "9"],
        )
        .await;
    cluster.add("c", &["--seed-node", &seed]).await;
    cluster.wait_until_all_alive().await;
    cluster.wait_until_stable().await;
    let differences = ["(buffered on b; fsync on a, c)", "--value-bytes-max differs"];
    wait_for_warnings(
        &cluster,
        "a",
        &[&["c has not joined the ring, because it has no zone"][..], &differences].concat(),
    )
    .await;
    cluster.run("a", &["cluster", "join", "c"]).await.text();
    wait_for_warnings(&cluster, "a", &["additional zone: c"]).await;
}
