//! Stress tests: compares chinwag under one kind of overload or fault with chinwag under normal conditions.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clusters::{Cluster, TargetKind};
use crate::load::{LoadCase, measure, preload};
use crate::table::{ComparisonTable, mean, median, print};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum StressTest {
    /// 256 requests in flight
    InFlight,
    /// A large data set: one million keys, unless --keys is given
    Keys,
    /// A cluster of six nodes instead of three
    Members,
    /// 50 requests in flight, with 1 MiB values
    Values,
    /// 100 clients that write the same key without a causal context
    HotKey,
    /// 1,000 client connections, while other threads keep all cores busy
    Connections,
    /// A frozen file system on one node; requires root
    Disk,
}

impl StressTest {
    pub async fn run(self, table: ComparisonTable, keys: usize) -> Result<()> {
        match self {
            Self::InFlight => more_in_flight(table, LoadCase::DEFAULT, 256).await.map(drop),
            Self::Keys => many_keys(table, keys).await,
            Self::Members => six_members(table).await,
            Self::Values => {
                let case = LoadCase { sessions: 4, keys: 50, value_bytes: 1 << 20, ..LoadCase::DEFAULT };
                print_memory(&more_in_flight(table, case, 50).await?).await
            }
            Self::HotKey => hot_key(table).await,
            Self::Connections => connections(table).await,
            Self::Disk => frozen_disk(table).await,
        }
    }
}

async fn many_keys(table: ComparisonTable, keys: usize) -> Result<()> {
    let full = Cluster::chinwag().await?;
    let small = Cluster::chinwag().await?;
    eprintln!("loading {keys} keys");
    let mut loads = [
        ("many keys", preload(&full, LoadCase { keys, sessions: 256, ..LoadCase::DEFAULT }).await?),
        ("4000 keys", preload(&small, LoadCase::DEFAULT).await?),
    ];
    println!("64 in flight, gets, {keys} keys");
    loads.iter_mut().for_each(|(_, load)| load.case = LoadCase { reads: 100, sessions: 64, ..load.case });
    table.compare(&loads).await?;

    println!(
        "64 in flight, puts, {keys} keys: rounds continue until every key is written twice, and each round \
         waits until the nodes are idle"
    );
    loads.iter_mut().for_each(|(_, load)| load.case.reads = 0);
    let mut rounds = [Vec::new(), Vec::new()];
    let mut puts = 0.0;
    while puts < 2.0 * keys as f64 {
        for ((_, load), rounds) in loads.iter().zip(&mut rounds) {
            load.cluster.wait_until_idle().await?;
            let mut measured = measure(load, table.time).await?;
            measured.cpu += load.cluster.wait_until_idle().await?.as_secs_f64() * 1e6 / measured.count;
            rounds.push(measured);
        }
        puts = rounds[0].iter().map(|it| it.count).sum();
    }
    let names = loads.each_ref().map(|it| it.0);
    print(&names, &rounds.each_ref().map(|it| median(it)));
    println!("means of the same rounds, which include occasional compactions");
    print(&names, &rounds.map(|it| mean(&it)));
    print_memory(&full).await
}

async fn six_members(table: ComparisonTable) -> Result<()> {
    let six = Cluster::new(TargetKind::Chinwag, 6)?.start_chinwag(&[]).await?;
    let three = Cluster::chinwag().await?;
    for sessions in [1, 64, 1024] {
        println!("{sessions} in flight, gets");
        let case = LoadCase { sessions, reads: 100, clients: Some(3), ..LoadCase::DEFAULT };
        table
            .compare(&[("six nodes", preload(&six, case).await?), ("three", preload(&three, case).await?)])
            .await?;
    }
    Ok(())
}

async fn more_in_flight(table: ComparisonTable, case: LoadCase, sessions: usize) -> Result<Cluster> {
    println!("{} keys of {} bytes", case.keys, case.value_bytes);
    let cluster = Cluster::chinwag().await?;
    let few = preload(&cluster, case).await?;
    let mut many = few.clone();
    many.case.sessions = sessions;
    table
        .compare(&[(&format!("{sessions} in flight"), many), (&format!("{} in flight", case.sessions), few)])
        .await?;
    Ok(cluster)
}

async fn hot_key(table: ComparisonTable) -> Result<()> {
    println!(
        "64 in flight, while 100 clients write one hot key without a context; its siblings are merged \
              every second"
    );
    let cluster = Cluster::chinwag().await?;
    let load = preload(&cluster, LoadCase::DEFAULT).await?;
    let clients: Vec<_> =
        cluster.addresses.iter().map(|&address| cluster.client(address)).collect::<Result<_>>()?;
    let row = async |row| {
        let mut writers = JoinSet::new();
        if row == 0 {
            for client in clients.iter().cycle().take(100).cloned() {
                writers.spawn(async move {
                    loop {
                        client.put("hot", &[0; 100][..]).await.ok();
                    }
                });
            }
            let client = clients[0].clone();
            writers.spawn(async move {
                loop {
                    if let Ok(result) = client.get("hot").await {
                        client.put("hot", "one").context(result.context).await.ok();
                    }
                    sleep(Duration::from_secs(1)).await;
                }
            });
        }
        measure(&load, table.time).await
    };
    table.rows(&["with hot key", "alone"], row).await
}

async fn connections(table: ComparisonTable) -> Result<()> {
    println!("1000 in flight, gets, competing with four busy threads per core");
    let cluster = Cluster::chinwag().await?;
    let measuring = Arc::new(());
    for _ in 0..4 * std::thread::available_parallelism()?.get() {
        let measuring = Arc::downgrade(&measuring);
        std::thread::spawn(move || while measuring.strong_count() > 0 {});
    }
    let case = LoadCase { sessions: 1000, reads: 100, ..LoadCase::DEFAULT };
    let many = preload(&cluster, LoadCase { clients: Some(1000), ..case }).await?;
    table.compare(&[("1000 clients", many), ("3 clients", preload(&cluster, case).await?)]).await
}

async fn frozen_disk(table: ComparisonTable) -> Result<()> {
    println!("64 in flight, starting two seconds after one node's disk is frozen");
    let cluster = Cluster::new(TargetKind::Chinwag, 3)?;
    let disk = LoopbackDisk(tempfile::tempdir()?);
    disk.run("truncate -s 2G image && mkfs.ext4 -q image && mkdir top && mount -o loop image top && mkdir top/data")?;
    std::os::unix::fs::symlink(disk.0.path().join("top/data"), cluster.data(2))?;
    let cluster = cluster.start_chinwag(&[]).await?;
    let load = preload(&cluster, LoadCase::DEFAULT).await?;
    let row = async |row| {
        disk.run(["fsfreeze --freeze top", "fsfreeze --unfreeze top"][row])?;
        measure(&load, Duration::from_secs([2, 6][row])).await?;
        measure(&load, table.time).await
    };
    let printed = table.rows(&["frozen", "thawed"], row).await;
    // Thaw the disk first: a node that is blocked on it cannot be killed.
    drop(disk);
    printed
}

/// A temporary directory in which a separate file system is mounted at `top`.
struct LoopbackDisk(TempDir);

impl LoopbackDisk {
    fn run(&self, script: &str) -> Result<()> {
        ensure!(
            Command::new("sh").args(["-c", script]).current_dir(&self.0).status()?.success(),
            "`{script}` failed"
        );
        Ok(())
    }
}

impl Drop for LoopbackDisk {
    fn drop(&mut self) {
        self.run("fsfreeze --unfreeze top 2>/dev/null; umount --lazy top").ok();
    }
}

async fn print_memory(cluster: &Cluster) -> Result<()> {
    eprintln!("leaving the cluster idle for 90 s");
    sleep(Duration::from_secs(90)).await;
    println!(
        "  highest memory use of a node: {} MiB at peak, {} MiB when idle",
        cluster.max_memory_mib("VmHWM")?,
        cluster.max_memory_mib("VmRSS")?
    );
    Ok(())
}
