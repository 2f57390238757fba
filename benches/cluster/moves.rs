//! Measures the cost of rebalancing, with real processes: `cargo bench -p chinwag --bench cluster -- moves`.
//!
//! First, all nodes of a small cluster are replaced under load, and latencies before and during the moves are
//! compared. Then a node with many keys is replaced, and the bytes sent are compared with the size of the
//! keys and values. The benchmark only reports: slow results do not fail it.

use std::io::{self, Write};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use chinwag_client::admin::RingChange;

use crate::cluster::TestCluster;
use crate::turnover::{KEYS, TurnoverResults, replace_all_nodes};
use crate::{BenchError, load};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of node replacements under load; 0 skips the latency measurement
    #[arg(long, default_value_t = 10)]
    rounds: usize,
    /// Number of keys to move, each with a 100-byte value; 0 skips the traffic measurement
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), BenchError> {
    let Arguments { rounds, keys } = arguments;
    if rounds > 0 {
        writeln!(io::stdout(), "{}", describe_turnover(rounds, &Box::pin(replace_all_nodes(rounds)).await))?;
    }
    if keys > 0 {
        writeln!(io::stdout(), "{}", replace(keys).await?)?;
    }
    Ok(())
}

fn describe_turnover(rounds: usize, results: &TurnoverResults) -> String {
    let p99 = |times: &[Range<SystemTime>]| {
        let during = results.latencies.iter().filter(|(sent, _)| times.iter().any(|it| it.contains(sent)));
        let mut took: Vec<Duration> = during.map(|(_, took)| *took).collect();
        took.sort_unstable();
        (took.get(took.len() * 99 / 100).map_or(f64::NAN, |it| it.as_secs_f64() * 1000.0), took.len())
    };
    let (before, quiet) = p99(&results.quiet);
    let (during, moving) = p99(&results.moving);
    format!(
        "{rounds} nodes replaced, {KEYS} keys, {} requests at one and quorum: {} missing, {} rejected, {} \
         with unknown outcome\np99 {before:.2} ms before ({quiet} requests), {during:.2} ms during \
         rebalancing ({moving}): {:.2} x (goal 1.25)",
        results.latencies.len(),
        results.missing,
        results.rejected.len(),
        results.unknown,
        during / before,
    )
}

/// Replaces node `a`, which holds all keys, with node `d`.
async fn replace(keys: usize) -> Result<String, BenchError> {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    let client = cluster.client(&["b"]);
    load::preload(&client, keys).await?;
    cluster.add("d", &["--seed-node", &cluster.address("b").to_string(), "--join", "manual"]).await;
    cluster.wait_until_all_alive().await;
    let start = Instant::now();
    let before = loopback_bytes()?;
    let mut streamed_after = None;
    client
        .admin()
        .change_ring(RingChange { join: vec!["d".into()], leave: vec!["a".into()], ..RingChange::default() })
        .await?;
    let status = loop {
        let status = client.admin().status().await?;
        streamed_after = streamed_after.or_else(|| (status.moved == status.moving).then(|| start.elapsed()));
        if status.in_progress.is_empty() {
            break status;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    };
    let keys_moved = status.members.last().and_then(|it| it.usage).map_or(0, |it| it.keys);
    let sent = (loopback_bytes()? - before) as f64;
    let payload_bytes =
        (0..keys).map(|index| load::key(index).len() + load::VALUE_BYTES).sum::<usize>() as f64;
    let at_best = payload_bytes / chinwag_node::NodeLimits::default().repair_bandwidth as f64;
    Ok(format!(
        "{keys_moved} of {keys} keys moved in {:.1} s, old copies deleted after {:.1} s; the minimum at \
         one node's --repair-bandwidth is {at_best:.1} s\n{:.1} MB of network traffic for {:.1} MB of keys \
         and values: {:.2} x (goal 1.3)",
        streamed_after.unwrap_or_default().as_secs_f64(),
        start.elapsed().as_secs_f64(),
        sent / 1e6,
        payload_bytes / 1e6,
        sent / payload_bytes,
    ))
}

/// Returns the bytes sent over the loopback interface by all processes, as counted by Linux.
fn loopback_bytes() -> Result<u64, BenchError> {
    Ok(std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}
