//! The driver of a check: it checks each key, then the guarantees that span keys, and then reports the
//! anomalies.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::Anomaly;
use super::assumed_order::{AssumedOrder, OrderConstraint};
use super::counter::check_counter;
use super::elements::ElementCounts;
use super::final_reads::{FinalReads, after_all_writes, agree};
use super::imported::CallsByKey;
use super::key::KeyCheck;
use super::messages::{ReadViolation, describe, format_ids, format_operation};
use super::metric::CheckMetric;
use super::reads::ReadAccumulator;
use super::register::{NoAppends, RegisterAccumulator, register_calls};
use super::sessions::{SessionPositions, SessionViolation, ViolationCandidate, find_session_violations};
use super::{CheckReport, CheckSettings, DataModel, OverwrittenWrites, UndecidedReason, collection};
use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, Operation, OperationKind};
use crate::invariants::{InvariantViolation, false_concurrency_on, false_dominance_on};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteIndex, WriteOrder, is_violated};
use crate::statistics::{BootstrapBlock, Proportion};

/// Checks a history. For an imported history, `imported` holds the original operations.
pub(super) fn run(
    history: &CompactHistory,
    settings: &CheckSettings,
    imported: Option<&CallsByKey<'_>>,
) -> CheckReport {
    let mut run = CheckRun::new(history, settings, imported);
    for number in 0..history.key_count() {
        run.check_key(number);
    }
    run.check_sessions();
    run.finish()
}

struct CheckRun<'a> {
    history: &'a CompactHistory,
    settings: &'a CheckSettings,
    imported: Option<&'a CallsByKey<'a>>,
    sessions: SessionPositions<'a>,
    end_ns: u64,
    report: CheckReport,
    levels: BTreeMap<ConsistencyLevel, ReadAccumulator>,
    /// For each uncertain read of a register, the write that it returned and that write's completion time.
    sources: BTreeMap<u32, (u32, u64)>,
    /// The order of writes that each guarantee requires of each key.
    assumed_orders: BTreeMap<(CheckMetric, u32), AssumedOrder>,
    lost: (u64, u64),
    /// The history indexes of lost writes. A read that misses a lost write is not reported as another
    /// anomaly.
    lost_writes: BTreeSet<u32>,
    registers: RegisterAccumulator,
    elements: ElementCounts,
    keys_without_final_read: BTreeSet<usize>,
    counters_without_exact_total: u64,
    has_compared_final_reads: bool,
    /// Pairs of a read and a write that it returned, as history indexes.
    returned: Vec<(u32, u32)>,
    candidates: Vec<ViolationCandidate>,
    read_violations: Vec<ReadViolation>,
}

impl<'a> CheckRun<'a> {
    fn new(
        history: &'a CompactHistory,
        settings: &'a CheckSettings,
        imported: Option<&'a CallsByKey<'a>>,
    ) -> Self {
        Self {
            history,
            settings,
            imported,
            sessions: SessionPositions::new(history),
            end_ns: history.end_ns(),
            report: CheckReport::new(history, settings),
            levels: BTreeMap::new(),
            sources: BTreeMap::new(),
            assumed_orders: BTreeMap::new(),
            lost: (0, 0),
            lost_writes: BTreeSet::new(),
            registers: RegisterAccumulator::default(),
            elements: ElementCounts::default(),
            keys_without_final_read: BTreeSet::new(),
            counters_without_exact_total: 0,
            has_compared_final_reads: false,
            returned: Vec::new(),
            candidates: Vec::new(),
            read_violations: Vec::new(),
        }
    }

    fn check_key(&mut self, number: usize) {
        let operations = self.history.operations(number);
        let order = WriteOrder::with_all_evidence(
            operations.iter().collect(),
            self.settings.model,
            self.history.delete_retention_ns,
            self.history.clock_bound_ns,
        );
        let checker = StalenessChecker::new(&order);
        let final_reads = FinalReads::select(&order, &checker, self.imported);
        let entry_indexes = self.history.entry_indexes(number);
        let key = KeyCheck::new(number, entry_indexes, &order, &checker, self.settings.model, &final_reads);
        self.elements += key.elements;
        self.record_unverified_writes(&key, &final_reads);

        let before = self.violation_count();
        let stale_reads = self.measure_staleness(&key);
        if self.settings.model == DataModel::Counter {
            let name = self.history.key(number);
            let lost_before = self.lost_update_count();
            let undecided = check_counter(
                name,
                &key,
                &stale_reads,
                &final_reads,
                self.history.max_staleness_ns,
                self.settings,
                &mut self.report.anomalies,
            );
            self.keys_without_final_read.extend(undecided.lacks_final_read.then_some(number));
            self.counters_without_exact_total += u64::from(undecided.lacks_exact_total);
            self.check_final_state(&key, &final_reads, self.lost_update_count() - lost_before);
            return;
        }
        self.report_stale_reads(&key, &stale_reads);
        self.check_key_sessions(&key);
        key.collect_candidates(&self.sessions, &mut self.candidates);
        for &index in &checker.reads {
            let returned = key.returned(index);
            self.returned.extend(
                returned
                    .into_iter()
                    .map(|write_index| (key.entry_index(index), key.entry_index_of_write(write_index))),
            );
        }
        let lost_before = self.lost_update_count();
        self.check_lost_updates(&key);
        self.check_final_state(&key, &final_reads, self.lost_update_count() - lost_before);
        self.check_unwritten_values(&key);
        if self.settings.model == DataModel::Siblings {
            self.check_siblings(number, &operations);
        }
        let is_explained = self.violation_count() > before;
        self.check_register(&key, is_explained);
    }

    /// Counts the writes that no final read followed, and records whether the lack of a final read leaves the
    /// key undecided.
    fn record_unverified_writes(&mut self, key: &KeyCheck<'_>, final_reads: &FinalReads) {
        let last_read_ns = final_reads.reads.iter().map(|&read| key.order.operations()[read].sent).max();
        let unread =
            key.checker.acknowledged.iter().filter(|&&(end_ns, _)| Some(end_ns) >= last_read_ns).count();
        let is_unverified = if self.settings.model.is_mergeable() {
            self.report.unread_writes += unread as u64;
            unread > 0
        } else {
            self.settings.requests(CheckMetric::LostUpdate) && (unread > 0 || !key.is_quiescent)
        };
        let is_wanted = self.settings.wants(CheckMetric::LostUpdate)
            || (final_reads.is_marked && self.settings.wants(CheckMetric::NotConverged));
        if is_wanted
            && !final_reads.is_conclusive
            && (final_reads.is_marked || key.has_suspected_loss || is_unverified)
        {
            self.keys_without_final_read.insert(key.number);
        }
    }

    /// Checks that the final reads agree, and counts the key's `lost_updates` as unconfirmed if no read is marked
    /// as final. A lost update explains a disagreement, which is then not reported again.
    fn check_final_state(&mut self, key: &KeyCheck<'_>, final_reads: &FinalReads, lost_updates: u64) {
        if !final_reads.is_marked {
            self.report.unconfirmed_losses += lost_updates;
        }
        let reads = after_all_writes(key.order, &final_reads.reads);
        self.has_compared_final_reads |= reads.len() > 1;
        let mut pairs = reads.array_windows().map(|pair| pair.map(|read| key.order.operations()[read]));
        if let Some([one, other]) = pairs.find(|&pair| !agree(self.settings.model, pair))
            && self.settings.reports(CheckMetric::NotConverged)
            && lost_updates == 0
        {
            self.report.anomalies.add(CheckMetric::NotConverged, || Anomaly {
                name: CheckMetric::NotConverged,
                key: self.history.key(key.number).to_owned(),
                operations: vec![other.id, one.id],
                description: format!("the final gets {} and {} returned different values", one.id, other.id),
            });
        }
    }

    fn lost_update_count(&self) -> u64 {
        self.report.anomalies.counts.get(&CheckMetric::LostUpdate).copied().unwrap_or(0)
    }

    /// Returns the number of anomalies and read violations found so far.
    fn violation_count(&self) -> u64 {
        self.read_violations.len() as u64 + self.report.anomalies.counts.values().sum::<u64>()
    }

    /// Records each read's staleness. Returns the operation indexes of the stale reads.
    fn measure_staleness(&mut self, key: &KeyCheck<'_>) -> BTreeSet<usize> {
        let mut stale_reads = BTreeSet::new();
        for (verdict, &index) in key.checker.verdicts().iter().zip(&key.checker.reads) {
            let read = key.order.operations()[index];
            let block = BootstrapBlock::new(key.number, read.sent, self.end_ns);
            let accumulator = self.levels.entry(read.level).or_default();
            if self.settings.wants(CheckMetric::BaselineStale) {
                accumulator.baseline.add(block, Some(is_stale_by_baseline(key, index)));
            }
            accumulator.staleness.add(block, verdict, self.end_ns);
            accumulator.siblings.add(read, self.end_ns);
            stale_reads.extend((verdict.missing > 0).then_some(index));
            self.report.uncertain_reads += u64::from(verdict.is_stale.is_none());
            if self.settings.model == DataModel::Register
                && key.order.uncertain_for(index).next().is_some()
                && let Some(source) = key.order.only_source(read)
            {
                self.sources.insert(
                    key.entry_index(index),
                    (key.entry_index_of_write(source), key.order.completed_by_ns(source)),
                );
            }
        }
        stale_reads
    }

    fn report_stale_reads(&mut self, key: &KeyCheck<'_>, stale_reads: &BTreeSet<usize>) {
        if !self.settings.reports(CheckMetric::Stale) {
            return;
        }
        for &read in key.checker.reads.iter().filter(|read| !stale_reads.contains(read)) {
            for write in key.checker.possibly_missed_by(read) {
                if key.is_overdue(write, read, self.history.max_staleness_ns) {
                    self.require_order(
                        CheckMetric::Stale,
                        key.entry_index(read),
                        key.entry_index_of_write(write),
                    );
                }
            }
        }
        for &read in stale_reads {
            if let Some(write) =
                key.pick_write_to_report(&key.overdue_writes(read, self.history.max_staleness_ns))
            {
                let write = key.entry_index_of_write(write);
                self.record_violation(CheckMetric::Stale, key.entry_index(read), write, None);
            }
        }
    }

    /// Checks the session guarantees within one key: monotonic reads and read-your-writes.
    fn check_key_sessions(&mut self, key: &KeyCheck<'_>) {
        if let Some(imported) = self.imported.filter(|_| self.settings.missing.invocations) {
            for anomaly in imported.session_regressions(self.history.key(key.number)) {
                if self.settings.reports(anomaly.name) {
                    self.report.anomalies.add(anomaly.name, || anomaly);
                }
            }
            return;
        }
        let violation = |read, write, through, is_certain| SessionViolation {
            read: key.entry_index(read),
            write: key.entry_index_of_write(write),
            through,
            is_certain,
        };
        for ((first, read), missed) in key.consecutive_reads(&self.sessions) {
            let through = Some(key.entry_index(first));
            let uncertain = key.order.uncertain_for(read).filter(|write| key.returned(first).contains(write));
            let found = match missed {
                Some(write) => vec![violation(read, write, through, true)],
                None => uncertain.map(|write| violation(read, write, through, false)).collect(),
            };
            self.record_guarantee_trial(CheckMetric::MonotonicReads, key.entry_index(read), &found);
        }
        for (read, missed) in key.reads_after_own_write(&self.sessions) {
            let uncertain = key.order.uncertain_for(read).filter(|&write| {
                key.order.write(write).is_acknowledged_write()
                    && self.sessions.precedes(key.entry_index_of_write(write), key.entry_index(read))
            });
            let found = match missed {
                Some(write) => vec![violation(read, write, None, true)],
                None => uncertain.map(|write| violation(read, write, None, false)).collect(),
            };
            self.record_guarantee_trial(CheckMetric::ReadYourWrites, key.entry_index(read), &found);
        }
    }

    fn check_lost_updates(&mut self, key: &KeyCheck<'_>) {
        if !key.is_quiescent || !self.settings.wants(CheckMetric::LostUpdate) {
            return;
        }
        self.lost_writes.extend(key.lost.iter().map(|&write_index| key.entry_index_of_write(write_index)));
        self.lost.0 += key.lost.len() as u64;
        let elements = key.elements.checked();
        self.lost.1 += if elements > 0 { elements } else { key.checker.observed.len() as u64 };
        for &write_index in &key.lost {
            let write = key.order.write(write_index);
            let element = write.value.as_deref().unwrap_or_default();
            let read = key.last_read;
            let read = read.map(|read| self.history.entries()[read as usize].id);
            self.report.anomalies.add(CheckMetric::LostUpdate, || Anomaly {
                name: CheckMetric::LostUpdate,
                key: self.history.key(key.number).to_owned(),
                operations: [write.id].into_iter().chain(read).collect(),
                description: if elements > 0 && write.kind == OperationKind::Delete {
                    format!(
                        "the element {element}, which delete {} removed, is present in a final read",
                        write.id
                    )
                } else if elements > 0 {
                    format!(
                        "the element {element}, which {} added, is missing from a final read",
                        format_operation(write.kind, write.id)
                    )
                } else {
                    format!(
                        "{} was {}, but every read after the key's last write missed it{}",
                        format_operation(write.kind, write.id),
                        if write.is_answered() { "acknowledged" } else { "read" },
                        read.map_or_else(String::new, |read| format!(" (the last read was get {read})"))
                    )
                },
            });
        }
    }

    fn check_unwritten_values(&mut self, key: &KeyCheck<'_>) {
        if !self.settings.wants(CheckMetric::UnwrittenValue) {
            return;
        }
        for (index, value) in key.unwritten_values() {
            let read = key.order.operations()[index];
            let writer = key
                .order
                .operations()
                .iter()
                .find(|op| op.kind == OperationKind::Put && op.value.as_ref() == Some(&value));
            self.report.anomalies.add(CheckMetric::UnwrittenValue, || Anomaly {
                name: CheckMetric::UnwrittenValue,
                key: self.history.key(key.number).to_owned(),
                operations: [read.id].into_iter().chain(writer.map(|writer| writer.id)).collect(),
                description: match writer {
                    None => format!("get {} returned {value}, which was never written to the key", read.id),
                    Some(put) if put.sent > read.done.unwrap_or(0) => {
                        format!("get {} returned {value} before put {} wrote that value", read.id, put.id)
                    }
                    Some(put) => {
                        format!("get {} returned {value} from put {}, which was rejected", read.id, put.id)
                    }
                },
            });
        }
    }

    /// Checks for false concurrency and false dominance.
    fn check_siblings(&mut self, number: usize, operations: &[Operation]) {
        let wanted = [CheckMetric::FalseConcurrency, CheckMetric::FalseDominance]
            .map(|metric| self.settings.wants(metric));
        if wanted == [false, false] {
            return;
        }
        let key = self.history.key(number);
        let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::Returned);
        let by_metric: [(CheckMetric, Vec<InvariantViolation>); 2] = [
            (CheckMetric::FalseConcurrency, false_concurrency_on(key, &order)),
            (CheckMetric::FalseDominance, false_dominance_on(key, &order)),
        ];
        for (name, violations) in by_metric.into_iter().filter(|(name, _)| self.settings.wants(*name)) {
            for InvariantViolation { key, operations, description, .. } in violations {
                self.report.anomalies.add(name, || Anomaly { name, key, operations, description });
            }
        }
    }

    /// Checks the key's linearizability and atomicity. If `is_explained`, the key already has a more specific
    /// anomaly, and no linearizability anomaly is reported for it.
    fn check_register(&mut self, key: &KeyCheck<'_>, is_explained: bool) {
        let wanted =
            [CheckMetric::Gamma, CheckMetric::Delta, CheckMetric::TwoAtomicity, CheckMetric::Linearizability];
        if !wanted.iter().any(|&metric| self.settings.wants(metric)) {
            return;
        }
        let evidence = match (self.settings.model, self.imported) {
            (DataModel::Set | DataModel::List, _) => {
                let is_list = self.settings.model == DataModel::List;
                self.registers.add_collection(collection::check_collection(key.order, key.checker, is_list))
            }
            (_, Some(imported)) => {
                let (calls, mut strings) = imported.calls(self.history.key(key.number));
                self.registers.add(&calls, &mut strings, self.settings)
            }
            (_, None) => match register_calls(key.order, self.history.compare_and_set) {
                None => return self.registers.add_key_with_siblings(),
                Some(calls) => self.registers.add(&calls, &mut NoAppends, self.settings),
            },
        };
        let Some(evidence) = evidence else { return };
        if !is_explained && self.settings.reports(CheckMetric::Linearizability) {
            self.report.anomalies.add(CheckMetric::Linearizability, || Anomaly {
                name: CheckMetric::Linearizability,
                key: self.history.key(key.number).to_owned(),
                description: format!("no linearizable order exists for {}", format_ids(&evidence)),
                operations: evidence,
            });
        }
    }

    /// Checks the session guarantees that span keys.
    fn check_sessions(&mut self) {
        self.returned.sort_unstable();
        self.returned.dedup();
        self.candidates.sort_by_cached_key(|candidate| candidate.read);
        let result = find_session_violations(self.history, &self.sessions, &self.returned, &self.candidates);
        self.report.causality_checked = result.causal.is_some();
        self.record_guarantee_violations(CheckMetric::MonotonicWrites, &result.monotonic_writes);
        self.record_guarantee_violations(CheckMetric::WritesFollowReads, &result.writes_follow_reads);
        if let Some(causal) = result.causal {
            self.record_guarantee_violations(CheckMetric::Causal, &causal);
        }
    }

    fn record_guarantee_violations(&mut self, metric: CheckMetric, violations: &[SessionViolation]) {
        let by_read = violations.chunk_by(|one, next| one.read == next.read);
        let by_read = BTreeMap::from_iter(by_read.map(|found| (found[0].read, found)));
        for (read, _) in (0..).zip(self.history.entries()).filter(|(_, entry)| entry.is_answered_read()) {
            self.record_guarantee_trial(metric, read, by_read.get(&read).copied().unwrap_or_default());
        }
    }

    /// Records a read to which a guarantee applies, with the read's certain or uncertain `violations`.
    fn record_guarantee_trial(&mut self, metric: CheckMetric, read: u32, violations: &[SessionViolation]) {
        let entry = &self.history.entries()[read as usize];
        let block = BootstrapBlock::new(entry.key as usize, entry.sent_ns, self.end_ns);
        let result = is_violated(violations.iter().any(|it| it.is_certain), !violations.is_empty());
        self.levels
            .entry(self.history.level(read))
            .or_default()
            .guarantees
            .entry(metric)
            .or_default()
            .add(block, result);
        for &SessionViolation { write, through, is_certain, .. } in violations {
            if is_certain {
                self.record_violation(metric, read, write, through);
            } else {
                self.require_order(metric, read, write);
            }
        }
    }

    /// Records that `metric` holds only if the store ordered `write` before the write that `read` returned.
    fn require_order(&mut self, metric: CheckMetric, read: u32, write: u32) {
        let Some(&(later, later_completed_ns)) = self.sources.get(&read) else { return };
        let entry = &self.history.entries()[write as usize];
        let constraint = OrderConstraint {
            read,
            earlier: write,
            earlier_sent_ns: entry.sent_ns,
            later,
            later_completed_ns,
        };
        if self.settings.reports(metric)
            && let opposing_read @ Some(_) =
                self.assumed_orders.entry((metric, entry.key)).or_default().require(constraint)
        {
            self.read_violations.push(ReadViolation {
                read,
                name: metric,
                write,
                through: None,
                opposing_read,
            });
        }
    }

    fn record_violation(&mut self, flag: CheckMetric, read: u32, write: u32, through: Option<u32>) {
        if self.settings.reports(flag) {
            self.read_violations.push(ReadViolation {
                read,
                name: flag,
                write,
                through,
                opposing_read: None,
            });
        }
    }

    fn finish(mut self) -> CheckReport {
        self.read_violations.retain(|violation| !self.lost_writes.contains(&violation.write));
        self.read_violations.sort_unstable();
        self.read_violations.dedup_by_key(|violation| violation.read);
        for violation in std::mem::take(&mut self.read_violations) {
            let history = self.history;
            let is_timed = !self.settings.missing.times;
            self.report.anomalies.add(violation.name, || describe(history, violation, is_timed));
        }
        self.report.anomalies.sort();
        let settings = self.settings;
        let levels = self.levels.iter().filter(|(_, accumulator)| accumulator.staleness.reads() > 0);
        self.report.levels = levels
            .map(|(&level, accumulator)| accumulator.report(level, settings, self.history.has_probes))
            .collect();
        let counts_lost_writes =
            settings.wants(CheckMetric::LostUpdate) && settings.model != DataModel::Counter;
        self.report.lost = counts_lost_writes.then(|| Proportion::new(self.lost.0, self.lost.1));
        let has_overwrites = counts_lost_writes
            && self.imported.is_none()
            && self.history.model() == DataModel::Register
            && !self.history.compare_and_set;
        self.report.overwritten = has_overwrites.then(|| OverwrittenWrites::of(self.history));
        self.report.registers = self.registers.report(settings);
        if matches!(settings.model, DataModel::Set | DataModel::List) {
            self.report.elements = Some(self.elements);
        }
        let has_observations =
            self.report.reads > 0 || self.imported.is_some_and(CallsByKey::has_observations);
        if let keys @ 1.. = self.keys_without_final_read.len() as u64 {
            self.report.undecided.push(UndecidedReason::NoFinalRead(keys));
        }
        if let keys @ 1.. = self.counters_without_exact_total {
            self.report.undecided.push(UndecidedReason::UncertainIncrements(keys));
        }
        if settings.only.is_some()
            && settings.wants(CheckMetric::NotConverged)
            && !self.has_compared_final_reads
        {
            self.report.undecided.push(UndecidedReason::MissingInformation(CheckMetric::NotConverged));
        }
        if settings.requests(CheckMetric::TVisibility) && !self.history.has_probes {
            self.report.undecided.push(UndecidedReason::NoProbes);
        }
        self.report.conclude(settings, has_observations);
        if settings.missing.invocations {
            // A key that fits some order may still not be linearizable.
            self.report.registers.linearizable = None;
        }
        self.report
    }
}

/// Returns true if a read is stale under the baseline rule: it returned neither the last write completed
/// before the read began, nor a write that had not ended when that write began.
fn is_stale_by_baseline(key: &KeyCheck<'_>, index: usize) -> bool {
    let order = key.order;
    let read = order.operations()[index];
    let before = key.checker.acknowledged.partition_point(|&(end, _)| end < read.sent);
    let Some(&(_, last)) = before.checked_sub(1).and_then(|last| key.checker.acknowledged.get(last)) else {
        return false;
    };
    let began = order.write(last).sent;
    let is_acceptable = |write_index: WriteIndex| {
        let write = order.write(write_index);
        write_index == last || !write.is_answered() || write.done.is_none_or(|done| done >= began)
    };
    let has_value = read.returned.iter().any(|version| version.value.is_some());
    if has_value {
        return !read
            .returned
            .iter()
            .flat_map(|version| order.possible_writers_of(read, version))
            .any(is_acceptable);
    }
    let mut deletes = order.writes().filter(|(_, write)| write.kind == OperationKind::Delete);
    !deletes.any(|(write_index, _)| is_acceptable(write_index))
}
