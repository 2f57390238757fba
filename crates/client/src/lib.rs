//! What an application links to talk to a chinwag cluster.
//!
//! A value that was written concurrently comes back as several siblings, with one opaque [`Context`] that covers them
//! all. The application merges them and puts the result with that context, which replaces exactly what it saw:
//!
//! ```no_run
//! use chinwag_client::Client;
//! use chinwag_client::merge::{self, Merge, Set};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! let client = Client::connect("127.0.0.1:7001,127.0.0.1:7002", "cluster.secret")?;
//!
//! // Reads the cart, merges its siblings, changes the result and writes it back.
//! client.update("cart", merge::with(|cart: &mut Set| cart.insert("tea"))).await?;
//!
//! let cart = Set::of(&client.get("cart").await?.siblings)?;
//! assert!(cart.iter().any(|it| it == "tea"));
//! # Ok(())
//! # }
//! ```
//!
//! In a [`Session`] a client never sees less than it has seen or written, whichever member it asks. In a bucket of
//! kind `register` each key is linearizable: see [`Client::cas`]. [`Client::list`] tells which keys there are, and a
//! [`Watch`] what changes.
//!
//! A request that times out may have been applied: it fails with [`RequestError::Unknown`], never with "failed".
//!
//! Reading order: [`client`] (requests), [`context`], and of `chinwag-protocol` what their answers are made of: [`wire`]
//! and [`metrics`].

pub mod client;
mod connections;
pub mod context;
mod happy_eyeballs;
mod ids;
pub mod merge;
mod route;
mod system;

pub use chinwag_protocol::listing::{KeySelector, PAGE_KEYS_MAX};
pub use chinwag_protocol::register::{
    Expectation, OperationId, OperationIdError, RegisterVersion, VersionedValue,
};
pub use chinwag_protocol::{
    ClusterSecret, Consistency, Credential, CredentialError, DialError, Guarantees, GuaranteesError,
    HandshakeMismatch, Role, SecretError, TlsEnvironment, admin, metrics, staleness, wire,
};
pub use client::{
    ChangeBatch, ChangeCursor, Client, CursorError, Get, GetResult, KeyEntry, KeyPage, List, MergeError, Put,
    PutResult, RegisterChange, RegisterError, RequestError, Session, SessionToken, SessionTokenError,
    SetupError, Sibling, TIMEOUT_DEFAULT, UpdateError, Watch,
};
pub use context::{Context, ContextError};
