//! Handlers for multi-key requests: listings, batches and watches, all in JSON.

use std::convert::Infallible;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::Expiry;
use chinwag_client::window::Windowed;
use chinwag_client::{Client, ContextError, CursorError, KeySelector, MaxStaleness, PAGE_KEYS_MAX, Watch};
use chinwag_protocol::auth::Permission;
use chinwag_protocol::stall::WriteScope;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use hyper::http::HeaderName;
use hyper::http::header::{ACCEPT, CONTENT_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::call::{ApiCall, HandlerResult};
use super::duration::{TtlParameter, WaitParameter};
use super::keys::{SESSION, client_for, max_staleness, timeout};
use super::memory::read_within_memory;
use super::problem::{Code, Problem};
use super::register_change::{ChangeHeaders, DecidedChange, unsupported_header};
use super::response::{JsonArray, json};
use crate::documents::{BatchWriteDocument, ChangesDocument, JsonBytes, KeyDocument, WriteDocument};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells nginx, and proxies that imitate it, to forward each event at once.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// How long a watch waits by default before it reports that nothing has changed. It is shorter than the usual
/// proxy timeouts.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);
/// The shortest interval between the empty events of an idle stream.
const STREAM_WAIT_MIN: Duration = Duration::from_secs(1);
const BATCH_KEYS_MAX: usize = 1000;
/// A batch get reads no more keys once its response reaches this size.
const BATCH_GET_BYTES: usize = 4 << 20;

/// One page of a listing: keys that have a value, in byte order.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Page {
    keys: Vec<JsonBytes>,
    /// The `after` parameter for the next page. It is null on the last page, and only there.
    next: Option<JsonBytes>,
    /// Whether enough replicas of every partition responded.
    complete: bool,
    /// The reason why the page is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

/// Up to 1,000 requests.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "BatchOf{T}")]
pub(crate) struct Batch<T>(#[schemars(length(max = BATCH_KEYS_MAX))] Vec<T>);

/// One put of a batch.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Put {
    key: JsonBytes,
    value: JsonBytes,
    /// The causal context, as in the Chinwag-Context header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context: Option<String>,
}

/// The result of one request of a batch.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "{T}OrError")]
pub(crate) enum Item<T> {
    Done(T),
    Failed { error: Problem },
}

/// Returns a client for the request's bucket, and the bucket's kind. Fails if the bucket does not exist
/// or the request has a session.
async fn sessionless_client(call: &ApiCall) -> Result<(Client, BucketKind), Problem> {
    if call.header::<String>(&SESSION)?.is_some() {
        return Err(Problem::new(Code::Refused, "listings, watches and batches do not support sessions")
            .with_hint("remove the Chinwag-Session header"));
    }
    client_for(call).await
}

fn parse_batch<T: serde::de::DeserializeOwned>(call: &ApiCall) -> Result<Vec<T>, Problem> {
    call.json_list(BATCH_KEYS_MAX).map(|Batch(items)| items)
}

/// Fails once the batch's timeout has passed. Each item has a timeout of its own, so a long batch would otherwise outlast its client,
/// which would lose all results.
fn check_start(latest_start: Instant) -> Result<(), Problem> {
    if Instant::now() <= latest_start {
        return Ok(());
    }
    Err(Problem::new(Code::TooMuch, "the batch's timeout has passed before this item could start")
        .with_hint("send this item again in another batch"))
}

pub(crate) async fn list(call: ApiCall) -> HandlerResult {
    let [prefix, after] = ["prefix", "after"].map(|name| call.query_bytes(name).unwrap_or_default());
    let limit = call.query("limit")?.unwrap_or(PAGE_KEYS_MAX);
    if !(1..=PAGE_KEYS_MAX).contains(&limit) {
        return Err(Problem::new(
            Code::Invalid,
            format!("invalid value for `limit`: expected 1 to {PAGE_KEYS_MAX}"),
        ));
    }
    let (client, _kind) = sessionless_client(&call).await?;
    let list = client.list(prefix).after(after).limit(limit).conflicts(call.flag("conflicts")?);
    let page = list.await.map_err(Problem::from_read_error)?;
    Ok(json(&Page {
        keys: page.keys.into_iter().map(JsonBytes::from).collect(),
        next: page.next.map(JsonBytes::from),
        complete: page.incomplete.is_none(),
        detail: page.incomplete,
    }))
}

pub(crate) async fn get(call: ApiCall) -> HandlerResult {
    let keys = parse_batch(&call)?;
    let (client, kind) = sessionless_client(&call).await?;
    let max_staleness = max_staleness(&call)?;
    // The node explains why a register has no maximum staleness.
    let reads_registers = kind.has_registers() && !matches!(max_staleness, MaxStaleness::Bound(_));
    let client = client.max_staleness(max_staleness);
    let keys = keys.into_iter().map(JsonBytes::into_bytes).collect::<Result<Vec<_>, _>>()?;
    let too_much = || {
        Problem::new(Code::TooMuch, "the batch response reached its size limit")
            .with_hint("request this key again in another batch")
    };
    // The first key waits for memory, so that every batch makes progress.
    let latest_start = Instant::now() + timeout(&call).await?;
    let read_item = async |index: usize| {
        check_start(latest_start)?;
        let key = &keys[index];
        let read = || async {
            if reads_registers {
                let current = client.read(key.clone()).await?;
                Ok((
                    current.as_ref().map_or(0, |it| it.value.len()),
                    KeyDocument::from_register(key.clone(), current),
                ))
            } else {
                let found = client.get(key.clone()).await?;
                Ok((found.value_bytes(), KeyDocument::from_get(key.clone(), found)))
            }
        };
        let size = |result: &Result<(usize, _), _>| result.as_ref().map_or(0, |&(bytes, _)| bytes);
        let (result, memory) = if index == 0 {
            read_within_memory(&call.memory, read, size).await?
        } else {
            let result = read().await;
            let mut memory = call.memory.charge(0);
            memory.try_set(size(&result)).then_some((result, memory)).ok_or_else(too_much)?
        };
        Ok::<_, Problem>((result.map_err(Problem::from_read_error)?, memory))
    };
    let mut results = Windowed::new(stream::iter(0..keys.len()).map(|index| Box::pin(read_item(index))));
    let mut items = JsonArray::default();
    let mut memory = call.memory.charge(0);
    let mut has_space = true;
    for _ in &keys {
        let result = if has_space { results.next().await } else { None };
        items.push(&match result.unwrap_or_else(|| Err(too_much())) {
            Ok(((_, document), _memory)) => Item::Done(document),
            Err(error) => {
                has_space &= error.code != Code::TooMuch;
                Item::Failed { error }
            }
        });
        has_space = has_space && items.bytes() < BATCH_GET_BYTES && memory.try_set(items.bytes());
    }
    Ok(items.into_response())
}

pub(crate) async fn put(call: ApiCall) -> HandlerResult {
    let puts = parse_batch(&call)?;
    let (client, kind) = sessionless_client(&call).await?;
    let headers = ChangeHeaders::from_call(&call)?;
    let expiry = call.query("ttl")?.map(|TtlParameter(expiry)| expiry);
    let (call, headers) = (&call, &headers);
    let prepare = |Put { key, value, context }| -> Result<BoxFuture<'_, _>, Problem> {
        let context = context.map(|it| it.parse()).transpose();
        let context =
            context.map_err(|error: ContextError| Problem::new(Code::Refused, error.to_string()))?;
        let (key, value) = (key.into_bytes()?, value.into_bytes()?);
        if kind.has_registers() {
            if context.is_some() {
                return Err(unsupported_header(call, kind, "a context"));
            }
            let change = client.write(key.clone(), value.clone()).expiry(expiry.unwrap_or(Expiry::Never));
            return Ok(Box::pin(async move {
                match headers.send(call, WriteScope::Any, change, Some(&value)).await? {
                    DecidedChange::Applied(version) => {
                        Ok(BatchWriteDocument::Register { key: key.into(), version })
                    }
                    DecidedChange::Mismatch(_) => {
                        Err(Problem::new(Code::Mismatch, "the register has rejected the write"))
                    }
                }
            }));
        }
        let mut put = client.put(key.clone(), value.clone());
        if let Some(idempotency_key) = headers.idempotency_key() {
            put = put.idempotency_key(idempotency_key.of_put(kind, context.as_ref(), Some(&value))?);
        }
        let scope = WriteScope::of_put(Some(&value), context.as_ref());
        let put = if let Some(context) = context { put.context(context) } else { put };
        let put = if let Some(expiry) = expiry { put.expiry(expiry) } else { put };
        Ok(Box::pin(async move {
            call.reject_late_write(scope)?;
            let written = put.await.map_err(Problem::from_write_error)?;
            Ok(BatchWriteDocument::Versions(WriteDocument::new(key, written)))
        }))
    };
    let puts = puts.into_iter().map(prepare).collect::<Result<Vec<_>, _>>()?;
    let latest_start = Instant::now() + timeout(call).await?;
    let puts = Vec::from_iter(puts.into_iter().map(|put| async move {
        check_start(latest_start)?;
        put.await
    }));
    let results: Vec<_> = Windowed::new(stream::iter(puts)).collect().await;
    let items =
        results.into_iter().map(|result| result.map_or_else(|error| Item::Failed { error }, Item::Done));
    Ok(json(&Vec::from_iter(items)))
}

pub(crate) async fn watch(call: ApiCall) -> HandlerResult {
    let wait = call.query("wait")?.map_or(WAIT_DEFAULT, |WaitParameter(duration)| duration);
    let (client, _kind) = sessionless_client(&call).await?;
    let keys = match (call.query_bytes("key"), call.query_bytes("prefix")) {
        (Some(key), None) => KeySelector::One(key),
        (None, prefix) => KeySelector::Prefix(prefix.unwrap_or_default()),
        (Some(_), Some(_)) => {
            return Err(Problem::new(
                Code::Refused,
                "the parameters `key` and `prefix` cannot be used together",
            )
            .with_hint("remove one of the two parameters"));
        }
    };
    // A browser reconnects to its original URL and sends its current position in the header, so the header
    // takes precedence.
    let cursors = [call.header::<String>(&LAST_EVENT_ID)?, call.query("cursor")?];
    let cursor = cursors.into_iter().flatten().next().map(|it| it.parse()).transpose();
    let cursor = cursor.map_err(|error: CursorError| Problem::new(Code::Refused, error.to_string()))?;
    let mut watch = client.watch(keys).after(cursor.unwrap_or_default());
    if !call.header_items(ACCEPT).any(|it| it.starts_with(EVENT_STREAM)) {
        return Ok(json(&poll(&call, &mut watch, wait).await?));
    }
    // A browser reconnects after a stream ends, but never after a status other than 200.
    let first = match poll(&call, &mut watch, Duration::ZERO).await {
        Err(problem) if !problem.code.is_unavailable() => return Err(problem),
        first => first,
    };
    let rest = stream::unfold(first.is_ok().then_some((call, watch)), move |state| async move {
        let (call, mut watch) = state?;
        let changes = poll(&call, &mut watch, wait.max(STREAM_WAIT_MIN)).await;
        Some((format_event(&changes), changes.is_ok().then_some((call, watch))))
    });
    let events = stream::iter([format_event(&first)]).chain(rest).map(Ok::<_, Infallible>);
    Ok(([(CONTENT_TYPE, EVENT_STREAM), (ACCEL_BUFFERING, "no")], Body::from_stream(events)).into_response())
}

async fn poll(call: &ApiCall, watch: &mut Watch, wait: Duration) -> Result<ChangesDocument, Problem> {
    let _memory = (!wait.is_zero()).then(|| call.charge_as_watch()).transpose()?;
    let changes = tokio::select! {
        biased;
        denial = call.principal.invalidated() => return Err(denial.into()),
        changes = call.gateway.stop.run_until_cancelled(Box::pin(watch.poll(wait))) => changes,
    };
    // The credential may have expired since the last check of `invalidated`.
    call.principal.require("watch", Permission::Authenticated)?;
    changes
        .ok_or_else(|| Problem::new(Code::Unavailable, "this gateway is shutting down"))?
        .map(ChangesDocument::from)
        .map_err(Problem::from_read_error)
}

/// Formats a server-sent event, as specified in the HTML standard.
fn format_event(changes: &Result<ChangesDocument, Problem>) -> String {
    let (field, data) = match changes {
        Ok(changes) => (format!("id: {}", changes.cursor), serde_json::to_string(changes)),
        Err(problem) => ("event: problem".to_owned(), serde_json::to_string(problem)),
    };
    format!("{field}\ndata: {}\n\n", data.expect("every map in a response has string keys"))
}
