//! Export of a summary in the Prometheus text format, for a push gateway or a textfile collector, so that
//! runs can be monitored like services.

use chinwag_client::metrics::{Metric, MetricKind, MetricSample, prometheus_text};

use super::{Measurement, Qualifier, Unit, measurements_by_treatment};
use crate::summary::RunSummary;

/// Formats the summaries in the Prometheus text exposition format. Times are in seconds. The bounds of the 95 %
/// confidence interval are in metrics named `…_low_…` and `…_high_…`, and the sample size is in `…_n`. Values
/// that were not measured are omitted.
#[must_use]
pub fn prometheus(summaries: &[RunSummary]) -> String {
    let mut metrics = Vec::from_iter(summaries.first().map(info_metric));
    for (treatment, measurement) in
        measurements_by_treatment(summaries).filter(|(_, measurement)| measurement.value.is_some())
    {
        let (scale, unit) = match measurement.unit {
            Unit::Ratio => (1.0, "_ratio"),
            Unit::Milliseconds => (0.001, "_seconds"),
            Unit::Count => (1.0, ""),
        };
        // Metrics of the whole run get a separate name, so that they are not summed with the per-level
        // metrics.
        let name = if measurement.level.is_empty() {
            format!("run_{}", measurement.name)
        } else {
            measurement.name.to_owned()
        };
        let low = measurement.interval.map(|interval| interval.0);
        let high = measurement.interval.and_then(|interval| interval.1);
        let values = [
            (unit.to_owned(), measurement.help.to_owned(), measurement.value.map(|value| value * scale)),
            (
                format!("_low{unit}"),
                format!("Lower bound of the 95 % confidence interval of {name}."),
                low.map(|bound| bound * scale),
            ),
            (
                format!("_high{unit}"),
                format!("Upper bound of the 95 % confidence interval of {name}."),
                high.map(|bound| bound * scale),
            ),
            ("_n".to_owned(), format!("Sample size of {name}."), measurement.n.map(|n| n as f64)),
        ];
        for (suffix, help, value) in values {
            let Some(value) = value else { continue };
            add_sample(
                &mut metrics,
                format!("chinwag_experiment_{name}{suffix}"),
                help,
                MetricSample { labels: labels(treatment, &measurement), value },
            );
        }
    }
    prometheus_text(&metrics)
}

/// Returns the info metric, whose labels identify the run.
fn info_metric(summary: &RunSummary) -> Metric<f64> {
    let seed = summary.seed.map(|seed| seed.to_string());
    let labels =
        [("scenario", summary.scenario.clone()), ("seed", seed), ("program", Some(summary.program.clone()))];
    let labels = labels.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Metric {
        name: "chinwag_experiment_info".to_owned(),
        help: "Information about the experiment, as labels.".to_owned(),
        kind: MetricKind::Gauge,
        samples: vec![MetricSample { labels: labels.collect(), value: 1.0 }],
    }
}

fn labels(treatment: &str, measurement: &Measurement) -> Vec<(String, String)> {
    let treatment = (!treatment.is_empty()).then(|| ("treatment", treatment.to_owned()));
    let level = Some(("level", measurement.level.clone())).filter(|(_, level)| !level.is_empty());
    let qualifier = measurement.qualifier.map(|qualifier| match qualifier {
        Qualifier::Probability(probability) => ("probability", probability.to_string()),
        // Prometheus reserves the label `quantile` for summaries.
        Qualifier::Quantile(quantile) => ("percentile", (quantile * 100.0).to_string()),
    });
    level
        .into_iter()
        .chain(qualifier)
        .chain(treatment)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Adds a sample to its metric, creating the metric if needed. The format requires all samples of a metric to
/// be adjacent.
fn add_sample(metrics: &mut Vec<Metric<f64>>, name: String, help: String, sample: MetricSample<f64>) {
    match metrics.iter_mut().find(|metric| metric.name == name) {
        Some(metric) => metric.samples.push(sample),
        None => metrics.push(Metric { name, help, kind: MetricKind::Gauge, samples: vec![sample] }),
    }
}
