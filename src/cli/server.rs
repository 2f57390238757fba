//! The commands that run a server: a node or an HTTP gateway.

pub(crate) mod gateway;
pub(crate) mod node;
mod panics;
