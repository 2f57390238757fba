//! Finds the acknowledged writes that a store has lost, and the cause of each loss.
//!
//! A write is *lost* if it has disappeared although no client has replaced it on purpose. A client replaces a write on
//! purpose if it has seen that write, or if it sends a blind put after that write's acknowledgment. Each write is judged by
//! the event at which it disappears, so a later put does not cancel a loss. A loss is a measurement, and need not violate
//! an [invariant](crate::invariants).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{WriteIndex, WriteOrder, WriteSet, is_violated};
use crate::compact::CompactHistory;
use crate::history::{DataModel, Operation, OperationKind, RecordedDot};
use crate::invariants::FinalState;

mod overwrites;

use overwrites::Overwrites;

/// The reason why an acknowledged write has disappeared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossCause {
    /// All copies of the write were on disks that were lost.
    Disk,
    /// The write has a lower timestamp than a write that had ended before this one began.
    ClockSkew,
    /// Last-writer-wins preferred a concurrent write. A read-modify-write lasts from its read to its write.
    ConcurrentWrite,
    /// A later read-modify-write has replaced the write, which its read had missed.
    StaleRead,
    /// The history does not show the cause.
    Unknown,
}

/// An acknowledged write that was lost, or may have been.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostWrite {
    /// The write's operation id.
    pub operation: u64,
    /// The write's send time, in nanoseconds since the start of the run.
    pub sent_ns: u64,
    /// The cause of the loss.
    pub cause: LossCause,
    /// False if the evidence does not decide whether the write was lost.
    pub is_certain: bool,
}

/// An event that may have destroyed stored writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskLoss {
    /// The time of the event, in nanoseconds since the start of the run.
    pub at_ns: u64,
    /// The keys and dots of the versions that no other node stored, or `None` if the nodes were not inspected.
    pub last_copies: Option<BTreeSet<(String, RecordedDot)>>,
}

/// An event at which a store whose nodes are not inspected may discard writes. A node may forget writes in a crash. A node that
/// returns may roll back its own writes, or replace the data of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnobservedFault {
    /// The time of the event, in nanoseconds since the start of the run.
    pub at_ns: u64,
    /// The time by which the event has had all its effects. If that time is unknown, no read proves that an earlier write has
    /// survived, and the later writes count as unaffected.
    pub until_ns: Option<u64>,
}

/// The facts about a run that its history does not have.
#[derive(Debug, Clone, Copy)]
pub struct LossEvidence<'a> {
    /// The versions on the replicas at the end.
    pub state: &'a FinalState,
    /// False if a write that `state` lacks may still exist, for example on a node that is down.
    pub is_complete: bool,
    /// For counters and sets, one read of each key from all its replicas at the end.
    pub final_reads: &'a [Operation],
    /// The disk losses of nodes that are inspected.
    pub disk_losses: &'a [DiskLoss],
    /// The faults of nodes that are not inspected.
    pub unobserved_faults: &'a [UnobservedFault],
}

/// The possible fates of a write: `None` if the write was not lost, and otherwise the cause.
type Fates = BTreeSet<Option<LossCause>>;

/// The replacement of a write by other writes. A replacement counts from the time at which its client sent it.
#[derive(Debug, Default)]
struct Replacement {
    /// The fate that each possible replacement means for the write.
    fates: Fates,
    /// The earliest send time of a replacement that has certainly taken effect.
    certain_ns: Option<u64>,
    /// The earliest send time of a replacement that may have taken effect.
    possible_ns: Option<u64>,
}

/// Returns the lost writes among those that were sent during the measurement. Without `evidence`, the result has only the
/// writes that other writes have replaced.
///
/// ```
/// use chinwag_history::compact::CompactHistory;
/// use chinwag_history::history::{ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome};
/// use chinwag_history::metrics::{LossCause, lost_writes};
///
/// // Two puts overlap, and the store orders the second one last.
/// let puts = [1, 2].map(|id| Operation {
///     done: Some(10),
///     value: Some(id.to_string()),
///     store_order: Some(id),
///     outcome: OperationOutcome::Ok,
///     ..Operation::new(id, 0, "a", OperationKind::Put, ConsistencyLevel::One, "key")
/// });
/// let mut history = History { operations: puts.into(), ..History::default() };
/// history.header.model = DataModel::Register;
/// let lost = lost_writes(&CompactHistory::from_history(&history), None);
/// assert_eq!((lost.len(), lost[0].operation, lost[0].cause), (1, 1, LossCause::ConcurrentWrite));
/// ```
#[must_use]
pub fn lost_writes(history: &CompactHistory, evidence: Option<LossEvidence<'_>>) -> Vec<LostWrite> {
    let final_reads = evidence.into_iter().flat_map(|it| it.final_reads);
    let final_reads = BTreeMap::from_iter(final_reads.map(|read| (read.key.as_str(), read)));
    let mut lost = Vec::new();
    for (key, mut operations) in history.by_key() {
        let final_read = final_reads.get(key).filter(|read| read.is_answered_read()).map(|&read| {
            operations.push(read.clone());
            operations.len() - 1
        });
        let order = history.write_order(&operations);
        let losses = KeyLosses::new(key, &order, history.model(), evidence, final_read);
        for (index, write) in order.writes() {
            if write.is_acknowledged_write() && write.sent >= history.measured_from_ns() {
                lost.extend(LostWrite::from_fates(write, &losses.fates(index)));
            }
        }
    }
    lost
}

impl LostWrite {
    fn from_fates(write: &Operation, fates: &Fates) -> Option<Self> {
        let mut causes = fates.iter().flatten();
        let cause = causes.next().copied()?;
        Some(Self {
            operation: write.id,
            sent_ns: write.sent,
            cause: if causes.next().is_some() { LossCause::Unknown } else { cause },
            is_certain: !fates.contains(&None),
        })
    }
}

/// Judges the writes of one key.
struct KeyLosses<'a> {
    key: &'a str,
    order: &'a WriteOrder<'a>,
    evidence: Option<LossEvidence<'a>>,
    model: DataModel,
    /// `None` unless a put overwrites the key's value.
    overwrites: Option<Overwrites<'a>>,
    /// For a key with siblings, the earliest send time of a write that has certainly superseded each write, and of one that may have.
    superseded_ns: [BTreeMap<WriteIndex, u64>; 2],
    /// The writes that are part of the final state.
    kept: WriteSet,
    /// The further writes that may be part of the final value of a counter or a set.
    possibly_kept: WriteSet,
    /// The latest send time of a read that returned each write.
    last_read_ns: Vec<Option<u64>>,
}

impl<'a> KeyLosses<'a> {
    /// Prepares the judgment. `final_read` is the index of the final read among the operations of a counter or a set.
    fn new(
        key: &'a str,
        order: &'a WriteOrder<'a>,
        model: DataModel,
        mut evidence: Option<LossEvidence<'a>>,
        final_read: Option<usize>,
    ) -> Self {
        let mut last_read_ns = vec![None; order.writes().count()];
        for read in order.operations().iter().filter(|it| it.is_answered_read()) {
            for write in read.returned.iter().filter_map(|version| order.writer_of(version)) {
                last_read_ns[write as usize] = last_read_ns[write as usize].max(Some(read.sent));
            }
        }
        let stored = || evidence.map(|it| stored_writes(key, order, it.state)).unwrap_or_default();
        let [kept, possibly_kept] = match (model, final_read) {
            (DataModel::Register | DataModel::Siblings, _) => [stored(), WriteSet::default()],
            (_, Some(read)) => {
                let uncertain = order.uncertain_for(read).collect();
                [order.visible_to(read).without(&uncertain), uncertain]
            }
            (_, None) => {
                evidence = evidence.map(|it| LossEvidence { is_complete: false, ..it });
                Default::default()
            }
        };
        let overwrites = (model == DataModel::Register).then(|| Overwrites::new(order));
        Self {
            key,
            order,
            evidence,
            model,
            overwrites,
            superseded_ns: if model == DataModel::Siblings {
                superseded_ns(order, &kept)
            } else {
                Default::default()
            },
            kept,
            possibly_kept,
            last_read_ns,
        }
    }

    fn fates(&self, index: WriteIndex) -> Fates {
        let Replacement { mut fates, certain_ns, possible_ns } = self.replacement(index);
        // A replica that has not converged may still store a write that has been replaced.
        if certain_ns.is_none() && self.kept.contains(index) {
            if self.may_be_hidden_in_set(index) {
                return [None, Some(LossCause::Disk)].into();
            }
            if !self.is_undone_delete(index) {
                return Fates::new();
            }
            fates = [None].into();
        }
        let [earliest_end_ns, latest_end_ns] = [possible_ns, certain_ns].map(|it| it.unwrap_or(u64::MAX));
        if self.was_destroyed(index, earliest_end_ns) == Some(true) {
            return [Some(LossCause::Disk)].into();
        }
        fates.extend(
            (self.was_destroyed(index, latest_end_ns) != Some(false)).then_some(Some(LossCause::Disk)),
        );
        fates.extend(self.may_be_discarded(index, latest_end_ns).then_some(Some(LossCause::Unknown)));
        if certain_ns.is_none() {
            fates.extend(self.possibly_kept.contains(index).then_some(None));
            // The final state lacks the write, for a reason that the history does not show.
            fates.extend((fates.is_empty() && self.evidence.is_some()).then_some(Some(LossCause::Unknown)));
            fates.extend(self.evidence.is_none_or(|it| !it.is_complete).then_some(None));
        }
        fates
    }

    fn replacement(&self, index: WriteIndex) -> Replacement {
        if let Some(overwrites) = &self.overwrites {
            return overwrites.replacement(index, self.last_read_ns[index as usize]);
        }
        let [certain_ns, possible_ns] = self.superseded_ns.each_ref().map(|times| times.get(&index).copied());
        Replacement { fates: possible_ns.map(|_| None).into_iter().collect(), certain_ns, possible_ns }
    }

    /// Returns true for a delete after which a read has returned a version that the delete had removed. The final state does
    /// not show whether such a delete has survived, because a later write may have replaced that version.
    fn is_undone_delete(&self, index: WriteIndex) -> bool {
        let write = self.order.write(index);
        let was_read_later =
            |other: WriteIndex| other != index && self.last_read_ns[other as usize] > write.done;
        write.kind == OperationKind::Delete
            && !self.model.is_mergeable()
            && self.evidence.is_some_and(|it| !it.disk_losses.is_empty())
            && self.order.visible_to_write(index).iter().any(was_read_later)
    }

    /// Returns true for a change of a set whose own version has had its last copy on a lost disk. The final value does not show whether
    /// such a change has survived, because a later change of the same member may hide it.
    fn may_be_hidden_in_set(&self, index: WriteIndex) -> bool {
        let version = self.order.write(index).dot.map(|dot| (self.key.to_owned(), dot));
        let losses = self.evidence.map(|it| it.disk_losses).unwrap_or_default();
        let mut last_copies = losses.iter().filter_map(|loss| loss.last_copies.as_ref());
        self.model == DataModel::Set
            && last_copies.any(|copies| version.as_ref().is_some_and(|version| copies.contains(version)))
    }

    /// Returns true if an unobserved fault before `end_ns` may have discarded a write.
    fn may_be_discarded(&self, index: WriteIndex, end_ns: u64) -> bool {
        let faults = self.evidence.map(|it| it.unobserved_faults).unwrap_or_default();
        faults.iter().any(|&UnobservedFault { at_ns, until_ns }| {
            at_ns < end_ns
                && self.order.write(index).sent <= until_ns.unwrap_or(at_ns)
                && self.last_read_ns[index as usize] <= Some(until_ns.unwrap_or(u64::MAX))
        })
    }

    /// Returns whether a disk loss before `end_ns` has destroyed the last copy of a write, or `None` if that is unknown.
    fn was_destroyed(&self, index: WriteIndex, end_ns: u64) -> Option<bool> {
        let write = self.order.write(index);
        let all_losses = self.evidence.map(|it| it.disk_losses).unwrap_or_default();
        let start_ns = write.sent.max(self.last_read_ns[index as usize].unwrap_or(0));
        let losses = all_losses.iter().filter(|loss| (start_ns..end_ns).contains(&loss.at_ns));
        // In a counter or a set, a later version of the same actor includes the write.
        let included_in = |dot: RecordedDot| {
            let last = if self.model.is_mergeable() { RecordedDot { seq: u64::MAX, ..dot } } else { dot };
            (self.key.to_owned(), dot)..=(self.key.to_owned(), last)
        };
        let mut had_last_copy = losses
            .map(|loss| Some(loss.last_copies.as_ref()?.range(included_in(write.dot?)).next().is_some()));
        let has_spare_copy = write.replicas.len() > all_losses.len();
        is_violated(
            had_last_copy.clone().any(|it| it == Some(true)),
            !has_spare_copy && had_last_copy.any(|it| it.is_none()),
        )
    }
}

/// Returns the writes whose versions some replica stores. A tombstone may have been purged, so a delete also counts if no
/// version that it has removed is stored.
fn stored_writes(key: &str, order: &WriteOrder<'_>, state: &FinalState) -> WriteSet {
    let stored = Vec::from_iter(state.stored_versions(key).into_iter().filter_map(|it| order.writer_of(it)));
    let deletes = order.writes().filter(|&(index, write)| {
        write.kind == OperationKind::Delete
            && write.is_answered()
            && !stored.iter().any(|&version| order.visible_to_write(index).contains(version))
    });
    deletes.map(|(index, _)| index).chain(stored.iter().copied()).collect()
}

/// Returns the earliest send time of a write that has certainly superseded each sibling, and of one that may have.
fn superseded_ns(order: &WriteOrder<'_>, stored: &WriteSet) -> [BTreeMap<WriteIndex, u64>; 2] {
    let mut writes = Vec::from_iter(order.writes());
    writes.sort_by_key(|(_, write)| write.sent);
    [true, false].map(|must_be_certain| {
        let mut remaining = BTreeSet::from_iter(writes.iter().map(|&(index, _)| index));
        let mut times = BTreeMap::new();
        for &(index, write) in &writes {
            if must_be_certain && order.completed_by_ns(index) == u64::MAX && !stored.contains(index) {
                continue;
            }
            for &(start, end) in order.visible_to_write(index).ranges() {
                times.extend(remaining.extract_if(start..end, |&it| it != index).map(|it| (it, write.sent)));
            }
        }
        times
    })
}

#[cfg(test)]
mod tests;
