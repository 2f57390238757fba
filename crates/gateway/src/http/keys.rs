//! Handlers for `GET`, `PUT` and `DELETE` of one key, for each kind of bucket.

use std::fmt::Display;
use std::io::Write as _;
use std::str::FromStr;
use std::time::Duration;

use axum_core::response::{IntoResponse, Response};
use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{Expiry, Ttl};
use chinwag_client::{
    Client, Context, Expectation, GetResult, MaxStaleness, OperationId, RegisterError, RegisterVersion,
    Session, TIMEOUT_DEFAULT, VersionedValue,
};
use chinwag_protocol::stall::WriteScope;
use hyper::http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use hyper::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;

use super::call::{ApiCall, HandlerResult};
use super::idempotency::IdempotencyKey;
use super::problem::{Code, Problem};
use super::response::json;
use crate::documents::{KeyDocument, remaining_ms};

const CONTEXT: HeaderName = HeaderName::from_static("chinwag-context");
pub(crate) const SESSION: HeaderName = HeaderName::from_static("chinwag-session");
const OPERATION: HeaderName = HeaderName::from_static("chinwag-operation");
const RETRY_AGE: HeaderName = HeaderName::from_static("chinwag-retry-age");
const STALENESS: HeaderName = HeaderName::from_static("chinwag-staleness");
const SIBLING_COUNT: HeaderName = HeaderName::from_static("chinwag-sibling-count");
const STALENESS_BOUND_MS: HeaderName = HeaderName::from_static("chinwag-staleness-bound-ms");
const TTL_MS: HeaderName = HeaderName::from_static("chinwag-ttl-ms");
/// Longer timeouts are clamped to this value.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The client and the optional session through which a request is sent.
pub(crate) struct BucketClient {
    pub(crate) client: Client,
    pub(crate) session: Option<Box<Session>>,
    pub(crate) kind: BucketKind,
}

/// A register's version in quotes. A proxy that compresses a response marks its ETag as weak with `W/`, which
/// is ignored.
struct EntityTag(RegisterVersion);

impl FromStr for EntityTag {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix("W/").unwrap_or(text);
        let version = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')?.parse().ok());
        version.map(Self).ok_or(())
    }
}

/// A duration in whole seconds or milliseconds, in the format that the OpenAPI document specifies.
pub(crate) struct DurationParameter(pub(crate) Duration);

impl FromStr for DurationParameter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let count = |unit| text.strip_suffix(unit)?.parse().ok().filter(|count| (1..100_000).contains(count));
        let timeout = count("ms").map(Duration::from_millis).or_else(|| count("s").map(Duration::from_secs));
        timeout
            .map(|duration| Self(TIMEOUT_MAX.min(duration)))
            .ok_or("expected 1 to 99999 seconds or milliseconds, such as 2s or 500ms")
    }
}

/// A time to live, such as `30m`, or `off`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct TtlParameter(pub(crate) Expiry);

impl FromStr for TtlParameter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(parse_duration_or_off(text)?.map_or(Expiry::Never, Expiry::After)))
    }
}

impl TryFrom<String> for TtlParameter {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// A maximum staleness, such as `500ms`, or `off`.
struct MaxStalenessParameter(MaxStaleness);

impl FromStr for MaxStalenessParameter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(parse_duration_or_off(text)?.map_or(MaxStaleness::Off, MaxStaleness::Bound)))
    }
}

/// Parses a positive duration with one unit. Returns `None` for `off`.
fn parse_duration_or_off(text: &str) -> Result<Option<Duration>, &'static str> {
    const UNITS_MS: [(&str, u64); 5] =
        [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    if text == "off" {
        return Ok(None);
    }
    let in_unit = |(unit, unit_ms)| {
        let count =
            text.strip_suffix(unit)?.parse().ok().filter(|count| (1..10_u64.pow(13)).contains(count))?;
        Some(Some(Duration::from_millis(u64::saturating_mul(count, unit_ms))))
    };
    UNITS_MS
        .into_iter()
        .find_map(in_unit)
        .ok_or("expected a positive whole number with the unit ms, s, m, h or d, such as 30m, or `off`")
}

/// Returns the maximum staleness that the query asks for.
pub(crate) fn max_staleness(call: &ApiCall) -> Result<MaxStaleness, Problem> {
    Ok(call.query("max_staleness")?.map(|MaxStalenessParameter(limit)| limit).unwrap_or_default())
}

/// Returns a client for the request's bucket, configured from the query, and the bucket's kind.
pub(crate) async fn client_for(call: &ApiCall) -> Result<(Client, BucketKind), Problem> {
    let timeout = call.query("timeout")?.map_or(TIMEOUT_DEFAULT, |DurationParameter(duration)| duration);
    let timeout = call.remaining(timeout)?;
    let consistency = call.query("consistency")?.unwrap_or_default();
    let strict = call.flag("strict")?;
    let settings = &call.gateway.settings;
    let for_bucket = |client: &Client| {
        client.on_behalf_of(call.principal.clone()).bucket(call.bucket()).with_timeout(timeout)
    };
    let client = for_bucket(&settings.client);
    let kind = call.bucket_kind(&call.bucket(), &client).await?;
    let client = match kind {
        BucketKind::Siblings | BucketKind::Lww | BucketKind::Typed => client,
        BucketKind::Register => for_bucket(&settings.register_client),
    };
    Ok((client.consistency(consistency).strict(strict), kind))
}

impl BucketClient {
    pub(crate) async fn from_call(call: &ApiCall) -> Result<Self, Problem> {
        let (client, kind) = client_for(call).await?;
        let session = call.header::<String>(&SESSION)?.map(|text| {
            let new_session = text.parse().map(|guarantees| client.session(guarantees));
            let session = new_session.or_else(|_no_guarantee| text.parse().map(|token| client.resume(token)));
            session.map(Box::new).map_err(|_no_token| {
                Problem::new(
                    Code::Refused,
                    "the header Chinwag-Session contains neither a session guarantee nor a session token",
                )
                .with_hint(
                    "to start a session, send a guarantee such as `causal`; to continue a session, send \
                     the Chinwag-Session header of the latest response",
                )
            })
        });
        Ok(Self { session: session.transpose()?, client, kind })
    }

    pub(crate) fn with_session(&self, mut response: Response) -> Response {
        if let Some(session) = &self.session {
            set_header(&mut response, SESSION, session.token());
        }
        response
    }
}

/// The body of the response to a get.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadFormat {
    /// A [`KeyDocument`].
    Json,
    /// The bytes of the only value.
    Raw,
}

pub(crate) async fn get(call: &ApiCall, format: ReadFormat) -> HandlerResult {
    let local = call.flag("local")?;
    let staleness = call.flag("staleness")?;
    let max_staleness = max_staleness(call)?;
    let mut bucket_client = BucketClient::from_call(call).await?;
    // The node explains why a register has no maximum staleness.
    if bucket_client.kind.has_registers() && !matches!(max_staleness, MaxStaleness::Bound(_)) {
        return Box::pin(read_register(call, bucket_client, format)).await;
    }
    let get = match &mut bucket_client.session {
        Some(session) => session.get(call.key()?),
        None => bucket_client.client.get(call.key()?),
    };
    let get = get.local(local).staleness(staleness).max_staleness(max_staleness);
    let result = get.await.map_err(Problem::from_read_error)?;
    let GetResult { ttl, staleness, staleness_bound, .. } = result;
    let context = result.context.clone();
    let mut response = match format {
        _ if !result.exists() => no_value(),
        ReadFormat::Json => json(&KeyDocument::from_get(call.key()?, result)),
        ReadFormat::Raw => only_value(result).map_or_else(Problem::into_response, raw_response),
    };
    if let Some(staleness) = staleness {
        set_header(&mut response, STALENESS, staleness);
    }
    if let Some(bound) = staleness_bound {
        set_header(&mut response, STALENESS_BOUND_MS, bound.as_millis());
    }
    Ok(bucket_client.with_session(with_ttl(with_context(response, &context), ttl)))
}

/// Returns the value of an existing key, unless that would hide a conflict.
fn only_value(
    GetResult { mut siblings, conflicting_deletes, collection, .. }: GetResult,
) -> Result<Bytes, Problem> {
    if let Some(collection) = collection {
        let detail = format!("the key holds a {}, which has no raw form", collection.value_type());
        return Err(Problem::new(Code::WrongType, detail)
            .with_hint("read the key as JSON from `/v1/buckets/BUCKET/keys/KEY`"));
    }
    let count = siblings.len() + conflicting_deletes.len();
    let only = siblings.pop().filter(|_| count == 1);
    only.map(|it| it.value)
        .ok_or_else(|| Problem::new(Code::Conflict, format!("the key has {count} siblings")))
}

async fn read_register(call: &ApiCall, mut bucket_client: BucketClient, format: ReadFormat) -> HandlerResult {
    let register = match &mut bucket_client.session {
        Some(session) => session.read(call.key()?).await,
        None => bucket_client.client.read(call.key()?).await,
    };
    let Some(register) = register.map_err(Problem::from_read_error)? else {
        return Ok(bucket_client.with_session(no_value()));
    };
    let matches_version =
        |tag: &str| tag == "*" || tag.parse().is_ok_and(|EntityTag(version)| version == register.version);
    let VersionedValue { version, ttl, .. } = register;
    let response = match format {
        _ if call.header_items(IF_NONE_MATCH).any(matches_version) => {
            StatusCode::NOT_MODIFIED.into_response()
        }
        ReadFormat::Json => json(&KeyDocument::from_register(call.key()?, Some(register))),
        ReadFormat::Raw => raw_response(register.value),
    };
    Ok(bucket_client.with_session(with_ttl(with_etag(response, Some(version)), ttl)))
}

/// Handles a put of the request's body, or a delete.
pub(crate) async fn write(call: ApiCall, is_delete: bool) -> HandlerResult {
    let expect = match (opaque_header(&call, &IF_MATCH)?, call.header::<String>(&IF_NONE_MATCH)?.as_deref()) {
        (None, None) => None,
        (Some(EntityTag(version)), None) => Some(Expectation::Version(version)),
        (None, Some("*")) => Some(Expectation::Absent),
        (Some(_), Some("*")) => {
            return Err(Problem::new(Code::Refused, "If-Match and If-None-Match cannot be used together")
                .with_hint(
                    "send If-Match to replace a version, or `If-None-Match: *` to create the register",
                ));
        }
        (_, Some(_)) => {
            return Err(Problem::new(Code::Invalid, "If-None-Match must be `*` in a PUT or DELETE request"));
        }
    };
    let context = opaque_header::<Context>(&call, &CONTEXT)?;
    let value = (!is_delete).then(|| call.body.clone());
    let expiry = call.query("ttl")?.map(|TtlParameter(expiry)| expiry);
    let write =
        WriteRequest { key: call.key()?, value, expiry, expect, retry: RetryIdentity::from_call(&call)? };
    let mut bucket_client = match BucketClient::from_call(&call).await {
        Err(problem) if write.register_header().is_some() => {
            return Err(write.unknown_if_retried(&call, problem));
        }
        bucket_client => bucket_client?,
    };
    write.check_options(&call.bucket(), bucket_client.kind, context.is_some())?;
    let response = if bucket_client.kind.has_registers() {
        write.change_register(&call, &mut bucket_client).await?
    } else {
        call.reject_late_write(WriteScope::of_put(write.value.as_ref(), context.as_ref()))?;
        let WriteRequest { key, value, retry, .. } = write;
        let fingerprint = match retry {
            RetryIdentity::Keyed { key, .. } => {
                Some(key.of_put(bucket_client.kind, context.as_ref(), value.as_deref())?)
            }
            RetryIdentity::None | RetryIdentity::Operation(_) => None,
        };
        let put = match (&mut bucket_client.session, value) {
            (Some(session), Some(value)) => session.put(key, value),
            (Some(session), None) => session.delete(key, None),
            (None, Some(value)) => bucket_client.client.put(key, value),
            (None, None) => bucket_client.client.delete(key, None),
        };
        let put = if let Some(context) = context { put.context(context) } else { put };
        let put = if let Some(expiry) = expiry { put.expiry(expiry) } else { put };
        let put = if let Some(fingerprint) = fingerprint { put.idempotency_key(fingerprint) } else { put };
        let result = put.await.map_err(Problem::from_write_error)?;
        let mut response = with_context(StatusCode::NO_CONTENT.into_response(), &result.context);
        if let Some(count) = result.sibling_count {
            set_header(&mut response, SIBLING_COUNT, count);
        }
        response
    };
    Ok(bucket_client.with_session(response))
}

/// A put or a delete.
struct WriteRequest {
    key: Bytes,
    /// `None` for a delete.
    value: Option<Bytes>,
    expiry: Option<Expiry>,
    expect: Option<Expectation>,
    retry: RetryIdentity,
}

impl WriteRequest {
    /// Returns the name of a header of this request that only registers support.
    fn register_header(&self) -> Option<&'static str> {
        match (&self.expect, &self.retry) {
            (Some(Expectation::Absent), _) => Some("If-None-Match"),
            (Some(_), _) => Some("If-Match"),
            (None, RetryIdentity::Operation(_)) => Some("Chinwag-Operation"),
            (None, _) => None,
        }
    }

    /// Fails if the request has an option that the bucket's kind does not support, or lacks a required one.
    fn check_options(&self, bucket: &str, kind: BucketKind, has_context: bool) -> Result<(), Problem> {
        let unsupported = if kind.has_registers() {
            has_context.then_some("Chinwag-Context")
        } else {
            self.register_header()
        };
        if let Some(header) = unsupported {
            let detail = format!("bucket {bucket:?} is of kind {kind}, which does not support {header}");
            return Err(Problem::new(Code::WrongKind, detail));
        }
        if kind == BucketKind::Siblings && self.value.is_none() && !has_context {
            let detail = "a delete in a siblings bucket requires a causal context";
            return Err(Problem::new(Code::ContextRequired, detail));
        }
        Ok(())
    }

    async fn change_register(&self, call: &ApiCall, bucket_client: &mut BucketClient) -> HandlerResult {
        call.reject_late_write(WriteScope::of_register_change(self.expect.as_ref()))
            .map_err(|problem| self.unknown_if_retried(call, problem))?;
        let key = self.key.clone();
        let change = match (&mut bucket_client.session, self.value.clone()) {
            (Some(session), Some(value)) => session.write(key, value),
            (Some(session), None) => session.delete_register(key),
            (None, Some(value)) => bucket_client.client.write(key, value),
            (None, None) => bucket_client.client.delete_register(key),
        };
        let change = match &self.retry {
            RetryIdentity::None => change,
            RetryIdentity::Operation(id) => change.repeating(*id),
            RetryIdentity::Keyed { key, age } => change.idempotency_key(self.fingerprint(key), *age),
        };
        let change = if let Some(expect) = self.expect.clone() { change.expecting(expect) } else { change };
        match change.expiry(self.expiry.unwrap_or(Expiry::Never)).await {
            Ok(version) => {
                Ok(with_etag(StatusCode::NO_CONTENT.into_response(), self.value.is_some().then_some(version)))
            }
            Err(ref error @ RegisterError::Mismatch { ref current }) => Ok(with_etag(
                Problem::new(Code::Mismatch, error.to_string()).into_response(),
                current.as_ref().map(|it| it.version),
            )),
            // The operation id can no longer be applied, so a retry is pointless.
            Err(RegisterError::NotApplied(error)) if matches!(self.retry, RetryIdentity::Operation(_)) => {
                Err(Problem::from_error(Code::Refused, &error))
            }
            Err(RegisterError::NotApplied(error)) => {
                Err(self.unknown_if_retried(call, Problem::from_read_error(error)))
            }
            Err(RegisterError::Unknown { id, reason }) => Err(Problem::unknown_outcome(id, reason.message())),
        }
    }

    /// Turns "unavailable" into "outcome unknown" if an earlier attempt at this change of a register may have
    /// been applied.
    fn unknown_if_retried(&self, call: &ApiCall, problem: Problem) -> Problem {
        let id = match &self.retry {
            _ if !problem.code.is_unavailable() => return problem,
            RetryIdentity::None => return problem,
            RetryIdentity::Operation(id) => *id,
            RetryIdentity::Keyed { key, age } => {
                let first_sent =
                    call.gateway.settings.authorizer.now().saturating_sub(age.unwrap_or_default());
                OperationId {
                    created_at_us: first_sent.as_micros().try_into().unwrap_or(0),
                    client: self.fingerprint(key),
                }
            }
        };
        Problem::unknown_outcome(id, problem.detail)
    }

    /// Returns the number by which a register recognizes this change.
    fn fingerprint(&self, key: &IdempotencyKey) -> u64 {
        let condition = match &self.expect {
            None => Vec::new(),
            Some(Expectation::Absent) => b"absent".to_vec(),
            Some(Expectation::Version(version)) => format!("version {version}").into_bytes(),
            Some(Expectation::Value(value)) => [b"value ", &value[..]].concat(),
        };
        key.fingerprint(&condition, self.value.as_deref())
    }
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

impl RetryIdentity {
    fn from_call(call: &ApiCall) -> Result<Self, Problem> {
        let age = call.header::<u32>(&RETRY_AGE)?.map(|millis| Duration::from_millis(millis.into()));
        Ok(match (IdempotencyKey::of(call)?, opaque_header(call, &OPERATION)?) {
            (Some(key), _) => Self::Keyed { key, age },
            (None, Some(id)) => Self::Operation(id),
            (None, None) => Self::None,
        })
    }
}

/// Parses a header whose value came from an earlier response. A truncated value gets the same error as one
/// that was issued for something else, because the remedy is the same.
fn opaque_header<T: FromStr>(call: &ApiCall, name: &HeaderName) -> Result<Option<T>, Problem> {
    let parsed = call.header::<String>(name)?.map(|it| it.parse()).transpose();
    parsed.map_err(|_malformed| {
        Problem::new(Code::Refused, format!("the header `{name}` is malformed")).with_hint(
            "send the value exactly as an earlier response returned it, including the quotes around an ETag",
        )
    })
}

/// Returns a response with one value, and with capacity for the headers that are added later.
fn raw_response(value: Bytes) -> Response {
    let mut response = Response::new(value.into());
    *response.headers_mut() = HeaderMap::with_capacity(8);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, const { HeaderValue::from_static("application/octet-stream") });
    response
}

fn no_value() -> Response {
    Problem::new(Code::NoValue, "key not found").into_response()
}

fn set_header(response: &mut Response, name: HeaderName, value: impl Display) {
    let mut buffer = [0; 128];
    let mut remaining = &mut buffer[..];
    let value = match write!(remaining, "{value}").map(|()| remaining.len()) {
        Ok(unused) => HeaderValue::from_bytes(&buffer[..buffer.len() - unused]),
        Err(_longer) => value.to_string().try_into(),
    };
    let mut value = value.expect("the header value is printable ASCII");
    // Few responses share this value, so keep it out of the HPACK table.
    value.set_sensitive(true);
    response.headers_mut().insert(name, value);
}

fn with_context(mut response: Response, context: &Context) -> Response {
    if !context.is_empty() {
        set_header(&mut response, CONTEXT, context);
    }
    response
}

fn with_ttl(mut response: Response, ttl: Option<Ttl>) -> Response {
    if let Some(ttl) = ttl {
        set_header(&mut response, TTL_MS, remaining_ms(ttl));
    }
    response
}

fn with_etag(mut response: Response, version: Option<RegisterVersion>) -> Response {
    if let Some(version) = version {
        set_header(&mut response, ETAG, format_args!("\"{version}\""));
    }
    response
}
