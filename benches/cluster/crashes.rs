//! Crash test: repeatedly kills a node under load, and reports the effect on writes and the restart times.
//!
//! `cargo bench -p chinwag --bench cluster -- crashes --kills 200 --durability buffered` kills the only node of a
//! cluster; with `--nodes 3` it kills one of three at a time. The cluster starts with `--keys` keys of 100
//! bytes. A violated guarantee ends the run, and prints the violation and the nodes' logs.

use std::io::{self, Write};
use std::time::Duration;

use crate::{BenchError, kills};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of times to kill a node
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Durability setting of the nodes; see `chinwag node --help`
    #[arg(long, default_value = "fsync")]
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
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), BenchError> {
    let Arguments { kills, durability, nodes, keys, seed } = arguments;
    let plan = kills::CrashTestPlan { kills, durability, nodes, filler: keys, seed };
    let mut outcome = kills::run(&plan).await;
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
