//! The wording of a comparison, which the terminal and the HTML page share, and its terminal layout.

use std::fmt;

use chinwag_history::text::{milliseconds, percent, percent_digits};
use comfy_table::{CellAlignment, Table, presets};

use super::{
    ComparedMetric, Comparison, ComparisonGroup, DifferenceVerdict, MetricDifference, display_setting,
};
use crate::overview::percentile_cell;
use crate::summary::{Repetitions, RunSummary};

/// The maximum number of differing settings that the terminal lists for one group.
const MAX_SETTINGS_SHOWN: usize = 20;

impl ComparedMetric {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::StaleRate => "stale reads",
            Self::FailureRate => "failed requests",
            Self::ReadP50Ms => "read p50",
            Self::ReadP99Ms => "read p99",
            Self::WriteP50Ms => "write p50",
            Self::WriteP99Ms => "write p99",
        }
    }

    /// Formats the metric's value in a run. A percentile that falls among timeouts is marked with `>=`.
    pub(crate) fn cell(self, summary: &RunSummary) -> String {
        let seeds = summary.over_seeds();
        match self {
            Self::StaleRate => seeds.stale.proportion().to_string(),
            Self::FailureRate => percent(seeds.failed.rate),
            _ => percentile_cell(self.percentile(&seeds.reads, &seeds.writes)),
        }
    }

    fn signed(self, difference: f64) -> String {
        // Times are recorded in nanoseconds, so any smaller difference is a rounding error.
        let difference = if self.is_rate() { difference } else { (difference * 1e6).round() / 1e6 };
        let sign = match difference {
            0.0 => "",
            ..0.0 => "-",
            _ => "+",
        };
        match difference.abs() {
            size if self.is_rate() => format!("{sign}{} pp", percent_digits(size)),
            // A smaller unit shows whether an interval includes zero.
            size if size > 0.0 && size < 0.01 => format!("{sign}{:.0} ns", size * 1e6),
            size => format!("{sign}{}", milliseconds(Some(size))),
        }
    }
}

impl MetricDifference {
    /// Formats the difference, its confidence interval and the verdict.
    pub(crate) fn cells(&self) -> [String; 3] {
        let [difference, low, high] =
            [self.difference, self.low, self.high].map(|value| value.map(|value| self.metric.signed(value)));
        let interval = match (low, high) {
            (Some(low), Some(high)) => format!("{low} to {high}"),
            (Some(low), None) => format!("at least {low}"),
            (None, Some(high)) => format!("at most {high}"),
            (None, None) => "-".to_owned(),
        };
        let verdict = match self.verdict {
            DifferenceVerdict::Lower => "yes, lower",
            DifferenceVerdict::Higher => "yes, higher",
            DifferenceVerdict::NotSignificant => "no",
            DifferenceVerdict::TooFewSeeds => "too few seeds",
            DifferenceVerdict::TooLittleData => "too little data",
        };
        [difference.unwrap_or_else(|| "-".to_owned()), interval, verdict.to_owned()]
    }
}

impl ComparisonGroup {
    /// Returns one sentence for each run after the baseline, which states the result of its tests.
    pub(crate) fn findings(&self) -> impl Iterator<Item = String> {
        self.pairs().map(|(baseline, run, differences)| {
            let clause = |(verdict, text): (DifferenceVerdict, &str)| {
                let matching = differences.iter().filter(|it| it.verdict == verdict);
                let names = Vec::from_iter(matching.map(|it| it.metric.name()));
                (!names.is_empty()).then(|| format!("{text} {}", names.join(", ")))
            };
            let significant =
                [(DifferenceVerdict::Lower, "lower in"), (DifferenceVerdict::Higher, "higher in")];
            let mut clauses = Vec::from_iter(significant.into_iter().filter_map(clause));
            let has = |verdict| differences.iter().any(|it| it.verdict == verdict);
            if has(DifferenceVerdict::TooFewSeeds) {
                clauses.push("too few seeds to tell whether the runs differ".to_owned());
            } else if clauses.is_empty() && has(DifferenceVerdict::NotSignificant) {
                clauses.push("no significant difference was found".to_owned());
            }
            clauses.extend(clause((DifferenceVerdict::TooLittleData, "too little data for")));
            format!("{} compared with the baseline {}: {}.", run.label, baseline.label, clauses.join("; "))
        })
    }
}

impl Comparison {
    /// Returns the paragraphs that explain the figures, wrapped for a terminal.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let unpaired = (!self.unpaired.is_empty()).then(|| {
            format!(
                "These consistency levels are in only one run and were not compared: {}.",
                self.unpaired.join(", ")
            )
        });
        let method = format!(
            "A difference is significant if its interval excludes zero; \"no\" does not mean that the values are\n\
             equal. The intervals come from the variation between seeds, and are corrected for {} comparisons.\n\
             p50 and p99 are percentiles of response time over all seeds, and their differences are averaged seed\n\
             by seed; pp means percentage points.",
            self.comparisons
        );
        let mut differences = self.groups.iter().flat_map(|group| &group.differences);
        let remedy = differences.any(|it| it.verdict == DifferenceVerdict::TooFewSeeds).then(|| {
            format!(
                "A test of significance needs at least {} seeds of each run. Run the experiments with `--repeat 10`.",
                Repetitions::MIN_SEEDS
            )
        });
        unpaired.into_iter().chain([method]).chain(remedy)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for group in &self.groups {
            let treatment = group.treatment.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
            for ((baseline, run, differences), finding) in group.pairs().zip(group.findings()) {
                writeln!(f, "{treatment}{finding}")?;
                let header = ["", "baseline", "run", "difference", "95 % interval", "significant"];
                let rows = differences.iter().map(|difference| {
                    let metric = difference.metric;
                    let values =
                        [metric.name().to_owned(), metric.cell(&baseline.summary), metric.cell(&run.summary)];
                    [values, difference.cells()].concat()
                });
                writeln!(f, "{}\n", table(header.into(), rows))?;
            }
            if group.settings.is_empty() {
                writeln!(f, "The runs have the same settings.")?;
            } else {
                let header =
                    ["settings that differ"].into_iter().chain(group.runs.iter().map(|run| &*run.label));
                let rows = group.settings.iter().take(MAX_SETTINGS_SHOWN).map(|(path, values)| {
                    [path.clone()].into_iter().chain(values.iter().map(display_setting)).collect()
                });
                writeln!(f, "{}", table(header.collect(), rows))?;
            }
            if group.settings.len() > MAX_SETTINGS_SHOWN {
                writeln!(f, "--json and --html list all {} settings that differ.", group.settings.len())?;
            }
            group.warnings.iter().try_for_each(|warning| writeln!(f, "Warning: {warning}"))?;
            writeln!(f)?;
        }
        self.notes().try_for_each(|note| writeln!(f, "{note}"))
    }
}

fn table(header: Vec<&str>, rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_row(header).add_rows(rows);
    table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_differences_are_not_enlarged() {
        let texts = [1.39e-17, -0.000_28, 0.009, 0.25].map(|ms| ComparedMetric::ReadP50Ms.signed(ms));
        assert_eq!(texts, ["0 ms", "-280 ns", "+9000 ns", "+0.25 ms"]);
    }
}
