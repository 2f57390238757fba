//! The table cells of a sweep's results, for the terminal and the report.

use chinwag_history::text::{decimal, interval, percent};

use super::{Measurements, PointResult, SweepResults, SweepRow, SweepSummary};
use crate::spec::Precision;

impl SweepRow<'_> {
    /// The headings of [`cells`](Self::cells).
    pub const HEADINGS: [&'static str; 9] = [
        "reads",
        "stale",
        "95 % interval",
        "failed",
        "unsent",
        "read p50",
        "read p99",
        "write p50",
        "write p99",
    ];

    /// Returns the row's name, followed by the marks that [`SweepSummary::legend`] explains.
    #[must_use]
    pub fn marked_name(&self) -> String {
        let optimal = if self.is_pareto_optimal { " *" } else { "" };
        let imprecise = if self.point.precision_reached == Some(false) { " !" } else { "" };
        let unreliable = if self.point.measured.served_workload() { "" } else { " ?" };
        format!("{}{optimal}{unreliable}{imprecise}", self.name)
    }

    /// Formats the row's figures.
    #[must_use]
    pub fn cells(&self) -> [String; 9] {
        let PointResult { measured, stale, .. } = self.point;
        let Measurements { read, write, read_service, write_service, .. } = measured;
        // The simulation's clock ticks in milliseconds, so decimals would overstate the precision.
        let times = |response: Option<f64>, service, is_lower_bound| {
            let Some(response) = response else { return "-".to_owned() };
            let mark = if is_lower_bound { ">= " } else { "" };
            format!("{mark}{response:.0} / {}", decimal(service, 0))
        };
        [
            stale.n.to_string(),
            percent(stale.rate),
            interval(stale),
            percent(self.failed.rate),
            measured.total(|run| run.unsent).to_string(),
            times(read.p50_ms, read_service.p50_ms, read.p50_is_lower_bound),
            times(read.p99_ms, read_service.p99_ms, read.p99_is_lower_bound),
            times(write.p50_ms, write_service.p50_ms, write.p50_is_lower_bound),
            times(write.p99_ms, write_service.p99_ms, write.p99_is_lower_bound),
        ]
    }
}

impl SweepSummary<'_> {
    /// Returns the sentences that explain the notation of the rows.
    #[must_use]
    pub fn legend(&self) -> Vec<&'static str> {
        let has_cell = |prefix| self.rows().flat_map(SweepRow::cells).any(|cell| cell.starts_with(prefix));
        let sentences = [
            (true, "Latencies are response time / service time in ms."),
            (
                self.has_choices,
                "* marks the choices that are Pareto-optimal in stale reads and mean latency per request.",
            ),
            (
                self.rows().any(|row| !row.point.measured.served_workload()),
                "? marks unreliable figures: most reads or most writes failed, or most operations were never sent.",
            ),
            (
                self.rows().any(|row| row.point.measured.seeds_have_no_effect()),
                "All seeds of a configuration gave the same counts, so its interval applies only to these exact requests.",
            ),
            (
                self.results.imprecise_count() > 0,
                "! marks the configurations that did not reach the precision.",
            ),
            (
                has_cell(">="),
                ">= marks a percentile that falls among timeouts, so both times are lower bounds.",
            ),
            (has_cell("-"), "A dash means that there were too few requests."),
        ];
        sentences.into_iter().filter_map(|(applies, sentence)| applies.then_some(sentence)).collect()
    }
}

impl SweepResults {
    /// Describes the numbers of configurations and seeds, and whether the precision was reached.
    #[must_use]
    pub fn describe_sampling(&self) -> String {
        let counts = || self.points.iter().map(|point| point.measured.runs.len());
        let [fewest, most] = [counts().min(), counts().max()].map(Option::unwrap_or_default);
        let seeds = if fewest == most { most.to_string() } else { format!("{fewest} to {most}") };
        let runs: usize = counts().sum();
        let totals = format!("Configurations: {}, with {seeds} seeds each ({runs} runs).", self.points.len());
        match (self.sampling.precision.map(Precision::points), self.imprecise_count()) {
            (None, _) => totals,
            (Some(points), 0) => format!("{totals} All reached a precision of ±{points} percentage points."),
            (Some(points), count) => {
                format!("{totals} Precision not reached (±{points} percentage points) in {count} of them.")
            }
        }
    }
}
