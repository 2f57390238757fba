//! A cluster of real processes in a temporary directory: starts, stops, kills and restarts its members, asks them
//! through the command line or the client crate. Every process ends with the test; a test that fails prints the logs.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::wire::DumpEntry;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

/// A member that is asked to stop is gone after this long: seconds, on a loaded machine too.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The system chooses the port.
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// Time between two looks for the line that says that a member serves.
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How much of each log a failed test prints.
const LOG_LINES: usize = 200;

/// Members that know each other, and the directory they live in.
#[derive(Debug)]
pub(crate) struct TestCluster {
    // Dropped in this order: no process outlives its directory.
    nodes: BTreeMap<String, TestNode>,
    directory: TempDir,
}

/// One member, running or not.
#[derive(Debug)]
struct TestNode {
    /// The flags it was started with, besides name, secret, data directory and address.
    flags: Vec<String>,
    /// Where it listens: chosen by the system at its first start, the same ever after.
    address: SocketAddr,
    process: Option<Process>,
}

impl TestNode {
    fn new(address: SocketAddr, flags: &[&str]) -> Self {
        Self { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), address, process: None }
    }
}

impl TestCluster {
    /// A secret, and nobody who holds it.
    pub(crate) async fn empty() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let cluster = Self { nodes: BTreeMap::new(), directory };
        let output =
            CommandOutput::run(chinwag().args(["secret", "new", "--out"]).arg(cluster.secret_path()), b"")
                .await;
        assert_eq!(output.code, Some(0), "{output:?}");
        cluster
    }

    /// Members with `flags`; the first is the seed of the others, which all come at once. Returns when each knows all and
    /// owns its share.
    pub(crate) async fn start(names: &[&str], flags: &[&str]) -> Self {
        let mut cluster = Self::empty().await;
        let (first, others) = names.split_first().expect("a cluster has a first member");
        cluster.add(first, flags).await;
        let seed = cluster.address(first).to_string();
        let flags = [flags, &["--seed", &seed]].concat();
        let new = |&name: &&str| (name.to_owned(), TestNode::new(ANY_PORT, &flags));
        cluster.launch(others.iter().map(new).collect()).await;
        cluster.wait_until_all_alive().await;
        cluster.wait_until_stable().await;
        cluster
    }

    /// Starts a new member on a port that the system chooses.
    pub(crate) async fn add(&mut self, name: &str, flags: &[&str]) {
        self.add_at(name, ANY_PORT, flags).await;
    }

    /// Starts a new member on `address`.
    pub(crate) async fn add_at(&mut self, name: &str, address: SocketAddr, flags: &[&str]) {
        assert!(!self.nodes.contains_key(name), "{name} is new");
        self.launch(vec![(name.to_owned(), TestNode::new(address, flags))]).await;
    }

    /// Replaces the flags with which a member is restarted.
    pub(crate) fn set_flags(&mut self, name: &str, flags: &[&str]) {
        self.node_mut(name).flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Starts members again, all at once, each on its directory and its port and with the flags it had.
    pub(crate) async fn restart(&mut self, names: &[&str]) {
        let stopped = |&name: &&str| {
            let (name, node) = self.nodes.remove_entry(name).expect("the member was started before");
            assert!(node.process.is_none(), "{name} has been stopped");
            (name, node)
        };
        let nodes = names.iter().map(stopped).collect();
        self.launch(nodes).await;
    }

    /// Starts members, all at once, and waits until each serves.
    async fn launch(&mut self, nodes: Vec<(String, TestNode)>) {
        let spawn = |(name, node): (String, TestNode)| {
            let process = self.spawn(&name, &node);
            (name, node, process)
        };
        let spawned: Vec<_> = nodes.into_iter().map(spawn).collect();
        for (name, mut node, process) in spawned {
            let (process, address) = self.wait_until_serving(&name, &node, process).await;
            node.process = Some(process);
            node.address = address;
            if let Some(flag) = node.flags.iter().position(|it| it == "--http") {
                node.flags[flag + 1] = self.announced_after(&name, "://");
            }
            self.nodes.insert(name, node);
        }
    }

    fn spawn(&self, name: &str, node: &TestNode) -> Process {
        let mut command = self.node_command(name);
        command.arg("--data").arg(self.data_dir(name)).args(&node.flags);
        if !node.flags.iter().any(|flag| flag == "--replicas") {
            command.args(["--listen", &node.address.to_string()]);
        }
        command.stdout(File::create(self.stdout_path(name)).unwrap());
        command.stderr(OpenOptions::new().create(true).append(true).open(self.log_path(name)).unwrap());
        Process::spawn(&mut command)
    }

    /// Waits until the member says that it serves, and where.
    async fn wait_until_serving(
        &self,
        name: &str,
        node: &TestNode,
        mut process: Process,
    ) -> (Process, SocketAddr) {
        let started = Instant::now();
        loop {
            if let Some(address) = parse_listen_address(&read_lossy(&self.stdout_path(name))) {
                return (process, address);
            }
            if process.try_wait().is_some() {
                let log = self.log(name);
                // A hint may follow.
                let port_is_taken = log.lines().rev().take(2).any(|it| it.contains("cannot listen on"));
                assert!(port_is_taken, "{name} did not start:\n{log}");
                // A port that is free between two starts is anybody's: another test may hold it for a while.
                process = self.spawn(name, node);
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{name} does not serve:\n{}", self.log(name));
            sleep(START_POLL_INTERVAL).await;
        }
    }

    /// `chinwag node` with the name and the cluster's secret: the rest is the caller's.
    pub(crate) fn node_command(&self, name: &str) -> Command {
        let mut command = chinwag();
        command.args(["node", "--name", name, "--secret"]).arg(self.secret_path());
        command
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, name: &str) {
        self.process(name).kill();
        self.node_mut(name).process = None;
    }

    /// Ctrl-C; returns how the process ended.
    pub(crate) async fn interrupt(&mut self, name: &str) -> ExitStatus {
        self.stop_with_signal(name, "INT").await
    }

    /// A signal that ends a member in order; returns how the process ended.
    pub(crate) async fn stop_with_signal(&mut self, name: &str, signal: &str) -> ExitStatus {
        self.signal(name, signal).await;
        let status = self.process(name).wait(STOP_TIMEOUT).await;
        self.node_mut(name).process = None;
        status
    }

    /// The polite kill, for every member at the same time; all must end well.
    pub(crate) async fn terminate_all(&mut self) {
        for name in self.names() {
            self.signal(&name, "TERM").await;
        }
        for name in self.names() {
            let status = self.process(&name).wait(STOP_TIMEOUT).await;
            assert_eq!(status.code(), Some(0), "{name} ends well");
            self.node_mut(&name).process = None;
        }
    }

    pub(crate) async fn signal(&self, name: &str, signal: &str) {
        let kill = format!("kill -{signal} {}", self.pid(name));
        let sent = CommandOutput::run(Command::new("sh").args(["-c", &kill]), b"").await;
        assert_eq!(sent.code, Some(0), "{sent:?}");
    }

    /// How a member that cannot go on ended, and what it said.
    pub(crate) async fn wait_for_exit(&mut self, name: &str) -> (ExitStatus, String) {
        let status = self.process(name).wait(WAIT_TIMEOUT).await;
        self.node_mut(name).process = None;
        (status, self.log(name))
    }

    /// Runs `chinwag` with `arguments` against one member, as its users do.
    pub(crate) async fn run(&self, node: &str, arguments: &[&str]) -> CommandOutput {
        self.run_with_input(node, arguments, b"").await
    }

    /// The same with something on standard input.
    pub(crate) async fn run_with_input(&self, node: &str, arguments: &[&str], input: &[u8]) -> CommandOutput {
        let mut command = chinwag();
        command.env("CHINWAG_CONNECT", self.address(node).to_string());
        command.env("CHINWAG_SECRET", self.secret_path());
        CommandOutput::run(command.args(arguments), input).await
    }

    /// A client of these members, in this process; each is tried in turn.
    pub(crate) fn client(&self, nodes: &[&str]) -> Client {
        let addresses: Vec<_> = nodes.iter().map(|name| self.address(name).to_string()).collect();
        Client::connect(&addresses.join(","), self.secret_path()).unwrap()
    }

    /// Everything one member itself holds: its records, and the hints it keeps.
    pub(crate) async fn dump(&self, node: &str) -> Vec<DumpEntry> {
        let client = self.client(&[node]);
        let (mut entries, mut after) = (Vec::new(), None);
        loop {
            let page = client.dump(after).await.expect("a member shows what it holds");
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                client.close().await;
                return entries;
            }
        }
    }

    /// The state of every member as `observer` sees it, by name.
    pub(crate) async fn member_states(&self, observer: &str) -> BTreeMap<String, String> {
        let output = self.run(observer, &["members", "--json"]).await;
        if output.code != Some(0) {
            return BTreeMap::from([(observer.to_owned(), output.stderr)]);
        }
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let members = output.json()["members"].as_array().unwrap().clone();
        members.iter().map(|member| (text(&member["name"]), text(&member["state"]))).collect()
    }

    /// Waits until every running member sees `name` in this state.
    pub(crate) async fn wait_until_seen_as(&self, name: &str, state: &str) {
        for observer in self.running().into_iter().filter(|it| it != name) {
            self.wait_until_seen_by(&observer, name, state).await;
        }
    }

    /// Waits until one member sees another in this state.
    pub(crate) async fn wait_until_seen_by(&self, observer: &str, name: &str, state: &str) {
        wait_until(&format!("{observer} sees {name} as {state}"), async || {
            let seen = self.member_states(observer).await;
            satisfied(seen.get(name).is_some_and(|it| it == state), seen)
        })
        .await;
    }

    /// Waits until every running member sees exactly these members, all alive.
    pub(crate) async fn wait_until_all_alive(&self) {
        let alive = |name: String| (name, "alive".to_owned());
        let wanted: BTreeMap<_, _> = self.names().into_iter().map(alive).collect();
        for observer in self.running() {
            wait_until(&format!("{observer} sees all members alive"), async || {
                let seen = self.member_states(&observer).await;
                satisfied(seen == wanted, seen)
            })
            .await;
        }
    }

    /// Waits until one member hears from all that run, and finds nothing under way.
    pub(crate) async fn wait_until_stable(&self) {
        let running = self.running();
        let client = self.client(&[&running[0]]);
        wait_until("nothing is under way", async || {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let responding = status.members.iter().filter(|it| it.holds.is_some()).count();
            satisfied(responding == running.len() && status.under_way.is_empty(), status)
        })
        .await;
        client.close().await;
    }

    /// The preference list of `key`.
    pub(crate) async fn preference_list(&self, key: &str) -> Vec<String> {
        let node = self.running().first().expect("somebody runs").clone();
        let located = self.run(&node, &["ring", "--key", key, "--json"]).await.json();
        let owners = located["owners"].as_array().unwrap_or_else(|| panic!("{located}"));
        owners.iter().map(|it| it.as_str().unwrap().to_owned()).collect()
    }

    /// All members in name order, running or not.
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    fn running(&self) -> Vec<String> {
        let running = self.nodes.iter().filter(|(_, it)| it.process.is_some());
        running.map(|(name, _)| name.clone()).collect()
    }

    /// The number of a running member's process.
    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.nodes[name].process.as_ref().expect("the member runs").id()
    }

    pub(crate) fn address(&self, name: &str) -> SocketAddr {
        self.nodes[name].address
    }

    /// Where a member that was started with `--http` serves it.
    pub(crate) fn url(&self, name: &str) -> String {
        self.announced_after(name, " serves ")
    }

    /// The address that follows these words in the line with which a member began to serve.
    pub(crate) fn announced_after(&self, name: &str, marker: &str) -> String {
        let stdout = read_lossy(&self.stdout_path(name));
        stdout.split_once(marker).expect("it says so").1.split([',', ')']).next().unwrap().to_owned()
    }

    fn node_mut(&mut self, name: &str) -> &mut TestNode {
        self.nodes.get_mut(name).expect("the test started this member")
    }

    fn process(&mut self, name: &str) -> &mut Process {
        self.node_mut(name).process.as_mut().expect("the member runs")
    }

    /// A path in the cluster's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The file with the cluster's secret.
    pub(crate) fn secret_path(&self) -> PathBuf {
        self.path("cluster.secret")
    }

    /// The data directory of a member.
    pub(crate) fn data_dir(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.data"))
    }

    /// What a member has logged in all of its lives.
    pub(crate) fn log(&self, name: &str) -> String {
        read_lossy(&self.log_path(name))
    }

    /// Its standard output, since its last start.
    fn stdout_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.out"))
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for name in self.nodes.keys() {
            let log = self.log(name);
            let lines: Vec<_> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES)..];
            eprintln!("---- log of {name} (last {} lines)\n{}", tail.len(), tail.join("\n"));
        }
    }
}

/// The address in the line with which a member says that it serves.
fn parse_listen_address(stdout: &str) -> Option<SocketAddr> {
    let (_, rest) = stdout.strip_suffix('\n')?.split_once(" listens on ")?;
    rest.split_once(' ')?.0.parse().ok()
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
