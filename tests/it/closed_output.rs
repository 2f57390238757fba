//! Tests that exit codes and shutdown stay correct when a command's output pipe or terminal is closed.

use std::process::{Command, Stdio};

use crate::cluster::TestCluster;
use crate::process::{Process, WAIT_TIMEOUT, chinwag};

/// Runs a command whose standard output is a closed pipe, and returns its exit code.
async fn run_with_closed_stdout(command: &mut Command) -> Option<i32> {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    Process::spawn(command.stdout(writer).stderr(Stdio::null())).wait(WAIT_TIMEOUT).await.code()
}

#[tokio::test]
async fn closed_stdout_does_not_change_the_exit_code() {
    let history = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/history/tests/histories/lost-update.jsonl");
    assert_eq!(
        run_with_closed_stdout(chinwag().args(["experiment", "check", history])).await,
        Some(5),
        "there is an anomaly in it"
    );

    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let client_command = |arguments: &[&str]| {
        let mut command = chinwag();
        command.env("CHINWAG_CONNECT", cluster.address("a").to_string());
        command.env("CHINWAG_SECRET", cluster.secret_path()).args(arguments);
        command
    };
    assert_eq!(run_with_closed_stdout(&mut client_command(&["get", "absent", "--json"])).await, Some(1));
    assert_eq!(
        run_with_closed_stdout(&mut client_command(&["cluster", "dump"])).await,
        Some(0),
        "it has read enough"
    );
    let commands = cluster.path("commands");
    std::fs::write(&commands, "put one 1\nnonsense\nput two 2\n").unwrap();
    let mut console = client_command(&["console"]);
    console.stdin(std::fs::File::open(&commands).unwrap());
    assert_eq!(run_with_closed_stdout(&mut console).await, Some(2), "one of them failed");
    assert_eq!(cluster.dump("a").await.len(), 2, "and the others were carried out");
}

/// This happens when a node logs to a closed terminal, or to a program that has exited.
#[tokio::test]
async fn node_keeps_running_when_its_log_pipe_is_closed() {
    let cluster = TestCluster::start(&["a"], &[]).await;
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = cluster.node_command("b");
    command.args(["--listen", "127.0.0.1:0", "--seed-node", &cluster.address("a").to_string(), "--data"]);
    let _b = Process::spawn(command.arg(cluster.data_dir("b")).stdout(Stdio::null()).stderr(writer));
    cluster.wait_until_seen_by("a", "b", "alive").await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn node_shuts_down_gracefully_when_its_terminal_closes() {
    let cluster = TestCluster::start(&["a"], &[]).await;
    let mut terminal = Command::new("script");
    // Reset SIGHUP to its default: a node keeps running if it starts with the signal ignored, as under nohup.
    let line = format!(
        "exec env --default-signal=HUP {:?} node --name b --listen 127.0.0.1:0 --seed-node {}",
        chinwag().get_program(),
        cluster.address("a")
    );
    terminal.args(["--command", &line, "/dev/null"]).current_dir(cluster.path(""));
    let mut terminal = Process::spawn(terminal.stdin(Stdio::piped()).stdout(Stdio::null()));
    cluster.wait_until_seen_as("b", "alive").await;
    cluster.run("a", &["cluster", "status", "--wait"]).await;
    terminal.kill();
    cluster.wait_until_seen_as("b", "left").await;
}
