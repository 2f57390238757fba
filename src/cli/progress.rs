//! Progress of long searches on standard error: a bar on a terminal, a line now and then elsewhere.

use std::cell::Cell;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use super::output;

/// Where nobody watches a bar, progress is a line: the first after this time, and further ones at the interval.
const FIRST_LINE_DELAY: Duration = Duration::from_secs(2);
const LINE_INTERVAL: Duration = Duration::from_secs(30);
/// How often the bar's clock moves by itself.
const TICK: Duration = Duration::from_secs(1);

/// What is told of something that takes minutes.
pub(crate) struct ProgressReporter {
    bar: ProgressBar,
    started: Instant,
    next_line: Cell<Instant>,
}

impl ProgressReporter {
    /// Begins with nothing done of `total`.
    pub(crate) fn new(total: u64) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {elapsed} {msg}");
        let bar =
            ProgressBar::new(total.max(1)).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.enable_steady_tick(TICK);
        let now = Instant::now();
        Self { bar, started: now, next_line: (now + FIRST_LINE_DELAY).into() }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Says how much is done, in numbers and in words.
    pub(crate) fn show(&self, done: u64, text: &str) {
        self.bar.set_position(done);
        self.bar.set_message(text.to_owned());
        if self.bar.is_hidden() && Instant::now() >= self.next_line.get() {
            self.next_line.set(Instant::now() + LINE_INTERVAL);
            output::print_stderr(text);
        }
    }

    /// Says something that stays, above the bar.
    pub(crate) fn println(&self, text: &str) {
        self.bar.suspend(|| output::print_stderr(text));
    }

    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
