//! Tests of the client's locks, and that `chinwag register lock` never releases a lock while a process of its command
//! is running.

use std::assert_matches;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chinwag_client::{Client, LeaseLost, LockError};

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

/// A shell command that starts a daemon whose parent exits at once, and records the daemon's pid. In the long
/// suite, which may use `setsid`, the daemon also has its own session.
const DAEMON: &str = if cfg!(feature = "long") {
    "(setsid sh -c 'echo $$ > daemon; exec tail -f /dev/null' &)"
} else {
    "(sh -c 'echo $$ > daemon; exec tail -f /dev/null' &)"
};

async fn single_node() -> TestCluster {
    TestCluster::start(&["a"], &["--n", "1"]).await
}

/// Runs `script` under a lock in the cluster's directory.
fn lock(cluster: &TestCluster, script: &str) -> Process {
    let mut command = chinwag();
    command.current_dir(cluster.path("")).env("CHINWAG_CONNECT", cluster.address("a").to_string());
    Process::spawn(command.args(["register", "lock", "job", "--lease", "1m", "--", "sh", "-c", script]))
}

/// Waits for a line in a file of the cluster's directory, and removes the file.
async fn take_line(cluster: &TestCluster, file: &str) -> String {
    let read = || std::fs::read_to_string(cluster.path(file)).unwrap_or_default();
    wait_until(file, async || satisfied(read().ends_with('\n'), read())).await;
    let line = read().trim().to_owned();
    std::fs::remove_file(cluster.path(file)).unwrap();
    line
}

async fn kill(signal: &str, pids: &str) {
    CommandOutput::run(Command::new("sh").args(["-c", &format!("kill -{signal} {pids}")]), b"").await.text();
}

/// Returns the state letter of a process, or `None` if it has exited.
fn process_state(pid: &str) -> Option<char> {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid).join("stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|&state| state != 'Z')
}

/// Returns a client of the bucket `locks`, which the first `chinwag register lock` creates.
async fn lock_client(cluster: &TestCluster) -> Client {
    cluster.run("a", &["register", "lock", "first", "--", "true"]).await.text();
    cluster.client(&["a"]).bucket("locks")
}

#[tokio::test]
async fn a_client_lock_excludes_the_command_until_it_is_released() {
    let cluster = single_node().await;
    let client = lock_client(&cluster).await;
    let first = client.lock("job").lease(Duration::from_secs(600)).holder("the test").await.unwrap();
    let first_token = first.fencing_token();
    assert_matches!(client.lock("job").wait(Duration::ZERO).await, Err(LockError::TimedOut));
    let contender = cluster.run("a", &["register", "lock", "job", "--wait", "0s", "--", "true"]).await;
    contender.assert_failed(5, &["held by the test"]);

    first.release().await.unwrap();
    let second = client.lock("job").wait(Duration::ZERO).await.unwrap();
    assert!(second.fencing_token() > first_token);
}

#[tokio::test]
async fn an_expired_lease_is_taken_over_and_cannot_release_its_successor() {
    let cluster = single_node().await;
    let client = lock_client(&cluster).await;
    let expired = client.lock("job").lease(Duration::from_secs(1)).await.unwrap();
    let mut successor = client.lock("job").lease(Duration::from_secs(8)).await.unwrap();
    assert!(successor.fencing_token() > expired.fencing_token());

    expired.release().await.unwrap();
    assert!(client.read("job").await.unwrap().is_some());
    client.delete_register("job").await.unwrap();
    assert_eq!(successor.keep_alive().await, LeaseLost::Taken);
}

#[tokio::test]
async fn signals_are_forwarded_to_the_command() {
    let cluster = single_node().await;
    // 40 is a real-time signal.
    let signals = ["USR1", "USR2", "ALRM", "XCPU", "40", "TERM"];
    let traps = signals.map(|signal| format!("trap 'echo {signal} > got' {signal};")).concat();
    let script = format!("{traps} echo > ready; until [ -e stop ]; do sleep 0.05; done; exit 9");
    let mut holder = lock(&cluster, &script);
    take_line(&cluster, "ready").await;
    for signal in signals {
        kill(signal, &holder.id().to_string()).await;
        assert_eq!(take_line(&cluster, "got").await, signal);
    }
    std::fs::write(cluster.path("stop"), "").unwrap();
    assert_eq!(holder.wait(WAIT_TIMEOUT).await.code(), Some(9));
}

#[tokio::test]
async fn descendants_are_killed_when_the_command_dies_of_a_signal() {
    let cluster = single_node().await;
    let mut holder = lock(&cluster, &format!("{DAEMON}; tail -f /dev/null"));
    let daemon = take_line(&cluster, "daemon").await;
    kill("USR1", &holder.id().to_string()).await;
    assert_eq!((holder.wait(WAIT_TIMEOUT).await.code(), process_state(&daemon)), (Some(138), None));
}

#[tokio::test]
async fn the_lock_is_held_until_background_processes_end() {
    let cluster = single_node().await;
    let mut holder = lock(&cluster, &format!("{DAEMON}; echo $$ > command; exit 5"));
    let daemon = take_line(&cluster, "daemon").await;
    let command = take_line(&cluster, "command").await;
    wait_until("the command ends", async || satisfied(process_state(&command).is_none(), &command)).await;
    cluster
        .run("a", &["register", "lock", "job", "--wait", "0s", "--", "true"])
        .await
        .assert_failed(5, &["held by"]);
    kill("TERM", &daemon).await;
    assert_eq!(holder.wait(WAIT_TIMEOUT).await.code(), Some(5));
}

#[tokio::test]
async fn the_command_dies_with_a_killed_lock_or_supervisor() {
    for (kills_lock, kills_supervisor) in [(true, false), (false, true), (true, true)] {
        let cluster = single_node().await;
        let daemon = if kills_lock && kills_supervisor { "echo $$ > daemon" } else { DAEMON };
        let holder = lock(&cluster, &format!("{daemon}; echo $$ $PPID > pids; exec tail -f /dev/null"));
        let daemon = take_line(&cluster, "daemon").await;
        let pids = take_line(&cluster, "pids").await;
        let (command, supervisor) = pids.split_once(' ').unwrap();
        let targets =
            [kills_supervisor.then(|| supervisor.to_owned()), kills_lock.then(|| holder.id().to_string())];
        kill("KILL", &Vec::from_iter(targets.into_iter().flatten()).join(" ")).await;
        wait_until("all have ended", async || {
            let states = [command, &daemon].map(process_state);
            satisfied(states == [None, None], states)
        })
        .await;
    }
}

#[tokio::test]
async fn a_suspended_lock_suspends_its_processes() {
    let cluster = single_node().await;
    let holder = lock(&cluster, &format!("{DAEMON}; tail -f /dev/null"));
    let pids = [take_line(&cluster, "daemon").await, holder.id().to_string()];
    for (signal, expected) in [("TSTP", 'T'), ("CONT", 'S')] {
        kill(signal, &pids[1]).await;
        wait_until(signal, async || {
            let states = pids.each_ref().map(|pid| process_state(pid));
            satisfied(states == [Some(expected); 2], states)
        })
        .await;
    }
}
