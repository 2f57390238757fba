//! Numbers as people read them, in tables that line up in a terminal: with the digits they need and a dash for what is not
//! known.

use std::fmt;

use crate::metrics::{Rate, VisibilityCurve};

/// The narrowest column but the first.
const COLUMN_MIN: usize = 14;

/// A first column to the left and all others to the right.
pub fn aligned(lines: &[(String, Vec<String>)]) -> String {
    let width = |text: &String| text.chars().count();
    let first = lines.iter().map(|(name, _)| width(name)).max().unwrap_or(0);
    let columns = lines.iter().flat_map(|(_, cells)| cells).map(width).max().unwrap_or(0).max(COLUMN_MIN);
    let mut text = String::new();
    for (name, cells) in lines {
        let row = cells.iter().fold(format!("{name:first$}"), |row, cell| format!("{row}  {cell:>columns$}"));
        text.push_str(row.trim_end());
        text.push('\n');
    }
    text
}

/// A share in percent with the digits it needs: three, or two significant ones below a tenth of a percent.
pub fn percent(fraction: Option<f64>) -> String {
    fraction.map_or_else(|| "-".to_owned(), |fraction| format!("{} %", percent_digits(fraction)))
}

/// The same without its sign.
pub fn percent_digits(fraction: f64) -> String {
    let percent = fraction * 100.0;
    match percent {
        0.0 => "0".to_owned(),
        ..0.1 => format!("{percent:.3}"),
        ..10.0 => format!("{percent:.2}"),
        _ => format!("{percent:.1}"),
    }
}

/// The two ends in percent.
pub fn interval(rate: &Rate) -> String {
    if rate.n == 0 {
        return "-".to_owned();
    }
    format!("{} - {} %", percent_digits(rate.low), percent_digits(rate.high))
}

/// The share and its interval.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", percent(self.rate), interval(self))
    }
}

/// Milliseconds with three significant digits, as seconds from one second on.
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

/// With so many digits after the point.
pub fn decimal(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// The time of one of the reported chances.
pub fn threshold_time(curve: &VisibilityCurve, target: usize) -> String {
    match curve.reached.get(target) {
        Some(reached) if reached.t_ms.is_some() => milliseconds(reached.t_ms),
        _ => "never".to_owned(),
    }
}
