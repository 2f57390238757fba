//! The visibility order of one key's writes: which writes are visible to each operation. The order is derived
//! from recorded operations alone. The store's causal contexts count as evidence only if the caller asks for
//! that.

use std::collections::BTreeMap;

use super::write_set::{WriteIndex, WriteSet};
use super::writers::WritesByValue;
use crate::compact::CompactHistory;
use crate::history::{
    DataModel, HistoryHeader, Operation, OperationKind, OperationOutcome, RecordedContext, RecordedDot,
    RecordedVersion,
};

mod counter;
mod register;
mod set;

pub(crate) use counter::CounterBounds;

/// The evidence that makes a write visible to an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisibilityEvidence {
    /// A client received the write, or a version that transitively superseded it.
    Returned,
    /// A client received the write or a version that superseded it, or a causal context covered its dot.
    /// Coverage is the store's own claim.
    ReturnedOrCovered,
    /// Real-time order, for registers. A write is visible unless it began after the returned version's write
    /// had ended or had been read.
    RealTime,
    /// The returned elements of a set or list. An add is visible if its element was returned or may have been
    /// removed. A remove is visible if its element is absent or may have survived through another add.
    Elements,
    /// The total of a counter. The earliest acknowledged increments are visible, as many as the total allows.
    Total,
}

impl VisibilityEvidence {
    /// Returns the evidence that applies to a data model.
    pub fn for_model(model: DataModel) -> Self {
        match model {
            DataModel::Siblings => Self::ReturnedOrCovered,
            DataModel::Register => Self::RealTime,
            DataModel::Set | DataModel::List => Self::Elements,
            DataModel::Counter => Self::Total,
        }
    }

    /// Returns true if versions are identified by their dots.
    fn uses_dots(self) -> bool {
        matches!(self, Self::Returned | Self::ReturnedOrCovered)
    }
}

/// The writes to one key that may have taken effect, and the subset that is visible to each operation.
#[derive(Debug)]
pub struct WriteOrder<'a> {
    operations: Vec<&'a Operation>,
    /// The operation indexes of all writes that were not rejected. Writes with a dot come first, in dot
    /// order, so that a context covers contiguous ranges. Under evidence without dots, writes are sorted by
    /// time, so that every visible set of a register or a counter is a prefix.
    writes: Vec<usize>,
    /// The dots of the leading writes that have one.
    dots: Vec<RecordedDot>,
    by_value: WritesByValue<'a>,
    by_id: BTreeMap<u64, usize>,
    deletes_by_dot: BTreeMap<RecordedDot, WriteIndex>,
    /// For each write, the time by which it had certainly taken effect: its acknowledgement, or the end of
    /// the first read that returned it.
    completed_by_ns: Vec<u64>,
    /// The writes visible to each operation. A write is visible to itself.
    visible: Vec<Option<WriteSet>>,
    /// By the index of a read, the writes that count as visible although the read may have missed them.
    uncertain: BTreeMap<usize, WriteSet>,
    evidence: VisibilityEvidence,
    /// The time by which the operations have been [widened](CompactHistory::widen) at both ends.
    pub(super) clock_bound_ns: u64,
}

impl<'a> WriteOrder<'a> {
    /// Computes the order for one key from everything that the store has revealed, including its causal contexts
    /// and its order of writes. `delete_retention_ns` is the time for which the store keeps every tombstone.
    pub(crate) fn with_all_evidence(
        operations: Vec<&'a Operation>,
        model: DataModel,
        delete_retention_ns: u64,
        clock_bound_ns: u64,
    ) -> Self {
        let mut order =
            Self { clock_bound_ns, ..Self::new(operations, VisibilityEvidence::for_model(model)) };
        match model {
            DataModel::Siblings => order.reveal_purged_deletes(delete_retention_ns),
            DataModel::Register => order.refine_register_visibility(),
            DataModel::Set | DataModel::List => order.refine_element_visibility(),
            DataModel::Counter => order.refine_counter_visibility(),
        }
        order
    }

    /// Computes the order for the operations of one key from one kind of evidence.
    pub fn new(operations: Vec<&'a Operation>, evidence: VisibilityEvidence) -> Self {
        let learned = dots_of_values(&operations);
        let dot_of = |op: &Operation| op.dot.or_else(|| learned.get(op.value.as_deref()?).copied());
        let applied =
            |op: &Operation| op.is_write() && !matches!(op.outcome, OperationOutcome::Rejected { .. });

        let mut writes: Vec<usize> =
            (0..operations.len()).filter(|&index| applied(operations[index])).collect();
        match evidence {
            VisibilityEvidence::Returned | VisibilityEvidence::ReturnedOrCovered => {
                writes.sort_by_key(|&index| {
                    dot_of(operations[index]).map_or((true, None), |dot| (false, Some(dot)))
                })
            }
            VisibilityEvidence::RealTime | VisibilityEvidence::Elements => {
                writes.sort_by_key(|&index| (operations[index].sent, operations[index].id));
            }
            VisibilityEvidence::Total => {
                writes.sort_by_key(|&index| operations[index].answered_at().unwrap_or(u64::MAX));
            }
        }
        let dotted = writes.iter().filter(|_| evidence.uses_dots());
        let dots = dotted.map_while(|&index| dot_of(operations[index])).collect();
        let by_value = (0..)
            .zip(&writes)
            .filter(|&(_, &index)| {
                operations[index].kind == OperationKind::Put && evidence != VisibilityEvidence::Total
            })
            .filter_map(|(write_index, &index)| Some((operations[index].value.as_deref()?, write_index)));
        let deletes_by_dot = (0..)
            .zip(&writes)
            .filter(|&(_, &index)| operations[index].kind == OperationKind::Delete)
            .filter_map(|(write_index, &index)| Some((operations[index].dot?, write_index)));
        let mut order = Self {
            deletes_by_dot: deletes_by_dot.collect(),
            uncertain: BTreeMap::new(),
            dots,
            by_value: WritesByValue::new(by_value),
            by_id: operations.iter().enumerate().map(|(index, op)| (op.id, index)).collect(),
            completed_by_ns: Vec::new(),
            visible: vec![None; operations.len()],
            operations,
            writes,
            evidence,
            clock_bound_ns: 0,
        };
        order.completed_by_ns = order.completion_times();
        match evidence {
            VisibilityEvidence::Returned | VisibilityEvidence::ReturnedOrCovered => {
                order.compute_causal_visibility()
            }
            VisibilityEvidence::RealTime => order.compute_real_time_visibility(),
            VisibilityEvidence::Elements => order.compute_element_visibility(),
            VisibilityEvidence::Total => order.compute_counter_visibility(),
        }
        order
    }

    /// Returns the key's operations in their original order.
    pub fn operations(&self) -> &[&'a Operation] {
        &self.operations
    }

    /// Iterates over the writes that may have taken effect, with their write indexes.
    pub fn writes(&self) -> impl Iterator<Item = (WriteIndex, &'a Operation)> {
        (0..).zip(self.writes.iter().map(|&index| self.operations[index]))
    }

    /// Returns the write with the given write index.
    pub(crate) fn write(&self, write_index: WriteIndex) -> &'a Operation {
        self.operations[self.writes[write_index as usize]]
    }

    /// Converts a write index to an index into [`operations`](Self::operations).
    pub(crate) fn operation_index(&self, write_index: WriteIndex) -> usize {
        self.writes[write_index as usize]
    }

    /// Returns the index of the answered operation whose causal context `write` has supplied.
    pub(crate) fn basis_of(&self, write: &Operation) -> Option<usize> {
        let basis = *self.by_id.get(&write.basis.filter(|_| write.is_write())?)?;
        // Only an answered operation has a context.
        self.operations[basis].is_answered().then_some(basis)
    }

    /// Finds the write that created a version, by its value or, for a tombstone, by its dot. Returns `None`
    /// if there is no such write, or if several writes have that value.
    pub(crate) fn writer_of(&self, version: &RecordedVersion) -> Option<WriteIndex> {
        match &version.value {
            Some(value) => self.by_value.unique_writer(value),
            None => self.deletes_by_dot.get(&version.dot).copied(),
        }
    }

    /// Returns every write that may have created a version that `read` returned. If several writes have the
    /// value, these are the ones that began before the read ended.
    pub(crate) fn possible_writers_of(
        &self,
        read: &Operation,
        version: &RecordedVersion,
    ) -> impl Iterator<Item = WriteIndex> {
        let several = version.value.as_deref().map_or(&[][..], |value| self.by_value.repeated_writers(value));
        let done = read.done;
        let begun = several
            .iter()
            .copied()
            .filter(move |&write_index| done.is_none_or(|done| self.write(write_index).sent <= done));
        self.writer_of(version).into_iter().chain(begun)
    }

    /// Returns true if a client can identify the write in a read's result. In a register or a set, an absent
    /// value identifies a delete.
    pub(crate) fn is_identifiable(&self, write_index: WriteIndex) -> bool {
        !self.evidence.uses_dots()
            || self.write(write_index).kind == OperationKind::Put
            || (write_index as usize) < self.dots.len()
    }

    /// Returns the time by which a write had certainly taken effect, or [`u64::MAX`].
    pub(crate) fn completed_by_ns(&self, write_index: WriteIndex) -> u64 {
        self.completed_by_ns[write_index as usize]
    }

    /// Returns, for each write, the earliest end of a read that returned it.
    pub(crate) fn first_read_ends(&self) -> Vec<Option<u64>> {
        let mut first: Vec<Option<u64>> = vec![None; self.writes.len()];
        for read in self.operations.iter().filter(|op| op.is_answered_read()) {
            for write_index in read.returned.iter().filter_map(|version| self.writer_of(version)) {
                let index = &mut first[write_index as usize];
                *index = Some(index.unwrap_or(u64::MAX).min(read.done.unwrap_or(u64::MAX)));
            }
        }
        first
    }

    /// Returns the writes visible to the operation at the given index in [`operations`](Self::operations).
    pub fn visible_to(&self, index: usize) -> &WriteSet {
        self.visible[index].as_ref().expect("`close` fills every place")
    }

    /// Returns the writes that count as visible to the read at `index`, although the read may have missed them.
    pub(crate) fn uncertain_for(&self, index: usize) -> impl Iterator<Item = WriteIndex> {
        self.uncertain.get(&index).into_iter().flat_map(WriteSet::iter)
    }

    /// Records the result of further evidence for writes that counted as visible to the read at `index`. Each
    /// write comes with true if it is visible, false if it was missed, and `None` if the evidence does not decide.
    fn refine(&mut self, index: usize, results: &[(WriteIndex, Option<bool>)]) {
        let [missed, uncertain] = [Some(false), None].map(|wanted| {
            WriteSet::from_iter(
                results.iter().filter(|(_, result)| *result == wanted).map(|&(write, _)| write),
            )
        });
        self.visible[index] = Some(self.visible_to(index).without(&missed));
        if !uncertain.ranges().is_empty() {
            self.uncertain.insert(index, uncertain);
        }
    }

    /// Returns the answered reads with their indexes, in order of send time.
    fn answered_reads(&self) -> Vec<(usize, &'a Operation)> {
        let mut reads = Vec::from_iter(self.operations.iter().copied().enumerate());
        reads.retain(|(_, read)| read.is_answered_read());
        reads.sort_by_cached_key(|(_, read)| read.sent);
        reads
    }

    /// Returns the writes that the response to the read at `index` proves its replicas to have had. Unlike
    /// [`visible_to`](Self::visible_to), the result includes no delete that is only assumed to have been purged.
    pub(crate) fn proven_by_read(&self, index: usize) -> WriteSet {
        if self.evidence.uses_dots() { self.visible_set(index, None) } else { self.visible_to(index).clone() }
    }

    /// Returns the writes visible to a write, including the write itself.
    pub(crate) fn visible_to_write(&self, write_index: WriteIndex) -> &WriteSet {
        self.visible_to(self.writes[write_index as usize])
    }

    fn completion_times(&self) -> Vec<u64> {
        let ended = |index: &usize| match self.operations[*index] {
            write if write.is_answered() => write.done.unwrap_or(u64::MAX),
            _ => u64::MAX,
        };
        let first = self.first_read_ends();
        let completed =
            self.writes.iter().map(ended).zip(first).map(|(end, read)| end.min(read.unwrap_or(end)));
        // An invalid history may show a read of a write before it was sent. The write still completes no
        // earlier than its start.
        completed
            .zip(&self.writes)
            .map(|(completed, &index)| completed.max(self.operations[index].sent))
            .collect()
    }

    /// Computes the visible sets in dependency order. A recorded history has no dependency cycles. In a
    /// forged one, the dependency that closes a cycle is ignored.
    fn compute_causal_visibility(&mut self) {
        let mut entered = vec![false; self.operations.len()];
        let write_index_at: BTreeMap<usize, WriteIndex> = self.writes.iter().copied().zip(0..).collect();
        for start in 0..self.operations.len() {
            let mut path = vec![start];
            while let Some(&index) = path.last() {
                if self.visible[index].is_some() {
                    path.pop();
                } else if entered[index] {
                    self.visible[index] = Some(self.visible_set(index, write_index_at.get(&index).copied()));
                    path.pop();
                } else {
                    entered[index] = true;
                    path.extend(self.dependencies(index).filter(|&dependency| !entered[dependency]));
                }
            }
        }
    }

    /// Makes old deletes, and the writes that they superseded, visible to the reads that returned only later
    /// values. A key that is written again after its tombstone was purged keeps no trace of the delete.
    fn reveal_purged_deletes(&mut self, retention_ns: u64) {
        /// The age from which a tombstone may have been purged in a bucket without delete retention.
        const PURGE_AGE_NS: u64 = 1_000_000_000;

        let mut deletes =
            Vec::from_iter(self.writes().filter(|(_, write)| write.kind == OperationKind::Delete));
        if deletes.is_empty() {
            return;
        }
        deletes.sort_by_key(|(_, delete)| delete.sent);
        let merged =
            |one: &WriteSet, other: &WriteSet| WriteSet::union([one.ranges(), other.ranges()].concat());
        // Entry i holds the writes that are visible to any of the first i deletes.
        let mut deleted = vec![WriteSet::default()];
        for (count, &(write_index, _)) in deletes.iter().enumerate() {
            deleted.push(merged(&deleted[count], self.visible_to_write(write_index)));
        }
        for index in 0..self.operations.len() {
            let read = self.operations[index];
            // The context of an absent key covers its purged tombstones.
            if !read.is_answered_read() || read.returned.is_empty() {
                continue;
            }
            let values = read.returned.iter().filter(|version| version.value.is_some());
            let writers = values.flat_map(|version| self.possible_writers_of(read, version));
            let before_ns = writers
                .map(|writer| self.write(writer).sent)
                .fold(read.sent.saturating_sub(retention_ns.max(PURGE_AGE_NS)), u64::min);
            let count = deletes.partition_point(|(_, delete)| delete.sent < before_ns);
            self.visible[index] = Some(merged(self.visible_to(index), &deleted[count]));
        }
    }

    /// Returns the operations whose visible writes this operation inherits: for a write, the operation whose
    /// context it supplied; for a get, the writes that it returned.
    fn dependencies(&self, index: usize) -> impl Iterator<Item = usize> {
        let operation = self.operations[index];
        let basis = self.basis_of(operation);
        let returned = operation.returned.iter().filter(|_| operation.is_answered_read());
        let writers = returned.flat_map(move |version| self.possible_writers_of(operation, version));
        basis.into_iter().chain(writers.map(|write_index| self.writes[write_index as usize]))
    }

    fn visible_set(&self, index: usize, own: Option<WriteIndex>) -> WriteSet {
        let mut ranges: Vec<(WriteIndex, WriteIndex)> =
            own.map(|write_index| (write_index, write_index + 1)).into_iter().collect();
        for visible in self.dependencies(index).filter_map(|dependency| self.visible[dependency].as_ref()) {
            ranges.extend(visible.ranges());
        }
        let operation = self.operations[index];
        if self.evidence == VisibilityEvidence::ReturnedOrCovered && operation.is_answered_read() {
            ranges.extend(operation.seen.iter().flat_map(|context| covered_ranges(&self.dots, context)));
        }
        WriteSet::union(ranges)
    }

    /// Returns the writes whose dots a causal context covers.
    pub(crate) fn covered_by(&self, context: &RecordedContext) -> WriteSet {
        WriteSet::union(covered_ranges(&self.dots, context).collect())
    }
}

impl CompactHistory {
    /// Returns the order by which the staleness of reads is measured, for the `operations` of one key.
    pub fn write_order<'a>(&self, operations: &'a [Operation]) -> WriteOrder<'a> {
        WriteOrder::with_all_evidence(
            operations.iter().collect(),
            self.model(),
            self.delete_retention_ns,
            self.clock_bound_ns,
        )
    }
}

impl HistoryHeader {
    /// Returns the order by which the staleness of reads is measured, for the `operations` of one key.
    pub fn write_order<'a>(&self, operations: Vec<&'a Operation>) -> WriteOrder<'a> {
        WriteOrder::with_all_evidence(operations, self.model, self.delete_retention_ns, 0)
    }
}

/// Returns the half-open ranges of the indexes into the sorted `dots` that `context` covers.
fn covered_ranges(
    dots: &[RecordedDot],
    context: &RecordedContext,
) -> impl Iterator<Item = (WriteIndex, WriteIndex)> {
    let runs =
        context.vv.iter().map(|&(actor, seq)| (RecordedDot { actor, seq: 0 }, RecordedDot { actor, seq }));
    let single = context.dots.iter().map(|&dot| (dot, dot));
    runs.chain(single).map(|(from, to)| {
        let bounds = [dots.partition_point(|&dot| dot < from), dots.partition_point(|&dot| dot <= to)];
        bounds.map(|bound| WriteIndex::try_from(bound).expect("a key has fewer than 2^32 writes")).into()
    })
}

/// Returns whether the causal context of `read` covers `write`, or `None` without a context or a dot.
fn covers(read: &Operation, write: &Operation) -> Option<bool> {
    Some(read.seen.as_ref()?.covers(write.dot?))
}

/// Returns the dot of each value, as reported by reads.
fn dots_of_values<'a>(operations: &[&'a Operation]) -> BTreeMap<&'a str, RecordedDot> {
    let mut learned = BTreeMap::new();
    for operation in operations.iter().filter(|op| op.is_answered_read()) {
        for version in &operation.returned {
            if let Some(value) = &version.value {
                learned.entry(value.as_str()).or_insert(version.dot);
            }
        }
    }
    learned
}
