//! Progress output on standard error while an experiment runs: none, a progress bar, one line per phase, or
//! the live view.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use chinwag_observer::experiment::ExperimentProgress;
use chinwag_text::terminal;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::live::{LiveView, phase};
use crate::cli::output;

/// How long a simulation runs before its progress bar appears.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

/// The kind of progress output that the user asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgressMode {
    Nothing,
    Progress,
    LiveView,
}

/// The progress output of several runs, which may be simulated at the same time.
#[derive(Debug)]
pub(crate) struct RunDisplays {
    pub(crate) mode: ProgressMode,
    bars: MultiProgress,
    visible_from: Instant,
}

impl RunDisplays {
    pub(crate) fn new(mode: ProgressMode) -> Self {
        Self { mode, bars: MultiProgress::new(), visible_from: Instant::now() + PROGRESS_DELAY }
    }

    /// Prints a permanent line above the progress bars.
    pub(crate) fn announce(&self, line: Option<&str>) {
        if let Some(line) = line.filter(|_| self.mode != ProgressMode::Nothing) {
            self.bars.suspend(|| output::print_stderr(line));
        }
    }

    /// Creates the display for the simulation `label` of the scenario `name`. Progress bars appear only after
    /// two seconds, and only on a terminal: for an unattended simulation, the results are enough.
    pub(crate) fn simulated(&self, name: &str, label: &str) -> ExperimentDisplay {
        match self.mode {
            ProgressMode::LiveView => ExperimentDisplay::live(self.mode, name),
            ProgressMode::Progress if io::stderr().is_terminal() => {
                let bar = self.bars.add(new_progress_bar().with_prefix(format!("{label} ")));
                ExperimentDisplay::Bar { bar, visible_from: self.visible_from }
            }
            ProgressMode::Progress | ProgressMode::Nothing => ExperimentDisplay::Nothing,
        }
    }
}

/// Erases and hides the bars, because interrupted simulations update them until the process exits.
impl Drop for RunDisplays {
    fn drop(&mut self) {
        self.bars.clear().ok();
        self.bars.set_draw_target(ProgressDrawTarget::hidden());
    }
}

/// The progress output of one experiment.
#[derive(Debug)]
pub(crate) enum ExperimentDisplay {
    Nothing,
    /// A progress bar, hidden until `visible_from`.
    Bar {
        bar: ProgressBar,
        visible_from: Instant,
    },
    /// One line per phase. `phase` is the phase last printed.
    Lines {
        phase: String,
    },
    LiveView(Box<LiveView>),
}

impl ExperimentDisplay {
    /// Creates the display for a real-time run of the scenario `name`.
    pub(crate) fn live(mode: ProgressMode, name: &str) -> Self {
        const STARTING: &str = "waiting for the nodes";
        match mode {
            ProgressMode::Nothing => Self::Nothing,
            ProgressMode::LiveView => Self::LiveView(Box::new(LiveView::new(name))),
            ProgressMode::Progress if io::stderr().is_terminal() => {
                let bar = new_progress_bar();
                bar.set_message(STARTING);
                Self::Bar { bar, visible_from: Instant::now() }
            }
            ProgressMode::Progress => {
                output::print_stderr(STARTING);
                Self::Lines { phase: String::new() }
            }
        }
    }

    pub(crate) fn show(&mut self, progress: &ExperimentProgress) {
        let elapsed = progress.elapsed.min(progress.duration);
        let timestamp = || format!("{:>4.1} s", elapsed.as_secs_f64());
        match self {
            Self::Nothing => {}
            Self::Bar { visible_from: since, .. } if Instant::now() < *since => {}
            Self::Bar { bar, .. } => {
                let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
                bar.set_length(millis(progress.duration));
                bar.set_position(millis(elapsed));
                bar.set_message(format!(
                    "{}  {:>6} operations  {}",
                    timestamp(),
                    progress.operations,
                    terminal::inline(phase(progress))
                ));
            }
            Self::Lines { phase: last_phase } if *last_phase != phase(progress) => {
                phase(progress).clone_into(last_phase);
                output::print_stderr(&format!("{}  {}", timestamp(), terminal::inline(last_phase)));
            }
            Self::Lines { .. } => {}
            Self::LiveView(view) => view.show(progress),
        }
    }
}

/// Erases the display, so that only the results remain on the screen.
impl Drop for ExperimentDisplay {
    fn drop(&mut self) {
        match self {
            Self::Bar { bar, .. } => bar.finish_and_clear(),
            Self::LiveView(view) => view.clear(),
            Self::Nothing | Self::Lines { .. } => {}
        }
    }
}

fn new_progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix}{bar:20} {wide_msg}");
    ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
