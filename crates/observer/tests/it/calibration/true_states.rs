//! Compares stale reads and session verdicts with the states that the replicas really had. The test logs every
//! record that a node commits to its storage engine, and uses none of the metadata in the responses to reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_history::history::{DataModel, History, Operation, OperationKind, OperationOutcome};
use chinwag_node::Environment;
use chinwag_node::storage::{Actor, ColumnFamily, Commit, Dot, Engine, KeyState, WriteBatch};
use chinwag_observer::experiment::{ExperimentProgress, RunOptions};
use chinwag_sim::{EngineInterceptor, InterceptedEngine, Testbed, virtual_time_runtime};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::checker::check_history;
use super::recount::proportion;
use super::table::Known::Between;
use super::table::Table;
use crate::doubles::engine::decode_record;

/// Two busy keys on three nodes, one of which is slow. A network partition lasts a second.
const EXPERIMENT: &str = "duration = '5s'\ntopology.nodes = 3\n\
    links.latency.uniform = { min = '10ms', max = '40ms' }\n\
    step = [{ at = '0s', links = { to = 'node2', latency = '150ms' } }, \
    { at = '3s', partition = [['node0'], ['node1', 'node2']] }, { at = '4s', heal = true }]\n\
    simulation.client_latency = '5ms'\n\
    [workload]\nrate = 100\nrecords = 2\nclients = 6\nrouting = 'roaming'\nwrites_until = 'end'\n";

#[derive(Debug)]
struct CommittedRecord {
    at: Instant,
    node: String,
    family: ColumnFamily,
    raw_key: Bytes,
    bytes: Bytes,
}

#[derive(Debug)]
struct CommitLogger {
    node: String,
    log: Arc<Mutex<Vec<CommittedRecord>>>,
}

impl EngineInterceptor for CommitLogger {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        self.log.lock().extend(batch.changes().filter_map(|(family, key, record)| {
            Some(CommittedRecord {
                at: Instant::now(),
                node: self.node.clone(),
                family,
                raw_key: Bytes::copy_from_slice(key),
                bytes: record?.clone(),
            })
        }));
        inner.commit(batch)
    }
}

/// Returns the history of the experiment with further `settings`, its time zero, and the committed records.
fn run(settings: &str) -> (History, Instant, Vec<CommittedRecord>) {
    let spec = super::parse(format!("{EXPERIMENT}{settings}")).resolve(&[]).unwrap();
    let experiment = spec.experiment(1).unwrap();
    let log: Arc<Mutex<_>> = Arc::default();
    let shared = log.clone();
    let hook = move |node: &str, environment: Environment| {
        let logger = CommitLogger { node: node.to_owned(), log: shared.clone() };
        Environment {
            engine: Arc::new(InterceptedEngine { inner: environment.engine, interceptor: Arc::new(logger) }),
            ..environment
        }
    };
    let mut zero = None;
    let mut on_progress =
        |progress: ExperimentProgress| zero = Some(Instant::now() - Duration::from_nanos(progress.now_ns));
    let results = virtual_time_runtime().block_on(async {
        let testbed = Testbed::for_scenario(&experiment.scenario, 1).unwrap().with_environment_hook(hook);
        let options = RunOptions { on_progress: Some(&mut on_progress), ..RunOptions::default() };
        Box::pin(experiment.run_on_testbed(testbed, options)).await.unwrap()
    });
    let mut history = results.history;
    // The final reads have a session and a level of their own.
    history.operations.retain(|operation| operation.session != u32::MAX);
    (history, zero.unwrap(), std::mem::take(&mut *log.lock()))
}

fn returns(read: &Operation, write: &Operation) -> bool {
    read.key == write.key
        && read.returned.iter().any(|version| match write.kind {
            OperationKind::Put => version.value == write.value,
            _ => version.value.is_none() && Some(version.dot) == write.dot,
        })
}

/// Evaluates the definitions of staleness and of the session guarantees (Terry et al., 1994), in the form of a
/// level of a check. `has` tells whether the replica of a read had a write to the same key.
fn true_verdicts(history: &History, has: impl Fn(&Operation, &Operation) -> bool) -> Value {
    let mut operations = Vec::from_iter(&history.operations);
    operations
        .sort_by_key(|operation| if operation.is_write() { Some(operation.sent) } else { operation.done });
    let writes = Vec::from_iter(history.operations.iter().filter(|it| it.is_write()));
    // The writes that each guarantee requires, for each session and for the readers of each write.
    let mut sessions: BTreeMap<u32, [BTreeSet<u64>; 5]> = BTreeMap::new();
    let mut dependencies: BTreeMap<u64, [BTreeSet<u64>; 3]> = BTreeMap::new();
    let mut last_returned = BTreeMap::new();
    let mut trials: BTreeMap<&str, Vec<bool>> = BTreeMap::new();
    for operation in operations {
        let [written, read, of_writers, read_by_writers, causal] =
            sessions.entry(operation.session).or_default();
        if operation.is_write() {
            dependencies.insert(operation.id, [written.clone(), read.clone(), causal.clone()]);
            if operation.is_answered() {
                written.insert(operation.id);
                causal.insert(operation.id);
            }
        }
        if !operation.is_answered_read() {
            continue;
        }
        let of_key = || writes.iter().filter(|write| write.key == operation.key);
        let returned =
            BTreeSet::from_iter(of_key().filter(|write| returns(operation, write)).map(|write| write.id));
        for id in returned.iter().filter(|&&id| read.insert(id)) {
            let [earlier_writes, earlier_reads, past] = &dependencies[id];
            of_writers.extend(earlier_writes);
            read_by_writers.extend(earlier_reads);
            causal.extend(past.iter().chain([id]));
        }
        let acknowledged = of_key()
            .filter(|write| write.is_answered() && write.done < Some(operation.sent))
            .map(|write| write.id)
            .collect();
        let previous = last_returned.insert((operation.session, &operation.key), returned);
        for (name, required) in [
            ("stale", Some(&acknowledged)),
            ("read-your-writes", of_key().any(|write| written.contains(&write.id)).then_some(&*written)),
            ("monotonic-reads", previous.as_ref()),
            ("monotonic-writes", Some(&*of_writers)),
            ("writes-follow-reads", Some(&*read_by_writers)),
            ("causal", Some(&*causal)),
        ] {
            let is_violated =
                required.map(|ids| of_key().any(|write| ids.contains(&write.id) && !has(operation, write)));
            trials.entry(name).or_default().extend(is_violated);
        }
    }
    let stale = proportion(trials.remove("stale").unwrap());
    if history.header.model == DataModel::Counter {
        // The checker gives no session verdicts for counters.
        return json!({ "stale": stale });
    }
    json!({ "stale": stale, "guarantees": Value::from_iter(trials.into_iter().map(|(name, results)| (name, proportion(results)))) })
}

/// Returns the true verdicts of a history whose reads were each answered by one replica.
fn verdicts_from_key_states(history: &History, zero: Instant, log: &[CommittedRecord]) -> Value {
    let records = log.iter().filter(|record| record.family == ColumnFamily::Keys);
    let states =
        Vec::from_iter(records.map(|record| (record, decode_record(&record.raw_key, &record.bytes))));
    let dot = |write: &Operation| write.dot.map(|dot| Dot::new(Actor(dot.actor), dot.seq));
    // The state that each read found, and the first state that had each write.
    let empty = KeyState::default();
    let state_of =
        BTreeMap::from_iter(history.operations.iter().filter(|it| it.is_answered()).map(|operation| {
            let mut of_key = states.iter().filter(|(_, (key, _))| key.key == operation.key.as_bytes());
            let found = match dot(operation) {
                Some(dot) => of_key.find(|(_, (_, state))| state.context().contains(dot)),
                None => {
                    let span = &operation.spans[0];
                    let served = zero + Duration::from_nanos(span.served.unwrap());
                    of_key.rfind(|(record, _)| record.node == span.replica && record.at <= served)
                }
            };
            (operation.id, found.map_or(&empty, |(_, (_, state))| state))
        }));
    true_verdicts(history, |read, write| {
        let state = state_of[&read.id];
        let contains = |write: &Operation| dot(write).is_some_and(|dot| state.context().contains(dot));
        match history.header.model {
            DataModel::Register => {
                let mut merged = state.clone();
                merged.merge(state_of[&write.id]);
                merged.siblings() == state.siblings()
            }
            // A read of a set reflects a write that would not change the result.
            DataModel::Set if !contains(write) => {
                let of_element = history
                    .operations
                    .iter()
                    .filter(|it| it.value == write.value && it.outcome == OperationOutcome::Ok);
                let (add, removes): (Vec<&Operation>, Vec<_>) =
                    of_element.partition(|it| it.kind == OperationKind::Put);
                match write.kind {
                    OperationKind::Put => removes.iter().any(|remove| remove.done < Some(read.sent)),
                    _ => {
                        write.outcome == OperationOutcome::NotFound
                            || !contains(add[0])
                            || removes.into_iter().any(contains)
                    }
                }
            }
            _ => contains(write),
        }
    })
}

#[test]
fn verdicts_match_the_states_of_the_replicas() {
    let mut table = Table::default();
    for (case, kind, workload) in [
        ("Siblings", "siblings", "deletes = 0.2"),
        ("Last-writer-wins", "lww", "deletes = 0.2"),
        ("Last-writer-wins without deletes", "lww", "deletes = 0"),
        ("A counter and a field of a hash", "typed", "workload = 'counters'"),
        ("Sets", "typed", "workload = 'sets'"),
    ] {
        let (mut history, zero, log) = run(&format!("{workload}\n[replication]\nkind = '{kind}'\nr = 1"));
        let truth = verdicts_from_key_states(&history, zero, &log);
        let stale = truth["stale"]["count"].as_f64().unwrap();
        assert!(stale > 50.0, "{case}: {truth}");
        table.recount("check: levels.", case, &truth, &check_history(&history)["levels"][0]);
        if workload == "deletes = 0.2" {
            continue;
        }
        for operation in &mut history.operations {
            operation.seen = None;
            operation.store_order = None;
        }
        let found = &check_history(&history)["levels"][0]["stale"];
        let [count, uncertain, reads] = ["count", "uncertain", "n"].map(|name| found[name].as_f64().unwrap());
        let case = format!("{case}, from the values alone");
        table.row("check: levels.stale.count", &case, Between(1.0, stale), count);
        table.row("check: levels.stale.uncertain", &case, Between(stale - count, reads - count), uncertain);
    }

    // The values of a register are ordered by the time at which two acceptors first held the same record.
    let (history, _, log) = run("workload = 'registers'\ndeletes = 0");
    let chosen_at = |value: &String| {
        let has_value = |record: &&CommittedRecord| {
            let mut windows = record.bytes.windows(value.len() + 1);
            record.family == ColumnFamily::Registers
                && windows
                    .any(|bytes| usize::from(bytes[0]) == value.len() && bytes.ends_with(value.as_bytes()))
        };
        let mut current = BTreeMap::new();
        let chosen = log.iter().find(|record| {
            current.insert((&record.node, &record.raw_key), &record.bytes);
            has_value(record) && current.values().filter(|bytes| ***bytes == record.bytes).count() > 1
        });
        chosen.map(|record| record.at)
    };
    // A batch stores only its last value. Its earlier values precede that value in the order of their versions.
    let mut versions = BTreeSet::new();
    for operation in &history.operations {
        let returned =
            operation.returned.iter().filter_map(|version| Some((version.dot, version.value.as_ref()?)));
        let known = returned.chain(operation.dot.zip(operation.value.as_ref()));
        versions.extend(known.map(|(dot, value)| (&operation.key, dot, value)));
    }
    let mut times = BTreeMap::new();
    let mut batch_time = None;
    for (_, dot, value) in versions.into_iter().rev() {
        batch_time = chosen_at(value).or(batch_time);
        times.insert(value, (batch_time.unwrap(), dot));
    }
    let time = |value: &Option<String>| times.get(value.as_ref()?);
    let truth = true_verdicts(&history, |read, write| {
        read.returned
            .iter()
            .any(|version| version.value == write.value || time(&write.value) <= time(&version.value))
    });
    table.recount("check: levels.", "Registers", &truth, &check_history(&history)["levels"][0]);
    table.verify("true-states");
}
