//! The per-key part of a check: the writes that reads missed, candidates for session violations, lost updates
//! and unwritten values.

use std::collections::{BTreeMap, BTreeSet};

use super::elements::{ElementCounts, ElementOutcomes};
use super::final_reads::{FinalReads, after_all_writes};
use super::sessions::{SessionPositions, ViolationCandidate};
use crate::history::{DataModel, Operation, OperationKind, RecordedVersion};
use crate::metrics::{StalenessChecker, WriteIndex, WriteOrder, WriteSet, for_each_missed_set};

/// The check state of one key.
#[derive(Debug)]
pub(crate) struct KeyCheck<'a> {
    pub(crate) number: usize,
    /// The history indexes of the key's operations, in the order of `order.operations()`.
    pub(crate) entry_indexes: &'a [u32],
    pub(crate) order: &'a WriteOrder<'a>,
    pub(crate) checker: &'a StalenessChecker<'a>,
    /// The writes that were lost after they had been acknowledged or read.
    pub(crate) lost: BTreeSet<WriteIndex>,
    /// Whether lost updates can be detected: the key was read after its last write ended, and the last two
    /// such reads returned the same versions. For a set or list: some element is stable, lost or removed.
    pub(crate) is_quiescent: bool,
    /// Whether the last reads missed a write, but [do not prove](FinalReads::is_conclusive) its loss.
    pub(crate) has_suspected_loss: bool,
    /// The history index of the last read, which is the evidence for lost updates.
    pub(crate) last_read: Option<u32>,
    /// The element counts, if the key is a set or list.
    pub(crate) elements: ElementCounts,
}

/// The indexes of two reads in `order.operations()`.
pub(crate) type ReadPair = (usize, usize);

impl<'a> KeyCheck<'a> {
    pub(crate) fn new(
        number: usize,
        entry_indexes: &'a [u32],
        order: &'a WriteOrder<'a>,
        checker: &'a StalenessChecker<'a>,
        model: DataModel,
        final_reads: &FinalReads,
    ) -> Self {
        let mut key = Self {
            number,
            entry_indexes,
            order,
            checker,
            lost: BTreeSet::new(),
            is_quiescent: false,
            has_suspected_loss: false,
            last_read: None,
            elements: ElementCounts::default(),
        };
        match model {
            DataModel::Siblings | DataModel::Register => key.find_lost_updates(final_reads),
            DataModel::Set | DataModel::List => key.find_lost_elements(&final_reads.reads),
            // A total does not identify the lost increments.
            DataModel::Counter => {}
        }
        if !final_reads.is_conclusive && !key.lost.is_empty() {
            key.has_suspected_loss = true;
            key.is_quiescent = false;
            key.lost.clear();
            key.elements.never_read += std::mem::take(&mut key.elements.lost);
            key.elements.resurrected = 0;
        }
        key
    }

    pub(crate) fn entry_index(&self, index: usize) -> u32 {
        self.entry_indexes[index]
    }

    pub(crate) fn entry_index_of_write(&self, write_index: WriteIndex) -> u32 {
        self.entry_indexes[self.order.operation_index(write_index)]
    }

    /// Returns the writes whose versions a read returned.
    pub(crate) fn returned(&self, index: usize) -> BTreeSet<WriteIndex> {
        let versions = self.order.operations()[index].returned.iter();
        versions.filter_map(|version| self.order.writer_of(version)).collect()
    }

    /// Finds the lost elements of a set or list. An element that existed, was not removed, and is
    /// absent from all reads from some read on is lost, even if writes continue.
    fn find_lost_elements(&mut self, final_reads: &[usize]) {
        let outcomes = ElementOutcomes::new(self.order, self.checker, final_reads);
        (self.lost, self.elements) = (outcomes.lost, outcomes.elements);
        self.is_quiescent = outcomes.elements.checked() > 0;
        let stale = final_reads.iter().find(|&&read| self.checker.missed_by(read).next().is_some());
        self.last_read = stale.or_else(|| final_reads.last()).map(|&at| self.entry_indexes[at]);
    }

    /// Finds lost updates: acknowledged or read writes that are visible to no read sent after the last write ended,
    /// provided that the last two such reads agree. A delete explains the absence of the writes that it
    /// superseded, and itself counts as preserved if no such read returns any of them.
    ///
    /// If the file marks final reads, only those reads count, and one is enough.
    fn find_lost_updates(&mut self, selected: &FinalReads) {
        let reads = if selected.is_marked { &selected.reads } else { &self.checker.reads };
        let final_reads = after_all_writes(self.order, reads);
        self.last_read = final_reads.last().map(|&at| self.entry_indexes[at]);
        let versions = |index: usize| -> BTreeSet<&RecordedVersion> {
            self.order.operations()[index].returned.iter().collect()
        };
        self.is_quiescent = (selected.is_marked && !final_reads.is_empty())
            || matches!(final_reads.as_slice(), [.., one, other] if versions(*one) == versions(*other));
        if !self.is_quiescent {
            return;
        }
        let returned: BTreeSet<WriteIndex> = final_reads.iter().flat_map(|&at| self.returned(at)).collect();
        let deletes = self.order.writes().filter(|(_, write)| write.kind == OperationKind::Delete);
        let effective = deletes.filter(|&(write_index, _)| {
            !returned.iter().any(|&returned_write| {
                returned_write != write_index
                    && self.order.visible_to_write(write_index).contains(returned_write)
            })
        });
        let by_deletes =
            effective.flat_map(|(write_index, _)| self.order.visible_to_write(write_index).ranges());
        let read_repairs = final_reads.iter().flat_map(|&at| self.order.visible_to(at).ranges());
        let preserved = WriteSet::union(read_repairs.chain(by_deletes).copied().collect());
        let applied = self.checker.observed.iter().map(|&(_, write_index)| write_index);
        let is_lost = |&write: &WriteIndex| {
            !preserved.contains(write)
                || (!selected.has_invocations
                    && final_reads.iter().all(|&read| self.replaces_result(write, read)))
        };
        self.lost = applied.filter(is_lost).collect();
    }

    /// Returns true if `read` returned a value that the session of `write` had stored earlier in an imported file.
    fn replaces_result(&self, write: WriteIndex, read: usize) -> bool {
        let write = self.order.write(write);
        let mut returned = self.returned(read).into_iter().map(|index| self.order.write(index));
        returned.any(|it| it.is_acknowledged_write() && it.session == write.session && it.id < write.id)
    }

    /// Returns each pair of consecutive reads of a session, with a write that the first read returned and the
    /// second missed, if any.
    pub(crate) fn consecutive_reads(
        &self,
        sessions: &SessionPositions<'_>,
    ) -> Vec<(ReadPair, Option<WriteIndex>)> {
        let mut by_session: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        for &index in &self.checker.reads {
            by_session.entry(sessions.session_of(self.entry_index(index))).or_default().push(index);
        }
        let mut pairs = Vec::new();
        for reads in by_session.values_mut() {
            reads.sort_by_cached_key(|&at| sessions.position[self.entry_index(at) as usize]);
            for pair in reads.windows(2) {
                let known = self.order.visible_to(pair[1]);
                let returned = self.returned(pair[0]).into_iter();
                let missed: Vec<WriteIndex> =
                    returned.filter(|&write_index| !known.contains(write_index)).collect();
                pairs.push(((pair[0], pair[1]), self.pick_write_to_report(&missed)));
            }
        }
        pairs
    }

    /// Returns the acknowledged writes that a read missed. With `max_staleness_ns`, a write counts only if it was
    /// acknowledged more than that time before the read was sent.
    pub(crate) fn overdue_writes(&self, read: usize, max_staleness_ns: Option<u64>) -> Vec<WriteIndex> {
        self.checker.missed_by(read).filter(|&write| self.is_overdue(write, read, max_staleness_ns)).collect()
    }

    /// Returns false if `max_staleness_ns` allows `read` to miss the acknowledged `write`.
    pub(crate) fn is_overdue(&self, write: WriteIndex, read: usize, max_staleness_ns: Option<u64>) -> bool {
        let sent = self.order.operations()[read].sent;
        let acknowledged = self.order.write(write).answered_at();
        max_staleness_ns.zip(acknowledged).is_none_or(|(bound, at)| at.saturating_add(bound) < sent)
    }

    /// Picks one of the missed writes to report. Prefers a write that is not lost, because lost writes are
    /// reported separately.
    pub(crate) fn pick_write_to_report(&self, missed: &[WriteIndex]) -> Option<WriteIndex> {
        missed.iter().find(|write_index| !self.lost.contains(write_index)).or_else(|| missed.first()).copied()
    }

    /// Returns each read whose session had earlier completed a write to the key, with one such write that the
    /// read missed, if any.
    pub(crate) fn reads_after_own_write(
        &self,
        sessions: &SessionPositions<'_>,
    ) -> Vec<(usize, Option<WriteIndex>)> {
        let session_position =
            |entry_index: u32| (sessions.session_of(entry_index), sessions.position[entry_index as usize]);
        let mut own: BTreeMap<u32, Vec<(u32, WriteIndex)>> = BTreeMap::new();
        for &(_, write_index) in &self.checker.acknowledged {
            let (session, position) = session_position(self.entry_index_of_write(write_index));
            own.entry(session).or_default().push((position, write_index));
        }
        own.values_mut().for_each(|writes| writes.sort_unstable());
        let mut missed: BTreeMap<usize, Vec<WriteIndex>> = BTreeMap::new();
        let sent = |read: usize| self.order.operations()[read].sent;
        // A session may send a read at the very time its write is acknowledged, so include equal times.
        let reads = self.checker.reads.iter().map(|&read| (sent(read) + 1, read));
        for_each_missed_set(self.order, reads, &self.checker.acknowledged, |read, missing| {
            if !missing.is_empty() {
                missed.insert(read, missing.to_vec());
            }
        });
        let found = self.checker.reads.iter().filter_map(|&read| {
            let (session, position) = session_position(self.entry_index(read));
            let writes = own.get(&session)?;
            let earlier = &writes[..writes.partition_point(|&(write, _)| write < position)];
            let misses = |&write: &WriteIndex| {
                sessions.precedes(self.entry_index_of_write(write), self.entry_index(read))
            };
            let own: Vec<WriteIndex> =
                missed.get(&read).into_iter().flatten().copied().filter(misses).collect();
            (!earlier.is_empty()).then(|| (read, self.pick_write_to_report(&own)))
        });
        found.collect()
    }

    /// Collects candidates for session violations. For each read that missed writes that may be in its causal
    /// past, adds per session the earliest such acknowledged write, and the earliest read that returned any
    /// of the missed writes.
    pub(crate) fn collect_candidates(
        &self,
        sessions: &SessionPositions<'_>,
        candidates: &mut Vec<ViolationCandidate>,
    ) {
        // A write can enter a causal past once it is acknowledged, or once a read that returned it has ended.
        let is_completed =
            |(write_index, _): &(WriteIndex, &Operation)| self.order.completed_by_ns(*write_index) < u64::MAX;
        let recognizable = self
            .order
            .writes()
            .filter(is_completed)
            .filter(|(write_index, _)| self.order.is_identifiable(*write_index));
        let mut elements: Vec<(u64, WriteIndex)> = recognizable
            .map(|(write_index, _)| (self.order.completed_by_ns(write_index), write_index))
            .collect();
        elements.sort_unstable();
        let done = |index: usize| self.order.operations()[index].done.unwrap_or(u64::MAX);
        let mut reads: Vec<(u64, usize)> =
            self.checker.reads.iter().map(|&at| (done(at).saturating_add(1), at)).collect();
        reads.sort_unstable();
        let readers = self.first_readers(sessions);
        let dependencies = |write_index| {
            let own = self
                .order
                .write(write_index)
                .is_acknowledged_write()
                .then(|| self.entry_index_of_write(write_index));
            own.into_iter().chain(readers.get(&write_index).into_iter().flatten().copied())
        };
        for_each_missed_set(self.order, reads.into_iter(), &elements, |index, missing| {
            let mut earliest: BTreeMap<(bool, u32), (u32, ViolationCandidate)> = BTreeMap::new();
            let read = self.entry_index(index);
            for &write_index in missing {
                let write = self.entry_index_of_write(write_index);
                for dependency in dependencies(write_index) {
                    let session = sessions.session_of(dependency);
                    let position = sessions.position[dependency as usize];
                    let candidate =
                        (position, ViolationCandidate { read, write, dependency, is_certain: true });
                    let first = earliest.entry((dependency != write, session)).or_insert(candidate);
                    if position < first.0 {
                        *first = candidate;
                    }
                }
            }
            candidates.extend(earliest.into_values().map(|(_, candidate)| candidate));
            for write_index in self.order.uncertain_for(index) {
                let write = self.entry_index_of_write(write_index);
                candidates.extend(dependencies(write_index).map(|dependency| ViolationCandidate {
                    read,
                    write,
                    dependency,
                    is_certain: false,
                }));
            }
        });
    }

    /// Returns, for each write, the first read of each session that returned it.
    fn first_readers(&self, sessions: &SessionPositions<'_>) -> BTreeMap<WriteIndex, Vec<u32>> {
        let mut first: BTreeMap<(WriteIndex, u32), u32> = BTreeMap::new();
        for &index in &self.checker.reads {
            let read = self.entry_index(index);
            // A read that ended before the write was sent returned an unwritten value, and creates no
            // dependency.
            let done = self.order.operations()[index].done;
            for write_index in self
                .returned(index)
                .into_iter()
                .filter(|&write_index| Some(self.order.write(write_index).sent) < done)
            {
                let known = first.entry((write_index, sessions.session_of(read))).or_insert(read);
                if sessions.position[read as usize] < sessions.position[*known as usize] {
                    *known = read;
                }
            }
        }
        let mut readers: BTreeMap<WriteIndex, Vec<u32>> = BTreeMap::new();
        for ((write_index, _), read) in first {
            readers.entry(write_index).or_default().push(read);
        }
        readers
    }

    /// Returns the reads of a value that no write to this key had sent by the end of the read, or whose write
    /// was rejected.
    pub(crate) fn unwritten_values(&self) -> Vec<(usize, String)> {
        let found = self.checker.reads.iter().flat_map(|&index| {
            let read = self.order.operations()[index];
            read.returned.iter().filter_map(move |version| {
                let value = version.value.as_ref()?;
                let mut written = self
                    .order
                    .possible_writers_of(read, version)
                    .map(|write_index| self.order.write(write_index));
                let was_written = written.any(|write| Some(write.sent) <= read.done);
                (!was_written).then(|| (index, value.clone()))
            })
        });
        found.collect()
    }
}
