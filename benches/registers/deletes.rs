//! What a member's directory holds beside an empty bucket, after many registers were created, and after they were deleted.

use std::io::{Write, stdout};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use chinwag_client::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::TestCluster;

const IN_FLIGHT: usize = 128;
/// A directory that has not changed by a MiB for so long is at rest.
const REST: Duration = Duration::from_secs(45);

pub(crate) async fn run(keys: u64) -> Result<()> {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["bucket", "create", "r", "--kind", "register"]).await.text();
    let (client, data, began) = (cluster.client(&["a"]).bucket("r"), cluster.data_dir("a"), Instant::now());
    let say = |what: &str| {
        writeln!(stdout(), "{:>4} s  {what:<20} {:>8} KiB on disk", began.elapsed().as_secs(), kib(&data))
    };
    say("an empty bucket")?;
    change_all(&client, keys, false).await?;
    say(&format!("{keys} created"))?;
    change_all(&client, keys, true).await?;
    say("all deleted")?;
    let mut before = u64::MAX;
    while before.abs_diff(kib(&data)) > 1024 {
        before = kib(&data);
        sleep(REST).await;
        say("left alone")?;
    }
    cluster.terminate_all().await;
    let inspected =
        cluster.run("a", &["store", "stats", "--json", "--data", &data.to_string_lossy()]).await.json();
    let [registers, absences] =
        ["registers", "absences"].map(|it| inspected["tables"][it]["records"].as_u64().unwrap_or(u64::MAX));
    writeln!(stdout(), "{registers} records are left, for 256 partitions with a floor each")?;
    ensure!(registers <= 256 && absences == 0, "not all registers were forgotten");
    Ok(())
}

async fn change_all(client: &Client, keys: u64, deletes: bool) -> Result<()> {
    let changing = (0..IN_FLIGHT as u64).map(|first| {
        let client = client.clone();
        async move {
            for key in (first..keys).step_by(IN_FLIGHT).map(|it| format!("key{it}")) {
                if deletes { client.delete_register(key) } else { client.write(key, vec![7; 100]) }.await?;
            }
            Ok(())
        }
    });
    changing.collect::<JoinSet<_>>().join_all().await.into_iter().collect()
}

/// Files that go while they are counted count nothing.
fn kib(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| kib(&it.path())).sum(),
        Err(_no_directory) => path.metadata().map_or(0, |it| it.len().div_ceil(1024)),
    }
}
