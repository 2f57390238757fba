//! The batch runner's settings and errors. The other files of this folder add its methods.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::{io, thread};

use super::cache::RunCache;
use crate::sweep::SimulationError;

/// Runs simulations in parallel, each on a thread of its own. See the [module documentation](super) for an
/// example.
///
/// The methods block the calling thread, and need no tokio runtime. A simulation's results depend neither on
/// the number of threads nor on the cache. A simulation cannot be canceled: after an error or an
/// interruption, the simulations that have already started finish in the background, and their results are
/// discarded.
#[derive(Debug)]
pub struct BatchRunner {
    pub(super) jobs: NonZeroUsize,
    pub(super) cache: Option<RunCache>,
    pub(super) interrupt: Arc<AtomicBool>,
    pub(super) counts: RunCounts,
}

/// The numbers of runs that sweeps and the advisor's searches have used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RunCounts {
    /// The runs that were simulated.
    pub simulated: u64,
    /// The runs that were read from the cache.
    pub cached: u64,
}

/// A batch did not complete. If the batch uses a cache, the finished runs remain in it.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    /// A simulation could not be started or completed. An invariant violation is a result, not an error.
    #[error("cannot simulate {label} with seed {seed}: {source}")]
    Simulation {
        /// The name of the treatment or configuration.
        label: String,
        /// The seed.
        seed: u64,
        /// The underlying error.
        source: Box<SimulationError>,
    },
    /// A simulation panicked. The panic hook has already printed the message.
    #[error("the simulation of {label} with seed {seed} panicked")]
    Panicked {
        /// The name of the treatment or configuration.
        label: String,
        /// The seed.
        seed: u64,
    },
    /// The operating system did not start a thread.
    #[error("cannot start a simulation thread: {0}")]
    Spawn(#[source] io::Error),
    /// The [interrupt flag](BatchRunner::with_interrupt) was set.
    #[error("interrupted before all runs had finished")]
    Interrupted {
        /// True if the runner has a cache.
        has_cache: bool,
    },
}

impl BatchError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Simulation { source, .. } => source.hint(),
            Self::Panicked { .. } | Self::Spawn(_) | Self::Interrupted { .. } => None,
        }
    }
}

impl Default for BatchRunner {
    /// Returns a runner with one thread for each available CPU core, and without a cache.
    fn default() -> Self {
        Self {
            jobs: thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
            cache: None,
            interrupt: Arc::default(),
            counts: RunCounts::default(),
        }
    }
}

impl BatchRunner {
    /// Sets the number of simulations that run at once. The default is the number of available CPU cores.
    #[must_use]
    pub fn with_jobs(self, jobs: NonZeroUsize) -> Self {
        Self { jobs, ..self }
    }

    /// Sets the cache for the runs of [`sweep`](Self::sweep) and [`advise`](Self::advise).
    #[must_use]
    pub fn with_cache(self, cache: RunCache) -> Self {
        Self { cache: Some(cache), ..self }
    }

    /// Sets a flag with which another thread or a signal handler can interrupt the runner. The runner checks
    /// the flag every 50 ms while it waits for simulations, and never clears it.
    #[must_use]
    pub fn with_interrupt(self, interrupt: Arc<AtomicBool>) -> Self {
        Self { interrupt, ..self }
    }

    /// Returns the totals of all calls of [`sweep`](Self::sweep) and [`advise`](Self::advise) so far.
    #[must_use]
    pub fn counts(&self) -> RunCounts {
        self.counts
    }
}
