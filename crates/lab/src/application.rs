//! A simulated cluster whose clients are an application in another process. The Python package uses it.
//!
//! The application sends one [`Input`] per line. The simulator's only thread waits for each line, so the application's
//! computations take no simulated time.
//!
//! Requests and commands are tasks, which progress during [`Input::Advance`].
//!
//! `front_end` passes an HTTP request through a real gateway, `attempts` turns the resulting requests to the nodes into
//! a history, and `figures` computes rates and latencies.

mod attempts;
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
use chinwag_fuzz_net::PreciseTimer;
use chinwag_history::history::DataModel;
use chinwag_sim::virtual_time_runtime;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use self::attempts::{AttemptId, AttemptLog, DeviceRequest};
use self::figures::{Figures, SeedSamples};
use self::front_end::FrontEnd;
use crate::dev::DevError;
use crate::language::{Dialect, Parser};
use crate::simulation::Simulation;

/// The application's first line, which chooses what the process does.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Opening {
    /// Starts the nodes. `cluster` has the arguments of the lab's command of that name.
    Start { cluster: String, seed: u64 },
    /// Returns the figures of each of these runs, and of all of them together.
    Summarize(Vec<SeedSamples>),
}

/// A line after [`Opening::Start`]. Times are nanoseconds since the cluster has formed.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Input {
    /// Starts a task that sends `bytes`, an HTTP/1.0 request in Base64. The task's result is the response in Base64,
    /// which is empty if the node was killed meanwhile. The result is null if the node is not running.
    Http { task: u64, attempt: AttemptId, node: String, bytes: String },
    /// Starts a task whose result is the output of a command. Commands run one after another.
    Command { task: u64, line: String },
    /// Lets time pass until a task has finished, but at most until this time. Returns the time, and that task.
    Advance(u64),
    /// Moves all clocks forward by this time, as if the machines had been suspended.
    Jump(u64),
    /// Returns the [`SeedSamples`] of the devices' requests.
    Measure(Vec<DeviceRequest>),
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
/// chinwag_lab::serve_application(&mut input.as_bytes(), &mut output)?;
/// assert!(String::from_utf8_lossy(&output).contains(r#""now_ns":5000"#));
/// # Ok::<_, std::io::Error>(())
/// ```
pub fn serve_application(input: &mut dyn BufRead, output: &mut dyn Write) -> io::Result<()> {
    let mut pipes = Pipes { input, output };
    match pipes.read()? {
        Some(Opening::Start { cluster, seed }) => {
            virtual_time_runtime().block_on(simulate(&cluster, seed, pipes))
        }
        Some(Opening::Summarize(seeds)) => {
            let runs = Vec::from_iter(seeds.chunks(1).map(Figures::of));
            pipes.write(&ok(json!({ "total": Figures::of(&seeds), "runs": runs })))
        }
        None => Ok(()),
    }
}

async fn simulate(cluster: &str, seed: u64, mut pipes: Pipes<'_>) -> io::Result<()> {
    let interpreter = match Interpreter::start(cluster, seed).await {
        Ok(interpreter) => interpreter,
        Err(error) => return pipes.write(&failed(error)),
    };
    let (finished, finished_tasks) = unbounded_channel();
    let (commands, queued_commands) = unbounded_channel();
    let bridge = Bridge { front_ends: RefCell::default(), log: Arc::default(), commands, finished };
    bridge.match_nodes(&interpreter.simulation);
    let cluster = interpreter.simulation.cluster();
    let nodes = Vec::from_iter(cluster.running().map(|(name, _)| name));
    pipes.write(&ok(json!({ "nodes": nodes, "wall_ns": cluster.wall_time().as_nanos() })))?;
    tokio::select! {
        biased;
        never = bridge.execute_commands(interpreter, queued_commands) => match never {},
        result = bridge.serve(pipes, finished_tasks) => result,
    }
}

/// The state that the requests share with the commands.
struct Bridge {
    /// The nodes that were running after the last command.
    front_ends: RefCell<BTreeMap<String, FrontEnd>>,
    log: Arc<Mutex<AttemptLog>>,
    commands: UnboundedSender<(u64, String)>,
    /// Receives the number and the result of each task.
    finished: UnboundedSender<(u64, Value)>,
}

impl Bridge {
    async fn serve(
        &self,
        mut pipes: Pipes<'_>,
        mut finished_tasks: UnboundedReceiver<(u64, Value)>,
    ) -> io::Result<()> {
        let timer = PreciseTimer::simulated();
        let origin = Instant::now();
        while let Some(input) = pipes.read()? {
            match input {
                Input::Http { task, attempt, node, bytes } => {
                    self.start_request(
                        task,
                        attempt,
                        &node,
                        BASE64_STANDARD.decode(bytes).map_err(io::Error::other)?,
                    );
                }
                Input::Command { task, line } => {
                    self.commands.send((task, line)).map_err(io::Error::other)?
                }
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
                Input::Measure(requests) => {
                    pipes.write(&ok(SeedSamples::new(&requests, &self.log.lock())))?
                }
                Input::History { requests, model } => {
                    pipes.write(&self.log.lock().history(&requests).export(model).map_or_else(failed, ok))?;
                }
            }
        }
        Ok(())
    }

    fn start_request(&self, task: u64, attempt: AttemptId, node: &str, request: Vec<u8>) {
        let front_end = self.front_ends.borrow().get(node).cloned();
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
    ) -> Infallible {
        loop {
            let (task, line) = commands.recv().await.expect("the bridge has a sender");
            let output = interpreter.execute(&line).await;
            self.match_nodes(&interpreter.simulation);
            self.finished.send((task, output.map_or_else(failed, ok))).ok();
        }
    }

    /// Learns the running nodes and the buckets, which only commands change.
    fn match_nodes(&self, simulation: &Simulation) {
        let mut front_ends = BTreeMap::new();
        for (name, node) in simulation.cluster().running() {
            self.log.lock().add_buckets(node.configuration().buckets());
            if let Ok(process) = simulation.process(name) {
                front_ends.insert(name.clone(), FrontEnd::new(node, process.clone(), self.log.clone()));
            }
        }
        self.front_ends.replace(front_ends);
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
        self.input.lines().next().map(|line| Ok(serde_json::from_str(&line?)?)).transpose()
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
