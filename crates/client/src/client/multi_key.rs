//! Many keys at once: batches, and pages of a listing. None of them is atomic.

use std::future::IntoFuture;

use bytes::Bytes;
use chinwag_protocol::listing::{Coverage, ListRequest, ListResponse, PAGE_KEYS_MAX};
use chinwag_protocol::register::RegisterVersion;
use chinwag_protocol::wire::{Request, Response};
use futures_util::{Stream, StreamExt, stream};

use super::request::ResponseFuture;
use super::{Client, GetResult, PutResult, RequestError, to_timeout_ms, unexpected_response};
use crate::Context;

/// Most requests of a batch that are under way. Those for one member travel together.
const BATCH_CONCURRENCY: usize = 32;

/// A listing in preparation; await it for one page.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct List<'a> {
    client: &'a Client,
    request: ListRequest,
}

/// Keys that have a value, in the order of their bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPage {
    /// Fewer than were asked for, or none, do not mean that the listing has ended.
    pub keys: Vec<Bytes>,
    /// What to give [`List::after`] for the next page; `None` at the end.
    pub next: Option<Bytes>,
    /// Why keys may be missing, or be there although they were deleted. `None` if enough owners of every partition answered.
    pub incomplete: Option<String>,
}

/// A key of any kind of bucket, and what it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEntry {
    /// The key.
    pub key: Bytes,
    /// None if it is absent, several if it has siblings.
    pub values: Vec<Bytes>,
    /// In a bucket of siblings: a put with it replaces the values.
    pub context: Option<Context>,
    /// Of a register that has a value.
    pub version: Option<RegisterVersion>,
}

impl Client {
    /// Gets keys side by side. Each succeeds or fails for itself; the results are in the order of the keys.
    pub async fn get_many<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<GetResult, RequestError>> {
        let gets = Vec::from_iter(keys.into_iter().map(|key| self.get(key).into_future()));
        stream::iter(gets).buffered(BATCH_CONCURRENCY).collect().await
    }

    /// Puts values side by side, each given as key, value and what it replaces. Each succeeds or fails for itself.
    pub async fn put_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        puts: impl IntoIterator<Item = (K, V, Option<Context>)>,
    ) -> Vec<Result<PutResult, RequestError>> {
        let put = |(key, value, context): (K, V, _)| {
            super::Put::new(self, key.into(), Some(value.into()), context).into_future()
        };
        stream::iter(Vec::from_iter(puts.into_iter().map(put))).buffered(BATCH_CONCURRENCY).collect().await
    }

    /// The keys that begin with `prefix`. All owners are asked; the client's [consistency](Self::consistency) says how many of each
    /// partition must answer for a page to be complete.
    ///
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

    /// Reads keys from their owners, a few ahead of whoever takes them. A fallback would say that a key is absent.
    pub(super) fn read_entries(
        &self,
        keys: Vec<Bytes>,
        are_registers: bool,
    ) -> impl Stream<Item = Result<KeyEntry, RequestError>> + Send + Unpin {
        let read = move |key: Bytes| async move {
            if are_registers {
                let (value, version) =
                    self.read(key.clone()).await?.map(|register| (register.value, register.version)).unzip();
                return Ok(KeyEntry { key, values: Vec::from_iter(value), context: None, version });
            }
            Ok(KeyEntry::from_get(key.clone(), self.get(key).primaries(true).await?))
        };
        stream::iter(keys).map(read).buffered(BATCH_CONCURRENCY)
    }
}

impl KeyEntry {
    /// What a get of `key` has found.
    pub fn from_get(key: Bytes, GetResult { siblings, context, .. }: GetResult) -> Self {
        Self {
            key,
            values: siblings.into_iter().map(|it| it.value).collect(),
            context: Some(context).filter(|it| !it.is_empty()),
            version: None,
        }
    }
}

impl List<'_> {
    /// Begins after this key, which need not be there.
    pub fn after(mut self, key: impl Into<Bytes>) -> Self {
        self.request.after = key.into();
        self
    }

    /// Most keys of the page, from 1 to 1,000, which is the default.
    pub fn limit(mut self, limit: usize) -> Self {
        self.request.limit = limit;
        self
    }

    /// The keys that any owner holds.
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
                    Ok(entry) if entry.values.is_empty() => keys.retain(|(key, _)| *key != entry.key),
                    Ok(_) => {}
                    Err(error) => incomplete = Some(error.to_string()),
                }
            }
            Ok(KeyPage { keys: keys.into_iter().map(|(key, _)| key).collect(), next, incomplete })
        })
    }
}
