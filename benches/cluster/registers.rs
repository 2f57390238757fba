//! Register benchmarks with real processes: `cargo bench -p chinwag --bench cluster -- registers --help` lists them.

mod contention;
mod deletes;
mod faults;

use crate::BenchError;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Arguments {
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
    /// Compare the tail latency of 19 writers on one register through one node's HTTP port and through five
    Contention {
        #[arg(long, default_value_t = 3)]
        rounds: u32,
    },
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), BenchError> {
    let result = match arguments {
        Arguments::Faults { minutes, seed } => faults::run(minutes, seed).await,
        Arguments::Deletes { keys } => deletes::run(keys).await,
        Arguments::Contention { rounds } => contention::run(rounds).await,
    };
    Ok(result?)
}
