//! The administrative endpoints for roles and credentials.

use std::collections::BTreeSet;
use std::time::Duration;

use axum_core::response::IntoResponse;
use chinwag_client::RequestError;
use chinwag_client::auth::{AccessToken, CredentialKind, CredentialSettings, Grant, PolicyChangeReport};
use hyper::http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use super::call::{Access, ApiCall, HandlerResult, NAME_SEGMENT};
use super::parameters::{ParameterLocation, parameter};
use super::problem::{Code, Problem};
use super::response::json;
use super::route::{ResponseSpec, Route, json_of};
use crate::documents::{CreatedCredential, CredentialList, RoleList};

/// The definition of a role.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RoleDefinition {
    /// Each grant is `monitor`, `LEVEL:BUCKET` or `LEVEL:BUCKET/PREFIX`. The level is `read`, `write` or `admin`,
    /// and the bucket `*` stands for all buckets.
    #[schemars(with = "Vec<String>", inner(pattern(Grant::PATTERN)))]
    grants: Vec<Grant>,
}

/// The settings of a new credential.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewCredential {
    /// The credential's name: 1 to 64 letters, digits, `.`, `_` or `-`.
    name: String,
    /// The names of existing roles.
    roles: BTreeSet<String>,
    /// The default is `token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<CredentialKind>,
    /// The credential's lifetime in seconds, up to 100 years. By default, the credential never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_in_seconds: Option<u64>,
}

pub(crate) const LIST_ROLES: Route = Route {
    id: "list_roles",
    summary: "List the roles",
    method: "GET",
    path: "/v1/admin/roles",
    access: Access::Admin,
    parameters: &[],
    body: None,
    responses: &[ResponseSpec(200, "The roles and their grants.", &[json_of::<RoleList>()], &[])],
    problems: &[Code::Refused, Code::Unavailable],
    handler: |call| Box::pin(list_roles(call)),
};

pub(crate) const DELETE_ROLE: Route = Route {
    id: "delete_role",
    summary: "Delete a role that no active credential has",
    method: "DELETE",
    path: "/v1/admin/roles/{name}",
    parameters: &[parameter(
        ParameterLocation::Path,
        "name",
        r#"{"type": "string", "minLength": 1, "examples": ["shop"]}"#,
        "The name: 1 to 64 letters, digits, `.`, `_` or `-`.",
    )],
    responses: &[
        ResponseSpec(200, "All nodes have applied the change.", &[json_of::<PolicyChangeReport>()], &[]),
        ResponseSpec(
            202,
            "Some nodes have not confirmed the change.",
            &[json_of::<PolicyChangeReport>()],
            &[],
        ),
    ],
    problems: &[Code::Refused, Code::Unavailable, Code::Unknown],
    handler: |call| Box::pin(delete_role(call)),
    ..LIST_ROLES
};

pub(crate) const SET_ROLE: Route = Route {
    id: "set_role",
    summary: "Create a role, or replace its grants",
    method: "PUT",
    body: Some(json_of::<RoleDefinition>()),
    handler: |call| Box::pin(set_role(call)),
    ..DELETE_ROLE
};

pub(crate) const LIST: Route = Route {
    id: "list_credentials",
    summary: "List the credentials",
    path: "/v1/admin/credentials",
    responses: &[ResponseSpec(200, "The credentials, without tokens.", &[json_of::<CredentialList>()], &[])],
    handler: |call| Box::pin(list(call)),
    ..LIST_ROLES
};

pub(crate) const CREATE: Route = Route {
    id: "create_credential",
    summary: "Create a credential",
    method: "POST",
    body: Some(json_of::<NewCredential>()),
    responses: &[ResponseSpec(201, "The credential was created.", &[json_of::<CreatedCredential>()], &[])],
    problems: DELETE_ROLE.problems,
    handler: |call| Box::pin(create(call)),
    ..LIST
};

pub(crate) const REVOKE: Route = Route {
    id: "revoke_credential",
    summary: "Revoke a credential",
    path: "/v1/admin/credentials/{name}",
    handler: |call| Box::pin(revoke(call)),
    ..DELETE_ROLE
};

async fn list_roles(call: ApiCall) -> HandlerResult {
    let policy = call.client().admin().access_policy().await.map_err(Problem::from_read_error)?;
    Ok(json(&RoleList { roles: policy.roles().collect() }))
}

async fn set_role(call: ApiCall) -> HandlerResult {
    let RoleDefinition { grants } = call.json()?;
    respond(call.client().admin().set_role(&call.path_segment(NAME_SEGMENT), grants).await)
}

async fn delete_role(call: ApiCall) -> HandlerResult {
    respond(call.client().admin().delete_role(&call.path_segment(NAME_SEGMENT)).await)
}

async fn list(call: ApiCall) -> HandlerResult {
    let policy = call.client().admin().access_policy().await.map_err(Problem::from_read_error)?;
    let now_ms = call.gateway.settings.authorizer.now_ms();
    Ok(json(&CredentialList { credentials: policy.credentials(now_ms).collect() }))
}

async fn create(call: ApiCall) -> HandlerResult {
    let NewCredential { name, roles, kind, expires_in_seconds } = call.json()?;
    let settings = CredentialSettings { name, roles, lifetime: expires_in_seconds.map(Duration::from_secs) };
    let created = call.client().admin().create_credential(settings, kind.unwrap_or_default()).await;
    let (token, report) =
        created.map_err(|error| failed(error, "revoke the credential, and then create it again"))?;
    let body = CreatedCredential { token: token.as_ref().map(AccessToken::expose), report };
    Ok((StatusCode::CREATED, json(&body)).into_response())
}

async fn revoke(call: ApiCall) -> HandlerResult {
    respond(call.client().admin().revoke_credential(&call.path_segment(NAME_SEGMENT)).await)
}

fn respond(result: Result<PolicyChangeReport, RequestError>) -> HandlerResult {
    let report = result.map_err(|error| failed(error, "repeat the request, which is idempotent"))?;
    let status = if report.unconfirmed_nodes.is_empty() { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, json(&report)).into_response())
}

fn failed(error: RequestError, hint_if_unknown: &str) -> Problem {
    let problem = Problem::from_write_error(error);
    if problem.code == Code::Unknown { problem.with_hint(hint_if_unknown) } else { problem }
}
