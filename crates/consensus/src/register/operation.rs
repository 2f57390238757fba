//! What is asked of a register and what comes of it. Types, and the text of an operation's id.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Higher after each change of a register than ever before, also if it was deleted in between. From 1; numbers may be skipped.
pub type Version = u64;

/// What a register holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The bytes that were written.
    pub value: Bytes,
    /// Of that write.
    pub version: Version,
}

/// What a register must hold for a change to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// Nothing: it was never written, or is deleted.
    Absent,
    /// These bytes, whoever wrote them.
    Value(Bytes),
    /// This very write.
    Version(Version),
}

/// What is asked of a register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// What does it hold?
    Read,
    /// Write, compare-and-set, or delete.
    Change(Change),
    /// Was this change applied? If not, it never will be.
    Resolve(OperationId),
    /// If it holds nothing, have its acceptors forget it.
    Sweep,
}

/// A write, compare-and-set or delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The same each time it is sent.
    pub id: OperationId,
    /// Its client has the answers to all its changes that were born before this, and will not ask for them again.
    /// [`Change::KEYED`] for a change with an idempotency key.
    pub settled: u64,
    /// `None` if anything will do.
    pub expect: Option<Expect>,
    /// `None` deletes.
    pub value: Option<Bytes>,
    /// What the writer's session had seen. Kept with the value, and not looked into.
    pub dependencies: Bytes,
}

impl Change {
    /// The value of [`settled`](Self::settled) that marks `id.client` as an idempotency key. All attempts with that key are
    /// one change, whatever their `id.born`, for as long as the register remembers the first attempt.
    pub const KEYED: u64 = u64::MAX;
}

/// What came of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// What a read found.
    Found(Option<Versioned>),
    /// The change was applied, now or when it was sent before.
    Applied(Version),
    /// It was not applied and never will be; the register holds this, which it did not expect.
    Mismatch(Option<Versioned>),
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
    pub born: u64,
    /// Drawn at random.
    pub client: u64,
}

/// The text is not an operation's id. Nothing was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not an operation's id: give the one that was printed, whole")]
pub struct IdError;

impl OperationId {
    const fn check_digits(self) -> u64 {
        const PRIME: u64 = 251;
        (self.born % PRIME + self.client % PRIME) % PRIME
    }
}

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:02x}", self.born, self.client, self.check_digits())
    }
}

impl FromStr for OperationId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let numbers: Vec<_> = text.trim().split('-').map(|it| u64::from_str_radix(it, 16)).collect();
        let [Ok(born), Ok(client), Ok(digits)] = numbers[..] else { return Err(IdError) };
        Some(Self { born, client }).filter(|it| it.check_digits() == digits).ok_or(IdError)
    }
}
