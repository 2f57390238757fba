//! What is asked of a register and what comes of it. Types, and the text of an operation's id.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Higher after each change of a register than ever before, also if it was deleted in between. From 1; numbers may be skipped.
pub type RegisterVersion = u64;

/// What a register holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedValue {
    /// The bytes that were written.
    pub value: Bytes,
    /// Of that write.
    pub version: RegisterVersion,
}

/// What a register must hold for a change to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expectation {
    /// Nothing: it was never written, or is deleted.
    Absent,
    /// These bytes, whoever wrote them.
    Value(Bytes),
    /// This very write.
    Version(RegisterVersion),
}

/// What is asked of a register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterOperation {
    /// What does it hold?
    Read,
    /// Write, compare-and-set, or delete.
    RegisterUpdate(RegisterUpdate),
    /// Was this change applied? If not, it never will be.
    Resolve(OperationId),
    /// If it holds nothing, have its acceptors forget it.
    GarbageCollect,
}

/// A write, compare-and-set or delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterUpdate {
    /// The same each time it is sent.
    pub id: OperationId,
    /// Its client has the answers to all its changes that were born before this, and will not ask for them again.
    /// [`RegisterUpdate::KEYED`] for a change with an idempotency key.
    pub acked_before_us: u64,
    /// `None` if anything will do.
    pub expect: Option<Expectation>,
    /// `None` deletes.
    pub value: Option<Bytes>,
    /// What the writer's session had seen. Kept with the value, and not looked into.
    pub dependencies: Bytes,
}

impl RegisterUpdate {
    /// The value of [`acked_before_us`](Self::acked_before_us) that marks `id.client` as an idempotency key. All attempts with that key are
    /// one change, whatever their `id.born`, for as long as the register remembers the first attempt.
    pub const KEYED: u64 = u64::MAX;
}

/// What came of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterOutcome {
    /// What a read found.
    Found(Option<VersionedValue>),
    /// The change was applied, now or when it was sent before.
    Applied(RegisterVersion),
    /// It was not applied and never will be; the register holds this, which it did not expect.
    Mismatch(Option<VersionedValue>),
    /// It was not applied and never will be: it was resolved, or met a mismatch when it was sent before.
    Cancelled,
    /// It will not be applied from now on. Whether it was before is not remembered of changes born up to this time.
    Forgotten(u64),
}

/// Names one change, however often and wherever it is sent. Its text has check digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OperationId {
    /// Microseconds since 1970, roughly, and different for each change of one client. It decides what a register forgets
    /// first; no guarantee rests on its being right.
    pub created_at_us: u64,
    /// Drawn at random.
    pub client: u64,
}

/// The text is not an operation's id. Nothing was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not an operation's id: give the one that was printed, whole")]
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
