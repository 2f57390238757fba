//! A simulated cluster whose clients are an application in another process. The Python package uses it.
//!
//! The application sends one [`Input`] per line. The simulator's only thread waits for each line, so the application's
//! computations take no simulated time.
//!
//! Requests and commands are tasks, which progress during [`Input::Advance`].
//!
//! `front_end` passes an HTTP request through a real gateway, `attempts` turns the resulting requests to the nodes into
//! a history, and `figures` computes rates and latencies. `experiment` starts the cluster of an experiment file in
//! place of a lab.

mod attempts;
mod experiment;
mod figures;
mod front_end;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, BufRead, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use chinwag_fuzz_net::{FaultTable, PreciseTimer};
use chinwag_history::history::DataModel;
use chinwag_node::Node;
use chinwag_observer::measures::{ResultTable, SeedSamples};
use chinwag_observer::spec::ExperimentSpec;
use chinwag_observer::summary::Phase;
use chinwag_sim::{RegisterClients, SimCluster, virtual_time_runtime};
use chinwag_text::input;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use self::attempts::{AttemptId, AttemptLog, DeviceRequest};
use self::figures::ApplicationOperation;
use self::front_end::FrontEnd;
use crate::dev::DevError;
use crate::language::{Dialect, Parser};
use crate::simulation::{Process, Simulation};

/// Loads the experiment with a given path or name, and applies overrides that each consist of a path and a TOML value.
pub type ExperimentLoader = fn(&str, Vec<(String, String)>) -> Result<ExperimentSpec, DevError>;

/// The application's first line, which chooses what the process does.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Opening {
    /// Starts the nodes. `cluster` has the arguments of the lab's command of that name.
    Start { cluster: String, seed: u64 },
    /// Starts the nodes of an experiment, and plays its faults. Such a cluster has no commands.
    StartExperiment { experiment: String, settings: Vec<(String, String)>, seed: u64 },
    /// Returns the figures of each of these runs, and of all of them together.
    Summarize(Vec<SeedSamples>),
}

/// A line after the start of the nodes. Times are nanoseconds since the cluster has formed.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Input {
    /// Starts a task that sends `bytes`, an HTTP/1.0 request in Base64. The task's result is the response in Base64,
    /// which is empty if the node was killed meanwhile. The result is null if the node is not running.
    Http { task: u64, attempt: AttemptId, node: String, bytes: String },
    /// Returns a random one-way delay of the link between two nodes.
    LinkDelay { from: String, to: String },
    /// Starts a task whose result is the output of a command. Commands run one after another.
    Command { task: u64, line: String },
    /// Lets time pass until a task has finished, but at most until this time. Returns the time, and that task.
    Advance(u64),
    /// Moves all clocks forward by this time, as if the machines had been suspended.
    Jump(u64),
    /// Returns the [`SeedSamples`] of the devices' requests.
    Measure { requests: Vec<DeviceRequest>, operations: Vec<ApplicationOperation> },
    /// Returns a history file of the devices' requests, and a remark on the keys that it omits.
    History { requests: Vec<DeviceRequest>, model: Option<DataModel> },
}

/// Simulates a cluster for the application that writes `input` and reads `output`, until the input ends. The protocol
/// is private to the Python package of the same version.
///
/// # Errors
/// Fails if a line cannot be read, decoded or written. The failure of a command is reported to the application.
///
/// # Panics
/// Panics if called within a tokio runtime.
///
/// # Examples
/// ```
/// let input = r#"{"start": {"cluster": "a", "seed": 1}}
///                {"advance": 5000}"#;
/// let mut output = Vec::new();
/// chinwag_lab::serve_application(&mut input.as_bytes(), &mut output, |_, _| Err(chinwag_lab::DevError::Stopped))?;
/// assert!(String::from_utf8_lossy(&output).contains(r#""now_ns":5000"#));
/// # Ok::<_, std::io::Error>(())
/// ```
pub fn serve_application(
    input: &mut dyn BufRead,
    output: &mut dyn Write,
    load: ExperimentLoader,
) -> io::Result<()> {
    let mut pipes = Pipes { input, output };
    match pipes.read()? {
        Some(Opening::Start { cluster, seed }) => {
            virtual_time_runtime().block_on(simulate(&cluster, seed, pipes))
        }
        Some(Opening::StartExperiment { experiment, settings, seed }) => match load(&experiment, settings) {
            Ok(spec) => virtual_time_runtime().block_on(experiment::simulate(&spec, seed, pipes)),
            Err(error) => pipes.write(&failed(error)),
        },
        Some(Opening::Summarize(seeds)) => pipes.write(&ok(ResultTable::from_iter(seeds))),
        None => Ok(()),
    }
}

async fn simulate(cluster: &str, seed: u64, mut pipes: Pipes<'_>) -> io::Result<()> {
    let interpreter = match Interpreter::start(cluster, seed).await {
        Ok(interpreter) => interpreter,
        Err(error) => return pipes.write(&failed(error)),
    };
    let (commands, queued_commands) = unbounded_channel();
    let cluster = interpreter.simulation.cluster();
    let (bridge, finished_tasks) = Bridge::new(cluster, seed, Some(commands));
    pipes.announce(cluster, None)?;
    let front_ends = RefCell::new(bridge.match_nodes(&interpreter.simulation));
    let front_end = |node: &str| front_ends.borrow().get(node).cloned();
    tokio::select! {
        biased;
        never = bridge.execute_commands(interpreter, queued_commands, &front_ends) => match never {},
        result = bridge.serve(pipes, finished_tasks, &front_end) => result,
    }
}

/// The state that the requests share with the commands.
struct Bridge {
    log: Arc<Mutex<AttemptLog>>,
    network: FaultTable,
    register_clients: RefCell<RegisterClients>,
    seed: u64,
    /// The phases of an experiment's scenario.
    phases: Vec<Phase>,
    /// `None` for the cluster of an experiment.
    commands: Option<UnboundedSender<(u64, String)>>,
    /// Receives the number and the result of each task.
    finished: UnboundedSender<(u64, Value)>,
}

impl Bridge {
    /// Also returns the receiver of the finished tasks.
    fn new(
        cluster: &SimCluster,
        seed: u64,
        commands: Option<UnboundedSender<(u64, String)>>,
    ) -> (Self, UnboundedReceiver<(u64, Value)>) {
        let (finished, finished_tasks) = unbounded_channel();
        let bridge = Self {
            log: Arc::default(),
            network: cluster.network().clone(),
            register_clients: RefCell::new(cluster.register_clients(seed)),
            seed,
            phases: Vec::new(),
            commands,
            finished,
        };
        bridge.learn_buckets(cluster);
        (bridge, finished_tasks)
    }

    /// Handles the application's lines. `front_end` returns the front end of a node, if that node is running.
    async fn serve(
        &self,
        mut pipes: Pipes<'_>,
        mut finished_tasks: UnboundedReceiver<(u64, Value)>,
        front_end: &dyn Fn(&str) -> Option<FrontEnd>,
    ) -> io::Result<()> {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let timer = PreciseTimer::simulated();
        let origin = Instant::now();
        while let Some(input) = pipes.read()? {
            match input {
                Input::Http { task, attempt, node, bytes } => {
                    self.start_request(
                        task,
                        attempt,
                        front_end(&node),
                        BASE64_STANDARD.decode(bytes).map_err(io::Error::other)?,
                    );
                }
                Input::LinkDelay { from, to } => {
                    pipes.write(&ok(self.network.sample_latency(&from, &to, rng.random()).as_nanos()))?
                }
                Input::Command { task, line } => self.start_command(task, line)?,
                Input::Advance(until_ns) => {
                    let finished = tokio::select! {
                        biased;
                        finished = finished_tasks.recv() => finished,
                        () = timer.sleep_until(origin + Duration::from_nanos(until_ns)) => None,
                    };
                    pipes
                        .write(&ok(json!({ "now_ns": origin.elapsed().as_nanos(), "finished": finished })))?;
                }
                Input::Jump(ns) => tokio::time::advance(Duration::from_nanos(ns)).await,
                Input::Measure { requests, operations } => pipes.write(&ok(figures::measure(
                    requests,
                    &operations,
                    &self.log.lock(),
                    &self.phases,
                )))?,
                Input::History { requests, model } => {
                    pipes
                        .write(&self.log.lock().history(&requests).0.export(model).map_or_else(failed, ok))?;
                }
            }
        }
        Ok(())
    }

    fn start_command(&self, task: u64, line: String) -> io::Result<()> {
        if let Some(commands) = &self.commands {
            return commands.send((task, line)).map_err(io::Error::other);
        }
        let error = DevError::Failed {
            message: "the cluster of an experiment takes no commands".to_owned(),
            hint: Some("add a step to the experiment, or use the argument `cluster` instead".to_owned()),
        };
        self.finished.send((task, failed(error))).map_err(io::Error::other)
    }

    fn start_request(&self, task: u64, attempt: AttemptId, front_end: Option<FrontEnd>, request: Vec<u8>) {
        let finished = self.finished.clone();
        tokio::spawn(async move {
            let response = async { front_end?.exchange(attempt, &request).await }.await;
            finished.send((task, ok(response.map(|bytes| BASE64_STANDARD.encode(bytes))))).ok();
        });
    }

    async fn execute_commands(
        &self,
        mut interpreter: Interpreter,
        mut commands: UnboundedReceiver<(u64, String)>,
        front_ends: &RefCell<BTreeMap<String, FrontEnd>>,
    ) -> Infallible {
        loop {
            let (task, line) = commands.recv().await.expect("the bridge has a sender");
            let output = interpreter.execute(&line).await;
            front_ends.replace(self.match_nodes(&interpreter.simulation));
            self.finished.send((task, output.map_or_else(failed, ok))).ok();
        }
    }

    fn learn_buckets(&self, cluster: &SimCluster) {
        for (_, node) in cluster.running() {
            self.log.lock().add_buckets(node.configuration().buckets());
        }
    }

    /// Learns the buckets, and returns the front ends of the running nodes. Only commands change either.
    fn match_nodes(&self, simulation: &Simulation) -> BTreeMap<String, FrontEnd> {
        self.learn_buckets(simulation.cluster());
        let front_end = |name: &String| {
            let (node, process) = (simulation.cluster().shared_node(name)?, simulation.process(name).ok()?);
            Some((name.clone(), self.front_end(node, process.clone())))
        };
        simulation.cluster().running().filter_map(|(name, _)| front_end(name)).collect()
    }

    fn front_end(&self, node: &Arc<Node>, process: Arc<Process>) -> FrontEnd {
        let client = self.register_clients.borrow_mut().of(&process.name, node);
        FrontEnd::new(node, process, client.expect("a simulated host has free ports"), self.log.clone())
    }
}

struct Interpreter {
    parser: Parser,
    simulation: Simulation,
}

impl Interpreter {
    async fn start(cluster: &str, seed: u64) -> Result<Self, DevError> {
        let (parser, spec) = Parser::for_cluster(&format!("{cluster} seed={seed}"), Dialect::Application)?;
        Ok(Self { parser, simulation: Simulation::start(spec).await? })
    }

    async fn execute(&mut self, line: &str) -> Result<String, DevError> {
        match self.parser.parse_command(line)? {
            ControlFlow::Continue(command) => Ok(self.simulation.try_execute(command, line).await?),
            ControlFlow::Break(output) => Ok(output),
        }
    }
}

/// The two directions of the connection to the application, with one JSON document per line.
struct Pipes<'a> {
    input: &'a mut dyn BufRead,
    output: &'a mut dyn Write,
}

impl Pipes<'_> {
    fn read<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        input::PIPED_COMMAND
            .read_line(&mut *self.input)?
            .map(|line| Ok(serde_json::from_str(&line)?))
            .transpose()
    }

    /// Reports that `cluster` has started, for a scenario that lasts `duration`.
    fn announce(&mut self, cluster: &SimCluster, duration: Option<Duration>) -> io::Result<()> {
        let nodes = Vec::from_iter(cluster.running().map(|(name, _)| name));
        let seconds = duration.map(|it| it.as_secs_f64());
        self.write(&ok(
            json!({ "nodes": nodes, "wall_ns": cluster.wall_time().as_nanos(), "seconds": seconds }),
        ))
    }

    fn write(&mut self, reply: &Value) -> io::Result<()> {
        self.output.write_all(format!("{reply}\n").as_bytes())?;
        self.output.flush()
    }
}

fn ok(result: impl Serialize) -> Value {
    json!({ "ok": result })
}

fn failed(error: impl Into<DevError>) -> Value {
    let error = error.into();
    json!({ "error": error.to_string(), "hint": error.hint() })
}
