//! Applies independent operations to several keys, within the client's memory quota.

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply};
use chinwag_client::window::{BASE_OPERATIONS, INITIAL_BYTES, Windowed};
use chinwag_protocol::memory::MemoryCharge;
use futures_util::{FutureExt as _, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::backend::{Backend, OperationResult};
use super::error::{CommandError, CommandResult, ErrorPrefix};
use crate::shared::limits::{COMMAND_TIMEOUT, PIPELINE_MAX};

/// The deadline of a command whose duration depends on the number of its keys, and which times out only without progress.
pub(super) struct RenewedDeadline(Mutex<Instant>);

impl RenewedDeadline {
    pub(super) fn new(backend: &Backend) -> Self {
        Self(backend.deadline.into())
    }

    pub(super) fn get(&self) -> Instant {
        *self.0.lock()
    }

    /// Applies `operations` to one key with one atomic request. Any result except an outage renews the deadline.
    pub(super) async fn apply(
        &self,
        backend: &Backend,
        key: Bytes,
        operations: Vec<TypedOp>,
    ) -> CommandResult<Vec<OperationResult>> {
        let backend = Backend { deadline: self.get(), ..backend.clone() };
        let results = backend.apply_atomically(key, operations).await;
        if !results.as_ref().is_err_and(CommandError::is_outage) {
            *self.0.lock() = Instant::now() + COMMAND_TIMEOUT;
        }
        results
    }
}

/// Applies each operation to its key. If only some of the writes succeed, the error is `UNKNOWN`.
pub(super) async fn apply_each(
    backend: &Backend,
    operations: Vec<(Bytes, TypedOp)>,
    memory: &mut MemoryCharge,
) -> CommandResult<Vec<TypedReply>> {
    let is_write = operations.iter().any(|(_, operation)| !operation.is_read());
    let group = (operations.len() > 1).then(|| Box::new(backend.admitted_together()));
    let backend = group.as_deref().unwrap_or(backend);
    // Each value is charged when it arrives, so as many reads may be in flight as in a pipeline.
    let memory = &Mutex::new(memory);
    let requests = stream::iter(operations).map(|(key, operation)| {
        backend.apply(key, operation).map(|result| charge(result?, &mut memory.lock(), is_write))
    });
    // All keys have the same deadline, so a narrow window would keep no request from expiring.
    let base = backend.login.window_base(if is_write { BASE_OPERATIONS } else { PIPELINE_MAX });
    let mut results = Windowed::new(requests).with_base(base).starting_at(2 * INITIAL_BYTES);
    let mut charged = Vec::new();
    while let Some(result) = results.next().await {
        match result {
            // The other writes must finish before a later command on their keys starts.
            Err(error) if !is_write => return Err(error),
            result => charged.push(result),
        }
    }
    combine(charged, is_write)
}

/// Returns the replies of a command's operations, or its first error.
pub(super) fn combine(results: Vec<OperationResult>, is_write: bool) -> CommandResult<Vec<TypedReply>> {
    let may_be_applied = is_write
        && results
            .iter()
            .any(|result| result.as_ref().err().is_none_or(|error| error.prefix == ErrorPrefix::Unknown));
    let replies: CommandResult<_> = results.into_iter().collect();
    replies.map_err(|error| if may_be_applied { error.after_write() } else { error })
}

/// Adds the value in `reply` to `memory`. See [`quota_error`] for `is_write`.
pub(super) fn charge(reply: TypedReply, memory: &mut MemoryCharge, is_write: bool) -> OperationResult {
    match &reply {
        TypedReply::Value(Some(value), _) if !memory.try_add(value.memory_size()) => {
            Err(quota_error(is_write))
        }
        _ => Ok(reply),
    }
}

/// Returns the error for a result that exceeds the memory quota. `is_write` is true if the command, or the transaction to
/// which it belongs, has written, so that a repetition may have another result.
pub(super) fn quota_error(is_write: bool) -> CommandError {
    let error = CommandError::memory_quota();
    if is_write { error.after_write() } else { error }
}
