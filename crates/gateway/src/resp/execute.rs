//! Executes one command, or one part of a transaction, within the client's memory quota.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chinwag_client::typed::{TypedError, TypedOp};
use chinwag_client::window::{BASE_OPERATIONS, Windowed};
use chinwag_protocol::memory::MemoryCharge;
use futures_util::{StreamExt as _, stream};

use super::backend::{Backend, OperationResult};
use super::commands::DataCommand;
use super::error::{CommandError, CommandResult};
use super::multi_key::{RenewedDeadline, apply_each, charge, combine, quota_error};
use super::reply::Reply;

/// For each key, the results of its operations in order, or the error of its request.
type KeyResults = BTreeMap<Bytes, CommandResult<VecDeque<OperationResult>>>;

/// Executes `command`. `memory` covers the command at first, and the reply afterwards.
///
/// Returns the reply, and the bytes that the result has needed, even if the reply says that they were not available. That
/// number is 0 for a transaction, whose replies are charged one by one.
pub(super) async fn execute(
    backend: &Backend,
    command: DataCommand,
    memory: &mut MemoryCharge,
) -> CommandResult<(Reply, usize)> {
    let is_write = command.writes_keys();
    if is_write {
        command.operations().try_for_each(|(key, _)| backend.login.require_write(&backend.database, key))?;
    }
    let is_whole_transaction = matches!(command, DataCommand::Transaction(_));
    let reply = match command {
        DataCommand::Constant(reply) => reply,
        DataCommand::Key(key, operation, format) => format(backend.apply(key, operation).await)?,
        DataCommand::Keys(operations, format) => format(apply_each(backend, operations, memory).await?)?,
        DataCommand::Keyspace(command) => Box::pin(command.execute(backend.clone(), memory)).await?,
        DataCommand::Transaction(commands) | DataCommand::TransactionPart(commands) => {
            let results = Box::pin(apply_by_key(backend, group_by_key(&commands), memory, is_write)).await;
            if is_whole_transaction && let Some(Err(error)) = results.values().next() {
                return Err(error.clone());
            }
            let replies = format_replies(commands, results, memory, is_write);
            return Ok((
                if is_whole_transaction { Reply::Array(replies) } else { Reply::Sequence(replies) },
                0,
            ));
        }
    };
    let bytes = reply.size();
    Ok((if memory.try_set(bytes) { reply } else { Reply::Error(quota_error(is_write)) }, bytes))
}

fn group_by_key(commands: &[DataCommand]) -> Vec<(Bytes, Vec<TypedOp>)> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (key, operation) in commands.iter().flat_map(DataCommand::operations) {
        by_key.entry(key.clone()).or_default().push(operation.clone());
    }
    by_key.into_iter().collect()
}

/// Applies the operations of each key with one atomic request. The duration depends on the number of keys, so
/// progress renews the deadline.
async fn apply_by_key(
    backend: &Backend,
    by_key: Vec<(Bytes, Vec<TypedOp>)>,
    memory: &mut MemoryCharge,
    is_write: bool,
) -> KeyResults {
    let deadline = RenewedDeadline::new(backend);
    let requests = stream::iter(0..by_key.len()).map(|index| {
        let (key, operations) = &by_key[index];
        // One read serves all reads of a key that is not written.
        let shares_read = operations.len() > 1 && operations.iter().all(TypedOp::is_read);
        deadline.apply(
            backend,
            key.clone(),
            if shares_read { vec![TypedOp::Read] } else { operations.clone() },
        )
    });
    let mut responses = Windowed::new(requests).with_base(backend.login.window_base(BASE_OPERATIONS));
    let mut all_results = KeyResults::new();
    for (key, operations) in &by_key {
        let Some(results) = responses.next().await else { break };
        let results = results.map(|results| {
            let results = results.into_iter().cycle().take(operations.len());
            results.map(|result| charge(result?, memory, is_write)).collect()
        });
        all_results.insert(key.clone(), results);
    }
    all_results
}

/// Divides the results among the commands, and returns the reply to each.
fn format_replies(
    commands: Vec<DataCommand>,
    mut results: KeyResults,
    memory: &mut MemoryCharge,
    is_write: bool,
) -> Vec<Reply> {
    let mut next_result = |key: &Bytes| match results.get_mut(key) {
        Some(Err(error)) => Err(error.clone()),
        Some(Ok(results)) => results.pop_front().ok_or_else(CommandError::unexpected_response)?,
        None => Err(CommandError::unexpected_response()),
    };
    let format = |command: DataCommand| {
        let writes_keys = command.writes_keys();
        let reply = match command {
            DataCommand::Constant(reply) => reply,
            DataCommand::Key(key, _, format) => format(next_result(&key))?,
            DataCommand::Keys(operations, format) => {
                format(combine(operations.iter().map(|(key, _)| next_result(key)).collect(), writes_keys)?)?
            }
            DataCommand::Keyspace(_) | DataCommand::Transaction(_) | DataCommand::TransactionPart(_) => {
                return Err(TypedError::Unsupported.into());
            }
        };
        if memory.try_add(reply.size()) { Ok(reply) } else { Err(quota_error(is_write)) }
    };
    commands.into_iter().map(format).map(|reply| reply.unwrap_or_else(Reply::Error)).collect()
}
