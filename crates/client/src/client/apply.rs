//! Sends a list of operations on one key, with the requests that the bucket's kind needs.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::features::check_operations;
use chinwag_protocol::register::RegisterVersion;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::typed::{
    REPLY_BYTES_MAX, Ttl, TypedError, TypedOp, TypedReply, TypedResult, TypedValue, ValueType,
};
use chinwag_protocol::wire::{
    Consistency, ErrorCode, Mutation, PutRequest, PutResponse, Request, RequestOptions, Response, WireDot,
};

use super::request::{ResponseFuture, request_options, update_session_token};
use super::{Client, RequestError, to_timeout_ms, unexpected_response};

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
    /// The first dot of a write to a typed bucket.
    pub dot: Option<WireDot>,
    /// The names of the replicas, including fallbacks, that had stored a write to a typed bucket when the coordinator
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

    /// States the bucket's kind. By default, the client asks a node when it needs the kind, and remembers the response.
    pub fn bucket_kind(self, kind: BucketKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    async fn send(mut self) -> Result<ApplyResult, RequestError> {
        if let Some(kind) = self.kind {
            return self.send_to(kind).await;
        }
        // A node rejects a typed write if the bucket has another kind, so such a write needs no lookup.
        let is_typed_write = !self.is_read() && self.check(BucketKind::Typed).is_ok();
        let assumed = self.client.known_kind().or_else(|| is_typed_write.then_some(BucketKind::Typed));
        let rejection = match assumed {
            Some(kind) => match self.send_to(kind).await {
                Err(error) if error.code() == ErrorCode::WrongKind => Some(error),
                result => return result,
            },
            None => None,
        };
        let kind = self.client.clone().with_timeout(self.coordinator_timeout()).fetch_kind().await?;
        match rejection.filter(|_| assumed == Some(kind)) {
            Some(error) => Err(error),
            None => self.send_to(kind).await,
        }
    }

    fn is_read(&self) -> bool {
        self.operations.iter().all(TypedOp::is_read)
    }

    /// Leaves the setting `loose_conditions` to the node.
    fn check(&self, kind: BucketKind) -> Result<(), RequestError> {
        Ok(check_operations(&self.operations, self.client.bucket_name(), kind, kind.is_typed())?)
    }

    async fn send_to(&mut self, kind: BucketKind) -> Result<ApplyResult, RequestError> {
        self.check(kind)?;
        if kind.has_registers() {
            let client = self.client.clone().with_timeout(self.coordinator_timeout());
            let change = client.apply_to_register(self.key.clone(), self.operations.clone());
            Ok(change.in_session(self.session.as_deref_mut()).await?)
        } else if self.is_read() {
            self.read_typed().await
        } else {
            self.write_typed().await
        }
    }

    /// Answers all operations from one get.
    async fn read_typed(&mut self) -> Result<ApplyResult, RequestError> {
        let entries = self.operations.iter().map(|operation| match operation {
            TypedOp::ReadEntries(names) if !names.is_empty() => Some(&names[..]),
            TypedOp::Contains(name) => Some(std::slice::from_ref(name)),
            _ => None,
        });
        let entries = Option::<Vec<_>>::from_iter(entries).unwrap_or_default().concat();
        let get = self.client.get(self.key.clone()).with_options(self.options).entries(entries);
        let found = get.in_session(self.session.as_deref_mut()).await?;
        let ttl = found.ttl;
        Ok(ApplyResult {
            replies: answer(&self.operations, found.into_value(), ttl),
            ..ApplyResult::default()
        })
    }

    /// Sends each read as [`TypedOp::Read`], which the nodes of all releases know. Adjacent tests and counts share such a read.
    async fn write_typed(&mut self) -> Result<ApplyResult, RequestError> {
        let is_query = |operation: &TypedOp| matches!(operation, TypedOp::Contains(_) | TypedOp::Count);
        let groups = || self.operations.chunk_by(|first, second| is_query(first) && is_query(second));
        let sent = groups().map(|group| if group[0].is_read() { TypedOp::Read } else { group[0].clone() });
        let request = PutRequest {
            bucket: self.client.bucket.clone(),
            key: self.key.clone(),
            mutation: Mutation::Apply(sent.collect()),
            options: self.options,
            session: self.session.as_deref().cloned(),
        };
        let replicas = self.client.replicas(&self.key, &self.options).await;
        match self
            .client
            .send_with_failover(replicas, Request::Put(request), self.coordinator_timeout())
            .await?
        {
            Response::Put(PutResponse { dot, replicas, session, replies, .. })
                if replies.len() == groups().count() =>
            {
                let replies = groups().zip(replies).flat_map(|(group, reply)| match reply {
                    Ok(TypedReply::Value(value, ttl)) => answer(group, value, ttl),
                    reply => vec![reply; group.len()],
                });
                let replies = replies.collect();
                update_session_token(self.session.as_deref_mut(), session);
                Ok(ApplyResult { replies, dot: Some(dot), replicas, version: None })
            }
            other => Err(unexpected_response(other)),
        }
    }
}

impl<'a> IntoFuture for Apply<'a> {
    type Output = Result<ApplyResult, RequestError>;
    type IntoFuture = ResponseFuture<'a, ApplyResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// Returns the replies to `reads` of a key that has `value`.
fn answer(reads: &[TypedOp], value: Option<TypedValue>, ttl: Option<Ttl>) -> Vec<TypedResult> {
    if let [TypedOp::Read | TypedOp::ReadEntries(_)] = reads {
        return vec![Ok(TypedReply::Value(value, ttl))];
    }
    let mut reply_bytes = 0;
    let reply = |read: &TypedOp| match (read, &value) {
        (TypedOp::Contains(name), Some(TypedValue::Set(members))) => {
            Ok(TypedReply::count(members.contains(name)))
        }
        (TypedOp::Contains(name), Some(TypedValue::Hash(fields))) => {
            Ok(TypedReply::count(fields.contains_key(name)))
        }
        (TypedOp::Count, Some(TypedValue::Set(members))) => Ok(TypedReply::count(members.len())),
        (TypedOp::Count, Some(TypedValue::Hash(fields))) => Ok(TypedReply::count(fields.len())),
        (TypedOp::Contains(_) | TypedOp::Count, None) => Ok(TypedReply::Integer(0)),
        (TypedOp::Contains(_) | TypedOp::Count, Some(TypedValue::String(_))) => {
            Err(TypedError::WrongType { expected: ValueType::Set, found: ValueType::String })
        }
        _ => {
            let bytes = reply_bytes + value.as_ref().map_or(0, TypedValue::memory_size);
            reply_bytes = TypedError::check_size(bytes, REPLY_BYTES_MAX)?;
            Ok(TypedReply::Value(value.clone(), ttl))
        }
    };
    reads.iter().map(reply).collect()
}
