//! The gateway's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use chinwag_client::metrics::{Histogram, Metric, sample};
use hyper::http::StatusCode;
use parking_lot::Mutex;

use crate::routes::ROUTES;

chinwag_protocol::describe_metrics! {
    HTTP_REQUESTS = Counter("chinwag_http_requests_total", ["code"]),
        "HTTP requests served, by status code.";
    HTTP_REQUEST_DURATION = Histogram("chinwag_http_request_duration_seconds", ["handler"]),
        "HTTP request latency, from receiving the headers to producing the response.";
    HTTP_CONNECTIONS = Gauge("chinwag_http_connections", []),
        "Open HTTP connections.";
    HTTP_CONNECTIONS_REFUSED = Counter("chinwag_http_connections_refused_total", []),
        "HTTP connections rejected because the total or per-address connection limit was reached.";
    HTTP_CERTIFICATE_EXPIRY = Gauge("chinwag_http_certificate_expiry_timestamp_seconds", []),
        "Expiry time of the HTTP certificate, in seconds since the Unix epoch.";
}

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
            HTTP_REQUESTS.with_samples(statuses),
            HTTP_REQUEST_DURATION.with_samples(durations.collect()),
            HTTP_CONNECTIONS.with_value(connections as u64),
            HTTP_CONNECTIONS_REFUSED.with_value(self.rejected_connections.load(Relaxed)),
            HTTP_CERTIFICATE_EXPIRY
                .with_samples(Vec::from_iter(certificate_expires.map(|expires| sample(&[], expires)))),
        ]
    }
}
