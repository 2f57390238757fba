//! Benchmarks of clusters of real processes: `cargo bench -p chinwag --bench cluster -- --help` lists them.

mod crashes;
mod levels;
mod load;
mod moves;
mod registers;

#[path = "../../tests/it"]
#[expect(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "the integration tests use all of their harness, and report failures by panicking"
)]
mod harness {
    pub(crate) mod cluster;
    pub(crate) mod kills;
    pub(crate) mod process;
    pub(crate) mod turnover;
}

use clap::{Parser, Subcommand};

use self::harness::{cluster, kills, process, turnover};

type BenchError = Box<dyn std::error::Error>;

#[derive(Debug, Parser)]
struct CommandLine {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// Passed by `cargo bench`; ignored
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Kill nodes under load, and check that no acknowledged write is lost
    Crashes(crashes::Arguments),
    /// Measure the latency of each consistency level, and the size of session tokens
    Levels(levels::Arguments),
    /// Measure the latency and the traffic of rebalancing
    Moves(moves::Arguments),
    /// Measure registers under faults, deletes and contention
    #[command(subcommand)]
    Registers(registers::Arguments),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BenchError> {
    match CommandLine::parse().benchmark {
        Benchmark::Crashes(arguments) => crashes::run(arguments).await,
        Benchmark::Levels(arguments) => levels::run(arguments).await,
        Benchmark::Moves(arguments) => moves::run(arguments).await,
        Benchmark::Registers(arguments) => registers::run(arguments).await,
    }
}
