//! Compares the verdicts and the ranges for a register with a search over all orders of its writes.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::definitions::{OracleEvidence, ReferenceChecker};
use super::ground_truth::violates;
use crate::check::CheckMetric::{
    Causal, MonotonicReads, MonotonicWrites, ReadYourWrites, Stale, WritesFollowReads,
};
use crate::check::{CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome, RecordedDot,
    RecordedVersion,
};

/// Generates four slow puts by three sessions, and gets that return one of the last three puts.
fn generate(rng: &mut StdRng) -> Vec<Operation> {
    let mut free_at = [0, 1, 2];
    let mut values = Vec::new();
    let operation = |id| {
        let (session, sent) = (0..).zip(free_at).min_by_key(|&(_, time)| time).unwrap();
        let mut operation = Operation::new(id, session, "", OperationKind::Get, ConsistencyLevel::One, "k");
        if values.len() < 2 || (values.len() < 4 && rng.random_bool(0.4)) {
            operation.kind = OperationKind::Put;
            operation.value = Some(values.push_mut(id.to_string()).clone());
        } else {
            let value = values[values.len().saturating_sub(3)..].choose(rng).cloned();
            operation.returned = vec![RecordedVersion { value, dot: RecordedDot::NONE }];
        }
        let done = sent + rng.random_range(1..100);
        free_at[session as usize] = done + 1;
        Operation { sent, done: Some(done), outcome: OperationOutcome::Ok, ..operation }
    };
    (0..10).map(operation).collect()
}

/// Returns the ids of `writes` in every order that agrees with real time.
fn orders<'a>(real_time: &ReferenceChecker<'a>, writes: &[&'a Operation]) -> Vec<Vec<u64>> {
    if writes.is_empty() {
        return vec![Vec::new()];
    }
    let firsts = writes
        .iter()
        .filter(|first| writes.iter().all(|other| first.sent <= real_time.completed_by_ns(other)));
    firsts
        .flat_map(|first| {
            let others = Vec::from_iter(writes.iter().copied().filter(|other| other.id != first.id));
            orders(real_time, &others).into_iter().map(|rest| [vec![first.id], rest].concat())
        })
        .collect()
}

#[test]
fn guarantee_holds_exactly_if_one_order_of_the_writes_satisfies_it() {
    let mut found_only_by_order = 0;
    let mut linearizable = 0;
    for seed in 0..150 {
        let history =
            History { operations: generate(&mut StdRng::seed_from_u64(seed)), ..History::default() };
        let operations = &history.operations;
        let writes = Vec::from_iter(operations.iter().filter(|it| it.is_write()));
        let orders = orders(&ReferenceChecker::new(operations, OracleEvidence::RealTime), &writes);
        // With one order of the writes, a history is linearizable if no read is behind an operation that precedes it.
        let is_linearizable = orders.iter().any(|order| {
            let truth = ReferenceChecker::new(operations, OracleEvidence::TotalOrder(order));
            truth.reads().all(|read| {
                writes
                    .iter()
                    .all(|write| truth.completed_by_ns(write) >= read.sent || truth.sees(read, write))
            })
        });
        linearizable += u32::from(is_linearizable);
        for metric in [Stale, ReadYourWrites, MonotonicReads, MonotonicWrites, WritesFollowReads, Causal] {
            let counts = Vec::from_iter(orders.iter().map(|order| {
                let truth = ReferenceChecker::new(operations, OracleEvidence::TotalOrder(order));
                truth.reads().filter(|read| violates(&truth, metric, read)).count() as u64
            }));
            let settings =
                CheckSettings { only: Some([metric].into()), ..CheckSettings::new(DataModel::Register) };
            let report = check(&CompactHistory::from_history(&history), &settings);
            assert_eq!(report.anomalies.is_empty(), counts.contains(&0), "{metric}, seed {seed}");
            let level = &report.levels[0];
            let Some(rate) = level.guarantees.get(&metric).copied().or(level.stale) else { continue };
            let range = rate.count..=rate.count + rate.uncertain;
            if is_linearizable {
                assert_eq!(range, 0..=0, "{metric}, seed {seed}");
            } else {
                assert!(counts.iter().all(|count| range.contains(count)), "{metric}, seed {seed}");
            }
            found_only_by_order += u32::from(rate.count == 0 && !report.anomalies.is_empty());
        }
    }
    assert!(linearizable > 0);
    assert!(found_only_by_order > 50, "{found_only_by_order}");
}
