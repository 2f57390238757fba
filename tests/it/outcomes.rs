//! What a command's exit code promises: never more than was done, whoever reads its output and however it is disturbed.

use std::process::{Command, Stdio};

use crate::cluster::Cluster;
use crate::process::{LIMIT, Process, chinwag};

/// Runs a command whose output nobody reads; how it ended.
async fn unread(command: &mut Command) -> Option<i32> {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    Process::spawn(command.stdout(writer).stderr(Stdio::null())).end(LIMIT).await.code()
}

#[tokio::test]
async fn a_reader_that_leaves_early_changes_no_verdict() {
    let history = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/history/tests/histories/lost-update.jsonl");
    assert_eq!(unread(chinwag().args(["check", history])).await, Some(1), "there is an anomaly in it");

    let cluster = Cluster::start(&["a"], &["--n", "1"]).await;
    let ask = |arguments: &[&str]| {
        let mut command = chinwag();
        command.env("CHINWAG_CONNECT", cluster.address("a").to_string());
        command.env("CHINWAG_SECRET", cluster.secret()).args(arguments);
        command
    };
    assert_eq!(unread(&mut ask(&["get", "absent", "--json"])).await, Some(1));
    assert_eq!(unread(&mut ask(&["dump"])).await, Some(0), "it has read enough");
    let commands = cluster.path("commands");
    std::fs::write(&commands, "put one 1\nnonsense\nput two 2\n").unwrap();
    let mut console = ask(&["console"]);
    console.stdin(std::fs::File::open(&commands).unwrap());
    assert_eq!(unread(&mut console).await, Some(2), "one of them failed");
    assert_eq!(cluster.dump("a").await.len(), 2, "and the others were carried out");
}

/// As when it logs to a terminal that is closed, or to a program that has ended.
#[tokio::test]
async fn a_member_whose_log_nobody_reads_goes_on() {
    let cluster = Cluster::start(&["a"], &[]).await;
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = cluster.node("b");
    command.args(["--listen", "127.0.0.1:0", "--seed", &cluster.address("a").to_string(), "--data"]);
    let _b = Process::spawn(command.arg(cluster.data("b")).stdout(Stdio::null()).stderr(writer));
    cluster.seen_by("a", "b", "alive").await;
}

#[tokio::test]
async fn a_member_says_goodbye_when_its_terminal_closes() {
    if !crate::process::is_installed("script") {
        return;
    }
    let (cluster, mut terminal) = (Cluster::start(&["a"], &[]).await, Command::new("script"));
    // A member that is started with the signal ignored, as tests under nohup are, goes on.
    let line = format!(
        "exec env --default-signal=HUP {:?} node --name b --listen 127.0.0.1:0 --seed {}",
        chinwag().get_program(),
        cluster.address("a")
    );
    terminal.args(["--command", &line, "/dev/null"]).current_dir(cluster.path(""));
    let mut terminal = Process::spawn(terminal.stdin(Stdio::piped()).stdout(Stdio::null()));
    cluster.seen_as("b", "alive").await;
    cluster.run("a", &["status", "--wait"]).await;
    terminal.kill();
    cluster.seen_as("b", "left").await;
}
