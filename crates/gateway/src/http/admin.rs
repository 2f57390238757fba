//! The administrative endpoints for buckets and nodes. All of them are idempotent.

use std::time::Duration;

use axum_core::response::IntoResponse;
use chinwag_client::RequestError;
use chinwag_client::admin::{BucketKind, BucketSettings, RebalancePlan, RingChange};
use chinwag_protocol::wire::{N_MAX, VALUE_BYTES_LIMIT};
use hyper::http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{Access, ApiCall, HandlerResult, NAME_SEGMENT};
use super::parameters::{FLAG_SCHEMA, Parameter, ParameterLocation, parameter};
use super::problem::{Code, Problem};
use super::response::json;
use super::route::{ResponseSpec, Route, json_of};

/// The settings of a bucket. A request may omit any field, which keeps the current value or selects the default.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BucketDefinition {
    /// How concurrent writes are resolved. The default is `siblings`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<BucketKind>,
    /// The replication factor, 1 to 15. The default is the cluster's. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = N_MAX))]
    n: Option<u8>,
    /// The time to live of future writes, in milliseconds. The default is 0, which means no expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    /// The maximum size of a value in bytes, up to 2 MiB. The default is each node's own limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = VALUE_BYTES_LIMIT))]
    value_bytes_max: Option<usize>,
    /// The maximum number of siblings of a key (100 by default), or of elements of a typed key (1,024).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = usize::MAX))]
    siblings_max: Option<usize>,
    /// The database number with which Redis clients select the bucket. By default, there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u32>,
    /// Whether a typed bucket accepts conditional writes, although several concurrent ones may succeed. The
    /// default is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    loose_conditions: Option<bool>,
}

impl BucketDefinition {
    fn into_settings(self, name: String) -> BucketSettings {
        let Self { kind, n, ttl_ms, value_bytes_max, siblings_max, db, loose_conditions } = self;
        let ttl = ttl_ms.map(Duration::from_millis);
        BucketSettings { name, kind, n, ttl, value_bytes_max, siblings_max, db, loose_conditions }
    }

    /// Returns the definition of the bucket `name` among `buckets`.
    fn find(buckets: Vec<BucketSettings>, name: &str) -> Result<Self, Problem> {
        let found = buckets.into_iter().find(|bucket| bucket.name == name);
        let BucketSettings { name: _, kind, n, ttl, value_bytes_max, siblings_max, db, loose_conditions } =
            found.ok_or_else(|| Problem::new(Code::NoBucket, format!("bucket {name:?} does not exist")))?;
        let ttl_ms = ttl.map(|ttl| ttl.as_millis().try_into().unwrap_or(u64::MAX));
        Ok(Self { kind, n, ttl_ms, value_bytes_max, siblings_max, db, loose_conditions })
    }
}

const BUCKET: Parameter = parameter(
    ParameterLocation::Path,
    "name",
    r#"{"type": "string", "minLength": 1}"#,
    "The bucket's name: 1 to 64 letters, digits, `.`, `_` or `-`.",
);
const NODE: Parameter = Parameter { description: "The node's name.", ..BUCKET };
const DRY_RUN: Parameter =
    parameter(ParameterLocation::Query, "dry_run", FLAG_SCHEMA, "Return the plan without changing anything.");
const DATA_IS_LOST: Parameter = parameter(
    ParameterLocation::Query,
    "data_is_lost",
    FLAG_SCHEMA,
    "Remove the node even if acknowledged writes may be lost with it.",
);

pub(crate) const GET_BUCKET: Route = Route {
    id: "get_bucket",
    summary: "Read a bucket's settings",
    method: "GET",
    path: "/v1/admin/buckets/{name}",
    access: Access::BucketAdmin,
    parameters: &[BUCKET],
    body: None,
    responses: &[ResponseSpec(200, "The bucket's settings.", &[json_of::<BucketDefinition>()], &[])],
    problems: &[Code::NoBucket, Code::Unavailable],
    handler: |call| Box::pin(async move { Ok(json(&current_definition(&call).await?)) }),
};

pub(crate) const CREATE_BUCKET: Route = Route {
    id: "create_bucket",
    summary: "Create a bucket, unless it exists with the same settings",
    method: "PUT",
    body: Some(json_of::<BucketDefinition>()),
    problems: &[Code::NoBucket, Code::Refused, Code::Unavailable, Code::Unknown],
    handler: |call| Box::pin(create_bucket(call)),
    ..GET_BUCKET
};

pub(crate) const SET_BUCKET: Route = Route {
    id: "set_bucket",
    summary: "Change a bucket's settings",
    method: "PATCH",
    body: Some(json_of::<BucketDefinition>()),
    handler: |call| Box::pin(set_bucket(call)),
    ..CREATE_BUCKET
};

pub(crate) const DELETE_BUCKET: Route = Route {
    id: "delete_bucket",
    summary: "Delete a bucket and all its keys",
    method: "DELETE",
    body: None,
    responses: &[ResponseSpec(
        204,
        "The bucket is deleted. The nodes free its space in the background.",
        &[],
        &[],
    )],
    handler: |call| Box::pin(delete_bucket(call)),
    ..CREATE_BUCKET
};

pub(crate) const JOIN: Route = Route {
    id: "join_node",
    summary: "Add a waiting node to the ring, or cancel its decommission",
    method: "POST",
    path: "/v1/admin/nodes/{name}/join",
    access: Access::Admin,
    parameters: &[NODE, DRY_RUN],
    body: None,
    responses: &[ResponseSpec(
        200,
        "The plan. The partitions move afterward, and /v1/status shows the progress.",
        &[json_of::<RebalancePlan>()],
        &[],
    )],
    problems: &[Code::Refused, Code::Unavailable, Code::Unknown],
    handler: |call| Box::pin(change_ring(call, |change| &mut change.join)),
};

pub(crate) const DECOMMISSION: Route = Route {
    id: "decommission_node",
    summary: "Make a running node hand off its data and stop",
    path: "/v1/admin/nodes/{name}/decommission",
    handler: |call| Box::pin(change_ring(call, |change| &mut change.leave)),
    ..JOIN
};

pub(crate) const REMOVE: Route = Route {
    id: "remove_node",
    summary: "Remove a dead node, and copy its partitions from the other replicas",
    path: "/v1/admin/nodes/{name}/remove",
    parameters: &[NODE, DRY_RUN, DATA_IS_LOST],
    handler: |call| Box::pin(change_ring(call, |change| &mut change.remove)),
    ..JOIN
};

fn name(call: &ApiCall) -> String {
    call.path_segment(NAME_SEGMENT).into_owned()
}

async fn current_definition(call: &ApiCall) -> Result<BucketDefinition, Problem> {
    BucketDefinition::find(
        call.client().admin().buckets().await.map_err(Problem::from_read_error)?,
        &name(call),
    )
}

async fn create_bucket(call: ApiCall) -> HandlerResult {
    let settings = call.json::<BucketDefinition>()?.into_settings(name(&call));
    let buckets = call.client().admin().create_bucket(settings).await.map_err(change_failed)?;
    Ok(json(&BucketDefinition::find(buckets, &name(&call))?))
}

async fn set_bucket(call: ApiCall) -> HandlerResult {
    let settings = call.json::<BucketDefinition>()?.into_settings(name(&call));
    match call.client().admin().set_bucket(settings).await {
        Ok(buckets) => Ok(json(&BucketDefinition::find(buckets, &name(&call))?)),
        Err(error) => Err(bucket_change_failed(&call, error).await),
    }
}

async fn delete_bucket(call: ApiCall) -> HandlerResult {
    if let Err(error) = call.client().admin().delete_bucket(name(&call)).await {
        return Err(bucket_change_failed(&call, error).await);
    }
    call.gateway.forget_bucket_kind(&name(&call));
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Requests a ring change. `nodes` selects the list to which the node in the path is added.
async fn change_ring(call: ApiCall, nodes: fn(&mut RingChange) -> &mut Vec<String>) -> HandlerResult {
    let mut change = RingChange {
        dry_run: call.flag(DRY_RUN.name)?,
        data_is_lost: call.flag(DATA_IS_LOST.name)?,
        ..RingChange::default()
    };
    nodes(&mut change).push(name(&call));
    Ok(json(&call.client().admin().change_ring(change).await.map_err(change_failed)?))
}

/// Like [`change_failed`], but reports a bucket that does not exist with its own code.
async fn bucket_change_failed(call: &ApiCall, error: RequestError) -> Problem {
    if matches!(error, RequestError::Invalid(_))
        && let Err(problem @ Problem { code: Code::NoBucket, .. }) = current_definition(call).await
    {
        return problem;
    }
    change_failed(error)
}

fn change_failed(error: RequestError) -> Problem {
    match Problem::from_write_error(error) {
        problem @ Problem { code: Code::Unknown, .. } => problem.with_hint("the request is safe to repeat"),
        problem => problem,
    }
}
