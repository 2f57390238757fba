//! Tests that an experiment that violates an invariant prints a replay command, and that the command works
//! unmodified.

use std::path::Path;

use crate::process::{CommandOutput, chinwag};

/// A scenario that leaves a node down, so that the replicas cannot converge.
const LEFT_DOWN: &str = r#"
name = "left down"
duration = "4s"
replication.require_convergence = true
[[step]]
at = "500ms"
pause = { node = "node0", for = "300ms" }
[[step]]
at = "1s"
crash = "node2"
[[step]]
at = "2s"
links = { drop = 0.05 }
"#;
const FLAGS: [&str; 6] = ["--nodes", "4", "--rate", "30", "--clients", "2"];

/// Runs a command in `directory`, asserts that it reports an invariant violation, and returns its output.
async fn run_expecting_violation(directory: &Path, arguments: &[&str]) -> String {
    let mut command = chinwag();
    command.current_dir(directory).args(arguments);
    let output = CommandOutput::run(&mut command, b"").await;
    assert_eq!(output.code, Some(5), "{output:?}");
    String::from_utf8(output.stdout).expect("what is printed here is text")
}

/// Returns the lines that begin with `prefix`, without that prefix.
fn lines_with_prefix<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.strip_prefix(prefix)).collect()
}

/// Runs every replay command in `report`, and asserts that each reports the same violation. Returns the
/// number of commands.
async fn replay_all(directory: &Path, report: &str, violation: &str) -> usize {
    let replays = lines_with_prefix(report, "  replay: chinwag ");
    for replay in &replays {
        let mut arguments: Vec<&str> = replay.split(' ').collect();
        arguments.push("--no-shrink");
        let again = run_expecting_violation(directory, &arguments).await;
        assert_eq!(lines_with_prefix(&again, "seed "), [violation], "{replay}");
    }
    replays.len()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn printed_commands_replay_the_violation_and_its_shrunk_form() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    std::fs::write(directory.path().join("down.toml"), LEFT_DOWN).expect("a file can be written");
    let arguments = [&["experiment", "run", "down.toml", "--seed", "3"], &FLAGS[..]].concat();
    let report = run_expecting_violation(directory.path(), &arguments).await;
    let violation = lines_with_prefix(&report, "seed ")[0];
    assert!(violation.starts_with("3 failed: converged: on node2: "), "{report}");
    assert!(report.contains("1 of 3 faults, 1 of 2 clients, "), "{report}");

    let before_shrinking =
        report.lines().take_while(|line| !line.contains(" shrinking runs, ")).collect::<Vec<_>>().join("\n");
    assert_eq!(replay_all(directory.path(), &before_shrinking, violation).await, 1);
    let shrunk = lines_with_prefix(&report, "  replay: chinwag ")[1];
    let again = run_expecting_violation(directory.path(), &shrunk.split(' ').collect::<Vec<_>>()).await;
    assert!(lines_with_prefix(&again, "seed ")[0].starts_with("3 failed: converged: on node2: "), "{again}");
    assert!(again.contains("1 of 1 faults, 1 of 1 clients, "), "{again}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn soak_stops_at_first_violation() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    std::fs::write(directory.path().join("down.toml"), LEFT_DOWN).expect("a file can be written");
    let arguments =
        [&["experiment", "soak", "down.toml", "--minutes", "5", "--no-shrink"], &FLAGS[..]].concat();
    let report = run_expecting_violation(directory.path(), &arguments).await;
    assert!(report.contains("a seed failed"), "{report}");
    let violations = lines_with_prefix(&report, "seed ");
    assert!(violations[0].contains(" failed: converged: on node2: "), "{report}");
    assert_eq!(replay_all(directory.path(), &report, violations[0]).await, 1);
}
