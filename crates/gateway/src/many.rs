//! What is about many keys: listings, batches and watches, all in JSON.

use std::convert::Infallible;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chinwag_client::{Client, ContextError, CursorError, KeySelector, PAGE_KEYS_MAX, Watch};
use futures_util::{StreamExt, stream};
use hyper::http::HeaderName;
use hyper::http::header::{ACCEPT, CONTENT_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::{Answer, Call, json};
use crate::keys::{SESSION, Timeout, client_for};
use crate::problem::{Code, Problem};
use crate::routes::Access;

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells nginx, and proxies that imitate it, to forward each event at once.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// How long a watch waits before it says that nothing has changed: less than proxies usually wait.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);
const BATCH_KEYS_MAX: usize = 1000;
/// A batch of gets reads so many keys at once, and no more once their values have so many bytes.
const GETS_AT_ONCE: usize = 16;
const GETS_BYTES: usize = 4 << 20;

/// Bytes: a string if they are UTF-8.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields, expecting = "bytes are a string, or an object with `base64`")]
pub(crate) enum Data {
    Text(String),
    Binary { base64: String },
}

impl From<Bytes> for Data {
    fn from(bytes: Bytes) -> Self {
        String::from_utf8(bytes.into())
            .map_or_else(|it| Self::Binary { base64: STANDARD.encode(it.as_bytes()) }, Self::Text)
    }
}

impl Data {
    fn bytes(self) -> Result<Bytes, Problem> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Binary { base64 } => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| Problem::new(Code::Refused, format!("base64: {error}"))),
        }
    }
}

/// Keys that have a value, in the order of their bytes.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Page {
    keys: Vec<Data>,
    /// The next page's `after`; null at the end, and only then.
    next: Option<Data>,
    /// Whether enough owners of every partition answered.
    complete: bool,
    /// Why not.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

/// A key, and what it holds.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Entry {
    key: Data,
    /// None if it is absent, several if it has siblings.
    values: Vec<Data>,
    /// As Chinwag-Context.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// A register's ETag, without the quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
}

impl From<chinwag_client::Entry> for Entry {
    fn from(chinwag_client::Entry { key, values, context, version }: chinwag_client::Entry) -> Self {
        Self {
            key: key.into(),
            values: values.into_iter().map(Data::from).collect(),
            context: context.map(|it| it.to_string()),
            version,
        }
    }
}

/// Up to 1,000 requests.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "BatchOf{T}")]
pub(crate) struct Batch<T>(#[schemars(length(max = BATCH_KEYS_MAX))] Vec<T>);

/// One put of a batch.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Put {
    key: Data,
    value: Data,
    /// As Chinwag-Context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context: Option<String>,
}

/// What a put left behind.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Written {
    /// As Chinwag-Context; null where the last writer wins.
    context: Option<String>,
}

/// What came of one request of a batch.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "{T}OrError")]
pub(crate) enum Item<T> {
    Done(T),
    Failed { error: Problem },
}

/// What a watcher does not know yet.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Changes {
    /// Forget all that was told before: every key that has a value is told anew.
    reset: bool,
    /// Whether more keys are to come of the last reset.
    listing: bool,
    entries: Vec<Entry>,
    /// Where to go on, at any member.
    cursor: String,
}

impl From<chinwag_client::Changes> for Changes {
    fn from(chinwag_client::Changes { is_reset, entries, cursor }: chinwag_client::Changes) -> Self {
        Self {
            reset: is_reset,
            listing: cursor.is_listing(),
            entries: entries.into_iter().map(Entry::from).collect(),
            cursor: cursor.to_string(),
        }
    }
}

/// A client of the request's bucket, if there is such a bucket.
async fn client(call: &Call) -> Result<Client, Problem> {
    if call.header::<String>(&SESSION)?.is_some() {
        return Err(Problem::new(Code::Refused, "a session asks for one key at a time"));
    }
    let (client, _kind) = client_for(call).await?;
    Ok(client)
}

fn batch<T: serde::de::DeserializeOwned>(call: &Call) -> Result<Vec<T>, Problem> {
    let Batch(items) = call.json()?;
    if items.len() > BATCH_KEYS_MAX {
        return Err(Problem::new(Code::Invalid, format!("a batch has {BATCH_KEYS_MAX} keys at most")));
    }
    Ok(items)
}

pub(crate) async fn list(call: Call) -> Answer {
    let [prefix, after] = ["prefix", "after"].map(|it| call.query_bytes(it).unwrap_or_default());
    let limit = call.query("limit")?.unwrap_or(PAGE_KEYS_MAX);
    if !(1..=PAGE_KEYS_MAX).contains(&limit) {
        return Err(Problem::new(Code::Invalid, format!("limit: give 1 to {PAGE_KEYS_MAX}")));
    }
    let page = client(&call).await?.list(prefix).after(after).limit(limit).await.map_err(Problem::of_read)?;
    Ok(json(&Page {
        keys: page.keys.into_iter().map(Data::from).collect(),
        next: page.next.map(Data::from),
        complete: page.incomplete.is_none(),
        detail: page.incomplete,
    }))
}

pub(crate) async fn get(call: Call) -> Answer {
    let (keys, client) = (batch(&call)?, client(&call).await?);
    let keys = keys.into_iter().map(Data::bytes).collect::<Result<Vec<_>, _>>()?;
    let (mut items, mut bytes) = (Vec::new(), 0);
    for some in keys.chunks(GETS_AT_ONCE) {
        let values = if bytes < GETS_BYTES { client.get_many(some.to_vec()).await } else { break };
        for (key, value) in some.iter().zip(values) {
            items.push(match value {
                _ if bytes >= GETS_BYTES => break,
                Ok(value) => {
                    bytes += value.siblings.iter().map(|it| it.value.len()).sum::<usize>();
                    Item::Done(Entry::from(chinwag_client::Entry::of(key.clone(), value)))
                }
                Err(error) => Item::Failed { error: Problem::of_read(error) },
            });
        }
    }
    items.resize_with(keys.len(), || Item::Failed {
        error: Problem::new(Code::TooMuch, "the answer is full: ask for this key again"),
    });
    Ok(json(&items))
}

pub(crate) async fn put(call: Call) -> Answer {
    let (puts, client) = (batch(&call)?, client(&call).await?);
    let decode = |Put { key, value, context }| {
        let context = context
            .map(|it| it.parse())
            .transpose()
            .map_err(|error: ContextError| Problem::new(Code::Refused, error.to_string()))?;
        Ok((key.bytes()?, value.bytes()?, context))
    };
    let puts = puts.into_iter().map(decode).collect::<Result<Vec<_>, Problem>>()?;
    let items = client.put_many(puts).await.into_iter().map(|receipt| match receipt {
        Ok(it) => Item::Done(Written { context: (!it.context.is_empty()).then(|| it.context.to_string()) }),
        Err(error) => Item::Failed { error: Problem::of_write(error) },
    });
    Ok(json(&Vec::from_iter(items)))
}

pub(crate) async fn watch(call: Call) -> Answer {
    let wait = call.query("wait")?.map_or(WAIT_DEFAULT, |Timeout(it)| it);
    let client = client(&call).await?;
    let keys = match (call.query_bytes("key"), call.query_bytes("prefix")) {
        (Some(key), None) => KeySelector::One(key),
        (None, prefix) => KeySelector::Prefix(prefix.unwrap_or_default()),
        (Some(_), Some(_)) => return Err(Problem::new(Code::Refused, "give either key or prefix")),
    };
    // A browser comes back to the address that it began with, and says in the header how far it has come since.
    let cursors = [call.header::<String>(&LAST_EVENT_ID)?, call.query("cursor")?];
    let cursor = cursors.into_iter().flatten().next().map(|it| it.parse()).transpose();
    let cursor = cursor.map_err(|error: CursorError| Problem::new(Code::Refused, error.to_string()))?;
    let mut watch = client.watch(keys).after(cursor.unwrap_or_default());
    if !call.list(ACCEPT).any(|it| it.starts_with(EVENT_STREAM)) {
        return Ok(json(&poll(&call, &mut watch, wait).await?));
    }
    // A browser comes back after a stream that ended, and never after a status that is not 200.
    let first = match poll(&call, &mut watch, Duration::ZERO).await {
        Err(problem) if problem.code != Code::Unavailable => return Err(problem),
        first => first,
    };
    let rest = stream::unfold(first.is_ok().then_some((call, watch)), move |state| async move {
        let (call, mut watch) = state?;
        let changes = poll(&call, &mut watch, wait).await;
        Some((event(&changes), changes.is_ok().then_some((call, watch))))
    });
    let events = stream::iter([event(&first)]).chain(rest).map(Ok::<_, Infallible>);
    Ok(([(CONTENT_TYPE, EVENT_STREAM), (ACCEL_BUFFERING, "no")], Body::from_stream(events)).into_response())
}

async fn poll(call: &Call, watch: &mut Watch, wait: Duration) -> Result<Changes, Problem> {
    let changes = call.shared.stop.run_until_cancelled(Box::pin(watch.poll(wait))).await;
    // The token may have expired meanwhile.
    call.authorize(Access::Read)?;
    changes
        .ok_or_else(|| Problem::new(Code::Unavailable, "this gateway is stopping"))?
        .map(Changes::from)
        .map_err(Problem::of_read)
}

/// A server-sent event, as the HTML standard has it.
fn event(changes: &Result<Changes, Problem>) -> String {
    let (field, data) = match changes {
        Ok(changes) => (format!("id: {}", changes.cursor), serde_json::to_string(changes)),
        Err(problem) => ("event: problem".to_owned(), serde_json::to_string(problem)),
    };
    format!("{field}\ndata: {}\n\n", data.expect("every map of an answer has string keys"))
}
