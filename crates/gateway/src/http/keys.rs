//! Handlers for `GET`, `PUT` and `DELETE` of one key, for each kind of bucket.

use std::time::Duration;

use axum_core::response::{IntoResponse, Response};
use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{Expiry, Ttl};
use chinwag_client::{Client, Context, GetResult, MaxStaleness, Session, TIMEOUT_DEFAULT, VersionedValue};
use chinwag_protocol::stall::WriteScope;
use hyper::http::header::{CONTENT_TYPE, IF_NONE_MATCH};
use hyper::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::call::{ApiCall, HandlerResult};
use super::duration::{MaxStalenessParameter, TimeoutParameter, TtlParameter};
use super::problem::{Code, Problem};
use super::register_change::{ChangeHeaders, DecidedChange, unsupported_header};
use super::response::{EntityTag, json, set_header, with_etag};
use crate::documents::{KeyDocument, remaining_ms};

const CONTEXT: HeaderName = HeaderName::from_static("chinwag-context");
pub(crate) const SESSION: HeaderName = HeaderName::from_static("chinwag-session");
const DEADLINE: HeaderName = HeaderName::from_static("chinwag-deadline");
const STALENESS: HeaderName = HeaderName::from_static("chinwag-staleness");
const SIBLING_COUNT: HeaderName = HeaderName::from_static("chinwag-sibling-count");
const STALENESS_BOUND_MS: HeaderName = HeaderName::from_static("chinwag-staleness-bound-ms");
const TTL_MS: HeaderName = HeaderName::from_static("chinwag-ttl-ms");

/// The client and the optional session through which a request is sent.
pub(crate) struct BucketClient {
    pub(crate) client: Client,
    pub(crate) session: Option<Box<Session>>,
    pub(crate) kind: BucketKind,
}

/// Returns the maximum staleness that the query asks for.
pub(crate) fn max_staleness(call: &ApiCall) -> Result<MaxStaleness, Problem> {
    Ok(call.query("max_staleness")?.map(|MaxStalenessParameter(limit)| limit).unwrap_or_default())
}

/// Returns the time that the cluster may take for one request.
pub(crate) async fn timeout(call: &ApiCall) -> Result<Duration, Problem> {
    call.remaining(call.query("timeout")?.map_or(TIMEOUT_DEFAULT, |TimeoutParameter(duration)| duration))
        .await
}

/// Returns a client for the request's bucket, configured from the query, and the bucket's kind.
pub(crate) async fn client_for(call: &ApiCall) -> Result<(Client, BucketKind), Problem> {
    let timeout = timeout(call).await?;
    let consistency = call.query("consistency")?.unwrap_or_default();
    let strict = call.flag("strict")?;
    let deadline_ms = call.header(&DEADLINE)?;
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
    Ok((client.consistency(consistency).strict(strict).with_deadline(deadline_ms), kind))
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

    /// Like [`from_call`](Self::from_call), but also fails if the bucket's kind does not support `headers`. See
    /// [`ChangeHeaders::send`] for `contents`.
    pub(crate) async fn for_change(
        call: &ApiCall,
        headers: &ChangeHeaders,
        contents: Option<&[u8]>,
    ) -> Result<Self, Problem> {
        match (Self::from_call(call).await, headers.register_header()) {
            (Err(problem), Some(_)) => Err(headers.unknown_if_retried(call, problem, contents)),
            (Ok(Self { kind, .. }), Some(header)) if !kind.has_registers() => {
                Err(unsupported_header(call, kind, header))
            }
            (this, _) => this,
        }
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
    let headers = ChangeHeaders::from_call(&call)?;
    let context = call.opaque_header::<Context>(&CONTEXT)?;
    let value = (!is_delete).then(|| call.body.clone());
    let expiry = call.query("ttl")?.map(|TtlParameter(expiry)| expiry);
    let key = call.key()?;
    let mut bucket_client = BucketClient::for_change(&call, &headers, value.as_deref()).await?;
    let kind = bucket_client.kind;
    if kind.has_registers() {
        if context.is_some() {
            return Err(unsupported_header(&call, kind, "Chinwag-Context"));
        }
        let change = match (&mut bucket_client.session, value.clone()) {
            (Some(session), Some(value)) => session.write(key, value),
            (Some(session), None) => session.delete_register(key),
            (None, Some(value)) => bucket_client.client.write(key, value),
            (None, None) => bucket_client.client.delete_register(key),
        };
        let change = change.expiry(expiry.unwrap_or(Expiry::Never));
        let scope = WriteScope::of_register_change(headers.expect.as_ref());
        let response = match headers.send(&call, scope, change, value.as_deref()).await? {
            DecidedChange::Applied(version) => {
                with_etag(StatusCode::NO_CONTENT.into_response(), value.map(|_| version))
            }
            DecidedChange::Mismatch(response) => response,
        };
        return Ok(bucket_client.with_session(response));
    }
    if kind == BucketKind::Siblings && is_delete && context.is_none() {
        return Err(Problem::new(
            Code::ContextRequired,
            "a delete in a siblings bucket requires a causal context",
        ));
    }
    call.reject_late_write(WriteScope::of_put(value.as_ref(), context.as_ref()))?;
    let fingerprint = headers
        .idempotency_key()
        .map(|key| key.of_put(kind, context.as_ref(), value.as_deref()))
        .transpose()?;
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
    Ok(bucket_client.with_session(response))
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
