//! Machine-readable exports of summaries: JSON, CSV, the Prometheus text format, and HdrHistogram's percentile
//! distribution. All formats export the summary's numbers and compute no statistics of their own.

use std::fmt::Write as _;

use chinwag_history::metrics::{LatencyDistribution, LevelMetrics, ReadAges};
use chinwag_history::statistics::{Proportion, Rate};

use crate::summary::RunSummary;

mod json;
mod prometheus;

pub use json::{from_json, json};
pub use prometheus::prometheus;

/// The unit of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    /// A fraction, from 0 to 1.
    Ratio,
    /// Milliseconds.
    Milliseconds,
    /// A count, or a mean of counts.
    Count,
}

/// Distinguishes measurements that have the same name.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Qualifier {
    /// The probability that a read is fresh.
    Probability(f64),
    /// A quantile of latencies or ages, from 0 to 1.
    Quantile(f64),
}

/// One value with its 95 % confidence interval and its sample size.
#[derive(Debug, Clone, PartialEq)]
struct Measurement {
    /// The consistency level; empty for measurements of the whole run.
    level: String,
    name: &'static str,
    help: &'static str,
    qualifier: Option<Qualifier>,
    unit: Unit,
    /// `None` if there was nothing to measure.
    value: Option<f64>,
    interval: Option<(f64, Option<f64>)>,
    n: Option<u64>,
}

/// Formats the summaries as CSV: a header, then one row per treatment, consistency level and metric.
/// `level` is empty for
/// metrics of the whole run, times are in milliseconds, and values that were not measured are empty. No field
/// needs quoting.
#[must_use]
pub fn csv(summaries: &[RunSummary]) -> String {
    let mut text = "level,metric,unit,value,low,high,n,treatment\n".to_owned();
    let field = |value: Option<f64>| value.map_or_else(String::new, |value| value.to_string());
    for (treatment, measurement) in measurements_by_treatment(summaries) {
        let qualifier = measurement.qualifier.map_or_else(
            String::new,
            |(Qualifier::Probability(qualifier) | Qualifier::Quantile(qualifier))| format!("_{qualifier}"),
        );
        let unit = match measurement.unit {
            Unit::Ratio => "ratio",
            Unit::Milliseconds => "ms",
            Unit::Count => "count",
        };
        let low = measurement.interval.map(|interval| interval.0);
        let high = measurement.interval.and_then(|interval| interval.1);
        let [value, low, high] = [measurement.value, low, high].map(field);
        let n = measurement.n.map_or_else(String::new, |n| n.to_string());
        // Writing to a string cannot fail.
        writeln!(
            text,
            "{},{}{qualifier},{unit},{value},{low},{high},{n},{treatment}",
            measurement.level, measurement.name
        )
        .ok();
    }
    text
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

/// Returns the numeric results of all summaries, each with the name of its treatment.
fn measurements_by_treatment(summaries: &[RunSummary]) -> impl Iterator<Item = (&str, Measurement)> {
    summaries.iter().flat_map(|summary| {
        measurements(summary).into_iter().map(|measurement| (summary.treatment.as_str(), measurement))
    })
}

/// Returns all numeric results: first for the whole run, then for each consistency level.
fn measurements(summary: &RunSummary) -> Vec<Measurement> {
    let count = |name, help, value: u64| Measurement {
        value: Some(value as f64),
        ..Measurement::new(name, help, Unit::Count)
    };
    let converged_help = "Time from the end of writes until all replicas agreed.";
    let mut all = vec![
        count("operations", "Operations sent.", summary.operations),
        count("unsent", "Operations that were scheduled but not sent.", summary.unsent),
        count("violations", "Invariant violations.", summary.violations.len() as u64),
        Measurement {
            value: summary.converged_after_ms,
            ..Measurement::new("converged_after", converged_help, Unit::Milliseconds)
        },
        stale("stale", STALE_HELP, &summary.stale),
        uncertain(&summary.stale),
    ];
    if let Some(seeds) = &summary.repetitions {
        let rate = |name, help, rate| Measurement::new(name, help, Unit::Ratio).with_rate(rate);
        all.push(rate(
            "stale_over_seeds",
            "Stale reads among the successful reads of all seeds.",
            &seeds.stale,
        ));
        all.push(rate(
            "failed_over_seeds",
            "Failed requests among the requests of all seeds.",
            &seeds.failed,
        ));
    }
    for level in &summary.levels {
        let name = level.level.to_string();
        all.extend(
            level_measurements(level)
                .into_iter()
                .map(|measurement| Measurement { level: name.clone(), ..measurement }),
        );
    }
    all
}

const STALE_HELP: &str = "Fraction of reads that missed a previously acknowledged write.";

fn level_measurements(level: &LevelMetrics) -> Vec<Measurement> {
    let rejected = Proportion::new(level.rejected, level.operations);
    let unknown = Proportion::new(level.unknown, level.operations);
    let mut all = vec![
        Measurement {
            value: Some(level.operations as f64),
            ..Measurement::new("operations", "Operations sent.", Unit::Count)
        },
        Measurement::new("rejected", "Fraction of operations that were rejected.", Unit::Ratio)
            .with_proportion(rejected),
        Measurement::new("unknown", "Fraction of operations with an unknown outcome.", Unit::Ratio)
            .with_proportion(unknown),
        stale("stale", STALE_HELP, &level.stale),
        uncertain(&level.stale),
        mean("writes_missed", "Acknowledged writes missed per read.", level.k_staleness.mean, level.reads),
        mean(
            "values_returned",
            "Mean number of values per read of an existing key.",
            level.siblings.mean,
            level.siblings.reads_by_count.iter().skip(1).sum(),
        ),
    ];
    let ReadAges { p50_ms, p90_ms, p99_ms, p99_9_ms, .. } = level.age;
    all.extend([(0.5, p50_ms), (0.9, p90_ms), (0.99, p99_ms), (0.999, p99_9_ms)].map(|(quantile, value)| {
        Measurement {
            qualifier: Some(Qualifier::Quantile(quantile)),
            value,
            n: Some(level.reads),
            ..Measurement::new(
                "age",
                "Age of reads, by quantile. A fresh read has the age 0.",
                Unit::Milliseconds,
            )
        }
    }));
    let visibility = level.visibility.clone().unwrap_or_default();
    let help = "Time from a write's acknowledgment until the given fraction of reads is fresh.";
    all.extend(visibility.reached.iter().map(|reached| Measurement {
        qualifier: Some(Qualifier::Probability(reached.probability)),
        value: reached.t_ms,
        interval: reached.low_ms.or_else(|| reached.high_ms.map(|_| 0.0)).map(|low| (low, reached.high_ms)),
        n: Some(visibility.bins.iter().map(|bin| bin.fresh.n).sum()),
        ..Measurement::new("fresh_after", help, Unit::Milliseconds)
    }));
    all.extend(latencies("latency_reads", "Response time of reads, by quantile.", &level.latency.reads));
    all.extend(latencies("latency_writes", "Response time of writes, by quantile.", &level.latency.writes));
    let service = &level.service_time;
    all.extend(latencies("service_time_reads", "Service time of reads, by quantile.", &service.reads));
    all.extend(latencies("service_time_writes", "Service time of writes, by quantile.", &service.writes));
    all
}

fn stale(name: &'static str, help: &'static str, rate: &Rate) -> Measurement {
    Measurement::new(name, help, Unit::Ratio).with_rate(rate)
}

fn uncertain(stale: &Rate) -> Measurement {
    let help = "Fraction of reads that may also have been stale, which the history does not decide.";
    Measurement::new("stale_uncertain", help, Unit::Ratio)
        .with_proportion(Proportion::new(stale.uncertain, stale.n))
}

fn mean(name: &'static str, help: &'static str, mean: Option<f64>, n: u64) -> Measurement {
    Measurement { value: mean, n: Some(n), ..Measurement::new(name, help, Unit::Count) }
}

/// The latency quantiles to export.
const QUANTILES: [f64; 5] = [0.5, 0.9, 0.95, 0.99, 0.999];

fn latencies(
    name: &'static str,
    help: &'static str,
    latency: &LatencyDistribution,
) -> impl Iterator<Item = Measurement> {
    QUANTILES.into_iter().map(move |quantile| {
        let found = latency.at(quantile);
        Measurement {
            qualifier: Some(Qualifier::Quantile(quantile)),
            value: found.map(|it| it.ms),
            interval: found
                .map(|point| (point.low_ms, point.high_ms))
                .filter(|&(low, high)| high != Some(low)),
            n: Some(latency.n),
            ..Measurement::new(name, help, Unit::Milliseconds)
        }
    })
}

impl Measurement {
    fn new(name: &'static str, help: &'static str, unit: Unit) -> Self {
        Self { level: String::new(), name, help, qualifier: None, unit, value: None, interval: None, n: None }
    }

    fn with_proportion(self, proportion: Proportion) -> Self {
        Self { value: proportion.rate, n: Some(proportion.n), ..self }
    }

    fn with_rate(self, with_rate: &Rate) -> Self {
        let interval = with_rate.rate.map(|_| (with_rate.low, Some(with_rate.high)));
        Self { value: with_rate.rate, interval, n: Some(with_rate.n), ..self }
    }
}

#[cfg(test)]
mod tests;
