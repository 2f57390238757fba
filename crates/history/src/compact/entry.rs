//! One operation in numbers, and what can be asked of it without its ledger.

use crate::history::{ConsistencyLevel, OperationKind};

/// No time: an operation that never ended.
pub(crate) const NEVER: u64 = u64::MAX;

/// No operation's id: files that use it are refused.
pub(super) const NO_BASIS: u64 = u64::MAX;

/// How an operation ended, without the words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutcomeCode {
    Ok,
    NotFound,
    Rejected,
    Unknown,
}

/// One operation.
#[derive(Debug, Clone)]
pub(crate) struct CompactOperation {
    /// Its id in the file.
    pub(crate) id: u64,
    /// When it was sent.
    pub(crate) sent_ns: u64,
    /// When it ended, or [`NEVER`].
    pub(crate) done_ns: u64,
    /// The id of the operation whose context it supplied, or [`NO_BASIS`].
    pub(super) basis: u64,
    /// The number of its key.
    pub(crate) key: u32,
    /// The number of the session that asked.
    pub(crate) session: u32,
    /// The number of what a put wrote, or of what a get returned.
    pub(super) written_or_returned: u32,
    /// The number of a write's dot, or of the context of a get.
    pub(super) dot_or_context: u32,
    /// Nanoseconds from when it was due to when it was sent; [`DELAY_OVERFLOW`] if they are in the ledger's own list.
    pub(super) send_delay_ns: u32,
    pub(crate) level: ConsistencyLevel,
    pub(super) kind_and_outcome: KindAndOutcome,
    /// The members whose answers made the answer: 255 for that many or more.
    pub(super) replicas: u8,
}

/// Stands for more nanoseconds than fit.
pub(super) const DELAY_OVERFLOW: u32 = u32::MAX;

/// What was asked and how it ended, in one byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KindAndOutcome(u8);

impl KindAndOutcome {
    const KINDS: [OperationKind; 3] = [OperationKind::Get, OperationKind::Put, OperationKind::Delete];
    const OUTCOMES: [OutcomeCode; 4] =
        [OutcomeCode::Ok, OutcomeCode::NotFound, OutcomeCode::Rejected, OutcomeCode::Unknown];

    pub(super) fn new(kind: OperationKind, outcome: OutcomeCode) -> Self {
        Self((kind as u8) << 2 | outcome as u8)
    }

    fn kind(self) -> OperationKind {
        Self::KINDS[usize::from(self.0 >> 2)]
    }

    pub(super) fn outcome(self) -> OutcomeCode {
        Self::OUTCOMES[usize::from(self.0 & 3)]
    }
}

impl CompactOperation {
    pub(crate) fn kind(&self) -> OperationKind {
        self.kind_and_outcome.kind()
    }

    /// Whether the client was told a result.
    pub(crate) fn is_answered(&self) -> bool {
        matches!(self.kind_and_outcome.outcome(), OutcomeCode::Ok | OutcomeCode::NotFound)
            && self.done_ns != NEVER
    }

    pub(crate) fn is_answered_read(&self) -> bool {
        self.kind() == OperationKind::Get && self.is_answered()
    }

    pub(crate) fn is_write(&self) -> bool {
        self.kind() != OperationKind::Get
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.kind_and_outcome.outcome() == OutcomeCode::Rejected
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.kind_and_outcome.outcome() == OutcomeCode::Unknown
    }
}
