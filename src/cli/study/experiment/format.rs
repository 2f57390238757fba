//! Machine-readable formats for an experiment's results. Each prints one document, and nothing else, on
//! standard output.

use chinwag_observer::formats::{csv, hgrm, json, prometheus};
use chinwag_observer::summary::RunSummary;
use clap::ValueEnum;

use super::display::ProgressMode;
use crate::cli::failure::{CliError, Diagnostic};
use crate::cli::output;

/// The values of `--format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResultsFormat {
    /// The full summary, as described in docs/reference/summary.md
    Json,
    /// One row per consistency level, seed, phase and measure
    Csv,
    /// Prometheus text format, for a Pushgateway or a textfile collector
    Prometheus,
    /// Latency distribution of all operations in milliseconds, in HdrHistogram's .hgrm format
    Hdr,
}

#[derive(Debug, thiserror::Error)]
#[error("--format hdr can report the latencies of only one run, but this experiment has {0} runs")]
pub(crate) struct SeveralTreatmentsError(usize);

impl Diagnostic for SeveralTreatmentsError {
    fn hint(&self) -> Option<String> {
        Some(
            "choose one level with --consistency, or give `chinwag experiment report` the subdirectory of \
             one level"
                .to_owned(),
        )
    }
}

impl ResultsFormat {
    /// Checks that the format can hold the results of this many treatments.
    pub(crate) fn check_treatments(self, count: usize) -> Result<(), SeveralTreatmentsError> {
        if self == Self::Hdr && count != 1 { Err(SeveralTreatmentsError(count)) } else { Ok(()) }
    }

    /// Prints `summaries` in this format.
    pub(crate) fn print(self, summaries: &[RunSummary]) -> Result<(), CliError> {
        self.check_treatments(summaries.len())?;
        match self {
            Self::Json => output::print(&json(summaries)),
            Self::Csv => output::print_document(&csv(summaries)),
            Self::Prometheus => output::print_document(&prometheus(summaries)),
            Self::Hdr => output::print(&hgrm(&summaries[0].latency.all)),
        }
    }
}

/// The flags that control an experiment's output.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct ResultsOutputArgs {
    /// Print the results in a machine-readable format instead of a table
    #[arg(long, value_enum, hide_short_help = true)]
    format: Option<ResultsFormat>,

    /// Print the results as JSON, like --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,

    /// Show active faults, node states, staleness and latency during the run
    ///
    /// The view is written to standard error. On a terminal, it is updated in place. Otherwise, one line is
    /// printed every five seconds.
    #[arg(long, hide_short_help = true)]
    live_view: bool,
}

impl ResultsOutputArgs {
    /// Selects the human-readable table, with or without the live view.
    pub(crate) fn table(live_view: bool) -> Self {
        Self { live_view, ..Self::default() }
    }

    /// Returns the chosen machine-readable format, or `None` for the human-readable table.
    pub(crate) fn format(&self) -> Option<ResultsFormat> {
        if self.json { Some(ResultsFormat::Json) } else { self.format }
    }

    /// Returns the progress output to show while the experiment runs.
    pub(crate) fn progress_mode(&self) -> ProgressMode {
        match self.format() {
            _ if self.live_view => ProgressMode::LiveView,
            None => ProgressMode::Progress,
            Some(_) => ProgressMode::Nothing,
        }
    }
}
