//! The final reads of a key, which show the state in which the store ended.

use std::collections::BTreeSet;

use super::imported::CallsByKey;
use crate::history::{DataModel, Operation, OperationKind};
use crate::metrics::{StalenessChecker, WriteOrder};

/// The reads of one key that must reflect all earlier writes.
#[derive(Debug)]
pub(crate) struct FinalReads {
    /// The operation indexes of the answered reads that the file marks as final, or else of the last answered
    /// read.
    pub(crate) reads: Vec<usize>,
    /// Whether the file marks any read of the key as final.
    pub(crate) is_marked: bool,
    /// Whether a write that `reads` miss is lost. The write may be only delayed if the real final reads
    /// failed, or if the history does not show when the last read began.
    pub(crate) is_conclusive: bool,
    /// Whether the history shows when its operations began.
    pub(crate) has_invocations: bool,
}

impl FinalReads {
    pub(crate) fn select(
        order: &WriteOrder<'_>,
        checker: &StalenessChecker<'_>,
        imported: Option<&CallsByKey<'_>>,
    ) -> Self {
        let operations = order.operations();
        let is_marked = |read: &Operation| imported.is_some_and(|calls| calls.is_final(read.id));
        let reads = Vec::from_iter(checker.reads.iter().copied().filter(|&read| is_marked(operations[read])));
        let has_invocations = imported.is_none_or(|calls| calls.history.has_invocations);
        if !reads.is_empty() {
            return Self { reads, is_marked: true, is_conclusive: true, has_invocations };
        }
        let last = checker.reads.last().copied();
        let mut failed = operations.iter().filter(|it| it.kind == OperationKind::Get && !it.is_answered());
        let is_marked = failed.clone().any(|read| is_marked(read));
        let has_later_attempt =
            failed.any(|read| Some(read.sent) >= last.and_then(|last| operations[last].done));
        Self {
            reads: Vec::from_iter(last),
            is_marked,
            is_conclusive: has_invocations && !is_marked && !has_later_attempt,
            has_invocations,
        }
    }
}

/// Returns those of `reads` that were sent after the last write had ended. A write without an end time counts
/// from its start, because it would otherwise exempt its key from all checks of the final state.
pub(crate) fn after_all_writes(order: &WriteOrder<'_>, reads: &[usize]) -> Vec<usize> {
    let last_write_ns = order.writes().map(|(_, write)| write.done.unwrap_or(write.sent)).max().unwrap_or(0);
    reads.iter().copied().filter(|&read| order.operations()[read].sent > last_write_ns).collect()
}

/// Returns true if two reads returned the same state.
pub(crate) fn agree(model: DataModel, reads: [&Operation; 2]) -> bool {
    let [one, other] = reads.map(|read| read.returned.iter().map(|version| &version.value));
    if model == DataModel::List {
        one.eq(other)
    } else {
        BTreeSet::from_iter(one) == BTreeSet::from_iter(other)
    }
}
