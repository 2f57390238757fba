//! Formatting of numbers and aligned tables for a terminal. Unknown values are printed as a dash.

use std::fmt;
use std::iter::once;

use chinwag_text::terminal;
use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ColumnConstraint, Table, Width};

use crate::metrics::{VisibilityCurve, VisibilityThreshold};
use crate::statistics::{PairedDifference, Proportion, Rate};

/// States what the confidence intervals of a single run cover. The text is wrapped for a terminal.
pub const WITHIN_RUN_NOTE: &str = "Intervals within one run cover only the randomness of its requests. They do not cover\n\
                                   other faults or another load on the machines, so a second run may fall outside them.";

/// Explains a range of stale reads. The text is wrapped for a terminal.
pub const UNCERTAIN_NOTE: &str = "The store does not reveal whether some reads missed a concurrent write, so stale reads\n\
                                  are a range. Ages, missed writes and charts cover only the reads that are known to be stale.";

/// The minimum width of every column except the first.
const COLUMN_MIN: u16 = 14;
/// The number of spaces between two columns.
const GAP: u16 = 2;

/// Formats a table with a left-aligned first column, and right-aligned other columns.
pub fn aligned(lines: &[(String, Vec<String>)]) -> String {
    let mut table = Table::new();
    let rows = lines.iter().map(|(name, cells)| once(name).chain(cells).map(|cell| terminal::inline(cell)));
    table.load_style(NOTHING).add_rows(rows);
    let widths = table.column_max_content_widths().into_iter().skip(1).map(|width| width.max(COLUMN_MIN));
    let mut columns = table.column_iter_mut();
    if let Some(names) = columns.next() {
        names.set_padding((0, 0));
    }
    for (column, width) in columns.zip(widths) {
        column
            .set_padding((GAP, 0))
            .set_constraint(ColumnConstraint::Absolute(Width::Fixed(width.saturating_add(GAP))))
            .set_cell_alignment(CellAlignment::Right);
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Formats a fraction as a percentage, with three decimals below 0.1 %, two below 10 %, and one otherwise.
pub fn percent(fraction: Option<f64>) -> String {
    fraction.map_or_else(|| "-".to_owned(), |fraction| format!("{} %", percent_digits(fraction)))
}

/// Formats a fraction as a percentage without the percent sign, with three decimals below 0.1 %, two below 10
/// %, and one otherwise. No fraction is rounded to 0 or to 100 %.
pub fn percent_digits(fraction: f64) -> String {
    let percent = fraction * 100.0;
    match percent {
        0.0 => "0".to_owned(),
        0.0..0.001 => "<0.001".to_owned(),
        99.999..100.0 => ">99.999".to_owned(),
        ..0.1 | 99.95..100.0 => format!("{percent:.3}"),
        ..10.0 => format!("{percent:.2}"),
        _ => format!("{percent:.1}"),
    }
}

/// Formats a fraction as a percentage with two decimals, so that the decimal points of a column line up.
pub fn fixed_percent(fraction: Option<f64>) -> String {
    fraction.map_or_else(|| "-".to_owned(), |fraction| format!("{:.2} %", fraction * 100.0))
}

/// Formats the confidence interval of a rate in percent.
pub fn interval(rate: &Rate) -> String {
    if rate.n == 0 {
        return "-".to_owned();
    }
    format!("{} - {} %", percent_digits(rate.low), percent_digits(rate.high))
}

/// Formats the number of hits, or its range if some trials are uncertain.
pub fn count_range(proportion: Proportion) -> String {
    let [lowest, highest] = proportion.extremes().map(|extreme| extreme.count);
    if lowest == highest { lowest.to_string() } else { format!("{lowest} to {highest}") }
}

/// Formats the percentage, or its range if some trials are uncertain.
impl fmt::Display for Proportion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [lowest, highest] = self.extremes().map(|extreme| extreme.rate);
        if let Some(rate) = lowest
            && percent(lowest) != percent(highest)
        {
            write!(f, "{} to ", percent_digits(rate))?;
        }
        f.write_str(&percent(highest))
    }
}

/// Formats the rate and its confidence interval.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.proportion(), interval(self))
    }
}

/// Formats the difference and its interval in percentage points. The bounds are rounded outwards.
impl fmt::Display for PairedDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let low = libm::floor(self.low * 1e4) / 100.0;
        let high = libm::ceil(self.high * 1e4) / 100.0;
        write!(f, "{:+.2} ({low:+.2} to {high:+.2})", self.difference * 100.0)
    }
}

/// Formats a duration in milliseconds with about three significant digits. From one second on, the unit is
/// seconds.
pub fn milliseconds(value: Option<f64>) -> String {
    let Some(value) = value else { return "-".to_owned() };
    match value {
        0.0 => "0 ms".to_owned(),
        ..0.005 => "<0.01 ms".to_owned(),
        ..10.0 => format!("{value:.2} ms"),
        ..100.0 => format!("{value:.1} ms"),
        ..1000.0 => format!("{value:.0} ms"),
        ..10_000.0 => format!("{:.2} s", value / 1000.0),
        _ => format!("{:.1} s", value / 1000.0),
    }
}

/// Formats a count with a noun whose plural ends in "s": `1 key`, `2 keys`.
pub fn counted(count: impl fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Formats a number with `digits` decimals.
pub fn decimal(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// Formats the time at which a curve reaches its target probability with the index `target`. If the reads do
/// not determine that time, formats a bound or the reason.
pub fn threshold_time(curve: &VisibilityCurve, target: usize) -> String {
    let Some(reached) = curve.reached.get(target).filter(|_| !curve.bins.is_empty()) else {
        return "-".to_owned();
    };
    if curve.bins.iter().all(|bin| bin.fresh.count == bin.fresh.n) {
        return "no stale read".to_owned();
    }
    reached.to_string()
}

/// Formats the confidence interval of [`threshold_time`], or a dash if that time is only a bound.
pub fn threshold_interval(curve: &VisibilityCurve, target: usize) -> String {
    curve.reached.get(target).map_or_else(|| "-".to_owned(), VisibilityThreshold::interval)
}

/// Formats the time, or else the one bound that the reads determine.
impl fmt::Display for VisibilityThreshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.low_ms, self.high_ms) {
            (Some(_), Some(_)) => f.write_str(&milliseconds(self.t_ms)),
            (None, Some(_)) => write!(f, "<= {}", milliseconds(self.high_ms.map(|high| high.max(0.01)))),
            (Some(0.005..), None) => write!(f, "> {}", milliseconds(self.low_ms)),
            (_, None) => f.write_str("too few reads"),
        }
    }
}

impl VisibilityThreshold {
    /// Formats the confidence interval, or a dash if it lacks a bound.
    #[must_use]
    pub fn interval(&self) -> String {
        if self.t_ms.is_none() {
            return "-".to_owned();
        }
        format!("{} - {}", milliseconds(self.low_ms), milliseconds(self.high_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_cell_widens_only_its_column_and_rows_may_be_short() {
        let line =
            |name: &str, cells: &[&str]| (name.to_owned(), cells.iter().map(ToString::to_string).collect());
        let text =
            aligned(&[line("", &["one", "fifteen letters"]), line("stale", &["1 %"]), line("end", &[])]);
        assert_eq!(text, "                  one  fifteen letters\nstale             1 %\nend\n");
    }
}
