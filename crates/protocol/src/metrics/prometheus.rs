//! The encoding of metrics in the Prometheus text exposition format.

use std::fmt::{self, Debug, Display};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Metric, MetricKind, MetricSample};

/// The type of a sample's value: `u64` for a node's metrics, and `f64` for the results of an experiment.
pub trait SampleValue:
    EncodeCounterValue + EncodeGaugeValue + Copy + Debug + Display + Send + Sync + 'static
{
    /// Returns the nearest floating-point number.
    fn to_f64(self) -> f64;
}

impl SampleValue for u64 {
    fn to_f64(self) -> f64 {
        self as f64
    }
}

impl SampleValue for f64 {
    fn to_f64(self) -> f64 {
        self
    }
}

/// Formats metrics, in the given order, in the Prometheus text exposition format, version 0.0.4.
pub fn prometheus_text<V: SampleValue>(metrics: &[Metric<V>]) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(MetricsSnapshot(metrics.to_vec())));
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

/// Metrics that were collected earlier, possibly by another process.
#[derive(Debug)]
struct MetricsSnapshot<V>(Vec<Metric<V>>);

impl<V: SampleValue> Collector for MetricsSnapshot<V> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|metric| encode_metric(&mut encoder, metric))
    }
}

fn encode_metric<V: SampleValue>(encoder: &mut DescriptorEncoder<'_>, metric: &Metric<V>) -> fmt::Result {
    let name = metric.display_name();
    match metric.kind {
        MetricKind::Counter => {
            // The encoder appends `_total` to the name of a counter.
            let name = name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, &metric.help, None, MetricType::Counter)?;
            for MetricSample { labels, value } in &metric.samples {
                let mut series = family.encode_family(labels)?;
                if metric.is_in_milliseconds() {
                    series.encode_counter::<NoLabelSet, _, f64>(&(value.to_f64() / 1e3), None)?;
                } else {
                    series.encode_counter::<NoLabelSet, _, f64>(value, None)?;
                }
            }
        }
        MetricKind::Gauge => {
            let mut family = encoder.encode_descriptor(&name, &metric.help, None, MetricType::Gauge)?;
            for MetricSample { labels, value } in &metric.samples {
                let mut series = family.encode_family(labels)?;
                if metric.is_in_milliseconds() {
                    series.encode_gauge(&(value.to_f64() / 1e3))?;
                } else {
                    series.encode_gauge(value)?;
                }
            }
        }
        MetricKind::Histogram => {
            let mut family = encoder.encode_descriptor(&name, &metric.help, None, MetricType::Histogram)?;
            for series in metric.samples.split_inclusive(|sample| sample.bucket_bound().is_none()) {
                encode_histogram(&mut family, series)?;
            }
        }
    }
    Ok(())
}

/// Encodes one series of a histogram: its cumulative buckets, followed by its sum in microseconds.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "buckets hold counts")]
fn encode_histogram<V: SampleValue>(
    family: &mut MetricEncoder<'_>,
    series: &[MetricSample<V>],
) -> fmt::Result {
    let Some((sum, cumulative_buckets)) = series.split_last() else { return Ok(()) };
    // The encoder takes the count of each bucket alone, and accumulates the counts itself.
    let mut buckets = Vec::new();
    let mut total = 0;
    for bucket in cumulative_buckets {
        let count = (bucket.value.to_f64() as u64).saturating_sub(total);
        buckets.extend(bucket.bucket_bound().map(|bound| (bound, count)));
        total += count;
    }
    let sum_seconds = sum.value.to_f64() / 1e6;
    family.encode_family(&sum.labels)?.encode_histogram::<NoLabelSet>(sum_seconds, total, &buckets, None)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::metrics::{Histogram, sample};

    #[test]
    fn output_matches_prometheus_text_format() {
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
            text.ends_with("\"600\"} 2\nh_bucket{le=\"+Inf\"} 3\nh_sum 700.000201\nh_count 3\n"),
            "{text}"
        );
    }

    #[test]
    fn each_series_of_a_histogram_keeps_its_labels() {
        let gets = Histogram::default();
        gets.observe(Duration::from_millis(1500));
        let puts = Histogram::default();
        let samples = [gets.samples(&[("request", "get")]), puts.samples(&[("request", "put")])].concat();
        let kind = MetricKind::Histogram;
        let text = prometheus_text(&[Metric { name: "h".into(), help: String::new(), kind, samples }]);
        for expected in [
            r#"h_bucket{request="get",le="1"} 0"#,
            r#"h_bucket{request="get",le="2.5"} 1"#,
            r#"h_sum{request="get"} 1.5"#,
            r#"h_count{request="get"} 1"#,
            r#"h_bucket{request="put",le="+Inf"} 0"#,
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected} is not in\n{text}");
        }
    }

    #[test]
    fn milliseconds_are_exposed_as_seconds() {
        let text = prometheus_text(&[Metric {
            name: "offset_milliseconds".into(),
            help: String::new(),
            kind: MetricKind::Gauge,
            samples: vec![sample(&[], 1500)],
        }]);
        assert!(text.ends_with("\noffset_seconds 1.5\n"), "{text}");
    }
}
