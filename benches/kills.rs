//! Crash test: repeatedly kills a node under load, and reports the effect on writes and the restart times.
//!
//! `cargo bench -p chinwag --bench kills -- --kills 200 --durability buffered` kills the only node of a
//! cluster; with `--nodes 3` it kills one of three at a time. The cluster starts with `--keys` keys of 100
//! bytes. A violated guarantee ends the run, and prints the violation and the nodes' logs.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use clap::Parser;

#[path = "../tests/it/cluster.rs"]
#[expect(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "shared with the tests, which use all of it"
)]
mod cluster;
#[path = "../tests/it/kills.rs"]
#[expect(dead_code, clippy::unwrap_used, clippy::panic, reason = "shared with the tests, where it may")]
mod kills;
#[path = "../tests/it/process.rs"]
#[expect(dead_code, clippy::panic, reason = "shared with the tests, which use all of it")]
mod process;

#[derive(Debug, Parser)]
struct Arguments {
    /// Number of times to kill a node
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Durability setting of the nodes; see `chinwag node --help`
    #[arg(long, default_value = "buffered")]
    durability: String,
    /// Number of nodes: 1 or 3
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Number of keys to preload, each with a 100-byte value
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Random seed that chooses when to kill which node
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Passed by `cargo bench`; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<(), Box<dyn Error>> {
    let Arguments { kills, durability, nodes, keys, seed, bench: _ } = Arguments::parse();
    let plan = kills::CrashTestPlan { kills, durability, nodes, filler: keys, seed };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut outcome = runtime.block_on(kills::run(&plan));
    outcome.startup_times.sort_unstable();
    let median = outcome.startup_times.get(outcome.startup_times.len() / 2).copied().unwrap_or_default();
    let longest = outcome.startup_times.last().copied().unwrap_or_default();
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "{kills} kills, {nodes} nodes, durability `{}`, seed {seed}: no acknowledged write was lost, no \
         dot was reused, and every restart succeeded",
        plan.durability
    )?;
    writeln!(
        out,
        "{} writes acknowledged; {} interrupted, of which {} were applied",
        outcome.acknowledged, outcome.unknown, outcome.applied
    )?;
    writeln!(
        out,
        "startup time with {keys} keys: median {median:?}, longest {longest:?}, {:?} per million keys",
        per_million(median, keys)
    )?;
    Ok(())
}

fn per_million(opened: Duration, keys: usize) -> Duration {
    opened.mul_f64(1e6 / keys.max(1) as f64)
}
