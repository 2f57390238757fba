//! Error responses as RFC 9457 problem details: a machine-readable code, a description and a hint.

use std::borrow::Cow;

use axum_core::response::{IntoResponse, Response};
use chinwag_client::{ErrorCode, OperationId, RequestError};
use chinwag_protocol::wire::ErrorResponse;
use hyper::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use super::response::json;
use crate::shared::limits::RETRY_DELAY;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";

/// The documentation of one error code of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorDescription {
    /// The `code` field of the response.
    pub code: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// The condition that causes the error.
    pub meaning: &'static str,
    /// Whether a write that fails with this code may have been applied.
    pub may_be_applied: bool,
    /// The general remedy. A response may contain a more specific hint.
    pub hint: &'static str,
}

/// Returns all error codes of the HTTP API, ordered by HTTP status.
pub fn error_codes() -> impl Iterator<Item = ErrorDescription> {
    Code::ALL.iter().map(|code| code.description())
}

/// Defines [`Code`] from entries of the form `Variant("name", STATUS), "meaning", "hint";`, so that no code
/// can be missing from the documentation.
macro_rules! define_codes {
    ($($variant:ident($name:literal, $status:ident), $meaning:literal, $hint:literal;)*) => {
        /// The machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
        pub(crate) enum Code {
            $(#[serde(rename = $name)] $variant,)*
        }

        impl Code {
            const ALL: &[Self] = &[$(Self::$variant),*];

            pub(crate) fn status(self) -> StatusCode {
                match self {
                    $(Self::$variant => StatusCode::$status,)*
                }
            }

            pub(crate) fn description(self) -> ErrorDescription {
                let (code, meaning, hint) = match self {
                    $(Self::$variant => ($name, $meaning, $hint),)*
                };
                let may_be_applied = self == Self::Unknown;
                ErrorDescription { code, status: self.status().as_u16(), meaning, may_be_applied, hint }
            }
        }
    };
}

define_codes! {
    Invalid("invalid", BAD_REQUEST),
        "A query parameter, a header or the body is malformed.",
        "Correct the request. The API is described at /v1/openapi.json.";
    Unauthorized("unauthorized", UNAUTHORIZED),
        "The bearer token is missing, invalid, expired or revoked.",
        "Send `Authorization: Bearer TOKEN` with a token from `chinwag auth credential create`.";
    Forbidden("forbidden", FORBIDDEN),
        "The token does not permit this operation, bucket or key.",
        "Create a token with the required access with `chinwag auth credential create`.";
    NoValue("no-value", NOT_FOUND),
        "The key does not exist, was deleted or has expired.",
        "To create the key, send a PUT. Include this response's Chinwag-Context header if there is one.";
    NoBucket("no-bucket", NOT_FOUND),
        "The bucket does not exist.",
        "Use the bucket `default`, or create the bucket with `chinwag bucket create`.";
    NoRoute("no-route", NOT_FOUND),
        "No endpoint exists at this path.",
        "Keys are at `/v1/buckets/BUCKET/keys/KEY`. All endpoints are listed at /v1/openapi.json.";
    NoMethod("no-method", METHOD_NOT_ALLOWED),
        "The endpoint does not support this HTTP method.",
        "Use one of the methods in the Allow header.";
    TooSlow("too-slow", REQUEST_TIMEOUT),
        "The request body did not arrive in time.",
        "Check the network connection, and retry the request.";
    WrongKind("wrong-kind", CONFLICT),
        "The bucket's kind does not support the operation or one of its headers.",
        "Use Chinwag-Context in a siblings bucket, If-Match in a register bucket, and POST in a typed \
         or register bucket.";
    WrongType("wrong-type", CONFLICT),
        "The operation does not apply to the type of the key's value.",
        "Use another key, or delete this key first.";
    Conflict("conflict", CONFLICT),
        "A raw value was requested, but the key has several siblings or a conflicting delete.",
        "Read the siblings as JSON from `/v1/buckets/BUCKET/keys/KEY`, merge them, and write the result.";
    NotIdempotent("not-idempotent", CONFLICT),
        "The request has an Idempotency-Key, but a repetition of this request could not be recognized.",
        "Remove the header, and check the result before you repeat the request after an unknown outcome.";
    ContextRequired("context-required", CONFLICT),
        "A delete in a siblings bucket has no causal context.",
        "GET the key first, and send the Chinwag-Context header of that response with the DELETE.";
    Refused("refused", CONFLICT),
        "The request exceeds a limit of the bucket, combines incompatible options, or has an invalid key, \
         context or session token.",
        "Correct the request before you retry. An identical request will fail again.";
    DataAtRisk("data-at-risk", CONFLICT),
        "The removal of the node could lose acknowledged writes.",
        "Restart one of the failed nodes, or accept the loss with the query parameter `data_is_lost`.";
    DependencyLost("dependency-lost", GONE),
        "The session depends on writes that all replicas have lost.",
        "Start a new session, or ask an operator to accept the loss with `chinwag get --accept-loss`.";
    Mismatch("mismatch", PRECONDITION_FAILED),
        "The register does not satisfy If-Match or If-None-Match.",
        "Read the register again, and retry with its current ETag.";
    TooLarge("too-large", PAYLOAD_TOO_LARGE),
        "The request body exceeds the size limit.",
        "Send a smaller value, or split the batch.";
    TooMuch("too-much", TOO_MANY_REQUESTS),
        "Too many requests or too much data are in flight.",
        "Reduce the number of concurrent requests, and retry after a short delay.";
    SessionTooLarge("session-too-large", REQUEST_HEADER_FIELDS_TOO_LARGE),
        "The session token would exceed its size limit.",
        "Retry when all nodes are up, or start a new session.";
    Unavailable("unavailable", SERVICE_UNAVAILABLE),
        "Too few replicas are available, or the node is starting or stopping.",
        "Retry the request on this node or another node.";
    Overloaded("overloaded", SERVICE_UNAVAILABLE),
        "The node has reached a limit on its requests or queued writes.",
        "Retry after a short delay, or on another node.";
    DiskFull("disk-full", SERVICE_UNAVAILABLE),
        "Too few replicas accept the write, and at least one of them has a full disk.",
        "Free space on the full disk, or enlarge the disk.";
    DependencyNotMet("dependency-not-met", SERVICE_UNAVAILABLE),
        "No replica that responded in time has the writes on which the session depends.",
        "Retry the request with a longer timeout or on another node.";
    Unknown("unknown", GATEWAY_TIMEOUT),
        "The write timed out or was interrupted, so its outcome is unknown.",
        "In a siblings or register bucket, retry with the same Idempotency-Key. For a register, you can instead \
         send the `operation` field as the Chinwag-Operation header. Otherwise, read the key before you repeat \
         the write.";
}

impl Code {
    /// Returns true for `Unavailable` and its special cases. See [`ErrorCode::is_unavailable`].
    pub(crate) fn is_unavailable(self) -> bool {
        matches!(self, Self::Unavailable | Self::Overloaded | Self::DiskFull)
    }
}

impl From<ErrorCode> for Code {
    fn from(code: ErrorCode) -> Self {
        match code {
            ErrorCode::Invalid => Self::Refused,
            ErrorCode::WrongKind => Self::WrongKind,
            ErrorCode::Unavailable => Self::Unavailable,
            ErrorCode::Unknown | ErrorCode::Internal => Self::Unknown,
            ErrorCode::DependencyNotMet => Self::DependencyNotMet,
            ErrorCode::DependencyLost => Self::DependencyLost,
            ErrorCode::TokenTooLarge => Self::SessionTooLarge,
            ErrorCode::Unauthenticated => Self::Unauthorized,
            ErrorCode::Forbidden => Self::Forbidden,
            ErrorCode::Overloaded => Self::Overloaded,
            ErrorCode::DiskFull => Self::DiskFull,
            ErrorCode::DataAtRisk => Self::DataAtRisk,
        }
    }
}

/// The description of a failed request (RFC 9457).
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Problem {
    /// The reason phrase of the HTTP status.
    title: &'static str,
    status: u16,
    pub(crate) code: Code,
    /// A description of the error.
    pub(crate) detail: String,
    /// A suggested remedy.
    hint: Cow<'static, str>,
    outcome: Outcome,
    /// The operation id of a register change whose outcome is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    operation: Option<String>,
}

/// Whether the request may have changed anything.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    NotApplied,
    Unknown,
}

impl Problem {
    /// Creates a problem with the code's general hint.
    pub(crate) fn new(code: Code, detail: impl Into<String>) -> Self {
        let ErrorDescription { status, may_be_applied, hint, .. } = code.description();
        Self {
            title: code.status().canonical_reason().unwrap_or_default(),
            status,
            code,
            detail: detail.into(),
            hint: Cow::Borrowed(hint),
            outcome: if may_be_applied { Outcome::Unknown } else { Outcome::NotApplied },
            operation: None,
        }
    }

    /// Replaces the hint with `hint`, which has no final period.
    pub(crate) fn with_hint(self, hint: impl AsRef<str>) -> Self {
        Self { hint: to_sentence(hint.as_ref()).into(), ..self }
    }

    pub(crate) fn unknown_outcome(id: OperationId, reason: String) -> Self {
        Self { operation: Some(id.to_string()), ..Self::new(Code::Unknown, reason) }
    }

    /// Converts the error of a read. A read changes nothing, so an unknown outcome is reported as
    /// "unavailable".
    pub(crate) fn from_read_error(error: RequestError) -> Self {
        match error.code().into() {
            Code::Unknown => Self::from_error(Code::Unavailable, &error),
            code => Self::from_error(code, &error),
        }
    }

    pub(crate) fn from_write_error(error: RequestError) -> Self {
        match error.code().into() {
            // The general hint explains how to retry safely, which matters more than the remedy for the
            // cause.
            Code::Unknown => Self::new(Code::Unknown, error.message()),
            code => Self::from_error(code, &error),
        }
    }

    /// Creates a problem with the message of `error`, and with the node's hint if there is one. The hints of
    /// other errors concern the gateway's own connection, which an HTTP client cannot change.
    pub(crate) fn from_error(code: Code, error: &RequestError) -> Self {
        let problem = Self::new(code, error.message());
        match error {
            RequestError::Response(ErrorResponse { hint: Some(hint), .. }) => problem.with_hint(hint),
            _ => problem,
        }
    }
}

impl From<ErrorResponse> for Problem {
    fn from(error: ErrorResponse) -> Self {
        Self::from_write_error(error.into())
    }
}

impl From<base64::DecodeError> for Problem {
    fn from(error: base64::DecodeError) -> Self {
        Self::new(Code::Refused, format!("invalid base64: {error}"))
    }
}

/// Capitalizes `hint` and appends a period.
fn to_sentence(hint: &str) -> String {
    let mut characters = hint.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).chain(['.']).collect()
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.code.status(), [(CONTENT_TYPE, MEDIA_TYPE)], json(&self)).into_response();
        let header = match self.code {
            Code::Unauthorized => Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            Code::TooMuch
            | Code::Unavailable
            | Code::Overloaded
            | Code::DiskFull
            | Code::DependencyNotMet => Some((RETRY_AFTER, RETRY_DELAY.as_secs().into())),
            _ => None,
        };
        response.headers_mut().extend(header);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_code_and_hint_of_a_node_reach_the_response() {
        for (code, name, status) in [
            (ErrorCode::Overloaded, "overloaded", 503),
            (ErrorCode::DiskFull, "disk-full", 503),
            (ErrorCode::DataAtRisk, "data-at-risk", 409),
        ] {
            let problem = Problem::from(ErrorResponse::new(code, "the cause").with_hint("the remedy"));
            let body = serde_json::to_value(&problem).unwrap();
            let fields = ["code", "detail", "hint", "outcome"].map(|field| body[field].as_str().unwrap());
            assert_eq!(fields, [name, "the cause", "The remedy.", "not-applied"]);
            let response = problem.into_response();
            assert_eq!(response.status(), status);
            assert_eq!(response.headers().contains_key(RETRY_AFTER), status == 503);
        }
    }
}
