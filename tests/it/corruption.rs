//! Tests with corrupt files and real processes: the nodes recover automatically, and report the corruption.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};

use chinwag_client::Consistency;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, chinwag, satisfied, wait_until};

/// Returns the batches of a WAL segment.
pub(crate) fn without_padding(segment: &[u8]) -> &[u8] {
    &segment[..segment.iter().rposition(|&byte| byte != 0xA5).map_or(0, |last| last + 1)]
}

async fn with_registers(names: &[&str], flags: &[&str]) -> TestCluster {
    let cluster = TestCluster::start(names, flags).await;
    cluster.run("a", &["bucket", "create", "config", "--kind", "register"]).await.text();
    cluster
}

/// Runs a command in the register bucket. `line` is split into arguments at spaces.
async fn run_in_register_bucket(cluster: &TestCluster, node: &str, line: &str) -> CommandOutput {
    cluster.run(node, &line.split(' ').chain(["--bucket", "config"]).collect::<Vec<_>>()).await
}

async fn wait_for_value(cluster: &TestCluster, node: &str, value: &str) {
    wait_until(&format!("{node} reads {value}"), async || {
        let read = run_in_register_bucket(cluster, node, "get x").await;
        let text = String::from_utf8_lossy(&read.stdout);
        assert!(read.code != Some(0) || text.contains(value), "{text}");
        satisfied(read.code == Some(0), &read)
    })
    .await;
}

async fn check(cluster: &TestCluster, node: &str) -> CommandOutput {
    CommandOutput::run(chinwag().args(["store", "check", "--data"]).arg(cluster.data_dir(node)), b"").await
}

fn largest_file(directory: &Path) -> PathBuf {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()
}

fn edit(path: &Path, change: impl FnOnce(&mut [u8])) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[cfg(feature = "long")]
#[tokio::test]
async fn a_corrupt_block_costs_only_its_own_keys_and_shows_in_the_status() {
    let mut cluster = with_registers(&["a"], &["--n", "1"]).await;
    run_in_register_bucket(&cluster, "a", "put x kept").await.text();
    let client = cluster.client(&["a"]);
    let puts = (0..2000).map(|index| (format!("key {index}"), format!("{index:0500}"), None));
    client.put_many(puts).await.unwrap();
    // A start flushes the WAL to an SSTable.
    cluster.interrupt("a").await;
    cluster.restart(&["a"]).await;
    cluster.interrupt("a").await;
    edit(&largest_file(&cluster.data_dir("a").join("db/tables")), |bytes| bytes[bytes.len() / 3] ^= 1);
    let checked = check(&cluster, "a").await;
    assert_eq!(checked.code, Some(5), "{checked:?}");

    cluster.restart(&["a"]).await;
    let keys = cluster.dump("a").await.len();
    assert!((1980..2000).contains(&keys), "{keys} keys");
    let status = cluster.run("a", &["cluster", "status"]).await;
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("a found corrupt data on its disk"),
        "{status:?}"
    );
    wait_for_value(&cluster, "a", "kept").await;
    cluster.interrupt("a").await;
    assert!(check(&cluster, "a").await.text().contains("0 faults"));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn a_node_whose_last_vote_is_corrupt_does_not_vote_until_it_has_that_vote_again() {
    let mut cluster = with_registers(&["a", "b", "c"], &[]).await;
    run_in_register_bucket(&cluster, "a", "put x old").await.text();
    cluster.interrupt("c").await;
    run_in_register_bucket(&cluster, "a", "register cas x fresh --if-value old").await.text();
    cluster.interrupt("b").await;
    edit(&largest_file(&cluster.data_dir("b").join("log")), |bytes| {
        bytes[bytes.windows(5).rposition(|window| window == b"fresh").unwrap()] ^= 1;
    });
    assert_eq!(check(&cluster, "b").await.code, Some(5));

    cluster.interrupt("a").await;
    cluster.restart(&["b", "c"]).await;
    let second =
        run_in_register_bucket(&cluster, "c", "register cas x second --if-value old --timeout 2s").await;
    assert_matches!(second.code, Some(2 | 3), "only the stopped node knows the value: {second:?}");
    cluster.restart(&["a"]).await;
    wait_for_value(&cluster, "c", "fresh").await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn the_cluster_resumes_after_a_power_loss_has_left_holes_in_unsynced_data() {
    let mut cluster = with_registers(&["a", "b", "c"], &["--durability", "buffered"]).await;
    run_in_register_bucket(&cluster, "a", "put x before").await.text();
    let read = |cluster: &TestCluster, directory| {
        ["a", "b"].map(|node| fs::read(largest_file(&cluster.data_dir(node).join(directory))).unwrap())
    };
    // A metadata change syncs the WAL at any time, so the puts are repeated until none has followed them.
    let synced = loop {
        let sync_logs = read(&cluster, "sync");
        let wals = read(&cluster, "log");
        let client = cluster.client(&["a"]).consistency(Consistency::All);
        let puts = (0..40).map(|index| (format!("key {index}"), vec![b'v'; 1000], None));
        client.put_many(puts).await.unwrap();
        ["a", "b", "c"].iter().for_each(|node| cluster.kill(node));
        if read(&cluster, "sync") == sync_logs {
            break wals.map(|wal| without_padding(&wal).len());
        }
        cluster.restart(&["a", "b", "c"]).await;
        cluster.wait_until_all_alive().await;
    };
    for (node, synced) in ["a", "b"].into_iter().zip(synced) {
        let page = synced.next_multiple_of(4096) + 4096;
        edit(&largest_file(&cluster.data_dir(node).join("log")), |bytes| bytes[page..page + 4096].fill(0));
    }

    cluster.restart(&["a", "b", "c"]).await;
    wait_for_value(&cluster, "c", "before").await;
    cluster.run("a", &["bucket", "create", "decided-afterwards"]).await.text();
    cluster.wait_until_stable().await;
    assert_eq!(cluster.dump("a").await.iter().filter(|entry| entry.hint_for.is_none()).count(), 40);
}
