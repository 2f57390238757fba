//! The builder of a list of operations on one key, and its result.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::register::RegisterVersion;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::typed::{TypedOp, TypedReply, TypedResult, TypedValue};
use chinwag_protocol::wire::{
    Consistency, ReadRequest, ReadSelection, RequestOptions, WireDot, WriteRequest,
};

use super::request::{ResponseFuture, request_options};
use super::{Client, RequestError, to_timeout_ms};
use crate::window::report_values;

/// A builder for operations on one key, from [`Client::apply`]. Await it to send the request.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Apply<'a> {
    client: &'a Client,
    key: Bytes,
    operations: Vec<TypedOp>,
    kind: Option<BucketKind>,
    options: RequestOptions,
    session: Option<&'a mut WireSessionToken>,
}

/// The result of [`Client::apply`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyResult {
    /// The result of each operation, in the order of the request.
    pub replies: Vec<TypedResult>,
    /// The first dot of a write to a key that is not a register.
    pub dot: Option<WireDot>,
    /// The names of the replicas, including fallbacks, that had stored such a write when the coordinator
    /// responded.
    pub replicas: Vec<String>,
    /// The version that the operations have written to a register. `None` if they have left the register unchanged.
    pub version: Option<RegisterVersion>,
}

request_options!(Apply);

impl<'a> Apply<'a> {
    pub(super) fn new(client: &'a Client, key: Bytes, operations: Vec<TypedOp>) -> Self {
        Self { client, key, operations, kind: None, options: client.options(), session: None }
    }

    /// States the bucket's kind. By default, the client learns the kind from the [ring](Client::bucket_kind).
    pub fn bucket_kind(self, kind: BucketKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    async fn send(mut self) -> Result<ApplyResult, RequestError> {
        let operations = std::mem::take(&mut self.operations);
        if let Some(kind) = self.kind {
            return self.send_to(kind, operations).await;
        }
        let client = self.client_with_timeout();
        let kind = client.bucket_kind().await?;
        match self.send_to(kind, operations.clone()).await {
            Err(error) if client.has_kind_changed(kind, &error).await => {
                self.send_to(client.bucket_kind().await?, operations).await
            }
            result => result,
        }
    }

    fn client_with_timeout(&self) -> Client {
        self.client.clone().with_timeout(Duration::from_millis(self.options.timeout_ms.into()))
    }

    /// The bucket's kind decides only about routing and retries: a register recognizes a repeated change.
    async fn send_to(
        &mut self,
        kind: BucketKind,
        operations: Vec<TypedOp>,
    ) -> Result<ApplyResult, RequestError> {
        let (key, count) = (self.key.clone(), operations.len());
        if kind.has_registers() {
            let client = self.client_with_timeout();
            return Ok(client
                .apply_to_register(key, operations)
                .in_session(self.session.as_deref_mut())
                .await?);
        }
        let (client, options, session) = (self.client, self.options, self.session.as_deref_mut());
        let result = if operations.iter().all(TypedOp::is_read) {
            let selection = ReadSelection::Replies { operations, condition: None };
            let read = ReadRequest::new(client.bucket.clone(), key, selection, options);
            let found = client
                .send_read(ReadRequest { max_staleness: client.max_staleness, ..read }, session)
                .await?;
            ApplyResult { replies: found.replies, ..ApplyResult::default() }
        } else {
            let write = WriteRequest { wants_replies: true, options, ..client.new_write(key, operations) };
            let written = client.send_write(write, session).await?;
            ApplyResult {
                replies: written.replies,
                dot: Some(written.dot),
                replicas: written.replicas,
                version: None,
            }
        };
        result.checked(count)
    }
}

impl ApplyResult {
    /// Fails unless the result has `count` replies. Reports the size of their values to the window of the current operation.
    pub(super) fn checked(self, count: usize) -> Result<Self, RequestError> {
        if self.replies.len() != count {
            return Err(RequestError::Protocol(
                "the replies belong to a different list of operations".to_owned(),
            ));
        }
        let value_bytes = |reply: &TypedReply| match reply {
            TypedReply::Value(value, _) => value.as_ref().map_or(0, TypedValue::memory_size),
            TypedReply::Integer(_) | TypedReply::Previous(_) => 0,
        };
        report_values(|| self.replies.iter().flatten().map(value_bytes).sum());
        Ok(self)
    }
}

impl<'a> IntoFuture for Apply<'a> {
    type Output = Result<ApplyResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, ApplyResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
