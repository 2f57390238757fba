//! The headers with which a change of a register states its condition and identifies its earlier attempts.

use std::time::Duration;

use axum_core::response::{IntoResponse, Response};
use chinwag_client::admin::BucketKind;
use chinwag_client::{Expectation, OperationId, RegisterChange, RegisterError};
use chinwag_protocol::stall::WriteScope;
use hyper::http::HeaderName;
use hyper::http::header::{IF_MATCH, IF_NONE_MATCH};

use super::call::{ApiCall, malformed_header};
use super::idempotency::IdempotencyKey;
use super::problem::{Code, Problem};
use super::response::{EntityTag, with_etag};

const OPERATION: HeaderName = HeaderName::from_static("chinwag-operation");
const RETRY_AGE: HeaderName = HeaderName::from_static("chinwag-retry-age");

/// The condition and the identity of a change.
pub(crate) struct ChangeHeaders {
    pub(crate) expect: Option<Expectation>,
    retry: RetryIdentity,
}

/// How a write identifies its earlier attempts.
enum RetryIdentity {
    None,
    /// The `operation` of an earlier response.
    Operation(OperationId),
    /// An `Idempotency-Key`, and the time since the first attempt if the client knows of one. A proxy may
    /// have made attempts that the client does not know of.
    Keyed {
        key: IdempotencyKey,
        age: Option<Duration>,
    },
}

/// The result of a change that a register has decided.
pub(crate) enum DecidedChange<T> {
    Applied(T),
    /// The response that has the register's current version.
    Mismatch(Response),
}

impl ChangeHeaders {
    pub(crate) fn from_call(call: &ApiCall) -> Result<Self, Problem> {
        let expect = match (if_match(call)?, call.header::<String>(&IF_NONE_MATCH)?.as_deref()) {
            (None, None) => None,
            (Some(expect), None) => Some(expect),
            (None, Some("*")) => Some(Expectation::Absent),
            (Some(_), Some("*")) => {
                return Err(Problem::new(
                    Code::Refused,
                    "If-Match and If-None-Match cannot be used together",
                )
                .with_hint(
                    "send If-Match to replace a version, or `If-None-Match: *` to create the register",
                ));
            }
            (_, Some(_)) => {
                return Err(Problem::new(
                    Code::Invalid,
                    "If-None-Match must be `*` in a PUT, POST or DELETE request",
                ));
            }
        };
        let age = call.header::<u32>(&RETRY_AGE)?.map(|millis| Duration::from_millis(millis.into()));
        let retry = match (IdempotencyKey::of(call)?, call.opaque_header(&OPERATION)?) {
            // The id of a keyed attempt contains the key's fingerprint, so the id honors both headers.
            (_, Some(id)) => RetryIdentity::Operation(id),
            (Some(key), None) => RetryIdentity::Keyed { key, age },
            (None, None) => RetryIdentity::None,
        };
        Ok(Self { expect, retry })
    }

    pub(crate) const fn idempotency_key(&self) -> Option<&IdempotencyKey> {
        if let RetryIdentity::Keyed { key, .. } = &self.retry { Some(key) } else { None }
    }

    /// Returns the name of a header that only the change of a single register supports.
    pub(crate) const fn register_header(&self) -> Option<&'static str> {
        match (&self.expect, &self.retry) {
            (Some(Expectation::Absent), _) => Some("If-None-Match"),
            (Some(_), _) => Some("If-Match"),
            (None, RetryIdentity::Operation(_)) => Some("Chinwag-Operation"),
            (None, _) => None,
        }
    }

    /// Sends `change` with these headers. `contents` distinguishes it from other changes with the same idempotency key.
    pub(crate) async fn send<'a, C, T>(
        &self,
        call: &ApiCall,
        scope: WriteScope,
        change: RegisterChange<'a, C>,
        contents: Option<&[u8]>,
    ) -> Result<DecidedChange<T>, Problem>
    where
        RegisterChange<'a, C>: IntoFuture<Output = Result<T, RegisterError>>,
    {
        call.reject_late_write(scope).map_err(|problem| self.unknown_if_retried(call, problem, contents))?;
        let change = match &self.retry {
            RetryIdentity::None => change,
            RetryIdentity::Operation(id) => change.repeating(*id),
            RetryIdentity::Keyed { key, age } => {
                change.idempotency_key(self.fingerprint(key, contents), *age)
            }
        };
        let change = if let Some(expect) = self.expect.clone() { change.expecting(expect) } else { change };
        match (change.await, &self.retry) {
            (Ok(applied), _) => Ok(DecidedChange::Applied(applied)),
            (Err(ref error @ RegisterError::Mismatch { ref current }), _) => {
                Ok(DecidedChange::Mismatch(with_etag(
                    Problem::new(Code::Mismatch, error.to_string()).into_response(),
                    current.as_ref().map(|it| it.version),
                )))
            }
            // The operation id can no longer be applied, so a retry is pointless.
            (Err(RegisterError::NotApplied(error)), RetryIdentity::Operation(_)) => {
                Err(Problem::from_error(Code::Refused, &error))
            }
            (Err(RegisterError::NotApplied(error)), _) => {
                Err(self.unknown_if_retried(call, Problem::from_read_error(error), contents))
            }
            (Err(RegisterError::Unknown { id, reason }), _) => {
                Err(Problem::unknown_outcome(id, reason.message()))
            }
        }
    }

    /// Turns "unavailable" into "outcome unknown" if an earlier attempt at this change may have been applied.
    pub(crate) fn unknown_if_retried(
        &self,
        call: &ApiCall,
        problem: Problem,
        contents: Option<&[u8]>,
    ) -> Problem {
        let id = match &self.retry {
            _ if !problem.code.is_unavailable() => return problem,
            RetryIdentity::None => return problem,
            RetryIdentity::Operation(id) => *id,
            RetryIdentity::Keyed { key, age } => {
                let first_sent =
                    call.gateway.settings.authorizer.now().saturating_sub(age.unwrap_or_default());
                OperationId {
                    created_at_us: first_sent.as_micros().try_into().unwrap_or(0),
                    client: self.fingerprint(key, contents),
                }
            }
        };
        Problem::unknown_outcome(id, problem.detail)
    }

    /// Returns the number by which a register recognizes this change.
    fn fingerprint(&self, key: &IdempotencyKey, contents: Option<&[u8]>) -> u64 {
        let condition = match &self.expect {
            None => Vec::new(),
            Some(Expectation::Absent) => b"absent".to_vec(),
            Some(Expectation::Version(version)) => format!("version {version}").into_bytes(),
            Some(Expectation::Value(value)) => [b"value ", &value[..]].concat(),
            Some(Expectation::Present) => b"present".to_vec(),
            Some(Expectation::AnyVersion(versions)) => format!("versions {versions:?}").into_bytes(),
        };
        key.fingerprint(&condition, contents)
    }
}

/// Returns the condition of `If-Match` (RFC 9110, section 13.1.1). A tag that is not a version matches no register.
fn if_match(call: &ApiCall) -> Result<Option<Expectation>, Problem> {
    let tags = Vec::from_iter(call.header_items(IF_MATCH).filter(|item| !item.is_empty()));
    let is_tag = |tag: &&str| {
        let opaque = tag.strip_prefix("W/").unwrap_or(tag).strip_circumfix('"', '"');
        opaque.is_some_and(|opaque| !opaque.contains('"'))
    };
    match tags[..] {
        [] if !call.headers().contains_key(IF_MATCH) => Ok(None),
        ["*"] => Ok(Some(Expectation::Present)),
        [_, ..] if tags.iter().all(is_tag) => {
            let versions =
                Vec::from_iter(tags.iter().filter_map(|tag| tag.parse().ok()).map(|EntityTag(it)| it));
            Ok(Some(if let [only] = versions[..] {
                Expectation::Version(only)
            } else {
                Expectation::AnyVersion(versions)
            }))
        }
        _ => Err(malformed_header(&IF_MATCH)),
    }
}

/// Returns the error for a `header` that a bucket of `kind` does not support.
pub(crate) fn unsupported_header(call: &ApiCall, kind: BucketKind, header: &str) -> Problem {
    Problem::new(
        Code::WrongKind,
        format!("bucket {:?} is of kind {kind}, which does not support {header}", call.bucket()),
    )
}
