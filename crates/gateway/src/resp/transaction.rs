//! The commands between `MULTI` and `EXEC`, and the choice of how to execute them.

use chinwag_client::admin::BucketKind;
use chinwag_client::typed::OPERATIONS_MAX;

use super::commands::{CommandSpec, DataCommand};
use super::databases::Database;
use super::error::{CommandError, CommandResult, ErrorPrefix};
use crate::shared::limits::MemoryCharge;

pub(super) struct Transaction {
    commands: Vec<(&'static CommandSpec, DataCommand)>,
    pub(super) memory: MemoryCharge,
    /// Whether a command was rejected, so that `EXEC` must fail.
    pub(super) is_aborted: bool,
}

pub(super) enum TransactionPlan {
    /// One request for a single key.
    Atomic(DataCommand),
    /// One command after another. Other clients can see the intermediate states.
    Batch(Vec<DataCommand>),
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
        let keys = Vec::from_iter(commands.iter().flat_map(DataCommand::operations).map(|(key, _)| key));
        let has_several_keys = keys.windows(2).any(|pair| pair[0] != pair[1])
            || commands.iter().any(|command| matches!(command, DataCommand::Keyspace(_)));
        match (database.kind, has_several_keys, keys.first()) {
            (BucketKind::Register, true, _) => Err(CommandError::new(
                ErrorPrefix::CrossSlot,
                "a transaction on registers can use only one key",
            )
            .with_hint("send the commands as a pipeline without MULTI")),
            (BucketKind::Lww, ..) | (_, true, _) | (.., None) => Ok(TransactionPlan::Batch(commands)),
            _ if keys.len() > OPERATIONS_MAX => {
                let message = format!(
                    "the transaction has {} operations on one key, and the limit is {OPERATIONS_MAX}",
                    keys.len()
                );
                Err(CommandError::invalid(message).with_hint("send the commands as a pipeline without MULTI"))
            }
            (_, false, Some(&key)) => Ok(TransactionPlan::Atomic(DataCommand::Atomic(key.clone(), commands))),
        }
    }
}
