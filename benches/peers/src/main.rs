//! chinwag beside etcd and Redis, on one machine: three members, three etcd, and Redis with two replicas are asked the same, in
//! turns, and the medians are printed with their ratios. From the repository's root, with Debian's `etcd-server` and
//! `redis-server`:
//!
//! ```sh
//! deploy/build.sh && cargo run --release --manifest-path benches/peers/Cargo.toml
//! ```
//!
//! chinwag reads and writes by quorum, `buffered`, each put with the context last seen of its key. etcd reads linearizably, and
//! syncs. Redis reads from its primary; a put is `SET` and `WAIT 1`. Loops are closed, keys uniform.
//!
//! With `-- --registers` linearizable registers stand beside etcd: both sync every write on a majority. With `-- --http` the gateway stands
//! beside QUIC with as many connections, and beside etcd's gateway. `DEFAULT_BINARY` names another binary to measure.

mod clusters;
mod listing;
mod load;
mod stores;
mod stress;
mod table;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use clusters::{Cluster, TargetKind};
use load::{LoadCase, preload};
use table::ComparisonTable;

/// The load shares its cores with what it measures.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
struct Arguments {
    /// How often each is measured; the medians are printed
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long a measurement takes
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// How many keys there are [default: 4000, and 10000 registers]
    #[arg(long)]
    keys: Option<usize>,
    /// Compare linearizable registers with etcd
    #[arg(long)]
    registers: bool,
    /// Compare HTTP with QUIC, and with etcd's gateway
    #[arg(long, conflicts_with = "registers")]
    http: bool,
    /// Compare pages of a listing among 10,000 keys and among a million
    #[arg(long, conflicts_with_all = ["registers", "http"])]
    listing: bool,
    /// Compare chinwag under strain with chinwag at ease
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["registers", "http", "listing"])]
    strain: Vec<stress::StressTest>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { rounds, seconds, keys, registers, http, listing, strain } = Arguments::parse();
    if listing {
        return listing::run(keys.unwrap_or(1_000_000), rounds, Duration::from_secs(seconds)).await;
    }
    let table = ComparisonTable::begin(rounds, Duration::from_secs(seconds));
    if !strain.is_empty() {
        for strain in strain {
            strain.run(table, keys.unwrap_or(1_000_000)).await?;
        }
        return Ok(());
    }
    if http {
        return over_http(table, keys.unwrap_or(4_000)).await;
    }
    let case =
        |sessions, keys, reads, value_bytes| LoadCase { sessions, keys, reads, value_bytes, clients: None };
    let (clusters, cases) = if registers {
        let keys = keys.unwrap_or(10_000);
        let mixed =
            [keys, 1].into_iter().flat_map(|keys| [1, 16, 64].map(|sessions| case(sessions, keys, 50, 100)));
        (
            vec![Cluster::registers().await?, Cluster::etcd().await?],
            mixed.chain([0, 100].map(|reads| case(64, keys, reads, 100))).collect(),
        )
    } else {
        let keys = keys.unwrap_or(4_000);
        let mut cases = Vec::from([1, 64, 256].map(|sessions| case(sessions, keys, 50, 100)));
        // Large values would fill the memory with many keys.
        cases.extend([case(64, keys, 100, 100), case(16, keys.min(500), 100, 64 << 10)]);
        (vec![Cluster::chinwag().await?, Cluster::etcd().await?, Cluster::redis().await?], cases)
    };
    for case in cases {
        let LoadCase { sessions, keys, reads, value_bytes, .. } = case;
        println!("{sessions} in flight, {reads} % gets, {keys} keys of {value_bytes} bytes");
        let mut loads = Vec::new();
        for cluster in &clusters {
            loads.push((cluster.kind.name(), preload(cluster, case).await?));
        }
        table.compare(&loads).await?;
    }
    Ok(())
}

/// Each version of HTTP beside QUIC with as many connections: one for each member, or one for each session.
async fn over_http(table: ComparisonTable, keys: usize) -> Result<()> {
    let etcd = Cluster::etcd().await?.with_kind(TargetKind::EtcdHttp);
    for (kind, clients) in [(TargetKind::ChinwagHttp2, 3), (TargetKind::ChinwagHttp, 64)] {
        let (http, quic) = (Cluster::chinwag().await?.with_kind(kind), Cluster::chinwag().await?);
        for reads in [100, 0] {
            println!("64 in flight on {clients} connections, {reads} % gets");
            let case = LoadCase { keys, reads, clients: Some(clients), ..LoadCase::DEFAULT };
            let mut loads = Vec::new();
            for (name, cluster) in [(kind.name(), &http), ("QUIC", &quic), (etcd.kind.name(), &etcd)] {
                loads.push((name, preload(cluster, case).await?));
            }
            table.compare(&loads).await?;
        }
    }
    Ok(())
}
