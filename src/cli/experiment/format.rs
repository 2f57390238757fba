//! Machine-readable formats for an experiment's results. Each prints one document, and nothing else, on
//! standard output.

use chinwag_observer::formats::{csv, hgrm, prometheus};
use chinwag_observer::summary::RunSummary;
use clap::ValueEnum;

use super::display::ProgressMode;

/// Which form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResultsFormat {
    /// The whole summary, as docs/summary.md describes it
    Json,
    /// A row for each level and metric, with its interval
    Csv,
    /// Text for Prometheus: a push gateway, or a textfile collector
    Prometheus,
    /// The latencies of all operations in milliseconds, as HdrHistogram's plotter reads them (.hgrm)
    Hdr,
}

impl ResultsFormat {
    pub(crate) fn render(self, summary: &RunSummary) -> String {
        match self {
            Self::Json => summary.to_json(),
            Self::Csv => csv(summary),
            Self::Prometheus => prometheus(summary),
            Self::Hdr => hgrm(&summary.latency.all),
        }
    }
}

/// How the results of an experiment are printed.
#[derive(Debug, clap::Args)]
pub(crate) struct ResultsOutputArgs {
    /// Print the results for another program, in place of the table
    #[arg(long, value_enum)]
    format: Option<ResultsFormat>,

    /// Short for --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,

    /// Show the run while it lasts: what is broken, who is down, how stale and slow answers are
    ///
    /// On standard error: a picture on a terminal, a line every five seconds elsewhere.
    #[arg(long)]
    live_view: bool,
}

impl ResultsOutputArgs {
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
