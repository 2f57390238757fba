//! The request that reads one key, in a bucket of any kind.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::register::Expectation;
use crate::session::WireSessionToken;
use crate::staleness::MaxStaleness;
use crate::typed::TypedOp;
use crate::wire::RequestOptions;

/// A read of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The key's bucket. `None` means `default`.
    pub bucket: Option<String>,
    /// The key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// The contents of the response. The node rejects a selection that the bucket's kind does not have.
    pub selection: ReadSelection,
    /// The session token, if the request belongs to a session.
    pub session: Option<WireSessionToken>,
    /// The consistency level, timeout and other options. A register uses only the timeout, and none of the further fields.
    pub options: RequestOptions,
    /// Reads only this node's own copy, without contacting peers and without read repair.
    pub local: bool,
    /// How stale the result may be.
    pub max_staleness: MaxStaleness,
    /// Also returns the versions and their [causal metadata](crate::wire::CausalMetadata), for tools that measure the cluster.
    pub include_metadata: bool,
    /// If the session depends on permanently lost writes, abandons those writes for all sessions and serves the read.
    pub accept_loss: bool,
}

/// The contents of the response to a [`ReadRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadSelection {
    /// The versions of a key that is not a register.
    Versions {
        /// If the key is a set or a hash, only these members or fields are returned, and no time to live. An empty list
        /// selects the whole value.
        entries: Vec<Bytes>,
    },
    /// The value and the version of a register.
    Register,
    /// The replies to a list of operations.
    Replies {
        /// The operations, which must all be [reads](TypedOp::is_read).
        operations: Vec<TypedOp>,
        /// The condition that a register must meet.
        condition: Option<Expectation>,
    },
}

impl ReadRequest {
    /// Returns a request without a session, with the bucket's maximum staleness, and with all flags false.
    pub const fn new(
        bucket: Option<String>,
        key: Bytes,
        selection: ReadSelection,
        options: RequestOptions,
    ) -> Self {
        Self {
            bucket,
            key,
            selection,
            session: None,
            options,
            local: false,
            max_staleness: MaxStaleness::BucketDefault,
            include_metadata: false,
            accept_loss: false,
        }
    }
}
