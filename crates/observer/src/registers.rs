//! The verdict on a run whose keys are registers: whether each was linearizable, and on how much that rests.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::check::{CheckMetric, CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{DataModel, Operation, OperationOutcome};
use crate::invariants::{Invariant, InvariantViolation};

/// What the linearizability checker made of one run, or of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinearizabilityResult {
    /// Registers that were asked.
    pub keys: u64,
    /// Those of them whose answers no order explains.
    pub broken: u64,
    /// Those for which the search ran out of steps.
    pub undecided: u64,
    /// Answered reads, and mismatches: they tell what they found.
    pub reads: u64,
    /// Acknowledged writes and deletes without a condition.
    pub writes: u64,
    /// Those with one.
    pub compare_and_sets: u64,
    /// Changes of unknown outcome. The checker lets each happen at any later time, or never.
    pub unknown: u64,
}

impl LinearizabilityResult {
    /// Judges a run; what it finds wrong is added to `violations`.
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
            .map(|anomaly| (anomaly.key, (anomaly.operations, anomaly.what)))
            .collect();
        let undecided = report.registers.linearizable.map_or(report.keys, |it| it.unknown);
        let mut result = Self { keys: report.keys, reads: report.reads, undecided, ..Self::default() };
        for (key, operations) in compact_history.by_key() {
            for write in operations.iter().filter(|it| it.is_write()) {
                match write.outcome {
                    OperationOutcome::Ok if write.basis.is_some() => result.compare_and_sets += 1,
                    OperationOutcome::Ok => result.writes += 1,
                    OperationOutcome::Unknown { .. } => result.unknown += 1,
                    OperationOutcome::Refused { .. } | OperationOutcome::NotFound => {}
                }
            }
            if let Some(ids @ [one, other]) = versions_out_of_order(&operations) {
                let what =
                    format!("writes {one} and {other} have the same version, or the later has the lower");
                broken.entry(key.to_owned()).or_insert_with(|| (ids.into(), what));
            }
        }
        result.broken = broken.len() as u64;
        violations.extend(broken.into_iter().map(|(key, (operations, what))| InvariantViolation {
            invariant: Invariant::Linearizable,
            key,
            operations,
            what,
        }));
        result
    }

    /// Whether every register was decided, and anything was written and read.
    pub const fn is_decided(&self) -> bool {
        self.undecided == 0 && self.reads > 0 && self.writes + self.compare_and_sets > 0
    }
}

/// Two acknowledged writes whose versions could not serve as fencing tokens.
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
        let Self { keys, broken, undecided, reads, writes, compare_and_sets, unknown } = *self;
        match (broken, undecided) {
            (1.., _) => write!(f, "NOT LINEARIZABLE: {broken} of {keys} registers"),
            (0, 1..) => write!(
                f,
                "undecided: too much at once on {undecided} of {keys} registers (use fewer --sessions)"
            ),
            (0, 0) if self.is_decided() => write!(f, "linearizable: all {keys} registers"),
            (0, 0) => write!(f, "undecided: nothing was written and read"),
        }?;
        let all = reads + writes + compare_and_sets;
        write!(
            f,
            ", by {all} answered operations ({reads} reads and mismatches, {writes} writes, {compare_and_sets} cas; {unknown} more of unknown outcome)"
        )
    }
}

impl AddAssign for LinearizabilityResult {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.broken += other.broken;
        self.undecided += other.undecided;
        self.reads += other.reads;
        self.writes += other.writes;
        self.compare_and_sets += other.compare_and_sets;
        self.unknown += other.unknown;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ConsistencyLevel, History, HistoryHeader, OperationKind};

    /// Of a read of nothing and then, one after the other, writes with these bases and versions.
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
                .starts_with("linearizable: all 1 registers, by 4 ")
        );
        for wrong in [[(Some(0), 1), (Some(0), 2)], [(None, 1), (None, 1)], [(None, 2), (None, 1)]] {
            assert!(verdict(&wrong).starts_with("NOT LINEARIZABLE"), "{wrong:?}");
        }
        assert!(verdict(&[]).starts_with("undecided"));
    }
}
