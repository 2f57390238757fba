//! Estimates the time in which a replica makes a write durable.
//!
//! One write is timed at a time, so the many writes of one slow sync are a single sample.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The estimate is the median of this many samples.
const SAMPLES_MAX: usize = 5;
/// With fewer samples, there is no estimate.
const SAMPLES_MIN: usize = 2;
/// A write that has failed is never stopped. After this time, it becomes a sample, and another write is timed.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// The latest write times of one replica.
#[derive(Debug, Default)]
pub(crate) struct WriteTimer {
    samples: VecDeque<Duration>,
    median: Option<Duration>,
    /// The tag and the start of the write that is being timed.
    running: Option<(Option<u64>, Instant)>,
    stopped_at: Option<Instant>,
}

impl WriteTimer {
    /// Starts to time the write with `tag`. Returns false if another write is being timed.
    pub(crate) fn start(&mut self, tag: Option<u64>) -> bool {
        let now = Instant::now();
        match self.running {
            Some((_, started_at)) if now - started_at < WRITE_TIME_MAX => return false,
            Some((_, started_at)) => self.record(now - started_at),
            None => {}
        }
        self.running = Some((tag, now));
        true
    }

    /// Records that the write with `tag` is durable, if that write is being timed. The sample does not include `overhead`.
    pub(crate) fn stop(&mut self, tag: Option<u64>, overhead: Duration) {
        if let Some((_, started_at)) = self.running.take_if(|(running, _)| *running == tag) {
            let now = Instant::now();
            self.stopped_at = Some(now);
            self.record((now - started_at).saturating_sub(overhead));
        }
    }

    fn record(&mut self, sample: Duration) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        let mut sorted = [Duration::MAX; SAMPLES_MAX];
        sorted.iter_mut().zip(&self.samples).for_each(|(slot, &sample)| *slot = sample);
        sorted.sort_unstable();
        self.median = (self.samples.len() >= SAMPLES_MIN).then(|| sorted[self.samples.len() / 2]);
    }

    /// Returns the typical time of the latest writes.
    pub(crate) const fn median(&self) -> Option<Duration> {
        self.median
    }

    /// Returns the [median](Self::median), or the time for which the current write has waited if that is longer.
    pub(crate) fn expected_time(&self) -> Option<Duration> {
        let waited = self.running.map(|(_, started_at)| started_at.elapsed());
        Some(self.median?.max(waited.unwrap_or_default()))
    }

    /// Returns the instant at which the latest timed write became durable.
    pub(crate) const fn stopped_at(&self) -> Option<Instant> {
        self.stopped_at
    }
}
