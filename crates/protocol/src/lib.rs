//! What travels between members and clients, and who may take part.
//!
//! Both ends of a connection link this crate: the client, and every member of a cluster. It owns the bytes of a message and
//! the proof of a role; it refuses to ask or to answer anything.
//!
//! Reading order: [`secret`] and [`credential`] (who may enter), [`wire`], [`session`], [`register`], [`staleness`],
//! [`listing`], [`admin`] and [`metrics`] (what is said), [`codec`] (its
//! bytes), [`frame`] (many calls on one stream), [`socket`] (what carries it).

pub mod admin;
pub mod codec;
pub mod credential;
pub mod frame;
pub mod ids;
pub mod listing;
pub mod metrics;
#[cfg(feature = "pinned")]
pub mod pinned;
pub mod register;
pub mod secret;
pub mod session;
pub mod socket;
pub mod staleness;
pub mod wire;

pub use credential::{Credential, CredentialError, DialError, HandshakeMismatch, Role, TlsEnvironment};
pub use secret::{ClusterSecret, SecretError};
pub use session::{Guarantees, GuaranteesError};
pub use wire::Consistency;
