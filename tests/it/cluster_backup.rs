//! Tests of the commands that back up and restore a cluster, and that copy and delete buckets.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use chinwag_client::{Client, ErrorCode};
use serde_json::json;

use crate::cluster::TestCluster;
use crate::credentials::{create_token, token_identity};
use crate::documentation::files;
use crate::process::{CommandOutput, chinwag, satisfied, wait_until};

const FEW_PARTITIONS: [&str; 2] = ["--partitions", "8"];

async fn single_node() -> TestCluster {
    TestCluster::start(&["x"], &["--n", "1", "--partitions", "4"]).await
}

async fn verify(input: &[u8]) -> CommandOutput {
    CommandOutput::run(chinwag().args(["cluster", "verify-backup", "-", "--json"]), input).await
}

#[tokio::test]
async fn backup_streams_into_another_cluster_and_names_missing_partitions() {
    let mut source = TestCluster::start(&["a", "b", "c"], &FEW_PARTITIONS).await;
    source.run("a", &["put", "cart", "tea", "--consistency", "all"]).await.text();
    source.run("a", &["auth", "role", "set", "shop", "read:default"]).await.text();
    let token = create_token(&source, "shop", "shop").await;
    source.interrupt("c").await;
    let streamed = source.run("a", &["cluster", "backup", "-"]).await;
    assert_eq!(streamed.code, Some(0), "{streamed:?}");
    assert!(streamed.stderr.contains("8 of the partitions were not read from all replicas"), "{streamed:?}");
    assert_eq!(verify(&streamed.stdout).await.json()["buckets"][0]["keys"], 1);
    verify(&streamed.stdout[..streamed.stdout.len() - 1]).await.assert_failed(5, &["truncated"]);

    source.interrupt("b").await;
    let file = source.path("backup");
    let path = file.to_str().unwrap();
    let failed = source.run("a", &["cluster", "backup", path, "--timeout", "200ms", "--json"]).await;
    assert_eq!((failed.code, &failed.json()["complete"]), (Some(5), &json!(false)));
    assert!(failed.stderr.contains("bucket \"default\" lacks partitions 0-7"), "{failed:?}");
    assert!(!file.exists());
    source.run("a", &["cluster", "backup", path, "--consistency", "one"]).await.text();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
    source.run("a", &["cluster", "backup", path]).await.assert_failed(2, &["already exists"]);

    let target = single_node().await;
    let incomplete = format!("{path}.incomplete");
    target.run("x", &["cluster", "restore", &incomplete]).await.assert_failed(5, &["nothing was restored"]);
    target.run("x", &["cluster", "restore", &incomplete, "--allow-incomplete"]).await.text();
    target.run_with_input("x", &["cluster", "restore", "-"], &streamed.stdout).await.text();
    std::fs::write(target.path("shop.token"), token).unwrap();
    let shop = Client::connect_as(&target.address("x").to_string(), token_identity(&target, "shop")).unwrap();
    assert_eq!(shop.get("cart").await.unwrap().siblings[0].value, "tea");
    assert_matches!(shop.put("cart", "milk").await, Err(error) if error.code() == ErrorCode::Forbidden);
    target.run("x", &["cluster", "restore", path]).await.assert_failed(2, &["is not empty", "--into"]);
    let invalid =
        target.run("x", &["cluster", "restore", path, "--bucket", "default", "--into", "a b"]).await;
    invalid.assert_failed(2, &["the name must consist of"]);
    let restore =
        target.run("x", &["cluster", "restore", path, "--bucket", "default", "--into", "old"]).await;
    assert_eq!(restore.code, Some(0), "{}", restore.stderr);
    assert!(restore.stderr.contains("restored bucket default into bucket old"), "{}", restore.stderr);
    assert!(target.run("x", &["get", "cart", "--bucket", "old"]).await.text().contains("tea"));
}

#[tokio::test]
async fn backup_of_an_older_format_is_rejected_and_restores_nothing() {
    let source = single_node().await;
    source.run("x", &["put", "cart", "tea"]).await.text();
    let current = source.run("x", &["cluster", "backup", "-"]).await.stdout;
    let chunks = current.strip_prefix(b"chinwag cluster backup 6\n").unwrap();
    let target = single_node().await;
    let file = target.path("old.backup");
    for first_line in ["chinwag cluster backup 2\n", "chinwag backup 1\n", "chinwag backup 2\n"] {
        let old = [first_line.as_bytes(), chunks].concat();
        std::fs::write(&file, &old).unwrap();
        for command in ["verify-backup", "restore"] {
            let rejected = target.run("x", &["cluster", command, file.to_str().unwrap()]).await;
            rejected.assert_failed(2, &["incompatible version", "use the version that created it"]);
        }
        assert_eq!(std::fs::read(&file).unwrap(), old);
    }
    assert_eq!(target.dump("x").await, []);
}

#[tokio::test]
async fn restore_rejects_a_conflicting_role_and_names_superseded_credentials() {
    let source = TestCluster::start(&["a"], &["--n", "1", "--partitions", "4"]).await;
    source.run("a", &["put", "cart", "tea"]).await.text();
    source.run("a", &["auth", "role", "set", "shop", "read:default"]).await.text();
    create_token(&source, "shop", "shop").await;
    create_token(&source, "prometheus", "monitor").await;
    let backup = source.run("a", &["cluster", "backup", "-"]).await.stdout;

    let target = single_node().await;
    target.run("x", &["auth", "role", "set", "shop", "admin:*"]).await.text();
    target.run("x", &["auth", "credential", "create", "prometheus", "--role", "monitor"]).await.text();
    let restore = async || target.run_with_input("x", &["cluster", "restore", "-"], &backup).await;
    restore().await.assert_failed(2, &["credential \"shop\"", "chinwag auth role set shop read:default"]);

    // The second attempt needs an empty bucket, so its success shows that the first attempt wrote nothing.
    target.run("x", &["auth", "role", "set", "shop", "read:default"]).await.text();
    let restored = restore().await;
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert!(restored.stderr.contains("credential \"prometheus\" will not be restored"), "{restored:?}");
}

#[tokio::test]
async fn guide_to_another_replication_factor_runs_as_written() {
    let cluster = TestCluster::start(&["a", "b", "c"], &FEW_PARTITIONS).await;
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/how-to/buckets.md");
    let page = std::fs::read_to_string(page).unwrap();
    for step in page.split("\n$ chinwag ").skip(1) {
        let step = step.split("\n```").next().unwrap();
        let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
        let quiet = command.strip_suffix(" > /dev/null");
        let output = cluster.run("a", &Vec::from_iter(quiet.unwrap_or(command).split(' '))).await;
        assert!(output.text().trim_end() == expected || quiet.is_some(), "{command}: {output:?}");
    }
    for node in cluster.names() {
        wait_until("the node stores only the final bucket", async || {
            let buckets = Vec::from_iter(cluster.dump(&node).await.into_iter().map(|entry| entry.bucket));
            satisfied(buckets == ["carts", "carts"], buckets)
        })
        .await;
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn deleting_a_bucket_reclaims_its_disk_space() {
    const BYTES: u64 = 16 << 20;
    let mut cluster = single_node().await;
    cluster.run("x", &["bucket", "create", "blobs"]).await.text();
    let client = cluster.client(&["x"]).bucket("blobs");
    for number in 0..BYTES >> 16 {
        let mut value = vec![0; 1 << 16];
        getrandom::fill(&mut value).unwrap();
        client.put(number.to_string(), value).await.unwrap();
    }
    cluster.interrupt("x").await;
    cluster.restart(&["x"]).await;
    let size =
        || files(&cluster.data_dir("x")).iter().flat_map(|it| it.metadata()).map(|it| it.len()).sum::<u64>();
    let before = size();
    cluster.run("x", &["bucket", "delete", "blobs"]).await.assert_failed(2, &["--yes"]);
    cluster
        .run("x", &["bucket", "delete", "default", "--yes"])
        .await
        .assert_failed(2, &["cannot be deleted"]);
    cluster.run("x", &["bucket", "delete", "blob", "--yes"]).await.assert_failed(2, &["does not exist"]);
    cluster.run("x", &["bucket", "delete", "blobs", "--yes"]).await.text();
    wait_until("the space is free", async || satisfied(size() < before - BYTES * 9 / 10, (before, size())))
        .await;
}
