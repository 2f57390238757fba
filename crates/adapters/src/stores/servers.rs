//! The server processes of an external store that an experiment starts. Each has its own port and directory,
//! and is crashed, paused and restarted as the scenario directs. All are killed when the experiment ends,
//! however it ends. This module is independent of the kind of store.
//!
//! Every local user can connect to 127.0.0.1 and read a command line. A server therefore needs a login, whose secret
//! is in a file that only the owner can read.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{ClockOffset, NodeSupervisor, TcpRelay};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

use crate::error::ExternalStoreError;

mod listener;
pub(super) mod shared_port;

pub(super) use listener::LocalListener;

/// How long to wait for a process to accept connections.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a condition is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of final log lines to include in an error.
const LOG_LINES: usize = 5;

/// The shell script that runs a server, forwards signals, and kills the server when this process exits.
const WRAPPER_SCRIPT: &str = include_str!("servers/supervise.sh");

/// Creates a node's directory if it is missing. Only the owner has access, because servers store their secrets there.
pub(super) fn create_private_directory(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Writes `text` to a new file that only the owner can read, and returns the file's absolute path. The file is in
/// `parent`, beside the directories of the nodes, and so survives the loss of a node's disk.
pub(super) fn write_secret(parent: &Path, name: &str, text: &str) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let path = parent.canonicalize()?.join(name);
    File::options().write(true).create_new(true).mode(0o600).open(&path)?.write_all(text.as_bytes())?;
    Ok(path)
}

/// Creates the error for a failed preparation that concerns all nodes.
pub(super) fn cluster_setup_error(source: io::Error) -> ExternalStoreError {
    ExternalStoreError::Setup { member: "the local cluster".to_owned(), source }
}

/// The server processes by node name, and the network between them.
#[derive(Debug, Default)]
pub(super) struct ServerProcesses {
    servers: BTreeMap<String, Server>,
    relays: Vec<TcpRelay>,
    /// Bound but never listening: the operating system does not assign these ports to other sockets, but a
    /// server can still listen on them.
    reserved_ports: Vec<TcpSocket>,
}

#[derive(Debug)]
struct Server {
    command: Vec<String>,
    directory: PathBuf,
    /// `None` while the server is crashed.
    running: Option<RunningServer>,
    /// The `HOST:PORT` on which the server accepts clients.
    address: String,
}

impl ServerProcesses {
    pub(super) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Keeps `relay` open for as long as the servers exist, and returns its address.
    pub(super) fn add_relay(&mut self, relay: TcpRelay) -> SocketAddr {
        self.relays.push_mut(relay).address()
    }

    /// Reserves a port on 127.0.0.1, which stays reserved while its server is down.
    pub(super) fn reserve_port(&mut self) -> io::Result<SocketAddr> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        self.reserved_ports.push_mut(socket).local_addr()
    }

    /// Starts a node with `command`, in a directory named after the node below `parent`. The node will serve
    /// clients on `address`.
    pub(super) fn start(
        &mut self,
        node: &str,
        command: Vec<String>,
        address: String,
        parent: &Path,
    ) -> Result<(), ExternalStoreError> {
        let server = Server { command, directory: parent.join(node), running: None, address };
        self.servers.entry(node.to_owned()).or_insert(server).run(node)
    }

    /// Waits until all servers accept client connections.
    pub(super) async fn wait_until_ready(&mut self) -> Result<(), ExternalStoreError> {
        let deadline = Instant::now() + START_TIMEOUT;
        for (node, server) in &mut self.servers {
            while TcpStream::connect(&server.address).await.is_err() {
                let failure = if server.has_exited() {
                    "exited during its startup".to_owned()
                } else if Instant::now() > deadline {
                    format!("did not accept connections within {} s", START_TIMEOUT.as_secs())
                } else {
                    sleep(POLL_INTERVAL).await;
                    continue;
                };
                let what = format!("{failure}; its log ends with:\n{}", server.log_tail());
                return Err(ExternalStoreError::Node { member: node.clone(), what });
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
    fn has_exited(&mut self) -> bool {
        self.running.as_mut().is_none_or(|running| matches!(running.process.try_wait(), Ok(Some(_))))
    }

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
        create_private_directory(&self.directory)?;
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
