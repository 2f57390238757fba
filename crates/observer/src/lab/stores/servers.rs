//! The processes of a store that is started for an experiment: each on a port and in a directory of its own, crashed,
//! paused and restarted as the scenario says, and gone when the experiment is, whatever ends it. It refuses to know what they are.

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

use super::StoreError;

/// A process that takes no connection by then never will.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a condition is looked at.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// So much of the end of a log is told.
const LOG_LINES: usize = 5;

/// Runs the program it is given and sends it the signals it reads, until there is no more to read: then it kills the
/// program. So nothing outlives whoever holds the other end of the pipe, however that ends.
const KEEPER: &str = r#"
"$@" < /dev/null &
while read -r signal; do kill -s "$signal" $!; done
kill -s KILL $!
wait
"#;

/// Processes by the names of their members.
#[derive(Debug, Default)]
pub(super) struct Servers {
    servers: BTreeMap<String, Server>,
}

#[derive(Debug)]
struct Server {
    command: Vec<String>,
    directory: PathBuf,
    /// `None` while it is crashed.
    running: Option<Running>,
    /// The first is where it takes clients.
    ports: Vec<Port>,
}

/// The first of these programs that can be run.
pub(super) fn program(programs: &[&'static str]) -> Result<&'static str, StoreError> {
    let mut reason = io::Error::from(io::ErrorKind::NotFound);
    for program in programs {
        match Command::new(program).arg("--version").output() {
            Ok(_) => return Ok(program),
            Err(error) => reason = error,
        }
    }
    Err(StoreError::Program { program: programs.join(" or "), source: reason })
}

/// A port of 127.0.0.1 that is kept for a process, whether or not it runs.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) address: SocketAddr,
    /// Bound and never listening: the system gives the port to nobody else, and lets the process listen there.
    _socket: TcpSocket,
}

impl Port {
    pub(super) fn keep() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        Ok(Self { address: socket.local_addr()?, _socket: socket })
    }
}

impl Servers {
    /// Starts a member that takes clients at the first of `ports` by its command line, in a directory of its name below `parent`.
    pub(super) fn start(
        &mut self,
        member: &str,
        command: Vec<String>,
        ports: Vec<Port>,
        parent: &Path,
    ) -> Result<(), StoreError> {
        let server = Server { command, directory: parent.join(member), running: None, ports };
        self.servers.entry(member.to_owned()).or_insert(server).run(member)
    }

    /// Waits until all take clients.
    pub(super) async fn ready(&self) -> Result<(), StoreError> {
        let deadline = Instant::now() + START_TIMEOUT;
        for (member, server) in &self.servers {
            let address = server.ports[0].address;
            while TcpStream::connect(address).await.is_err() {
                if Instant::now() > deadline {
                    let (time, log) = (START_TIMEOUT.as_secs(), server.last_words());
                    let what = format!("takes no connection after {time} s; it last wrote:\n{log}");
                    return Err(StoreError::Member { member: member.clone(), what });
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    fn server(&mut self, member: &str) -> Result<&mut Server, StoreError> {
        let unknown = || StoreError::Member { member: member.to_owned(), what: "is not run here".to_owned() };
        self.servers.get_mut(member).ok_or_else(unknown)
    }
}

impl Server {
    fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    fn run(&mut self, member: &str) -> Result<(), StoreError> {
        let running = self.spawn();
        self.running =
            Some(running.map_err(|source| StoreError::Room { member: member.to_owned(), source })?);
        Ok(())
    }

    fn spawn(&self) -> io::Result<Running> {
        fs::create_dir_all(&self.directory)?;
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut keeper = Command::new("sh");
        keeper.args(["-c", KEEPER, "sh"]).args(&self.command).current_dir(&self.directory);
        keeper.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        // Ctrl-C is for us to act upon.
        let mut process = keeper.process_group(0).spawn()?;
        let pipe = process.stdin.take().expect("it was asked for");
        let orders = Orders { pipe, paused_until: Instant::now() };
        Ok(Running { process, orders: Some(Arc::new(Mutex::new(orders))) })
    }

    /// The end of what it wrote.
    fn last_words(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log).into_owned();
        let lines: Vec<&str> = log.lines().rev().take(LOG_LINES).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

/// A process with its keeper. Dropped, it is killed and waited for.
#[derive(Debug)]
struct Running {
    process: Child,
    /// `None` once it is being killed.
    orders: Option<Arc<Mutex<Orders>>>,
}

#[derive(Debug)]
struct Orders {
    pipe: ChildStdin,
    paused_until: Instant,
}

impl Orders {
    fn signal(&mut self, name: &str) {
        if let Err(error) = writeln!(self.pipe, "{name}") {
            tracing::debug!(%error, name, "a signal was not sent");
        }
    }
}

fn lock(orders: &Mutex<Orders>) -> MutexGuard<'_, Orders> {
    orders.lock()
}

impl Running {
    fn pause(&self, lasting: Duration) {
        let Some(orders) = &self.orders else { return };
        let until = Instant::now() + lasting;
        {
            let mut orders = lock(orders);
            orders.paused_until = orders.paused_until.max(until);
            orders.signal("STOP");
        }
        let orders = Arc::downgrade(orders);
        tokio::spawn(async move {
            sleep(lasting).await;
            let Some(orders) = orders.upgrade() else { return };
            let mut orders = lock(&orders);
            if orders.paused_until <= until {
                orders.signal("CONT");
            }
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.orders = None;
        if let Err(error) = self.process.wait() {
            tracing::debug!(%error, "a process cannot be waited for");
        }
    }
}

impl NodeSupervisor for Servers {
    type Error = StoreError;

    async fn crash(&mut self, node: &str) -> Result<(), StoreError> {
        self.server(node)?.running = None;
        Ok(())
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), StoreError> {
        let lost = fs::remove_dir_all(&self.server(node)?.directory);
        lost.map_err(|source| StoreError::Room { member: node.to_owned(), source })
    }

    async fn set_clock(&mut self, node: &str, _offset: ClockOffset) -> Result<(), StoreError> {
        let what = "has the machine's clock".to_owned();
        Err(StoreError::Member { member: node.to_owned(), what })
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        if let Some(running) = self.servers.get(node).and_then(|server| server.running.as_ref()) {
            running.pause(lasting);
        }
    }

    async fn restart(&mut self, node: &str) -> Result<(), StoreError> {
        self.server(node)?.run(node)
    }
}
