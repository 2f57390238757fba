//! Multi-key requests: batches and paginated listings. None of them is atomic.

use std::future::IntoFuture;

use bytes::Bytes;
use chinwag_protocol::listing::{Coverage, ListRequest, ListResponse, PAGE_KEYS_MAX};
use chinwag_protocol::register::RegisterVersion;
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::TypedValue;
use chinwag_protocol::wire::{Request, Response};
use futures_util::{Stream, StreamExt, stream};

use super::request::ResponseFuture;
use super::{Client, GetResult, PutResult, RequestError, to_timeout_ms, unexpected_response};
use crate::Context;
#[cfg(doc)]
use crate::ErrorCode;

/// The maximum number of a batch's requests in flight. Requests to the same node share packets.
const BATCH_CONCURRENCY: usize = 32;

/// A builder for one page of a key listing, from [`Client::list`]. Await it to send the request.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct List<'a> {
    client: &'a Client,
    request: ListRequest,
}

/// One page of a listing: keys that have a value, in byte order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys. A short or empty page does not mean that the listing has ended.
    pub keys: Vec<Bytes>,
    /// The key to pass to [`List::after`] for the next page; `None` on the last page.
    pub next: Option<Bytes>,
    /// The reason why the page may lack keys or include deleted ones. `None` if enough replicas of every
    /// partition responded.
    pub incomplete: Option<String>,
}

/// A key and its values, in a bucket of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEntry {
    /// The key.
    pub key: Bytes,
    /// The values: none if the key is absent or holds a collection, several if it has siblings.
    pub values: Vec<Bytes>,
    /// The set or hash, if the key is in a typed bucket and holds one.
    pub collection: Option<TypedValue>,
    /// The causal context, in a siblings bucket. A put with this context replaces the values.
    pub context: Option<Context>,
    /// The version, if the key is a register that has a value.
    pub version: Option<RegisterVersion>,
}

impl Client {
    /// Reads `keys` concurrently, up to 32 at a time, and returns the results in the order of the keys. Each
    /// get uses the client's consistency level and timeout (by default a quorum and 5 s).
    ///
    /// # Errors
    /// Each get succeeds or fails on its own, with the errors of [`Client::get`].
    pub async fn get_many<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<GetResult, RequestError>> {
        let gets = Vec::from_iter(keys.into_iter().map(|key| self.get(key).into_future()));
        stream::iter(gets).buffered(BATCH_CONCURRENCY).collect().await
    }

    /// Writes values concurrently, up to 32 at a time, and returns the results in the order of `puts`. Each
    /// item is a key, a value and an optional causal context. Each put uses the client's consistency level
    /// and timeout (by default a quorum and 5 s).
    ///
    /// # Errors
    /// Each put succeeds or fails on its own, with the errors of [`Client::put`].
    pub async fn put_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        puts: impl IntoIterator<Item = (K, V, Option<Context>)>,
    ) -> Vec<Result<PutResult, RequestError>> {
        let put = |(key, value, context): (K, V, _)| {
            super::Put::new(self, key.into(), Some(value.into()), context).into_future()
        };
        stream::iter(Vec::from_iter(puts.into_iter().map(put))).buffered(BATCH_CONCURRENCY).collect().await
    }

    /// Lists one page of the keys that begin with `prefix`, in byte order.
    ///
    /// Returns a builder: set options, then `.await` it. By default the page starts at the first key and has
    /// up to 1,000 keys. The coordinator queries all replicas. The client's [consistency
    /// level](Self::consistency) (by default a quorum) sets how many replicas of each partition must respond
    /// within the client's timeout (by default 5 s). If fewer respond, the request still succeeds and the
    /// page is marked as incomplete.
    ///
    /// # Errors
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, the limit is not from 1 to 1,000, the
    ///   consistency level exceeds the replication factor, or a prefix was given in a cluster with integer
    ///   keys.
    /// - Another [`RequestError`]: no node served the request in time. A retry is safe.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let mut next = Some(Default::default());
    /// while let Some(after) = next {
    ///     let page = client.list("carts/").after(after).await?;
    ///     assert_eq!(page.incomplete, None);
    ///     println!("{:?}", page.keys);
    ///     next = page.next;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, prefix: impl Into<Bytes>) -> List<'_> {
        List {
            client: self,
            request: ListRequest {
                coverage: self.coverage(),
                prefix: prefix.into(),
                after: Bytes::new(),
                limit: PAGE_KEYS_MAX,
            },
        }
    }

    pub(super) fn coverage(&self) -> Coverage {
        Coverage {
            bucket: self.bucket.clone(),
            consistency: self.consistency,
            timeout_ms: to_timeout_ms(self.timeout),
        }
    }

    /// Reads `keys` in order, with read-ahead. Counts only primaries, because a fallback would report a key
    /// as absent.
    pub(super) fn read_entries(
        &self,
        keys: Vec<Bytes>,
        are_registers: bool,
    ) -> impl Stream<Item = Result<KeyEntry, RequestError>> + Send + Unpin {
        let read = move |key: Bytes| async move {
            if are_registers {
                let (value, version) =
                    self.read(key.clone()).await?.map(|register| (register.value, register.version)).unzip();
                return Ok(KeyEntry {
                    key,
                    values: Vec::from_iter(value),
                    collection: None,
                    context: None,
                    version,
                });
            }
            Ok(KeyEntry::from_get(
                key.clone(),
                self.get(key).strict(true).max_staleness(MaxStaleness::Off).await?,
            ))
        };
        stream::iter(keys).map(read).buffered(BATCH_CONCURRENCY)
    }
}

impl KeyEntry {
    /// Returns true if the key has a value of any type.
    pub fn exists(&self) -> bool {
        !self.values.is_empty() || self.collection.is_some()
    }

    /// Returns the total size of the key's values, members or fields, in bytes.
    pub fn value_bytes(&self) -> usize {
        match &self.collection {
            Some(TypedValue::Set(members)) => members.iter().map(Bytes::len).sum(),
            Some(TypedValue::Hash(fields)) => {
                fields.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
            Some(TypedValue::String(_)) | None => self.values.iter().map(Bytes::len).sum(),
        }
    }

    /// Creates an entry from the result of a get of `key`.
    pub fn from_get(key: Bytes, GetResult { siblings, collection, context, .. }: GetResult) -> Self {
        Self {
            key,
            values: siblings.into_iter().map(|it| it.value).collect(),
            collection,
            context: Some(context).filter(|it| !it.is_empty()),
            version: None,
        }
    }
}

impl List<'_> {
    /// Starts the page after `key`, which need not exist. By default the page starts at the first key.
    pub fn after(mut self, key: impl Into<Bytes>) -> Self {
        self.request.after = key.into();
        self
    }

    /// Sets the maximum number of keys in the page, from 1 to 1,000. The default is 1,000.
    pub fn limit(mut self, limit: usize) -> Self {
        self.request.limit = limit;
        self
    }

    /// Returns the keys for which any replica has a value, including keys on which the replicas disagree.
    pub(super) async fn candidates(self) -> Result<ListResponse, RequestError> {
        match self.client.send(Request::List(self.request), self.client.timeout).await? {
            Response::List(listed) => Ok(listed),
            other => Err(unexpected_response(other)),
        }
    }
}

impl<'a> IntoFuture for List<'a> {
    type Output = Result<KeyPage, RequestError>;
    type IntoFuture = ResponseFuture<'a, KeyPage>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let client = self.client;
            let ListResponse { mut keys, next, mut incomplete, has_registers } = self.candidates().await?;
            let disputed =
                keys.iter().filter(|(_, is_unanimous)| !is_unanimous).map(|(key, _)| key.clone()).collect();
            let mut entries = client.read_entries(disputed, has_registers);
            while incomplete.is_none()
                && let Some(entry) = entries.next().await
            {
                match entry {
                    Ok(entry) if !entry.exists() => keys.retain(|(key, _)| *key != entry.key),
                    Ok(_) => {}
                    Err(error) => incomplete = Some(error.to_string()),
                }
            }
            Ok(KeyPage { keys: keys.into_iter().map(|(key, _)| key).collect(), next, incomplete })
        })
    }
}
