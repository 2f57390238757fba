//! Measures a node's disk usage with an empty register bucket, after many registers were created, and after
//! they were deleted.

use std::io::{Write, stdout};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use chinwag_client::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::TestCluster;

const IN_FLIGHT: usize = 128;
/// Disk usage counts as settled once it changes by at most 1 MiB in this time.
const SETTLE_TIME: Duration = Duration::from_secs(45);

pub(crate) async fn run(keys: u64) -> Result<()> {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["bucket", "create", "r", "--kind", "register"]).await.text();
    let client = cluster.client(&["a"]).bucket("r");
    let data = cluster.data_dir("a");
    let start = Instant::now();
    let print_usage = |label: &str| {
        writeln!(
            stdout(),
            "{:>4} s  {label:<20} {:>8} KiB on disk",
            start.elapsed().as_secs(),
            disk_usage_kib(&data)
        )
    };
    print_usage("an empty bucket")?;
    change_all(&client, keys, false).await?;
    print_usage(&format!("{keys} created"))?;
    change_all(&client, keys, true).await?;
    print_usage("all deleted")?;
    let mut before = u64::MAX;
    while before.abs_diff(disk_usage_kib(&data)) > 1024 {
        before = disk_usage_kib(&data);
        sleep(SETTLE_TIME).await;
        print_usage("after idling")?;
    }
    cluster.terminate_all().await;
    let inspected =
        cluster.run("a", &["store", "stats", "--json", "--data", &data.to_string_lossy()]).await.json();
    let [registers, absences] = ["registers", "absences"]
        .map(|table| inspected["tables"][table]["records"].as_u64().unwrap_or(u64::MAX));
    writeln!(
        stdout(),
        "{registers} records remain; each of the 256 partitions keeps one garbage collection watermark"
    )?;
    ensure!(registers <= 256 && absences == 0, "some deleted registers were not garbage collected");
    Ok(())
}

async fn change_all(client: &Client, keys: u64, deletes: bool) -> Result<()> {
    let changing = (0..IN_FLIGHT as u64).map(|first| {
        let client = client.clone();
        async move {
            for key in (first..keys).step_by(IN_FLIGHT).map(|index| format!("key{index}")) {
                if deletes { client.delete_register(key) } else { client.write(key, vec![7; 100]) }.await?;
            }
            Ok(())
        }
    });
    changing.collect::<JoinSet<_>>().join_all().await.into_iter().collect()
}

/// Returns the size of a file or directory tree in KiB. Files that are deleted during the scan count as zero.
fn disk_usage_kib(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage_kib(&entry.path())).sum(),
        Err(_no_directory) => path.metadata().map_or(0, |it| it.len().div_ceil(1024)),
    }
}
