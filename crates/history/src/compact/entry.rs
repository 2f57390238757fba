//! The fixed-size record of one operation in a compact history.

use crate::history::OperationKind;

/// The end time of an operation that never ended.
pub(crate) const NEVER: u64 = u64::MAX;

/// The id that means "no basis". Files that use it as an operation id are rejected.
pub(super) const NO_BASIS: u64 = u64::MAX;

/// An operation's outcome without its error message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutcomeCode {
    Ok,
    NotFound,
    Rejected,
    Unknown,
}

/// One operation, with numbers in place of strings.
#[derive(Debug, Clone)]
pub(crate) struct CompactOperation {
    /// The operation's id in the file.
    pub(crate) id: u64,
    /// The send time, in nanoseconds since the start of the run.
    pub(crate) sent_ns: u64,
    /// The end time, or [`NEVER`].
    pub(crate) done_ns: u64,
    /// The id of the operation whose causal context this write supplied, or [`NO_BASIS`].
    pub(super) basis: u64,
    /// The key's number.
    pub(crate) key: u32,
    /// The session's number.
    pub(crate) session: u32,
    /// The interned value of a put, or the interned version list of a get.
    pub(super) written_or_returned: u32,
    /// The interned dot of a write, or the interned causal context of a get.
    pub(super) dot_or_context: u32,
    /// Nanoseconds from the scheduled to the actual send time, or [`DELAY_OVERFLOW`] if the delay is stored
    /// separately.
    pub(super) send_delay_ns: u32,
    pub(super) kind_and_outcome: KindAndOutcome,
    /// The number of replicas that responded, saturating at 255.
    pub(super) replicas: u8,
}

/// Marks a send delay that does not fit in 32 bits.
pub(super) const DELAY_OVERFLOW: u32 = u32::MAX;

/// An operation's kind and outcome, packed into one byte.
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

    /// Returns true if the client received a result.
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
