//! Handlers that do not concern keys: cluster status, Prometheus metrics, health checks and the dashboard.

use axum_core::response::{IntoResponse, Response};
use chinwag_client::metrics::prometheus_text;
use chinwag_protocol::THEME_CSS;
use hyper::http::StatusCode;
use hyper::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};

use super::call::{ApiCall, HandlerResult};
use super::parameters::{FLAG_SCHEMA, Parameter, ParameterLocation, parameter};
use super::problem::Problem;
use super::response::json;
use crate::documents::{BucketList, MemberList, RingDocument, StatusDocument};

pub(super) const PROBE: Parameter = parameter(
    ParameterLocation::Query,
    "probe",
    FLAG_SCHEMA,
    "Check whether the node is safe to stop, which probes the links between all nodes. Otherwise, `unsafe_to_stop` is never empty.",
);

pub(crate) async fn members(call: ApiCall) -> HandlerResult {
    Ok(json(&MemberList { members: call.client().members().await.map_err(Problem::from_read_error)? }))
}

pub(crate) async fn buckets(call: ApiCall) -> HandlerResult {
    let buckets = call.client().admin().buckets().await.map_err(Problem::from_read_error)?;
    Ok(json(&BucketList::from(buckets)))
}

pub(crate) async fn ring(call: ApiCall) -> HandlerResult {
    let bucket = call.query("bucket")?.unwrap_or_else(|| "default".to_owned());
    call.bucket_kind(&bucket, &call.client()).await?;
    let ring = call.client().bucket(bucket).ring().await.map_err(Problem::from_read_error)?;
    Ok(json(&RingDocument::from(&ring)))
}

pub(crate) async fn status(call: ApiCall) -> HandlerResult {
    let client = call.client();
    let status = if call.flag(PROBE.name)? {
        client.admin().probed_status().await
    } else {
        client.admin().status().await
    };
    Ok(json(&StatusDocument::from(status.map_err(Problem::from_read_error)?)))
}

pub(crate) async fn links(call: ApiCall) -> HandlerResult {
    Ok(json(&call.client().admin().links().await.map_err(Problem::from_read_error)?))
}

pub(crate) async fn sizes(call: ApiCall) -> HandlerResult {
    Ok(json(&call.client().admin().sizes().await.map_err(Problem::from_read_error)?))
}

pub(crate) async fn metrics(call: ApiCall) -> HandlerResult {
    let mut metrics =
        call.gateway.metrics.collect(call.gateway.certificate.lock().as_ref().map(|it| it.expires_secs));
    if call.gateway.settings.is_embedded {
        metrics.extend(call.client().metrics().await.map_err(Problem::from_read_error)?);
    } else {
        metrics.extend((call.gateway.settings.process_metrics)());
    }
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], prometheus_text(&metrics))
        .into_response())
}

/// This endpoint needs no token, so it does not reveal why the node is not ready.
pub(crate) async fn ready(call: ApiCall) -> HandlerResult {
    let can_authenticate = !call.gateway.needs_token || call.gateway.settings.authorizer.policy().is_ok();
    Ok(if can_authenticate && call.client().admin().ready().await.is_ok() {
        "ready\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n").into_response()
    })
}

/// The dashboard's files: path, media type and contents. They contain no cluster data; the page asks for a
/// token if it needs one.
pub(crate) const DASHBOARD: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("dashboard/index.html")),
    ("/theme.css", CSS, THEME_CSS),
    ("/dashboard.css", CSS, include_str!("dashboard/dashboard.css")),
    ("/dashboard.js", JAVASCRIPT, include_str!("dashboard/dashboard.js")),
    ("/activity.js", JAVASCRIPT, include_str!("dashboard/activity.js")),
    ("/chart.js", JAVASCRIPT, include_str!("dashboard/chart.js")),
    ("/common.js", JAVASCRIPT, include_str!("dashboard/common.js")),
    ("/health.js", JAVASCRIPT, include_str!("dashboard/health.js")),
    ("/links.js", JAVASCRIPT, include_str!("dashboard/links.js")),
    ("/sizes.js", JAVASCRIPT, include_str!("dashboard/sizes.js")),
    ("/keys.js", JAVASCRIPT, include_str!("dashboard/keys.js")),
];
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

pub(crate) fn dashboard_file(media_type: &'static str, text: &'static str) -> Response {
    let policy =
        "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
    ([(CONTENT_TYPE, media_type), (CONTENT_SECURITY_POLICY, policy)], text).into_response()
}
