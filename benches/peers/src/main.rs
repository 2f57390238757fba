//! chinwag beside etcd and Redis, on one machine: three members, three etcd, and Redis with two replicas are asked the same, in
//! turns, and the medians are printed with their ratios. From the repository's root, with Debian's `etcd-server` and
//! `redis-server`:
//!
//! ```sh
//! cargo build --release && cargo run --release --manifest-path benches/peers/Cargo.toml
//! ```
//!
//! chinwag reads and writes by quorum, `buffered`, each put with the context last seen of its key. etcd reads linearizably, and
//! syncs. Redis reads from its primary; a put is `SET` and `WAIT 1`. Loops are closed, keys uniform.
//!
//! With `-- --registers` linearizable registers stand beside etcd: both sync every write on a majority. With `-- --http` the gateway stands
//! beside QUIC and beside etcd's gateway, with a connection for each session.

mod clusters;
mod listing;
mod load;
mod stores;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use clusters::Cluster;
use load::{Case, Measured, fill, measure};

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
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { rounds, seconds, keys, registers, http, listing } = Arguments::parse();
    if listing {
        return listing::run(keys.unwrap_or(1_000_000), rounds, Duration::from_secs(seconds)).await;
    }
    let case = |sessions, keys, reads, value_bytes| Case { sessions, keys, reads, value_bytes };
    let (clusters, cases) = if registers {
        let keys = keys.unwrap_or(10_000);
        let mixed =
            [keys, 1].into_iter().flat_map(|keys| [1, 16, 64].map(|sessions| case(sessions, keys, 50, 100)));
        (
            vec![Cluster::registers().await?, Cluster::etcd().await?],
            mixed.chain([0, 100].map(|reads| case(64, keys, reads, 100))).collect(),
        )
    } else if http {
        (
            vec![
                Cluster::chinwag().await?.over_http(),
                Cluster::chinwag().await?,
                Cluster::etcd().await?.over_http(),
            ],
            Vec::from([50, 100, 0].map(|reads| case(64, keys.unwrap_or(4_000), reads, 100))),
        )
    } else {
        let keys = keys.unwrap_or(4_000);
        let mut cases = Vec::from([1, 64, 256].map(|sessions| case(sessions, keys, 50, 100)));
        // Large values would fill the memory with many keys.
        cases.extend([case(64, keys, 100, 100), case(16, keys.min(500), 100, 64 << 10)]);
        (vec![Cluster::chinwag().await?, Cluster::etcd().await?, Cluster::redis().await?], cases)
    };
    println!("medians of {rounds} rounds of {seconds} s");
    println!("                 ops/s  get p50 / p99 ms  put p50 / p99 ms  server CPU us/op  failed");
    for case in cases {
        let Case { sessions, keys, reads, value_bytes } = case;
        println!("{sessions} in flight, {reads} % gets, {keys} keys of {value_bytes} bytes");
        for cluster in &clusters {
            fill(cluster, keys, case.value_bytes).await?;
        }
        let mut all = vec![Vec::new(); clusters.len()];
        for _ in 0..rounds {
            for (cluster, measured) in clusters.iter().zip(&mut all) {
                measured.push(measure(cluster, &case, Duration::from_secs(seconds)).await?);
            }
        }
        let medians: Vec<_> = all.iter().map(|measured| median(measured)).collect();
        for (cluster, it) in clusters.iter().zip(&medians) {
            let Measured { rate, gets, puts, cpu, failed } = it;
            let puts =
                if case.reads < 100 { format!("{:.2} / {:.2}", puts[0], puts[1]) } else { "-".to_owned() };
            let gets = format!("{:.2} / {:.2}", gets[0], gets[1]);
            println!(
                "  {:<12} {rate:>7.0}  {gets:>16}  {puts:>16}  {cpu:>16.1}  {failed:>6.0}",
                cluster.name
            );
        }
        let ratios = clusters.iter().zip(&medians).skip(1).map(|(other, it)| {
            format!(
                "{:.2} x {} at {:.2} x its CPU",
                medians[0].rate / it.rate,
                other.name,
                medians[0].cpu / it.cpu
            )
        });
        println!("  that is {}", ratios.collect::<Vec<_>>().join(", "));
    }
    Ok(())
}

/// Of each number for itself.
fn median(all: &[Measured]) -> Measured {
    let of = |number: &dyn Fn(&Measured) -> f64| {
        let mut numbers: Vec<f64> = all.iter().map(number).collect();
        numbers.sort_by(f64::total_cmp);
        numbers.get(numbers.len() / 2).copied().unwrap_or(0.0)
    };
    Measured {
        rate: of(&|it| it.rate),
        gets: [0, 1].map(|index| of(&|it| it.gets[index])),
        puts: [0, 1].map(|index| of(&|it| it.puts[index])),
        cpu: of(&|it| it.cpu),
        failed: of(&|it| it.failed),
    }
}
