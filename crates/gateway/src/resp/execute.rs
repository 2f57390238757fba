//! Executes one command, or one transaction on a single key, within the client's memory quota.

use bytes::Bytes;
use chinwag_client::typed::TypedOp;

use super::backend::Backend;
use super::commands::DataCommand;
use super::error::{CommandError, CommandResult};
use super::multi_key::{apply_each, charge};
use super::operation::KeyOperation;
use super::reply::Reply;
use crate::shared::limits::MemoryCharge;

/// Executes `command`. `memory` covers the command at first, and the reply afterwards.
pub(super) async fn execute(
    backend: &Backend,
    command: DataCommand,
    memory: &mut MemoryCharge,
) -> CommandResult<Reply> {
    let is_write = command.writes_keys();
    if is_write {
        command.operations().try_for_each(|(key, _)| backend.login.require_write(&backend.database, key))?;
    }
    let reply = match command {
        DataCommand::Constant(reply) => reply,
        DataCommand::Key(key, operation, format) => format(backend.apply(key, operation).await)?,
        DataCommand::Keys(operations, format) => format(apply_each(backend, operations, memory).await?)?,
        DataCommand::Keyspace(command) => Box::pin(command.execute(backend.clone(), memory)).await?,
        DataCommand::Atomic(key, commands) => {
            Box::pin(execute_atomically(backend, key, commands, memory)).await?
        }
    };
    if memory.try_set(reply.size()) { Ok(reply) } else { Err(quota_error(is_write)) }
}

/// Sends the operations of all `commands` in one request, and divides the results among the commands.
async fn execute_atomically(
    backend: &Backend,
    key: Bytes,
    commands: Vec<DataCommand>,
    memory: &mut MemoryCharge,
) -> CommandResult<Reply> {
    let operations = commands.iter().flat_map(DataCommand::operations);
    let operations: Vec<_> = operations.map(|(_, operation)| operation.clone()).collect();
    let is_write = !operations.iter().all(KeyOperation::is_read);
    let results = if is_write {
        backend.apply_atomically(key, operations).await?
    } else {
        let value = backend.apply(key, TypedOp::Read.into()).await?;
        operations.iter().map(|_| charge(value.clone(), memory)).collect()
    };
    let mut results = results.into_iter();
    let mut next = || results.next().ok_or_else(CommandError::unexpected_response)?;
    let mut replies = Vec::new();
    for command in commands {
        let reply = match command {
            DataCommand::Constant(reply) => Ok(reply),
            DataCommand::Key(_, _, format) => format(next()),
            DataCommand::Keys(operations, format) => {
                // Take all of this command's results, even if one of them is an error.
                let results = Vec::from_iter(operations.iter().map(|_| next()));
                results.into_iter().collect::<CommandResult<_>>().and_then(format)
            }
            DataCommand::Keyspace(_) | DataCommand::Atomic(..) => Err(KeyOperation::unsupported()),
        };
        let reply = reply.unwrap_or_else(Reply::Error);
        if !memory.try_add(reply.size()) {
            return Err(quota_error(is_write));
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

/// Returns the error for a reply that exceeds the memory quota.
fn quota_error(is_write: bool) -> CommandError {
    let error = CommandError::memory_quota();
    if is_write { error.after_write() } else { error }
}
