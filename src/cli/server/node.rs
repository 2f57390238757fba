//! `chinwag node`: starts a node. Submodules handle its settings and its run loop.

mod buckets;
mod container;
mod running;
mod settings;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_gateway::GatewayListener;
use chinwag_node::membership::{
    Name, NameError, PartitionerError, PartitionsError, PresetError, ReplicasError, ReplicationFactorError,
};
use chinwag_node::runtime::{MemoryGovernor, NodeRuntime};
use chinwag_node::storage::{DiskEngine, DiskOptions, EngineOpenError, ReplayedDirectory, WalAppender};
use chinwag_node::{Config, ConfigError, EndpointError, Node, NodeFailure, StartError, check_data_directory};
use chinwag_protocol::{HandshakeMismatch, TlsError};
use chinwag_server::kubernetes::KubernetesError;
use chinwag_server::{
    AddressesError, GatewayThreads, LastResolution, NodeGateway, NodeGatewayError, PersistedAddresses,
    ReloadableSecret, ReloadableTls, Server, ShutdownError, UnreachableError,
};

use self::buckets::BucketTableError;
use self::container::CgroupLimitError;
use self::running::NodeProcess;
use self::settings::NodeSettings;
use super::panics;
use crate::allocator;
use crate::cli::auth::secret;
use crate::cli::connection::AddressError;
use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError, RuntimeError};
use crate::cli::log::Logger;
use crate::cli::signals::ServerSignals;
use crate::cli::store::inspect::START_EMPTY_HINT;
use crate::cli::unoptimized;

/// Run a cluster node
///
/// Flags take precedence over environment variables, which take precedence over the --config file. The file's
/// keys are the flags' long names, with underscores in place of hyphens. SIGHUP reopens the log file, and
/// reloads `log`, `log_file`, `seed_node` and `repair_bandwidth` from the --config file.
///
/// A node with an empty data directory waits until it finds a cluster through its --seed-node, or until
/// `chinwag cluster init` creates one.
///
/// The node runs until you press Ctrl-C, send SIGTERM or close its terminal. To keep the node running after
/// the terminal closes, start it with `nohup`. A stopped node keeps its partitions. To decommission a node,
/// use `chinwag cluster decommission`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Start the first node, with the HTTP API
  chinwag auth secret new --out cluster.secret
  chinwag node --name a --http 127.0.0.1:8001

  # Create the cluster, from another terminal
  chinwag cluster init

  # Add a node to that cluster
  chinwag node --name b --listen 127.0.0.1:7002 --seed-node 127.0.0.1:7001

  # Start a single node for Redis clients
  chinwag node --name a --n 1 --resp 127.0.0.1:6379

  # Read the settings from a file
  chinwag node --config /etc/chinwag/node.toml")]
pub(crate) struct NodeCommand {
    /// TOML configuration file
    ///
    /// The file can hold any other flag, such as `name = "a"` or `seed_node = ["10.0.0.1:7001"]`.
    #[arg(long, env = "CHINWAG_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    settings: NodeSettings,
}

/// The node failed to start, or failed while running.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeCommandError {
    #[error("cannot read {}: {source}", path.display())]
    ReadFile { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    ConfigFile { path: PathBuf, source: toml::de::Error },
    #[error("{}: {source}", path.display())]
    Replicas { path: PathBuf, source: ReplicasError },
    #[error("{}: {source}", path.display())]
    ReplicasOfPreset { path: PathBuf, source: PresetError },
    #[error("{} does not list the node {name}", path.display())]
    NotInReplicas { path: PathBuf, name: Name },
    #[error("the node has no name")]
    NameMissing,
    #[error("the TLS settings are incomplete")]
    HttpTls,
    #[error("the settings for your own certificate authority are incomplete")]
    NodeTls,
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Preset(#[from] PresetError),
    #[error("--{0} conflicts with --preset, because the preset determines this setting")]
    FixedByPreset(&'static str),
    #[error(transparent)]
    Partitions(#[from] PartitionsError),
    #[error(transparent)]
    Partitioner(#[from] PartitionerError),
    #[error(transparent)]
    ReplicationFactor(#[from] ReplicationFactorError),
    #[error(transparent)]
    Buckets(#[from] BucketTableError),
    #[error("invalid value `{text}` for --{flag}: {source}")]
    Time { flag: &'static str, text: String, source: humantime::DurationError },
    #[error("invalid size `{text}` for --{flag}")]
    Size { flag: &'static str, text: String },
    #[error(transparent)]
    CgroupLimit(#[from] CgroupLimitError),
    #[error(transparent)]
    Seed(#[from] AddressError),
    #[error(transparent)]
    Addresses(#[from] AddressesError),
    #[error(transparent)]
    Unreachable(#[from] UnreachableError),
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Failed(#[from] NodeFailure),
    #[error(transparent)]
    Gateway(#[from] NodeGatewayError),
    #[error(transparent)]
    Shutdown(#[from] ShutdownError),
    #[error("cannot install signal handlers: {0}")]
    Signal(#[source] io::Error),
    #[error("cannot start the node's thread: {0}")]
    Thread(#[source] io::Error),
}

impl Diagnostic for NodeCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Seed(error) => return error.hint(),
            Self::Unreachable(error) => return error.hint(),
            Self::Kubernetes(error) => return error.hint(),
            Self::Start(StartError::Endpoint(EndpointError::Bind { channel, source, .. })) => {
                let flag = if *channel == "gossip" { "--gossip-listen" } else { "--listen" };
                return bind_error_hint(flag, source);
            }
            Self::Open(EngineOpenError::Corrupt { .. }) => START_EMPTY_HINT,
            Self::Open(EngineOpenError::InUse { .. }) => {
                "stop the other process, or give each node its own directory with --data"
            }
            Self::Open(EngineOpenError::NotAStore { .. }) => {
                "set --data to a new directory, or to a complete copy of a data directory"
            }
            Self::Addresses(_) => "pass --listen IP:PORT to replace the saved addresses",
            Self::NameMissing => "pass --name with a name that is unique in the cluster, such as --name a",
            Self::NotInReplicas { .. } => "set --name to a name from the file, or add a line for this node",
            Self::NodeTls => "pass all three of --tls-ca, --tls-cert and --tls-key",
            Self::HttpTls => "pass both --http-cert and --http-key, together with --http or --resp",
            Self::FixedByPreset(_) | Self::Buckets(BucketTableError::DefaultKind { .. }) => {
                "remove one of the two settings"
            }
            Self::Time { flag: "durability", .. } => "use buffered, fsync, or a sync interval, e.g. 5s",
            Self::Time { .. } => "use off, or a number and a unit, e.g. 5s",
            Self::Size { .. } => "use a number and a unit, e.g. 512MiB",
            Self::CgroupLimit(_) => "raise the container's memory limit; a busy node needs at least 384 MiB",
            Self::Replicas { source, .. } => return source.hint(),
            Self::Certificate(error) => return error.hint(),
            Self::Buckets(error) => return error.hint(),
            Self::Open(error) => return error.hint(),
            Self::Config(error) => return error.hint(),
            Self::Start(error) => return error.hint(),
            Self::Failed(error) => return error.hint(),
            Self::Gateway(error) => return error.hint(),
            Self::Shutdown(error) => return error.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// Returns a hint for a failure to bind the address that `flag` sets.
fn bind_error_hint(flag: &str, error: &io::Error) -> Option<String> {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            Some(format!("another process uses this port; choose a different port with {flag}"))
        }
        io::ErrorKind::AddrNotAvailable => Some(format!(
            "this machine has no such address; set {flag} to a local address, and --advertise to the \
             address that peers use"
        )),
        io::ErrorKind::PermissionDenied => {
            Some(format!("ports below 1024 require privileges; choose a higher port with {flag}"))
        }
        _ => None,
    }
}

impl NodeCommand {
    fn settings(&self) -> Result<NodeSettings, NodeCommandError> {
        let file = self.config.as_deref().map(settings::read_config).transpose()?.unwrap_or_default();
        Ok(self.settings.clone().with_fallback(file))
    }

    pub(crate) fn run(self) -> Result<Exit, CliError> {
        panics::exit_on_panic();
        allocator::allow_overhead(false);
        let runtime = NodeRuntime::new().map_err(RuntimeError)?;
        let (process, signals, appender) = runtime.block_on(self.start(&runtime))?;
        Ok(runtime.run(appender, process.serve(signals)).map_err(NodeCommandError::Thread)??)
    }

    async fn start(
        self,
        runtime: &NodeRuntime,
    ) -> Result<(NodeProcess, ServerSignals, WalAppender), CliError> {
        let signals = ServerSignals::new().map_err(NodeCommandError::Signal)?;
        let initial_settings = self.settings()?;
        let mut settings = initial_settings.clone();
        let log = Logger::start(
            settings.log_filter(),
            settings.log_format.unwrap_or_default(),
            settings.log_file.as_deref(),
        )?;
        unoptimized::warn_in_log();
        let secret_path = settings.secret.as_deref().unwrap_or_else(|| Path::new("cluster.secret"));
        secret::warn_if_world_readable(secret_path);
        let secret_file = ReloadableSecret::read(secret_path)?;
        let mut config = settings.config()?;
        let directory = settings.data.clone().unwrap_or_else(|| PathBuf::from(config.name.as_str()));
        if settings.listen.is_none() && settings.replicas.is_none() {
            settings.reuse_addresses(PersistedAddresses::read(&directory).map_err(NodeCommandError::from)?);
            config = settings.config()?;
        }
        config.limits.memory = container::fit_memory(config.limits.memory, settings.memory.is_some())
            .map_err(NodeCommandError::from)?;
        let tls = wait_for_valid_certificate(&settings).await?;
        config.tls = tls.as_ref().map(|tls| tls.current.clone());
        let resolver = settings.resolve_addresses(&mut config, &directory).await?;
        let pod = settings.apply_kubernetes(&mut config).await.map_err(NodeCommandError::from)?;
        // Validate before the data directory is created.
        config.validate().map_err(NodeCommandError::from)?;
        let listener = settings.listener()?;
        let gateway_options =
            settings.gateway_options(listener.as_ref(), config.advertise.unwrap_or(config.listen).ip())?;
        config.resp_address = gateway_options.resp_address.as_ref().map(ToString::to_string);
        let is_new = !directory.exists();
        let durability = settings.durability()?;
        let options = DiskOptions {
            durability,
            memory_bytes: config.limits.memory_budget().engine,
            ..DiskOptions::default()
        };
        let engine = Arc::new(open_engine(&directory, options)?);
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(RandomnessError)?;
        let environment = runtime.environment(engine.clone(), seed);
        let startup_config = config.clone();
        let node =
            Node::start(config, &secret_file.secret, environment).await.map_err(NodeCommandError::from)?;
        signals.mark_started();
        persist_addresses(&directory, &startup_config, settings.advertise, &node);
        announce(&startup_config, &node, listener.as_ref(), &directory, is_new);
        let address = listen_address(&startup_config, &node);
        let serve = |listener| {
            let count = settings.gateway_threads.map(usize::from);
            let threads = GatewayThreads::start(count, node.stall_detector(), allocator::release_memory)
                .map_err(NodeCommandError::Thread)?;
            let tls = startup_config.tls.as_ref();
            NodeGateway::start(listener, &node, address, &secret_file.secret, tls, gateway_options, threads)
                .map_err(NodeCommandError::from)
        };
        let gateway = listener.map(serve).transpose()?;
        let memory = MemoryGovernor::new(startup_config.limits.memory, allocator::release_memory)
            .with_overhead_control(allocator::allow_overhead);
        let scaling = pod.map(|pod| pod.spawn(Client::in_process(node.in_process())));
        let server = Server { node, directory, secret_file, tls, resolver, gateway, memory, scaling };
        let process = NodeProcess { command: self, initial_settings, log, server };
        Ok((process, signals, engine.appender()))
    }
}

/// Opens the data directory, or leaves it unchanged if this release cannot run on it.
fn open_engine(directory: &Path, options: DiskOptions) -> Result<DiskEngine, NodeCommandError> {
    let replayed = ReplayedDirectory::read(directory, options)?;
    check_data_directory(&replayed)?;
    Ok(replayed.open()?)
}

/// Reads the certificates from the operator's authority. Waits while the node's certificate is expired or not yet
/// valid, because the machine's clock may be about to be corrected.
async fn wait_for_valid_certificate(
    settings: &NodeSettings,
) -> Result<Option<ReloadableTls>, NodeCommandError> {
    let mut has_warned = false;
    loop {
        match settings.tls() {
            Err(
                error @ NodeCommandError::Certificate(TlsError::Unacceptable {
                    problem: HandshakeMismatch::Clock,
                    ..
                }),
            ) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, hint = error.hint(), "the node will start once its certificate is valid");
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

/// Returns the address on which the node listens for clients and peers. The operating system may have chosen
/// the port.
fn listen_address(config: &Config, node: &Node) -> SocketAddr {
    if config.advertise.is_none() { node.address() } else { config.listen }
}

/// Persists the node's addresses in its data directory, for a restart without address flags.
fn persist_addresses(directory: &Path, config: &Config, advertise: Option<String>, node: &Node) {
    let addresses = PersistedAddresses {
        listen: Some(listen_address(config, node)),
        advertise,
        gossip_listen: config.gossip_listen,
        resolved: config.advertise.map(|address| LastResolution::new(address.ip())),
    };
    if let Err(error) = addresses.write(directory) {
        tracing::warn!(
            %error,
            hint = "pass --listen again at the next start",
            "cannot save the node's addresses"
        );
    }
}

/// Prints that the node accepts requests, for operators and for scripts that wait for it. The line marks a
/// newly created data directory, which exposes a mistyped path.
fn announce(config: &Config, node: &Node, gateway: Option<&GatewayListener>, directory: &Path, is_new: bool) {
    let listen = listen_address(config, node);
    let advertised =
        if listen == node.address() { String::new() } else { format!("advertised as {}, ", node.address()) };
    let line = format!(
        "node {} listens on {listen} ({advertised}gossip on {}){}, data in {}{}",
        config.name,
        node.gossip_address(),
        gateway.map(|listener| format!(", serves {}", listener.urls().join(", "))).unwrap_or_default(),
        directory.display(),
        if is_new { " (new)" } else { "" }
    );
    let mut out = io::stdout().lock();
    // A closed standard output must not stop the node from serving.
    writeln!(out, "{line}").and_then(|()| out.flush()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bind_error_has_its_own_hint() {
        let hint = |flag, kind: io::ErrorKind| bind_error_hint(flag, &kind.into()).unwrap_or_default();
        assert!(hint("--listen", io::ErrorKind::AddrInUse).contains("another process"));
        assert!(hint("--gossip-listen", io::ErrorKind::AddrInUse).contains("with --gossip-listen"));
        let not_available = hint("--listen", io::ErrorKind::AddrNotAvailable);
        assert!(
            not_available.contains("no such address") && !not_available.contains("process"),
            "{not_available}"
        );
        assert!(hint("--listen", io::ErrorKind::PermissionDenied).contains("1024"));
        assert_eq!(hint("--listen", io::ErrorKind::OutOfMemory), "");
    }
}
