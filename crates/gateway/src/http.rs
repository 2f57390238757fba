//! The HTTP front end.
//!
//! Start reading at `routes`, the table of endpoints, from which `openapi` generates the API document.
//! `route` defines the table's entries. `connection` serves one connection, and `call` validates each
//! request. The handlers are in `keys`, `typed`, `multi_key`, `cluster`, `inspect`, `admin` and
//! `credentials`, and `problem` defines their errors. `idempotency`, `register_change` and `cors` each implement one group of
//! headers.

mod admin;
mod call;
mod cluster;
mod connection;
mod cors;
mod credentials;
mod duration;
mod idempotency;
mod inspect;
mod json_limits;
mod keys;
mod memory;
mod multi_key;
mod openapi;
mod parameters;
mod problem;
mod register_change;
mod response;
mod route;
mod routes;
#[cfg(test)]
mod tests;
mod typed;
mod write_headers;

pub(crate) use connection::serve;
pub use problem::{ErrorDescription, error_codes};
pub(crate) use routes::route_names;
