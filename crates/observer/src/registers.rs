//! The linearizability verdict for a run whose keys are registers, with the number of operations that support
//! it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use chinwag_history::check::{CheckMetric, CheckSettings, check};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, Operation, OperationOutcome};
use chinwag_history::invariants::{Invariant, InvariantViolation};
use serde::{Deserialize, Serialize};

/// The linearizability checker's result for one run, or the sum over several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinearizabilityResult {
    /// The number of registers that were accessed.
    pub keys: u64,
    /// The number of registers whose history is not linearizable.
    pub failures: u64,
    /// The number of registers for which the search exhausted its step limit.
    pub undecided: u64,
    /// The number of successful reads, including failed compare-and-sets, which return the current value.
    pub reads: u64,
    /// The number of acknowledged unconditional writes and deletes.
    pub writes: u64,
    /// The number of acknowledged conditional writes and deletes.
    pub compare_and_sets: u64,
    /// The number of writes with an unknown outcome. The checker allows each to take effect at any later
    /// time, or never.
    pub unknown: u64,
}

impl LinearizabilityResult {
    /// Checks a run for linearizability, and appends any violations to `violations`.
    pub fn evaluate(compact_history: &CompactHistory, violations: &mut Vec<InvariantViolation>) -> Self {
        let only = Some([CheckMetric::Linearizability].into());
        let report = check(
            compact_history,
            &CheckSettings { only, listed_max: usize::MAX, ..CheckSettings::new(DataModel::Register) },
        );
        let mut broken: BTreeMap<_, _> = report
            .anomalies
            .listed
            .into_iter()
            .map(|anomaly| (anomaly.key, (anomaly.operations, anomaly.description)))
            .collect();
        let undecided = report.registers.linearizable.map_or(report.keys, |it| it.unknown);
        let mut result = Self { keys: report.keys, reads: report.reads, undecided, ..Self::default() };
        for (key, operations) in compact_history.by_key() {
            for write in operations.iter().filter(|it| it.is_write()) {
                match write.outcome {
                    OperationOutcome::Ok if write.basis.is_some() => result.compare_and_sets += 1,
                    OperationOutcome::Ok => result.writes += 1,
                    OperationOutcome::Unknown { .. } => result.unknown += 1,
                    OperationOutcome::Rejected { .. } | OperationOutcome::NotFound => {}
                }
            }
            if let Some(ids @ [one, other]) = versions_out_of_order(&operations) {
                let description =
                    format!("the versions of writes {one} and {other} do not increase in real-time order");
                broken.entry(key.to_owned()).or_insert_with(|| (ids.into(), description));
            }
        }
        result.failures = broken.len() as u64;
        violations.extend(broken.into_iter().map(|(key, (operations, description))| InvariantViolation {
            invariant: Invariant::Linearizable,
            key,
            operations,
            description,
        }));
        result
    }

    /// Returns true if the search finished for every register, and the run had at least one read and one
    /// write.
    pub const fn is_decided(&self) -> bool {
        self.undecided == 0 && self.reads > 0 && self.writes + self.compare_and_sets > 0
    }
}

/// Returns the ids of two acknowledged writes whose versions could not serve as fencing tokens: equal, or
/// against real-time order.
fn versions_out_of_order(operations: &[Operation]) -> Option<[u64; 2]> {
    let mut writes: Vec<_> = operations.iter().filter(|it| it.is_acknowledged_write()).collect();
    writes.sort_unstable_by_key(|it| it.dot);
    let mut sent_last = *writes.first()?;
    writes.array_windows().find_map(|&[lower, write]| {
        sent_last = if lower.sent > sent_last.sent { lower } else { sent_last };
        let same = (lower.dot == write.dot).then_some(lower);
        same.or_else(|| (write.done < Some(sent_last.sent)).then_some(sent_last))
            .map(|other| [other.id, write.id])
    })
}

impl fmt::Display for LinearizabilityResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, failures, undecided, reads, writes, compare_and_sets, unknown } = *self;
        match (failures, undecided) {
            (1.., _) => write!(f, "NOT LINEARIZABLE: {failures} of {keys} registers"),
            (0, 1..) => write!(
                f,
                "undecided: the search reached its step limit on {undecided} of {keys} registers (use \
                 more --records or a lower --rate)"
            ),
            (0, 0) if self.is_decided() => write!(f, "linearizable: all {keys} registers"),
            (0, 0) => {
                write!(f, "undecided: the check needs at least one successful read and one successful write")
            }
        }?;
        let all = reads + writes + compare_and_sets;
        write!(
            f,
            "; checked {all} completed operations ({reads} reads or failed comparisons, {writes} writes, \
             {compare_and_sets} compare-and-sets) and {unknown} with an unknown outcome"
        )
    }
}

impl AddAssign for LinearizabilityResult {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.failures += other.failures;
        self.undecided += other.undecided;
        self.reads += other.reads;
        self.writes += other.writes;
        self.compare_and_sets += other.compare_and_sets;
        self.unknown += other.unknown;
    }
}

#[cfg(test)]
mod tests {
    use chinwag_history::history::{ConsistencyLevel, History, HistoryHeader, OperationKind};

    use super::*;

    /// Returns the verdict for a read of an absent key followed by sequential writes with these bases and
    /// versions.
    fn verdict(writes: &[(Option<u64>, u64)]) -> String {
        let operation = |id, kind, outcome| Operation {
            sent: 10 * id,
            done: Some(10 * id + 5),
            outcome,
            ..Operation::new(id, 0, "a", kind, ConsistencyLevel::Quorum, "key")
        };
        let write = |(id, &(basis, version)): (u64, &(_, u64))| Operation {
            basis,
            value: Some(id.to_string()),
            dot: Some((0, version).into()),
            ..operation(id, OperationKind::Put, OperationOutcome::Ok)
        };
        let operations = [operation(0, OperationKind::Get, OperationOutcome::NotFound)]
            .into_iter()
            .chain((1..).zip(writes).map(write))
            .collect();
        let header =
            HistoryHeader { model: DataModel::Register, compare_and_set: true, ..HistoryHeader::default() };
        let history = History { header, operations, ..History::default() };
        LinearizabilityResult::evaluate(&CompactHistory::from_history(&history), &mut Vec::new()).to_string()
    }

    #[test]
    fn double_cas_success_and_non_increasing_versions_are_detected() {
        assert!(
            verdict(&[(Some(0), 1), (Some(1), 2), (None, 7)])
                .starts_with("linearizable: all 1 registers; checked 4 ")
        );
        for wrong in [[(Some(0), 1), (Some(0), 2)], [(None, 1), (None, 1)], [(None, 2), (None, 1)]] {
            assert!(verdict(&wrong).starts_with("NOT LINEARIZABLE"), "{wrong:?}");
        }
        assert!(verdict(&[]).starts_with("undecided"));
    }
}
