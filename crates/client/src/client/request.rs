//! Gets and puts: their options, and what they return.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::wire::{
    CausalMetadata, Consistency, GetResponse, PutResponse, Request, RequestOptions, Response, WireDot,
};

use super::{Client, RequestError, to_timeout_ms, unexpected_response};
use crate::context::Context;

pub(super) type ResponseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// A read in preparation; await it to send it.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Get<'a> {
    client: &'a Client,
    key: Bytes,
    options: RequestOptions,
    local: bool,
    include_metadata: bool,
    accept_loss: bool,
    session: Option<&'a mut WireSessionToken>,
}

/// A write in preparation; await it to send it.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Put<'a> {
    client: &'a Client,
    key: Bytes,
    value: Option<Bytes>,
    context: Option<Context>,
    options: RequestOptions,
    session: Option<&'a mut WireSessionToken>,
}

/// What a get found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetResult {
    /// The concurrent values in a stable order; none if the key is absent, deleted or expired, more than one if it needs
    /// reconciling.
    pub siblings: Vec<Sibling>,
    /// Covers every sibling: a put with it replaces them all. Empty in a bucket in which the last writer wins.
    pub context: Context,
    /// The causal facts, if [`Get::include_metadata`] was asked for.
    pub metadata: Option<CausalMetadata>,
    /// How long the coordinator waited for what the session depends on; `None` if it did not have to.
    pub waited: Option<Duration>,
    /// Whether other owners held more, if [`Get::staleness`] was asked for.
    pub staleness: Option<Staleness>,
}

/// One concurrent value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The version's identity, the same on every replica.
    pub dot: WireDot,
    /// The bytes that were put.
    pub value: Bytes,
}

impl AsRef<[u8]> for Sibling {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// What a put left behind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResult {
    /// The context supplied plus exactly this write. Empty in a bucket in which the last writer wins.
    pub context: Context,
    /// The new version's identity.
    pub dot: WireDot,
    /// Names of the replicas that had it when the answer was given, fallbacks included.
    pub replicas: Vec<String>,
}

macro_rules! request_options {
    ($request:ident) => {
        impl<'a> $request<'a> {
            /// How many replicas must answer; as the [client](Client::consistency) has it unless said otherwise.
            pub fn consistency(mut self, consistency: Consistency) -> Self {
                self.options.consistency = consistency;
                self
            }

            /// Counts primaries only: no fallback may stand in for an unreachable replica.
            pub fn primaries(mut self, primaries: bool) -> Self {
                self.options.primaries = primaries;
                self
            }

            /// How long the coordinator may take, from 1 ms to 49 days; [`TIMEOUT_DEFAULT`](super::TIMEOUT_DEFAULT) unless said otherwise.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.options.timeout_ms = to_timeout_ms(timeout);
                self
            }

            /// A number by which members that were handed a witness tell it of this request's messages, for measuring.
            pub fn trace(mut self, number: u64) -> Self {
                self.options.trace = Some(number);
                self
            }

            pub(super) fn in_session(self, session: Option<&'a mut WireSessionToken>) -> Self {
                Self { session, ..self }
            }

            fn coordinator_timeout(&self) -> Duration {
                Duration::from_millis(self.options.timeout_ms.into())
            }
        }
    };
}
request_options!(Get);
request_options!(Put);

impl<'a> Get<'a> {
    pub(super) fn new(client: &'a Client, key: Bytes) -> Self {
        Self {
            client,
            key,
            options: client.options(),
            local: false,
            include_metadata: false,
            accept_loss: false,
            session: None,
        }
    }

    /// In place of [`RequestError::DependencyLost`], has the cluster give up the lost writes and answer. From then on no
    /// session waits for them, and none is told of them: this is an operator's decision.
    pub fn accept_loss(mut self, accept_loss: bool) -> Self {
        self.accept_loss = accept_loss;
        self
    }

    /// Asks the coordinator for what it holds itself, and nobody else.
    pub fn local(mut self, local: bool) -> Self {
        self.local = local;
        self
    }

    /// Asks whether the answer is stale. It is the same answer, and comes only once all owners have replied or the time is over.
    pub fn staleness(mut self, staleness: bool) -> Self {
        self.options.staleness = staleness;
        self
    }

    /// Asks for the causal facts behind the answer, for measuring.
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
        Self { client, key, value, context, options: client.options(), session: None }
    }

    /// What the writer has seen of the key: the siblings it covers are replaced.
    pub fn context(mut self, context: Context) -> Self {
        self.context = Some(context);
        self
    }
}

impl<'a> IntoFuture for Get<'a> {
    type Output = Result<GetResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, GetResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let timeout = self.coordinator_timeout();
            let needs_contact_node = self.local || self.include_metadata;
            let mut replicas =
                if needs_contact_node { Vec::new() } else { self.client.replicas(&self.key, &self.options) };
            // Any owner reads as well as the first, and requests that travel together cost less.
            if let Some(busy) = replicas.iter().position(|replica| replica.caller.queued() > 0) {
                replicas[..=busy].rotate_right(1);
            }
            let request = Request::Get {
                bucket: self.client.bucket.clone(),
                key: self.key,
                options: self.options,
                local: self.local,
                include_metadata: self.include_metadata,
                session: self.session.as_deref().cloned(),
                accept_loss: self.accept_loss,
            };
            match self.client.send_with_failover(replicas, request, timeout).await? {
                Response::Get(GetResponse {
                    siblings,
                    context,
                    metadata: evidence,
                    session,
                    waited,
                    staleness,
                }) => {
                    update_session_token(self.session, session);
                    let siblings = siblings
                        .into_iter()
                        .map(|sibling| Sibling { dot: sibling.dot, value: sibling.value })
                        .collect();
                    Ok(GetResult {
                        siblings,
                        context: Context::from_sealed(context),
                        metadata: evidence,
                        waited,
                        staleness,
                    })
                }
                other => Err(unexpected_response(other)),
            }
        })
    }
}

impl<'a> IntoFuture for Put<'a> {
    type Output = Result<PutResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, PutResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let timeout = self.coordinator_timeout();
            let replicas = self.client.replicas(&self.key, &self.options);
            let context = self.context.as_ref().map(Context::sealed);
            let bucket = self.client.bucket.clone();
            let request = Request::Put {
                bucket,
                key: self.key,
                value: self.value,
                context,
                options: self.options,
                session: self.session.as_deref().cloned(),
            };
            match self.client.send_with_failover(replicas, request, timeout).await? {
                Response::Put(PutResponse { context, dot, replicas, session }) => {
                    update_session_token(self.session, session);
                    Ok(PutResult { context: Context::from_sealed(context), dot, replicas })
                }
                other => Err(unexpected_response(other)),
            }
        })
    }
}

fn update_session_token(session: Option<&mut WireSessionToken>, sealed: Bytes) {
    if let Some(token) = session {
        token.sealed = sealed;
    }
}
