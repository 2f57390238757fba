//! Test oracles for the checker: slow reference implementations that compute every metric directly from its
//! definition on small histories, and simulated stores with a known ground truth. The oracles are implemented
//! independently of the code that they test.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::check::{CheckMetric, CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome, RecordedDot,
    RecordedVersion,
};
use crate::metrics::{MetricsSettings, measure};

pub(crate) mod atomicity;
mod compare;
mod definitions;
mod ground_truth;
mod store;
mod write_orders;

/// The number of simulation steps per generated history.
const STEPS: usize = 100;

/// The number of store histories, and of register histories, to compare with the reference implementation.
/// Three times as many call sets test the atomicity checks.
const HISTORIES: u64 = 150;

/// The minimum number of operations with a known ground truth, per metric.
const OPERATIONS: usize = 1000;

#[test]
fn every_metric_matches_its_definition() {
    let mut compared: BTreeMap<CheckMetric, u64> = BTreeMap::new();
    let mut record = |metric, seed, agrees: bool| {
        assert!(agrees, "{metric} differs from its definition with seed {seed}");
        *compared.entry(metric).or_default() += 1;
    };
    for seed in 0..HISTORIES {
        let config = store::SimulatedRunConfig {
            seed,
            steps: STEPS,
            with_contexts: seed % 3 != 0,
            // False dominance is not injected here, because wrong contexts would invalidate the other
            // metrics. It is tested separately.
            inject: INJECTED_ANOMALIES[rotation_index(seed, INJECTED_ANOMALIES.len())],
            converge: seed % 5 < 2,
        };
        let history = store::run(config).history;
        for history in [&history, &slowed_down(&history)] {
            for (metric, agrees) in compare::compare(history, DataModel::Siblings) {
                record(metric, seed, agrees);
            }
        }
        for (metric, agrees) in compare::compare(&register_history(seed), DataModel::Register) {
            record(metric, seed, agrees);
        }
    }
    for seed in 0..3 * HISTORIES {
        for (metric, agrees) in atomicity::compare(seed) {
            record(metric, seed, agrees);
        }
    }
    // Only imported histories mark final reads, so the calibration suite tests their convergence.
    for metric in CheckMetric::ALL.into_iter().filter(|&metric| metric != CheckMetric::NotConverged) {
        assert!(compared.get(&metric) >= Some(&HISTORIES), "{metric} was compared too rarely: {compared:?}");
    }
}

#[test]
fn checker_finds_actual_violations_and_no_others() {
    // A tombstone cannot be matched to a delete whose client never learned its dot.
    let by_tombstones = [
        CheckMetric::MonotonicReads,
        CheckMetric::MonotonicWrites,
        CheckMetric::WritesFollowReads,
        CheckMetric::Causal,
    ];
    let on_stores = ground_truth::measure_on_stores(true, OPERATIONS);
    for (metric, truth) in on_stores.into_iter().chain(ground_truth::measure_on_registers(OPERATIONS)) {
        assert!(truth.broken >= 5, "{metric} has too few violations to miss: {truth:?}");
        assert_eq!(truth.false_alarms, 0, "{metric}: {truth:?}");
        let most = if by_tombstones.contains(&metric) { truth.broken / 5 } else { 0 };
        assert!(truth.missed <= most, "{metric}: {truth:?}");
    }
}

/// Without causal contexts, a history does not show all superseded writes, so false positives are expected.
#[test]
fn checker_finds_most_violations_without_causal_contexts() {
    for (metric, truth) in ground_truth::measure_on_stores(false, OPERATIONS) {
        assert!(truth.missed * 2 < truth.broken, "{metric}: {truth:?}");
    }
}

#[test]
fn summaries_and_checks_have_the_same_json_for_their_shared_metrics() {
    let config =
        store::SimulatedRunConfig { seed: 1, steps: 400, with_contexts: true, inject: None, converge: false };
    let history = CompactHistory::from_history(&store::run(config).history);
    let measured = json!(measure(&history, &MetricsSettings::default()).levels[0]);
    let checked = json!(check(&history, &CheckSettings::new(DataModel::Siblings)).levels[0]);
    assert!(measured["stale"]["count"].as_u64() > Some(0));
    for key in ["level", "reads", "stale", "age", "k_staleness", "siblings"] {
        assert_eq!(checked.get(key), Some(&measured[key]), "{key}");
    }
}

/// The anomalies injected into the generated histories, in rotation.
const INJECTED_ANOMALIES: [Option<CheckMetric>; 4] = [
    None,
    Some(CheckMetric::LostUpdate),
    Some(CheckMetric::UnwrittenValue),
    Some(CheckMetric::FalseConcurrency),
];

/// Stretches a generated history to several seconds, so that its early deletes are old enough to be purged.
fn slowed_down(history: &History) -> History {
    const FACTOR: u64 = 50_000_000;
    let operations = history.operations.iter().map(|operation| Operation {
        intended: operation.intended * FACTOR,
        sent: operation.sent * FACTOR,
        done: operation.done.map(|done| done * FACTOR),
        ..operation.clone()
    });
    History { operations: operations.collect(), ..History::default() }
}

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
