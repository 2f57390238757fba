//! Tests of the experiment runner: an experiment with a broken mechanism reports violations, and the same
//! experiment without the defect reports none.

mod bounded_staleness;
mod data_types;
mod delays;
mod disk_faults;
mod explained;
mod measures;
mod regions;
mod routing;
mod scans;
mod sessions;
mod slowdowns;
mod unreachable;
mod untraced;
mod write_period;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_fuzz_net::Scenario;
use chinwag_history::check::{CheckSettings, check};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, RecordedVersion,
};
use chinwag_history::invariants::{
    FinalState, Invariant, InvariantViolation, check_sibling_invariants, missed_by_quorums, reused_dots,
    unwritten_values,
};
use chinwag_node::BucketKind;
use chinwag_node::membership::Preset;
use chinwag_node::{ReadPolicy, ReadRepair};
use chinwag_observer::experiment::{ClusterPlan, ClusterShape, Experiment, ExperimentResults, RunOptions};
use chinwag_observer::workload::{
    ArrivalProcess, KeyDistribution, SessionRouting, ValueSize, Workload, WorkloadKeys, WritesUntil,
    YcsbWorkload,
};

const SPLIT_IN_TWO: &str = r#"
name = "cut in two"
description = "Both halves are written to"
duration = "16s"

[links]
latency = "2ms"

[[step]]
at = "1s"
partition = [["node0", "node1"], ["node2", "node3"]]

[[step]]
at = "13s"
heal = true
"#;

/// Runs a network partition under load and heals it, with all repair mechanisms enabled or all disabled.
fn split_in_two(repairs: bool) -> ExperimentResults {
    run(SPLIT_IN_TWO, repairs)
}

#[cfg(feature = "long")]
#[test]
fn stuck_ring_change_and_disjoint_quorums_are_detected() {
    let replaced = r#"
        name = "two leave"
        duration = "20s"
        links = { latency = "2ms" }
        step = [
            { at = "1s", crash = "node4" },
            { at = "10s", ring = { leave = ["node0", "node1"] } },
            { at = "15s", restart = "node4" },
        ]
    "#;
    let play = |scenario: &str, primaries| {
        let plan = ClusterPlan {
            read_policy: ReadPolicy::with_repair(ReadRepair::Off),
            ..ClusterPlan::new(ClusterShape::Nodes(5))
        };
        run_with_workload(plan, scenario, |workload| {
            (workload.consistency, workload.strict) = (vec![(ConsistencyLevel::Quorum, 1.0)], primaries)
        })
    };
    assert_eq!(play(replaced, true).violations, []);
    let stuck = play(&replaced.replace("restart = \"node4\"", "heal = true"), true);
    assert!(
        stuck.violations.iter().any(|it| it.invariant == Invariant::RebalanceComplete),
        "{:?}",
        stuck.violations
    );
    // With fallbacks, each side of a network partition forms its own quorums.
    let sloppy = play(&SPLIT_IN_TWO.replace("\"node3\"", "\"node3\", \"node4\""), false);
    assert!(
        !missed_by_quorums(&sloppy.compact_history, u64::MAX).is_empty()
            && missed_by_quorums(&sloppy.compact_history, 1_000_000_000).is_empty()
    );
}

fn run(scenario: &str, repairs: bool) -> ExperimentResults {
    let cluster = ClusterPlan {
        anti_entropy: repairs.then_some(Duration::from_secs(2)),
        read_policy: ReadPolicy::with_repair(if repairs { ReadRepair::Background } else { ReadRepair::Off }),
        hinted_handoff: repairs,
        ..ClusterPlan::new(ClusterShape::Nodes(4))
    };
    run_on(cluster, scenario)
}

fn run_on(cluster: ClusterPlan, scenario: &str) -> ExperimentResults {
    run_with_workload(cluster, scenario, |_| {})
}

fn run_with_workload(
    cluster: ClusterPlan,
    scenario: &str,
    adjust: impl FnOnce(&mut Workload),
) -> ExperimentResults {
    let keys: Vec<String> = (0..8).map(|key| format!("key{key}")).collect();
    let mut workload = Workload {
        clients: 6,
        rate: 30.0,
        reads: 0.5,
        deletes: 0.1,
        context_share: 0.6,
        consistency: vec![(ConsistencyLevel::One, 1.0)],
        writes_until: WritesUntil::LastHeal,
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 7)
    };
    adjust(&mut workload);
    let scenario = Scenario::parse(scenario).unwrap();
    let configuration = serde_json::Value::Null;
    Experiment { cluster, scenario, workload, keys, seed: 7, configuration }
        .simulate(RunOptions::default())
        .unwrap()
}

#[cfg(feature = "long")]
#[test]
fn replicas_without_repair_do_not_converge() {
    let results = split_in_two(false);
    assert_eq!(results.converged_after, None);
    let not_converged = results.violations.iter().filter(|it| it.invariant == Invariant::Converged);
    let not_converged = not_converged.count() as u64;
    assert!(not_converged > 0, "{:?}", results.violations);
}

#[cfg(feature = "long")]
#[test]
fn correct_run_passes_and_forged_histories_are_detected() {
    let results = split_in_two(true);
    assert_eq!(results.violations, []);
    assert!(results.converged_after.is_some() && results.lost_writes.is_empty());
    let history = results.history;
    reuse_a_dot(history.clone());
    invent_a_value(history.clone());
    return_a_superseded_version(history.clone());
    drop_a_sibling(&history);
    resurrect_a_deleted_value(&history);
}

/// Once each half has declared the other down, both halves can form a sloppy quorum. Quorums intersect only
/// if they count primaries alone.
#[cfg(feature = "long")]
#[test]
fn primary_quorums_intersect_across_a_network_partition() {
    let stale = |primaries| {
        let results = run_with_workload(ClusterPlan::new(ClusterShape::Nodes(4)), SPLIT_IN_TWO, |workload| {
            (workload.consistency, workload.strict) = (vec![(ConsistencyLevel::Quorum, 1.0)], primaries);
        });
        assert_eq!(results.violations, []);
        let report = check(&results.compact_history, &CheckSettings::new(DataModel::Siblings));
        report.levels[0].stale.unwrap()
    };
    assert!(stale(false).count > 0, "{:?}", stale(false));
    assert!(stale(true).count == 0 && stale(true).n > 50, "{:?}", stale(true));
}

/// After a long quiet period following the faults, all nodes have purged their tombstones.
#[cfg(feature = "long")]
#[test]
fn a_healed_cluster_keeps_no_tombstone() {
    let longer = SPLIT_IN_TWO.replace("duration = \"16s\"", "duration = \"90s\"");
    let results = run(&longer, true);
    let deletes = results.history.operations.iter().filter(|op| op.kind == OperationKind::Delete);
    assert!(deletes.filter(|op| op.is_acknowledged_write()).count() > 10);
    assert_eq!(results.violations, []);
    assert!(results.tombstones.values().all(|&left| left == 0), "{:?}", results.tombstones);
}

/// With only anti-entropy enabled, the replicas diverge from the start of the network partition until the
/// exchanges after the heal.
#[cfg(feature = "long")]
#[test]
fn divergence_is_seen_for_as_long_as_it_lasts() {
    let cluster = ClusterPlan {
        anti_entropy: Some(Duration::from_secs(1)),
        read_policy: ReadPolicy::with_repair(ReadRepair::Off),
        hinted_handoff: false,
        ..ClusterPlan::new(ClusterShape::Nodes(4))
    };
    let ExperimentResults { divergence, exchanges, activity, violations, .. } = run_on(cluster, SPLIT_IN_TWO);
    assert_eq!(violations, []);
    assert_eq!(divergence.keys, 8);
    let differing = |from: f64, to: f64| {
        let samples = divergence.samples.iter().filter(move |it| (from..to).contains(&it.at_ms));
        samples.map(|it| it.differing)
    };
    assert!(differing(0.0, 500.0).eq([0]), "nothing was written yet: {divergence:?}");
    assert_eq!(differing(5_000.0, 13_000.0).count(), 8, "a look each second");
    assert!(differing(5_000.0, 13_000.0).all(|count| count > 0), "{divergence:?}");
    assert_eq!(divergence.samples.last().map(|it| it.differing), Some(0));

    let is_first_half = |node: &str| node == "node0" || node == "node1";
    assert!(exchanges.iter().any(|exchange| exchange.at > 13_000_000_000
        && is_first_half(&exchange.node) != is_first_half(&exchange.peer)));
    let keys: u64 = exchanges.iter().map(|it| it.keys).sum();
    assert_eq!(keys, activity.values().map(|it| it.keys_repaired).sum::<u64>());
}

/// A node whose clock was a minute ahead takes part in anti-entropy as soon as its clock is corrected, not a
/// minute later.
#[cfg(feature = "long")]
#[test]
fn corrected_clock_does_not_delay_anti_entropy() {
    let skewed = SPLIT_IN_TWO.replace("[[step]]\nat = \"13s\"", "[[step]]\nat = \"2s\"\nclock_jump = { node = \"node0\", by = \"1m\" }\n\n[[step]]\nat = \"12s\"\nclock_skew = { node = \"node0\", by = \"0s\" }\n\n[[step]]\nat = \"13s\"");
    assert_ne!(skewed, SPLIT_IN_TWO);
    let plan = ClusterPlan::new(ClusterShape::Nodes(4));
    let results = run_on(
        ClusterPlan { read_policy: ReadPolicy::with_repair(ReadRepair::Off), hinted_handoff: false, ..plan },
        &skewed,
    );
    assert_eq!(results.violations, []);
    let after = results.converged_after.unwrap();
    assert!(after < Duration::from_secs(30), "{after:?}");
}

/// Despite clock skew, clock jumps and lost disks, the later of two acknowledged writes survives.
#[cfg(feature = "long")]
#[test]
fn last_writer_wins_despite_clock_skew() {
    const SKEWED_CLOCKS: &str = r#"
name = "wrong clocks"
duration = "40s"
[links]
latency = "2ms"
[nemesis]
quiet = "15s"
crash = { per_minute = 12, mean = "2s", at_once = 1, lose_disk = 0.3 }
partition = { per_minute = 6, mean = "3s" }
clock_skew = { per_minute = 12, mean = "5s", max = "30s" }
clock_jump = { per_minute = 12, max = "1m" }
"#;
    let nodes = ["node0", "node1", "node2", "node3"];
    let scenario = Scenario::parse(SKEWED_CLOCKS).unwrap().with_nemesis(7, nodes).to_toml();
    let results =
        run_on(ClusterPlan { kind: BucketKind::Lww, ..ClusterPlan::new(ClusterShape::Nodes(4)) }, &scenario);
    assert!(results.history.operations.iter().filter(|it| it.is_acknowledged_write()).count() > 100);
    assert_eq!(results.violations, []);
}

/// A crashed node counts as holding the data it had at the crash, unless its disk is lost.
#[cfg(feature = "long")]
#[test]
fn lost_disk_shows_as_divergence_immediately() {
    const CRASH: &str = "name = 'crash'\nduration = '8s'\n[[step]]\nat = '4500ms'\ncrash = 'node0'\n";
    let loses_disk = CRASH.replace("'node0'", "{ node = 'node0', lose_disk = true }");
    let after_crash = |scenario: &str| {
        let plan = ClusterPlan {
            anti_entropy: None,
            read_policy: ReadPolicy::with_repair(ReadRepair::Off),
            hinted_handoff: false,
            ..ClusterPlan::new(ClusterShape::Nodes(3))
        };
        let ExperimentResults { divergence, .. } = run_on(plan, scenario);
        divergence.samples.iter().find(|it| it.at_ms > 4_500.0).map_or(0, |it| it.differing)
    };
    let kept = after_crash(CRASH);
    let lost = after_crash(&loses_disk);
    assert!(kept < lost && lost >= 6, "{kept} of 8 keys differ, {lost} with the disk lost");
}

/// Each put is followed by one get, from another session on another node, at the planned delay after the
/// acknowledgement. No later put of the key comes between the two.
#[cfg(feature = "long")]
#[test]
fn probes_read_from_another_node_after_the_planned_delay() {
    let keys: Vec<String> = (0..16).map(|key| format!("key{key}")).collect();
    let workload = Workload {
        clients: 12,
        rate: 50.0,
        consistency: vec![(ConsistencyLevel::One, 1.0)],
        probe: Some(Duration::ZERO..=Duration::from_millis(100)),
        writes_until: WritesUntil::LastHeal,
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 7)
    };
    let planned: Vec<Duration> = workload
        .clone()
        .plan()
        .unwrap()
        .take(250)
        .map(|operation| operation.then_read.unwrap().after)
        .collect();
    let cluster = ClusterPlan {
        anti_entropy: None,
        read_policy: ReadPolicy::with_repair(ReadRepair::Off),
        hinted_handoff: false,
        ..ClusterPlan::new(ClusterShape::Nodes(3))
    };
    let scenario = "name = 'calm'\nduration = '6s'\n[links]\nlatency = '4ms'";
    let scenario = Scenario::parse(scenario).unwrap();
    let configuration = serde_json::Value::Null;
    let experiment = Experiment { cluster, scenario, workload, keys, seed: 7, configuration };
    let operations = experiment.simulate(RunOptions::default()).unwrap().history.operations;
    let by_id: BTreeMap<u64, &Operation> = operations.iter().map(|op| (op.id, op)).collect();
    let mut node_pairs = BTreeSet::new();
    for (probe, after) in (0..).zip(planned) {
        let [put, get] = [2 * probe, 2 * probe + 1].map(|id| by_id[&id]);
        assert_eq!(
            (put.kind, get.kind, put.session % 12 + 1),
            (OperationKind::Put, OperationKind::Get, get.session % 12)
        );
        assert_eq!(put.key, get.key);
        let waited = Duration::from_nanos(get.sent - put.done.unwrap());
        assert_eq!(waited, after.max(Duration::from_nanos(1)));
        let later = operations.iter().filter(|op| op.key == put.key && op.is_write() && op.sent > put.sent);
        assert!(later.map(|op| op.sent).all(|sent| sent > get.done.unwrap()));
        assert!(get.returned.len() <= 1, "a put replaces what its session put before");
        node_pairs.insert((&put.node, &get.node));
    }
    assert_eq!(node_pairs.len(), 6, "every two members: {node_pairs:?}");
}

/// Runs `workload` for five seconds on three nodes without faults.
fn run_without_faults(workload: Workload) -> ExperimentResults {
    let cluster = ClusterPlan { anti_entropy: None, ..ClusterPlan::new(ClusterShape::Nodes(3)) };
    let scenario = "name = 'calm'\nduration = '5s'\n[links]\nlatency = '4ms'";
    let scenario = Scenario::parse(scenario).unwrap();
    let keys = (0..16).map(|key| format!("key{key}")).collect();
    let configuration = serde_json::Value::Null;
    let experiment = Experiment { cluster, scenario, workload, keys, seed: 7, configuration };
    let results = experiment.simulate(RunOptions::default()).unwrap();
    assert_eq!(results.violations, []);
    results
}

fn sixteen_keys() -> Workload {
    let keys = WorkloadKeys::records("key", 16, KeyDistribution::Latest).unwrap();
    Workload {
        clients: 6,
        rate: 100.0,
        consistency: vec![(ConsistencyLevel::One, 1.0)],
        ..Workload::new(keys, 7)
    }
}

#[test]
fn preload_precedes_the_workload_and_warm_up_is_not_measured() {
    let second = Duration::from_secs(1);
    let workload = Workload { ramp: second, warm_up: second, ..YcsbWorkload::D.apply_to(sixteen_keys()) };
    let workload = Workload { value_bytes: ValueSize::Fixed(50), ..workload };
    let history = run_without_faults(workload).history;
    let (records, load) = history.operations.split_at(16);
    assert!(records.iter().all(|op| op.is_acknowledged_write() && op.replicas.len() == 3));
    let loaded = records.iter().filter_map(|op| op.done).max().unwrap();
    assert!(load.iter().all(|op| op.sent >= loaded));
    assert_eq!(history.measured_from_ns, loaded + 2_000_000_000);
    let found = load.iter().filter(|op| op.is_answered_read() && !op.returned.is_empty());
    assert!(found.count() > 300, "nearly all that is read was put before");
    assert!(load.iter().any(|op| op.kind == OperationKind::Put && op.key == "key16"), "keys are inserted");

    let measured = chinwag_history::metrics::measure(
        &CompactHistory::from_history(&history),
        &chinwag_history::metrics::MetricsSettings::default(),
    );
    let later = load.iter().filter(|op| op.sent >= history.measured_from_ns).count();
    assert_eq!(measured.operations, later as u64);
    assert!(later < 330, "{later} of {}", load.len());
}

#[test]
fn inserted_keys_are_read_once_their_inserts_have_ended() {
    let history = run_without_faults(YcsbWorkload::D.apply_to(sixteen_keys())).history;
    let puts = history.operations.iter().filter(|op| op.kind == OperationKind::Put);
    let inserted_at: BTreeMap<&str, u64> = puts.map(|op| (op.key.as_str(), op.done.unwrap())).collect();
    let reads = || history.operations.iter().filter(|op| op.kind == OperationKind::Get);
    assert!(reads().all(|read| inserted_at[read.key.as_str()] <= read.sent));
    let number = |op: &Operation| op.key.trim_start_matches("key").parse::<u32>().unwrap();
    assert!(reads().filter(|read| number(read) >= 16).count() > 50, "inserted keys are read");
}

/// A restarted node still has all preloaded keys, and knows at once where to forward reads of keys that it
/// does not store. The clients' reconnection timing varies, so the test tries several restart times.
#[cfg(feature = "long")]
#[test]
fn restarted_node_never_reports_existing_keys_as_missing() {
    let mut early_reads = 0;
    for tenth in 0..10 {
        let history = run_with_restart_at(Duration::from_millis(9_000 + 100 * tenth));
        let restarted_at = history.events.last().unwrap().at;
        let reads = || history.operations.iter().filter(|op| op.is_answered_read());
        let soon = |op: &&Operation| {
            op.node == "replica2"
                && op.done.is_some_and(|at| (restarted_at..restarted_at + 50_000_000).contains(&at))
        };
        early_reads += reads().filter(soon).count();
        let not_found = reads().filter(|op| op.returned.is_empty());
        assert_eq!(not_found.collect::<Vec<_>>(), Vec::<&Operation>::new());
    }
    assert!(early_reads > 10, "{early_reads} reads asked it before it can have heard of anybody");
}

/// Reads records that all replicas store, while one replica is down until `time`.
fn run_with_restart_at(time: Duration) -> History {
    let scenario = format!(
        "name = 'back again'\nduration = '11s'\n[links]\nlatency = '20ms'\n\
         [[step]]\nat = '1s'\ncrash = 'replica2'\n[[step]]\nat = '{}ms'\nrestart = 'replica2'",
        time.as_millis()
    );
    let keys: Vec<String> = (0..=255).map(|key| key.to_string()).collect();
    let workload = Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 7);
    let workload = Workload {
        rate: 200.0,
        clients: 64,
        consistency: vec![(ConsistencyLevel::One, 1.0)],
        ..YcsbWorkload::C.apply_to(workload)
    };
    let shape = ClusterShape::Preset(Preset::FourNode, Preset::FourNode.n());
    let cluster = ClusterPlan {
        anti_entropy: None,
        read_policy: ReadPolicy::with_repair(ReadRepair::Off),
        ..ClusterPlan::new(shape)
    };
    let configuration = serde_json::Value::Null;
    let scenario = Scenario::parse(&scenario).unwrap();
    Experiment { cluster, scenario, workload, keys, seed: 7, configuration }
        .simulate(RunOptions::default())
        .unwrap()
        .history
}

#[test]
fn updates_supersede_preloaded_records() {
    let keys: Vec<String> = (0..16).map(|key| format!("key{key}")).collect();
    let workload = Workload { clients: 1, rate: 50.0, ..YcsbWorkload::A.apply_to(sixteen_keys()) };
    // With equal intervals, no requests overlap, so the client needs only one session.
    let workload =
        Workload { keys: WorkloadKeys::uniform(keys).unwrap(), arrivals: ArrivalProcess::Fixed, ..workload };
    let history = run_without_faults(workload).history;
    let puts = || history.operations[16..].iter().filter(|op| op.kind == OperationKind::Put);
    assert!(puts().count() > 80 && puts().all(|op| op.basis.is_some()), "each knows what was there");
    assert!(history.operations.iter().all(|op| op.returned.len() <= 1), "one session makes no siblings");
}

#[cfg(feature = "long")]
#[test]
fn closed_loop_sends_after_response_and_think_time() {
    let think = Duration::from_millis(20);
    let workload = Workload { arrivals: ArrivalProcess::Closed { think }, ..sixteen_keys() };
    let ExperimentResults { history, load, unsent, .. } = run_without_faults(workload);
    assert!(unsent.len() <= 6, "a write whose read was the last thing a session did");
    assert_eq!((load.late, load.idle), (0, 0));
    for session in 0..6 {
        let operations: Vec<&Operation> =
            history.operations.iter().filter(|op| op.session == session).collect();
        assert!(operations.len() > 100, "{} operations in 5 s of 20 ms and a few each", operations.len());
        let pauses = operations.windows(2).map(|pair| pair[1].sent - pair[0].done.unwrap());
        // The write of a read-modify-write follows its read without think time.
        assert!(
            pauses.into_iter().all(|pause| pause <= 1_000_000 || (20..22).contains(&(pause / 1_000_000)))
        );
    }
}

#[cfg(feature = "long")]
#[test]
fn roaming_sessions_rotate_through_the_nodes() {
    let workload = Workload { routing: SessionRouting::Roaming, context_share: 0.0, ..sixteen_keys() };
    let workload = Workload { deletes: 0.0, ..workload };
    let nodes = |history: &History, session| {
        let operations = history.operations.iter().filter(|op| op.session == session);
        operations.map(|op| op.node.clone()).collect::<Vec<_>>()
    };
    let history = run_without_faults(workload.clone()).history;
    assert_eq!(nodes(&history, 0)[..4], ["node0", "node1", "node2", "node0"]);
    assert_eq!(nodes(&history, 1)[..2], ["node1", "node2"]);
    for at in [SessionRouting::Pinned, SessionRouting::Nearest] {
        let history = run_without_faults(Workload { routing: at, ..workload.clone() }).history;
        for session in 0..6 {
            let used_nodes: BTreeSet<String> = nodes(&history, session).into_iter().collect();
            assert_eq!(used_nodes.len(), 1, "{at:?}");
        }
    }
}

/// Forges a final state in which a deleted value is resurrected.
fn resurrect_a_deleted_value(history: &History) {
    let by_id: BTreeMap<u64, &Operation> = history.operations.iter().map(|op| (op.id, op)).collect();
    let deletes =
        history.operations.iter().filter(|op| op.kind == OperationKind::Delete && op.is_acknowledged_write());
    let (key, resurrected) = deletes
        .filter_map(|delete| Some((delete.key.clone(), by_id.get(&delete.basis?)?.returned.first()?.clone())))
        .find(|(_, version)| version.value.is_some())
        .expect("some delete knew a value");
    let keys = BTreeMap::from([(key.clone(), BTreeSet::from([resurrected]))]);
    let state = FinalState { replicas: BTreeMap::from([("node0".to_owned(), keys)]) };
    let found = violations_of(history, &state, Invariant::NoResurrection);
    assert!(found.iter().any(|it| it.key == key), "{found:?}");
    assert_eq!(violations_of(history, &FinalState::default(), Invariant::NoResurrection), []);
}

/// Returns the violations of `invariant`, if the primaries end in `state`.
fn violations_of(history: &History, state: &FinalState, invariant: Invariant) -> Vec<InvariantViolation> {
    let all = check_sibling_invariants(&CompactHistory::from_history(history), state, state, 0);
    all.into_iter().filter(|it| it.invariant == invariant).collect()
}

/// Forges a history in which a coordinator reuses a dot.
fn reuse_a_dot(mut history: History) {
    let duplicate_dots = |history: &History| {
        reused_dots(&CompactHistory::from_history(history), &FinalState::default(), str::to_owned)
    };
    let mut first = BTreeMap::new();
    let mut puts =
        history.operations.iter_mut().filter(|op| op.is_acknowledged_write() && op.value.is_some());
    let (old, new) = puts
        .find_map(|put| first.insert(put.key.clone(), put.clone()).map(|old: Operation| (old, put)))
        .expect("some key was put twice");
    new.dot = old.dot;
    let ids = [old.id, new.id];
    let found = duplicate_dots(&history);
    assert!(
        found.iter().any(|violation| ids.iter().all(|id| violation.operations.contains(id))),
        "{found:?}"
    );
}

fn invent_a_value(mut history: History) {
    let read = history.operations.iter_mut().find(|op| !op.returned.is_empty()).expect("some get found one");
    read.returned[0].value = Some("nobody's".to_owned());
    let id = read.id;
    let found = unwritten_values(&CompactHistory::from_history(&history), &FinalState::default());
    assert_eq!(found.iter().map(|it| &it.operations[..]).collect::<Vec<_>>(), [[id]]);
}

/// Forges a history in which a read returns a superseded version next to its successor.
fn return_a_superseded_version(mut history: History) {
    let by_id: BTreeMap<u64, Operation> = history.operations.iter().map(|op| (op.id, op.clone())).collect();
    let overwritten: BTreeMap<&str, &RecordedVersion> = by_id
        .values()
        .filter_map(|put| {
            let basis = by_id.get(&put.basis?)?;
            Some((put.value.as_deref()?, basis.returned.first()?))
        })
        .collect();
    let older = |version: &RecordedVersion| overwritten.get(version.value.as_deref()?).copied();
    let mut reads = history.operations.iter_mut().filter(|op| op.is_answered_read());
    let (read, old) = reads
        .find_map(|read| read.returned.iter().find_map(older).map(|old| (read, old)))
        .expect("some get returned what overwrote another");
    read.returned.push(old.clone());
    let id = read.id;
    let found = violations_of(&history, &FinalState::default(), Invariant::FalseConcurrency);
    assert!(found.iter().any(|it| it.operations[0] == id), "{found:?}");
}

/// Forges histories in which a read loses one of two siblings, but returns a context that covers both.
fn drop_a_sibling(history: &History) {
    let reads = history.operations.iter().enumerate().filter(|(_, op)| op.returned.len() > 1);
    let found = reads.filter(|&(at, _)| {
        let mut history = history.clone();
        history.operations[at].returned.pop();
        let read = history.operations[at].id;
        violations_of(&history, &FinalState::default(), Invariant::FalseDominance)
            .iter()
            .any(|it| it.operations[0] == read)
    });
    assert!(found.count() > 0, "some sibling was an acknowledged put that nobody deleted");
}

#[test]
fn keys_are_grouped_by_preference_list() {
    let keys: Vec<String> = (0..=255).map(|key| key.to_string()).collect();
    let lists = ClusterShape::Preset(Preset::FourNode, Preset::FourNode.n()).by_preference_list(&keys, &[]);
    assert_eq!(lists.iter().map(Vec::len).collect::<Vec<_>>(), [64; 4]);
    assert!(
        lists
            .iter()
            .any(|list| list.first().is_some_and(|it| it == "64") && list.contains(&"127".to_owned()))
    );
    let lists = ClusterShape::Nodes(5).by_preference_list(&keys, &[]);
    assert_eq!(lists.iter().map(Vec::len).sum::<usize>(), 256);
    assert!(lists.len() > 5, "five members share the keys in many ways");
}
