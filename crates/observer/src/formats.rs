//! Machine-readable exports of summaries: JSON, CSV, the Prometheus text format, and HdrHistogram's percentile
//! distribution. All formats export the summary's numbers and compute no statistics of their own.

use std::fmt::Write as _;

use chinwag_history::metrics::LatencyDistribution;
use chinwag_text::spreadsheet::cell;

use crate::measures::{Figure, ResultRow, ResultTable};
use crate::summary::RunSummary;

mod json;
mod prometheus;

pub use json::{from_json, json};
pub use prometheus::prometheus;

/// The columns of the long table that follow those of the configuration.
const COLUMNS: [&str; 10] =
    ["seed", "phase", "measure", "value", "low", "high", "count", "uncertain", "n", "is_lower_bound"];

/// Formats the results of an experiment's treatments as CSV, with one row for each seed, phase and measure.
#[must_use]
pub fn csv(summaries: &[RunSummary]) -> String {
    long_table(&[], summaries.iter().map(|summary| (vec![summary.treatment.clone()], &summary.results)))
}

/// Formats results as CSV, with one row for each configuration, seed, phase and measure. Each configuration has a name, which is
/// followed by its values of the `settings`. The seed or the phase is `all` in a row that pools them.
pub(crate) fn long_table<'a>(
    settings: &[String],
    configurations: impl Iterator<Item = (Vec<String>, &'a ResultTable)>,
) -> String {
    const INFALLIBLE: &str = "rows of equal length can be written to memory as UTF-8";
    const ALL: &str = "all";
    let mut table = csv::WriterBuilder::new().has_headers(false).from_writer(Vec::new());
    let header = ["configuration"].into_iter().chain(settings.iter().map(String::as_str)).chain(COLUMNS);
    table.write_record(header.map(|name| cell(name).into_owned())).expect(INFALLIBLE);
    for (configuration, results) in configurations {
        let configuration = Vec::from_iter(configuration.iter().map(|text| cell(text)));
        for ResultRow { seed, phase, measure, figure } in results.rows() {
            let seed = seed.map_or_else(|| Some(ALL.to_owned()), |it| it.seed.map(|seed| seed.to_string()));
            let phase = phase.map_or_else(|| ALL.to_owned(), |phase| cell(&phase.label()).into_owned());
            let Figure { value, count, uncertain, n, low, high, is_lower_bound } = figure;
            let row =
                (&configuration, seed, phase, measure, value, low, high, count, uncertain, n, is_lower_bound);
            table.serialize(row).expect(INFALLIBLE);
        }
    }
    String::from_utf8(table.into_inner().expect(INFALLIBLE)).expect(INFALLIBLE)
}

/// Formats the latencies as an HdrHistogram percentile distribution, in milliseconds: the `.hgrm` format that
/// the HdrHistogram plotter reads. Parsers use the four-column rows, which run from the shortest latency to
/// the longest.
#[must_use]
pub fn hgrm(latency: &LatencyDistribution) -> String {
    let mut text =
        format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
    let mut row = |ms: f64, quantile: f64, count: u64| {
        let one_in = 1.0 / (1.0 - quantile);
        writeln!(text, "{ms:>12.3} {quantile:>14.12} {count:>10} {one_in:>14.2}").ok();
    };
    for point in &latency.spectrum {
        row(point.ms, point.quantile, point.count);
    }
    let [longest, mean, deviation] =
        [latency.max_ms, latency.mean_ms, latency.deviation_ms].map(|value| value.unwrap_or(0.0));
    if latency.n > 0 {
        // Plot the maximum at a quantile above (n - 1) / n, but below 1.
        row(longest, 1.0 - 0.5 / latency.n as f64, latency.n);
        writeln!(text, "{longest:>12.3} {:>14.12} {:>10}", 1.0, latency.n).ok();
    }
    writeln!(text, "#[Mean    = {mean:>12.3}, StdDeviation   = {deviation:>12.3}]").ok();
    writeln!(text, "#[Max     = {longest:>12.3}, Total count    = {:>12}]", latency.n).ok();
    text
}

#[cfg(test)]
mod tests;
