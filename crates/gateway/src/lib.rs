//! The gateway of a chinwag cluster. The gateway is an ordinary [`Client`](chinwag_client::Client),
//! either of the node in whose process it runs or of a remote cluster. It stores no data of its own.
//!
//! `server` accepts connections. `http` serves the HTTP API and the dashboard, and `resp` serves the Redis
//! protocol. The two do not use each other. `shared` has their certificate, authentication, limits and
//! metrics. [`documents`] defines the JSON that the HTTP API shares with the command line.
//!
//! This crate is internal to chinwag, and has no stable API.

pub mod documents;
mod http;
mod resp;
mod server;
mod shared;

pub use http::{ErrorDescription, error_codes};
pub use server::{Gateway, GatewayListener};
pub use shared::error::BindError;
pub use shared::metrics::METRICS;
pub use shared::policy_follower::PolicyFollower;
pub use shared::settings::{GatewaySettings, HostPort, HostPortError, Origin, OriginError, Protocol};
