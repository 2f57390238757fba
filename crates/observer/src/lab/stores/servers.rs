//! The server processes of an external store that an experiment starts. Each has its own port and directory,
//! and is crashed, paused and restarted as the scenario directs. All are killed when the experiment ends,
//! however it ends. This module is independent of the kind of store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{ClockOffset, NodeSupervisor};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

use crate::lab::error::ExternalStoreError;

/// How long to wait for a process to accept connections.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a condition is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of final log lines to include in an error.
const LOG_LINES: usize = 5;

/// A shell script that runs the given program and forwards to it the signal names that it reads from stdin.
/// At end of input it kills the program, so the program cannot outlive the process that holds the other end
/// of the pipe.
const WRAPPER_SCRIPT: &str = r#"
"$@" < /dev/null &
while read -r signal; do kill -s "$signal" $!; done
kill -s KILL $!
wait
"#;

/// The server processes, by node name.
#[derive(Debug, Default)]
pub(super) struct ServerProcesses {
    servers: BTreeMap<String, Server>,
}

#[derive(Debug)]
struct Server {
    command: Vec<String>,
    directory: PathBuf,
    /// `None` while the server is crashed.
    running: Option<RunningServer>,
    /// The server's ports. The first is the client port.
    ports: Vec<ReservedPort>,
}

/// Returns the first of `programs` that can be run.
pub(super) fn find_program(programs: &[&'static str]) -> Result<&'static str, ExternalStoreError> {
    let mut reason = io::Error::from(io::ErrorKind::NotFound);
    for program in programs {
        match Command::new(program).arg("--version").output() {
            Ok(_) => return Ok(program),
            Err(error) => reason = error,
        }
    }
    Err(ExternalStoreError::Program { program: programs.join(" or "), source: reason })
}

/// A port on 127.0.0.1 that stays reserved for a server, whether or not the server is running.
#[derive(Debug)]
pub(super) struct ReservedPort {
    pub(super) address: SocketAddr,
    /// Bound but never listening: the operating system does not assign the port to another socket, but the
    /// server can still listen on it.
    _socket: TcpSocket,
}

impl ReservedPort {
    pub(super) fn reserve() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        Ok(Self { address: socket.local_addr()?, _socket: socket })
    }
}

impl ServerProcesses {
    /// Starts a node with `command`, in a directory named after the node below `parent`. The first of `ports`
    /// is its client port.
    pub(super) fn start(
        &mut self,
        node: &str,
        command: Vec<String>,
        ports: Vec<ReservedPort>,
        parent: &Path,
    ) -> Result<(), ExternalStoreError> {
        let server = Server { command, directory: parent.join(node), running: None, ports };
        self.servers.entry(node.to_owned()).or_insert(server).run(node)
    }

    /// Waits until all servers accept client connections.
    pub(super) async fn wait_until_ready(&self) -> Result<(), ExternalStoreError> {
        let deadline = Instant::now() + START_TIMEOUT;
        for (node, server) in &self.servers {
            let address = server.ports[0].address;
            while TcpStream::connect(address).await.is_err() {
                if Instant::now() > deadline {
                    let time = START_TIMEOUT.as_secs();
                    let log = server.log_tail();
                    let what =
                        format!("did not accept connections within {time} s; its log ends with:\n{log}");
                    return Err(ExternalStoreError::Node { member: node.clone(), what });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn server(&mut self, node: &str) -> Result<&mut Server, ExternalStoreError> {
        let unknown = || ExternalStoreError::Node {
            member: node.to_owned(),
            what: "was not started by this experiment".to_owned(),
        };
        self.servers.get_mut(node).ok_or_else(unknown)
    }
}

impl Server {
    fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }

    fn run(&mut self, node: &str) -> Result<(), ExternalStoreError> {
        let running = self.spawn();
        self.running =
            Some(running.map_err(|source| ExternalStoreError::Setup { member: node.to_owned(), source })?);
        Ok(())
    }

    fn spawn(&self) -> io::Result<RunningServer> {
        fs::create_dir_all(&self.directory)?;
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut wrapper = Command::new("sh");
        wrapper.args(["-c", WRAPPER_SCRIPT, "sh"]).args(&self.command).current_dir(&self.directory);
        wrapper.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        // Use a separate process group, so that Ctrl-C reaches only this process, which handles it.
        let mut process = wrapper.process_group(0).spawn()?;
        let pipe = process.stdin.take().expect("standard input is piped");
        let control = ControlPipe { pipe, paused_until: Instant::now() };
        Ok(RunningServer { process, control: Some(Arc::new(Mutex::new(control))) })
    }

    /// Returns the last lines of the server's log.
    fn log_tail(&self) -> String {
        let log = fs::read(self.log_path()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log).into_owned();
        let lines: Vec<&str> = log.lines().rev().take(LOG_LINES).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

/// A running server and its wrapper script. Dropping it kills the server and waits for it to exit.
#[derive(Debug)]
struct RunningServer {
    process: Child,
    /// `None` once the server is being killed.
    control: Option<Arc<Mutex<ControlPipe>>>,
}

#[derive(Debug)]
struct ControlPipe {
    pipe: ChildStdin,
    paused_until: Instant,
}

impl ControlPipe {
    fn signal(&mut self, name: &str) {
        if let Err(error) = writeln!(self.pipe, "{name}") {
            tracing::debug!(%error, name, "failed to signal a server process");
        }
    }
}

fn lock(control: &Mutex<ControlPipe>) -> MutexGuard<'_, ControlPipe> {
    control.lock()
}

impl RunningServer {
    fn pause(&self, lasting: Duration) {
        let Some(control) = &self.control else { return };
        let until = Instant::now() + lasting;
        {
            let mut control = lock(control);
            control.paused_until = control.paused_until.max(until);
            control.signal("STOP");
        }
        let control = Arc::downgrade(control);
        tokio::spawn(async move {
            sleep(lasting).await;
            let Some(control) = control.upgrade() else { return };
            let mut control = lock(&control);
            if control.paused_until <= until {
                control.signal("CONT");
            }
        });
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.control = None;
        if let Err(error) = self.process.wait() {
            tracing::debug!(%error, "failed to wait for a server process");
        }
    }
}

impl NodeSupervisor for ServerProcesses {
    type Error = ExternalStoreError;

    async fn crash(&mut self, node: &str) -> Result<(), ExternalStoreError> {
        self.server(node)?.running = None;
        Ok(())
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), ExternalStoreError> {
        let lost = fs::remove_dir_all(&self.server(node)?.directory);
        lost.map_err(|source| ExternalStoreError::Setup { member: node.to_owned(), source })
    }

    async fn set_clock(&mut self, node: &str, _offset: ClockOffset) -> Result<(), ExternalStoreError> {
        let what = "uses the system clock, which an experiment cannot change".to_owned();
        Err(ExternalStoreError::Node { member: node.to_owned(), what })
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        if let Some(running) = self.servers.get(node).and_then(|server| server.running.as_ref()) {
            running.pause(lasting);
        }
    }

    async fn restart(&mut self, node: &str) -> Result<(), ExternalStoreError> {
        self.server(node)?.run(node)
    }
}
