//! A chinwag cluster over HTTP. The gateway is a [`Client`](chinwag_client::Client) like any other, of the member in whose process it
//! runs or of a cluster elsewhere, and keeps nothing of its own.
//!
//! Reading order: `routes` is the one table of what can be asked, by whom, and what comes back; `openapi` is
//! made of it. `call` is a request as handlers see it, `keys`, `multi_key` and `cluster` are the handlers, `problem` their errors. `server`
//! listens, `connection` serves a client, `limits` has what each may take, `tls` the certificate, and `token` who may enter.

mod call;
mod cluster;
mod connection;
mod keys;
mod limits;
mod metrics;
mod multi_key;
mod openapi;
mod problem;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod token;

pub use server::{BindError, Gateway, GatewayListener, GatewaySettings};
pub use token::{BearerTokenKey, TokenGrant};
