//! The builders of gets and puts, and their results.

use std::future::IntoFuture;
use std::mem::take;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::{MaxStaleness, Staleness};
use chinwag_protocol::typed::{Expiry, Ttl, TypedOp, TypedValue};
use chinwag_protocol::wire::{
    CausalMetadata, Consistency, GetResponse, PutResponse, ReadRequest, ReadSelection, RequestOptions,
    Response, WireDot, WireSibling, WriteBasis, WriteIdentity, WriteRequest,
};

use super::{Client, RequestError, to_timeout_ms, unexpected_response};
#[cfg(doc)]
use crate::ErrorCode;
use crate::context::Context;
use crate::route::Routing;
use crate::window::report_values;

pub(super) type ResponseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// A builder for a read, from [`Client::get`]. Await it to send the request.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Get<'a> {
    client: &'a Client,
    key: Bytes,
    options: RequestOptions,
    local: bool,
    max_staleness: MaxStaleness,
    include_metadata: bool,
    accept_loss: bool,
    entries: Vec<Bytes>,
    session: Option<&'a mut WireSessionToken>,
}

/// A builder for a write, from [`Client::put`] or [`Client::delete`]. Await it to send the request.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Put<'a> {
    client: &'a Client,
    key: Bytes,
    value: Option<Bytes>,
    context: Option<Context>,
    expiry: Option<Expiry>,
    idempotency_key: Option<u64>,
    options: RequestOptions,
    session: Option<&'a mut WireSessionToken>,
}

/// The result of a get.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GetResult {
    /// The concurrent values, in a stable order. Empty if the key is absent, deleted or expired. If there are
    /// several, the application should merge them. In a typed bucket, a string or a counter is the only
    /// sibling, and a set or a hash has none.
    pub siblings: Vec<Sibling>,
    /// The deletes that are concurrent with the siblings. A put with the context resolves the conflict in favor of
    /// a value, and a delete with the context resolves it in favor of the deletes. Empty unless the key has a value
    /// in a bucket with siblings.
    pub conflicting_deletes: Vec<ConflictingDelete>,
    /// The set or hash, if the key is in a typed bucket and holds one.
    pub collection: Option<TypedValue>,
    /// The key's time to live; with siblings, that of the last to expire. `None` if the key is absent or does
    /// not expire.
    pub ttl: Option<Ttl>,
    /// The causal context, which covers every sibling: a put with it replaces them all. Empty in a
    /// last-writer-wins or typed bucket.
    pub context: Context,
    /// The causal metadata, if the request [asked for it](Get::include_metadata).
    pub metadata: Option<CausalMetadata>,
    /// How long the coordinator waited for the session's dependencies; `None` if it did not wait.
    pub waited: Option<Duration>,
    /// Whether the get missed an acknowledged write, if [`Get::staleness`] was set.
    pub staleness: Option<Staleness>,
    /// The staleness that the result is proven not to exceed, if the get had a
    /// [maximum staleness](Get::max_staleness). The bound is zero after a strict read.
    pub staleness_bound: Option<Duration>,
}

impl GetResult {
    /// Returns a result whose other fields are empty, for example for an application's tests.
    pub const fn new(siblings: Vec<Sibling>, context: Context) -> Self {
        Self {
            siblings,
            conflicting_deletes: Vec::new(),
            collection: None,
            ttl: None,
            context,
            metadata: None,
            waited: None,
            staleness: None,
            staleness_bound: None,
        }
    }

    /// Returns true if the key has a value of any type.
    pub fn exists(&self) -> bool {
        !self.siblings.is_empty() || self.collection.is_some()
    }

    /// Returns true if the key has several values, or a value and a conflicting delete.
    pub const fn is_in_conflict(&self) -> bool {
        self.siblings.len() + self.conflicting_deletes.len() > 1
    }

    /// Returns the total size of the key's values, members or fields, in bytes.
    pub fn value_bytes(&self) -> usize {
        match &self.collection {
            Some(TypedValue::Set(members)) => members.iter().map(Bytes::len).sum(),
            Some(TypedValue::Hash(fields)) => {
                fields.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
            Some(TypedValue::String(_)) | None => self.siblings.iter().map(|it| it.value.len()).sum(),
        }
    }

    /// Returns the value of a key in a typed or last-writer-wins bucket, or `None` if the key is absent. Do not
    /// use this method in a bucket with siblings, where it would discard all siblings but one.
    pub fn into_value(mut self) -> Option<TypedValue> {
        self.collection.or_else(|| Some(TypedValue::String(self.siblings.pop()?.value)))
    }
}

/// One of a key's concurrent values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The dot that identifies this version on every replica.
    pub dot: WireDot,
    /// The cluster time at which the version was written, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
    /// The value as it was written.
    pub value: Bytes,
}

/// A delete that is concurrent with a key's values: neither the deleter nor the writers had seen the other's write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConflictingDelete {
    /// The dot that identifies this version on every replica.
    pub dot: WireDot,
    /// The cluster time of the delete, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
}

impl AsRef<[u8]> for Sibling {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// The result of a put or a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutResult {
    /// A causal context that covers this write, and no sibling that the client has not seen. Empty in a
    /// last-writer-wins or typed bucket.
    pub context: Context,
    /// The dot of the new version.
    pub dot: WireDot,
    /// The names of the replicas, including fallbacks, that had stored the write when the coordinator
    /// responded.
    pub replicas: Vec<String>,
    /// The number of values and conflicting deletes that the coordinator's replica has after the write. The key is in
    /// conflict if the number is above 1. `None` in a bucket without siblings.
    pub sibling_count: Option<usize>,
    /// In an `lww` bucket, the version's timestamp: of two concurrent writes, the one with the higher timestamp wins.
    /// The number has no unit. `None` in other buckets.
    pub timestamp: Option<u64>,
}

impl PutResult {
    /// Returns a result with the given fields, for example for an application's tests.
    pub const fn new(context: Context, dot: WireDot, replicas: Vec<String>) -> Self {
        Self { context, dot, replicas, sibling_count: None, timestamp: None }
    }
}

macro_rules! request_options {
    ($request:ident) => {
        impl<'a> $request<'a> {
            /// Sets how many replicas must respond. The default is the [client's level](Client::consistency),
            /// initially a quorum.
            pub fn consistency(mut self, consistency: Consistency) -> Self {
                self.options.consistency = consistency;
                self
            }

            /// If true, counts only primaries toward the quorum: no fallback is used in place of an
            /// unreachable primary. The default is the [client's setting](Client::strict), initially
            /// false.
            pub fn strict(mut self, strict: bool) -> Self {
                self.options.strict = strict;
                self
            }

            /// Sets how long the coordinator may take, clamped to the range from 1 ms to about 49 days. The
            /// default is the [client's timeout](Client::with_timeout), initially 5 s.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.options.timeout_ms = to_timeout_ms(timeout);
                self
            }

            /// Sets a trace id. Nodes that have a request tracer report when this request's messages are
            /// sent, served and answered. A traced request always goes to the contact node. By default,
            /// requests are not traced.
            pub fn trace(mut self, number: u64) -> Self {
                self.options.trace = Some(number);
                self
            }

            pub(super) fn in_session(self, session: Option<&'a mut WireSessionToken>) -> Self {
                Self { session, ..self }
            }
        }
    };
}
request_options!(Get);
request_options!(Put);
pub(super) use request_options;

impl<'a> Get<'a> {
    pub(super) fn new(client: &'a Client, key: Bytes) -> Self {
        Self {
            client,
            key,
            options: client.options(),
            local: false,
            max_staleness: client.max_staleness,
            include_metadata: false,
            accept_loss: false,
            entries: Vec::new(),
            session: None,
        }
    }

    /// If true, a read that would fail with [`ErrorCode::DependencyLost`] makes the cluster abandon the
    /// lost writes and respond instead. From then on, no session waits for those writes or is told of their
    /// loss, so this is an operator's decision. The default is false.
    pub fn accept_loss(mut self, accept_loss: bool) -> Self {
        self.accept_loss = accept_loss;
        self
    }

    /// Reads only the given members of a set or fields of a hash, which costs much less than reading a large
    /// collection. [`GetResult::collection`] then has those that exist, and [`GetResult::ttl`] is not set.
    /// Other values are returned whole. By default, or if `names` is empty, the result has all members or
    /// fields.
    pub fn entries(mut self, names: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        self.entries = names.into_iter().map(Into::into).collect();
        self
    }

    /// If true, reads only the contact node's own store, without querying other replicas. The default is
    /// false.
    pub fn local(mut self, local: bool) -> Self {
        self.local = local;
        self
    }

    /// Limits how stale the result may be, so that one replica can usually answer alone. [`MaxStaleness`] defines
    /// the guarantee. The default is the [client's setting](Client::max_staleness).
    ///
    /// The get fails with [`ErrorCode::Unavailable`] or [`ErrorCode::Unknown`] if neither a replica nor a strict
    /// read can meet the bound. It fails with [`ErrorCode::Invalid`] if it is [local](Self::local), or if the
    /// bucket has registers. In a bucket without a maximum staleness, the get also fails with that code unless
    /// it is [strict](Self::strict) or at [`Consistency::All`].
    pub fn max_staleness(mut self, max_staleness: impl Into<MaxStaleness>) -> Self {
        self.max_staleness = max_staleness.into();
        self
    }

    /// If true, the result also reports whether it is stale. The values are the same, but the response is
    /// delayed until all replicas have responded or the timeout expires. The default is false.
    pub fn staleness(mut self, staleness: bool) -> Self {
        self.options.staleness = staleness;
        self
    }

    /// If true, the result includes causal metadata, for measurements. With [`Routing::Automatic`], such a
    /// request goes to the contact node. The default is false.
    pub fn include_metadata(mut self, include_metadata: bool) -> Self {
        self.include_metadata = include_metadata;
        self
    }
}

impl<'a> Put<'a> {
    pub(super) fn new(
        client: &'a Client,
        key: Bytes,
        value: Option<Bytes>,
        context: Option<Context>,
    ) -> Self {
        Self {
            client,
            key,
            value,
            context,
            expiry: None,
            idempotency_key: None,
            options: client.options(),
            session: None,
        }
    }

    /// Sets the causal context from an earlier get or put of this key. The write replaces the siblings that
    /// the context covers. By default a put has no context, and replaces no value.
    pub fn context(mut self, context: Context) -> Self {
        self.context = Some(context);
        self
    }

    /// Makes the value expire `ttl` after the write. This is short for [`expiry`](Self::expiry) with
    /// [`Expiry::After`].
    pub fn ttl(self, ttl: Duration) -> Self {
        self.expiry(Expiry::After(ttl))
    }

    /// Sets the value's expiry. The default is the bucket's TTL, or no expiry if the bucket has none.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.expiry = Some(expiry);
        self
    }

    /// Identifies the write by a key that the caller chose before its first attempt, so that a retry is safe. All
    /// attempts with that key appear as one sibling, whichever nodes they reach. The key must be random, or a
    /// hash, and must never be used for another write. By default, each attempt creates a sibling.
    ///
    /// A bucket without siblings rejects the write with [`ErrorCode::WrongKind`].
    pub fn idempotency_key(mut self, key: u64) -> Self {
        self.idempotency_key = Some(key);
        self
    }
}

impl<'a> IntoFuture for Get<'a> {
    type Output = Result<GetResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, GetResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let selection = ReadSelection::Versions { entries: self.entries };
            let read = ReadRequest {
                local: self.local,
                max_staleness: self.max_staleness,
                include_metadata: self.include_metadata,
                accept_loss: self.accept_loss,
                ..ReadRequest::new(self.client.bucket.clone(), self.key, selection, self.options)
            };
            let GetResponse {
                siblings,
                conflicting_deletes,
                context,
                metadata,
                waited,
                staleness,
                staleness_bound,
                collection,
                ttl,
                ..
            } = self.client.send_read(read, self.session).await?;
            let siblings = siblings
                .into_iter()
                .map(|WireSibling { dot, written_at_ms, value }| Sibling { dot, written_at_ms, value })
                .collect();
            let conflicting_deletes = conflicting_deletes
                .into_iter()
                .map(|(dot, written_at_ms)| ConflictingDelete { dot, written_at_ms })
                .collect();
            let context = Context::from_sealed(context);
            let result = GetResult {
                siblings,
                conflicting_deletes,
                collection,
                ttl,
                context,
                metadata,
                waited,
                staleness,
                staleness_bound,
            };
            report_values(|| result.value_bytes());
            Ok(result)
        })
    }
}

impl<'a> IntoFuture for Put<'a> {
    type Output = Result<PutResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, PutResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let write = WriteRequest {
                basis: self.context.map(|context| WriteBasis::Context(context.sealed())),
                identity: self.idempotency_key.map(WriteIdentity::IdempotencyKey),
                options: self.options,
                ..self.client.new_write(self.key, vec![TypedOp::plain_write(self.value, self.expiry)])
            };
            let PutResponse { context, dot, replicas, sibling_count, timestamp, .. } =
                self.client.send_write(write, self.session).await?;
            Ok(PutResult { context: Context::from_sealed(context), dot, replicas, sibling_count, timestamp })
        })
    }
}

impl Client {
    /// Reads a key that is not a register, in `session` if there is one.
    pub(super) async fn send_read(
        &self,
        mut read: ReadRequest,
        session: Option<&mut WireSessionToken>,
    ) -> Result<GetResponse, RequestError> {
        read.session = session.as_deref().cloned();
        let is_automatic = self.routing() == Routing::Automatic;
        let needs_contact_node = read.local || read.include_metadata && is_automatic;
        let mut replicas =
            if needs_contact_node { Vec::new() } else { self.replicas(&read.key, &read.options).await };
        // Any replica can coordinate a read. Prefer one with queued requests, because batched requests cost less.
        if is_automatic && let Some(busy) = replicas.iter().position(|replica| replica.caller.queued() > 0) {
            replicas[..=busy].rotate_right(1);
        }
        let timeout = Duration::from_millis(read.options.timeout_ms.into());
        match self.send_with_failover(replicas, read.into(), timeout).await? {
            Response::Get(mut response) => {
                update_session_token(session, take(&mut response.session));
                Ok(response)
            }
            other => Err(unexpected_response(other)),
        }
    }

    /// Writes a key that is not a register, in `session` if there is one.
    pub(super) async fn send_write(
        &self,
        mut write: WriteRequest,
        session: Option<&mut WireSessionToken>,
    ) -> Result<PutResponse, RequestError> {
        write.session = session.as_deref().cloned();
        let replicas = self.replicas(&write.key, &write.options).await;
        let timeout = Duration::from_millis(write.options.timeout_ms.into());
        match self.send_with_failover(replicas, write.into(), timeout).await? {
            Response::Put(mut response) => {
                update_session_token(session, take(&mut response.session));
                Ok(response)
            }
            other => Err(unexpected_response(other)),
        }
    }
}

pub(super) fn update_session_token(session: Option<&mut WireSessionToken>, sealed: Bytes) {
    if let Some(token) = session {
        token.sealed = sealed;
    }
}
