//! Register benchmarks with real processes: `cargo bench -p chinwag --bench registers -- --help` lists them.

mod contention;
mod deletes;
mod faults;

#[path = "../../tests/it/cluster.rs"]
#[expect(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "shared with the tests, which use all of it"
)]
mod cluster;
#[path = "../../tests/it/process.rs"]
#[expect(dead_code, clippy::panic, reason = "shared with the tests, which use all of it")]
mod process;

use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    run: Option<BenchCommand>,
    /// Passed by `cargo bench`; ignored
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Run compare-and-sets on five nodes while nodes are killed, paused and isolated
    ///
    /// Requires Linux with `unshare`, `ip` and `nft`.
    Faults {
        /// Duration of the test, in minutes
        #[arg(long, default_value_t = 30)]
        minutes: u64,
        /// Random seed that chooses the faults and the affected nodes
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Create and delete registers, and measure the state that remains
    Deletes {
        /// Number of registers to create and delete
        #[arg(long, default_value_t = 1_000_000)]
        keys: u64,
    },
    /// Compares the tail latency of 19 writers on one register through one node's HTTP port and through five
    Contention {
        #[arg(long, default_value_t = 3)]
        rounds: u32,
    },
}

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match Arguments::parse().run.unwrap_or(BenchCommand::Deletes { keys: 100_000 }) {
        BenchCommand::Faults { minutes, seed } => runtime.block_on(faults::run(minutes, seed)),
        BenchCommand::Deletes { keys } => runtime.block_on(deletes::run(keys)),
        BenchCommand::Contention { rounds } => runtime.block_on(contention::run(rounds)),
    }
}
