//! Paginated listings, and the reads of the keys that they find. A listing is not atomic.

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::listing::{Coverage, ListRequest, ListResponse, MinimumTokens, PAGE_KEYS_MAX};
use chinwag_protocol::session::{Guarantees, WireSessionToken};
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::{Ttl, TypedValue};
use chinwag_protocol::wire::{KeysRequest, Response};
use futures_util::{Stream, StreamExt, stream};

use super::request::ResponseFuture;
use super::{Client, GetResult, RequestError, VersionedValue, to_timeout_ms, unexpected_response};
#[cfg(doc)]
use crate::ErrorCode;
use crate::window::Windowed;

/// A builder for one page of a key listing, from [`Client::list`]. Await it to send the request.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct List<'a> {
    client: &'a Client,
    request: ListRequest,
    only_conflicts: bool,
}

/// One page of a listing: keys that have a value, in byte order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// The keys. A short or empty page does not mean that the listing has ended.
    pub keys: Vec<Bytes>,
    /// The remaining time to live of each of the keys that expires.
    pub ttls: BTreeMap<Bytes, Duration>,
    /// The key to pass to [`List::after`] for the next page; `None` on the last page.
    pub next: Option<Bytes>,
    /// The reason why the page may lack keys or include deleted ones. `None` if enough replicas of every
    /// partition responded.
    pub incomplete: Option<String>,
}

/// A key and its values, in a bucket of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEntry {
    /// The key.
    pub key: Bytes,
    /// The result of reading the key.
    pub contents: KeyContents,
}

/// The result of reading a key, in the form that its bucket's kind has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyContents {
    /// The result of a [get](Client::get).
    Versions(Box<GetResult>),
    /// The result of a [read](Client::read) of a register.
    Register(Option<VersionedValue>),
}

impl Client {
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
            only_conflicts: false,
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
        mut minimums: MinimumTokens,
        are_registers: bool,
    ) -> impl Stream<Item = Result<KeyEntry, RequestError>> + Send + Unpin {
        let read = move |minimum: Option<Bytes>, key: Bytes| async move {
            let contents = if are_registers {
                KeyContents::Register(self.read(key.clone()).await?)
            } else {
                let get = self.get(key.clone()).strict(true).max_staleness(MaxStaleness::Off);
                let mut token = minimum
                    .map(|sealed| WireSessionToken { guarantees: Guarantees::MONOTONIC_READS, sealed });
                KeyContents::Versions(Box::new(get.in_session(token.as_mut()).await?))
            };
            Ok(KeyEntry { key, contents })
        };
        Windowed::new(stream::iter(keys).map(move |key| read(minimums.remove(&key), key)))
    }
}

impl KeyEntry {
    /// Returns true if the key has a value of any type.
    pub fn exists(&self) -> bool {
        match &self.contents {
            KeyContents::Versions(result) => result.exists(),
            KeyContents::Register(current) => current.is_some(),
        }
    }

    /// Returns the values: none if the key is absent or holds a collection, and several if it has siblings.
    pub fn values(&self) -> Vec<Bytes> {
        match &self.contents {
            KeyContents::Versions(result) => result.siblings.iter().map(|it| it.value.clone()).collect(),
            KeyContents::Register(current) => current.iter().map(|it| it.value.clone()).collect(),
        }
    }

    /// Returns the set or hash, if the key is in a typed bucket and holds one.
    pub fn collection(&self) -> Option<&TypedValue> {
        match &self.contents {
            KeyContents::Versions(result) => result.collection.as_ref(),
            KeyContents::Register(_) => None,
        }
    }

    /// Returns the key's time to live, or `None` if the key is absent or does not expire.
    pub fn ttl(&self) -> Option<Ttl> {
        match &self.contents {
            KeyContents::Versions(result) => result.ttl,
            KeyContents::Register(current) => current.as_ref()?.ttl,
        }
    }

    /// Returns the total size of the key's values, members or fields, in bytes.
    pub fn value_bytes(&self) -> usize {
        match &self.contents {
            KeyContents::Versions(result) => result.value_bytes(),
            KeyContents::Register(current) => current.as_ref().map_or(0, |it| it.value.len()),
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

    /// If true, lists only the keys that are [in conflict](GetResult::is_in_conflict) once the versions of all
    /// responding replicas are merged. Each page examines up to 1,000 keys, so many pages may be empty. The default is
    /// false.
    pub fn conflicts(mut self, only_conflicts: bool) -> Self {
        self.only_conflicts = only_conflicts;
        self
    }

    /// Returns the keys for which any replica has a value, including keys on which the replicas disagree.
    pub(super) async fn candidates(self) -> Result<ListResponse, RequestError> {
        let timeout = self.client.timeout;
        // To find conflicts, the coordinator queries the replicas twice.
        let (request, timeout) = if self.only_conflicts {
            (KeysRequest::ListConflicts(self.request), 2 * timeout)
        } else {
            (KeysRequest::List(self.request), timeout)
        };
        match self.client.send(request, timeout).await? {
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
            let ListResponse { keys, next, mut incomplete, has_registers } = self.candidates().await?;
            let disputed = keys.iter().filter(|it| !it.is_unanimous).map(|it| it.key.clone()).collect();
            let mut ttls =
                BTreeMap::from_iter(keys.iter().filter_map(|it| it.ttl.map(|ttl| (it.key.clone(), ttl))));
            let mut keys = Vec::from_iter(keys.into_iter().map(|it| it.key));
            let mut entries = client.read_entries(disputed, MinimumTokens::new(), has_registers);
            while incomplete.is_none()
                && let Some(entry) = entries.next().await
            {
                match entry {
                    Ok(entry) => {
                        ttls.remove(&entry.key);
                        ttls.extend(entry.ttl().map(|ttl| (entry.key.clone(), ttl.remaining)));
                        if !entry.exists() {
                            keys.retain(|key| *key != entry.key);
                        }
                    }
                    Err(error) => incomplete = Some(error.to_string()),
                }
            }
            Ok(KeyPage { keys, ttls, next, incomplete })
        })
    }
}
