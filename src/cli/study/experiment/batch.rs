//! The flags, the progress bar and the hints of the commands that use a [`BatchRunner`].

use std::io;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use chinwag_observer::batch::{BatchError, BatchEvent, BatchRunner, RunCache, RunCounts};
use chinwag_observer::spec::{Override, Precision};
use tokio::signal::unix::SignalKind;

use crate::cli::failure::{Diagnostic, SignalError};
use crate::cli::output::progress::ProgressReporter;
use crate::cli::signals::{is_ignored, take_over};
use crate::cli::values::positive_count;
use crate::cli::{output, unoptimized};

/// The resolution of the progress bar.
const PROGRESS_STEPS: u32 = 1000;

// The flag that limits parallelism.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct WorkerArgs {
    /// Number of simulations to run at once [default: the number of available CPU cores]
    #[arg(long, short, value_name = "COUNT", hide_short_help = true, value_parser = positive_count)]
    jobs: Option<NonZeroUsize>,
}

impl WorkerArgs {
    /// Returns a runner that a shutdown signal interrupts. Warns if the build is unoptimized.
    pub(crate) fn runner(&self) -> Result<BatchRunner, SignalError> {
        unoptimized::warn("simulations take several times longer, with the same results");
        let runner = BatchRunner::default().with_interrupt(shutdown_flag().map_err(SignalError)?);
        Ok(match self.jobs {
            Some(jobs) => runner.with_jobs(jobs),
            None => runner,
        })
    }
}

// The flags that `sweep` and `advise` share.
#[derive(Debug, clap::Args)]
pub(crate) struct TrialArgs {
    /// Add seeds until each stale rate is this precise, e.g. 0.5%
    ///
    /// The value is half the width of the 95% confidence interval, in percentage points. For example, 0.5%
    /// asks for a result such as 12% ± 0.5%. Each configuration gets at least 20 seeds. The default is the
    /// file's `sweep.precision`. If neither is set, no seeds are added.
    #[arg(long, value_name = "PERCENT")]
    precision: Option<Precision>,

    /// Maximum seeds per configuration, even if --precision is not reached [default: the file's
    /// `sweep.max_seeds`, or 1000]
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    max_seeds: Option<u32>,

    /// Directory that caches results by configuration, seed and build; it is safe to share or delete
    #[arg(long, value_name = "DIR", env = "CHINWAG_CACHE", default_value = "chinwag-out/cache")]
    #[arg(hide_short_help = true)]
    cache: PathBuf,

    /// Do not read or write the cache
    #[arg(long, hide_short_help = true)]
    no_cache: bool,

    #[command(flatten)]
    workers: WorkerArgs,
}

impl TrialArgs {
    /// Returns a runner that uses the cache if it can, and that a shutdown signal interrupts.
    pub(crate) fn runner(&self) -> Result<BatchRunner, SignalError> {
        let mut runner = self.workers.runner()?;
        if !self.no_cache {
            match RunCache::open(&self.cache) {
                Ok(cache) => runner = runner.with_cache(cache),
                Err(error) => output::print_stderr(&format!("warning: the cache is disabled: {error}")),
            }
        }
        Ok(runner)
    }

    pub(crate) fn overrides(&self) -> impl Iterator<Item = Override> {
        let precision = self
            .precision
            .map(|precision| Override::new("--precision", "sweep.precision", precision.to_string()));
        let max_seeds = self.max_seeds.map(|count| Override::new("--max-seeds", "sweep.max_seeds", count));
        precision.into_iter().chain(max_seeds)
    }

    /// Returns the flags that affect the results as shell words, each preceded by a space.
    pub(crate) fn flags(&self) -> String {
        let precision = self.precision.map(|precision| format!(" --precision {precision}"));
        precision.into_iter().chain(self.max_seeds.map(|count| format!(" --max-seeds {count}"))).collect()
    }
}

impl Diagnostic for BatchError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Spawn(_) => "lower --jobs",
            Self::Interrupted { has_cache: true } => {
                "run the same command again to resume from the cached runs"
            }
            _ => return Self::hint(self),
        };
        Some(hint.to_owned())
    }
}

/// Calls `batch` with an event handler that shows the progress on standard error.
pub(crate) fn with_progress<T>(batch: impl FnOnce(&mut dyn FnMut(BatchEvent)) -> T) -> T {
    let reporter = ProgressReporter::new(PROGRESS_STEPS.into());
    let outcome = batch(&mut |event| match event {
        BatchEvent::Progress(progress) => {
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "from 0 to 1000")]
            let position = (progress.fraction * f64::from(PROGRESS_STEPS)) as u64;
            reporter.show(position, &progress.to_string());
        }
        BatchEvent::CacheFailed(error) => {
            reporter.println(&format!("warning: the simulations continue without a cache: {error}"));
        }
    });
    reporter.clear();
    outcome
}

/// Prints how many runs were simulated and how many were cached, on standard error.
pub(crate) fn print_totals(runner: &BatchRunner) {
    let RunCounts { simulated, cached } = runner.counts();
    output::print_stderr(&format!("runs: {simulated} simulated, {cached} from the cache"));
}

/// Returns a flag that the shutdown signals set, for commands that block their thread. From now on, these
/// signals no longer terminate the process.
fn shutdown_flag() -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::default();
    let hangup = Some(SignalKind::hangup()).filter(|&kind| !is_ignored(kind));
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
        signal_hook::flag::register(kind.as_raw_value(), Arc::clone(&flag))?;
        take_over(&[kind.as_raw_value()]);
    }
    Ok(flag)
}
