//! Tests that users' text stays text in a terminal, a shell and a spreadsheet, and that each input has a limit.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use chinwag_text::terminal::is_control;

use crate::layering::sources;
use crate::process::{CommandOutput, chinwag};

/// A text that would clear the screen, reverse the line, and forge a line.
const HOSTILE: &str = "a\x1b[2J\u{9b}\x7f\u{202e}\r\nforged";

const CSV_HEADER: &str = "start_ms,end_ms,client,operation,key,value\n";

/// Runs chinwag in `directory`. `arguments` are separated by spaces.
async fn run(directory: &Path, arguments: &str, input: &str) -> CommandOutput {
    CommandOutput::run(chinwag().current_dir(directory).args(arguments.split(' ')), input.as_bytes()).await
}

#[track_caller]
fn assert_escaped(output: &CommandOutput) {
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), output.stderr);
    assert!(text.contains(r"a\u001b[2J"), "{text:?}");
    assert!(!text.contains(|character| is_control(character) && character != '\n'), "{text:?}");
    assert!(!text.lines().any(|line| line.starts_with("forged")), "{text:?}");
}

#[tokio::test]
async fn names_in_files_cannot_control_the_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let run = async |arguments: &str, input: &str| run(directory.path(), arguments, input).await;
    let name = serde_json::json!(HOSTILE);
    let operation = |id: u64, fields: &str| {
        let common = format!(r#""id":{id},"session":0,"node":{name},"key":{name},"level":"one""#);
        format!(r#"{{"op":{{{common},"intended":{id}0,"sent":{id}0,"done":{id}5,{fields}}}}}"#)
    };
    let history = [
        r#"{"chinwag_history":{"version":3,"run":{"seed":1}}}"#.to_owned(),
        operation(1, r#""kind":"put","value":"v","dot":[9,1],"outcome":"ok""#),
        operation(2, r#""kind":"get","outcome":"not_found""#),
    ]
    .join("\n");
    for command in ["check -", "check - --json", "explain -", "explain - --read 2"] {
        assert_escaped(&run(&format!("experiment {command}"), &history).await);
    }
    let report = run("experiment check - --json", &history).await.json();
    assert_eq!(report["anomalies"]["listed"][0]["key"], HOSTILE);

    let word = HOSTILE.lines().next().unwrap();
    assert_escaped(&run("lab -", &format!("cluster a n=1\nclient x at a\nx put k {word}\nx get k\n")).await);
    assert_escaped(&run("lab -", word).await);
    fs::write(directory.path().join("names.toml"), "\"a\\u001b[2J\\nforged\" = 1").unwrap();
    assert_escaped(&run("experiment run names.toml", "").await);
}

#[tokio::test]
async fn suggested_initial_value_can_be_pasted_into_a_shell() {
    let directory = tempfile::tempdir().unwrap();
    for value in ["'$(echo marker)'", "two words", "nil", "-a"] {
        fs::write(directory.path().join("h.csv"), format!("{CSV_HEADER}0,1,c,get,k,{value}\n")).unwrap();
        let output = run(directory.path(), "experiment check h.csv", "").await;
        let (_, flag) = output.stderr.split_once(", use ").unwrap_or_else(|| panic!("{output:?}"));
        let mut shell = Command::new("sh");
        shell.current_dir(&directory).arg("-c").arg(format!("\"$0\" experiment check h.csv {flag}"));
        let pasted = CommandOutput::run(shell.arg(chinwag().get_program()), b"").await;
        assert!(pasted.text().contains(&format!("registers start with {value}")), "{pasted:?}");
    }
}

#[tokio::test]
async fn exported_tables_have_no_formulas() {
    let directory = tempfile::tempdir().unwrap();
    let history = format!("{CSV_HEADER}0,1,c,get,=1+1,\n2,3,c,get,-1,\n4,5,c,get,\"@a,b\",\n");
    run(directory.path(), "experiment check - --reads-out reads.csv", &history).await.text();
    let reads = fs::read_to_string(directory.path().join("reads.csv")).unwrap();
    assert!([",'=1+1,", ",-1,", ",\"'@a,b\","].iter().all(|key| reads.contains(key)), "{reads}");

    let experiment = "experiment run quiet --duration 200ms --rate 20 --clients 2 --consistency one --json";
    let mut summary = run(directory.path(), experiment, "").await.json();
    summary["treatment"] = "=1+1\x1b".into();
    let table = run(directory.path(), "experiment report - --format csv", &summary.to_string()).await;
    assert!(table.text().contains("\n'=1+1\x1b,") && !table.text().contains("\n="), "{}", table.text());
}

#[tokio::test]
async fn oversized_files_are_rejected_with_their_limit() {
    let directory = tempfile::tempdir().unwrap();
    // The files are sparse, so they take no space.
    for (name, bytes) in [("huge", 33 << 30), ("large", 2 << 30)] {
        File::create(directory.path().join(name)).unwrap().set_len(bytes).unwrap();
    }
    for (arguments, limit) in [
        ("experiment run /dev/zero", "2 MiB"),
        ("experiment run quiet --like huge", "2 MiB"),
        ("experiment run quiet --workload huge", "2 MiB"),
        ("experiment run quiet --trace huge", "32 GiB"),
        ("experiment run quiet --trace large", "4 MiB"),
        ("experiment check huge", "32 GiB"),
        ("experiment check large", "1 GiB"),
        ("experiment check /dev/zero", "16 MiB"),
        ("experiment explain huge", "32 GiB"),
        ("experiment report large", "1 GiB"),
        ("experiment merge large", "1 GiB"),
        ("lab /dev/zero", "16 MiB"),
        ("node --config /dev/zero", "2 MiB"),
        ("auth secret ca --secret /dev/zero", "4 MiB"),
    ] {
        run(directory.path(), arguments, "").await.assert_failed(2, &[&format!("is limited to {limit}; ")]);
    }
    // An endless file of another kind is rejected long before the limit.
    run(directory.path(), "experiment report /dev/zero", "").await.assert_failed(2, &["line 1"]);
    run(directory.path(), "experiment merge /dev/zero", "").await.assert_failed(2, &["shard"]);
}

#[tokio::test]
async fn absurd_magnitudes_are_rejected_with_their_limit() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("t.csv"), "0,put,k\n3155760000,get,k\n").unwrap();
    for (arguments, limit) in [
        ("experiment run quiet --duration 100years", "limit of 30days"),
        ("experiment run quiet --trace t.csv", "limit of 30days"),
        ("experiment run quiet --duration 1day --rate 1000000", "limit of 1000000000 requests"),
        ("experiment run quiet --set workload.probe_until=100years", "limit of 30days"),
        ("experiment run quiet --set replication.anti_entropy=100years", "at most 10years"),
        ("experiment run quiet --records 1000000 --value-bytes 1048576", "limit of 64 GiB"),
        ("experiment run nemesis --duration 29days", "limit of 100000 faults"),
        ("experiment soak --seeds 100000001", "at most 100000000 seeds"),
        ("experiment predict --trials 20000000", "10000000"),
        ("experiment soak --minutes 1e9", "30 days"),
        ("cluster bench --duration 100years", "limit of 30days"),
    ] {
        run(directory.path(), arguments, "").await.assert_failed(2, &[limit]);
    }
}

/// Returns the files that have one of `calls`, apart from those below `exempt`. Tests, benchmarks, comments and reads of the kernel's
/// files do not count.
fn callers(calls: &[&str], exempt: &[&str]) -> Vec<String> {
    let is_call = |line: &str| {
        !line.trim_start().starts_with("//")
            && !line.contains("\"/proc/")
            && calls.iter().any(|call| line.contains(call))
    };
    let files = sources("src").into_iter().chain(sources("crates"));
    files
        .filter(|(path, _)| {
            !path.contains("/benches/") && !exempt.iter().any(|prefix| path.starts_with(prefix))
        })
        .filter_map(|(path, code)| code.lines().any(is_call).then_some(path))
        .collect()
}

#[test]
fn files_are_loaded_only_through_a_limit() {
    // These modules read the files of chinwag itself, of the kernel, or of a server that an experiment has started.
    let exempt = [
        "crates/storage/",
        "crates/server/src/addresses.rs",
        "crates/server/src/kubernetes",
        "crates/protocol/src/socket.rs",
        "crates/adapters/src/stores/servers",
        "src/cli/data/lock/processes.rs",
    ];
    let found = callers(&["fs::read(", "read_to_string(", "pem_file"], &exempt);
    assert!(found.is_empty(), "{found:?} must read through chinwag_text::input");
}

#[test]
fn commands_print_only_through_the_output_module() {
    // These modules print a backup, lines of JSON, or a node's own settings.
    let exempt = [
        "src/cli/output.rs",
        "src/cli/cluster/backup.rs",
        "src/cli/store/inspect.rs",
        "src/cli/study/dev.rs",
        "src/cli/server/node",
    ];
    let found = callers(
        &["(io::stdout())", "(io::stdout(),", "(io::stderr(),", "stdout().lock()", "stderr().lock()"],
        &exempt,
    );
    assert!(found.is_empty(), "{found:?} must print through cli::output");
}
