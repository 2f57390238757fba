//! Combines the pipelined writes of one key, which would otherwise wait for one sync after another.
//!
//! The commands still take their turns in order. The first one applies the operations of all that wait behind it, as a transaction
//! would, and the others find their results.

use std::collections::VecDeque;

use bytes::Bytes;
use chinwag_client::typed::TypedOp;
use chinwag_client::window::is_write_with_short_reply;
use parking_lot::Mutex;

use super::backend::{Backend, OperationResult};
use super::commands::DataCommand;
use super::error::{CommandError, ErrorPrefix};

/// A larger command is sent alone, so that a combined write stays far below the limit of a message.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// Writes of one key that follow each other on a connection, with no other command on that key between them.
#[derive(Default)]
pub(super) struct WriteSeries(Mutex<SeriesState>);

#[derive(Default)]
struct SeriesState {
    unsent: VecDeque<TypedOp>,
    /// The results of the operations that were sent by an earlier command.
    results: VecDeque<OperationResult>,
    /// Whether a combined write was invalid. One command may be the cause, so each then gets its own verdict.
    is_separated: bool,
}

/// Returns the operation of `command`, which occupies `size` bytes, if that operation can join a series.
pub(super) fn combinable_operation<'a>(
    command: &'a DataCommand,
    backend: &Backend,
    size: usize,
) -> Option<&'a TypedOp> {
    let DataCommand::Key(_, operation, _) = command else { return None };
    // The stall rule checks the oldest command, which covers a later one unless that one was left unread.
    let may_join = !backend.age.was_unread && size <= COMMAND_BYTES_MAX;
    (may_join && is_write_with_short_reply(operation)).then_some(operation)
}

impl WriteSeries {
    pub(super) fn push(&self, operation: TypedOp) {
        self.0.lock().unsent.push_back(operation);
    }

    /// Returns the result of the oldest operation. Each command calls this method once, after its predecessor has finished.
    pub(super) async fn next_result(&self, backend: &Backend, key: Bytes) -> OperationResult {
        loop {
            if let Some(result) = self.0.lock().results.pop_front() {
                return result;
            }
            let operations = self.0.lock().next_operations();
            let count = operations.len();
            let applied = match backend.login.require_write(&backend.database, &key) {
                Ok(()) => backend.apply_atomically(key.clone(), operations).await,
                Err(error) => Err(error.into()),
            };
            let results = match applied {
                Ok(results) if results.len() == count => results,
                Ok(_) => vec![Err(CommandError::unexpected_response().after_write()); count],
                Err(error) if error.prefix == ErrorPrefix::Unknown || error.is_outage() || count == 1 => {
                    vec![Err(error); count]
                }
                Err(_) => {
                    self.0.lock().is_separated = true;
                    continue;
                }
            };
            let mut state = self.0.lock();
            state.unsent.drain(..results.len());
            state.results.extend(results);
        }
    }
}

impl SeriesState {
    fn next_operations(&self) -> Vec<TypedOp> {
        let count = if self.is_separated { 1 } else { self.unsent.len() };
        self.unsent.iter().take(count).cloned().collect()
    }
}
