//! The wording of a comparison, which the terminal and the HTML page share, and its terminal layout.

use std::fmt;

use chinwag_history::text::{decimal, milliseconds, percent_digits};
use chinwag_text::terminal;
use comfy_table::{CellAlignment, Table, presets};

use super::{ComparedRun, Comparison, ComparisonGroup, DifferenceVerdict, MetricDifference, display_setting};
use crate::measures::{Figure, ResultTable, Unit};

/// The maximum number of differing settings that the terminal lists for one group.
const MAX_SETTINGS_SHOWN: usize = 20;

/// Formats a difference with its sign.
fn signed(difference: f64, unit: Unit) -> String {
    // Times are recorded in nanoseconds, so any smaller difference is a rounding error.
    let difference = if unit == Unit::Ratio { difference } else { (difference * 1e6).round() / 1e6 };
    let sign = match difference {
        0.0 => "",
        ..0.0 => "-",
        _ => "+",
    };
    let size = difference.abs();
    match unit {
        Unit::Ratio => format!("{sign}{} pp", percent_digits(size)),
        // A smaller unit shows whether an interval includes zero.
        Unit::Milliseconds if size > 0.0 && size < 0.01 => format!("{sign}{:.0} ns", size * 1e6),
        Unit::Milliseconds => format!("{sign}{}", milliseconds(Some(size))),
        Unit::PerRequest => format!("{sign}{}", decimal(Some(size), 2)),
    }
}

impl MetricDifference {
    /// Returns the name of the measure, or the indented label of the phase of `run`.
    pub(crate) fn name(&self, run: &ComparedRun) -> String {
        let phase = self.phase.map(|index| format!("  {}", run.summary.results.phases[index].label()));
        phase.unwrap_or_else(|| self.measure.label().to_owned())
    }

    /// Formats the two values between which the difference lies. `runs` are the baseline and the run.
    fn values(&self, runs: [&ComparedRun; 2]) -> [String; 2] {
        let pooled =
            runs.map(|run| run.summary.results.all_seeds.get(self.measure, self.phase).unwrap_or_default());
        let means =
            self.seed_means.map(|means| means.map(|mean| Figure { value: Some(mean), ..Figure::default() }));
        means.unwrap_or(pooled).map(|figure| self.measure.format(figure))
    }

    /// Formats the difference, its confidence interval and the verdict.
    pub(crate) fn cells(&self) -> [String; 3] {
        let [difference, low, high] = [self.difference, self.low, self.high]
            .map(|value| value.map(|value| signed(value, self.measure.unit())));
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
                let names = Vec::from_iter(matching.map(|it| match it.phase {
                    None => it.measure.label().to_owned(),
                    Some(index) => {
                        format!(
                            "{} during \"{}\"",
                            it.measure.label(),
                            terminal::inline(&run.summary.results.phases[index].name)
                        )
                    }
                }));
                (!names.is_empty()).then(|| format!("{text} {}", names.join(" and ")))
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
             A rate covers the requests of all seeds. Any other value with a difference is the mean over the seeds;\n\
             pp means percentage points.",
            self.comparisons
        );
        let mut differences = self.groups.iter().flat_map(|group| &group.differences);
        let remedy = differences.any(|it| it.verdict == DifferenceVerdict::TooFewSeeds).then(|| {
            format!(
                "A test of significance needs at least {} seeds of each run. Run the experiments with `--repeat 10`.",
                ResultTable::MIN_SEEDS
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
                    [&[difference.name(run)][..], &difference.values([baseline, run]), &difference.cells()]
                        .concat()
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
    table.load_style(presets::NOTHING).add_row(header.into_iter().map(terminal::inline));
    for row in rows {
        table.add_row(row.iter().map(|cell| terminal::inline(cell)));
    }
    table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_differences_are_not_enlarged() {
        let texts = [1.39e-17, -0.000_28, 0.009, 0.25].map(|ms| signed(ms, Unit::Milliseconds));
        assert_eq!(texts, ["0 ms", "-280 ns", "+9000 ns", "+0.25 ms"]);
    }
}
