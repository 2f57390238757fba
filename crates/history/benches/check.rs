//! Benchmark of the checker: the CPU time and memory needed to read a million operations from JSONL and
//! compute every metric except linearizability. Run it with `cargo bench -p chinwag-history --bench check`; a
//! different number of operations can follow after `--`.
//!
//! The history has 64 sessions on 10,000 keys and includes causal contexts, as chinwag writes it. Half of the
//! operations are reads, and a tenth of the reads are stale.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::Path;

use chinwag_history::check::{CheckSettings, check};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::DataModel;
use chinwag_history::history::{
    ConsistencyLevel, HistoryHeader, HistoryWriter, Operation, OperationKind, OperationOutcome,
    RecordedContext, RecordedDot, RecordedVersion,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const OPERATIONS: u64 = 1_000_000;
const SESSIONS: u32 = 64;
const KEYS: usize = 10_000;
/// Nanoseconds between consecutive operations of a session.
const STEP_NS: u64 = 1_000_000;
const GOAL_SECONDS: f64 = 10.0;
const GOAL_MIB: f64 = 1024.0;

fn main() {
    let operations = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(OPERATIONS);
    let path = std::env::temp_dir().join(format!("chinwag-check-{}.jsonl", std::process::id()));
    write_history(&path, operations);
    let bytes = std::fs::metadata(&path).unwrap().len();
    println!("{operations} operations, {:.0} MB of JSONL", bytes as f64 / 1e6);

    let before = cpu_seconds();
    let history = CompactHistory::read(BufReader::new(File::open(&path).unwrap())).unwrap();
    let read = cpu_seconds() - before;
    println!("read     {read:>6.2} s of CPU, {:>5.0} MiB at most so far", peak_mib());
    let report = check(&history, &CheckSettings::new(DataModel::Siblings));
    let all = cpu_seconds() - before;
    println!("checked  {:>6.2} s of CPU", all - read);
    println!(
        "in all   {all:>6.2} s of CPU (goal {GOAL_SECONDS} for a million), {:>5.0} MiB (goal {GOAL_MIB})",
        peak_mib()
    );
    println!("anomalies {:?}", report.anomalies.counts);
    std::fs::remove_file(&path).unwrap();
}

/// Writes the history. Each key has one newest version, and some reads return the version before it.
fn write_history(path: &Path, operations: u64) {
    let mut rng = StdRng::seed_from_u64(7);
    let mut writer =
        HistoryWriter::new(BufWriter::new(File::create(path).unwrap()), &HistoryHeader::default()).unwrap();
    // For each key: the number of versions, the id of the last put, and the last two values.
    let mut keys: Vec<(u64, Option<u64>, [String; 2])> =
        vec![(0, None, [String::new(), String::new()]); KEYS];
    for id in 0..operations {
        let index = rng.random_range(0..KEYS);
        let (versions, basis, values) = &mut keys[index];
        let session = u32::try_from(id % u64::from(SESSIONS)).unwrap();
        let is_read = rng.random_bool(0.5);
        let kind = if is_read { OperationKind::Get } else { OperationKind::Put };
        let mut operation =
            Operation::new(id, session, "replica1", kind, ConsistencyLevel::One, &format!("key{index:05}"));
        operation.sent = id / u64::from(SESSIONS) * STEP_NS + u64::from(session) * 100;
        operation.intended = operation.sent;
        operation.done = Some(operation.sent + rng.random_range(STEP_NS / 4..STEP_NS / 2));
        operation.outcome = OperationOutcome::Ok;
        let actor = index as u64 % 3 * 0x0123_4567_89ab_cdef + 1;
        if is_read {
            let behind = u64::from(*versions > 1 && rng.random_bool(0.1));
            let seq = *versions - behind;
            if seq == 0 {
                operation.outcome = OperationOutcome::NotFound;
            } else {
                let value = values[usize::from(behind == 0)].clone();
                operation.returned =
                    vec![RecordedVersion { value: Some(value), dot: RecordedDot { actor, seq } }];
            }
            operation.seen = Some(RecordedContext { vv: vec![(actor, seq)], dots: Vec::new() });
        } else {
            *versions += 1;
            operation.basis = *basis;
            operation.dot = Some(RecordedDot { actor, seq: *versions });
            operation.value = Some(format!("s{session}-{id}"));
            values.swap(0, 1);
            values[1] = operation.value.clone().unwrap();
            *basis = Some(id);
        }
        writer.operation(&operation).unwrap();
    }
    writer.finish().unwrap();
}

/// Returns the user and system CPU time of this process, in seconds.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks = |index: usize| fields[index].parse::<f64>().unwrap();
    // Fields 14 and 15 of proc(5), in clock ticks of 1/100 s.
    (ticks(11) + ticks(12)) / 100.0
}

/// Returns the peak resident memory of this process, in MiB.
fn peak_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap() / 1024.0
}
