//! Tests of signals that arrive while a command is still starting. A named pipe in place of the secret holds the command
//! at that point.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

const NODE: &[&str] = &["node", "--name", "a", "--listen", "127.0.0.1:0"];
const GATEWAY: &[&str] = &["gateway", "--connect", "127.0.0.1:9", "--http", "127.0.0.1:0"];

/// Starts `command` with `arguments`, and returns once it waits for its secret. Also returns the pipe for the secret.
async fn start_held(cluster: &TestCluster, mut command: Command, arguments: &[&str]) -> (Process, File) {
    let pipe = cluster.path("pipe");
    fs::remove_file(&pipe).ok();
    CommandOutput::run(Command::new("mkfifo").args(["-m", "600"]).arg(&pipe), b"").await.text();
    let output = File::create(cluster.path("output")).unwrap();
    command.args(arguments).arg("--secret").arg(&pipe).current_dir(cluster.path(""));
    command.stdin(File::open("/dev/null").unwrap()).stdout(output.try_clone().unwrap()).stderr(output);
    let process = Process::spawn(&mut command);
    (process, File::options().write(true).open(pipe).unwrap())
}

#[tokio::test]
async fn server_stops_during_its_start_and_postpones_a_reload() {
    let cluster = TestCluster::empty().await;
    for (arguments, signal) in [(NODE, "TERM"), (NODE, "INT"), (GATEWAY, "TERM")] {
        let (mut process, _pipe) = start_held(&cluster, chinwag(), arguments).await;
        process.signal(signal);
        assert!(process.wait(WAIT_TIMEOUT).await.success(), "{arguments:?}: {signal}");
    }

    let (process, mut pipe) = start_held(&cluster, chinwag(), NODE).await;
    process.signal("HUP");
    // The reload reads the secret again.
    fs::remove_file(cluster.path("pipe")).unwrap();
    fs::copy(cluster.secret_path(), cluster.path("pipe")).unwrap();
    pipe.write_all(&fs::read(cluster.secret_path()).unwrap()).unwrap();
    drop(pipe);
    wait_until("the node reloads", async || {
        let output = fs::read_to_string(cluster.path("output")).unwrap();
        satisfied(output.contains("reloaded the configuration"), output)
    })
    .await;
}

#[cfg(all(feature = "long", target_os = "linux"))]
#[tokio::test]
async fn every_command_honors_sigterm_as_process_1() {
    let cluster = TestCluster::empty().await;
    for (arguments, code) in
        [(NODE, 0), (GATEWAY, 0), (&["cluster", "init", "--connect", "127.0.0.1:9"], 143)]
    {
        let mut container = Command::new("unshare");
        container.args(["--map-root-user", "--pid", "--kill-child"]).arg(chinwag().get_program());
        let (mut process, _pipe) = start_held(&cluster, container, arguments).await;
        let init = fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.id())).unwrap();
        CommandOutput::run(Command::new("sh").args(["-c", &format!("kill -TERM {init}")]), b"").await.text();
        assert_eq!(process.wait(WAIT_TIMEOUT).await.code(), Some(code), "{arguments:?}");
    }
}
