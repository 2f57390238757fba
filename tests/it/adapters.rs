//! Tests the adapter protocol, the conformance test and `chinwag lag` with the toy store in the folder `adapters`.

use std::assert_matches;
use std::fs::{self, File};
use std::io::BufReader;
use std::process::Command;

use chinwag_history::history::{History, OperationOutcome};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::lag::LagProcess;
use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};
use crate::stores::processes_in;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RUN: &str = "experiment run --nodes 3 --records 4 --rate 80 --reads 0.6 --json";

/// Returns a command that runs in `directory`, and whose last argument is the toy adapter with `options`.
fn with_toy(directory: &TempDir, arguments: &str, options: &str) -> Command {
    let mut command = chinwag();
    command
        .args(arguments.split(' '))
        .arg(format!("exec:python3 -BS '{ROOT}/tests/it/adapters/toy_adapter.py' {options}"));
    command
        .current_dir(directory)
        .env("TMPDIR", directory.path())
        .env("PYTHONPATH", format!("{ROOT}/crates/adapters/python"));
    command
}

/// Runs a command to its end, and checks that the command leaves no process behind.
async fn run_toy(arguments: &str, options: &str) -> (CommandOutput, TempDir) {
    let directory = TempDir::new().unwrap();
    let output = CommandOutput::run(&mut with_toy(&directory, arguments, options), &[]).await;
    wait_until("all processes have exited", async || satisfied(processes_in(directory.path()) == 0, &output))
        .await;
    (output, directory)
}

#[cfg(feature = "long")]
#[tokio::test]
async fn only_delayed_replicas_are_stale_in_both_data_models() {
    let check = async |model| {
        let arguments = format!("{RUN} --duration 3s --deletes 0.3 --set links.latency=300ms --store");
        let (output, _directory) = run_toy(&arguments, model).await;
        let summary: Value = serde_json::from_str(output.text()).unwrap();
        assert_eq!(summary["model"], model);
        assert_eq!(summary["configuration"]["store_version"], "1.2");
        assert_eq!(summary["configuration"]["write_consistency"], "async");
        let [replica, primary] = [0, 1].map(|index| &summary["treatments"][index]);
        assert_eq!((&primary["treatment"], &primary["stale"]["rate"]), (&json!("primary"), &json!(0.0)));
        // The primary reaches node1 through `peers`, and node2 through `advertised_port`.
        let is_stale = |node: usize| replica["nodes"][node]["stale"]["rate"].as_f64().unwrap() > 0.2;
        assert_eq!([0, 1, 2].map(is_stale), [false, true, true], "{}", replica["nodes"]);
    };
    join_all(["register", "siblings"].map(check)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn versions_of_a_store_decide_every_stale_read_and_every_lost_update() {
    let arguments = "experiment run --nodes 3 --records 1 --closed --clients 4 --workload f --duration 500ms \
                     --consistency replica --set links.latency=20ms --json --store";
    let summary = run_toy(arguments, "ordered").await.0.json();
    let ordered = &summary["results"]["all_seeds"]["whole_run"];
    for measure in ["stale", "lost"] {
        assert!(
            ordered[measure]["count"].as_u64() > Some(0) && ordered[measure]["uncertain"] == 0,
            "{ordered}"
        );
    }
    assert_eq!(ordered["lost_to_unknown_cause"]["count"], 0);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn failed_adapter_ends_the_run_and_keeps_the_history() {
    let check = async |(failure, message)| {
        let (output, directory) = run_toy(&format!("{RUN} --duration 10m --store"), failure).await;
        output.assert_failed(2, &[message]);
        let after = |marker| output.stderr.lines().find_map(|line| line.strip_prefix(marker)).unwrap();
        let path = directory.path().join(after("The history up to the failure is in ").trim_end_matches('.'));
        let operations = History::read(BufReader::new(File::open(path).unwrap())).unwrap().operations;
        let value = after("  | failing during the put of ");
        let put = operations.iter().find(|operation| operation.value.as_deref() == Some(value)).unwrap();
        assert_matches!(put.outcome, OperationOutcome::Unknown { .. }, "{failure}: {put:?}");
        assert!(operations.iter().any(|operation| operation.is_answered()), "{failure}");
    };
    let failures = [
        ("exit", "exited unexpectedly (exit status: 3)"),
        ("hang", "did not respond to `ping`"),
        ("garbage", "not a response: \"connected!\""),
        ("wrong-id", "the id 1, but no pending request has that id"),
    ];
    join_all(failures.map(check)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn unreadable_replica_is_neither_a_violation_nor_a_success() {
    let check = async |(unreadable, first)| {
        let (output, _directory) = run_toy(&format!("{RUN} --duration 1s --store"), unreadable).await;
        let reason = format!("undecided: the final read of {first} failed: ValueError: unreadable");
        assert!(output.code == Some(4) && output.stderr.contains(&reason), "{output:?}");
        assert!(output.json()["operations"].as_u64() > Some(0), "{output:?}");
    };
    join_all([("node0 node1 node2", "node0"), ("node2", "node2")].map(check)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn conformance_test_finds_each_mistake_and_no_other() {
    let check = async |(options, level, expected): (&str, &str, &[(&str, &str)])| {
        let (output, _directory) =
            run_toy(&format!("experiment adapter test --json --consistency {level}"), options).await;
        assert_eq!(output.code, Some(if expected.is_empty() { 0 } else { 5 }), "{options}: {output:?}");
        let report = output.json();
        let found: Vec<_> =
            report["checks"].as_array().unwrap().iter().filter(|it| it["verdict"] != "passed").collect();
        assert_eq!(found.len(), expected.len(), "{options}: {found:?}");
        for (result, (check, reason)) in found.iter().zip(expected) {
            assert!(
                result["check"] == *check && result["reason"].as_str().unwrap().contains(reason),
                "{result}"
            );
        }
    };
    let cases: [(_, _, &[_]); _] = [
        ("siblings", "replica", &[]),
        ("retry unpinned", "primary", &[("lost-reply", "again"), ("pinned-reads", "node1 did not serve")]),
        ("not-applied", "replica", &[("lost-reply", "store applied"), ("late-reply", "store applied")]),
        ("reuse", "primary", &[("slow-read", "`next` returned the value of `slow`")]),
    ];
    join_all(cases.map(check)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn setup_errors_name_their_remedy() {
    let (output, directory) = run_toy("experiment run --consistency one --store", "").await;
    output.assert_failed(2, &["toy does not support", "one of: replica, primary"]);

    fs::write(directory.path().join("pymongo.py"), "raise ImportError('not installed')").unwrap();
    let newer = r#"exec:sh -c 'read -r _; echo "$0"; read -r _' '{"id":1,"status":"ok","protocol":2,"name":"x","read_levels":[],"write_levels":[]}'"#;
    for (store, message) in [
        ("mongodb", "pip install 'pymongo"),
        ("exec:./absent", "cannot run `./absent`"),
        ("exec:", "expected a program"),
        (newer, "protocol version 2"),
    ] {
        let mut command = chinwag();
        command
            .args(["experiment", "run", "--store", store])
            .current_dir(&directory)
            .env("PYTHONPATH", directory.path());
        CommandOutput::run(&mut command, &[]).await.assert_failed(2, &[message]);
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn system_python_finds_libraries_in_the_environment_that_the_hint_names() {
    let home = TempDir::new().unwrap();
    let python = async |arguments: &[&str]| {
        let output =
            CommandOutput::run(Command::new("python3").args(arguments).current_dir(&home), &[]).await;
        output.text().trim().to_owned()
    };
    let system_python = python(&["-c", "import sys; print(sys._base_executable)"]).await;
    let environment = ".local/share/chinwag/python";
    python(&["-m", "venv", "--without-pip", environment]).await;
    let library = fs::read_dir(home.path().join(environment).join("lib")).unwrap().next().unwrap().unwrap();
    fs::write(library.path().join("site-packages/pymongo.py"), "raise ImportError('found')").unwrap();

    let mut command = chinwag();
    command
        .args(["lag", "mongodb://127.0.0.1:1"])
        .env("HOME", home.path())
        .env("CHINWAG_PYTHON", system_python);
    let hint = format!("-m venv ~/{environment} && ~/{environment}/bin/python");
    CommandOutput::run(&mut command, &[]).await.assert_failed(2, &["| found", &hint]);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn lag_reports_a_stuck_replica_and_cleans_up() {
    let start_server = async || {
        let mut command = Command::new("python3");
        command.args([&format!("{ROOT}/tests/it/adapters/toy_server.py"), "0"]);
        let (server, port) = Process::spawn_until_output(&mut command, "listening on port ").await;
        (server, format!("127.0.0.1:{}", port.trim()))
    };
    // The servers do not know each other, so the replica never receives a write.
    let ((_primary_server, primary), (mut replica_server, replica)) =
        tokio::join!(start_server(), start_server());
    let directory = TempDir::new().unwrap();
    let store = format!("toy://{primary},{replica}");
    let mut command =
        with_toy(&directory, "lag --listen 127.0.0.1:0 --interval 50ms --max-lag 100ms --json", &store);
    let mut lag = LagProcess::start(&mut command, directory.path()).await;
    lag.wait_for("behind_seconds", &replica, |seconds| seconds > Some(0.3)).await;
    lag.wait_for("stale_immediate_reads_total", &replica, |reads| reads > Some(3.0)).await;
    replica_server.kill();
    lag.wait_for("behind_seconds", &replica, |seconds| seconds.is_none()).await;

    let (code, report) = lag.stop().await;
    assert_eq!((code, &report["primaries"]), (Some(5), &json!([primary])), "{report}");
    assert!(report["replicas"][0]["lag"]["max"]["at_most_ms"].is_null(), "{report}");
    assert!(directory.path().join("closed").exists());
}

#[cfg(feature = "long")]
#[tokio::test]
async fn password_is_removed_from_the_errors_of_an_adapter() {
    let (output, _directory) = run_toy("lag", "quote-url toy://app:s3cret@127.0.0.1:1").await;
    output.assert_failed(2, &["cannot open toy://app:PASSWORD@"]);
    assert!(!output.stderr.contains("s3cret"), "{output:?}");
}
