//! `chinwag node`: starts a member. `settings` is what it is told, `running` what happens until it stops.

mod http;
mod memory;
mod running;
mod settings;
mod threads;
mod urgent;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use chinwag_client::TlsEnvironment;
use chinwag_gateway::GatewayListener;
use chinwag_node::membership::{
    Name, NameError, PartitionerError, PartitionsError, PresetError, ReplicasError, ReplicationFactorError,
};
use chinwag_node::storage::{DiskEngine, DiskOptions, EngineOpenError, WalAppender};
use chinwag_node::{
    Config, ConfigError, EndpointError, Environment, Node, NodeFailure, StartError, UdpSockets, WallClock,
};
use tokio::runtime::Runtime;

use super::addresses::{Addresses, AddressesError};
use super::backup::note_address;
use super::buckets::BucketSettingsError;
use super::connection::AddressError;
use super::failure::{Exit, Explained, Failure, NoRandomness};
use super::log::Log;
use super::signals::Orders;
use super::{panics, secret, store};
use http::NodeGateway;
use running::Running;
use settings::Settings;
pub(crate) use settings::Switch;

/// Run a member of a cluster
///
/// Settings come from flags, then from variables, then from a file given with --config whose keys are the flags' long names.
/// SIGHUP reopens the log and reads that file again, for log, log-file, seed and repair-bandwidth. Without
/// --seed a member on an empty directory founds a cluster; so does one that is the first of its seeds, if most of them answer
/// and none knows of a cluster. All others wait to be admitted. The member runs until Ctrl-C, SIGTERM or the end of its
/// terminal, which is a pause: it keeps its partitions until `chinwag leave`. `nohup` lets it outlive the terminal.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeCommand {
    /// A TOML file with any of the settings below, e.g. `name = "a"` and `seed = ["10.0.0.1:7001"]`
    #[arg(long, env = "CHINWAG_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    settings: Settings,
}

/// A member did not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("cannot read {}: {source}", path.display())]
    ReadFile { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    ConfigFile { path: PathBuf, source: toml::de::Error },
    #[error("{}: {source}", path.display())]
    Replicas { path: PathBuf, source: ReplicasError },
    #[error("{}: {source}", path.display())]
    ReplicasOfPreset { path: PathBuf, source: PresetError },
    #[error("{} has no line for a member named {name}", path.display())]
    NotInReplicas { path: PathBuf, name: Name },
    #[error("a member needs a name: give one with --name")]
    NameMissing,
    #[error("--http-cert and --http-key go together, and with --http")]
    HttpTls,
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Preset(#[from] PresetError),
    #[error("a preset fixes {0}: leave --{0} out")]
    PresetFixes(&'static str),
    #[error(transparent)]
    Partitions(#[from] PartitionsError),
    #[error(transparent)]
    Partitioner(#[from] PartitionerError),
    #[error(transparent)]
    Copies(#[from] ReplicationFactorError),
    #[error(transparent)]
    Buckets(#[from] BucketSettingsError),
    #[error("--{flag} {text}: {reason}")]
    Time { flag: &'static str, text: String, reason: String },
    #[error("--{flag} {text}: a size is a number and a unit, e.g. 512MiB")]
    Size { flag: &'static str, text: String },
    #[error(transparent)]
    Seed(#[from] AddressError),
    #[error(transparent)]
    Addresses(#[from] AddressesError),
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Failed(#[from] NodeFailure),
    #[error("the store could not be closed cleanly: {0}")]
    Close(#[from] chinwag_node::storage::CloseError),
    #[error("cannot wait for signals: {0}")]
    Signal(#[source] io::Error),
    #[error("cannot start the member's thread: {0}")]
    Thread(#[source] io::Error),
}

impl Explained for NodeError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Seed(error) => error.hint(),
            Self::Open(EngineOpenError::Corrupt { .. }) => Some(store::START_EMPTY.to_owned()),
            Self::Addresses(_) => Some("--listen HOST:PORT says it anew".to_owned()),
            Self::Start(StartError::Endpoint(EndpointError::Bind { channel, source, .. })) => {
                hint_about_listening(
                    if *channel == "gossip" { "--gossip-listen" } else { "--listen" },
                    source,
                )
            }
            _ => None,
        }
    }
}

/// What can be done about an address that the system does not give.
fn hint_about_listening(flag: &str, error: &io::Error) -> Option<String> {
    match error.kind() {
        io::ErrorKind::AddrInUse => Some(format!("another process listens there: {flag} names another port")),
        io::ErrorKind::AddrNotAvailable => Some(format!(
            "this machine has no such address: {flag} takes one of its own, and --advertise the one that others use"
        )),
        io::ErrorKind::PermissionDenied => {
            Some(format!("ports below 1024 are kept for the administrator: {flag} names a higher one"))
        }
        _ => None,
    }
}

/// The machine's clock. The only place where a member's wall time comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SystemClock;

impl WallClock for SystemClock {
    fn now(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn time_suspended(&self) -> Duration {
        use rustix::time::{ClockId, clock_gettime};

        let [awake, in_all] = [ClockId::Monotonic, ClockId::Boottime].map(|clock| {
            let time = clock_gettime(clock);
            Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
        });
        in_all.saturating_sub(awake)
    }
}

impl NodeCommand {
    fn settings(&self) -> Result<Settings, NodeError> {
        let file = self.config.as_deref().map(settings::read_config).transpose()?;
        Ok(self.settings.clone().over(file.unwrap_or_default()))
    }

    pub(crate) fn run(self, runtime: Runtime) -> Result<Exit, Failure> {
        panics::exit_on_panic();
        chinwag_allocator::keep_freed_memory();
        let (mut executor, urgent) = urgent::Executor::new(runtime);
        let (running, orders, appender) = executor.block_on(self.start(urgent))?;
        Ok(threads::run(executor, appender, running.serve(orders)).map_err(NodeError::Thread)??)
    }

    async fn start(self, urgent: urgent::Urgent) -> Result<(Running, Orders, WalAppender), Failure> {
        let given = self.settings()?;
        let mut settings = given.clone();
        let log = Log::start(
            settings.log(),
            settings.log_format.unwrap_or_default(),
            settings.log_file.as_deref(),
        )?;
        let followed = secret::Followed::read(
            settings.secret.as_deref().unwrap_or_else(|| Path::new("cluster.secret")),
        )?;
        let mut config = settings.config()?;
        let directory = settings.data.clone().unwrap_or_else(|| PathBuf::from(config.name.as_str()));
        if settings.listen.is_none() && settings.replicas.is_none() {
            settings.listen_as_before(Addresses::read(&directory).map_err(NodeError::from)?);
            config = settings.config()?;
        }
        let names = settings.look_up(&mut config).await?;
        // Before the directory is made.
        config.validate().map_err(NodeError::from)?;
        let listener = settings.listener().await?;
        let is_new = !directory.exists();
        let durability = settings.durability()?;
        let options =
            DiskOptions { durability, memory_bytes: config.limits.memory / 4, ..DiskOptions::default() };
        let engine = Arc::new(DiskEngine::open(&directory, options).map_err(NodeError::from)?);
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(NoRandomness)?;
        let parts = Environment {
            sockets: Arc::new(UdpSockets),
            runtime: Arc::new(quinn::TokioRuntime),
            gossip_runtime: Arc::new(urgent),
            clock: Arc::new(SystemClock),
            tls: TlsEnvironment::default(),
            engine: engine.clone(),
            seed,
            tracer: None,
        };
        let started = config.clone();
        let node = Node::start(config, &followed.secret, parts).await.map_err(NodeError::from)?;
        // Before anybody is told: who reads that the member serves may stop it at once, and it is to stop cleanly.
        let orders = Orders::new().map_err(NodeError::Signal)?;
        note_address(&directory, node.address());
        note_addresses(&directory, &started, settings.advertise, &node);
        announce(&started.name, &node, listener.as_ref(), &directory, is_new);
        let address = listen_address(&started, &node);
        let serve = |listener| {
            NodeGateway::start(listener, &node, address, &followed.secret, settings.http_allow_host)
        };
        let gateway = listener.map(serve).transpose()?;
        tell_if_alone(&started, &node);
        let memory = memory::Limit::new(started.limits.memory);
        let running = Running { command: self, given, log, followed, names, node, gateway, memory };
        Ok((running, orders, engine.appender()))
    }
}

/// The address on which the node listens for clients and peers. The system may have chosen the port.
fn listen_address(started: &Config, node: &Node) -> SocketAddr {
    if started.advertise.is_none() { node.address() } else { started.listen }
}

/// Says in a member's directory which addresses it has, for a restart that is told none.
fn note_addresses(directory: &Path, started: &Config, advertise: Option<String>, node: &Node) {
    let addresses = Addresses {
        listen: Some(listen_address(started, node)),
        advertise,
        gossip_listen: started.gossip_listen,
    };
    if let Err(error) = addresses.write(directory) {
        tracing::warn!(%error, "the addresses could not be noted: give --listen at the next start, too");
    }
}

/// A member that was to join others and was not told where they are looks like any other, but for the keys it lacks.
fn tell_if_alone(started: &Config, node: &Node) {
    let address = node.address();
    if !started.more_seeds && node.members().len() == 1 && started.seeds.iter().all(|&seed| seed == address) {
        tracing::info!(
            "alone in a cluster of its own: others join it with --seed {address}; to join theirs, start it with --seed and \
             the address of any of them"
        );
    }
}

/// Says on standard output that the member takes requests, for people and for scripts that wait for it. Who started it with
/// another directory than before sees that it is new.
fn announce(name: &Name, node: &Node, http: Option<&GatewayListener>, directory: &Path, is_new: bool) {
    let line = format!(
        "member {name} listens on {} (gossip on {}){}, data in {}{}",
        node.address(),
        node.gossip_address(),
        http.map(|it| format!(", serves {}", it.url())).unwrap_or_default(),
        directory.display(),
        if is_new { " (new)" } else { "" }
    );
    let mut out = io::stdout().lock();
    // A closed standard output is no reason not to serve.
    writeln!(out, "{line}").and_then(|()| out.flush()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_not_to_listen_has_a_hint_of_its_own() {
        let hint = |flag, kind: io::ErrorKind| hint_about_listening(flag, &kind.into()).unwrap_or_default();
        assert!(hint("--listen", io::ErrorKind::AddrInUse).contains("another process"));
        assert!(hint("--gossip-listen", io::ErrorKind::AddrInUse).contains("--gossip-listen names"));
        let elsewhere = hint("--listen", io::ErrorKind::AddrNotAvailable);
        assert!(elsewhere.contains("no such address") && !elsewhere.contains("process"), "{elsewhere}");
        assert!(hint("--listen", io::ErrorKind::PermissionDenied).contains("1024"));
        assert_eq!(hint("--listen", io::ErrorKind::OutOfMemory), "");
    }
}
