//! Progress reporting for long-running commands, on standard error: a bar on a terminal, and an occasional
//! line otherwise.

use std::cell::Cell;
use std::time::{Duration, Instant};

use chinwag_text::terminal;
use indicatif::{ProgressBar, ProgressStyle};

use crate::cli::output;

/// Without a terminal, the first progress line is printed after this delay, and the intervals between the
/// lines then double up to `LINE_INTERVAL_MAX`.
const FIRST_LINE_DELAY: Duration = Duration::from_secs(2);
const LINE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often the bar redraws its elapsed time.
const TICK: Duration = Duration::from_secs(1);

/// Reports the progress of an operation that may take minutes.
pub(crate) struct ProgressReporter {
    bar: ProgressBar,
    next_line: Cell<Instant>,
}

impl ProgressReporter {
    /// Starts reporting, with 0 of `total` units done.
    pub(crate) fn new(total: u64) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {elapsed} {msg}");
        let bar =
            ProgressBar::new(total.max(1)).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.enable_steady_tick(TICK);
        Self { bar, next_line: (Instant::now() + FIRST_LINE_DELAY).into() }
    }

    /// Updates the number of units done and the status message.
    pub(crate) fn show(&self, done: u64, text: &str) {
        self.bar.set_position(done);
        self.bar.set_message(terminal::inline(text).into_owned());
        if self.bar.is_hidden() && Instant::now() >= self.next_line.get() {
            self.next_line.set(Instant::now() + self.bar.elapsed().min(LINE_INTERVAL_MAX));
            output::print_stderr(text);
        }
    }

    /// Prints a permanent line above the bar.
    pub(crate) fn println(&self, text: &str) {
        self.bar.suspend(|| output::print_stderr(text));
    }

    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
