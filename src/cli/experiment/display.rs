//! Progress output on standard error while an experiment runs: none, a progress bar, one line per phase, or
//! the live view.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use chinwag_observer::experiment::ExperimentProgress;
use indicatif::{ProgressBar, ProgressStyle};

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

    /// Creates the display for a simulation. The progress bar appears only after two seconds, and only on a
    /// terminal: for an unattended simulation, the results are enough.
    pub(crate) fn simulated(mode: ProgressMode, name: &str) -> Self {
        match mode {
            ProgressMode::LiveView => Self::live(mode, name),
            ProgressMode::Progress if io::stderr().is_terminal() => {
                Self::Bar { bar: new_progress_bar(), visible_from: Instant::now() + PROGRESS_DELAY }
            }
            ProgressMode::Progress | ProgressMode::Nothing => Self::Nothing,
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
                    phase(progress)
                ));
            }
            Self::Lines { phase: last_phase } if *last_phase != phase(progress) => {
                phase(progress).clone_into(last_phase);
                output::print_stderr(&format!("{}  {last_phase}", timestamp()));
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
    let style = ProgressStyle::with_template("{bar:30} {msg}");
    ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
