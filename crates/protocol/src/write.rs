//! The request that changes one key, in a bucket of any kind.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::register::{Expectation, OperationId};
use crate::session::WireSessionToken;
use crate::stall::WriteScope;
use crate::typed::{Expiry, SetOptions, TypedOp};
use crate::wire::RequestOptions;

/// One attempt at a change of one key. The node rejects a request that the bucket's kind cannot honor in every part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRequest {
    /// The key's bucket. `None` means `default`.
    pub bucket: Option<String>,
    /// The key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// The operations, which are applied in order and as one write. At least one of them must change the key. In a bucket
    /// with siblings, the list is either one delete, or values that become siblings of each other.
    pub operations: Vec<TypedOp>,
    /// If true, the response has the reply to each operation. A bucket with siblings has no replies.
    pub wants_replies: bool,
    /// The state of the key on which the write is based.
    pub basis: Option<WriteBasis>,
    /// The identity that all attempts at this write share. A register requires one.
    pub identity: Option<WriteIdentity>,
    /// The session token, if the request belongs to a session.
    pub session: Option<WireSessionToken>,
    /// The consistency level, timeout and other options. A register uses only the timeout.
    pub options: RequestOptions,
    /// The [ordering time](crate::deadline) after which no node may order the write, in milliseconds.
    pub deadline_ms: Option<u64>,
}

/// The state of a key on which a write is based.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteBasis {
    /// In a bucket with siblings: the sealed causal context of the versions that the write replaces.
    Context(Bytes),
    /// In a register: the condition under which the write is applied.
    Condition(Expectation),
}

/// The identity by which a bucket recognizes the attempts at one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteIdentity {
    /// In a bucket with siblings: a number that no other write of the key has. If the write has several values, the further
    /// ones get the following numbers.
    IdempotencyKey(u64),
    /// In a register: an id that the client has issued.
    Operation {
        /// The id.
        id: OperationId,
        /// The client has received the outcomes of its changes that were created before this time, in microseconds since the
        /// Unix epoch, so the register may forget those outcomes.
        acked_before_us: u64,
    },
    /// In a register: an id whose `client` is an idempotency key. The attempts may differ in the id's time.
    KeyedOperation(OperationId),
}

/// The value or the delete that a request writes, whatever the key holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlainWrite<'a> {
    /// The value. `None` deletes the key.
    pub value: Option<&'a Bytes>,
    /// The value's expiry. `None` means the bucket's TTL, or no expiry if the bucket has none.
    pub expiry: Option<Expiry>,
}

impl TypedOp {
    /// Returns the operation that writes `value` unconditionally, or that deletes the key if `value` is `None`.
    pub fn plain_write(value: Option<Bytes>, expiry: Option<Expiry>) -> Self {
        value.map_or(Self::Delete, |value| Self::Set(value, SetOptions { expiry, ..SetOptions::default() }))
    }

    /// The inverse of [`plain_write`](Self::plain_write).
    pub const fn as_plain_write(&self) -> Option<PlainWrite<'_>> {
        match self {
            Self::Set(value, SetOptions { expiry, keep_ttl: false, if_exists: None, get: false }) => {
                Some(PlainWrite { value: Some(value), expiry: *expiry })
            }
            Self::Delete => Some(PlainWrite { value: None, expiry: None }),
            _ => None,
        }
    }
}

impl WriteRequest {
    /// Returns a request without replies, a basis, an identity, a session or a deadline.
    pub const fn new(
        bucket: Option<String>,
        key: Bytes,
        operations: Vec<TypedOp>,
        options: RequestOptions,
    ) -> Self {
        Self {
            bucket,
            key,
            operations,
            wants_replies: false,
            basis: None,
            identity: None,
            session: None,
            options,
            deadline_ms: None,
        }
    }

    /// Returns the request's only operation, if neither its effect nor the response depends on the key's value.
    pub fn as_plain_write(&self) -> Option<PlainWrite<'_>> {
        let [only] = &self.operations[..] else { return None };
        only.as_plain_write().filter(|write| write.value.is_some() || !self.wants_replies)
    }

    /// Returns true if the request does nothing but delete the key.
    pub fn is_delete(&self) -> bool {
        matches!(self.operations[..], [TypedOp::Delete | TypedOp::GetDelete])
    }

    /// Returns true if the request has the identity that a register requires.
    pub const fn is_for_register(&self) -> bool {
        matches!(self.identity, Some(WriteIdentity::Operation { .. } | WriteIdentity::KeyedOperation(_)))
    }

    /// Returns the versions that the request can replace.
    pub fn scope(&self) -> WriteScope {
        match &self.basis {
            None => WriteScope::Any,
            Some(WriteBasis::Context(_)) if self.is_delete() => WriteScope::Any,
            Some(WriteBasis::Context(_)) => WriteScope::Seen,
            Some(WriteBasis::Condition(condition)) if self.as_plain_write().is_some() => {
                WriteScope::of_register_change(Some(condition))
            }
            Some(WriteBasis::Condition(condition)) => WriteScope::of_register_list(Some(condition)),
        }
    }
}
