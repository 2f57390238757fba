//! The route table: each endpoint's method, path, access rule, parameters and responses. Both request routing
//! and the OpenAPI document are derived from it.

use std::future::ready;
use std::sync::{Arc, LazyLock};

use axum_core::extract::Request;
use axum_core::response::IntoResponse;
use chinwag_client::admin::ClusterLinks;
use chinwag_client::sizes::ClusterSizes;
use hyper::http::Method;
use hyper::http::header::ALLOW;

use super::call::{Access, ApiCall, HandlerFuture, HandlerResult, RequestSource};
use super::duration::duration_pattern;
use super::parameters::{
    BUCKET, CONSISTENCY, DEADLINE, FLAG_SCHEMA, IDEMPOTENCY_KEY, KEY_IN_QUERY, MAX_STALENESS, PREFIX,
    Parameter, ParameterLocation, RETRY_AGE, STRICT, TEXT_SCHEMA, TIMEOUT, TTL, parameter,
};
use super::problem::{Code, Problem};
use super::response::json;
use super::route::{Handler, MediaType, ResponseSpec, Route, json_of};
use super::{admin, cluster, credentials, idempotency, inspect, multi_key, openapi, write_headers};
use crate::documents::{
    BatchWriteDocument, BucketList, ChangesDocument, JsonBytes, KeyDocument, MemberList, RingDocument,
    StatusDocument,
};
use crate::shared::state::GatewayState;

mod single_key;

const PLAIN: &[MediaType] = &[MediaType("text/plain", None)];

const LIST: Route = Route {
    id: "list",
    summary: "List keys in ascending order",
    method: "GET",
    path: "/v1/buckets/{bucket}/keys",
    access: Access::Read,
    parameters: &[
        BUCKET,
        PREFIX,
        parameter(
            ParameterLocation::Query,
            "after",
            TEXT_SCHEMA,
            "List only keys after this key. To get the next page, pass the `next` field of the previous \
             page.",
        ),
        parameter(
            ParameterLocation::Query,
            "limit",
            r#"{"type": "integer", "minimum": 1, "maximum": 1000, "default": 1000}"#,
            "The maximum number of keys in the page.",
        ),
        parameter(
            ParameterLocation::Query,
            "conflicts",
            FLAG_SCHEMA,
            "List only the keys that have several values, or a value and a conflicting delete. A page may be empty \
             although more pages follow.",
        ),
        CONSISTENCY,
        TIMEOUT,
    ],
    body: None,
    responses: &[ResponseSpec(
        200,
        "One page of keys, with an indication of whether enough replicas responded.",
        &[json_of::<multi_key::Page>()],
        &[],
    )],
    problems: &[Code::NoBucket, Code::Refused, Code::Unavailable],
    handler: |call| Box::pin(multi_key::list(call)),
};

const WATCH: Route = Route {
    id: "watch",
    summary: "Wait for changes to a key or a prefix",
    path: "/v1/buckets/{bucket}/watch",
    parameters: &[
        BUCKET,
        PREFIX,
        parameter(
            ParameterLocation::Query,
            "key",
            TEXT_SCHEMA,
            "Watch this single key. Cannot be combined with `prefix`.",
        ),
        parameter(
            ParameterLocation::Query,
            "cursor",
            TEXT_SCHEMA,
            "The cursor of the previous response. Without a cursor, the watch first returns all existing \
             keys.",
        ),
        parameter(
            ParameterLocation::Header,
            "Last-Event-ID",
            TEXT_SCHEMA,
            "An alternative to `cursor`, which browsers send when they reconnect an event stream.",
        ),
        parameter(
            ParameterLocation::Query,
            "wait",
            concat!(
                r#"{"type": "string", "default": "30s", "pattern": "^(0|0s|0ms|"#,
                duration_pattern!(),
                r#")$"}"#
            ),
            "How long to wait for a change before returning an empty result, or 0 to catch up. The maximum is 60 seconds. \
             An event stream waits for at least one second.",
        ),
        CONSISTENCY,
        TIMEOUT,
    ],
    responses: &[ResponseSpec(
        200,
        "One batch of changes or, with `Accept: text/event-stream`, a stream with one server-sent event \
         per batch.",
        &[json_of::<ChangesDocument>(), MediaType(multi_key::EVENT_STREAM, None)],
        &[],
    )],
    handler: |call| Box::pin(multi_key::watch(call)),
    ..LIST
};

const BATCH_GET: Route = Route {
    id: "batch_get",
    summary: "Read several keys (not atomically)",
    method: "POST",
    path: "/v1/buckets/{bucket}/batch/get",
    parameters: &[BUCKET, CONSISTENCY, MAX_STALENESS, TIMEOUT, STRICT],
    body: Some(json_of::<multi_key::Batch<JsonBytes>>()),
    responses: &[ResponseSpec(
        200,
        "One result or error per key, in request order.",
        &[json_of::<Vec<multi_key::Item<KeyDocument>>>()],
        &[],
    )],
    handler: |call| Box::pin(multi_key::get(call)),
    ..LIST
};

const BATCH_PUT: Route = Route {
    id: "batch_put",
    summary: "Write several keys (not atomically)",
    path: "/v1/buckets/{bucket}/batch/put",
    parameters: &[BUCKET, CONSISTENCY, TIMEOUT, STRICT, IDEMPOTENCY_KEY, RETRY_AGE, DEADLINE, TTL],
    problems: &[Code::NoBucket, Code::WrongKind, Code::NotIdempotent, Code::Refused, Code::Unavailable],
    access: Access::Write,
    body: Some(json_of::<multi_key::Batch<multi_key::Put>>()),
    responses: &[ResponseSpec(
        200,
        "One result or error per key, in request order.",
        &[json_of::<Vec<multi_key::Item<BatchWriteDocument>>>()],
        &[],
    )],
    handler: |call| Box::pin(multi_key::put(call)),
    ..BATCH_GET
};

/// Returns a `GET` route without parameters. Its summary is the description of its first response.
const fn simple_get(
    id: &'static str,
    path: &'static str,
    access: Access,
    responses: &'static [ResponseSpec],
    handler: Handler,
) -> Route {
    let problems: &[Code] = if matches!(access, Access::Cluster) { &[Code::Unavailable] } else { &[] };
    Route {
        id,
        summary: responses[0].1,
        method: "GET",
        path,
        access,
        parameters: &[],
        body: None,
        responses,
        problems,
        handler,
    }
}

pub(crate) static ROUTES: &[Route] = &[
    single_key::GET,
    single_key::GET_RAW,
    single_key::PUT,
    single_key::POST,
    single_key::DELETE,
    single_key::GET_BY_QUERY,
    single_key::PUT_BY_QUERY,
    single_key::POST_BY_QUERY,
    single_key::DELETE_BY_QUERY,
    LIST,
    WATCH,
    BATCH_GET,
    BATCH_PUT,
    admin::GET_BUCKET,
    admin::CREATE_BUCKET,
    admin::SET_BUCKET,
    admin::DELETE_BUCKET,
    admin::JOIN,
    admin::DECOMMISSION,
    admin::REMOVE,
    admin::UPGRADE,
    credentials::LIST_ROLES,
    credentials::SET_ROLE,
    credentials::DELETE_ROLE,
    credentials::LIST,
    credentials::CREATE,
    credentials::REVOKE,
    simple_get(
        "buckets",
        "/v1/buckets",
        Access::Cluster,
        &[ResponseSpec(200, "The list of buckets", &[json_of::<BucketList>()], &[])],
        |call| Box::pin(cluster::buckets(call)),
    ),
    simple_get(
        "members",
        "/v1/members",
        Access::Cluster,
        &[ResponseSpec(200, "The cluster's members and their liveness", &[json_of::<MemberList>()], &[])],
        |call| Box::pin(cluster::members(call)),
    ),
    Route {
        parameters: &[Parameter { location: ParameterLocation::Query, is_required: false, ..BUCKET }],
        problems: &[Code::NoBucket, Code::Unavailable],
        ..simple_get(
            "ring",
            "/v1/ring",
            Access::Cluster,
            &[ResponseSpec(200, "The replicas of each partition", &[json_of::<RingDocument>()], &[])],
            |call| Box::pin(cluster::ring(call)),
        )
    },
    Route {
        parameters: &[cluster::PROBE],
        ..simple_get(
            "status",
            "/v1/status",
            Access::Cluster,
            &[ResponseSpec(
                200,
                "The cluster's health, status and warnings",
                &[json_of::<StatusDocument>()],
                &[],
            )],
            |call| Box::pin(cluster::status(call)),
        )
    },
    simple_get(
        "links",
        "/v1/links",
        Access::Cluster,
        &[ResponseSpec(200, "The state of the links between all members", &[json_of::<ClusterLinks>()], &[])],
        |call| Box::pin(cluster::links(call)),
    ),
    simple_get(
        "sizes",
        "/v1/sizes",
        Access::Cluster,
        &[ResponseSpec(
            200,
            "The sizes of the buckets, and the free disk space of the members",
            &[json_of::<ClusterSizes>()],
            &[],
        )],
        |call| Box::pin(cluster::sizes(call)),
    ),
    simple_get(
        "activity",
        "/v1/activity",
        Access::Cluster,
        &[ResponseSpec(200, "The request counters of all nodes", &[json_of::<inspect::Activity>()], &[])],
        |call| Box::pin(inspect::activity(call)),
    ),
    Route {
        parameters: &[BUCKET, KEY_IN_QUERY],
        problems: &[Code::NoBucket, Code::Refused, Code::Unavailable],
        ..simple_get(
            "replicas",
            "/v1/buckets/{bucket}/replicas",
            Access::Read,
            &[ResponseSpec(
                200,
                "The versions of a key on each replica",
                &[json_of::<inspect::KeyReplicas>()],
                &[],
            )],
            |call| Box::pin(inspect::replicas(call)),
        )
    },
    simple_get(
        "metrics",
        "/metrics",
        Access::Cluster,
        &[ResponseSpec(200, "Metrics in the Prometheus text format", PLAIN, &[])],
        |call| Box::pin(cluster::metrics(call)),
    ),
    simple_get(
        "live",
        "/health/live",
        Access::Public,
        &[ResponseSpec(200, "The process is running", PLAIN, &[])],
        |_| Box::pin(ready(Ok("live\n".into_response()))),
    ),
    simple_get(
        "ready",
        "/health/ready",
        Access::Public,
        &[
            ResponseSpec(200, "The node has joined the cluster and is ready to serve requests", PLAIN, &[]),
            ResponseSpec(503, "The node is not ready", PLAIN, &[]),
        ],
        |call| Box::pin(cluster::ready(call)),
    ),
    simple_get(
        "openapi",
        "/v1/openapi.json",
        Access::Public,
        &[ResponseSpec(200, "This OpenAPI document", &[json_of::<serde_json::Value>()], &[])],
        |_| Box::pin(ready(Ok(json(&*OPENAPI_DOCUMENT)))),
    ),
];

static OPENAPI_DOCUMENT: LazyLock<serde_json::Value> = LazyLock::new(|| openapi::document(ROUTES));

/// Returns the names of the routes, in the order of the indices that [`dispatch`] returns.
pub(crate) fn route_names() -> impl Iterator<Item = &'static str> {
    ROUTES.iter().map(|route| route.id)
}

/// Dispatches a request to its route, and also returns the route's index. axum's router is not used, because
/// it costs more than the handler of a get.
pub(crate) fn dispatch(
    gateway: &Arc<GatewayState>,
    source: RequestSource,
    request: Request,
) -> (Option<usize>, HandlerFuture) {
    let path = request.uri().path();
    let method = request.method();
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let Some(index) =
        ROUTES.iter().position(|route| route.method == method && path_matches(route.path, path))
    else {
        return (None, Box::pin(ready(handle_unrouted(method, path))));
    };
    let route = &ROUTES[index];
    let (head, body) = request.into_parts();
    let admitted = ApiCall::admit(gateway.clone(), source, head, route.id, route.access, route.parameters);
    let admitted = admitted.and_then(|call| {
        if route.may_write() {
            write_headers::check(call.headers(), route.parameters)?;
        }
        if route.is_administrative_change() {
            idempotency::reject(&call, None)?;
        }
        Ok(call)
    });
    let handler_future: HandlerFuture = match admitted {
        Err(problem) => Box::pin(ready(Err(problem))),
        Ok(call) => Box::pin(route.respond(call, body)),
    };
    (Some(index), handler_future)
}

/// Handles a request that matches no route: returns a dashboard file, or a 404 or 405 error.
fn handle_unrouted(method: &str, path: &str) -> HandlerResult {
    let allowed: Vec<_> = match cluster::DASHBOARD.iter().find(|it| it.0 == path) {
        Some(&(_, media_type, text)) if method == "GET" => {
            return Ok(cluster::dashboard_file(media_type, text));
        }
        Some(_) => vec!["GET"],
        None => {
            ROUTES.iter().filter(|route| path_matches(route.path, path)).map(|route| route.method).collect()
        }
    };
    if allowed.is_empty() {
        return Err(Problem::new(Code::NoRoute, format!("no endpoint exists at {path}")));
    }
    let problem = Problem::new(Code::NoMethod, format!("the method {method} is not allowed for {path}"));
    Ok(([(ALLOW, allowed.join(",").replace("GET", "GET,HEAD"))], problem).into_response())
}

/// Returns true if `path` matches `template`, in which `{name}` matches one segment and `{*name}` the rest of the
/// path. Neither may be empty.
fn path_matches(template: &str, path: &str) -> bool {
    let Some((literal, parameter)) = template.split_once('{') else { return template == path };
    let (Some(rest), Some((name, template))) = (path.strip_prefix(literal), parameter.split_once('}')) else {
        return false;
    };
    let end = rest.find('/').filter(|_| !name.starts_with('*')).unwrap_or(rest.len());
    end > 0 && path_matches(template, &rest[end..])
}
