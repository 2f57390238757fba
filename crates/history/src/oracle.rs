//! Test oracles for the checker: slow reference implementations that compute every metric directly from its
//! definition on small histories, and simulated stores with a known ground truth. The oracles are implemented
//! independently of the code that they test.

use crate::check::CheckMetric;
use crate::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome, RecordedDot,
    RecordedVersion,
};
use crate::text::percent;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write as _;

pub(crate) mod atomicity;
mod compare;
pub(crate) mod definitions;
mod ground_truth;
pub(crate) mod store;

pub use ground_truth::AccuracyCounts;

/// The number of simulation steps per generated history.
const STEPS: usize = 100;

/// The result of the checker's self-test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SelfTestReport {
    /// One row per metric.
    pub metrics: Vec<SelfTestRow>,
    /// The number of operations simulated for the ground truth: for stores with causal contexts, for stores
    /// without, and for registers.
    pub operations: [u64; 3],
}

/// The self-test result of one metric.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SelfTestRow {
    /// The metric.
    pub metric: CheckMetric,
    /// The number of random histories compared with the reference implementation.
    pub histories: u64,
    /// The number of histories on which the checker and the reference implementation disagree.
    pub disagreements: u64,
    /// The accuracy against the ground truth of simulated stores that return causal contexts or, for register
    /// metrics, of simulated registers.
    pub truth: Option<AccuracyCounts>,
    /// The accuracy against the ground truth of simulated stores that return no causal contexts.
    pub truth_without_contexts: Option<AccuracyCounts>,
}

impl SelfTestReport {
    /// Returns true if the checker always agreed with the reference implementations. False positives and
    /// false negatives against the ground truth do not count, because client-side evidence can be incomplete.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.metrics.iter().all(|row| row.disagreements == 0)
    }

    /// Formats the result as a table.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = format!(
            "{:<22} {:>9} {:>13}   {:<28}   {}\n",
            "metric", "histories", "disagreements", "false alarms / missed", "without contexts"
        );
        for row in &self.metrics {
            let rates = |counts: &Option<AccuracyCounts>| {
                counts.map_or_else(
                    || "-".to_owned(),
                    |counts| {
                        let alarms = counts.false_positives();
                        let missed = counts.false_negatives();
                        format!("{} / {} of {}", percent(alarms.rate), percent(missed.rate), counts.broken)
                    },
                )
            };
            let SelfTestRow { metric, histories, disagreements, truth, truth_without_contexts } = row;
            let [truth, without] = [truth, truth_without_contexts].map(rates);
            // Writing to a string cannot fail.
            writeln!(out, "{metric:<22} {histories:>9} {disagreements:>13}   {truth:<28}   {without}").ok();
        }
        let [with, without, registers] = self.operations;
        writeln!(
            out,
            "\nFalse alarms are a share of the correct cases. Misses are a share of the true anomalies.\n\
             Simulated operations: {with} with causal contexts, {without} without, {registers} on registers."
        )
        .ok();
        out
    }
}

/// The size of a self-test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelfTestSize {
    /// The number of store histories, and of register histories, to compare with the reference
    /// implementation. Three times as many call sets test the atomicity checks.
    pub histories: u64,
    /// The minimum number of operations with a known ground truth, per metric.
    pub operations: usize,
}

impl SelfTestSize {
    /// The full self-test, which takes about a minute.
    pub const FULL: Self = Self { histories: 1000, operations: 10_000 };
}

/// Tests every metric against its reference implementation and against the ground truth.
#[must_use]
pub fn self_test(size: SelfTestSize) -> SelfTestReport {
    let mut rows: BTreeMap<CheckMetric, SelfTestRow> = BTreeMap::new();
    let mut record = |metric, agrees: bool| {
        let row = rows.entry(metric).or_insert(SelfTestRow {
            metric,
            histories: 0,
            disagreements: 0,
            truth: None,
            truth_without_contexts: None,
        });
        row.histories += 1;
        row.disagreements += u64::from(!agrees);
    };
    for seed in 0..size.histories {
        let config = store::SimulatedRunConfig {
            seed,
            steps: STEPS,
            with_contexts: seed % 3 != 0,
            // False dominance is not injected here, because wrong contexts would invalidate the other
            // metrics. It is tested separately.
            inject: INJECTED_ANOMALIES[rotation_index(seed, INJECTED_ANOMALIES.len())],
            converge: seed % 5 < 2,
        };
        for (metric, agrees) in compare::compare(&store::run(config).history, DataModel::Siblings) {
            record(metric, agrees);
        }
        for (metric, agrees) in compare::compare(&register_history(seed), DataModel::Register) {
            record(metric, agrees);
        }
    }
    for seed in 0..3 * size.histories {
        for (metric, agrees) in atomicity::compare(seed) {
            record(metric, agrees);
        }
    }
    let (with, truth) = ground_truth::measure_on_stores(true, size.operations);
    let (without, truth_without) = ground_truth::measure_on_stores(false, size.operations);
    let (registers, of_registers) = ground_truth::measure_on_registers(size.operations);
    for row in rows.values_mut() {
        row.truth = truth.get(&row.metric).or_else(|| of_registers.get(&row.metric)).copied();
        row.truth_without_contexts = truth_without.get(&row.metric).copied();
    }
    SelfTestReport { metrics: rows.into_values().collect(), operations: [with, without, registers] }
}

/// The anomalies injected into the generated histories, in rotation.
const INJECTED_ANOMALIES: [Option<CheckMetric>; 4] = [
    None,
    Some(CheckMetric::LostUpdate),
    Some(CheckMetric::UnwrittenValue),
    Some(CheckMetric::FalseConcurrency),
];

fn rotation_index(seed: u64, len: usize) -> usize {
    usize::try_from(seed).unwrap_or(0) % len
}

/// Generates a register history with random read results. Only its times and sessions are well-formed.
fn register_history(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut operations: Vec<Operation> = Vec::new();
    let mut free_at = [0u64; 4];
    for id in 0..rng.random_range(8..40) {
        let session = rng.random_range(0..free_at.len());
        let kind = [
            OperationKind::Get,
            OperationKind::Get,
            OperationKind::Put,
            OperationKind::Put,
            OperationKind::Delete,
        ][rng.random_range(0..5)];
        let key = ["a", "b"][rng.random_range(0..2)];
        let number = u32::try_from(session).unwrap_or(0);
        let mut operation = Operation::new(id, number, "", kind, ConsistencyLevel::One, key);
        operation.sent = free_at[session] + rng.random_range(0..6);
        operation.intended = operation.sent;
        // End times are distinct, so that the last write is unambiguous.
        let done = operation.sent + rng.random_range(0..12);
        operation.done = (done..).find(|done| operations.iter().all(|other| other.done != Some(*done)));
        free_at[session] = operation.done.unwrap_or(done);
        operation.value = (kind == OperationKind::Put).then(|| format!("v{id}"));
        if !(kind != OperationKind::Get && rng.random_bool(0.15)) {
            operation.outcome = OperationOutcome::Ok;
        }
        operations.push(operation);
    }
    let writes: Vec<(String, String, u64)> =
        operations.iter().filter_map(|op| Some((op.key.clone(), op.value.clone()?, op.id))).collect();
    let sent: BTreeMap<u64, u64> = operations.iter().map(|op| (op.id, op.sent)).collect();
    for read in operations.iter_mut().filter(|op| op.kind == OperationKind::Get) {
        let of_key: Vec<&(String, String, u64)> =
            writes.iter().filter(|(key, ..)| *key == read.key).collect();
        if !of_key.is_empty() && rng.random_bool(0.9) {
            // Usually return a write that was sent before the read ended, and occasionally any write.
            let by_then: Vec<_> =
                of_key.iter().copied().filter(|(.., id)| sent[id] <= read.done.unwrap_or(0)).collect();
            let from = if by_then.is_empty() || rng.random_bool(0.02) { &of_key } else { &by_then };
            let (_, value, id) = from[rng.random_range(0..from.len())];
            read.returned =
                vec![RecordedVersion { value: Some(value.clone()), dot: RecordedDot { actor: 1, seq: *id } }];
        }
    }
    History { operations, ..History::default() }
}

#[cfg(test)]
mod tests {
    use super::{CheckMetric, SelfTestSize, self_test};

    #[test]
    fn every_metric_matches_definition_and_finds_injected_anomalies() {
        let found = self_test(SelfTestSize { histories: 150, operations: 1000 });
        let table = found.render();
        assert!(found.is_clean(), "{table}");
        assert_eq!(found.metrics.len(), CheckMetric::ALL.len(), "{table}");
        for row in &found.metrics {
            assert!(row.histories >= 150, "{table}");
            let Some(truth) = row.truth else { continue };
            assert!(truth.broken >= 5, "too few to miss: {table}");
            assert_eq!(truth.false_alarms, 0, "{}: {table}", row.metric);
            // A tombstone cannot be matched to a delete whose client never learned its dot.
            let by_tombstones = [
                CheckMetric::MonotonicReads,
                CheckMetric::MonotonicWrites,
                CheckMetric::WritesFollowReads,
                CheckMetric::Causal,
            ];
            let most = if by_tombstones.contains(&row.metric) { truth.broken / 5 } else { 0 };
            assert!(truth.missed <= most, "{}: {table}", row.metric);
        }
    }
}
