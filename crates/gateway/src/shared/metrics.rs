//! The gateway's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_client::metrics::{Histogram, Metric, MetricSample, sample};
use hyper::http::StatusCode;
use parking_lot::Mutex;

use super::settings::Protocol;

chinwag_protocol::describe_metrics! {
    HTTP_REQUESTS = Counter("chinwag_http_requests_total", ["code"]),
        "HTTP requests served, by status code.";
    HTTP_REQUEST_DURATION = Histogram("chinwag_http_request_duration_seconds", ["handler"]),
        "HTTP request latency, from receiving the headers to producing the response.";
    HTTP_CONNECTIONS = Gauge("chinwag_http_connections", []),
        "Open HTTP connections.";
    HTTP_CONNECTIONS_REJECTED = Counter("chinwag_http_connections_rejected_total", []),
        "HTTP connections beyond the total or per-address connection limit. Such a connection serves only \
         health checks and metrics.";
    HTTP_CERTIFICATE_EXPIRY = Gauge("chinwag_http_certificate_expiry_timestamp_seconds", []),
        "Earliest expiry time in the HTTP certificate chain, in seconds since the Unix epoch.";
    RESP_COMMANDS = Counter("chinwag_resp_commands_total", ["command"]),
        "Supported Redis commands received, by name.";
    RESP_ERRORS = Counter("chinwag_resp_errors_total", ["code"]),
        "Error replies to Redis commands, by their first word, such as TRYAGAIN or UNKNOWN.";
    RESP_REFUSED = Counter("chinwag_resp_refused_commands_total", ["command"]),
        "Redis commands that Redis would run but chinwag refused, by name. Some libraries hide a refusal, and \
         continue with wrong results.";
    RESP_COMMAND_DURATION = Histogram("chinwag_resp_command_duration_seconds", []),
        "Latency of the Redis commands that use keys, from entering the pipeline to producing the reply.";
    RESP_CONNECTIONS = Gauge("chinwag_resp_connections", []),
        "Open connections of Redis clients.";
    RESP_CONNECTIONS_REJECTED = Counter("chinwag_resp_connections_rejected_total", []),
        "Connections of Redis clients rejected because the total or per-address connection limit was reached.";
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionCounts {
    pub(crate) open: AtomicU64,
    pub(crate) rejected: AtomicU64,
}

/// A counter for each value of one label.
#[derive(Debug, Default)]
pub(crate) struct LabeledCounter(Mutex<BTreeMap<&'static str, u64>>);

impl LabeledCounter {
    pub(crate) fn increment(&self, value: &'static str) {
        *self.0.lock().entry(value).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }

    fn samples(&self, label: &str) -> Vec<MetricSample> {
        self.0.lock().iter().map(|(value, count)| sample(&[(label, value)], *count)).collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct GatewayMetrics {
    /// The name and the request latencies of each HTTP route.
    durations: Vec<(&'static str, Histogram)>,
    statuses: Mutex<BTreeMap<StatusCode, u64>>,
    http_connections: ConnectionCounts,
    resp_connections: ConnectionCounts,
    pub(crate) resp_commands: LabeledCounter,
    pub(crate) resp_errors: LabeledCounter,
    pub(crate) resp_refused: LabeledCounter,
    pub(crate) resp_duration: Histogram,
}

impl GatewayMetrics {
    /// Creates the metrics of a gateway whose HTTP routes have the given names.
    pub(crate) fn new(routes: impl Iterator<Item = &'static str>) -> Self {
        Self { durations: routes.map(|route| (route, Histogram::default())).collect(), ..Self::default() }
    }

    pub(crate) fn connections(&self, protocol: Protocol) -> &ConnectionCounts {
        match protocol {
            Protocol::Http => &self.http_connections,
            Protocol::Resp => &self.resp_connections,
        }
    }

    /// Counts a response, and records its latency if the request matched the route with index `route`.
    pub(crate) fn record_response(&self, route: Option<usize>, latency: Duration, status: StatusCode) {
        if let Some(route) = route {
            self.durations[route].1.observe(latency);
        }
        *self.statuses.lock().entry(status).or_default() += 1;
    }

    pub(crate) fn collect(&self, certificate_expires: Option<u64>) -> Vec<Metric> {
        let durations =
            self.durations.iter().flat_map(|(route, histogram)| histogram.samples(&[("handler", route)]));
        let statuses = self
            .statuses
            .lock()
            .iter()
            .map(|(code, count)| sample(&[("code", code.as_str())], *count))
            .collect();
        vec![
            HTTP_REQUESTS.with_samples(statuses),
            HTTP_REQUEST_DURATION.with_samples(durations.collect()),
            HTTP_CONNECTIONS.with_value(self.http_connections.open.load(Relaxed)),
            HTTP_CONNECTIONS_REJECTED.with_value(self.http_connections.rejected.load(Relaxed)),
            HTTP_CERTIFICATE_EXPIRY
                .with_samples(Vec::from_iter(certificate_expires.map(|expires| sample(&[], expires)))),
            RESP_COMMANDS.with_samples(self.resp_commands.samples("command")),
            RESP_ERRORS.with_samples(self.resp_errors.samples("code")),
            RESP_REFUSED.with_samples(self.resp_refused.samples("command")),
            RESP_COMMAND_DURATION.with_samples(Vec::from_iter(self.resp_duration.samples(&[]))),
            RESP_CONNECTIONS.with_value(self.resp_connections.open.load(Relaxed)),
            RESP_CONNECTIONS_REJECTED.with_value(self.resp_connections.rejected.load(Relaxed)),
        ]
    }
}
