//! The Prometheus metrics of a measurement. Each scrape encodes the current state, so the series of a node that
//! has left disappear.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::measurement::Measurement;
use super::replica::ReplicaLag;

pub(super) fn encode(measurement: Arc<Mutex<Measurement>>) -> String {
    let mut registry = Registry::with_prefix("chinwag_lag");
    registry.register_collector(Box::new(LagCollector(measurement)));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

#[derive(Debug)]
struct LagCollector(Arc<Mutex<Measurement>>);

impl Collector for LagCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let measurement = &*self.0.lock();
        let mut families = FamilyEncoder { encoder, measurement };
        families.by_replica(
            "measured",
            "1 if the replica's current lag is known, and 0 otherwise",
            |replica| Some(ConstGauge::new(i64::from(measurement.behind(replica).is_some()))),
        )?;
        families.by_replica(
            "behind_seconds",
            "Age of the oldest write that the latest read missed",
            |replica| Some(ConstGauge::new(measurement.behind(replica)?.as_secs_f64())),
        )?;
        families.by_replica(
            "resolution_seconds",
            "Lag that the time of the requests can hide",
            |replica| Some(ConstGauge::new(replica.resolution()?.as_secs_f64())),
        )?;
        families.by_replica("reported_seconds", "Lag that the store itself reports", |replica| {
            Some(ConstGauge::new(replica.last_reported?.as_secs_f64()))
        })?;
        families.by_replica(
            "visibility_seconds",
            "Time from a write's acknowledgment to the first read that showed the write",
            |replica| Some(replica.visibility.clone()),
        )?;
        families.by_replica(
            "immediate_reads",
            "Successful reads that directly followed a write",
            |replica| Some(ConstCounter::new(replica.immediate_reads)),
        )?;
        families.by_replica(
            "stale_immediate_reads",
            "Immediate reads that missed their write",
            |replica| Some(ConstCounter::new(replica.stale_immediate_reads)),
        )?;
        families.by_replica("failed_reads", "Reads that failed or timed out", |replica| {
            Some(ConstCounter::new(replica.failed_reads))
        })?;
        let writes =
            [("acknowledged", measurement.writes.acknowledged), ("failed", measurement.writes.failed)];
        let writes = writes.map(|(outcome, count)| (outcome, ConstCounter::new(count)));
        families.encode("writes", "Writes by outcome", "outcome", writes)?;
        let primaries = measurement.primaries().map(|node| (node.as_str(), ConstGauge::new(1i64)));
        families.encode("primary", "1 for each node that receives the writes", "node", primaries)
    }
}

struct FamilyEncoder<'a, 'b> {
    encoder: DescriptorEncoder<'a>,
    measurement: &'b Measurement,
}

impl FamilyEncoder<'_, '_> {
    fn by_replica<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        metric: impl Fn(&ReplicaLag) -> Option<M>,
    ) -> fmt::Result {
        let replicas = self.measurement.replicas.iter();
        let series = replicas.filter_map(|(node, replica)| Some((node.as_str(), metric(replica)?)));
        self.encode(name, help, "replica", series)
    }

    /// Encodes a family with one label. `series` has the value of the label for each metric.
    fn encode<'c, M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'c str, M)>,
    ) -> fmt::Result {
        let mut family = self.encoder.encode_descriptor(name, help, None, M::TYPE)?;
        series
            .into_iter()
            .try_for_each(|(value, metric)| metric.encode(family.encode_family(&[(label, value)])?))
    }
}
