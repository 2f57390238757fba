//! Applies independent operations to several keys, within the client's memory quota.

use bytes::Bytes;
use chinwag_client::typed::TypedReply;
use futures_util::{StreamExt, stream};

use super::backend::{Backend, OperationResult};
use super::commands::value_size;
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::operation::KeyOperation;
use crate::shared::limits::MemoryCharge;

/// The maximum number of requests in flight for one command with several keys.
const KEY_CONCURRENCY: usize = 32;

/// Applies each operation to its key. If only some of the writes succeed, the error is `UNKNOWN`.
pub(super) async fn apply_each(
    backend: &Backend,
    operations: Vec<(Bytes, KeyOperation)>,
    memory: &mut MemoryCharge,
) -> CommandResult<Vec<TypedReply>> {
    let is_write = operations.iter().any(|(_, operation)| !operation.is_read());
    let concurrency = if backend.login.is_ordered { 1 } else { KEY_CONCURRENCY };
    let mut results =
        stream::iter(operations).map(|(key, operation)| backend.apply(key, operation)).buffered(concurrency);
    let mut replies = Vec::new();
    let mut first_error = None;
    let mut may_be_applied = false;
    while let Some(result) = results.next().await {
        may_be_applied |= result.as_ref().err().is_none_or(|error| error.prefix == ErrorPrefix::Unknown);
        match result.and_then(|reply| charge(reply, memory)) {
            Ok(reply) => replies.push(reply),
            // The other writes must finish before a later command on their keys starts.
            Err(error) if is_write => first_error = first_error.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    match first_error {
        None => Ok(replies),
        Some(error) if may_be_applied => Err(error.after_write()),
        Some(error) => Err(error),
    }
}

pub(super) fn charge(reply: TypedReply, memory: &mut MemoryCharge) -> OperationResult {
    match &reply {
        TypedReply::Value(Some(value), _) if !memory.try_add(value_size(value)) => {
            Err(CommandError::memory_quota())
        }
        _ => Ok(reply),
    }
}
