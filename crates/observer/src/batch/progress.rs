//! The events that a batch reports while it runs.

use std::fmt;
use std::time::{Duration, Instant};

use crate::results::ResultFileError;

/// An event of a running batch. Events are reported on the thread that started the batch.
#[derive(Debug)]
pub enum BatchEvent {
    /// A simulation has finished.
    Progress(BatchProgress),
    /// A result could not be cached. The batch continues, and stores no further results.
    CacheFailed(ResultFileError),
}

/// The progress of a batch, which is displayed as in `12 seeds, about 3s left`.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchProgress {
    /// A description of the finished work.
    pub description: String,
    /// The estimated fraction of the work that is finished, from 0 to 1. It can fall when seeds are added.
    pub fraction: f64,
    /// The estimated real time until the end, in whole seconds.
    pub time_left: Duration,
}

impl fmt::Display for BatchProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, about {} left", self.description, humantime::format_duration(self.time_left))
    }
}

/// Measures the real time since a batch began.
pub(super) struct BatchTimer(Instant);

impl BatchTimer {
    #[expect(clippy::disallowed_methods, reason = "no simulation reads this clock")]
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    /// Extrapolates the time left from the `fraction` of the work that is finished.
    pub(super) fn progress(&self, description: String, fraction: f64) -> BatchEvent {
        let fraction = fraction.min(1.0);
        let seconds = self.elapsed().as_secs_f64() * (1.0 - fraction) / fraction;
        let time_left = Duration::try_from_secs_f64(seconds.ceil()).unwrap_or(Duration::MAX);
        BatchEvent::Progress(BatchProgress { description, fraction, time_left })
    }
}
