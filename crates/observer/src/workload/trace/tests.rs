//! Tests of reading and planning traces.

use std::sync::Arc;
use std::time::Duration;

use chinwag_history::history::OperationKind::{self, Delete, Get, Put};
use tempfile::NamedTempFile;

use super::{TraceFile, TraceReplay};
use crate::workload::WorkloadPlan;

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn replay(file: &NamedTempFile, speed: f64) -> TraceReplay {
    TraceReplay::new(Arc::new(TraceFile::open(file.path()).unwrap()), speed).unwrap()
}

fn plan(replay: &TraceReplay) -> WorkloadPlan {
    replay.workload(replay.duration(), 1).unwrap().1.plan().unwrap()
}

/// Returns the send time in milliseconds, the session, the kind and the value size of each operation.
fn planned(replay: &TraceReplay) -> Vec<(u128, u32, OperationKind, u32)> {
    plan(replay)
        .map(|operation| {
            (operation.intended.as_millis(), operation.session, operation.kind, operation.value_bytes)
        })
        .collect()
}

#[test]
fn rows_are_planned_at_their_scaled_times() {
    for text in [
        "Key,note,time_ms,client,operation,size\na,,7000,x,SET,100\na,,7500,y,read,\nb,,9000,x,delete,\n",
        "7,x,put,a,100\n7.5,y,get,a,100\n9,x,delete,b,",
    ] {
        let file = file(text);
        let replay = replay(&file, 2.0);
        assert_eq!(planned(&replay), [(0, 0, Put, 100), (250, 1, Get, 0), (1000, 0, Delete, 0)]);
        assert_eq!(replay.duration(), Duration::from_millis(1001));
        assert_eq!(replay.workload(Duration::from_millis(500), 1).unwrap().0, ["a"]);
    }
}

#[test]
fn rows_without_a_client_get_random_clients() {
    for header in ["", "time,operation,key\n", "Timestamp,Op,Key\n"] {
        let file = file(&format!("{header}1,UPDATE,a\n1,GET,a\n2,DEL,a\n"));
        let rows = planned(&replay(&file, 1.0)).into_iter().map(|(at, _, kind, _)| (at, kind));
        assert_eq!(Vec::from_iter(rows), [(0, Put), (0, Get), (1000, Delete)]);
    }
    // With three nodes, a third of the gets use the node of their put.
    let rows = planned(&replay(&file(&"1,put,a\n1,get,a\n".repeat(900)), 1.0));
    let local = rows.chunks(2).filter(|pair| pair[0].1 % 3 == pair[1].1 % 3).count();
    assert!((250..350).contains(&local), "{local}");
}

#[test]
fn twitter_rows_are_spread_over_their_second() {
    let file = file("4,n:a,3,80,11,add,60\n4,n:a,3,80,12,gets,0\n6,n:b,3,0,11,get,0\n6,n:b,3,8,13,incr,0\n");
    let replay = replay(&file, 1.0);
    assert_eq!(planned(&replay), [(0, 0, Put, 80), (500, 1, Get, 0), (2000, 0, Get, 0), (2500, 2, Put, 8)]);
    assert_eq!(replay.duration(), Duration::from_secs(3));
}

#[test]
fn bad_rows_are_reported_with_file_and_line() {
    for (row, expected) in [
        ("2,a,get,k", "expected 5 fields, found 4"),
        ("soon,a,get,k,", "invalid time \"soon\""),
        ("0.5,a,get,k,", "the time is earlier"),
        ("2,a,scan,k,", "unknown operation \"scan\": expected one of get,"),
        ("2,a,get,,", "the key has 0 bytes"),
        ("2,a,put,k,999999999", "invalid size"),
    ] {
        let file = file(&format!("time,client,operation,key,size\n1,a,get,k,\n\n{row}\n"));
        let error = TraceFile::open(file.path()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}, line 4: {expected}", file.path().display())), "{error}");
    }
    for (text, expected) in [
        ("", "no requests"),
        ("time,client,operation,key", "no requests"),
        ("time,key", "no column \"operation\""),
    ] {
        assert!(TraceFile::open(file(text).path()).unwrap_err().problem.contains(expected), "{text}");
    }
}

#[test]
fn trace_that_changes_after_validation_is_an_error() {
    for changed in ["0,a,get,k,\n", "0,a,get,k,\n1,a,get,other,\n"] {
        let file = file("0,a,get,k,\n1,a,get,k,\n");
        let replay = replay(&file, 1.0);
        std::fs::write(&file, changed).unwrap();
        let mut plan = plan(&replay);
        assert_eq!(plan.by_ref().count(), 1);
        assert!(plan.finish().unwrap_err().to_string().contains("changed during the run"));
    }
}
