//! The gateway's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use chinwag_client::metrics::{Histogram, Metric, MetricKind, sample};
use hyper::http::StatusCode;
use parking_lot::Mutex;

use crate::routes::ROUTES;

#[derive(Debug)]
pub(crate) struct GatewayMetrics {
    /// Request latencies, indexed like `ROUTES`.
    durations: Vec<Histogram>,
    statuses: Mutex<BTreeMap<StatusCode, u64>>,
    pub(crate) rejected_connections: AtomicU64,
}

impl GatewayMetrics {
    pub(crate) fn new() -> Self {
        Self {
            durations: ROUTES.iter().map(|_| Histogram::default()).collect(),
            statuses: Mutex::default(),
            rejected_connections: 0.into(),
        }
    }

    /// Counts a response, and records its latency if the request matched the route with index `route`.
    pub(crate) fn record_response(&self, route: Option<usize>, latency: Duration, status: StatusCode) {
        if let Some(route) = route {
            self.durations[route].observe(latency);
        }
        *self.statuses.lock().entry(status).or_default() += 1;
    }

    pub(crate) fn collect(&self, connections: usize, certificate_expires: Option<u64>) -> Vec<Metric> {
        let metric = |name: &str, help: &str, kind, samples| Metric {
            name: name.into(),
            help: help.into(),
            kind,
            samples,
        };
        let durations = ROUTES
            .iter()
            .zip(&self.durations)
            .flat_map(|(route, histogram)| histogram.samples(&[("handler", route.id)]));
        let statuses = self
            .statuses
            .lock()
            .iter()
            .map(|(code, count)| sample(&[("code", code.as_str())], *count))
            .collect();
        vec![
            metric(
                "chinwag_http_requests_total",
                "HTTP requests that were answered, by status.",
                MetricKind::Counter,
                statuses,
            ),
            metric(
                "chinwag_http_request_duration_seconds",
                "From the end of a request's headers to its answer.",
                MetricKind::Histogram,
                durations.collect(),
            ),
            metric(
                "chinwag_http_connections",
                "HTTP connections that are open.",
                MetricKind::Gauge,
                vec![sample(&[], connections as u64)],
            ),
            metric(
                "chinwag_http_connections_refused_total",
                "Connections that were closed at once: there were too many, in all or from their address.",
                MetricKind::Counter,
                vec![sample(&[], self.rejected_connections.load(Relaxed))],
            ),
            metric(
                "chinwag_http_certificate_expiry_timestamp_seconds",
                "When the certificate of --http-cert ends, since 1970.",
                MetricKind::Gauge,
                Vec::from_iter(certificate_expires.map(|expires| sample(&[], expires))),
            ),
        ]
    }
}
