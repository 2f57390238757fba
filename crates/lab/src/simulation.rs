//! The interpreter: executes commands on one cluster, which is simulated except in `chinwag dev`.
//!
//! `nodes`, `operator`, `network`, `single_messages`, `clients` and `settle` change the cluster or let time pass.
//! `inspect`, `expect`, `staleness` and `snapshot` send no messages and change no node, so they cannot
//! affect a run.

mod clients;
mod connection;
mod expect;
mod inspect;
mod network;
mod nodes;
mod operator;
mod request;
mod settle;
mod single_messages;
mod snapshot;
mod staleness;
mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_node::membership::{KeySpace, NodeId, Preset};
use chinwag_node::topology::StorageId;
use chinwag_node::{Config, buckets};
use chinwag_sim::SimCluster;
use clients::LabClient;
pub(crate) use connection::Process;
use network::Network;
use nodes::LabNode;
pub use nodes::ProcessState;
use parking_lot::Mutex;
pub use snapshot::{ClientSnapshot, LabSnapshot, LinkSnapshot, NodeSnapshot};
pub use stores::{KeySnapshot, VersionSnapshot};
use tokio::time::{Instant, sleep};

use crate::diagram::Diagram;
use crate::failure::{Failure, FailureCode};
use crate::history::LabHistory;
use crate::language::command::{Assertion, ClusterSpec, Command, TimeCommand};
use crate::messages::{DiagramNote, MessageLog, MessageTopic, SharedTraffic, Traffic, Transit};
use crate::names::Names;
use crate::session::{CommandOutput, OutputFile};
use crate::text::{join, key_values, millis, seconds};

/// The resolution of simulated time.
const TICK: Duration = Duration::from_millis(1);
/// The longest interval between two checks of a condition. The interval starts at one tick, and doubles.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// How long a new cluster may take to form.
const FORMATION_LIMIT: Duration = Duration::from_mins(1);
/// How long `step` and `deliver` wait for a message.
const STEP_LIMIT: Duration = Duration::from_secs(10);

/// One cluster with its clients, from a `cluster` command to the next.
pub(crate) struct Simulation {
    spec: ClusterSpec,
    cluster: SimCluster,
    nodes: BTreeMap<String, LabNode>,
    clients: BTreeMap<String, LabClient>,
    network: Network,
    traffic: SharedTraffic,
    /// The data directories that were lost, and with which a node can therefore never vote again.
    lost_disks: BTreeSet<(NodeId, StorageId)>,
    /// The time in the history at which each node's disk was last erased.
    erasures_ns: BTreeMap<String, u64>,
    history: LabHistory,
    /// The goals of the challenge, if the cluster belongs to one, each with its text.
    goals: Vec<(String, Assertion)>,
    /// The output of the current command.
    output: CommandOutput,
    last_text: String,
    /// The output of the last command other than `judge`, whose own output repeats the goals.
    judged_text: String,
    last_result: Option<Result<Reply, Failure>>,
    /// The client, the key and the result of each request, in the order of their ends.
    results: Vec<(String, String, Result<Reply, Failure>)>,
}

/// The result of a command that succeeded.
#[derive(Debug, Clone)]
enum Reply {
    /// The sorted values that a get returned.
    Values {
        key: String,
        values: Vec<String>,
        /// Describes a conflicting delete, and the staleness bound that the get has proven.
        notes: Vec<String>,
    },
    Done(String),
}

impl Simulation {
    /// Starts the nodes, and waits until the cluster has formed.
    pub(crate) async fn start(spec: ClusterSpec) -> Result<Self, Failure> {
        Self::start_on(SimCluster::new(spec.seed), spec, |_| {}).await
    }

    /// Like [`start`](Self::start), but on an empty `cluster`, and `configure` may change each node's settings.
    pub(crate) async fn start_on(
        cluster: SimCluster,
        spec: ClusterSpec,
        configure: impl Fn(&mut Config),
    ) -> Result<Self, Failure> {
        let names = Names::new(spec.preset.map_or(KeySpace::Bytes, Preset::key_space));
        let traffic = Traffic { names, log: MessageLog::new(), transit: Transit::default() };
        let mut history = LabHistory::default();
        history.add_bucket(spec.kind, spec.delete_retention);
        let mut simulation = Self {
            cluster,
            nodes: BTreeMap::new(),
            clients: BTreeMap::new(),
            network: Network::new(spec.latency),
            traffic: Arc::new(Mutex::new(traffic)),
            lost_disks: BTreeSet::new(),
            erasures_ns: BTreeMap::new(),
            history,
            goals: Vec::new(),
            output: CommandOutput::default(),
            last_text: String::new(),
            last_result: None,
            judged_text: String::new(),
            results: Vec::new(),
            spec,
        };
        Box::pin(simulation.start_initial_nodes(configure)).await?;
        if !simulation.run_until(FORMATION_LIMIT, |it| it.unsettled().is_none()).await {
            let reason = simulation.unsettled().unwrap_or_default();
            let message = format!("the cluster did not form within {FORMATION_LIMIT:?}: {reason}");
            return Err(FailureCode::Incomplete.because(message).with_hint("use a lower `latency=`"));
        }
        simulation.traffic.lock().log.restart();
        Ok(simulation)
    }

    /// Executes `command`. `line` is its text, which diagrams show.
    pub(crate) async fn execute(&mut self, command: Command, line: &str) -> CommandOutput {
        let is_judge = matches!(command, Command::Judge);
        if let Err(failure) = Box::pin(self.dispatch(command, line)).await {
            self.report("", Err(failure));
            self.output.is_rejected = true;
        }
        self.observe().await;
        self.output.messages = self.traffic.lock().log.take_changed();
        self.last_text.clone_from(&self.output.text);
        if !is_judge {
            self.judged_text.clone_from(&self.output.text);
        }
        std::mem::take(&mut self.output)
    }

    /// Like [`execute`](Self::execute), but returns only the text, and returns a failure instead of printing it.
    pub(crate) async fn try_execute(&mut self, command: Command, line: &str) -> Result<String, Failure> {
        self.observe().await;
        self.last_result = None;
        let output = self.execute(command, line).await;
        self.last_result.take().transpose().map(|_| output.text)
    }

    pub(crate) const fn cluster(&self) -> &SimCluster {
        &self.cluster
    }

    async fn dispatch(&mut self, command: Command, line: &str) -> Result<(), Failure> {
        if matches!(command, Command::Process(_) | Command::Network(_) | Command::Message(..)) {
            self.traffic.lock().log.add_note(DiagramNote::Command(line.to_owned()));
        }
        match command {
            Command::Process(command) => self.control_process(command).await?,
            Command::Operator(command) => {
                let result = self.operate(command).await;
                self.report("", result.map(Reply::Done));
            }
            Command::Network(command) => self.change_network(command),
            Command::Message(selector, action) => {
                let text = self.control_message(selector, action).await?;
                self.output.print(&text);
            }
            Command::Client(name, command) => self.control_client(name, command).await?,
            Command::Time(TimeCommand::Run(duration)) => {
                self.run_until(duration, |_| false).await;
            }
            Command::Time(TimeCommand::Step { count, topics }) => self.step(count, &topics).await,
            Command::Time(TimeCommand::Wait) => self.wait_for_requests().await,
            Command::Inspect(command) => self.output.print(&self.inspect(command)?),
            Command::Mark => self.traffic.lock().log.set_mark(),
            Command::Svg(filter, path) => {
                let log = &self.traffic.lock().log;
                let diagram = Diagram::new(log, &filter, self.clients.keys().chain(self.nodes.keys()));
                self.output.print(&diagram.omission().unwrap_or_default());
                self.output.file = Some(OutputFile { path, contents: diagram.svg() });
            }
            Command::ExportHistory(model, path) => {
                let (contents, remark) = self.history.export(model)?;
                self.output.print(&remark);
                self.output.file = Some(OutputFile { path, contents });
            }
            Command::Goal(text, goal) => self.goals.push((text, goal)),
            Command::Judge => self.judge(),
        }
        Ok(())
    }

    /// Prints a result after `prefix`, and keeps the result for `expect`.
    fn report(&mut self, prefix: &str, result: Result<Reply, Failure>) {
        self.output.print(&format!("{prefix}{}", self.describe(&result)));
        self.last_result = Some(result);
    }

    fn describe(&self, result: &Result<Reply, Failure>) -> String {
        match result {
            Ok(Reply::Values { key, values, notes }) if notes.is_empty() => key_values(key, values),
            Ok(Reply::Values { key, values, notes }) => {
                format!("{} ({})", key_values(key, values), notes.join(", "))
            }
            Ok(Reply::Done(text)) => text.clone(),
            Err(failure) => self.traffic.lock().names.translate(&format!("{failure}{}", failure.hint_line())),
        }
    }

    /// Lets time pass until `is_done` holds, but for at most `limit`. Returns false at the limit.
    async fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let deadline = Instant::now() + limit;
        let mut interval = TICK;
        while !is_done(self) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(interval.min(deadline - Instant::now())).await;
            interval = POLL_INTERVAL_MAX.min(2 * interval);
            self.observe().await;
        }
        true
    }

    /// Catches up with what has happened while time passed.
    async fn observe(&mut self) {
        self.report_finished_requests();
        self.stop_exited_nodes().await;
        let mut traffic = self.traffic.lock();
        for (name, node) in self.cluster.running() {
            traffic.names.add_actor(name, node.store().identity().actor);
            // Applications create buckets too.
            for bucket in
                node.configuration().buckets().iter().filter(|bucket| bucket.name != buckets::DEFAULT)
            {
                traffic.names.add_bucket(&bucket.name);
            }
        }
        drop(traffic);
        self.update_message_states();
    }

    fn update_message_states(&self) {
        let mut traffic = self.traffic.lock();
        let now_ms = traffic.log.now_ms();
        traffic.update_states(|message| {
            let link = self.network.link(&message.from, &message.to);
            match self.state(&message.to) {
                _ if link.drops_everything() => None,
                ProcessState::Killed | ProcessState::Gone => None,
                ProcessState::Paused => Some(now_ms),
                // The message may have to wait for a handshake, which takes two round trips at most.
                ProcessState::Running => Some(message.sent_ms + 5 * millis(link.latency + TICK)),
            }
        });
    }

    /// Runs until a message of `topics` arrives, `count` times, and describes each arrival.
    async fn step(&mut self, count: u16, topics: &[MessageTopic]) {
        for _ in 0..count {
            let start = self.traffic.lock().log.next_event();
            let deadline = Instant::now() + STEP_LIMIT;
            while self.traffic.lock().log.arrived_after(start, topics).is_empty() {
                if Instant::now() >= deadline {
                    let topics = join(topics.iter().map(|topic| topic.name()), " or ");
                    self.output.print(&format!(
                        "no {topics} message arrived within {STEP_LIMIT:?}\n\
                         hint: end a request with `&` to step through it; `step show=all` includes gossip"
                    ));
                    return;
                }
                sleep(TICK).await;
            }
            for message in self.traffic.lock().log.arrived_after(start, topics) {
                let time = seconds(message.arrived_ms.unwrap_or_default());
                self.output.print(&format!("{time}  {}", message.summary()));
            }
            self.observe().await;
        }
    }
}
