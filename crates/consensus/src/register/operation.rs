//! Register operations and their outcomes, and the text format of operation ids.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The version of a register. It starts at 1 and increases with every applied change, even across a delete.
/// Numbers may be skipped.
pub type RegisterVersion = u64;

/// A register's value, with its version and its expiry time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterValue {
    /// The bytes that were written.
    pub value: Bytes,
    /// The version of the write that set the value.
    pub version: RegisterVersion,
    /// The expiry time in milliseconds since the Unix epoch, or `None` if the value does not expire.
    pub expires_at_ms: Option<u64>,
}

/// The condition that a register must satisfy for a change to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expectation {
    /// The register has no value: it was never written, or was deleted.
    Absent,
    /// The register has exactly this value, at any version.
    Value(Bytes),
    /// The register has a value with exactly this version.
    Version(RegisterVersion),
    /// The register has a value.
    Present,
    /// The register has a value with one of these versions.
    AnyVersion(Vec<RegisterVersion>),
}

impl Expectation {
    /// Returns true if a register that has `current` meets the condition.
    pub fn is_met_by(&self, current: Option<&RegisterValue>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Value(value) => current.is_some_and(|current| current.value == *value),
            Self::Version(version) => current.is_some_and(|current| current.version == *version),
            Self::Present => current.is_some(),
            Self::AnyVersion(versions) => current.is_some_and(|current| versions.contains(&current.version)),
        }
    }
}

/// An operation on a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterOperation {
    /// Reads the value.
    Read,
    /// Changes the value with a write, a compare-and-set or a delete.
    RegisterUpdate(RegisterUpdate),
    /// Determines whether the change with this id was applied. If it was not, it is cancelled and never will
    /// be.
    Resolve(OperationId),
    /// Garbage-collects the register's records on all acceptors, if the register has no value.
    GarbageCollect,
    /// Deletes the value if its expiry time has passed. Unlike a read, this operation always runs a Paxos round,
    /// which also updates an acceptor that has missed a later change.
    Expire,
    /// Applies a list of operations to the value that the proposer finds.
    Apply(RegisterList),
    /// Like [`Expire`](Self::Expire), and also drops the replies of the lists that were created up to this time, in microseconds
    /// since the Unix epoch. Replies can contain earlier values. A repeat of such a list is not applied again.
    ForgetReplies(u64),
}

/// A change that the proposer computes from the register's state, as CASPaxos allows for any function. The driver
/// has the operations, and [evaluates](super::ProposerDriver::evaluate) them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterList {
    /// The id of the change. It must be the same in every retry.
    pub id: OperationId,
    /// See [`RegisterUpdate::acked_before_us`].
    pub acked_before_us: u64,
    /// The condition for applying any of the operations. `None` makes the list unconditional.
    pub expect: Option<Expectation>,
}

/// The effect of a [`RegisterList`] on one state of its register.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListEffect {
    /// `None` if the operations leave the register unchanged.
    pub write: Option<RegisterWrite>,
    /// The encoded replies, which are opaque to this crate.
    pub replies: Bytes,
}

/// The new contents of a register. [`RegisterUpdate`] describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisterWrite {
    /// The new value, or `None` for a delete.
    pub value: Option<Bytes>,
    /// The expiry time in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// The causal dependencies of the writer's session.
    pub dependencies: Bytes,
}

/// A write, compare-and-set or delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterUpdate {
    /// The id of the change. It must be the same in every retry.
    pub id: OperationId,
    /// The client's acknowledgement of earlier outcomes, as a time in microseconds since the Unix epoch. The
    /// client has received the outcomes of all its changes that were created before this time, and will not
    /// retry them, so the register may forget those outcomes.
    ///
    /// The special value [`RegisterUpdate::KEYED`] is not a time. It means that the change is identified by
    /// an idempotency key.
    pub acked_before_us: u64,
    /// The condition for applying the change. `None` makes it unconditional.
    pub expect: Option<Expectation>,
    /// The new value. `None` deletes the register's value.
    pub value: Option<Bytes>,
    /// The new value's expiry time in milliseconds since the Unix epoch, or `None` if the value does not expire.
    pub expires_at_ms: Option<u64>,
    /// The causal dependencies of the writer's session: the writes that a reader of this value must also see.
    /// They are stored with the value, and are opaque to this crate.
    pub dependencies: Bytes,
}

impl RegisterUpdate {
    /// A special value of [`acked_before_us`](Self::acked_before_us), which means that `id.client` holds an
    /// idempotency key instead of a client's id. All attempts with the same key count as one change, even if
    /// their [`OperationId::created_at_us`] differ. This holds for as long as the register remembers the
    /// first attempt.
    pub const KEYED: u64 = u64::MAX;
}

/// The outcome of a register operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterOutcome {
    /// The value that a read found, if any.
    Found(Option<RegisterValue>),
    /// The change was applied with this version, by this attempt or an earlier one. For a list, the register no longer has
    /// the replies.
    Applied(RegisterVersion),
    /// The condition did not hold, so the change was not applied and never will be. Holds the register's
    /// current value.
    Mismatch(Option<RegisterValue>),
    /// The change was not applied and never will be: it was cancelled by a resolve operation, or its
    /// condition failed in an earlier attempt.
    Cancelled,
    /// It is unknown whether an earlier attempt applied the change, because the register no longer remembers
    /// its outcome. Neither this attempt nor a later one will apply it. Holds a time in microseconds: the
    /// register may have forgotten any change that was created up to that time.
    Forgotten(u64),
    /// The list was evaluated, by this attempt or an earlier one. Holds the version that the list has written, if any, and the
    /// [replies](ListEffect::replies).
    Replied(Option<RegisterVersion>, Bytes),
}

impl RegisterOutcome {
    /// Converts [`Replied`](Self::Replied) to the outcome of a change that has no replies.
    pub(super) fn without_replies(self) -> Self {
        match self {
            Self::Replied(version, _) => version.map_or(Self::Cancelled, Self::Applied),
            outcome => outcome,
        }
    }
}

/// Identifies one change across all its retries and coordinators. The text format includes check digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OperationId {
    /// The approximate creation time in microseconds since the Unix epoch, unique among one client's changes.
    /// It determines which outcomes a register evicts first. No guarantee depends on its accuracy.
    pub created_at_us: u64,
    /// A random number that identifies the client.
    pub client: u64,
}

/// The string is not a valid operation id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed operation id: expected the exact text that an earlier attempt returned")]
pub struct OperationIdError;

impl OperationId {
    const fn check_digits(self) -> u64 {
        const PRIME: u64 = 251;
        (self.created_at_us % PRIME + self.client % PRIME) % PRIME
    }
}

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:02x}", self.created_at_us, self.client, self.check_digits())
    }
}

impl FromStr for OperationId {
    type Err = OperationIdError;

    fn from_str(text: &str) -> Result<Self, OperationIdError> {
        let numbers: Vec<_> = text.trim().split('-').map(|part| u64::from_str_radix(part, 16)).collect();
        let [Ok(created_at_us), Ok(client), Ok(digits)] = numbers[..] else { return Err(OperationIdError) };
        Some(Self { created_at_us, client }).filter(|id| id.check_digits() == digits).ok_or(OperationIdError)
    }
}
