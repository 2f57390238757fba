//! Operations on a single key, the bucket kinds that support them, and their effect on a register's value.

use bytes::Bytes;
use chinwag_client::admin::BucketKind::{self, Lww, Register, Typed};
use chinwag_client::typed::{SetOptions, TypedError, TypedOp, TypedReply, TypedValue};

use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::parser::parse_integer;

/// The total size of the values that the `APPEND` commands of one transaction may create. A reply may keep each
/// of these values in memory.
const APPENDED_BYTES_MAX: usize = 16 << 20;

/// A feature that only some kinds of bucket can provide correctly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Capability {
    Collections,
    Counters,
    ExpiringWrites,
    ExpiryChanges,
    Conditions,
    CompareAndSet,
    MultiKeyWrites,
}

impl Capability {
    /// Returns `WRONGKIND`, with the reason, unless a bucket of `kind` has this capability.
    pub(super) fn check(self, command: &str, bucket: &str, kind: BucketKind) -> CommandResult<()> {
        let (kinds, purpose): (&[_], _) = match self {
            Self::Collections => (&[Typed], "store sets and hashes"),
            Self::Counters => (&[Typed, Register], "count concurrent increments"),
            Self::ExpiringWrites => (&[Typed, Lww], "expire a key"),
            Self::ExpiryChanges => (&[Typed], "keep a key's expiry separate from its value"),
            Self::Conditions => (&[Register, Typed], "read and write a key in one step"),
            Self::CompareAndSet => (&[Register], "exclude concurrent writes"),
            Self::MultiKeyWrites => (&[Typed, Lww], "write several keys without atomicity"),
        };
        if kinds.contains(&kind) {
            return Ok(());
        }
        let kinds = Vec::from_iter(kinds.iter().map(BucketKind::to_string)).join(" or ");
        let message = format!(
            "{} needs a bucket of kind {kinds} to {purpose}, but bucket `{bucket}` has kind {kind}",
            command.to_ascii_uppercase()
        );
        Err(CommandError::new(ErrorPrefix::WrongKind, message))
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
            options.expiry.map(|_| Capability::ExpiringWrites),
            options.keep_ttl.then_some(Capability::ExpiryChanges),
        ];
        needs.into_iter().flatten()
    }

    /// Returns the error for an operation that reached a bucket without the necessary capability.
    pub(super) fn unsupported() -> CommandError {
        CommandError::new(ErrorPrefix::WrongKind, "the bucket's kind does not support this command")
    }
}

/// A local copy of a register's value, to which operations are applied before a compare-and-set.
#[derive(Debug)]
pub(super) struct RegisterDraft {
    pub(super) value: Option<Bytes>,
    pub(super) is_written: bool,
    appended_bytes: usize,
}

impl RegisterDraft {
    pub(super) fn new(value: Option<Bytes>) -> Self {
        Self { value, is_written: false, appended_bytes: 0 }
    }

    pub(super) fn apply(&mut self, operation: &KeyOperation) -> CommandResult<TypedReply> {
        match operation {
            KeyOperation::Plain(operation) => self.apply_if(true, operation),
            KeyOperation::ReadEntries(_) => self.apply_if(true, &TypedOp::Read),
            KeyOperation::If(Comparison::Equal(other), operation) => {
                self.apply_if(self.value.as_ref() == Some(other), operation)
            }
            KeyOperation::If(Comparison::NotEqual(other), operation) => {
                self.apply_if(self.value.as_ref() != Some(other), operation)
            }
            KeyOperation::Append(suffix) => {
                let current = self.value.as_deref().unwrap_or_default();
                let bytes = current.len() + suffix.len();
                self.appended_bytes += bytes;
                if self.appended_bytes > APPENDED_BYTES_MAX {
                    return Err(TypedError::TooLarge {
                        bytes: self.appended_bytes,
                        limit: APPENDED_BYTES_MAX,
                    }
                    .into());
                }
                self.write(Some([current, suffix].concat().into()));
                Ok(TypedReply::Integer(bytes as i64))
            }
        }
    }

    fn apply_if(&mut self, holds: bool, operation: &TypedOp) -> CommandResult<TypedReply> {
        let previous = self.value.clone();
        let exists = previous.is_some();
        let (value, holds, returns_previous) = match operation {
            TypedOp::Read => return Ok(TypedReply::Value(previous.map(TypedValue::String), None)),
            TypedOp::Increment { field: None, by } => return self.increment(*by),
            TypedOp::Set(value, options) => {
                (Some(value.clone()), holds && options.if_exists != Some(!exists), options.get)
            }
            TypedOp::Delete => (None, holds && exists, false),
            TypedOp::GetDelete => (None, holds && exists, true),
            _ => return Err(KeyOperation::unsupported()),
        };
        if holds {
            self.write(value);
        }
        Ok(if returns_previous { TypedReply::Previous(previous) } else { TypedReply::Integer(holds.into()) })
    }

    fn increment(&mut self, by: i64) -> CommandResult<TypedReply> {
        let current = self.value.as_deref().map_or(Some(0), parse_integer).ok_or(TypedError::NotAnInteger)?;
        let sum = current.checked_add(by).ok_or(TypedError::Overflow)?;
        self.write(Some(sum.to_string().into()));
        Ok(TypedReply::Integer(sum))
    }

    fn write(&mut self, value: Option<Bytes>) {
        self.value = value;
        self.is_written = true;
    }
}
