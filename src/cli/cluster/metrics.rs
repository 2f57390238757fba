//! `chinwag cluster metrics`: prints one node's metrics.

use chinwag_client::metrics::{Metric, prometheus_text};
use serde_json::{Map, Value as Json, json};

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
            output::print_json(&to_json(&metrics))?;
        } else {
            output::print(&prometheus_text(&metrics))?;
        }
        Ok(Exit::Success)
    }
}

/// Converts the metrics to JSON, one object per metric.
fn to_json(metrics: &[Metric]) -> Json {
    let object = |metric: &Metric| {
        let sample = |sample: &chinwag_client::metrics::MetricSample| {
            let labels: Map<String, Json> =
                sample.labels.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
            json!({ "labels": labels, "value": metric.display_value(sample).parse::<Json>().ok() })
        };
        json!({
            "name": metric.display_name(),
            "help": metric.help,
            "kind": metric.kind.name(),
            "samples": metric.samples.iter().map(sample).collect::<Vec<_>>(),
        })
    };
    json!({ "metrics": metrics.iter().map(object).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use chinwag_client::metrics::MetricSample;

    use chinwag_client::metrics::MetricKind;

    use super::*;

    #[test]
    fn times_are_shown_in_seconds() {
        for (name, kind, value) in
            [("a_milliseconds", MetricKind::Gauge, 1500), ("a_seconds", MetricKind::Histogram, 1_500_000)]
        {
            let samples = vec![MetricSample { labels: Vec::new(), value }];
            let shown = &to_json(&[Metric { name: name.to_owned(), help: String::new(), kind, samples }])["metrics"]
                [0];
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
            to_json(&[metric])["metrics"][0],
            json!({
                "name": "chinwag_membership_members", "help": "Members.", "kind": "gauge",
                "samples": [{ "labels": { "state": "alive" }, "value": 3 }],
            })
        );
    }
}
