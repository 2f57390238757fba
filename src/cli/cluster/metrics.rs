//! `chinwag cluster metrics`: prints one node's metrics.

use std::collections::BTreeMap;

use chinwag_client::metrics::{Metric, MetricSample, prometheus_text};
use serde::Serialize;
use serde_json::{Number, json};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::request::read_failed;

/// Print one node's metrics
///
/// The output is in the Prometheus text format. Counters start at zero when the node starts.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Show the metrics of hinted handoff
  chinwag cluster metrics | grep hint")]
pub(crate) struct MetricsCommand {
    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl MetricsCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.first_node_client()?;
        let response = client.metrics().await;
        client.close().await;
        let metrics = response.map_err(read_failed)?;
        if self.output.json {
            let documents: Vec<_> = metrics.iter().map(MetricDocument::from).collect();
            output::print_json(&json!({ "metrics": documents }))?;
        } else {
            output::print_document(&prometheus_text(&metrics))?;
        }
        Ok(Exit::Success)
    }
}

#[derive(Serialize)]
struct MetricDocument {
    name: String,
    help: String,
    kind: &'static str,
    samples: Vec<SampleDocument>,
}

#[derive(Serialize)]
struct SampleDocument {
    labels: BTreeMap<String, String>,
    value: Option<Number>,
}

impl From<&Metric> for MetricDocument {
    fn from(metric: &Metric) -> Self {
        let sample = |sample: &MetricSample| SampleDocument {
            labels: sample.labels.iter().cloned().collect(),
            value: metric.display_value(sample).parse().ok(),
        };
        Self {
            name: metric.display_name(),
            help: metric.help.clone(),
            kind: metric.kind.name(),
            samples: metric.samples.iter().map(sample).collect(),
        }
    }
}

#[cfg(test)]
mod tests {

    use chinwag_client::metrics::MetricKind;

    use super::*;

    #[test]
    fn times_are_shown_in_seconds() {
        for (name, kind, value) in
            [("a_milliseconds", MetricKind::Gauge, 1500), ("a_seconds", MetricKind::Histogram, 1_500_000)]
        {
            let samples = vec![MetricSample { labels: Vec::new(), value }];
            let metric = Metric { name: name.to_owned(), help: String::new(), kind, samples };
            let shown = json!(MetricDocument::from(&metric));
            assert_eq!((&shown["name"], &shown["samples"][0]["value"]), (&json!("a_seconds"), &json!(1.5)));
        }
    }

    #[test]
    fn json_has_labels_as_an_object() {
        let labels = vec![("state".to_owned(), "alive".to_owned())];
        let metric = Metric {
            name: "chinwag_membership_members".to_owned(),
            help: "Members.".to_owned(),
            kind: MetricKind::Gauge,
            samples: vec![MetricSample { labels, value: 3 }],
        };
        assert_eq!(
            json!(MetricDocument::from(&metric)),
            json!({
                "name": "chinwag_membership_members", "help": "Members.", "kind": "gauge",
                "samples": [{ "labels": { "state": "alive" }, "value": 3 }],
            })
        );
    }
}
