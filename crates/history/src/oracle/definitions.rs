//! The reference implementation of the metrics. Each definition is evaluated literally by scanning all
//! operations, without indexes or caches.

use std::collections::BTreeSet;

use super::store::SimulatedRun;
use crate::history::{
    Operation, OperationKind, OperationOutcome, RecordedContext, RecordedDot, RecordedVersion,
};
use crate::metrics::ReadVerdict;

mod sessions;

/// The evidence that makes a write visible to an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OracleEvidence<'a> {
    /// The versions and causal contexts that clients received.
    ReturnedOrCovered,
    /// The versions that clients received, ignoring causal contexts.
    Returned,
    /// Real-time order, for registers: a write is visible unless it certainly came after the returned
    /// version.
    RealTime,
    /// One order of the writes to a register, given by their ids.
    TotalOrder(&'a [u64]),
    /// The ground truth of the simulated store.
    GroundTruth(&'a SimulatedRun),
}

/// Evaluates the definitions on the operations of a history, or of one key.
#[derive(Debug, Clone)]
pub(crate) struct ReferenceChecker<'a> {
    all: &'a [Operation],
    evidence: OracleEvidence<'a>,
}

/// Shorthand for a reference to an operation.
type Op<'a> = &'a Operation;

impl<'a> ReferenceChecker<'a> {
    pub(crate) fn new(all: &'a [Operation], evidence: OracleEvidence<'a>) -> Self {
        Self { all, evidence }
    }

    fn of_key(&self, key: &'a str) -> impl Iterator<Item = Op<'a>> + use<'a> {
        self.all.iter().filter(move |op| op.key == key)
    }

    pub(crate) fn reads(&self) -> impl Iterator<Item = Op<'a>> + use<'a> {
        self.all.iter().filter(|op| op.is_answered_read())
    }

    fn dot(&self, write: Op<'a>) -> Option<RecordedDot> {
        let mut returned =
            self.of_key(&write.key).filter(|op| op.is_answered_read()).flat_map(|read| &read.returned);
        let matches_write = |v: &&RecordedVersion| v.value.is_some() && v.value == write.value;
        match self.evidence {
            OracleEvidence::GroundTruth(run) => run.dots.get(&write.id).copied(),
            _ => write.dot.or_else(|| returned.find(matches_write).map(|v| v.dot)),
        }
    }

    fn is_version(&self, write: Op<'a>, version: &RecordedVersion) -> bool {
        match (write.kind, &version.value) {
            (OperationKind::Put, Some(value)) => write.value.as_ref() == Some(value),
            (OperationKind::Delete, None) => self.dot(write) == Some(version.dot),
            _ => false,
        }
    }

    pub(crate) fn returns(&self, read: Op<'a>, write: Op<'a>) -> bool {
        read.is_answered_read()
            && read.key == write.key
            && may_have_happened(write)
            && read.returned.iter().any(|version| self.is_version(write, version))
    }

    /// Returns true if `write ⊑ operation`.
    pub(crate) fn sees(&self, operation: Op<'a>, write: Op<'a>) -> bool {
        match self.evidence {
            OracleEvidence::ReturnedOrCovered => {
                self.sees_causally(operation, write)
                    || self.purged_deletes(operation).any(|delete| self.sees_causally(delete, write))
            }
            OracleEvidence::Returned => self.sees_causally(operation, write),
            OracleEvidence::RealTime => !self.follows(write, operation),
            OracleEvidence::TotalOrder(ids) => {
                let rank = |write: Op<'a>| ids.iter().position(|&id| id == write.id);
                self.writers(operation).any(|returned| rank(write) <= rank(returned))
            }
            OracleEvidence::GroundTruth(run) => {
                let seen = run.seen.get(&operation.id);
                operation.id == write.id
                    || run.dots.get(&write.id).is_some_and(|dot| seen.is_some_and(|seen| seen.contains(dot)))
            }
        }
    }

    fn sees_causally(&self, operation: Op<'a>, write: Op<'a>) -> bool {
        if operation.is_write() {
            let basis = |id| self.of_key(&operation.key).find(|op| op.id == id && op.is_answered());
            return operation.id == write.id
                || operation.basis.and_then(basis).is_some_and(|basis| self.sees_causally(basis, write));
        }
        let covers = |context: &RecordedContext| self.dot(write).is_some_and(|dot| context.covers(dot));
        (matches!(self.evidence, OracleEvidence::ReturnedOrCovered)
            && operation.seen.as_ref().is_some_and(covers))
            || self.writers(operation).any(|writer| self.sees_causally(writer, write))
    }

    /// Returns the deletes that were sent over a second before `read`, and before every value that `read` returned.
    fn purged_deletes(&self, read: Op<'a>) -> impl Iterator<Item = Op<'a>> {
        self.of_key(&read.key).filter(move |delete| {
            delete.kind == OperationKind::Delete
                && may_have_happened(delete)
                && read.is_answered_read()
                && !read.returned.is_empty()
                && delete.sent + 1_000_000_000 < read.sent
                && self
                    .writers(read)
                    .all(|write| write.kind == OperationKind::Delete || delete.sent < write.sent)
        })
    }

    fn writers(&self, read: Op<'a>) -> impl Iterator<Item = Op<'a>> {
        self.of_key(&read.key).filter(move |write| write.is_write() && self.returns(read, write))
    }

    /// Returns the time by which a write had certainly taken effect.
    pub(crate) fn completed_by_ns(&self, write: Op<'a>) -> u64 {
        let reads = self.of_key(&write.key).filter(|read| self.returns(read, write));
        let end = write.done.filter(|_| write.is_answered());
        let completed_ns = reads.filter_map(|read| read.done).chain(end).min().unwrap_or(u64::MAX);
        // A write that was read before it was sent still completes no earlier than its start.
        completed_ns.max(write.sent)
    }

    /// Returns true if `write` began after every write that `operation` reveals had certainly taken effect.
    fn follows(&self, write: Op<'a>, operation: Op<'a>) -> bool {
        let completed_ns = if operation.is_write() {
            Some(self.completed_by_ns(operation))
        } else {
            let values = operation.returned.iter().any(|version| version.value.is_some());
            let deletes = self.of_key(&operation.key).filter(|op| {
                !values
                    && op.kind == OperationKind::Delete
                    && may_have_happened(op)
                    && Some(op.sent) < operation.done
            });
            self.writers(operation).chain(deletes).map(|revealed| self.completed_by_ns(revealed)).max()
        };
        completed_ns.is_none_or(|completed_ns| completed_ns < write.sent)
    }

    pub(crate) fn is_identifiable(&self, write: Op<'a>) -> bool {
        matches!(self.evidence, OracleEvidence::RealTime)
            || write.kind == OperationKind::Put
            || self.dot(write).is_some()
    }

    pub(crate) fn is_acknowledged(&self, write: Op<'a>) -> bool {
        write.is_acknowledged_write() && self.is_identifiable(write)
    }

    fn expected_writes(&self, read: Op<'a>) -> Vec<Op<'a>> {
        self.of_key(&read.key)
            .filter(|write| self.is_acknowledged(write) && write.done < Some(read.sent))
            .collect()
    }

    pub(crate) fn verdict(&self, read: Op<'a>) -> ReadVerdict {
        let ends = self.expected_writes(read).into_iter().filter_map(|write| write.done);
        let mut missed = self.expected_writes(read);
        missed.retain(|write| !self.sees(read, write));
        let in_flight = |op: Op<'a>| {
            may_have_happened(op)
                && op.is_write()
                && read.done.is_none_or(|done| op.sent < done)
                && op.done.is_none_or(|done| done >= read.sent)
        };
        ReadVerdict {
            operation: read.id,
            level: read.level,
            sent_ns: read.sent,
            missing: missed.len() as u64,
            age_ns: missed.iter().map(|write| read.sent - write.done.unwrap()).max(),
            is_stale: Some(!missed.is_empty()),
            since_write_ns: ends.max().map(|last| read.sent - last),
            contended: self.of_key(&read.key).any(in_flight),
        }
    }

    /// Returns true if a read is stale under the baseline rule.
    pub(crate) fn is_stale_by_baseline(&self, read: Op<'a>) -> bool {
        let Some(last) = self.expected_writes(read).into_iter().max_by_key(|write| write.done) else {
            return false;
        };
        let is_acceptable = |write: Op<'a>| {
            write.id == last.id || !write.is_answered() || write.done.is_none_or(|done| done >= last.sent)
        };
        if read.returned.iter().any(|version| version.value.is_some()) {
            return !self.writers(read).any(is_acceptable);
        }
        let mut deletes =
            self.of_key(&read.key).filter(|op| op.kind == OperationKind::Delete && may_have_happened(op));
        !deletes.any(is_acceptable)
    }

    /// Returns the number of acknowledged or read writes to a key, and the ids of the lost ones. Returns `None`
    /// unless the last two reads were sent after all writes had ended and returned the same versions.
    pub(crate) fn lost(&self, key: &'a str) -> Option<(usize, BTreeSet<u64>)> {
        let writes: Vec<Op<'a>> =
            self.of_key(key).filter(|op| op.is_write() && may_have_happened(op)).collect();
        let last_write_end_ns =
            writes.iter().map(|write| write.done.unwrap_or(write.sent)).max().unwrap_or(0);
        let final_reads: Vec<Op<'a>> =
            self.reads().filter(|read| read.key == key && read.sent > last_write_end_ns).collect();
        let mut in_order = final_reads.clone();
        in_order.sort_by_cached_key(|read| (read.sent, read.id));
        let versions = |read: Op<'a>| read.returned.iter().collect::<BTreeSet<&RecordedVersion>>();
        let [.., one, other] = in_order.as_slice() else { return None };
        if versions(one) != versions(other) {
            return None;
        }
        let is_returned = |write: Op<'a>| final_reads.iter().any(|read| self.returns(read, write));
        let effective = writes.iter().filter(|delete| {
            delete.kind == OperationKind::Delete
                && !writes.iter().any(|other_write| {
                    other_write.id != delete.id && is_returned(other_write) && self.sees(delete, other_write)
                })
        });
        let effective: Vec<Op<'a>> = effective.copied().collect();
        let is_preserved = |write: Op<'a>| {
            final_reads.iter().any(|read| self.sees(read, write))
                || effective.iter().any(|delete| self.sees(delete, write))
        };
        let acknowledged: Vec<Op<'a>> = writes
            .iter()
            .copied()
            .filter(|write| self.is_acknowledged(write) || self.reads().any(|read| self.returns(read, write)))
            .collect();
        let lost: BTreeSet<u64> =
            acknowledged.iter().filter(|write| !is_preserved(write)).map(|write| write.id).collect();
        let is_later_attempt =
            |op: Op<'a>| !op.is_write() && !op.is_answered() && Some(op.sent) >= other.done;
        (lost.is_empty() || !self.of_key(key).any(is_later_attempt)).then_some((acknowledged.len(), lost))
    }

    /// Counts the pairs of returned versions in which one superseded the other.
    pub(crate) fn false_siblings(&self, read: Op<'a>) -> usize {
        let returned: Vec<Op<'a>> = self.writers(read).collect();
        let known =
            |new: &Op<'a>| returned.iter().filter(|old| old.id != new.id && self.sees(new, old)).count();
        returned.iter().map(known).sum()
    }

    /// Counts the acknowledged puts that a read's context covers, although no client evidence shows that they
    /// were returned or superseded.
    pub(crate) fn silently_covered(&self, read: Op<'a>) -> usize {
        let Some(seen) = &read.seen else { return 0 };
        let values = read.returned.iter().filter(|version| version.value.is_some());
        if values.into_iter().any(|v| !self.writers(read).any(|write| write.value == v.value)) {
            return 0;
        }
        let puts =
            self.of_key(&read.key).filter(|op| op.kind == OperationKind::Put && op.is_acknowledged_write());
        let covered = puts.filter(|put| put.dot.is_some_and(|dot| seen.covers(dot)) && !self.sees(read, put));
        let is_deleted = |put: Op<'a>| {
            let deletes =
                self.of_key(&read.key).filter(|op| op.kind == OperationKind::Delete && may_have_happened(op));
            deletes.into_iter().any(|delete| self.sees(delete, put))
        };
        covered.filter(|put| !is_deleted(put)).count()
    }

    /// Returns true if a read returned a value whose write was rejected, or had not been sent by the end of
    /// the read.
    pub(crate) fn returns_unwritten(&self, read: Op<'a>) -> bool {
        let values = read.returned.iter().filter(|version| version.value.is_some());
        let was_written = |version: &RecordedVersion| {
            let mut writes = self.of_key(&read.key).filter(|op| op.is_write() && may_have_happened(op));
            writes.any(|write| self.is_version(write, version) && Some(write.sent) <= read.done)
        };
        values.into_iter().any(|version| !was_written(version))
    }
}

fn may_have_happened(operation: &Operation) -> bool {
    !matches!(operation.outcome, OperationOutcome::Rejected { .. })
}
