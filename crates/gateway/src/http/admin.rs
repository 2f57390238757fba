//! The administrative endpoints for buckets, nodes and the cluster version. All of them are idempotent.

use axum_core::response::IntoResponse;
use chinwag_client::admin::{BucketSettings, ClusterStatus, RebalancePlan, RingChange};
use chinwag_client::{ErrorCode, RequestError};
use hyper::http::StatusCode;

use super::call::{Access, ApiCall, HandlerResult, NAME_SEGMENT};
use super::parameters::{FLAG_SCHEMA, Parameter, ParameterLocation, parameter};
use super::problem::{Code, Problem};
use super::response::json;
use super::route::{ResponseSpec, Route, json_of};
use crate::documents::BucketDocument;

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
    responses: &[ResponseSpec(200, "The bucket's settings.", &[json_of::<BucketDocument>()], &[])],
    problems: &[Code::NoBucket, Code::Unavailable],
    handler: |call| Box::pin(async move { Ok(json(&current_settings(&call).await?)) }),
};

pub(crate) const CREATE_BUCKET: Route = Route {
    id: "create_bucket",
    summary: "Create a bucket, unless it exists with the same settings",
    method: "PUT",
    body: Some(json_of::<BucketDocument>()),
    problems: &[Code::NoBucket, Code::Refused, Code::Unavailable, Code::Unknown],
    handler: |call| Box::pin(create_bucket(call)),
    ..GET_BUCKET
};

pub(crate) const SET_BUCKET: Route = Route {
    id: "set_bucket",
    summary: "Change a bucket's settings",
    method: "PATCH",
    body: Some(json_of::<BucketDocument>()),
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
    problems: &[Code::Refused, Code::DataAtRisk, Code::Unavailable, Code::Unknown],
    handler: |call| Box::pin(change_ring(call, |change| &mut change.remove)),
    ..JOIN
};

pub(crate) const UPGRADE: Route = Route {
    id: "upgrade_cluster",
    summary: "Raise the cluster version, after which no node can go back to an older release",
    path: "/v1/admin/upgrade",
    parameters: &[],
    responses: &[ResponseSpec(200, "The cluster's status.", &[json_of::<ClusterStatus>()], &[])],
    handler: |call| {
        Box::pin(async move { Ok(json(&call.client().admin().upgrade().await.map_err(change_failed)?)) })
    },
    ..JOIN
};

fn name(call: &ApiCall) -> String {
    call.path_segment(NAME_SEGMENT).into_owned()
}

fn requested_settings(call: &ApiCall) -> Result<BucketSettings, Problem> {
    call.json::<BucketDocument>()?.into_settings(name(call)).ok_or_else(|| {
        Problem::new(Code::Refused, "the body and the path name different buckets")
            .with_hint("remove the field `name`")
    })
}

fn find_bucket(buckets: Vec<BucketSettings>, name: &str) -> Result<BucketDocument, Problem> {
    let found = buckets.into_iter().find(|bucket| bucket.name == name).map(BucketDocument::from);
    found.ok_or_else(|| Problem::new(Code::NoBucket, format!("bucket {name:?} does not exist")))
}

async fn current_settings(call: &ApiCall) -> Result<BucketDocument, Problem> {
    find_bucket(call.client().admin().buckets().await.map_err(Problem::from_read_error)?, &name(call))
}

async fn create_bucket(call: ApiCall) -> HandlerResult {
    let settings = requested_settings(&call)?;
    let buckets = call.client().admin().create_bucket(settings).await.map_err(change_failed)?;
    Ok(json(&find_bucket(buckets, &name(&call))?))
}

async fn set_bucket(call: ApiCall) -> HandlerResult {
    let settings = requested_settings(&call)?;
    match call.client().admin().set_bucket(settings).await {
        Ok(buckets) => Ok(json(&find_bucket(buckets, &name(&call))?)),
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
    if error.code() == ErrorCode::Invalid
        && let Err(problem @ Problem { code: Code::NoBucket, .. }) = current_settings(call).await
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
