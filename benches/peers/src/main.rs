//! Compares chinwag with etcd and Valkey on one machine.
//!
//! Three chinwag nodes and three etcd members, or Valkey with two replicas, take turns under the same workload.
//! The medians are printed with their ratios. Run from the repository's root, with `etcd` and `valkey-server`
//! on the PATH:
//!
//! ```sh
//! deploy/build.sh && cargo run --release --manifest-path benches/peers/Cargo.toml
//! ```
//!
//! chinwag reads and writes at quorum with its default settings, and each put carries the last context seen
//! for its key. etcd reads linearizably, and both sync their writes. Valkey reads from its primary; a put is
//! `SET` followed by `WAIT 1`. The load is closed-loop, with uniformly distributed keys.
//!
//! `-- --buffered` adds Valkey, at equal durability: neither Valkey nor chinwag syncs a write, but etcd still does.
//! `-- --registers` compares linearizable registers with etcd; both fsync every write on a majority. `--
//! --http` compares the HTTP gateway with QUIC at the same number of connections, and with etcd's gateway.
//! `-- --bounded` compares gets that have a maximum staleness with strict quorum reads and with Valkey.
//! `-- --baseline OLD` compares chinwag with another build of it.
//! The environment variable CHINWAG selects another binary to measure.

mod bounded;
mod clusters;
mod load;
mod stores;
mod stress;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use clusters::{Cluster, TargetKind};
use load::{LoadCase, preload};
use table::ComparisonTable;

/// A fast allocator, because the load generator shares its cores with the cluster under test.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
struct Arguments {
    /// Number of measurements of each system; the median is printed
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Number of keys [default: 4000; 10000 with --registers; 1000000 with --strain keys]
    #[arg(long)]
    keys: Option<usize>,
    /// Compare nodes that do not sync their writes with Valkey and etcd
    #[arg(long, conflicts_with_all = ["registers", "http", "bounded", "strain"])]
    buffered: bool,
    /// Compare chinwag's linearizable registers with etcd
    #[arg(long)]
    registers: bool,
    /// Compare the HTTP gateway with QUIC and with etcd's gateway
    #[arg(long, conflicts_with = "registers")]
    http: bool,
    /// Compare gets that have a maximum staleness with strict quorum reads and with Valkey
    #[arg(long, conflicts_with_all = ["registers", "http", "strain"])]
    bounded: bool,
    /// Compare with this other build of chinwag, with 1 and with 64 requests in flight
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["buffered", "registers", "http", "bounded", "strain"])]
    baseline: Option<PathBuf>,
    /// Run these stress tests, which compare chinwag under overload or a fault with normal operation
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["registers", "http"])]
    strain: Vec<stress::StressTest>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { rounds, seconds, keys, buffered, registers, http, bounded, baseline, strain } =
        Arguments::parse();
    let table = ComparisonTable::begin(rounds, Duration::from_secs(seconds));
    if !strain.is_empty() {
        for strain in strain {
            strain.run(table, keys.unwrap_or(1_000_000)).await?;
        }
        return Ok(());
    }
    if bounded {
        return bounded::run(table, keys.unwrap_or(4_000)).await;
    }
    if let Some(baseline) = baseline {
        return against_baseline(table, &baseline, keys.unwrap_or(4_000)).await;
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
        if buffered {
            // Valkey always has one connection per session, whereas chinwag's sessions otherwise share three
            // clients.
            cases.push(LoadCase { clients: Some(256), ..case(256, keys, 50, 100) });
            // Use fewer keys with large values, which would otherwise fill the memory.
            cases.extend([case(64, keys, 100, 100), case(16, keys.min(500), 100, 64 << 10)]);
            (
                vec![Cluster::chinwag_buffered().await?, Cluster::etcd().await?, Cluster::valkey().await?],
                cases,
            )
        } else {
            (vec![Cluster::chinwag().await?, Cluster::etcd().await?], cases)
        }
    };
    for case in cases {
        let LoadCase { sessions, keys, reads, value_bytes, clients } = case;
        let clients = clients.map(|count| format!(" from {count} chinwag clients")).unwrap_or_default();
        println!("{sessions} in flight{clients}, {reads} % gets, {keys} keys of {value_bytes} bytes");
        let mut loads = Vec::new();
        for cluster in &clusters {
            loads.push((cluster.kind.name(), preload(cluster, case).await?));
        }
        table.compare(&loads).await?;
    }
    Ok(())
}

async fn against_baseline(table: ComparisonTable, baseline: &Path, keys: usize) -> Result<()> {
    let [current, baseline] = [Cluster::chinwag().await?, Cluster::chinwag_of(baseline).await?];
    for sessions in [1, 64] {
        println!("{sessions} in flight, 50 % gets, {keys} keys of 100 bytes");
        let case = LoadCase { sessions, keys, reads: 50, ..LoadCase::DEFAULT };
        let loads =
            [("chinwag", preload(&current, case).await?), ("baseline", preload(&baseline, case).await?)];
        table.compare(&loads).await?;
    }
    Ok(())
}

/// Compares each HTTP version with QUIC at the same number of connections: one per node for HTTP/2, and one
/// per session for HTTP/1.1.
async fn over_http(table: ComparisonTable, keys: usize) -> Result<()> {
    let etcd = Cluster::etcd().await?.with_kind(TargetKind::EtcdHttp);
    for (kind, clients) in [(TargetKind::ChinwagHttp2, 3), (TargetKind::ChinwagHttp, 64)] {
        let http = Cluster::chinwag().await?.with_kind(kind);
        let quic = Cluster::chinwag().await?;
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
