//! End-to-end tests of `chinwag experiment check`, `chinwag experiment explain` and `chinwag experiment predict`: exit codes, anomaly names
//! and the line numbers of errors.

use std::path::PathBuf;

use serde_json::Value;

use crate::process::{CommandOutput, chinwag};

fn history_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("crates/history/tests/histories").join(name)
}

async fn run_check(name: &str, extra_arguments: &[&str]) -> CommandOutput {
    CommandOutput::run(
        chinwag().args(["experiment", "check"]).arg(history_path(name)).args(extra_arguments),
        b"",
    )
    .await
}

fn stdout_text(output: &CommandOutput) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[tokio::test]
async fn anomaly_is_reported_with_its_operations_and_exits_with_5() {
    let output = run_check("read-your-writes.jsonl", &[]).await;
    assert_eq!(output.code, Some(5), "{}", output.stderr);
    let expected = "read-your-writes: 1\n  key k: get 2 missed put 1, which the same session had completed 10 ms earlier\n";
    assert!(stdout_text(&output).contains(&format!("{expected}\n")), "{}", stdout_text(&output));

    let output = run_check("monotonic-writes.jsonl", &["--json"]).await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["anomalies"]["counts"], serde_json::json!({ "monotonic-writes": 1 }));
    assert_eq!(report["anomalies"]["listed"][0]["operations"], serde_json::json!([4, 1, 2]));
}

#[tokio::test]
async fn a_clean_history_exits_with_0() {
    for model in ["siblings", "register"] {
        let output = run_check("clean.jsonl", &["--model", model]).await;
        assert_eq!(output.code, Some(0), "{}", stdout_text(&output));
        assert!(stdout_text(&output).starts_with("no anomaly found\n"), "{}", stdout_text(&output));
    }
    // Only the requested properties are checked.
    assert_eq!(run_check("stale.jsonl", &["--metrics", "causal"]).await.code, Some(0));
}

#[tokio::test]
async fn undecided_verdict_exits_with_4_in_every_format() {
    // The value 1 is written twice, so only a search can decide whether the final read is valid.
    let history = ["write 1", "write 2", "write 1", "read 1"].map(|operation| {
        let operation = operation.replace(' ', "\t");
        format!("0\t:invoke\t:{operation}\n0\t:ok\t:{operation}\n")
    });
    let history = history.concat();
    let run = async |extra_arguments: &[&str]| {
        CommandOutput::run(
            chinwag().args(["experiment", "check", "-"]).args(extra_arguments),
            history.as_bytes(),
        )
        .await
    };
    let output = run(&["--budget", "1"]).await;
    assert_eq!(output.code, Some(4), "{}{}", stdout_text(&output), output.stderr);
    assert!(stdout_text(&output).starts_with("undecided: "), "{}", stdout_text(&output));
    let output = run(&["--budget", "1", "--json"]).await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.code, &report["verdict"]), (Some(4), &"undecided".into()));
    assert_eq!(run(&[]).await.code, Some(0));
}

#[tokio::test]
async fn every_third_party_history_format_is_checked() {
    let expected = [
        ("elle-cli-register.json", 0, "no anomaly"),
        ("elle-cli-set.jsonl", 0, "elements                           1 attempted; 1 stable"),
        ("etcd-robustness.json", 5, "not checked                        1 operation such as leases"),
        ("jepsen-0.1.log", 0, "no anomaly"),
        ("jepsen-0.2.log", 5, "key 0: get 7 missed put 2, which was acknowledged earlier"),
        ("jepsen-0.3-history.edn", 5, "key 7: get 8 missed put 6, which was acknowledged 0.4 ms earlier"),
        ("jepsen-history.txt", 0, "no anomaly"),
        ("jepsen-set-full.edn", 5, "3 attempted; 1 stable (0 initially stale), 1 lost, 1 never read"),
        ("knossos-cas-register.edn", 5, "\nmonotonic-reads: 1\n"),
        ("knossos-mutex.edn", 5, "\nlinearizability: 1\n"),
        ("list-append.edn", 5, "\nlinearizability: 1\n"),
        ("maelstrom-broadcast.edn", 0, "stale reads of counters and sets are anomalies only with --strict"),
        ("maelstrom-pn-counter.edn", 5, "final get 5 returned 4, but the acknowledged increments require 3"),
        ("maelstrom-lin-kv.edn", 0, "no anomaly"),
        ("porcupine-etcd.log", 0, "no anomaly"),
        ("porcupine-kv.txt", 5, "key \"3\": get 9 missed put 7, which was acknowledged earlier"),
        ("register.csv", 5, "key cart: get 4 missed put 3, which was acknowledged 3 ms earlier"),
    ];
    let folder = history_path("tools");
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), expected.len(), "each file has its verdict here");
    for (name, code, expected_text) in expected {
        let output =
            CommandOutput::run(chinwag().args(["experiment", "check"]).arg(folder.join(name)), b"").await;
        assert_eq!(output.code, Some(code), "{name}: {}{}", stdout_text(&output), output.stderr);
        let lines = format!("\n{}", stdout_text(&output));
        assert!(lines.contains(expected_text), "{name}: {lines}");
    }
}

#[tokio::test]
async fn history_of_transactions_is_rejected() {
    let edn = b"{:process 0 :type :ok :f :txn :value [[:append 1 1] [:r 1 [1 99]]]}";
    let output = CommandOutput::run(chinwag().args(["experiment", "check", "-"]), edn).await;
    output.assert_failed(2, &["contains transactions", "with Elle"]);
}

#[tokio::test]
async fn reads_csv_has_a_verdict_for_every_read() {
    let folder = tempfile::tempdir().unwrap();
    let table = folder.path().join("reads.csv");
    let output = run_check("stale.jsonl", &["--reads-out", table.to_str().unwrap()]).await;
    assert_eq!(output.code, Some(5), "{}", output.stderr);
    let expected =
        "id,sent_ms,level,key,stale,writes_missed,age_ms\n2,20,one,k,true,1,10\n3,40,one,k,false,0,\n";
    assert_eq!(std::fs::read_to_string(&table).unwrap(), expected);
}

#[tokio::test]
async fn malformed_line_is_reported_and_exits_with_2() {
    let output = run_check("malformed.jsonl", &[]).await;
    assert_eq!((output.code, output.stdout.as_slice()), (Some(2), b"".as_slice()));
    assert!(output.stderr.contains("malformed.jsonl: line 3: EOF while parsing"), "{}", output.stderr);

    let edn = b"{:process 0 :type :invoke :f :read}\n{:process 1 :type :ok :f :read}";
    let output = CommandOutput::run(chinwag().args(["experiment", "check", "-"]), edn).await;
    assert_eq!(output.code, Some(2));
    assert!(
        output.stderr.starts_with("error: -: line 2: the response has no matching invocation"),
        "{}",
        output.stderr
    );

    let output = CommandOutput::run(chinwag().args(["experiment", "check", "-"]), b"what is this\n").await;
    assert_eq!(output.code, Some(2));
    assert!(output.stderr.contains("no operation found"), "{}", output.stderr);
    assert_eq!(run_check("no-such-file", &[]).await.code, Some(2));
}

#[tokio::test]
async fn third_party_logs_are_checked_as_registers() {
    let output = run_check("jepsen.edn", &[]).await;
    assert_eq!(output.code, Some(5));
    assert!(stdout_text(&output).contains("stale: 1\n"), "{}", stdout_text(&output));
    assert_eq!(run_check("porcupine.txt", &[]).await.code, Some(0));
    assert_eq!(run_check("jepsen.log", &[]).await.code, Some(5));
}

#[tokio::test]
async fn clock_bound_excuses_staleness_within_it() {
    assert_eq!(run_check("stale.jsonl", &["--clock-bound", "1ms"]).await.code, Some(5));
    assert_eq!(run_check("stale.jsonl", &["--clock-bound", "5ms"]).await.code, Some(0));
}

#[tokio::test]
async fn explain_describes_stale_reads_and_rejects_other_operations() {
    let explain = async |extra_arguments: &[&str]| {
        CommandOutput::run(
            chinwag().args(["experiment", "explain"]).arg(history_path("stale.jsonl")).args(extra_arguments),
            b"",
        )
        .await
    };
    let listed = explain(&[]).await;
    assert_eq!(listed.code, Some(0), "{}", listed.stderr);
    assert!(
        stdout_text(&listed).contains("\n  2       1  10.0 ms  k    the history has no trace"),
        "{}",
        stdout_text(&listed)
    );
    let output = explain(&["--read", "2", "--json"]).await;
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&document["write"]["id"], &document["cause"]["kind"]), (&1.into(), &"not_traced".into()));
    let fresh = explain(&["--read", "3"]).await;
    assert_eq!(fresh.code, Some(1));
    assert!(stdout_text(&fresh).contains("was not stale"), "{}", stdout_text(&fresh));
    for (read, expected_text) in [("1", "is a put"), ("77", "operation 77 does not exist")] {
        let rejected = explain(&["--read", read]).await;
        assert_eq!(rejected.code, Some(2));
        assert!(rejected.stderr.contains(expected_text), "{}", rejected.stderr);
    }
}

#[tokio::test]
async fn predict_is_deterministic_and_accepts_flags_or_a_history() {
    let predict = || async {
        let flags = [
            "experiment",
            "predict",
            "--fit",
            "lnkd-ssd",
            "--coordinator=separate",
            "--r",
            "1",
            "--w",
            "1",
            "--trials",
            "20000",
            "--json",
        ];
        CommandOutput::run(chinwag().args(flags), b"").await
    };
    let first = predict().await;
    let second = predict().await;
    assert_eq!((first.code, &first.stdout), (Some(0), &second.stdout));
    let document: Value = serde_json::from_slice(&first.stdout).unwrap();
    let fresh = document[0]["predictions"][0]["fresh_immediately"].as_f64().unwrap();
    assert!((fresh - 0.974).abs() < 0.01, "{fresh}");

    let output = CommandOutput::run(
        chinwag().args(["experiment", "predict"]).arg("--from").arg(history_path("clean.jsonl")),
        b"",
    )
    .await;
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(
        stdout_text(&output).starts_with("no read can be compared with a prediction\n"),
        "{}",
        stdout_text(&output)
    );
    let output = CommandOutput::run(
        chinwag().args(["experiment", "predict"]).arg("--from").arg(history_path("malformed.jsonl")),
        b"",
    )
    .await;
    assert_eq!(output.code, Some(2));
    assert!(output.stderr.contains("malformed.jsonl: line 3: EOF while parsing"), "{}", output.stderr);

    let output =
        CommandOutput::run(chinwag().args(["experiment", "predict", "--r", "4", "--w", "1"]), b"").await;
    assert_eq!(output.code, Some(2));
    assert!(output.stderr.contains("R is 4, but must be from 1 to N (3)"), "{}", output.stderr);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn commands_default_to_the_latest_run_unless_one_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let run = async |arguments: &[&str]| {
        CommandOutput::run(chinwag().current_dir(directory.path()).args(arguments), b"").await
    };
    let readers = [
        &["experiment", "check"][..],
        &["experiment", "explain"],
        &["experiment", "report", "--format", "csv"],
        &["experiment", "predict", "--from"],
    ];
    for reader in readers {
        run(reader).await.assert_failed(2, &["no experiment results found in chinwag-out", "chinwag demo"]);
    }

    std::fs::write(directory.path().join("short.toml"), "name = \"short\"\nduration = \"2s\"\n").unwrap();
    for seed in ["1", "2"] {
        run(&[
            "experiment",
            "run",
            "short.toml",
            "--seed",
            seed,
            "--rate",
            "50",
            "--clients",
            "4",
            "--r",
            "1",
        ])
        .await
        .text();
    }
    let runs = std::fs::read_dir(directory.path().join("chinwag-out")).unwrap();
    let mut runs: Vec<_> =
        runs.map(|entry| format!("chinwag-out/{}", entry.unwrap().file_name().display())).collect();
    runs.sort_unstable();
    let [earlier, latest] = runs.as_slice() else { panic!("two runs left {runs:?}") };
    for reader in readers {
        let output = run(reader).await;
        assert_eq!(output.stderr, format!("using the latest run: {latest}\n"), "{output:?}");
        assert_ne!(output.code, Some(2), "{output:?}");
        let named = run(&[reader, &[latest.as_str()]].concat()).await;
        assert_eq!((named.stdout, named.stderr), (output.stdout, String::new()));
    }
    let seed = run(&["experiment", "report", earlier, "--format", "json"]).await.json()["seed"].clone();
    assert_eq!(seed, 1, "the earlier one");
}
