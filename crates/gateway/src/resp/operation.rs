//! Operations on a single key, and the buckets that support them.

use bytes::Bytes;
use chinwag_client::admin::BucketKind::{self, Register, Typed};
use chinwag_client::typed::{SetOptions, TypedOp};

use super::databases::Database;
use super::error::{CommandError, CommandResult, ErrorPrefix};

/// A feature that only some kinds of bucket can provide correctly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Capability {
    Collections,
    Counters,
    ExpiryChanges,
    Conditions,
    CompareAndSet,
}

impl Capability {
    /// Returns `WRONGKIND`, with the reason and the remedy, unless `database` has this capability.
    pub(super) fn check(self, command: &str, database: &Database) -> CommandResult<()> {
        let Database { number, bucket, kind, .. } = database;
        let (kinds, purpose): (&[_], _) = match self {
            Self::Collections => (&[Typed], "store sets and hashes"),
            Self::Counters => (&[Typed, Register], "count concurrent increments"),
            Self::ExpiryChanges => (&[Typed, Register], "keep a key's expiry separate from its value"),
            Self::Conditions if database.has_loose_conditions => return Ok(()),
            Self::Conditions => (&[Register], "let only one of several concurrent clients succeed"),
            Self::CompareAndSet => (&[Register], "exclude concurrent writes"),
        };
        if kinds.contains(kind) {
            return Ok(());
        }
        let message = format!(
            "{} needs a bucket of kind {} to {purpose}, but bucket `{bucket}` has kind {kind}",
            command.to_ascii_uppercase(),
            Vec::from_iter(kinds.iter().map(BucketKind::to_string)).join(" or ")
        );
        let needed = kinds[0];
        // A typed bucket in place of a register bucket would only reject other commands.
        let hint = if *kind == Register {
            "keep sets and hashes in another database; an unused number up to 15 gets a typed bucket"
                .to_owned()
        } else {
            format!(
                "run `chinwag bucket create redis-{number}-{needed} --kind {needed} --db {number} --move-db`. \
                 Database {number} is then empty{}, and its present keys remain in bucket `{bucket}`",
                if *kind == Typed { " and has no sets or hashes" } else { "" }
            )
        };
        Err(CommandError::new(ErrorPrefix::WrongKind, message).with_hint(&*hint))
    }
}

/// A condition on a register's value: `IFEQ` or `IFNE`.
#[derive(Debug, Clone)]
pub(super) enum Comparison {
    Equal(Bytes),
    NotEqual(Bytes),
}

#[derive(Debug, Clone)]
pub(super) enum KeyOperation {
    /// An operation of typed buckets. Other kinds support some of these operations, with the same replies.
    Plain(TypedOp),
    /// An operation that is applied only if a comparison holds.
    If(Comparison, TypedOp),
    Append(Bytes),
    /// A read whose result may omit all members or fields but the given ones.
    ReadEntries(Vec<Bytes>),
}

impl From<TypedOp> for KeyOperation {
    fn from(operation: TypedOp) -> Self {
        Self::Plain(operation)
    }
}

impl KeyOperation {
    pub(super) fn is_read(&self) -> bool {
        matches!(self, Self::Plain(TypedOp::Read) | Self::ReadEntries(_))
    }

    /// Returns the capabilities that the operation's options need, in addition to that of its command.
    pub(super) fn capabilities(&self) -> impl Iterator<Item = Capability> {
        let options = match self {
            Self::Plain(TypedOp::Set(_, options)) | Self::If(_, TypedOp::Set(_, options)) => *options,
            _ => SetOptions::default(),
        };
        let needs = [
            matches!(self, Self::If(..)).then_some(Capability::CompareAndSet),
            (options.get || options.if_exists.is_some()).then_some(Capability::Conditions),
            options.keep_ttl.then_some(Capability::ExpiryChanges),
        ];
        needs.into_iter().flatten()
    }

    /// Returns the error for an operation that reached a bucket without the necessary capability.
    pub(super) fn unsupported() -> CommandError {
        CommandError::new(ErrorPrefix::WrongKind, "the bucket's kind does not support this command")
    }
}
