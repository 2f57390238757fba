//! The HTTP gateway of a chinwag cluster. The gateway is an ordinary [`Client`](chinwag_client::Client),
//! either of the node in whose process it runs or of a remote cluster. It stores no data of its own.
//!
//! Start reading at `routes`, the table of endpoints with their access rules and responses, from which
//! `openapi` generates the API document. `call` validates a request for the handlers in `keys`, `multi_key`
//! and `cluster`, and `problem` defines their errors. `server` accepts connections, `connection` serves one,
//! and `limits` bounds each client's resources. `tls` loads the certificate. `authenticator` identifies clients,
//! `token` implements signed tokens, and `credentials` has the endpoints that manage roles and credentials.
//!
//! `resp` serves the Redis protocol on a second port, with the same server, limits, certificate and tokens.

mod admin;
mod authenticator;
mod call;
mod cluster;
mod connection;
mod credentials;
mod inspect;
mod keys;
mod limits;
mod metrics;
mod multi_key;
mod openapi;
mod problem;
mod resp;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod typed;

pub use authenticator::{Authenticator, PolicyFollower};
pub use metrics::METRICS;
pub use problem::{ErrorDescription, error_codes};
pub use server::{BindError, Gateway, GatewayListener, GatewaySettings, Protocol};
pub use token::{BearerTokenKey, TokenGrant};
