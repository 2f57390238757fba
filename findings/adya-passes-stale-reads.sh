#!/usr/bin/env bash
# adya 0.1.0 (Rust): histories with stale reads and unwritten values pass as linearizable or strictly serializable
#
# Guess:   A history checker that accepts 36 consistency models by name rejects a read that goes back in time.
# Instead: The single-object and session models forbid nothing, and their verdict is "valid", not "unknown". Register
#          writes have no order without linearizable_keys, and a value that nobody wrote is accepted even with it.
# Matters: Tests of weakly consistent stores use exactly these models, and pass regardless of the history.
. "$(dirname "$0")/lib/run.sh"

# One client appends 1, then 2. Another, later, reads [2, 1] and then nothing; the first no longer sees its own 2.
rust 'adya = { version = "=0.1.0", default-features = false }' >seen <<'RUST'
use adya::{History, Opts, Workload, check};

fn main() {
    let transactions = [
        (0, r#"["append", "x", 1]"#, r#"["append", "x", 1]"#),
        (0, r#"["append", "x", 2]"#, r#"["append", "x", 2]"#),
        (1, r#"["r", "x", null]"#, r#"["r", "x", [2, 1]]"#),
        (1, r#"["r", "x", null]"#, r#"["r", "x", []]"#),
        (0, r#"["r", "x", null]"#, r#"["r", "x", [1]]"#),
    ];
    let lines: String = transactions
        .iter()
        .flat_map(|(process, asked, answered)| [("invoke", process, asked), ("ok", process, answered)])
        .enumerate()
        .map(|(index, (kind, process, value))| {
            format!("{{\"index\": {index}, \"type\": \"{kind}\", \"process\": {process}, \"value\": [{value}]}}\n")
        })
        .collect();
    let history = History::parse(&lines).unwrap();
    for model in [
        "strict-serializable", "read-committed", "linearizable", "sequential", "causal", "PRAM",
        "read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads",
    ] {
        let opts = Opts { models: vec![model.into()], ..Opts::default() };
        println!("{model}: {:?}", check(&history, Workload::ListAppend, &opts).valid);
    }
}
RUST
expect_lines seen <<'END'
strict-serializable: False
read-committed: False
linearizable: True
sequential: True
causal: True
PRAM: True
read-your-writes: True
monotonic-reads: True
monotonic-writes: True
writes-follow-reads: True
END

rust 'adya = { version = "=0.1.0", default-features = false }' >seen <<'RUST'
use adya::{History, Opts, Workload, check};

fn main() {
    let write = |value: u32| [(); 2].map(|()| format!(r#"["w", "x", {value}]"#));
    let read = |value: u32| [r#"["r", "x", null]"#.to_string(), format!(r#"["r", "x", {value}]"#)];
    for last in [1, 99] {
        let lines: String = [write(1), write(2), read(2), read(last)]
            .into_iter()
            .flat_map(|[asked, answered]| [("invoke", asked), ("ok", answered)])
            .enumerate()
            .map(|(index, (kind, value))| {
                let process = index / 4;
                format!("{{\"index\": {index}, \"type\": \"{kind}\", \"process\": {process}, \"value\": [{value}]}}\n")
            })
            .collect();
        let history = History::parse(&lines).unwrap();
        for linearizable_keys in [false, true] {
            let report = check(&history, Workload::RwRegister, &Opts { linearizable_keys, ..Opts::default() });
            println!("reads 2, then {last}, linearizable_keys {linearizable_keys}: {:?}", report.valid);
        }
    }
}
RUST
expect_lines seen <<'END'
reads 2, then 1, linearizable_keys false: True
reads 2, then 1, linearizable_keys true: False
reads 2, then 99, linearizable_keys false: True
reads 2, then 99, linearizable_keys true: True
END
