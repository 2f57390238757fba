//! Which write knew which: the order of one key's writes as client evidence proves it. It reads recorded operations only;
//! what a store claims counts as evidence only if the caller says so.

use std::collections::BTreeMap;

use super::write_set::{WriteIndex, WriteSet};
use super::writers::WritesByValue;
use crate::history::{
    DataModel, Operation, OperationKind, OperationOutcome, RecordedContext, RecordedDot, RecordedVersion,
};

/// What proves that a version was known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisibilityEvidence {
    /// A client was given it, or a version whose writer was.
    Returned,
    /// That, or a context covered its dot: the store's own claim.
    ReturnedOrCovered,
    /// It was not certainly written after what was returned: a register overwrites what came before, so a version is missed
    /// only if its write began after the returned one's had ended, or had been read.
    RealTime,
}

impl VisibilityEvidence {
    /// What orders the writes of a key whose values come about so.
    pub fn for_model(model: DataModel) -> Self {
        match model {
            DataModel::Siblings => Self::ReturnedOrCovered,
            DataModel::Register => Self::RealTime,
            // Nothing is overwritten, so a read knows what it returned and no more.
            DataModel::Set | DataModel::List => Self::Returned,
        }
    }
}

/// The writes of one key that may have been applied, and what each operation on the key knew of them.
#[derive(Debug)]
pub struct WriteOrder<'a> {
    operations: Vec<&'a Operation>,
    /// Every write that was not refused: those with a dot first, in dot order, so that a clock covers runs of slots. Where
    /// time is the evidence, in order of their beginnings, so that what is known is a run from the first slot on.
    writes: Vec<usize>,
    /// The dots of the first slots.
    dots: Vec<RecordedDot>,
    by_value: WritesByValue<'a>,
    by_id: BTreeMap<u64, usize>,
    /// By slot: when the write was certainly over, as it had ended or a read had returned it.
    completed_by_ns: Vec<u64>,
    /// Per operation. A write knows itself.
    visible: Vec<Option<WriteSet>>,
    evidence: VisibilityEvidence,
}

impl<'a> WriteOrder<'a> {
    /// Orders the operations of one key.
    pub fn new(operations: Vec<&'a Operation>, evidence: VisibilityEvidence) -> Self {
        let learned = dots_of_values(&operations);
        let dot_of = |op: &Operation| op.dot.or_else(|| learned.get(op.value.as_deref()?).copied());
        let applied =
            |op: &Operation| op.is_write() && !matches!(op.outcome, OperationOutcome::Refused { .. });

        let mut writes: Vec<usize> =
            (0..operations.len()).filter(|&index| applied(operations[index])).collect();
        let real_time = evidence == VisibilityEvidence::RealTime;
        if real_time {
            writes.sort_by_key(|&index| (operations[index].sent, operations[index].id));
        } else {
            writes.sort_by_key(|&index| {
                dot_of(operations[index]).map_or((true, None), |dot| (false, Some(dot)))
            });
        }
        let dotted = writes.iter().filter(|_| !real_time);
        let dots = dotted.map_while(|&index| dot_of(operations[index])).collect();
        let by_value = (0..)
            .zip(&writes)
            .filter_map(|(write_index, &index)| Some((operations[index].value.as_deref()?, write_index)));
        let mut order = Self {
            dots,
            by_value: WritesByValue::new(by_value),
            by_id: operations.iter().enumerate().map(|(index, op)| (op.id, index)).collect(),
            completed_by_ns: Vec::new(),
            visible: vec![None; operations.len()],
            operations,
            writes,
            evidence,
        };
        order.completed_by_ns = order.completion_times();
        if real_time {
            order.compute_real_time_visibility()
        } else {
            order.compute_causal_visibility()
        }
        order
    }

    /// The key's operations, as given.
    pub fn operations(&self) -> &[&'a Operation] {
        &self.operations
    }

    /// Each write that may have been applied.
    pub fn writes(&self) -> impl Iterator<Item = (WriteIndex, &'a Operation)> {
        (0..).zip(self.writes.iter().map(|&index| self.operations[index]))
    }

    /// The write in a slot.
    pub(crate) fn write(&self, write_index: WriteIndex) -> &'a Operation {
        self.operations[self.writes[write_index as usize]]
    }

    /// The place of the write in a slot among [`operations`](Self::operations).
    pub(crate) fn operation_index(&self, write_index: WriteIndex) -> usize {
        self.writes[write_index as usize]
    }

    /// The write that made a version: by its value, or for a tombstone by its dot. None if several wrote that value, as it
    /// is not known which of them was read.
    pub(crate) fn writer_of(&self, version: &RecordedVersion) -> Option<WriteIndex> {
        match &version.value {
            Some(value) => self.by_value.unique_writer(value),
            None => self
                .writes_in_dot_range(version.dot, version.dot)
                .find(|&write_index| self.write(write_index).kind == OperationKind::Delete),
        }
    }

    /// Every write that may have made a version which this read returned: of several with that value, those that had begun.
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

    /// Whether a client can recognize the write in what a read returns. A register whose value is absent shows a delete.
    pub(crate) fn is_identifiable(&self, write_index: WriteIndex) -> bool {
        self.is_real_time()
            || self.write(write_index).kind == OperationKind::Put
            || (write_index as usize) < self.dots.len()
    }

    /// Whether time is the evidence.
    pub(crate) fn is_real_time(&self) -> bool {
        self.evidence == VisibilityEvidence::RealTime
    }

    /// When the write in a slot was certainly over.
    pub(crate) fn completed_by_ns(&self, write_index: WriteIndex) -> u64 {
        self.completed_by_ns[write_index as usize]
    }

    /// When a read first ended that had returned the write in each slot.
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

    /// What the operation at this place among [`operations`](Self::operations) knew.
    pub fn visible_to(&self, index: usize) -> &WriteSet {
        self.visible[index].as_ref().expect("`close` fills every place")
    }

    /// What the write in a slot knew, itself included.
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
        // What was read before it was sent (a history may say so) was over no sooner.
        completed
            .zip(&self.writes)
            .map(|(completed, &index)| completed.max(self.operations[index].sent))
            .collect()
    }

    /// Fills `visible` where time is the evidence.
    fn compute_real_time_visibility(&mut self) {
        let begun_by = |time: u64| -> WriteSet {
            let until = self.writes.partition_point(|&index| self.operations[index].sent <= time);
            WriteSet::union(vec![(0, WriteIndex::try_from(until).expect("a key has fewer than 2^32 writes"))])
        };
        let deletes = self.writes().filter(|(_, write)| write.kind == OperationKind::Delete);
        let deletes: Vec<(WriteIndex, u64)> =
            deletes.map(|(write_index, write)| (write_index, write.sent)).collect();
        let mut visible: Vec<Option<WriteSet>> =
            self.operations.iter().map(|_| Some(WriteSet::default())).collect();
        for (write_index, &index) in (0..).zip(&self.writes) {
            visible[index] = Some(begun_by(self.completed_by_ns(write_index)));
        }
        for (index, read) in self.operations.iter().enumerate().filter(|(_, op)| op.is_answered_read()) {
            // Of several writes of a value the one that was over last: what the read missed even so, it missed for certain.
            let returned = read.returned.iter().flat_map(|version| self.possible_writers_of(read, version));
            let mut latest = returned.map(|write_index| self.completed_by_ns(write_index)).max();
            if read.returned.iter().all(|version| version.value.is_none()) {
                let possible = deletes.iter().filter(|(_, sent)| read.done.is_none_or(|done| *sent < done));
                latest =
                    latest.max(possible.map(|&(write_index, _)| self.completed_by_ns(write_index)).max());
            }
            visible[index] = Some(latest.map(begun_by).unwrap_or_default());
        }
        self.visible = visible;
    }

    /// Fills `visible`, each operation after those it rests on. A recorded history has no circle; in a forged one the
    /// operation that closes it counts as knowing nothing there.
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

    /// The operations whose knowledge this one inherits: for a write, the one whose context it supplied; for a get, the
    /// writes of what it returned.
    fn dependencies(&self, index: usize) -> impl Iterator<Item = usize> {
        let operation = self.operations[index];
        let basis =
            operation.basis.filter(|_| operation.is_write()).and_then(|id| self.by_id.get(&id).copied());
        // Only an answer carries a context.
        let basis = basis.filter(|&dependency| self.operations[dependency].is_answered());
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
            ranges.extend(operation.seen.iter().flat_map(|context| self.covered(context)));
        }
        WriteSet::union(ranges)
    }

    /// The writes whose dots a clock covers.
    pub(crate) fn covered_by(&self, context: &RecordedContext) -> WriteSet {
        WriteSet::union(self.covered(context).collect())
    }

    fn covered(&self, context: &RecordedContext) -> impl Iterator<Item = (WriteIndex, WriteIndex)> {
        let runs = context
            .vv
            .iter()
            .map(|&(actor, seq)| (RecordedDot { actor, seq: 0 }, RecordedDot { actor, seq }));
        let single = context.dots.iter().map(|&dot| (dot, dot));
        runs.chain(single).map(|(from, to)| {
            let range = self.writes_in_dot_range(from, to);
            (range.start, range.end)
        })
    }

    fn writes_in_dot_range(&self, from: RecordedDot, to: RecordedDot) -> std::ops::Range<WriteIndex> {
        let before = |bound: usize| {
            WriteIndex::try_from(bound).expect("a key has fewer than 2^32 writes in one history")
        };
        let start = self.dots.partition_point(|&dot| dot < from);
        let end = self.dots.partition_point(|&dot| dot <= to);
        before(start)..before(end)
    }
}

/// The dots of written values, as reads told them.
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
