//! Error responses as RFC 9457 problem details: a machine-readable code, a description and a hint.

use axum_core::response::{IntoResponse, Response};
use chinwag_client::{OperationId, RequestError};
use hyper::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";

/// The kind of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Code {
    Invalid,
    Unauthorized,
    Forbidden,
    NoValue,
    NoBucket,
    NoRoute,
    NoMethod,
    TooSlow,
    WrongKind,
    Refused,
    DependencyLost,
    Mismatch,
    TooLarge,
    TooMuch,
    SessionTooLarge,
    Unavailable,
    DependencyNotMet,
    Unknown,
}

impl Code {
    /// Returns the HTTP status and the hint for this code.
    pub(crate) const fn status_and_hint(self) -> (StatusCode, &'static str) {
        match self {
            Self::Invalid => (StatusCode::BAD_REQUEST, "Mend the request; /v1/openapi.json describes it."),
            Self::Unauthorized => (
                StatusCode::UNAUTHORIZED,
                "Send `Authorization: Bearer TOKEN`, with a token from `chinwag token new`.",
            ),
            Self::Forbidden => (StatusCode::FORBIDDEN, "Use a token that allows this."),
            Self::NoValue => {
                (StatusCode::NOT_FOUND, "Put a value, with this answer's Chinwag-Context if it has one.")
            }
            Self::NoBucket => {
                (StatusCode::NOT_FOUND, "Use the bucket `default`, or make one with `chinwag bucket create`.")
            }
            Self::NoRoute => (
                StatusCode::NOT_FOUND,
                "Keys are at /v1/buckets/BUCKET/keys/KEY; /v1/openapi.json has the rest.",
            ),
            Self::NoMethod => (StatusCode::METHOD_NOT_ALLOWED, "Use one of the methods in the header Allow."),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "Send it again, faster."),
            Self::WrongKind => (
                StatusCode::CONFLICT,
                "Siblings take Chinwag-Context, registers take If-Match, lww takes neither.",
            ),
            Self::Refused => (
                StatusCode::CONFLICT,
                "It does not fit this cluster, bucket or key: do not repeat it as it is.",
            ),
            Self::DependencyLost => {
                (StatusCode::GONE, "Begin a new session, or have an operator accept the loss.")
            }
            Self::Mismatch => (StatusCode::PRECONDITION_FAILED, "Get the register, and decide anew."),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "Send less."),
            Self::TooMuch => (StatusCode::TOO_MANY_REQUESTS, "Send less at once, and try again."),
            Self::SessionTooLarge => (
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "Try again once all members are up, or begin a new session.",
            ),
            Self::Unavailable | Self::DependencyNotMet => {
                (StatusCode::SERVICE_UNAVAILABLE, "Try again, here or at another member.")
            }
            Self::Unknown => (
                StatusCode::GATEWAY_TIMEOUT,
                "Repeat a register's change with its Idempotency-Key, or with its `operation` as Chinwag-Operation. Read any \
                 other key before you repeat the write.",
            ),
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
    hint: &'static str,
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
    pub(crate) fn new(code: Code, detail: impl Into<String>) -> Self {
        let (status, hint) = code.status_and_hint();
        let outcome = if code == Code::Unknown { Outcome::Unknown } else { Outcome::NotApplied };
        let title = status.canonical_reason().unwrap_or_default();
        Self { title, status: status.as_u16(), code, detail: detail.into(), hint, outcome, operation: None }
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
            RequestError::Connect { .. } | RequestError::Unavailable(_) => {
                Self::new(Code::Unavailable, error.to_string())
            }
            RequestError::DependencyNotMet(detail) => Self::new(Code::DependencyNotMet, detail),
            RequestError::DependencyLost(detail) => Self::new(Code::DependencyLost, detail),
            RequestError::TokenTooLarge(detail) => Self::new(Code::SessionTooLarge, detail),
            RequestError::Unknown(detail) => Self::new(Code::Unknown, detail),
            RequestError::Internal(_) | RequestError::Protocol(_) => {
                Self::new(Code::Unknown, error.to_string())
            }
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response =
            (self.code.status_and_hint().0, [(CONTENT_TYPE, MEDIA_TYPE)], crate::call::json(&self))
                .into_response();
        let header = match self.code {
            Code::Unauthorized => Some((WWW_AUTHENTICATE, "Bearer")),
            Code::TooMuch | Code::Unavailable | Code::DependencyNotMet => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        response.headers_mut().extend(header.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}
