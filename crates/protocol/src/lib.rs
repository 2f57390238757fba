//! The protocol between clients and nodes: its messages, framing and authentication.
//!
//! Both the client and the node link this crate. It defines the encoding of messages and the certificates
//! that both sides present. It does not implement the handling of requests.
//!
//! Suggested reading order:
//!
//! 1. Authentication and access control: [`secret`], [`tls`] and [`auth`].
//! 2. Messages: [`wire`], [`session`], [`typed`], [`register`], [`staleness`], [`listing`], [`admin`] and
//!    [`metrics`].
//! 3. Transport: [`codec`] (encoding), [`frame`] (multiplexing calls on one stream), [`socket`] (UDP
//!    sockets), [`memory`] (the share of each connection), [`stall`] (requests that waited in a paused server) and
//!    [`deadline`] (writes that were delayed on their way).
//!
//! Only the items that `chinwag-client` re-exports have a stable API.

pub mod admin;
pub mod auth;
pub mod bulk;
pub mod codec;
mod consistency;
pub mod deadline;
pub mod erasure;
mod error;
pub mod features;
pub mod frame;
pub mod hot_keys;
pub mod ids;
mod level;
pub mod listing;
pub mod memory;
pub mod metrics;
#[cfg(feature = "pinned")]
pub mod pinned;
mod read;
pub mod register;
mod request;
pub mod secret;
pub mod session;
pub mod sizes;
pub mod socket;
pub mod staleness;
pub mod stall;
pub mod tls;
pub mod typed;
pub mod wire;
mod write;

pub use level::{PROTOCOL_LEVEL, PeerCluster, protocol_level};
pub use secret::{ClusterSecret, SecretError};
pub use session::{Guarantees, GuaranteesError};
pub use tls::{DialError, EndpointKind, HandshakeMismatch, TlsEnvironment, TlsError, TlsIdentity};
pub use wire::Consistency;

/// The style sheet that the reports, the lab and the dashboard share: colors for light and dark pages, fonts,
/// the header, cards, controls and tables. A page includes this text before its own style sheet.
///
/// The theme is not part of the protocol. It is defined here because the crates of all three pages depend on
/// this crate, and a published crate can include only its own files.
pub const THEME_CSS: &str = include_str!("theme.css");
