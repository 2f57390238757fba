//! The routes that read or change one key.

use crate::documents::KeyDocument;
use crate::http::call::Access;
use crate::http::keys::{self, ReadFormat};
use crate::http::parameters::{
    BUCKET, CONSISTENCY, CONTEXT, DEADLINE, ETAG, FLAG_SCHEMA, IDEMPOTENCY_KEY, KEY, KEY_IN_QUERY,
    MAX_STALENESS, Parameter, ParameterLocation, RETRY_AGE, SESSION, STALENESS, STRICT, TEXT_SCHEMA, TIMEOUT,
    TTL, parameter,
};
use crate::http::problem::Code;
use crate::http::route::{RAW, ResponseSpec, Route, json_of};
use crate::http::typed;

const TTL_MS: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-TTL-Ms",
    r#"{"type": "integer", "minimum": 1}"#,
    "The milliseconds until the key expires. Absent if the key does not expire.",
);
const STALENESS_BOUND_MS: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Staleness-Bound-Ms",
    r#"{"type": "integer", "minimum": 0}"#,
    "The staleness that the result is proven not to exceed, in milliseconds, if the read had a maximum staleness. \
     A response with status 404 has this header too.",
);
const SIBLING_COUNT: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Sibling-Count",
    r#"{"type": "integer", "minimum": 0}"#,
    "The number of values and conflicting deletes that the coordinator has after the write, in a bucket with \
     siblings. The key is in conflict if the number is above 1.",
);
const READ_HEADERS: &[Parameter] = &[CONTEXT, SESSION, ETAG, STALENESS, STALENESS_BOUND_MS, TTL_MS];
const NOT_MODIFIED: ResponseSpec =
    ResponseSpec(304, "The register's version matches If-None-Match.", &[], &[SESSION, ETAG, TTL_MS]);

const fn put_parameters(key: Parameter) -> [Parameter; 14] {
    [
        BUCKET,
        key,
        CONSISTENCY,
        TIMEOUT,
        STRICT,
        CONTEXT,
        SESSION,
        parameter(
            ParameterLocation::Header,
            "If-Match",
            TEXT_SCHEMA,
            "Compare-and-set: change a register only if its current version matches one of these ETags or, with `*`, \
             only if it has a value.",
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
            "Retries a register write that failed with status 504. Send the `operation` field of that \
             error. The write is applied at most once.",
        ),
        IDEMPOTENCY_KEY,
        DEADLINE,
        RETRY_AGE,
        TTL,
    ]
}

const fn delete_parameters(key: Parameter) -> [Parameter; 13] {
    let [parameters @ .., _ttl] = put_parameters(key);
    parameters
}

const fn apply_parameters(key: Parameter) -> [Parameter; 12] {
    let [
        bucket,
        key,
        consistency,
        timeout,
        strict,
        _context,
        session,
        if_match,
        if_none_match,
        operation,
        idempotency_key,
        deadline,
        age,
    ] = delete_parameters(key);
    [
        bucket,
        key,
        consistency,
        timeout,
        strict,
        session,
        if_match,
        if_none_match,
        operation,
        idempotency_key,
        deadline,
        age,
    ]
}

const fn read_parameters(key: Parameter) -> [Parameter; 10] {
    [
        BUCKET,
        key,
        CONSISTENCY,
        MAX_STALENESS,
        TIMEOUT,
        STRICT,
        SESSION,
        parameter(
            ParameterLocation::Query,
            "local",
            FLAG_SCHEMA,
            "Read only the node's local replica, without contacting other nodes. Ignored for registers.",
        ),
        parameter(
            ParameterLocation::Query,
            "staleness",
            FLAG_SCHEMA,
            "Wait for all primary replicas, and report in Chinwag-Staleness whether the result is stale.",
        ),
        parameter(
            ParameterLocation::Header,
            "If-None-Match",
            TEXT_SCHEMA,
            "ETags that the client has cached. The status is 304 if one of them matches the register's \
             version.",
        ),
    ]
}

pub(super) const PUT: Route = Route {
    id: "put",
    summary: "Write a value",
    method: "PUT",
    path: "/v1/buckets/{bucket}/keys/{*key}",
    access: Access::Write,
    parameters: &put_parameters(KEY),
    body: Some(RAW),
    responses: &[ResponseSpec(204, "The write was applied.", &[], &[CONTEXT, SIBLING_COUNT, SESSION, ETAG])],
    problems: &[
        Code::NoBucket,
        Code::WrongKind,
        Code::NotIdempotent,
        Code::Refused,
        Code::Mismatch,
        Code::DependencyLost,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::DependencyNotMet,
        Code::DiskFull,
        Code::Unknown,
    ],
    handler: |call| Box::pin(keys::write(call, false)),
};

pub(super) const GET: Route = Route {
    id: "get",
    summary: "Read a key",
    method: "GET",
    path: PUT.path,
    access: Access::Read,
    parameters: &read_parameters(KEY),
    body: None,
    responses: &[
        ResponseSpec(
            200,
            "The key, with one or several siblings.",
            &[json_of::<KeyDocument>()],
            READ_HEADERS,
        ),
        NOT_MODIFIED,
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
    handler: |call| Box::pin(async move { keys::get(&call, ReadFormat::Json).await }),
};

pub(super) const GET_RAW: Route = Route {
    id: "get_raw",
    summary: "Read the bytes of a key that has exactly one value",
    path: "/v1/buckets/{bucket}/raw/{*key}",
    responses: &[ResponseSpec(200, "The value.", &[RAW], READ_HEADERS), NOT_MODIFIED],
    problems: &[
        Code::NoValue,
        Code::NoBucket,
        Code::Conflict,
        Code::WrongType,
        Code::Refused,
        Code::DependencyLost,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::DependencyNotMet,
    ],
    handler: |call| Box::pin(async move { keys::get(&call, ReadFormat::Raw).await }),
    ..GET
};

pub(super) const POST: Route = Route {
    id: "apply",
    summary: "Apply an operation, or an atomic list of operations, to a key of a typed or register bucket",
    // The handler requires write access unless all operations are reads.
    access: Access::Read,
    method: "POST",
    parameters: &apply_parameters(KEY),
    body: Some(json_of::<typed::TypedRequest>()),
    responses: &[ResponseSpec(
        200,
        "The operation was applied.",
        &[json_of::<typed::OperationResult>()],
        &[SESSION, ETAG],
    )],
    problems: &[
        Code::NoBucket,
        Code::WrongKind,
        Code::NotIdempotent,
        Code::WrongType,
        Code::Mismatch,
        Code::Refused,
        Code::DependencyLost,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::DependencyNotMet,
        Code::DiskFull,
        Code::Unknown,
    ],
    handler: |call| Box::pin(typed::apply(call)),
    ..PUT
};

pub(super) const DELETE: Route = Route {
    id: "delete",
    summary: "Delete a key",
    method: "DELETE",
    parameters: &delete_parameters(KEY),
    body: None,
    problems: &[
        Code::NoBucket,
        Code::WrongKind,
        Code::NotIdempotent,
        Code::ContextRequired,
        Code::Refused,
        Code::Mismatch,
        Code::DependencyLost,
        Code::SessionTooLarge,
        Code::Unavailable,
        Code::DependencyNotMet,
        Code::DiskFull,
        Code::Unknown,
    ],
    handler: |call| Box::pin(keys::write(call, true)),
    ..PUT
};

/// The path of the routes that take their key from the query.
const BY_QUERY: &str = "/v1/buckets/{bucket}/key";

pub(super) const GET_BY_QUERY: Route =
    Route { id: "get_by_query", path: BY_QUERY, parameters: &read_parameters(KEY_IN_QUERY), ..GET };
pub(super) const PUT_BY_QUERY: Route =
    Route { id: "put_by_query", path: BY_QUERY, parameters: &put_parameters(KEY_IN_QUERY), ..PUT };
pub(super) const POST_BY_QUERY: Route =
    Route { id: "apply_by_query", path: BY_QUERY, parameters: &apply_parameters(KEY_IN_QUERY), ..POST };
pub(super) const DELETE_BY_QUERY: Route =
    Route { id: "delete_by_query", path: BY_QUERY, parameters: &delete_parameters(KEY_IN_QUERY), ..DELETE };
