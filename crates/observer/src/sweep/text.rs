//! The table cells of a sweep's results, for the terminal and the report.

use chinwag_history::text::{UNCERTAIN_NOTE, decimal, interval, percent, threshold_time};

use super::{Measurements, PointResult, SweepResults, SweepRow, SweepSummary};
use crate::conditions::{describe_saturation, describe_settings};
use crate::spec::Precision;
use crate::table::{age_cell, stalest_cell};

/// The index of the probability 99 % among the thresholds of a t-visibility curve.
pub(crate) const FRESH_99: usize = 2;

impl SweepRow<'_> {
    /// Returns the row's name, followed by the marks that [`SweepSummary::legend`] explains.
    #[must_use]
    pub fn marked_name(&self) -> String {
        let optimal = if self.is_pareto_optimal { " *" } else { "" };
        let imprecise = if self.point.precision_reached == Some(false) { " !" } else { "" };
        let unreliable = if self.point.measured.served_workload() { "" } else { " ?" };
        format!("{}{optimal}{unreliable}{imprecise}", self.name)
    }
}

impl SweepSummary<'_> {
    /// Returns the headings of a row's [`cells`](Self::cells).
    #[must_use]
    pub fn headings(&self) -> [&'static str; 10] {
        let delay = if self.has_probes() { "99 % fresh after" } else { "age p99" };
        [
            "stale",
            "95 % interval",
            delay,
            "read p50",
            "read p99",
            "write p50",
            "write p99",
            "failed",
            "unsent",
            "reads",
        ]
    }

    /// Returns the headings of a row's [`read_cells`](Self::read_cells).
    #[must_use]
    pub fn read_headings(&self) -> Vec<&'static str> {
        let always = ["stalest read", "local reads", "failed reads", "messages / request", "bytes / request"];
        always.into_iter().chain(self.has_wall_clocks().then_some("writes lost to skew")).collect()
    }

    /// Formats the figures of the second table, which shows how the reads were served, and at what cost.
    #[must_use]
    pub fn read_cells(&self, row: &SweepRow<'_>) -> Vec<String> {
        let PointResult { measured, stale, .. } = row.point;
        let mut cells = vec![stalest_cell(measured.stalest_ms(), stale)];
        cells.extend([measured.local_reads(), measured.failed_reads()].map(|share| percent(share.rate)));
        cells.extend(measured.per_request().cells());
        cells.extend(self.has_wall_clocks().then(|| percent(measured.lost_to_skew())));
        cells
    }

    fn has_wall_clocks(&self) -> bool {
        self.results.points.iter().any(|point| point.measured.lost_to_skew().is_some())
    }

    /// Returns true if the reads of all configurations were probes.
    pub(crate) fn has_probes(&self) -> bool {
        self.results.points.iter().all(|point| point.measured.visibility.is_some())
    }

    /// Formats a row's figures.
    #[must_use]
    pub fn cells(&self, row: &SweepRow<'_>) -> [String; 10] {
        let PointResult { measured, stale, .. } = row.point;
        let Measurements { read, write, read_service, write_service, .. } = measured;
        let times = |response: Option<f64>, service, is_lower_bound| {
            let Some(response) = response else { return "-".to_owned() };
            let mark = if is_lower_bound { ">= " } else { "" };
            let digits = usize::from(response < 10.0) + usize::from(response < 1.0);
            format!("{mark}{response:.digits$} / {}", decimal(service, digits))
        };
        [
            stale.proportion().to_string(),
            interval(stale),
            match &measured.visibility {
                Some(curve) if self.has_probes() => threshold_time(curve, FRESH_99),
                _ => age_cell(measured.age.p99_ms, stale),
            },
            times(read.p50_ms, read_service.p50_ms, read.p50_is_lower_bound),
            times(read.p99_ms, read_service.p99_ms, read.p99_is_lower_bound),
            times(write.p50_ms, write_service.p50_ms, write.p50_is_lower_bound),
            times(write.p99_ms, write_service.p99_ms, write.p99_is_lower_bound),
            percent(row.failed.rate),
            measured.total(|run| run.unsent).to_string(),
            stale.n.to_string(),
        ]
    }

    /// Returns the sentence that opens a report: the lowest and the highest stale rate, with their settings.
    /// Configurations in which most requests failed or were never sent do not count.
    #[must_use]
    pub fn conclusion(&self) -> String {
        let served = self.results.points.iter().filter(|point| point.measured.served_workload());
        let mut rates = Vec::from_iter(served.filter_map(|point| Some((point.stale.rate?, point))));
        rates.sort_by(|one, other| one.0.total_cmp(&other.0));
        let axes = Vec::from_iter(0..self.results.axes.len());
        let describe = |(_, point): (f64, &PointResult)| {
            format!("{} at {}", point.stale.proportion(), self.results.label(point, &axes))
        };
        let range = match rates[..] {
            [] => return "No configuration served enough requests to measure stale reads.".to_owned(),
            [lowest, .., highest] if lowest.0 < highest.0 => {
                format!("Stale reads range from {} to {}.", describe(lowest), describe(highest))
            }
            [(_, point), ..] => format!("{} of reads were stale.", point.stale.proportion()),
        };
        match self.results.points.len() - rates.len() {
            0 => range,
            count => format!("{range} Configurations that served too few requests: {count}."),
        }
    }

    /// Returns the sentences that explain the notation of the rows.
    #[must_use]
    pub fn legend(&self) -> Vec<&'static str> {
        let has_cell =
            |prefix| self.rows().flat_map(|row| self.cells(row)).any(|cell| cell.starts_with(prefix));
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
            (has_cell(">="), ">= marks a lower bound, such as a percentile that falls among timeouts."),
            (self.rows().any(|row| row.point.stale.uncertain > 0), UNCERTAIN_NOTE),
            (has_cell("-"), "A dash means that there were too few requests."),
        ];
        sentences.into_iter().filter_map(|(applies, sentence)| applies.then_some(sentence)).collect()
    }
}

impl SweepResults {
    /// Describes the simulation settings, and the differences from a default node, that all configurations
    /// share. Every line ends with a newline.
    #[must_use]
    pub fn describe_conditions(&self) -> String {
        describe_settings(self.points.iter().map(|point| &point.configuration), true)
            + &describe_saturation(self.points.iter().map(|point| point.measured.utilization()))
    }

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
