//! Measures the checker's false positives and false negatives against the ground truth of simulated stores.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::compare::offending_operations;
use super::definitions::{OracleEvidence, ReferenceChecker};
use super::store::{SimulatedRun, SimulatedRunConfig, run};
use crate::atomicity::{KeyClusters, RegisterAction, RegisterCall, TimeNs};
use crate::check::{CheckMetric, CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{DataModel, Operation, OperationKind};

/// The metrics that are tested against the simulated store's ground truth.
const METRICS: [CheckMetric; 10] = [
    CheckMetric::Stale,
    CheckMetric::ReadYourWrites,
    CheckMetric::MonotonicReads,
    CheckMetric::MonotonicWrites,
    CheckMetric::WritesFollowReads,
    CheckMetric::Causal,
    CheckMetric::LostUpdate,
    CheckMetric::UnwrittenValue,
    CheckMetric::FalseConcurrency,
    CheckMetric::FalseDominance,
];

/// The checker's accuracy for one metric against the ground truth.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AccuracyCounts {
    /// The number of correct operations.
    pub(super) fine: u64,
    /// The number of correct operations that the checker reported as violations.
    pub(super) false_alarms: u64,
    /// The number of actual violations.
    pub(super) broken: u64,
    /// The number of actual violations that the checker did not report.
    pub(super) missed: u64,
}

impl AccuracyCounts {
    fn add(&mut self, truth: bool, found: bool) {
        let (n, wrong) = if truth {
            (&mut self.broken, &mut self.missed)
        } else {
            (&mut self.fine, &mut self.false_alarms)
        };
        *n += 1;
        *wrong += u64::from(truth != found);
    }
}

/// Simulates at least `operations` operations per metric, with or without causal contexts, and counts the
/// checker's errors. Anomalies that the store does not produce by itself are injected.
pub(super) fn measure_on_stores(
    with_contexts: bool,
    operations: usize,
) -> BTreeMap<CheckMetric, AccuracyCounts> {
    let mut counts = BTreeMap::new();
    // False dominance cannot occur without contexts.
    for metric in METRICS.into_iter().filter(|metric| with_contexts || *metric != CheckMetric::FalseDominance)
    {
        let mut of_metric = 0;
        for seed in 0.. {
            let config =
                SimulatedRunConfig { seed, steps: 400, with_contexts, inject: Some(metric), converge: true };
            let run = run(config);
            of_metric += run.history.operations.len();
            count_errors(&run, metric, counts.entry(metric).or_default());
            if of_metric >= operations {
                break;
            }
        }
    }
    counts
}

fn count_errors(run: &SimulatedRun, metric: CheckMetric, counts: &mut AccuracyCounts) {
    let settings = CheckSettings { only: Some([metric].into()), ..CheckSettings::new(DataModel::Siblings) };
    let found = offending_operations(&check(&CompactHistory::from_history(&run.history), &settings), metric);
    let violations = actual_violations(run, metric);
    let is_checked: fn(&Operation) -> bool = match metric {
        CheckMetric::LostUpdate => Operation::is_acknowledged_write,
        _ => Operation::is_answered_read,
    };
    for operation in run.history.operations.iter().filter(|op| is_checked(op)) {
        counts.add(violations.contains(&operation.id), found.contains(&operation.id));
    }
}

/// Returns true if `read` is stale, or violates a session guarantee.
pub(super) fn violates<'a>(truth: &ReferenceChecker<'a>, metric: CheckMetric, read: &'a Operation) -> bool {
    match metric {
        CheckMetric::Stale => truth.verdict(read).missing > 0,
        CheckMetric::ReadYourWrites => truth.violates_read_your_writes(read) == Some(true),
        CheckMetric::MonotonicReads => truth.violates_monotonic_reads(read) == Some(true),
        CheckMetric::MonotonicWrites => truth.violates_monotonic_writes(read),
        CheckMetric::WritesFollowReads => truth.violates_writes_follow_reads(read),
        CheckMetric::Causal => truth.violates_causality(read),
        _ => false,
    }
}

/// Returns the ids of the operations that violate a guarantee according to the ground truth.
fn actual_violations(run: &SimulatedRun, metric: CheckMetric) -> BTreeSet<u64> {
    let operations = &run.history.operations;
    let truth = ReferenceChecker::new(operations, OracleEvidence::GroundTruth(run));
    let is_violation = |read| violates(&truth, metric, read);
    let was_superseded = |writers: &[OperationKind], write: u64| {
        let others = operations.iter().filter(|op| writers.contains(&op.kind) && op.id != write);
        let mut contexts = others.filter_map(|op| run.writers.get(&op.id));
        contexts.any(|context| run.dots.get(&write).is_some_and(|dot| context.contains(dot)))
    };
    let injected = |explains: &dyn Fn(u64) -> bool| -> BTreeSet<u64> {
        run.injected.iter().filter(|(_, write)| !explains(**write)).map(|(&broken, _)| broken).collect()
    };
    match metric {
        // A write that a later write had in its context was superseded, not lost.
        CheckMetric::LostUpdate => {
            injected(&|write| was_superseded(&[OperationKind::Put, OperationKind::Delete], write))
        }
        // A write that a delete superseded may be covered without being returned.
        CheckMetric::FalseDominance => injected(&|write| was_superseded(&[OperationKind::Delete], write)),
        CheckMetric::UnwrittenValue | CheckMetric::FalseConcurrency => injected(&|_| false),
        _ => {
            operations.iter().filter(|op| op.is_answered_read() && is_violation(op)).map(|op| op.id).collect()
        }
    }
}

/// Simulates atomic registers with known linearization points, and corrupts one read in every second history.
/// Counts the errors of the zone-based checks: linearizability, Γ, Δ and 2-atomicity.
pub(super) fn measure_on_registers(at_least: usize) -> BTreeMap<CheckMetric, AccuracyCounts> {
    let mut counts: BTreeMap<CheckMetric, AccuracyCounts> = BTreeMap::new();
    let mut operations = 0;
    for seed in 0.. {
        if operations >= at_least {
            break;
        }
        let mut rng = StdRng::seed_from_u64(seed);
        let mut calls = atomic_calls(&mut rng, 20);
        operations += calls.len();
        let behind = if seed % 2 == 1 { corrupt_read(&mut rng, &mut calls) } else { 0 };
        let Ok(clusters) = KeyClusters::from_calls(&calls) else { continue };
        let mut add = |metric, truth, found| counts.entry(metric).or_default().add(truth, found);
        add(CheckMetric::Linearizability, behind > 0, clusters.gamma().is_some());
        add(CheckMetric::Gamma, behind > 0, clusters.gamma().is_some());
        add(CheckMetric::Delta, behind > 0, clusters.delta().is_some());
        // With exactly one certain intervening write, concurrent writes may or may not add a second, so the
        // truth is unknown.
        if behind != 1 {
            add(CheckMetric::TwoAtomicity, behind > 1, !clusters.is_two_atomic());
        }
    }
    counts
}

/// Generates calls whose linearization points are ten nanoseconds apart, each within its call's interval.
fn atomic_calls(rng: &mut StdRng, count: u64) -> Vec<RegisterCall> {
    let mut value = 0;
    let mut calls = Vec::new();
    for id in 1..=count {
        let at = TimeNs::try_from(id * 10).unwrap_or(0);
        let start = at - rng.random_range(0..25);
        let end = at + rng.random_range(0..25);
        let action = if rng.random_bool(0.4) {
            value += 1;
            RegisterAction::Write(value)
        } else {
            RegisterAction::Read(value)
        };
        calls.push(RegisterCall { id, start, end, action });
    }
    calls
}

/// Makes one read return the initial value, if a write certainly preceded the read. Returns the length of a
/// chain of sequential writes that completed before the read.
fn corrupt_read(rng: &mut StdRng, calls: &mut [RegisterCall]) -> u64 {
    let reads: Vec<usize> =
        (0..calls.len()).filter(|&at| matches!(calls[at].action, RegisterAction::Read(_))).collect();
    if reads.is_empty() {
        return 0;
    }
    let read = reads[rng.random_range(0..reads.len())];
    let writes: Vec<(u32, RegisterCall)> = calls
        .iter()
        .filter_map(
            |call| if let RegisterAction::Write(value) = call.action { Some((value, *call)) } else { None },
        )
        .collect();
    // Count writes that certainly followed each other and preceded the read.
    let mut last_end = TimeNs::MIN;
    let mut chain = 0;
    for (_, write) in &writes {
        if write.start > last_end && write.end < calls[read].start {
            (last_end, chain) = (write.end, chain + 1);
        }
    }
    if chain > 0 {
        calls[read].action = RegisterAction::Read(0);
    }
    chain
}
