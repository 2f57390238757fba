//! `chinwag experiment run`: runs an experiment, simulated or on real sockets.

use std::path::PathBuf;

use chinwag_observer::spec::{ExperimentFile, ExperimentSpec};

use super::external_target::{ExternalTarget, LoadedStore, TargetParser};
use super::treatments::{RunArgs, RunMode};
use super::{ExperimentCommandError, file};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::study::store_access::StoreAccessArgs;

/// Run an experiment and report stale reads, failed requests and latency
///
/// EXPERIMENT defines the topology, the replication, the workload and the faults (see docs/reference/experiments.md). Flags
/// override the file. Each consistency level runs separately, with the same seed and faults.
///
/// By default, the nodes' real code runs on a simulated network, disks and clocks, as fast as the CPU allows.
/// A simulation is deterministic: the same seed produces the same packets, which you can verify with the
/// trace hash that --verbose prints. With --guarantee, each run is repeated without session guarantees, so
/// that you can compare the results.
///
/// Exits with 5 if an invariant was violated. To search many seeds for a violation, use
/// `chinwag experiment soak`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Compare two consistency levels under a network partition
  chinwag experiment run halves --consistency one,quorum

  # Simulate five nodes with 1% packet loss
  chinwag experiment run --nodes 5 --set links.drop=0.01

  # Predict the stale reads of Garage under a network partition
  chinwag experiment run halves --like garage

  # Fail a CI job if too many reads are stale
  chinwag experiment run quickstart --consistency quorum --fail-if 'stale.rate > 1%'")]
pub(crate) struct RunCommand {
    /// TOML file, or the name of a built-in experiment
    #[arg(value_name = "EXPERIMENT", default_value = "quiet", long_help = format!(
        "Experiment to run: a TOML file or the name of a built-in experiment ({})",
        file::built_in_names()
    ))]
    file: PathBuf,

    /// Run in real time, on this machine's sockets and disks
    #[arg(long)]
    live: bool,

    /// Run the scenario in real time against another store
    ///
    /// `redis`, `valkey`, `etcd`, `postgres`, `mysql`, `mongodb`, `couchdb`, `nats` or `garage` starts a local cluster of that
    /// store. `exec:PROGRAM` runs your own adapter. An adapter defines its own consistency levels. By
    /// default, the experiment compares all of them.
    ///
    /// A URL selects a store that is already running, and requires a scenario without faults. Examples are
    /// `chinwag://HOST:PORT`, `redis://HOST:PORT,HOST:PORT` and
    /// `postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE`.
    #[arg(long, value_name = "STORE", value_parser = TargetParser(str::parse))]
    #[arg(conflicts_with_all = ["live", "live_view"], hide_short_help = true)]
    store: Option<ExternalTarget>,

    #[command(flatten)]
    access: StoreAccessArgs,

    #[command(flatten)]
    run: RunArgs,
}

impl RunCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if self.file.to_string_lossy().contains("://") {
            return Err(ExperimentCommandError::UrlAsExperiment.into());
        }
        if !self.store.as_ref().is_some_and(ExternalTarget::is_already_running) {
            self.access.require_unused()?;
        }
        let file = file::load(&self.file)?;
        let spec = self.resolve(&file)?;
        if file.has_sweep() {
            output::print_stderr(
                "note: the [sweep] table is ignored; `chinwag experiment sweep` runs its combinations",
            );
        }
        if let Some(target) = &self.store {
            return target
                .with_store(Some(&self.access), async |loaded| self.run_on_store(spec, loaded).await)
                .await;
        }
        self.run.run(&self.file, &spec, if self.live { RunMode::Live } else { RunMode::Simulated }).await
    }

    async fn run_on_store(
        &self,
        mut spec: ExperimentSpec,
        loaded: &LoadedStore<'_>,
    ) -> Result<Exit, CliError> {
        if spec.replication.consistency.is_empty() && spec.replication.r.is_none() {
            spec.replication.consistency =
                loaded.store.default_levels().into_iter().map(Into::into).collect();
        }
        self.run.run(&self.file, &spec, RunMode::External(loaded)).await
    }

    fn resolve(&self, file: &ExperimentFile) -> Result<ExperimentSpec, CliError> {
        let overrides = self.run.settings.overrides();
        let Some(store) = &self.store else { return Ok(file.resolve(&overrides)?) };
        if store.is_already_running() && self.run.settings.has("nodes") {
            return Err(ExperimentCommandError::StoreMembers.into());
        }
        Ok(file.resolve_for_external_store(&overrides)?)
    }
}
