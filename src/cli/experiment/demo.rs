//! `chinwag demo`: compares four consistency levels under a crash and a network partition.

use std::path::PathBuf;

use super::file;
use super::treatments::{RunArgs, RunMode};
use crate::cli::failure::{CliError, Exit};

/// The default number of seeds of the simulated demo: the fewest that give confidence intervals.
const SEEDS: u16 = 5;

/// Compare four consistency levels under a crash and a network partition
///
/// Simulates a four-node cluster with the same workload and faults at the levels `one`, `quorum`, `strict_quorum`
/// and `quorum_within_500ms`, each with five seeds. Prints the stale reads, failed requests and latency of the
/// levels side by side. With --strict or --max-staleness, the demo runs only that kind of quorum.
/// Exits with 5 if an invariant was violated, for example if an acknowledged write was lost or the replicas
/// did not converge.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Run the simulation, and write an HTML report
  chinwag demo

  # Watch the same experiment in real time
  chinwag demo --live --live-view")]
pub(crate) struct DemoCommand {
    /// Experiment to run: a TOML file or the name of a built-in experiment
    #[arg(long, value_name = "FILE", default_value = "demo", hide_short_help = true)]
    experiment: PathBuf,

    /// Run in real time, on this machine's sockets and disks
    #[arg(long)]
    live: bool,

    #[command(flatten)]
    run: RunArgs,
}

impl DemoCommand {
    pub(crate) async fn run(mut self) -> Result<Exit, CliError> {
        let file = file::load(&self.experiment)?;
        let overrides = self.run.settings.overrides();
        let mut spec = file.resolve(&overrides)?;
        // With registers, or with strict quorums throughout, there is no sloppy quorum to compare with.
        if !spec.treatment().is_strict && !spec.kind().has_registers() {
            spec = file
                .with_default("consistency", "one,quorum,strict_quorum,quorum_within_500ms")
                .resolve(&overrides)?;
        }
        let mode = if self.live { RunMode::Live } else { RunMode::Simulated };
        if !self.live {
            self.run.repeat.get_or_insert(SEEDS);
        }
        self.run.run(&self.experiment, &spec, mode).await
    }
}
