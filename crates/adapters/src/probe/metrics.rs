//! The Prometheus metrics of the continuous probe.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationOutcome};
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

use super::lag::LagObservation;

type Labels = Vec<(&'static str, String)>;

/// The measurements of a [`ContinuousProbe`](super::ContinuousProbe). `Display` writes the Prometheus text format.
#[derive(Debug)]
pub struct ProbeMetrics {
    reads: Family<Labels, Counter>,
    stale_reads: Family<Labels, Counter>,
    staleness: Family<Labels, Gauge<f64, AtomicU64>>,
    visibility: Family<Labels, Histogram>,
    requests: Family<Labels, Counter>,
    latency: Family<Labels, Histogram>,
    registry: Registry,
}

impl Default for ProbeMetrics {
    fn default() -> Self {
        fn register<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
            registry.register(name, help, metric.clone());
            metric
        }

        // The buckets range from 0.25 ms to 131 s.
        let histograms = || {
            Family::<Labels, Histogram>::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.00025, 2.0, 20))
            })
        };
        let mut registry = Registry::with_prefix("chinwag_probe");
        Self {
            reads: register(
                &mut registry,
                "reads",
                "Completed reads that were sent right after an acknowledged write",
                Family::default(),
            ),
            stale_reads: register(
                &mut registry,
                "stale_reads",
                "Reads that were sent right after an acknowledged write and missed it",
                Family::default(),
            ),
            staleness: register(
                &mut registry,
                "staleness_seconds",
                "Age of the oldest acknowledged write that the latest read missed",
                Family::default(),
            ),
            visibility: register(
                &mut registry,
                "visibility_seconds",
                "Time from a write's acknowledgment to the first read that showed the write. Pauses between \
                 reads make this time up to 50 % longer than the replication lag",
                histograms(),
            ),
            requests: register(&mut registry, "requests", "Requests by outcome", Family::default()),
            latency: register(
                &mut registry,
                "request_duration_seconds",
                "Latency of requests, including failed requests",
                histograms(),
            ),
            registry,
        }
    }
}

impl ProbeMetrics {
    pub(super) fn record_request(&self, operation: &Operation, latency: Duration) {
        let Operation { node, kind, level, outcome, .. } = operation;
        if !operation.is_answered() {
            tracing::warn!(node, %level, error = outcome.reason(), "the probe's {kind} request failed");
        }
        let mut labels = labels(node, *level);
        labels.push(("operation", kind.to_string()));
        self.latency.get_or_create(&labels).observe(latency.as_secs_f64());
        // All outcomes are exported from the start, so that `rate` sees the first failure.
        for (name, applies) in [
            ("ok", operation.is_answered()),
            ("not_applied", matches!(outcome, OperationOutcome::Rejected { .. })),
            ("unknown", matches!(outcome, OperationOutcome::Unknown { .. })),
        ] {
            let labels = [&labels[..], &[("outcome", name.to_owned())]].concat();
            self.requests.get_or_create(&labels).inc_by(applies.into());
        }
    }

    /// Only a read that `follows_write` counts toward the stale rate, because a stale node is read more often.
    pub(super) fn record_observation(
        &self,
        node: &str,
        level: ConsistencyLevel,
        observation: &LagObservation,
        follows_write: bool,
    ) {
        let labels = labels(node, level);
        if follows_write {
            self.reads.get_or_create(&labels).inc();
            self.stale_reads.get_or_create(&labels).inc_by(observation.staleness.is_some().into());
        }
        for delay in &observation.visible_after {
            self.visibility.get_or_create(&labels).observe(delay.as_secs_f64());
        }
        match observation.staleness {
            // No write was expected, so the read says nothing about replication.
            None if observation.visible_after.is_empty() => self.clear_staleness(node, level),
            age => drop(self.staleness.get_or_create(&labels).set(age.unwrap_or_default().as_secs_f64())),
        }
    }

    /// Removes a node's gauge while its staleness is unknown.
    pub(super) fn clear_staleness(&self, node: &str, level: ConsistencyLevel) {
        self.staleness.remove(&labels(node, level));
    }
}

impl fmt::Display for ProbeMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        encode(f, &self.registry)
    }
}

fn labels(node: &str, level: ConsistencyLevel) -> Labels {
    vec![("node", node.to_owned()), ("level", level.to_string())]
}
