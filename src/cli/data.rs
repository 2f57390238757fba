//! The commands that read and write keys, including locks and the interactive console.

pub(crate) mod console;
mod delete_prefix;
pub(crate) mod get;
pub(crate) mod list;
pub(crate) mod lock;
pub(crate) mod register;
mod session;
pub(crate) mod typed;
pub(crate) mod watch;
pub(crate) mod write;
