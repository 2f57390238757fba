//! Generic metric types: their wire form, a duration histogram, and the Prometheus text format. The node
//! defines the individual metrics.

mod prometheus;

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use prometheus::{SampleValue, prometheus_text};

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
        display_name(&self.name)
    }

    /// Formats a sample's value in the unit of the [display name](Self::display_name).
    pub fn display_value(&self, sample: &MetricSample<V>) -> String {
        let value = &sample.value;
        match self.kind {
            MetricKind::Histogram if sample.bucket_bound().is_none() => format!("{value}e-6"),
            _ if self.is_in_milliseconds() => format!("{value}e-3"),
            _ => value.to_string(),
        }
    }

    fn is_in_milliseconds(&self) -> bool {
        self.name.contains("_milliseconds")
    }
}

/// The definition of a metric, without values. Both the exported metrics and their reference documentation
/// are derived from these definitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricDescription {
    /// The name on the wire. Users see the [display name](Self::display_name).
    pub name: &'static str,
    /// The metric's type.
    pub kind: MetricKind,
    /// The label names of each sample, without the `le` of a histogram.
    pub labels: &'static [&'static str],
    /// What the metric measures.
    pub help: &'static str,
}

impl MetricDescription {
    /// Returns the name that users see, in which the unit of a duration is always seconds.
    pub fn display_name(&self) -> String {
        display_name(self.name)
    }

    /// Returns the metric with one sample that has no labels.
    pub fn with_value(&self, value: u64) -> Metric {
        self.with_samples(vec![sample(&[], value)])
    }

    /// Returns the metric with `samples`, which must have the declared labels.
    pub fn with_samples(&self, samples: Vec<MetricSample>) -> Metric {
        let has_declared_labels = |sample: &MetricSample| {
            sample.labels.iter().map(|(name, _)| name).filter(|name| *name != "le").eq(self.labels)
        };
        debug_assert!(samples.iter().all(has_declared_labels), "{} has the wrong labels", self.name);
        Metric { name: self.name.to_owned(), help: self.help.to_owned(), kind: self.kind, samples }
    }
}

/// Defines a [`MetricDescription`] constant for each entry, and the list `METRICS` of all entries. An entry
/// has the form `CONSTANT = Kind("name", ["label"]), "help";`.
#[macro_export]
macro_rules! describe_metrics {
    ($($constant:ident = $kind:ident($name:literal, $labels:expr), $help:literal;)*) => {
        $(pub(crate) const $constant: $crate::metrics::MetricDescription = $crate::metrics::MetricDescription {
            name: $name,
            kind: $crate::metrics::MetricKind::$kind,
            labels: &$labels,
            help: $help,
        };)*

        /// The definitions of all metrics that this crate exports.
        pub const METRICS: &[$crate::metrics::MetricDescription] = &[$($constant),*];
    };
}

fn display_name(wire_name: &str) -> String {
    wire_name.replace("_milliseconds", "_seconds")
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

impl<V> MetricSample<V> {
    /// Returns the upper bound in seconds, if the sample is a bucket of a histogram.
    fn bucket_bound(&self) -> Option<f64> {
        let (_, bound) = self.labels.iter().find(|(name, _)| name == "le")?;
        bound.parse().ok()
    }
}
