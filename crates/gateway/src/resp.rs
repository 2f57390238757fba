//! The Redis-protocol (RESP) front end.
//!
//! A command passes through these modules:
//!
//! 1. `transport` reads from the socket, and `parser` splits the input into commands.
//! 2. `commands` has the command table, and translates each command into operations on keys.
//! 3. `connection` handles the commands that change a connection: its `login`, its database (`databases`) and
//!    its `transaction`.
//! 4. `pipeline` runs the other commands concurrently, but in order for each key.
//! 5. `execute` runs one command. It uses `backend` for single keys, `multi_key` for several keys,
//!    and `keyspace` for listings.
//! 6. `reply` encodes the result or the `error` in RESP2 or RESP3.
//!
//! `info`, `census` and `sentinel` describe the server, and `refusals` tells the operator about refused commands.

mod backend;
mod census;
mod combining;
mod commands;
mod connection;
mod cursors;
mod databases;
mod error;
mod execute;
mod glob;
mod info;
mod keyspace;
mod login;
mod multi_key;
mod parser;
mod pipeline;
mod refusals;
mod reply;
mod sentinel;
mod state;
#[cfg(test)]
mod tests;
mod transaction;
mod transport;

pub(crate) use connection::serve;
pub(crate) use state::RespState;

/// The reply to a connection that exceeds the connection limit. Client libraries recognize this text.
pub(crate) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
