//! The table cells of a sweep's results, for the terminal and the report.

use chinwag_history::text::UNCERTAIN_NOTE;

use super::{PointResult, SweepCondition, SweepResults, SweepRow, SweepSummary};
use crate::conditions::{describe_saturation, describe_settings};
use crate::measures::{Measure, ResultTable, SeedResults};
use crate::spec::Precision;

/// A table of text: its headings, and the name and the cells of each configuration.
pub type SweepTable<'a> = (Vec<String>, Vec<(&'a SweepRow<'a>, Vec<String>)>);

/// The measures of the tables of a condition, each with its heading. A measure that no configuration has is left out.
const TABLES: [&[(Measure, &str)]; 3] = [
    &[
        (Measure::Stale, "stale"),
        (Measure::FreshAfterMs, "99 % fresh after"),
        (Measure::AgeP99Ms, "age p99"),
        (Measure::Lost, "lost writes"),
        (Measure::Failed, "failed"),
        (Measure::Unsent, "unsent"),
        (Measure::RecoveryMs, "agreed again"),
    ],
    &[
        (Measure::ReadP50Ms, "read p50"),
        (Measure::ReadMeanMs, "read mean"),
        (Measure::ReadP99Ms, "read p99"),
        (Measure::WriteP50Ms, "write p50"),
        (Measure::WriteMeanMs, "write mean"),
        (Measure::WriteP99Ms, "write p99"),
    ],
    &[
        (Measure::StalestMs, "stalest read"),
        (Measure::LocalReads, "local reads"),
        (Measure::FailedReads, "failed reads"),
        (Measure::MessagesPerRequest, "messages / request"),
        (Measure::BytesPerRequest, "bytes / request"),
    ],
];

impl SweepRow<'_> {
    /// Returns the row's name, followed by the marks that [`SweepSummary::legend`] explains.
    #[must_use]
    pub fn marked_name(&self) -> String {
        let optimal = if self.is_pareto_optimal { " *" } else { "" };
        let imprecise = if self.point.precision_reached == Some(false) { " !" } else { "" };
        let unreliable = if self.point.served_workload() { "" } else { " ?" };
        format!("{}{optimal}{unreliable}{imprecise}", self.name)
    }
}

impl SweepSummary<'_> {
    /// Returns the tables of one condition: the main measures, and the stale reads of each phase.
    #[must_use]
    pub fn tables<'a>(&self, condition: &'a SweepCondition<'a>) -> Vec<SweepTable<'a>> {
        let has = |measure| self.results.points.iter().any(|point| point.results.has(measure));
        // The ages of probes depend on their planned delays.
        let is_shown =
            |measure| has(measure) && !(measure == Measure::AgeP99Ms && has(Measure::FreshAfterMs));
        let table = |headings, cells: &dyn Fn(&SweepRow<'_>) -> Vec<String>| {
            (headings, Vec::from_iter(condition.rows.iter().map(|row| (row, cells(row)))))
        };
        let mut tables = Vec::from(TABLES.map(|columns| {
            let columns = || columns.iter().filter(|&&(measure, _)| is_shown(measure));
            table(Vec::from_iter(columns().map(|&(_, heading)| heading.to_owned())), &|row| {
                columns().map(|&(measure, _)| measure.format(row.figure(measure))).collect()
            })
        }));
        let (headings, rows) = &mut tables[0];
        headings.insert(1, "95 % interval".to_owned());
        headings.push("reads".to_owned());
        for (row, cells) in rows {
            cells.insert(1, Measure::Stale.format_interval(row.figure(Measure::Stale)));
            cells.push(row.figure(Measure::Stale).n.to_string());
        }
        let phases = ResultTable::shared_phases(condition.rows.iter().map(|row| &row.point.results));
        let periods = phases.iter().map(|phase| format!("stale in {}", phase.period()));
        tables.extend((phases.len() > 1).then(|| {
            table(periods.collect(), &|row| {
                let stale =
                    row.point.results.all_seeds.phases.iter().map(|figures| figures.get(&Measure::Stale));
                stale.map(|figure| Measure::Stale.format(figure.copied().unwrap_or_default())).collect()
            })
        }));
        tables
    }

    /// Returns the sentence that opens a report: the lowest and the highest stale rate, with their settings.
    /// Configurations in which most requests failed or were never sent do not count.
    #[must_use]
    pub fn conclusion(&self) -> String {
        let stale = |point: &PointResult| point.results.figure(Measure::Stale).proportion();
        let served = self.results.points.iter().filter(|point| point.served_workload());
        let mut rates = Vec::from_iter(served.filter_map(|point| Some((stale(point).rate?, point))));
        rates.sort_by(|one, other| one.0.total_cmp(&other.0));
        let axes = Vec::from_iter(0..self.results.axes.len());
        let describe = |(_, point): (f64, &PointResult)| {
            format!("{} at {}", stale(point), self.results.label(point, &axes))
        };
        let range = match rates[..] {
            [] => return "No configuration served enough requests to measure stale reads.".to_owned(),
            [lowest, .., highest] if lowest.0 < highest.0 => {
                format!("Stale reads range from {} to {}.", describe(lowest), describe(highest))
            }
            [(_, point), ..] => format!("{} of reads were stale.", stale(point)),
        };
        match self.results.points.len() - rates.len() {
            0 => range,
            count => format!("{range} Configurations that served too few requests: {count}."),
        }
    }

    /// Returns the sentences that explain the notation of the rows.
    #[must_use]
    pub fn legend(&self) -> Vec<&'static str> {
        let tables = Vec::from_iter(self.conditions.iter().flat_map(|condition| self.tables(condition)));
        let cells = || tables.iter().flat_map(|(_, rows)| rows).flat_map(|(_, cells)| cells);
        let sentences = [
            (
                self.has_choices,
                "* marks the choices that are Pareto-optimal in stale reads and mean latency per request.",
            ),
            (
                self.rows().any(|row| !row.point.served_workload()),
                "? marks unreliable figures: most reads or most writes failed, or most operations were never sent.",
            ),
            (
                self.rows().any(|row| seeds_have_no_effect(&row.point.results.seeds)),
                "All seeds of a configuration gave the same counts, so its interval applies only to these exact requests.",
            ),
            (
                self.results.imprecise_count() > 0,
                "! marks the configurations that did not reach the precision.",
            ),
            (
                cells().any(|cell| cell.starts_with(">=")),
                ">= marks a lower bound, such as a percentile that falls among timeouts.",
            ),
            (self.rows().any(|row| row.figure(Measure::Stale).uncertain > 0), UNCERTAIN_NOTE),
            (true, "--measures prints any measure for each phase, with its interval."),
        ];
        sentences.into_iter().filter_map(|(applies, sentence)| applies.then_some(sentence)).collect()
    }
}

/// Returns true if there are stale reads, and several seeds all gave the same counts.
fn seeds_have_no_effect(seeds: &[SeedResults]) -> bool {
    let [first, others @ ..] = &SeedResults::rates(seeds, Measure::Stale)[..] else { return false };
    first.count > 0 && !others.is_empty() && others.iter().all(|other| other == first)
}

impl SweepResults {
    /// Describes the simulation settings, and the differences from a default node, that all configurations
    /// share. Every line ends with a newline.
    #[must_use]
    pub fn describe_conditions(&self) -> String {
        describe_settings(self.points.iter().map(|point| &point.configuration), true)
            + &describe_saturation(self.points.iter().map(|point| &point.results))
    }

    /// Describes the numbers of configurations and seeds, and whether the precision was reached.
    #[must_use]
    pub fn describe_sampling(&self) -> String {
        let counts = || self.points.iter().map(|point| point.results.seeds.len());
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
