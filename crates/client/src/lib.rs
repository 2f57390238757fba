//! The Rust client library for chinwag.
//!
//! Concurrent writes to a key are returned as siblings, with one opaque causal [`Context`] that covers them
//! all. The application merges the siblings and writes the result with that context, which replaces exactly
//! the versions that it read:
//!
//! ```no_run
//! use chinwag_client::Client;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! let client = Client::connect("127.0.0.1:7001,127.0.0.1:7002", "cluster.secret")?;
//!
//! let cart = client.get("cart").await?;
//! client.put("cart", "2 x tea").context(cart.context).await?;
//!
//! // In a bucket of kind `typed`, the nodes merge concurrent changes of counters, sets and hashes.
//! client.bucket("carts").increment_field("alice", "tea", 1).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Session`] provides session guarantees, such as read-your-writes and monotonic reads, whichever node
//! serves each request. In a bucket of kind `register`, each key is linearizable: see [`Client::cas`].
//! [`Client::list`] lists keys, and a [`Watch`] follows their changes. [`Client::lock`] acquires a
//! distributed lock. [`Client::admin`] has the requests for operators.
//!
//! A write that times out may still have been applied. It fails with [`ErrorCode::Unknown`], never with an
//! error that claims that nothing was changed.
//!
//! To test an application against simulated nodes, use `chinwag_sim::testing`.
//!
//! Start reading at [`client`] (requests) and [`context`]. The types in responses are in [`wire`] and
//! [`metrics`], which are re-exported from `chinwag-protocol`.
//!
//! # Stability
//!
//! This crate and the items that it re-exports follow semantic versioning. A compatible release may add fields or
//! variants to the types that are marked `#[non_exhaustive]`. Except for `chinwag_sim::testing`, the other
//! `chinwag-*` crates are internal, and any release may change them. A method whose signature has a type that
//! only those crates export is internal too.

pub mod client;
mod connections;
pub mod context;
#[doc(hidden)]
pub mod dns;
mod endpoint;
mod happy_eyeballs;
mod ids;
pub mod merge;
mod route;
mod system;
#[doc(hidden)]
pub mod window;

pub use chinwag_protocol::erasure::ErasureStep;
pub use chinwag_protocol::listing::{KeySelector, PAGE_KEYS_MAX};
pub use chinwag_protocol::register::{Expectation, OperationId, OperationIdError, RegisterVersion};
pub use chinwag_protocol::staleness::MaxStaleness;
pub use chinwag_protocol::tls::TlsFiles;
pub use chinwag_protocol::wire::{ConsistencyError, ErrorCode, ErrorResponse};
pub use chinwag_protocol::{
    ClusterSecret, Consistency, DialError, EndpointKind, Guarantees, GuaranteesError, HandshakeMismatch,
    SecretError, TlsEnvironment, TlsError, TlsIdentity, admin, hot_keys, metrics, sizes, staleness, typed,
};
pub use client::{
    AdminClient, Apply, ApplyResult, BatchError, ChangeBatch, ChangeCursor, Client, ConflictingDelete,
    CursorError, DeletePolicy, ErasureError, ErasureProgress, Get, GetResult, KeyContents, KeyEntry, KeyPage,
    LEASE_DEFAULT, LEASE_RANGE, Lease, LeaseLost, List, LockError, LockRequest, LockWaitReason,
    MemberFailure, MergeError, PrefixDeletion, Put, PutResult, RegisterChange, RegisterContents,
    RegisterError, RequestError, Session, SessionToken, SessionTokenError, SetupError, Sibling,
    TIMEOUT_DEFAULT, UpdateError, VersionedValue, Watch, backup, batch,
};
pub use context::{Context, ContextError};
pub use route::Routing;
pub use system::ClientIdentity;

/// Roles, credentials and access tokens, which an [`AdminClient`] manages.
pub mod auth {
    pub use chinwag_protocol::auth::{
        AccessLevel, AccessPolicy, AccessToken, AccessTokenError, CredentialInfo, CredentialKind,
        CredentialSettings, CredentialStatus, Grant, GrantError, PolicyChangeReport, RoleInfo,
    };
}

/// The descriptions of versions, members, the ring and repairs that the client's methods take and return.
pub mod wire {
    pub use chinwag_protocol::wire::{
        AntiEntropyStatus, CausalMetadata, DumpEntry, DumpPage, LocateResponse, MemberChange,
        MemberChangeKind, MemberInfo, MemberState, RepairFailure, RepairReport, RepairScope, RingInfo,
        WatchCursor, WatchResponse, WatchUpdate, WireDot, ZoneInfo,
    };
}
