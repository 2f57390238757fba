//! Calibrates convergence, repair and failure detection.

use chinwag_observer::summary::RunSummary;

use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize};

const OUTAGE: &str = "{ at = '1s', crash = 'node2' }, { at = '4s', restart = 'node2' }";
const ONLY_READ_REPAIR: &str = "r = 1, hinted_handoff = 'off', anti_entropy = 'off'";
const ONLY_HINTS: &str = "r = 1, read_repair = 'off', anti_entropy = 'off'";
const ONLY_ANTI_ENTROPY: &str = "r = 1, read_repair = 'off', hinted_handoff = 'off'";

/// Returns the trace rows of one `operation` on each of ten keys, 100 ms apart from `start_ms`.
fn ten_rows(operation: &str, start_ms: u32) -> String {
    Vec::from_iter((0..10).map(|key| format!("{},a,{operation},k{key}\n", start_ms + 100 * key))).concat()
}

/// Simulates three nodes for 20 s. One client of node0 reads a key that is never written, writes ten other keys
/// from 1.55 s to 2.45 s, and then sends `later_rows`.
fn replay(replication: &str, steps: &str, later_rows: &str) -> RunSummary {
    let trace = tempfile::NamedTempFile::new().unwrap();
    let rows = ["time_ms,client,operation,key\n0,a,get,absent\n", &ten_rows("put", 1550), later_rows];
    std::fs::write(&trace, rows.concat()).unwrap();
    let text = format!(
        "duration = '20s'\ntopology.nodes = 3\nreplication = {{ {replication} }}\nstep = [{steps}]\n\
         workload = {{ trace = '{}', routing = 'pinned' }}",
        trace.path().display()
    );
    summarize(&simulate(&text, 1))
}

#[test]
fn convergence_follows_planted_delays() {
    let mut table = Table::default();
    for delay_ms in [20.0, 300.0] {
        let slow = format!("{{ at = '1s', links = {{ to = 'node2', latency = '{delay_ms}ms' }} }}");
        let after_ms = replay(ONLY_HINTS, &slow, "").converged_after_ms.unwrap();
        let case = format!("The last write takes {delay_ms} ms to node2, after two client requests");
        table.row("converged_after_ms", case, Between(delay_ms, (delay_ms + 5.0) * 1.05), after_ms);
    }
    let after_ms = replay(ONLY_HINTS, OUTAGE, "").converged_after_ms.unwrap();
    let case = "node2 restarts 1,550 ms after the last write, and receives its hints";
    table.row("converged_after_ms", case, Between(1550.0, 1650.0), after_ms);

    let summary = replay(ONLY_READ_REPAIR, OUTAGE, &ten_rows("get", 6550));
    let RunSummary { divergence, faults, events, .. } = &summary;
    let case = "Read repair of the last key, 5,000 ms after the last write";
    table.row("converged_after_ms", case, Between(5000.0, 5060.0), summary.converged_after_ms.unwrap());
    table.row("divergence.keys", "The keys of the trace", Exactly(11.0), divergence.keys as f64);
    for (second, missing) in [(1, 0.0), (2, 5.0), (5, 10.0), (7, 5.0), (8, 0.0)] {
        let case = format!("The keys that node2 lacks after {second} s");
        let differing = divergence.samples[second].differing;
        table.row("divergence.samples.differing", case, Exactly(missing), differing as f64);
    }
    for (figure, case, known, measured) in [
        ("divergence.samples.at_ms", "The sample after 7 s", 7000.0, divergence.samples[7].at_ms),
        ("faults.from_ms", "node2 crashes after 1 s", 1000.0, faults[0].from_ms),
        ("faults.to_ms", "node2 restarts after 4 s", 4000.0, faults[0].to_ms),
        ("events.at", "node2 restarts after 4 s", 4e9, events.last().unwrap().at as f64),
    ] {
        table.row(figure, case, WithinPercent(known, 0.1), measured);
    }
    table.verify("convergence");
}

#[test]
fn each_missed_write_is_repaired_once() {
    let mut table = Table::default();
    let mechanisms = [
        ("repairs.read_repairs", ONLY_READ_REPAIR),
        ("repairs.hints_delivered", ONLY_HINTS),
        ("repairs.keys_by_anti_entropy", ONLY_ANTI_ENTROPY),
    ];
    for (index, (figure, replication)) in mechanisms.into_iter().enumerate() {
        let summary = replay(replication, OUTAGE, &ten_rows("get", 6550));
        let repairs = summary.repairs.unwrap();
        let counts = [repairs.read_repairs, repairs.hints_delivered, repairs.keys_by_anti_entropy];
        assert_eq!(counts.iter().sum::<u64>(), counts[index], "a disabled mechanism repaired a key");
        table.row(figure, "node2 misses ten writes; no other repair", Exactly(10.0), counts[index] as f64);
    }

    // Anti-entropy skips recent writes, so this outage lasts until the writes are old enough.
    let steps = "{ at = '1s', crash = 'node2' }, { at = '12s', restart = 'node2' }";
    let exchanges = replay(ONLY_ANTI_ENTROPY, steps, "").exchanges;
    assert!(exchanges.iter().all(|exchange| exchange.node == "node2"), "{exchanges:?}");
    let keys = exchanges.iter().map(|exchange| exchange.keys as f64).sum();
    table.row("exchanges.keys", "Sum; node2 misses ten writes", Exactly(10.0), keys);
    let case = "node2 restarts after 12 s; rounds are at most 1.5 s apart";
    table.row("exchanges.at", case, Between(12e9, 13.6e9), exchanges[0].at as f64);
    let partitions = exchanges.iter().map(|exchange| f64::from(exchange.partition)).sum();
    let case = "Sum of the first bytes of the ten keys' hashes, by `md5sum`";
    table.row("exchanges.partition", case, Exactly(1083.0), partitions);

    let rounds = replay(ONLY_ANTI_ENTROPY, "", "").repairs.unwrap().rounds;
    table.row(
        "repairs.rounds",
        "Three nodes, 20 s, a mean interval of 1 s",
        WithinPercent(60.0, 15.0),
        rounds as f64,
    );
    table.verify("repair");
}

#[test]
fn failure_detection_follows_planted_faults() {
    let mut table = Table::default();
    let detect = |steps: &str| replay(ONLY_HINTS, steps, "").failure_detector.unwrap();
    let mut row = |name: &str, case: &str, known, measured| {
        table.row(&format!("failure_detector.{name}"), case, known, measured);
    };

    let far = detect(&format!("{{ at = '0s', links = {{ latency = '100ms' }} }}, {OUTAGE}"));
    let case = "A restart with links of 100 ms: a handshake and one message";
    row("restart_known_after_ms", case, WithinPercent(300.0, 5.0), far.restart_known_after_ms.unwrap());
    let case = "A restart with links of 100 ms: a handshake and one round trip";
    row("converged_after_ms", case, WithinPercent(400.0, 5.0), far.converged_after_ms.unwrap());
    assert_eq!((far.unnoticed_restarts, far.unconverged_runs), (0, 0));

    let deaf = detect(&format!("{{ at = '0s', links = {{ to = 'node1', drop = 1 }} }}, {OUTAGE}"));
    let case = "node2 restarts, and no packet reaches node1";
    row("unnoticed_restarts", case, Exactly(1.0), deaf.unnoticed_restarts as f64);
    row("unconverged_runs", case, Exactly(1.0), deaf.unconverged_runs as f64);
    assert_eq!((deaf.restart_known_after_ms, deaf.converged_after_ms), (None, None));

    let crashed = detect("{ at = '1s', crash = 'node2' }, { at = '15s', restart = 'node2' }");
    row(
        "false_positives",
        "Count; node2 is down for 14 s",
        Exactly(0.0),
        crashed.false_positives.len() as f64,
    );
    let mut slow = detect("{ at = '3s', links = { from = 'node2', latency = '10m' } }").false_positives;
    slow.retain(|positive| positive.peer == "node2");
    row(
        "false_positives",
        "Count for node2, whose packets to its two peers take minutes",
        Exactly(2.0),
        slow.len() as f64,
    );
    let case = "That delay begins after 3 s; a probe fails within 4 s, and a suspicion lasts 4 s";
    row("false_positives.at_ms", case, Between(7000.0, 11_000.0), slow[0].at_ms);
    table.verify("failure-detection");
}

#[test]
fn register_operations_match_the_trace() {
    let isolated = "{ at = '9s', partition = [['node0'], ['node1', 'node2']] }, { at = '12s', heal = true }";
    let rows = ten_rows("get", 4000) + "6000,a,delete,k0\n6100,a,delete,k1\n8900,a,put,k2\n9010,a,put,k2\n";
    let summary = replay("kind = 'register'", isolated, &rows);
    assert_eq!((summary.converged_after_ms, summary.divergence.mean_and_max()), (None, None));
    assert!(!summary.failed_to_converge());
    let result = summary.linearizability.unwrap();
    let mut table = Table::default();
    for (name, case, known, measured) in [
        ("keys", "The keys of the trace", 11.0, result.keys),
        ("reads", "11 gets, and the reads before two deletes", 13.0, result.reads),
        ("writes", "11 puts that reach a quorum", 11.0, result.writes),
        ("compare_and_sets", "Two deletes of the version that was read", 2.0, result.compare_and_sets),
        ("unknown", "One put just after its node is isolated", 1.0, result.unknown),
        ("failures", "Each read follows the only write of its key", 0.0, result.failures),
        ("undecided", "Sequential operations have only one order", 0.0, result.undecided),
    ] {
        table.row(&format!("linearizability.{name}"), case, Exactly(known), measured as f64);
    }
    table.verify("registers");
}
