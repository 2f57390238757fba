//! Short tests of the commands whose thorough tests are in the long suite.

use std::process::Stdio;

use chinwag_client::OperationId;
use tempfile::TempDir;

use crate::cluster::TestCluster;
use crate::experiments::run;
use crate::process::{Process, chinwag, satisfied, wait_until};

async fn single_node() -> TestCluster {
    TestCluster::start(&["a"], &["--n", "1", "--partitions", "1"]).await
}

#[tokio::test]
async fn resolve_tells_an_applied_write_from_one_that_was_never_sent() {
    let cluster = single_node().await;
    cluster.run("a", &["bucket", "create", "config", "--kind", "register"]).await.text();
    let [applied, never_sent] = [1, 2].map(|client| OperationId { created_at_us: 1, client });
    let version = cluster.client(&["a"]).bucket("config").write("k", "v").repeating(applied).await.unwrap();
    let resolve = async |id: OperationId| {
        cluster.run("a", &["register", "resolve", "k", &id.to_string(), "--bucket", "config", "--json"]).await
    };
    assert_eq!(resolve(applied).await.json()["version"], version);
    resolve(never_sent).await.assert_failed(5, &[]);
}

#[tokio::test]
async fn anti_entropy_status_shows_the_comparison_of_a_repair() {
    let cluster = TestCluster::start(&["a", "b"], &["--n", "2", "--partitions", "1"]).await;
    cluster.run("a", &["cluster", "repair"]).await.text();
    let status = cluster.run("a", &["cluster", "anti-entropy", "--json"]).await.json();
    assert!(status[0]["peer"] == "b" && status[0]["in_sync_ago_ms"].is_u64(), "{status}");
}

#[tokio::test]
async fn bench_sends_only_gets_if_asked_to() {
    let line = "cluster bench --duration 200ms --records 5 --clients 2 --reads 1 --json";
    let report = single_node().await.run("a", &Vec::from_iter(line.split(' '))).await.json();
    assert!(report["get"]["succeeded"].as_u64() > Some(0) && report["put"]["succeeded"] == 0, "{report}");
}

#[tokio::test]
async fn role_is_listed_until_it_is_deleted() {
    let cluster = single_node().await;
    let is_listed = async || cluster.run("a", &["auth", "role", "list"]).await.text().contains("read:carts");
    cluster.run("a", &["auth", "role", "set", "viewer", "read:carts"]).await.text();
    assert!(is_listed().await);
    cluster.run("a", &["auth", "role", "delete", "viewer"]).await.text();
    assert!(!is_listed().await);
}

#[tokio::test]
async fn authority_of_a_secret_is_printed_as_a_certificate() {
    let directory = TempDir::new().unwrap();
    run(&directory, "auth secret new --out cluster.secret").await.text();
    assert!(run(&directory, "auth secret ca").await.text().starts_with("-----BEGIN CERTIFICATE-----\n"));
}

#[tokio::test]
async fn adapter_helper_prints_the_python_module() {
    let output = run(&TempDir::new().unwrap(), "experiment adapter helper").await;
    assert_eq!(output.text(), include_str!("../../crates/adapters/python/chinwag_adapter.py"));
}

#[tokio::test]
async fn demo_begins_with_the_level_one_and_can_be_interrupted() {
    let directory = TempDir::new().unwrap();
    let mut process =
        Process::spawn(chinwag().current_dir(&directory).args(["demo", "--out", "."]).stderr(Stdio::null()));
    let runs = || std::fs::read_dir(&directory).unwrap().map(|run| run.unwrap().path());
    let has_started = || runs().any(|run| run.join("one/history.jsonl").exists());
    wait_until("the first run has started", async || satisfied(has_started(), ())).await;
    process.signal("INT");
    wait_until("the command has exited", async || satisfied(process.try_wait().is_some(), ())).await;
    assert_eq!(process.try_wait().unwrap().code(), Some(2));
}

#[tokio::test]
async fn report_and_compare_read_finished_runs() {
    let directory = TempDir::new().unwrap();
    let experiment = "experiment run quiet --nodes 3 --consistency one --duration 1s --rate 20 --json";
    let summary = run(&directory, &format!("{experiment} --out near")).await.json();
    run(&directory, &format!("{experiment} --out far --set links.latency=50ms")).await.text();
    assert_eq!(run(&directory, "experiment report near --format json").await.json(), summary);
    let comparison = run(&directory, "experiment compare near far").await;
    assert!(comparison.text().contains("links.latency"), "{comparison:?}");
}

#[test]
fn advise_accepts_a_single_replica() {
    let line =
        "experiment advise --fresh 50% --within 10ms --duration 200ms --nodes 1 --only 1,1,1 --no-cache";
    // The command only computes, so it gets no timeout, which a busy machine could exceed.
    let output = chinwag().args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("keeps 50 % of reads fresh"), "{output:?}");
}
