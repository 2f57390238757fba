//! The test harness for a cluster of real processes in a temporary directory. It starts, stops, kills and
//! restarts nodes, and sends them requests through the command line or the client library. All processes end
//! with the test, and a failed test prints their logs.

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

/// How long a node may take to stop after a signal. It allows for a loaded machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Lets the operating system choose the port.
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// The interval at which a starting node's output is checked for its startup line.
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of lines of each log that a failed test prints.
const LOG_LINES: usize = 200;

/// A cluster of node processes, and their temporary directory.
#[derive(Debug)]
pub(crate) struct TestCluster {
    // Fields are dropped in this order, so no process outlives its directory.
    nodes: BTreeMap<String, TestNode>,
    directory: TempDir,
    /// Environment variables for all nodes.
    pub(crate) environment: Vec<(&'static str, String)>,
}

/// One node, running or stopped.
#[derive(Debug)]
struct TestNode {
    /// The node's flags, other than its name, secret, data directory and address.
    flags: Vec<String>,
    /// The listen address. It is fixed by the first start, and reused on restarts.
    address: SocketAddr,
    process: Option<Process>,
}

impl TestNode {
    fn new(address: SocketAddr, flags: &[&str]) -> Self {
        Self { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), address, process: None }
    }
}

impl TestCluster {
    /// Creates a cluster with a secret and no nodes.
    pub(crate) async fn empty() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let cluster = Self { nodes: BTreeMap::new(), directory, environment: Vec::new() };
        let output = CommandOutput::run(
            chinwag().args(["auth", "secret", "new", "--out"]).arg(cluster.secret_path()),
            b"",
        )
        .await;
        assert_eq!(output.code, Some(0), "{output:?}");
        cluster
    }

    /// Starts nodes with `flags`. The first is the seed of the others, which start concurrently. Returns when
    /// all nodes see each other as alive and rebalancing has finished.
    pub(crate) async fn start(names: &[&str], flags: &[&str]) -> Self {
        let mut cluster = Self::empty().await;
        let (first, others) = names.split_first().expect("a cluster has a first member");
        cluster.add(first, flags).await;
        let seed = cluster.address(first).to_string();
        let flags = [flags, &["--seed-node", &seed]].concat();
        let new = |&name: &&str| (name.to_owned(), TestNode::new(ANY_PORT, &flags));
        cluster.launch(others.iter().map(new).collect()).await;
        cluster.wait_until_all_alive().await;
        cluster.wait_until_stable().await;
        cluster
    }

    /// Starts a new node on a port that the operating system chooses.
    pub(crate) async fn add(&mut self, name: &str, flags: &[&str]) {
        self.add_at(name, ANY_PORT, flags).await;
    }

    /// Starts a new node on `address`. A node without seeds creates a cluster.
    pub(crate) async fn add_at(&mut self, name: &str, address: SocketAddr, flags: &[&str]) {
        self.add_waiting(name, address, flags).await;
        if !flags.contains(&"--seed-node") {
            // In the mode `accept`, a command verifies the node with the cluster secret.
            let is_certificate = |flag: &&&str| flag.starts_with("--tls-") && !flags.contains(&"accept");
            let init = ["cluster", "init"].iter().chain(flags.iter().filter(is_certificate));
            self.run(name, &Vec::from_iter(init.copied())).await.text();
        }
    }

    /// Starts a new node on `address`, and creates no cluster.
    pub(crate) async fn add_waiting(&mut self, name: &str, address: SocketAddr, flags: &[&str]) {
        assert!(!self.nodes.contains_key(name), "{name} is new");
        self.launch(vec![(name.to_owned(), TestNode::new(address, flags))]).await;
    }

    /// Replaces the flags with which a node is restarted.
    pub(crate) fn set_flags(&mut self, name: &str, flags: &[&str]) {
        self.node_mut(name).flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Replaces the address at which a node is restarted.
    pub(crate) fn set_address(&mut self, name: &str, address: SocketAddr) {
        self.node_mut(name).address = address;
    }

    /// Restarts stopped nodes concurrently, each with its previous data directory, port and flags.
    pub(crate) async fn restart(&mut self, names: &[&str]) {
        let stopped = |&name: &&str| {
            let (name, node) = self.nodes.remove_entry(name).expect("the member was started before");
            assert!(node.process.is_none(), "{name} has been stopped");
            (name, node)
        };
        let nodes = names.iter().map(stopped).collect();
        self.launch(nodes).await;
    }

    /// Saves a copy of a stopped node's data directory, with the commands of the backup guide.
    pub(crate) async fn save_data(&self, name: &str) {
        self.run_guide_section("## Save a node's data directory", name).await;
    }

    /// Replaces a stopped node's data directory with its saved copy, with the commands of the backup guide.
    pub(crate) async fn restore_data(&self, name: &str) {
        self.run_guide_section("## Restore a node", name).await;
    }

    /// Runs the first shell block below `heading` in the backup guide, on the data directory of `name`.
    async fn run_guide_section(&self, heading: &str, name: &str) {
        let (_, section) = include_str!("../../docs/how-to/backup.md").split_once(heading).unwrap();
        let script = section.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap();
        let mut shell = Command::new("sh");
        CommandOutput::run(shell.args(["-ec", script]).env("DATA", self.data_dir(name)), b"").await.text();
    }

    /// Starts nodes concurrently, and waits until each is serving.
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

    /// Waits until the node prints its startup line. Returns the process and its address.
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
                // The last line may be a hint that follows the error.
                let port_is_taken = log.lines().rev().take(2).any(|it| it.contains("cannot listen on"));
                assert!(port_is_taken, "{name} did not start:\n{log}");
                // Another test may briefly hold the port while it is free between two starts.
                process = self.spawn(name, node);
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{name} does not serve:\n{}", self.log(name));
            sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Returns a `chinwag node` command with the name and the cluster secret. The caller adds the other
    /// flags.
    pub(crate) fn node_command(&self, name: &str) -> Command {
        let mut command = chinwag();
        command.args(["node", "--name", name, "--secret"]).arg(self.secret_path());
        command.envs(self.environment.iter().cloned());
        command
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, name: &str) {
        self.process(name).kill();
        self.node_mut(name).process = None;
    }

    /// Stops a node with SIGINT, and returns its exit status.
    pub(crate) async fn interrupt(&mut self, name: &str) -> ExitStatus {
        self.stop_with_signal(name, "INT").await
    }

    /// Sends a signal that shuts a node down gracefully, and returns its exit status.
    pub(crate) async fn stop_with_signal(&mut self, name: &str, signal: &str) -> ExitStatus {
        self.signal(name, signal);
        let status = self.process(name).wait(STOP_TIMEOUT).await;
        self.node_mut(name).process = None;
        status
    }

    /// Sends SIGTERM to all nodes at once, and asserts that each exits successfully.
    pub(crate) async fn terminate_all(&mut self) {
        for name in self.names() {
            self.signal(&name, "TERM");
        }
        for name in self.names() {
            let status = self.process(&name).wait(STOP_TIMEOUT).await;
            assert_eq!(status.code(), Some(0), "{name} ends well");
            self.node_mut(&name).process = None;
        }
    }

    pub(crate) fn signal(&self, name: &str, signal: &str) {
        self.nodes[name].process.as_ref().expect("the member runs").signal(signal);
    }

    /// Stops all threads of a node until it gets the signal `CONT`.
    pub(crate) fn pause(&self, name: &str) {
        self.nodes[name].process.as_ref().expect("the member runs").pause();
    }

    /// Waits for a node to exit by itself. Returns its exit status and its log.
    pub(crate) async fn wait_for_exit(&mut self, name: &str) -> (ExitStatus, String) {
        let status = self.process(name).wait(WAIT_TIMEOUT).await;
        self.node_mut(name).process = None;
        (status, self.log(name))
    }

    /// Runs the `chinwag` command line with `arguments`, connected to one node.
    pub(crate) async fn run(&self, node: &str, arguments: &[&str]) -> CommandOutput {
        self.run_with_input(node, arguments, b"").await
    }

    /// Runs the `chinwag` command line with `arguments` and `input` on standard input, connected to one node.
    pub(crate) async fn run_with_input(&self, node: &str, arguments: &[&str], input: &[u8]) -> CommandOutput {
        let mut command = chinwag();
        command.env("CHINWAG_CONNECT", self.address(node).to_string());
        command.env("CHINWAG_SECRET", self.secret_path());
        CommandOutput::run(command.args(arguments), input).await
    }

    /// Returns a library client that tries these nodes in order.
    pub(crate) fn client(&self, nodes: &[&str]) -> Client {
        let addresses: Vec<_> = nodes.iter().map(|name| self.address(name).to_string()).collect();
        Client::connect(&addresses.join(","), self.secret_path()).unwrap()
    }

    /// Returns everything that one node stores locally: its records and its hints.
    pub(crate) async fn dump(&self, node: &str) -> Vec<DumpEntry> {
        let client = self.client(&[node]);
        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let page = client.admin().dump(after).await.expect("a member shows what it holds");
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                client.close().await;
                return entries;
            }
        }
    }

    /// Returns each member's state in the membership list of `observer`, by name.
    pub(crate) async fn member_states(&self, observer: &str) -> BTreeMap<String, String> {
        let output = self.run(observer, &["cluster", "members", "--json"]).await;
        if output.code != Some(0) {
            return BTreeMap::from([(observer.to_owned(), output.stderr)]);
        }
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let members = output.json()["members"].as_array().unwrap().clone();
        members.iter().map(|member| (text(&member["name"]), text(&member["state"]))).collect()
    }

    /// Waits until every other running node sees `name` in this state.
    pub(crate) async fn wait_until_seen_as(&self, name: &str, state: &str) {
        for observer in self.running().into_iter().filter(|it| it != name) {
            self.wait_until_seen_by(&observer, name, state).await;
        }
    }

    /// Waits until `observer` sees `name` in this state.
    pub(crate) async fn wait_until_seen_by(&self, observer: &str, name: &str, state: &str) {
        wait_until(&format!("{observer} sees {name} as {state}"), async || {
            let seen = self.member_states(observer).await;
            satisfied(seen.get(name).is_some_and(|it| it == state), seen)
        })
        .await;
    }

    /// Waits until every running node's membership list contains exactly this cluster's nodes, all alive.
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

    /// Waits until all running nodes respond to a status request and no rebalancing is in progress.
    pub(crate) async fn wait_until_stable(&self) {
        let running = self.running();
        let client = self.client(&[&running[0]]);
        wait_until("nothing is under way", async || {
            let status = client.admin().status().await.map_err(|error| error.to_string())?;
            let responding = status.members.iter().filter(|it| it.usage.is_some()).count();
            satisfied(responding == running.len() && status.in_progress.is_empty(), status)
        })
        .await;
        client.close().await;
    }

    /// Returns the preference list of `key`.
    pub(crate) async fn preference_list(&self, key: &str) -> Vec<String> {
        let node = self.running().first().expect("somebody runs").clone();
        let located = self.run(&node, &["cluster", "ring", "--key", key, "--json"]).await.json();
        let owners = located["owners"].as_array().unwrap_or_else(|| panic!("{located}"));
        owners.iter().map(|it| it.as_str().unwrap().to_owned()).collect()
    }

    /// Returns the sorted names of all nodes, running or stopped.
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    fn running(&self) -> Vec<String> {
        let running = self.nodes.iter().filter(|(_, it)| it.process.is_some());
        running.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the process id of a running node.
    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.nodes[name].process.as_ref().expect("the member runs").id()
    }

    pub(crate) fn address(&self, name: &str) -> SocketAddr {
        self.nodes[name].address
    }

    /// Returns the gateway URL of a node that was started with `--http`.
    pub(crate) fn url(&self, name: &str) -> String {
        self.announced_after(name, " serves ")
    }

    /// Returns the address that follows `marker` in a node's startup line.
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

    /// Returns a path in the cluster's temporary directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path of the cluster secret.
    pub(crate) fn secret_path(&self) -> PathBuf {
        self.path("cluster.secret")
    }

    /// Returns a node's data directory.
    pub(crate) fn data_dir(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.data"))
    }

    /// Returns a node's log, across all of its restarts.
    pub(crate) fn log(&self, name: &str) -> String {
        read_lossy(&self.log_path(name))
    }

    /// Returns the path of the file that holds a node's standard output since its last start.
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

/// Parses the listen address from a node's startup line.
fn parse_listen_address(stdout: &str) -> Option<SocketAddr> {
    let (_, rest) = stdout.strip_suffix('\n')?.split_once(" listens on ")?;
    rest.split_once(' ')?.0.parse().ok()
}

fn read_lossy(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
