//! The route table: each endpoint's method, path, access rule, parameters and responses. Both request routing
//! and the OpenAPI document are derived from it.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

use axum_core::extract::Request;
use axum_core::response::IntoResponse;
use chinwag_client::admin::ClusterStatus;
use chinwag_client::wire::RingInfo;
use hyper::http::Method;
use hyper::http::header::ALLOW;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::call::{ApiCall, HandlerResult, json};
use crate::limits::ClientIp;
use crate::problem::{Code, Problem};
use crate::server::GatewayState;
use crate::{cluster, keys, multi_key, openapi};

/// One method on one path.
pub(crate) struct Route {
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    pub(crate) parameters: &'static [Parameter],
    pub(crate) body: Option<MediaType>,
    pub(crate) responses: &'static [ResponseSpec],
    /// The route's error codes, other than those of authorization, validation and resource limits.
    pub(crate) problems: &'static [Code],
    handler: Handler,
}

type Handler = fn(ApiCall) -> HandlerFuture;
pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = HandlerResult> + Send>>;

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Public,
    /// Read access to the bucket in the path.
    Read,
    Write,
    /// Read access to all buckets.
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ParameterLocation {
    Path,
    Query,
    Header,
}

/// A request parameter or a response header.
#[derive(Clone, Copy)]
pub(crate) struct Parameter {
    pub(crate) location: ParameterLocation,
    pub(crate) name: &'static str,
    /// A JSON schema.
    pub(crate) schema: &'static str,
    pub(crate) description: &'static str,
    pub(crate) is_required: bool,
}

/// A media type, with its schema if it is JSON.
pub(crate) struct MediaType(pub(crate) &'static str, pub(crate) Option<fn(&mut SchemaGenerator) -> Schema>);

/// A documented response: its status, description, bodies and headers.
pub(crate) struct ResponseSpec(
    pub(crate) u16,
    pub(crate) &'static str,
    pub(crate) &'static [MediaType],
    pub(crate) &'static [Parameter],
);

const fn parameter(
    location: ParameterLocation,
    name: &'static str,
    schema: &'static str,
    description: &'static str,
) -> Parameter {
    Parameter {
        location,
        name,
        schema,
        description,
        is_required: matches!(location, ParameterLocation::Path),
    }
}

const fn json_of<T: JsonSchema>() -> MediaType {
    MediaType("application/json", Some(SchemaGenerator::subschema_for::<T>))
}

const RAW: MediaType = MediaType("application/octet-stream", None);
const PLAIN: &[MediaType] = &[MediaType("text/plain", None)];
const TEXT_SCHEMA: &str = r#"{"type": "string"}"#;
const FLAG_SCHEMA: &str = r#"{"type": "boolean", "default": false}"#;
const ETAG_SCHEMA: &str = r#"{"type": "string", "pattern": "^\"[0-9]{1,19}\"$"}"#;

const BUCKET: Parameter = parameter(
    ParameterLocation::Path,
    "bucket",
    r#"{"type": "string", "minLength": 1, "examples": ["default"]}"#,
    "The bucket; `default` is always there.",
);
const KEY: Parameter = parameter(
    ParameterLocation::Path,
    "key",
    r#"{"type": "string", "minLength": 1, "examples": ["cart"]}"#,
    "Up to 4,096 bytes of any kind, percent-encoded.",
);
const KEY_IN_QUERY: Parameter = Parameter {
    location: ParameterLocation::Query,
    description: "Up to 4,096 bytes of any kind, percent-encoded. Proxies do not normalise a query as they do a path.",
    ..KEY
};
const CONSISTENCY: Parameter = parameter(
    ParameterLocation::Query,
    "consistency",
    r#"{"type": "string", "default": "quorum", "enum": ["one", "quorum", "all",
        "local_one", "local_quorum", "each_quorum",
        "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"]}"#,
    "How many replicas must respond. The local levels count only replicas in the gateway's zone. A register always uses a majority.",
);
const TIMEOUT: Parameter = parameter(
    ParameterLocation::Query,
    "timeout",
    r#"{"type": "string", "pattern": "^[1-9][0-9]{0,4}m?s$", "default": "5s"}"#,
    "How long the cluster may take, such as `500ms`; a minute at most.",
);
const PRIMARIES: Parameter = parameter(
    ParameterLocation::Query,
    "primaries",
    FLAG_SCHEMA,
    "Count the key's owners only: nobody stands in for one.",
);
pub(crate) const SESSION: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Session",
    TEXT_SCHEMA,
    "A guarantee such as `causal` begins a session; each answer has what the next request is to send.",
);
pub(crate) const CONTEXT: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Context",
    TEXT_SCHEMA,
    "What was seen of the key: a write with it replaces just that. A delete among siblings needs it.",
);
pub(crate) const ETAG: Parameter =
    parameter(ParameterLocation::Header, "ETag", ETAG_SCHEMA, "A register's version.");
pub(crate) const STALENESS: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Staleness",
    TEXT_SCHEMA,
    "`fresh`, `stale;versions=1;age-ms=12` or `unverified`.",
);
const DOT: Parameter =
    parameter(ParameterLocation::Header, "Chinwag-Dot", TEXT_SCHEMA, "The value's name on every replica.");

const fn write_parameters(key: Parameter) -> [Parameter; 12] {
    [
        BUCKET,
        key,
        CONSISTENCY,
        TIMEOUT,
        PRIMARIES,
        CONTEXT,
        SESSION,
        parameter(
            ParameterLocation::Header,
            "If-Match",
            TEXT_SCHEMA,
            "Change a register only if it still has this one ETag.",
        ),
        parameter(
            ParameterLocation::Header,
            "If-None-Match",
            r#"{"type": "string", "enum": ["*"]}"#,
            "Change a register only if it has no value.",
        ),
        parameter(
            ParameterLocation::Header,
            "Chinwag-Operation",
            TEXT_SCHEMA,
            "Repeat the change of a register that ended in 504 with this `operation`: it is applied once in all.",
        ),
        parameter(
            ParameterLocation::Header,
            "Idempotency-Key",
            TEXT_SCHEMA,
            "A unique text, such as a UUID, sent with every attempt. A register applies the change once, and gives each attempt \
             the first result. Other kinds of buckets ignore it.",
        ),
        parameter(
            ParameterLocation::Header,
            "Chinwag-Retry-Age",
            r#"{"type": "integer", "minimum": 0, "maximum": 4294967295}"#,
            "Milliseconds since the first attempt with this Idempotency-Key. With it, a change that the register may have \
             forgotten ends in 504 and is not applied again.",
        ),
    ]
}

const fn read_parameters(key: Parameter) -> [Parameter; 9] {
    [
        BUCKET,
        key,
        CONSISTENCY,
        TIMEOUT,
        PRIMARIES,
        SESSION,
        parameter(
            ParameterLocation::Query,
            "local",
            FLAG_SCHEMA,
            "What the member itself holds: it asks nobody. Not for registers.",
        ),
        parameter(
            ParameterLocation::Query,
            "staleness",
            FLAG_SCHEMA,
            "Wait for all owners, and say in Chinwag-Staleness whether the answer is stale.",
        ),
        parameter(
            ParameterLocation::Header,
            "If-None-Match",
            TEXT_SCHEMA,
            "Versions of a register that the client has.",
        ),
    ]
}

const PUT: Route = Route {
    id: "put",
    summary: "Write a value. Without a context it becomes a sibling of what is there",
    method: "PUT",
    path: "/v1/buckets/{bucket}/keys/{*key}",
    access: Access::Write,
    parameters: &write_parameters(KEY),
    body: Some(RAW),
    responses: &[ResponseSpec(204, "Done.", &[], &[CONTEXT, SESSION, ETAG])],
    problems: &[
        Code::NoBucket,
        Code::WrongKind,
        Code::Refused,
        Code::Mismatch,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::Unknown,
    ],
    handler: |call| Box::pin(keys::write(call, false)),
};

const GET: Route = Route {
    id: "get",
    summary: "Read a key",
    method: "GET",
    path: PUT.path,
    access: Access::Read,
    parameters: &read_parameters(KEY),
    body: None,
    responses: &[
        ResponseSpec(200, "The one value.", &[RAW], &[CONTEXT, SESSION, ETAG, STALENESS, DOT]),
        ResponseSpec(
            300,
            "Siblings.",
            &[json_of::<keys::Siblings>(), MediaType("multipart/mixed", None)],
            &[CONTEXT, SESSION, STALENESS],
        ),
        ResponseSpec(304, "The register still has that version.", &[], &[SESSION, ETAG]),
    ],
    problems: &[
        Code::NoValue,
        Code::NoBucket,
        Code::Refused,
        Code::DependencyLost,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::DependencyNotMet,
    ],
    handler: |call| Box::pin(async move { keys::get(&call).await }),
};

const DELETE: Route = Route {
    id: "delete",
    summary: "Delete what was seen of a key",
    method: "DELETE",
    body: None,
    handler: |call| Box::pin(keys::write(call, true)),
    ..PUT
};

/// The path of the routes that take their key from the query.
const BY_QUERY: &str = "/v1/buckets/{bucket}/key";

const PREFIX: Parameter = parameter(
    ParameterLocation::Query,
    "prefix",
    TEXT_SCHEMA,
    "What the keys begin with: any bytes, percent-encoded.",
);

const LIST: Route = Route {
    id: "list",
    summary: "List keys, in order",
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
            "The key after which the page begins: the last page's `next`.",
        ),
        parameter(
            ParameterLocation::Query,
            "limit",
            r#"{"type": "integer", "minimum": 1, "maximum": 1000, "default": 1000}"#,
            "Most keys of the page.",
        ),
        CONSISTENCY,
        TIMEOUT,
    ],
    body: None,
    responses: &[ResponseSpec(
        200,
        "A page, which says whether it is complete.",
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
        parameter(ParameterLocation::Query, "key", TEXT_SCHEMA, "One key, in place of a prefix."),
        parameter(
            ParameterLocation::Query,
            "cursor",
            TEXT_SCHEMA,
            "Of the last answer. Without one all keys are told first.",
        ),
        parameter(ParameterLocation::Header, "Last-Event-ID", TEXT_SCHEMA, "The same, as browsers send it."),
        parameter(
            ParameterLocation::Query,
            "wait",
            r#"{"type": "string", "pattern": "^[1-9][0-9]{0,4}m?s$", "default": "30s"}"#,
            "After how long it says that nothing has changed; a minute at most.",
        ),
        CONSISTENCY,
        TIMEOUT,
    ],
    responses: &[ResponseSpec(
        200,
        "One answer, or by `Accept` a stream of events, each with the same JSON.",
        &[json_of::<multi_key::Changes>(), MediaType(multi_key::EVENT_STREAM, None)],
        &[],
    )],
    handler: |call| Box::pin(multi_key::watch(call)),
    ..LIST
};

const BATCH_GET: Route = Route {
    id: "batch_get",
    summary: "Get many keys, each for itself",
    method: "POST",
    path: "/v1/buckets/{bucket}/batch/get",
    parameters: &[BUCKET, CONSISTENCY, TIMEOUT, PRIMARIES],
    body: Some(json_of::<multi_key::Batch<multi_key::Data>>()),
    responses: &[ResponseSpec(
        200,
        "What came of each, in order.",
        &[json_of::<Vec<multi_key::Item<multi_key::Entry>>>()],
        &[],
    )],
    handler: |call| Box::pin(multi_key::get(call)),
    ..LIST
};

const BATCH_PUT: Route = Route {
    id: "batch_put",
    summary: "Put many values, each for itself",
    path: "/v1/buckets/{bucket}/batch/put",
    access: Access::Write,
    body: Some(json_of::<multi_key::Batch<multi_key::Put>>()),
    responses: &[ResponseSpec(
        200,
        "What came of each, in order.",
        &[json_of::<Vec<multi_key::Item<multi_key::Written>>>()],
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
    GET,
    PUT,
    DELETE,
    Route { id: "get_by_query", path: BY_QUERY, parameters: &read_parameters(KEY_IN_QUERY), ..GET },
    Route { id: "put_by_query", path: BY_QUERY, parameters: &write_parameters(KEY_IN_QUERY), ..PUT },
    Route { id: "delete_by_query", path: BY_QUERY, parameters: &write_parameters(KEY_IN_QUERY), ..DELETE },
    LIST,
    WATCH,
    BATCH_GET,
    BATCH_PUT,
    simple_get(
        "buckets",
        "/v1/buckets",
        Access::Cluster,
        &[ResponseSpec(200, "The buckets", &[json_of::<cluster::Buckets>()], &[])],
        |call| Box::pin(cluster::buckets(call)),
    ),
    simple_get(
        "members",
        "/v1/members",
        Access::Cluster,
        &[ResponseSpec(200, "Who is alive", &[json_of::<cluster::Members>()], &[])],
        |call| Box::pin(cluster::members(call)),
    ),
    Route {
        parameters: &[Parameter { location: ParameterLocation::Query, is_required: false, ..BUCKET }],
        problems: &[Code::NoBucket, Code::Unavailable],
        ..simple_get(
            "ring",
            "/v1/ring",
            Access::Cluster,
            &[ResponseSpec(200, "Who owns which partition", &[json_of::<RingInfo>()], &[])],
            |call| Box::pin(cluster::ring(call)),
        )
    },
    simple_get(
        "status",
        "/v1/status",
        Access::Cluster,
        &[ResponseSpec(200, "How the cluster stands", &[json_of::<ClusterStatus>()], &[])],
        |call| Box::pin(cluster::status(call)),
    ),
    simple_get(
        "metrics",
        "/metrics",
        Access::Cluster,
        &[ResponseSpec(200, "Metrics for Prometheus", PLAIN, &[])],
        |call| Box::pin(cluster::metrics(call)),
    ),
    simple_get(
        "live",
        "/health/live",
        Access::Public,
        &[ResponseSpec(200, "The process runs", PLAIN, &[])],
        |_| Box::pin(ready(Ok("live\n".into_response()))),
    ),
    simple_get(
        "ready",
        "/health/ready",
        Access::Public,
        &[
            ResponseSpec(200, "The member is admitted and knows the ring", PLAIN, &[]),
            ResponseSpec(503, "Not yet", PLAIN, &[]),
        ],
        |call| Box::pin(cluster::ready(call)),
    ),
    simple_get(
        "openapi",
        "/v1/openapi.json",
        Access::Public,
        &[ResponseSpec(200, "This document", &[json_of::<serde_json::Value>()], &[])],
        |_| Box::pin(ready(Ok(json(&*openapi::DOCUMENT)))),
    ),
];

/// Dispatches a request to its route, and also returns the route's index. axum's router is not used, because
/// it costs more than the handler of a get.
pub(crate) fn dispatch(
    gateway: &Arc<GatewayState>,
    client_ip: ClientIp,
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
    let handler_future: HandlerFuture = match ApiCall::admit(gateway.clone(), route, head) {
        Err(problem) => Box::pin(ready(Err(problem))),
        Ok(call) if route.body.is_none() => (route.handler)(call),
        Ok(mut call) => Box::pin(async move {
            call.read_body(client_ip, body).await?;
            (route.handler)(call).await
        }),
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
        return Err(Problem::new(Code::NoRoute, "there is nothing at this path"));
    }
    let problem = Problem::new(Code::NoMethod, "this path does not take this method");
    Ok(([(ALLOW, allowed.join(",").replace("GET", "GET,HEAD"))], problem).into_response())
}

/// Returns true if `path` matches the template `template`, in which `{bucket}` matches one segment and
/// `{*key}` the rest of the path. Neither may be empty.
fn path_matches(template: &str, path: &str) -> bool {
    const BUCKETS: &str = "/v1/buckets/";
    let Some(template) = template.strip_prefix(BUCKETS).and_then(|it| it.strip_prefix("{bucket}/")) else {
        return template == path;
    };
    let Some((bucket, rest)) = path.strip_prefix(BUCKETS).and_then(|it| it.split_once('/')) else {
        return false;
    };
    !bucket.is_empty()
        && match template.strip_suffix("{*key}") {
            Some(before) => rest.len() > before.len() && rest.starts_with(before),
            None => rest == template,
        }
}
