//! `chinwag demo`: compares four consistency levels under a crash and a network partition.

use std::path::{Path, PathBuf};

use chinwag_observer::results::DEFAULT_RUNS_DIRECTORY;

use super::file;
use super::treatments::{RunArgs, RunMode};
use crate::cli::failure::{CliError, Exit};

/// The number of seeds of the simulated demo: the fewest that give confidence intervals.
const SEEDS: u16 = 5;
const LEVELS: &str = "one,quorum,strict_quorum,quorum_within_500ms";

/// Compare four consistency levels under a crash and a network partition
///
/// Simulates a four-node cluster with the same workload and faults at the levels `one`, `quorum`, `strict_quorum`
/// and `quorum_within_500ms`, each with five seeds. Prints the stale reads, failed requests and latency of the
/// levels side by side, for each phase of the run. To change a setting, use `chinwag experiment run demo`.
///
/// Exits with 5 if an invariant was violated, for example if an acknowledged write was lost or the replicas
/// did not converge.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Run the simulation, and write an HTML report
  chinwag demo

  # Watch the same experiment in real time
  chinwag demo --live --live-view")]
pub(crate) struct DemoCommand {
    /// Run in real time, on this machine's sockets and disks
    #[arg(long)]
    live: bool,

    /// Show active faults, node states, staleness and latency during the run
    #[arg(long)]
    live_view: bool,

    /// Directory in which each run creates a subdirectory for its results
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY)]
    out: PathBuf,
}

impl DemoCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let name = Path::new("demo");
        let spec = file::load(name)?.with_default("consistency", LEVELS).resolve(&[])?;
        let (mode, repeat) =
            if self.live { (RunMode::Live, None) } else { (RunMode::Simulated, Some(SEEDS)) };
        RunArgs::for_demo(repeat, self.live_view, self.out).run(name, &spec, mode).await
    }
}
