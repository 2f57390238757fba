//! Translates Redis commands into operations on keys, and the results of those operations into replies.
//!
//! This module does no IO. To add a command, write its function and add a row to `table` and to the manual.

mod arguments;
mod hashes;
mod keys;
mod server;
mod sets;
mod strings;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub(super) use arguments::{Arguments, ScanOptions};
use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply, TypedValue};
pub(super) use keys::type_name;
pub(super) use server::{ConnectionCommand, REDIS_VERSION, SentinelQuery, hello_reply, time_reply};
pub(super) use table::{CommandSpec, Translator};

use super::backend::OperationResult;
use super::error::{CommandError, CommandResult};
use super::glob::Glob;
use super::reply::Reply;

/// Converts the result of a command's only operation into the command's reply.
type FormatOne = Box<dyn FnOnce(OperationResult) -> CommandResult<Reply> + Send>;
/// Combines the results of a command's operations into the command's reply.
type FormatMany = fn(Vec<TypedReply>) -> CommandResult<Reply>;

/// A command that does not depend on or change the state of its connection.
pub(super) enum DataCommand {
    /// A command whose reply depends only on its arguments.
    Constant(Reply),
    Key(Bytes, TypedOp, FormatOne),
    /// Independent operations, which are either all reads or all writes of different keys.
    Keys(Vec<(Bytes, TypedOp)>, FormatMany),
    Keyspace(KeyspaceCommand),
    /// A whole transaction on one key. It succeeds or fails as one request.
    Transaction(Vec<Self>),
    /// Consecutive commands of a transaction, whose other commands use other keys. Each has its own reply.
    TransactionPart(Vec<Self>),
}

/// A command that lists a database's keys.
#[derive(Debug)]
pub(super) enum KeyspaceCommand {
    Scan(ScanOptions),
    Keys(Glob),
    Size,
    Flush,
    FlushAll,
}

impl DataCommand {
    /// Returns the command's own operations with their keys. A transaction has none of its own.
    pub(super) fn operations(&self) -> impl Iterator<Item = (&Bytes, &TypedOp)> {
        let (one, many) = match self {
            Self::Key(key, operation, _) => (Some((key, operation)), &[][..]),
            Self::Keys(operations, _) => (None, &operations[..]),
            Self::Constant(_) | Self::Keyspace(_) | Self::Transaction(_) | Self::TransactionPart(_) => {
                (None, &[][..])
            }
        };
        one.into_iter().chain(many.iter().map(|(key, operation)| (key, operation)))
    }

    /// Returns the keys that the command names, without duplicates.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        match self {
            Self::Key(key, ..) => vec![key.clone()],
            Self::Transaction(commands) | Self::TransactionPart(commands) => {
                Vec::from_iter(BTreeSet::from_iter(commands.iter().flat_map(Self::keys)))
            }
            _ => Vec::from_iter(BTreeSet::from_iter(self.operations().map(|(key, _)| key.clone()))),
        }
    }

    /// Returns true if the command may change a key that it names.
    pub(super) fn writes_keys(&self) -> bool {
        match self {
            Self::Transaction(commands) | Self::TransactionPart(commands) => {
                commands.iter().any(Self::writes_keys)
            }
            _ => self.operations().any(|(_, operation)| !operation.is_read()),
        }
    }

    fn new(
        key: Bytes,
        operation: TypedOp,
        format: impl FnOnce(OperationResult) -> CommandResult<Reply> + Send + 'static,
    ) -> Self {
        Self::Key(key, operation, Box::new(format))
    }

    /// Returns a command that replies with the unchanged result of `operation`.
    fn write(key: Bytes, operation: TypedOp) -> Self {
        Self::new(key, operation, write_reply)
    }

    /// Returns a command that reads `key`, checks the value's type with `expect`, and formats the value.
    fn read<T: 'static>(
        key: Bytes,
        expect: fn(TypedReply) -> CommandResult<T>,
        format: impl FnOnce(T) -> Reply + Send + 'static,
    ) -> Self {
        Self::new(key, TypedOp::Read, move |result| expect(result?).map(format))
    }

    /// Like [`read`](Self::read), for a command that needs only the members or fields `names`.
    fn read_entries<T: 'static>(
        key: Bytes,
        names: Vec<Bytes>,
        expect: fn(TypedReply) -> CommandResult<T>,
        format: impl FnOnce(T) -> Reply + Send + 'static,
    ) -> Self {
        Self::new(key, TypedOp::ReadEntries(names), move |result| expect(result?).map(format))
    }

    fn read_each(keys: Vec<Bytes>, format: FormatMany) -> Self {
        Self::Keys(keys.into_iter().map(|key| (key, TypedOp::Read)).collect(), format)
    }

    /// Returns a command that writes several keys. Only the last write of a repeated key is sent.
    fn write_each(writes: impl DoubleEndedIterator<Item = (Bytes, TypedOp)>, format: FormatMany) -> Self {
        let mut seen = BTreeSet::new();
        let last_writes = Vec::from_iter(writes.rev().filter(|(key, _)| seen.insert(key.clone())));
        match <[_; 1]>::try_from(last_writes) {
            Ok([(key, operation)]) => Self::new(key, operation, move |result| format(vec![result?])),
            Err(last_writes) => Self::Keys(last_writes.into_iter().rev().collect(), format),
        }
    }
}

impl From<Reply> for DataCommand {
    fn from(reply: Reply) -> Self {
        Self::Constant(reply)
    }
}

impl From<KeyspaceCommand> for DataCommand {
    fn from(command: KeyspaceCommand) -> Self {
        Self::Keyspace(command)
    }
}

fn write_reply(result: OperationResult) -> CommandResult<Reply> {
    match result? {
        TypedReply::Integer(number) => Ok(Reply::Integer(number)),
        TypedReply::Previous(value) => Ok(value.into()),
        TypedReply::Value(..) => Err(CommandError::unexpected_response()),
    }
}

fn any_value(reply: TypedReply) -> CommandResult<Option<TypedValue>> {
    match reply {
        TypedReply::Value(value, _) => Ok(value),
        TypedReply::Integer(_) | TypedReply::Previous(_) => Err(CommandError::unexpected_response()),
    }
}
