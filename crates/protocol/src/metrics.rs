//! Generic metric types: their wire form, a duration histogram, and the Prometheus text format. The node
//! defines the individual metrics.

use std::fmt::{Display, Write as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A metric with one sample, or several that differ in their labels. Nodes report integer values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric<V = u64> {
    /// The name, of the form `chinwag_<subsystem>_<name>_<unit>`. Counters end in `_total`.
    pub name: String,
    /// A one-sentence description.
    pub help: String,
    /// The metric's type.
    pub kind: MetricKind,
    /// The samples, in an order that is stable across responses.
    pub samples: Vec<MetricSample<V>>,
}

impl<V: Display> Metric<V> {
    /// Returns the name that users see. Durations are sent as integers in small units, but displayed in
    /// seconds.
    pub fn display_name(&self) -> String {
        self.name.replace("_milliseconds", "_seconds")
    }

    /// Formats a sample's value in the unit of the [display name](Self::display_name).
    pub fn display_value(&self, MetricSample { labels, value }: &MetricSample<V>) -> String {
        match self.kind {
            MetricKind::Histogram if labels.iter().all(|(name, _)| name != "le") => format!("{value}e-6"),
            _ if self.name.contains("_milliseconds") => format!("{value}e-3"),
            _ => value.to_string(),
        }
    }
}

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricKind {
    /// A value that starts at zero when the node starts, and only increases.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A histogram of durations. A sample with the label `le` counts the durations of at most that many
    /// seconds. A sample without it is their sum in microseconds.
    Histogram,
}

impl MetricKind {
    /// Returns the Prometheus name of the type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The upper bounds of a histogram's buckets, in microseconds.
const BUCKET_BOUNDS_US: [u64; 18] = [
    100,
    250,
    500,
    1000,
    2500,
    5000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    60_000_000,
    600_000_000,
];

/// A lock-free histogram of durations with fixed buckets.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        let micros = duration.as_micros().try_into().unwrap_or(u64::MAX);
        self.counts[BUCKET_BOUNDS_US.partition_point(|&bound| bound < micros)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(micros, Relaxed);
    }

    /// Returns the samples for a [histogram metric](MetricKind::Histogram): the cumulative count of each
    /// bucket, and then the sum.
    pub fn samples(&self, labels: &[(&str, &str)]) -> Vec<MetricSample> {
        let bounds = BUCKET_BOUNDS_US
            .iter()
            .map(|&bound_us| (bound_us as f64 / 1e6).to_string())
            .chain(["+Inf".to_owned()]);
        let buckets = bounds.zip(&self.counts).scan(0, |cumulative, (bound, count)| {
            *cumulative += count.load(Relaxed);
            Some(sample(&[labels, &[("le", &bound)]].concat(), *cumulative))
        });
        buckets.chain([sample(labels, self.sum_us.load(Relaxed))]).collect()
    }
}

/// Creates a sample with the given labels and value.
pub fn sample(labels: &[(&str, &str)], value: u64) -> MetricSample {
    MetricSample {
        labels: labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        value,
    }
}

/// One value of a metric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricSample<V = u64> {
    /// The label names and values that distinguish this sample from the metric's others.
    pub labels: Vec<(String, String)>,
    /// The value.
    pub value: V,
}

/// Formats metrics in the Prometheus text exposition format, version 0.0.4.
pub fn prometheus_text<V: Display>(metrics: &[Metric<V>]) -> String {
    let mut text = String::new();
    for metric @ Metric { help, kind, samples, .. } in metrics {
        let help = help.replace('\\', r"\\").replace('\n', r"\n");
        let name = metric.display_name();
        // Writing to a string cannot fail.
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} {}", kind.name()).ok();
        for sample @ MetricSample { labels, .. } in samples {
            let value = metric.display_value(sample);
            let mut line =
                |suffix, labels| writeln!(text, "{name}{suffix}{} {value}", format_labels(labels)).ok();
            match (kind, labels.split_last()) {
                (MetricKind::Counter | MetricKind::Gauge, _) => line("", labels),
                (MetricKind::Histogram, Some(((last, bound), rest))) if last == "le" => {
                    line("_bucket", labels).filter(|()| bound == "+Inf").and_then(|()| line("_count", rest))
                }
                (MetricKind::Histogram, _) => line("_sum", labels),
            };
        }
    }
    text
}

fn format_labels(labels: &[(String, String)]) -> String {
    let labels: Vec<String> =
        labels.iter().map(|(label, value)| format!("{label}=\"{}\"", escape_label(value))).collect();
    if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) }
}

fn escape_label(label: &str) -> String {
    label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_matches_prometheus_text_format() {
        let sample = |labels: &[(&str, &str)], value| MetricSample {
            labels: labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
            value,
        };
        let metrics = [
            Metric {
                name: "chinwag_storage_keys".to_owned(),
                help: "Keys.".to_owned(),
                kind: MetricKind::Gauge,
                samples: vec![sample(&[], 7)],
            },
            Metric {
                name: "chinwag_x_total".to_owned(),
                help: "Two\nlines \\ one.".to_owned(),
                kind: MetricKind::Counter,
                samples: vec![sample(&[("a", "1"), ("b", "say \"hi\"\\\n")], 2), sample(&[("a", "2")], 3)],
            },
        ];
        assert_eq!(
            prometheus_text(&metrics),
            r#"# HELP chinwag_storage_keys Keys.
# TYPE chinwag_storage_keys gauge
chinwag_storage_keys 7
# HELP chinwag_x_total Two\nlines \\ one.
# TYPE chinwag_x_total counter
chinwag_x_total{a="1",b="say \"hi\"\\\n"} 2
chinwag_x_total{a="2"} 3
"#
        );
    }

    #[test]
    fn histogram_buckets_are_cumulative_and_sum_is_in_seconds() {
        let histogram = Histogram::default();
        [100, 101, 700_000_000].into_iter().for_each(|it| histogram.observe(Duration::from_micros(it)));
        let text = prometheus_text(&[Metric {
            name: "h".into(),
            help: String::new(),
            kind: MetricKind::Histogram,
            samples: histogram.samples(&[]),
        }]);
        assert!(
            text.contains("histogram\nh_bucket{le=\"0.0001\"} 1\nh_bucket{le=\"0.00025\"} 2\n"),
            "{text}"
        );
        assert!(
            text.ends_with("\"600\"} 2\nh_bucket{le=\"+Inf\"} 3\nh_count 3\nh_sum 700000201e-6\n"),
            "{text}"
        );
    }
}
