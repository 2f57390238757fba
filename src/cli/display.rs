//! What is shown on standard error while an experiment runs: nothing, a bar or a line per phase, or the live view.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use chinwag_observer::lab::ExperimentProgress;
use indicatif::{ProgressBar, ProgressStyle};

use super::live::{LiveView, phase};
use super::output;

/// A simulation gets this long before its progress is shown.
const PATIENCE: Duration = Duration::from_secs(2);

/// What a user wants to see meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    Nothing,
    Progress,
    LiveView,
}

/// Shows it.
#[derive(Debug)]
pub(crate) enum Display {
    Nothing,
    /// From `since` on there is something worth a bar.
    Bar {
        bar: ProgressBar,
        since: Instant,
    },
    /// A line for each phase; this is the last one told.
    Lines {
        phase: String,
    },
    LiveView(Box<LiveView>),
}

impl Display {
    /// Of a run in real time, of this name.
    pub(crate) fn live(shown: Shown, name: &str) -> Self {
        const STARTING: &str = "starting the members";
        match shown {
            Shown::Nothing => Self::Nothing,
            Shown::LiveView => Self::LiveView(Box::new(LiveView::new(name))),
            Shown::Progress if io::stderr().is_terminal() => {
                let bar = bar();
                bar.set_message(STARTING);
                Self::Bar { bar, since: Instant::now() }
            }
            Shown::Progress => {
                output::note(STARTING);
                Self::Lines { phase: String::new() }
            }
        }
    }

    /// Of a simulation: it says nothing of what is over within two seconds, and nothing at all where there is no terminal, as
    /// one that nobody watches is told by its results.
    pub(crate) fn simulated(shown: Shown, name: &str) -> Self {
        match shown {
            Shown::LiveView => Self::live(shown, name),
            Shown::Progress if io::stderr().is_terminal() => {
                Self::Bar { bar: bar(), since: Instant::now() + PATIENCE }
            }
            Shown::Progress | Shown::Nothing => Self::Nothing,
        }
    }

    pub(crate) fn show(&mut self, progress: &ExperimentProgress) {
        let elapsed = progress.elapsed.min(progress.duration);
        let now = || format!("{:>4.1} s", elapsed.as_secs_f64());
        match self {
            Self::Nothing => {}
            Self::Bar { since, .. } if Instant::now() < *since => {}
            Self::Bar { bar, .. } => {
                let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
                bar.set_length(millis(progress.duration));
                bar.set_position(millis(elapsed));
                bar.set_message(format!(
                    "{}  {:>6} operations  {}",
                    now(),
                    progress.operations,
                    phase(progress)
                ));
            }
            Self::Lines { phase: told } if *told != phase(progress) => {
                phase(progress).clone_into(told);
                output::note(&format!("{}  {told}", now()));
            }
            Self::Lines { .. } => {}
            Self::LiveView(view) => view.show(progress),
        }
    }

    pub(crate) fn clear(&mut self) {
        match self {
            Self::Bar { bar, .. } => bar.finish_and_clear(),
            Self::LiveView(view) => view.clear(),
            Self::Nothing | Self::Lines { .. } => {}
        }
    }
}

fn bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {msg}");
    ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
