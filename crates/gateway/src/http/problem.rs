//! Error responses as RFC 9457 problem details: a machine-readable code, a description and a hint.

use std::borrow::Cow;

use axum_core::response::{IntoResponse, Response};
use chinwag_client::wire::ErrorResponse;
use chinwag_client::{OperationId, RequestError, split_hint};
use hyper::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use super::response::json;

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
         bucket.";
    WrongType("wrong-type", CONFLICT),
        "The operation does not apply to the type of the key's value.",
        "Use another key, or delete this key first.";
    ContextRequired("context-required", CONFLICT),
        "A delete in a siblings bucket has no causal context.",
        "GET the key first, and send the Chinwag-Context header of that response with the DELETE.";
    Refused("refused", CONFLICT),
        "The request exceeds a limit of the bucket, combines incompatible options, or has an invalid key, \
         context or session token.",
        "Correct the request before you retry. An identical request will fail again.";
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
        "Too few replicas are available, or the node is overloaded, starting or stopping.",
        "Retry the request on this node or another node.";
    DependencyNotMet("dependency-not-met", SERVICE_UNAVAILABLE),
        "No replica that responded in time has the writes on which the session depends.",
        "Retry the request with a longer timeout or on another node.";
    Unknown("unknown", GATEWAY_TIMEOUT),
        "The write timed out or was interrupted, so its outcome is unknown.",
        "For a register, retry with the same Idempotency-Key, or send the `operation` field as the \
         Chinwag-Operation header. For any other key, read the key before you repeat the write.";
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
    /// Creates a problem. Its hint is the one in `message`, if any, and otherwise the code's general hint.
    pub(crate) fn new(code: Code, message: impl AsRef<str>) -> Self {
        let (detail, specific_hint) = split_hint(message.as_ref());
        let ErrorDescription { status, may_be_applied, hint, .. } = code.description();
        Self {
            title: code.status().canonical_reason().unwrap_or_default(),
            status,
            code,
            detail: detail.to_owned(),
            hint: specific_hint.map_or(Cow::Borrowed(hint), |hint| to_sentence(hint).into()),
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
        match Self::from_write_error(error) {
            Self { code: Code::Unknown, detail, .. } => Self::new(Code::Unavailable, detail),
            problem => problem,
        }
    }

    pub(crate) fn from_write_error(error: RequestError) -> Self {
        match error {
            RequestError::Invalid(detail) => Self::new(Code::Refused, detail),
            RequestError::WrongKind(detail) => Self::new(Code::WrongKind, detail),
            RequestError::Connect { .. } => Self::new(Code::Unavailable, error.to_string()),
            RequestError::Unavailable(detail) => Self::new(Code::Unavailable, detail),
            RequestError::DependencyNotMet(detail) => Self::new(Code::DependencyNotMet, detail),
            RequestError::DependencyLost(detail) => Self::new(Code::DependencyLost, detail),
            RequestError::TokenTooLarge(detail) => Self::new(Code::SessionTooLarge, detail),
            RequestError::Unauthenticated(detail) => Self::new(Code::Unauthorized, detail),
            RequestError::Forbidden(detail) => Self::new(Code::Forbidden, detail),
            RequestError::Unknown(cause) => Self::new(Code::Unknown, cause.to_string()),
            RequestError::Internal(_) | RequestError::Protocol(_) => {
                Self::new(Code::Unknown, error.to_string())
            }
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
            Code::Unauthorized => Some((WWW_AUTHENTICATE, "Bearer")),
            Code::TooMuch | Code::Unavailable | Code::DependencyNotMet => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        response.headers_mut().extend(header.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}
