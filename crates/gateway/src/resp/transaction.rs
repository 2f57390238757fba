//! The commands between `MULTI` and `EXEC`, and the choice of how to execute them.

use std::collections::BTreeMap;

use chinwag_client::typed::OPERATIONS_MAX;
use chinwag_protocol::memory::MemoryCharge;

use super::commands::{CommandSpec, DataCommand};
use super::databases::Database;
use super::error::{CommandError, CommandResult, ErrorPrefix};

pub(super) struct Transaction {
    commands: Vec<(&'static CommandSpec, DataCommand)>,
    pub(super) memory: MemoryCharge,
    /// Whether a command was rejected, so that `EXEC` must fail.
    pub(super) is_aborted: bool,
}

pub(super) enum TransactionPlan {
    /// One request for a single key.
    Atomic(DataCommand),
    /// The number of commands, and the parts to run one after another. Each key changes atomically, but other
    /// clients can see some keys changed before others.
    Parts(usize, Vec<DataCommand>),
}

impl Transaction {
    pub(super) fn new(memory: MemoryCharge) -> Self {
        Self { commands: Vec::new(), memory, is_aborted: false }
    }

    /// Queues a command whose words occupy `size` bytes.
    pub(super) fn push(
        &mut self,
        spec: &'static CommandSpec,
        command: DataCommand,
        size: usize,
    ) -> CommandResult<()> {
        if !self.memory.try_add(size_of::<DataCommand>() + size) {
            return Err(CommandError::memory_quota());
        }
        self.commands.push((spec, command));
        Ok(())
    }

    /// Removes the queued commands, and decides how to execute them.
    pub(super) fn take_plan(&mut self, database: &Database) -> CommandResult<TransactionPlan> {
        if self.is_aborted {
            return Err(CommandError::new(
                ErrorPrefix::ExecAbort,
                "Transaction discarded because of previous errors.",
            ));
        }
        // The database may have become a bucket of another kind since the commands were queued.
        let commands =
            self.commands.drain(..).map(|(spec, command)| spec.check(&command, database).map(|()| command));
        let commands: Vec<_> = commands.collect::<CommandResult<_>>()?;
        let mut counts = BTreeMap::<_, usize>::new();
        for (key, _) in commands.iter().flat_map(DataCommand::operations) {
            *counts.entry(key).or_default() += 1;
        }
        if let Some(count) = counts.values().find(|&&count| count > OPERATIONS_MAX) {
            let message = format!(
                "the transaction has {count} operations on one key, and the limit is {OPERATIONS_MAX}"
            );
            return Err(
                CommandError::refused(message).with_hint("send the commands as a pipeline without MULTI")
            );
        }
        if counts.len() == 1 && !commands.iter().any(is_listing) {
            return Ok(TransactionPlan::Atomic(DataCommand::Transaction(commands)));
        }
        Ok(TransactionPlan::Parts(commands.len(), split(commands)))
    }
}

fn is_listing(command: &DataCommand) -> bool {
    matches!(command, DataCommand::Keyspace(_))
}

/// Splits a transaction into the shortest parts that have no key in common, so that the order of its keys is kept
/// wherever atomicity allows. A listing or a flush concerns all keys, and ends the part before it.
fn split(commands: Vec<DataCommand>) -> Vec<DataCommand> {
    let mut last_uses = BTreeMap::new();
    for (index, command) in commands.iter().enumerate() {
        last_uses.extend(command.keys().into_iter().map(|key| (key, index)));
    }
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut part_end = 0;
    for (index, command) in commands.into_iter().enumerate() {
        if !part.is_empty() && (index > part_end || is_listing(&command)) {
            parts.push(DataCommand::TransactionPart(std::mem::take(&mut part)));
        }
        part_end = command.keys().iter().map(|key| last_uses[key]).fold(part_end, usize::max);
        if is_listing(&command) { parts.push(command) } else { part.push(command) }
    }
    parts.extend((!part.is_empty()).then_some(DataCommand::TransactionPart(part)));
    parts
}
