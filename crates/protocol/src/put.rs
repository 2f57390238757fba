//! The request that writes to a key that is not a register.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::session::WireSessionToken;
use crate::stall::WriteScope;
use crate::typed::{Expiry, TypedOp};
use crate::wire::RequestOptions;

/// A write to one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutRequest {
    /// The key's bucket. `None` means `default`.
    pub bucket: Option<String>,
    /// The key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// The change to make.
    pub mutation: Mutation,
    /// The consistency level, timeout and other options.
    pub options: RequestOptions,
    /// The session token, if the request belongs to a session.
    pub session: Option<WireSessionToken>,
}

/// The change that a [`PutRequest`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mutation {
    /// Writes a value or deletes the key. In a typed bucket, the value is a string.
    Put {
        /// The value. `None` deletes the key.
        value: Option<Bytes>,
        /// The sealed causal context, which only a bucket with siblings accepts.
        context: Option<Bytes>,
        /// The value's expiry. `None` means the bucket's TTL, or no expiry if the bucket has none.
        expiry: Option<Expiry>,
        /// A number that is the same in all attempts at this write, and in no other write of the key. Only a
        /// bucket with siblings accepts it.
        idempotency_key: Option<u64>,
    },
    /// Applies operations to a typed key, in order and as one write.
    Apply(Vec<TypedOp>),
    /// Like [`Put`](Self::Put) in a bucket with siblings, but writes several values as siblings of each other.
    PutSiblings {
        /// The values, each with its expiry. The list must not be empty.
        values: Vec<(Bytes, Expiry)>,
        /// The sealed causal context.
        context: Bytes,
        /// The idempotency key of the first value. The further values get the following numbers.
        idempotency_key: u64,
    },
}

impl Mutation {
    /// Returns the versions that the mutation can replace.
    pub const fn write_scope(&self) -> WriteScope {
        match self {
            Self::Put { value, context, .. } => WriteScope::of_put(value.as_ref(), context.as_ref()),
            Self::Apply(_) => WriteScope::Any,
            Self::PutSiblings { .. } => WriteScope::Seen,
        }
    }

    /// Returns true if the mutation does nothing but delete the key.
    pub fn is_delete(&self) -> bool {
        match self {
            Self::Put { value, .. } => value.is_none(),
            Self::Apply(operations) => matches!(operations[..], [TypedOp::Delete | TypedOp::GetDelete]),
            Self::PutSiblings { .. } => false,
        }
    }
}
