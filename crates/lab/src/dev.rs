//! [`DevCluster`]: the lab's interpreter on this machine's sockets, disks and clock, with a gateway for each node.
//! Applications connect to the gateways, while the lab's commands inject faults between the nodes.

mod control;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::FaultTable;
use chinwag_gateway::{BindError, Gateway, GatewayListener, GatewaySettings, HostPort, Origin, Protocol};
use chinwag_node::{Bucket, BucketKind, Buckets, WallClock};
use chinwag_sim::{RegisterClients, SimCluster, Testbed};
pub use control::DevController;
use control::DevRequest;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::failure::Failure;
use crate::http;
use crate::language::command::{Command, OperatorCommand, ProcessCommand};
use crate::language::{Dialect, Parser, SyntaxError};
use crate::simulation::Simulation;

/// The arguments of the lab's `cluster` command.
const CLUSTER: &str = "a b c latency=1ms";
/// The distances of the control API's port, and of the first Redis port, from the first HTTP port.
const CONTROL_PORT_OFFSET: u16 = 9;
const RESP_PORT_OFFSET: u16 = 10;
/// A `settle` that takes this long is logged.
const SLOW_SETTLE: Duration = Duration::from_secs(2);

/// The settings of a [`DevCluster`].
#[derive(Debug)]
pub struct DevSettings {
    /// An existing directory for the nodes' data and the cluster secret. Other users should not be able to read it.
    pub directory: PathBuf,
    /// The HTTP port of the first node, from which all other ports follow. With 0, the system chooses all ports.
    pub first_port: u16,
    /// The origins of the web pages that may use the nodes' HTTP API.
    pub allowed_origins: Vec<Origin>,
    /// The maximum number of connections to each node's gateway.
    pub connections_max: usize,
    /// The machine's wall clock.
    pub clock: Arc<dyn WallClock>,
    /// Returns the memory that the process occupies, in bytes.
    pub resident_bytes: fn() -> Option<u64>,
    /// A random number, from which the cluster secret and the nodes' randomness follow.
    pub seed: u64,
}

/// The addresses of a [`DevCluster`]. They stay the same when a node restarts.
#[derive(Debug, Serialize)]
pub struct DevDescription {
    /// The URL of the control API.
    pub control: String,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, DevNodeUrls>,
    /// The environment variables with which the `chinwag` command reaches the cluster.
    pub env: BTreeMap<&'static str, String>,
}

/// The URLs of one node of a [`DevCluster`].
#[derive(Debug, Serialize)]
pub struct DevNodeUrls {
    /// The URL of the HTTP API and the dashboard.
    pub http: String,
    /// The URL for Redis clients.
    pub redis: String,
}

/// A [`DevCluster`] could not start, or could not execute a command.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// The line is not a valid command. Nothing was changed.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// A command was not completed, or the nodes did not form a cluster.
    #[error("{message}")]
    Failed {
        /// The description of the failure.
        message: String,
        /// A suggested remedy.
        hint: Option<String>,
    },
    /// A node's port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The port of the control API cannot be bound.
    #[error("cannot listen for the control API on {0}: {1}")]
    Control(SocketAddr, #[source] io::Error),
    /// The file with the cluster secret cannot be written.
    #[error("cannot write the cluster secret: {0}")]
    Secret(#[source] io::Error),
    /// The cluster has stopped.
    #[error("the cluster has stopped")]
    Stopped,
}

impl DevError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Syntax(SyntaxError { hint, .. }) | Self::Failed { hint, .. } => hint.clone(),
            Self::Bind(_) | Self::Control(..) => {
                Some("stop the process that uses the port, or choose other ports with --port".to_owned())
            }
            Self::Secret(_) | Self::Stopped => None,
        }
    }
}

impl From<Failure> for DevError {
    fn from(Failure { message, hint, .. }: Failure) -> Self {
        Self::Failed { message, hint }
    }
}

/// Three nodes in this process, which serve HTTP and the Redis protocol on 127.0.0.1.
///
/// # Examples
/// ```no_run
/// # async fn example(settings: chinwag_lab::DevSettings) -> Result<(), chinwag_lab::DevError> {
/// let (mut cluster, controller) = chinwag_lab::DevCluster::start(settings).await?;
/// println!("node a serves {}", cluster.description().nodes["a"].http);
/// tokio::select! {
///     never = cluster.serve() => match never {},
///     output = controller.execute("partition a | b c") => print!("{}", output?),
/// }
/// cluster.stop().await;
/// # Ok(())
/// # }
/// ```
pub struct DevCluster {
    settings: DevSettings,
    parser: Parser,
    nodes: Simulation,
    register_clients: RegisterClients,
    front_ends: BTreeMap<String, FrontEnd>,
    description: Arc<DevDescription>,
    requests: mpsc::Receiver<DevRequest>,
    _control_api: AbortOnDropHandle<()>,
}

/// The gateway of one node.
struct FrontEnd {
    http: SocketAddr,
    resp: SocketAddr,
    state: FrontEndState,
}

enum FrontEndState {
    Bound(GatewayListener),
    Serving(Gateway),
    Closed,
}

impl DevCluster {
    /// Starts the nodes and the control API, and waits until the cluster has formed.
    ///
    /// # Errors
    /// Returns [`DevError`] if a port is in use, or if the directory cannot be written.
    pub fn start(settings: DevSettings) -> LocalBoxFuture<'static, Result<(Self, DevController), DevError>> {
        Box::pin(async move {
            let address = |offset: u16| {
                let port =
                    if settings.first_port == 0 { 0 } else { settings.first_port.saturating_add(offset) };
                SocketAddr::from((Ipv4Addr::LOCALHOST, port))
            };
            let control_error = |error| DevError::Control(address(CONTROL_PORT_OFFSET), error);
            let control = TcpListener::bind(address(CONTROL_PORT_OFFSET)).await.map_err(control_error)?;
            let control_address = control.local_addr().map_err(control_error)?;

            let (parser, spec) = Parser::for_cluster(CLUSTER, Dialect::Dev)?;
            let mut front_ends = BTreeMap::new();
            for (index, node) in (0..).zip(&spec.nodes) {
                front_ends.insert(
                    node.name.to_string(),
                    FrontEnd::bind(address(index), address(RESP_PORT_OFFSET + index))?,
                );
            }
            let testbed = Testbed::live(
                FaultTable::new(settings.seed),
                settings.directory.clone(),
                settings.clock.clone(),
            );
            let redis = Bucket { kind: BucketKind::Typed, db: Some(0), ..Bucket::new("redis") };
            let buckets = Buckets::new([redis]).expect("the bucket is valid");
            let nodes =
                Simulation::start_on(SimCluster::on_testbed(testbed, settings.seed), spec, |config| {
                    config.resp_address =
                        Some(HostPort::from(front_ends[config.name.as_str()].resp).to_string());
                    config.buckets = buckets.clone();
                });
            let nodes = nodes.await?;
            let register_clients = nodes.cluster().register_clients(settings.seed);

            let secret_path = settings.directory.join("cluster.secret");
            let secret_file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&secret_path);
            secret_file
                .and_then(|mut file| writeln!(file, "{}", nodes.cluster().secret().expose()))
                .map_err(DevError::Secret)?;
            let addresses =
                Vec::from_iter(nodes.cluster().running().map(|(_, node)| node.address().to_string()));
            let description = Arc::new(DevDescription {
                control: format!("http://{control_address}"),
                nodes: front_ends.iter().map(|(name, front_end)| (name.clone(), front_end.urls())).collect(),
                env: [
                    ("CHINWAG_CONNECT", addresses.join(",")),
                    ("CHINWAG_SECRET", secret_path.display().to_string()),
                ]
                .into(),
            });
            let (sender, requests) = mpsc::channel(1);
            let controller = DevController { requests: sender, parser: parser.clone() };
            let route = {
                let (controller, description) = (controller.clone(), description.clone());
                move |request| control::route(request, controller.clone(), description.clone())
            };
            let _control_api = AbortOnDropHandle::new(tokio::spawn(http::serve(control, route)));
            let mut cluster = Self {
                settings,
                parser,
                nodes,
                register_clients,
                front_ends,
                description,
                requests,
                _control_api,
            };
            cluster.match_front_ends_to_nodes().await?;
            Ok((cluster, controller))
        })
    }

    /// Returns the cluster's addresses.
    pub fn description(&self) -> &DevDescription {
        &self.description
    }

    /// Executes the commands of the controllers and of the control API. Never returns. After this call is canceled,
    /// the cluster must be [stopped](Self::stop).
    pub fn serve(&mut self) -> LocalBoxFuture<'_, Infallible> {
        Box::pin(async move {
            loop {
                let (line, mut responder) =
                    self.requests.recv().await.expect("the control API has a controller");
                let output = self.execute(&line, responder.closed()).await;
                // The client may have disconnected meanwhile.
                responder.send(output).ok();
            }
        })
    }

    /// Stops all nodes at once. Afterwards, the directory can be deleted.
    pub async fn stop(mut self) {
        for front_end in self.front_ends.values_mut() {
            front_end.close().await;
        }
        self.nodes.kill_all().await;
    }

    /// Executes one line. `abandoned` resolves when no client waits for the output any more.
    async fn execute(&mut self, line: &str, abandoned: impl Future<Output = ()>) -> Result<String, DevError> {
        let command = match self.parser.parse_command(line)? {
            ControlFlow::Continue(command) => command,
            ControlFlow::Break(output) => return Ok(output),
        };
        if let Command::Operator(OperatorCommand::Settle(limit)) = command {
            // This command only waits, so it can be canceled. It would otherwise delay all other commands.
            return tokio::select! {
                output = self.nodes.try_execute(command, line) => Ok(output?),
                () = abandoned => Ok(String::new()),
                never = report_slow_settle(limit) => match never {},
            };
        }
        let output = match self.prepare_front_ends(&command).await {
            Ok(()) => self.nodes.try_execute(command, line).await.map_err(DevError::from),
            Err(error) => Err(error.into()),
        };
        self.match_front_ends_to_nodes().await?;
        output
    }

    /// Closes the connections to the nodes that `command` stops, and binds the ports of those that it starts.
    async fn prepare_front_ends(&mut self, command: &Command) -> Result<(), BindError> {
        let (nodes, restarts) = match command {
            Command::Process(ProcessCommand::Kill { nodes, .. }) => (nodes, false),
            Command::Process(ProcessCommand::Restart(nodes)) => (nodes, true),
            _ => return Ok(()),
        };
        for (_, front_end) in self.front_ends.iter_mut().filter(|(name, _)| nodes.contains(name)) {
            front_end.close().await;
            if restarts {
                *front_end = FrontEnd::bind(front_end.http, front_end.resp)?;
            }
        }
        Ok(())
    }

    /// Serves the bound ports of the running nodes, and closes the ports of the others.
    async fn match_front_ends_to_nodes(&mut self) -> Result<(), Failure> {
        for (name, front_end) in &mut self.front_ends {
            let Some(node) = self.nodes.cluster().shared_node(name) else {
                front_end.close().await;
                continue;
            };
            front_end.serve(GatewaySettings {
                register_client: self.register_clients.of(name, node)?,
                allowed_origins: self.settings.allowed_origins.clone(),
                connections_max: self.settings.connections_max,
                resident_bytes: self.settings.resident_bytes,
                is_embedded: true,
                stall_detector: Some(node.stall_detector()),
                memory: node.request_memory(),
                ..GatewaySettings::new(Client::in_process(node.in_process()), node.authorizer())
            });
        }
        Ok(())
    }
}

/// Logs once that `settle` is slow. Never returns.
async fn report_slow_settle(limit: Duration) -> Infallible {
    tokio::time::sleep(SLOW_SETTLE).await;
    tracing::warn!("`settle` is still waiting for the replicas to agree, for at most {limit:?}");
    std::future::pending().await
}

impl std::fmt::Debug for DevCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DevCluster").field("description", &self.description).finish_non_exhaustive()
    }
}

impl FrontEnd {
    fn bind(http: SocketAddr, resp: SocketAddr) -> Result<Self, BindError> {
        let listener = GatewayListener::bind(&[(Protocol::Http, http), (Protocol::Resp, resp)], None)?;
        Ok(Self {
            http: listener.address(Protocol::Http).unwrap_or(http),
            resp: listener.address(Protocol::Resp).unwrap_or(resp),
            state: FrontEndState::Bound(listener),
        })
    }

    fn urls(&self) -> DevNodeUrls {
        DevNodeUrls { http: format!("http://{}", self.http), redis: format!("redis://{}", self.resp) }
    }

    /// Starts the gateway, if its ports are bound and it is not running yet.
    fn serve(&mut self, settings: GatewaySettings) {
        self.state = match std::mem::replace(&mut self.state, FrontEndState::Closed) {
            FrontEndState::Bound(listener) => FrontEndState::Serving(listener.serve(settings)),
            state => state,
        };
    }

    async fn close(&mut self) {
        if let FrontEndState::Serving(gateway) = std::mem::replace(&mut self.state, FrontEndState::Closed) {
            gateway.abort().await;
        }
    }
}
