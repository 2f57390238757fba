//! Export of a summary in the Prometheus text format, for a push gateway or a textfile collector, so that
//! runs can be monitored like services.

use chinwag_client::metrics::{Metric, MetricKind, MetricSample, prometheus_text};

use crate::measures::{ResultRow, Unit};
use crate::summary::RunSummary;

/// Formats the figures of all seeds in the Prometheus text exposition format, with the labels `treatment` and `phase`. Times
/// are in seconds. The bounds of the 95 % confidence interval are in metrics named `…_low_…` and `…_high_…`, and the sample size
/// is in `…_n`. Values that were not measured are omitted.
#[must_use]
pub fn prometheus(summaries: &[RunSummary]) -> String {
    let mut metrics = Vec::from_iter(summaries.first().map(info_metric));
    for summary in summaries {
        let treatment = ("treatment".to_owned(), summary.treatment.clone());
        let violations =
            MetricSample { labels: vec![treatment.clone()], value: summary.violations.len() as f64 };
        add_sample(&mut metrics, "violations", "The violations of invariants.".to_owned(), violations);
        let rows = summary.results.rows().take_while(|row| row.seed.is_none());
        for ResultRow { phase, measure, figure, .. } in rows.filter(|row| row.figure.value.is_some()) {
            let (scale, unit) = match measure.unit() {
                Unit::Ratio => (1.0, "_ratio"),
                Unit::Milliseconds => (0.001, "_seconds"),
                Unit::PerRequest => (1.0, ""),
            };
            let name = <&str>::from(measure).trim_end_matches("_ms");
            let bound = |side| format!("The {side} bound of the 95 % confidence interval of {name}.");
            let uncertain = (figure.uncertain > 0).then_some(figure.uncertain as f64);
            let values = [
                (unit.to_owned(), measure.description().to_owned(), figure.value.map(|value| value * scale)),
                (format!("_low{unit}"), bound("lower"), figure.low.map(|value| value * scale)),
                (format!("_high{unit}"), bound("upper"), figure.high.map(|value| value * scale)),
                (
                    "_uncertain".to_owned(),
                    format!("The further requests that may count for {name}."),
                    uncertain,
                ),
                ("_n".to_owned(), format!("The sample size of {name}."), Some(figure.n as f64)),
            ];
            let phase = ("phase".to_owned(), phase.map_or_else(|| "all".to_owned(), |phase| phase.label()));
            for (suffix, help, value) in values {
                let Some(value) = value else { continue };
                let sample = MetricSample { labels: vec![treatment.clone(), phase.clone()], value };
                add_sample(&mut metrics, &format!("{name}{suffix}"), help, sample);
            }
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

/// Adds a sample to its metric, creating the metric if needed. The format requires all samples of a metric to
/// be adjacent.
fn add_sample(metrics: &mut Vec<Metric<f64>>, name: &str, help: String, sample: MetricSample<f64>) {
    let name = format!("chinwag_experiment_{name}");
    match metrics.iter_mut().find(|metric| metric.name == name) {
        Some(metric) => metric.samples.push(sample),
        None => metrics.push(Metric { name, help, kind: MetricKind::Gauge, samples: vec![sample] }),
    }
}
