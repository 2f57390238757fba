//! `chinwag node`: gathers a member's settings from flags and file, starts it, runs it until told to stop.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytesize::ByteSize;
use chinwag_client::{Client, Tls};
use chinwag_gateway::{Gateway, Listener};
use chinwag_node::membership::{
    Copies, CopiesError, Name, NameError, Partitioner, PartitionerError, Partitions, PartitionsError, Preset,
    PresetError, Replica, ReplicasError, Tokens, parse_replicas,
};
use chinwag_node::storage::{DiskEngine, DiskOptions, Durability, OpenError};
use chinwag_node::{
    Config, ConfigError, EndpointError, Failure as NodeFailure, Node, Parts, StartError, UdpSockets,
    WallClock,
};
use serde::Deserialize;

use super::addresses::{Addresses, AddressesError};
use super::backup::note_address;
use super::buckets::{self, BucketSettingsError};
use super::connection::{AddressError, with_port};
use super::failure::{Exit, Explained, Failure, NoRandomness};
use super::names::Names;
use super::signals::Ending;
use super::{gateway, secret};

/// Run a member of a cluster
///
/// Settings come from flags, or from a file given with --config whose keys are the flags' long names; flags win. Without
/// --seed a member on an empty directory founds a cluster; so does one that is the first of its seeds, if most of them answer
/// and none knows of a cluster. All others wait to be admitted. The member runs until Ctrl-C, SIGTERM or the end of its
/// terminal, which is a pause: it keeps its partitions until `chinwag leave`. `nohup` lets it outlive the terminal.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeCommand {
    /// A TOML file with any of the settings below, e.g. `name = "a"` and `seed = ["10.0.0.1:7001"]`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    settings: Settings,
}

/// All that can be set, by flag or in the file.
#[derive(Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct Settings {
    /// The member's name, its identity in the cluster: 1 to 64 letters, digits, `.`, `_` or `-`
    #[arg(long)]
    name: Option<String>,
    /// The file with the cluster secret [default: cluster.secret]
    #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET")]
    secret: Option<PathBuf>,
    /// The directory with its data [default: ./NAME]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Where it takes clients and members, UDP [default: where it did before, 127.0.0.1:7001 at first]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    listen: Option<SocketAddr>,
    /// The address the others are told, if it is not the one of --listen: HOST or HOST:PORT
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Where it takes gossip, UDP [default: the host of --listen, a port the system chooses]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    gossip_listen: Option<SocketAddr>,
    /// Where it takes HTTP, with a dashboard and metrics. Anywhere but on loopback it needs --http-cert and --http-key [default: nowhere]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    http: Option<SocketAddr>,
    /// A PEM file with the certificate chain for TLS. With it every request needs a token from `chinwag token new`
    #[arg(long, value_name = "FILE")]
    http_cert: Option<PathBuf>,
    /// A PEM file with that certificate's key
    #[arg(long, value_name = "FILE")]
    http_key: Option<PathBuf>,
    /// A member to join through, HOST or HOST:PORT; may be given several times
    #[arg(long, value_name = "ADDR", value_delimiter = ',')]
    #[serde(alias = "seeds")]
    seed: Vec<String>,
    /// A ready-made ring: four-node
    #[arg(long)]
    preset: Option<String>,
    /// A file with lines `name ip port` of all founders, the same for each: tells where this one listens, and who owns
    /// the ring from the start
    #[arg(long, value_name = "FILE")]
    replicas: Option<PathBuf>,
    /// Into how many partitions the ring is cut, a power of two; the same for all members [default: 256]
    #[arg(long, value_name = "Q")]
    partitions: Option<u32>,
    /// How keys are placed: md5 or byte-ordered; the same for all members [default: md5]
    #[arg(long)]
    partitioner: Option<String>,
    /// How many members own each key, 1 to 7; the same for all members [default: 3]
    #[arg(long)]
    n: Option<u8>,
    /// Keep the last write to a key alone, by the members' clocks, where concurrent ones would stay side by side; for keys of
    /// the bucket `default`, in a cluster that this member founds
    #[arg(long)]
    last_write_wins: bool,
    /// How many places the member takes on the ring [default: 64]
    #[arg(long, value_name = "COUNT")]
    tokens: Option<u16>,
    /// What fails together with it, such as a rack: a key's replicas are in distinct zones [default: the one it had]
    #[arg(long, value_name = "NAME")]
    zone: Option<Name>,
    /// Its share of the partitions is in proportion to this, from 1 [default: the one it had, 1 at first]
    #[arg(long, value_name = "NUMBER")]
    weight: Option<NonZeroU16>,
    /// When it is admitted [default: auto]
    #[arg(long, value_name = "WHEN")]
    join: Option<Join>,
    /// Whether a read hands what it merged to replicas that had less [default: on]
    #[arg(long, value_name = "SWITCH")]
    read_repair: Option<Switch>,
    /// Whether writes for an unreachable replica are kept and delivered later [default: on]
    #[arg(long, value_name = "SWITCH")]
    hinted_handoff: Option<Switch>,
    /// Mean time between two rounds of background repair, or `off` [default: 10s]
    #[arg(long, value_name = "TIME")]
    anti_entropy: Option<String>,
    /// Bytes a second that background repair may send; a quarter of it while requests are being answered
    /// [default: 16777216]
    #[arg(long, value_name = "BYTES")]
    repair_bandwidth: Option<u64>,
    /// When a write counts as stored: buffered (with the operating system), fsync, or a time such as 1s after which it
    /// is synced at the latest [default: buffered]
    #[arg(long, value_name = "WHEN")]
    durability: Option<String>,
    /// Longest value in bytes [default: 1048576]
    #[arg(long, value_name = "BYTES")]
    value_limit: Option<usize>,
    /// Memory for caches, queues and requests under way, such as 1GiB [default: 512MiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// In the file alone.
    #[arg(skip)]
    buckets: BTreeMap<String, toml::Table>,
}

/// An address to listen on: names may stand for several, and so are none.
fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_malformed| "an address is IP:PORT, such as 127.0.0.1:7001".to_owned())
}

/// When a newcomer is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Join {
    /// Once it has stayed for five seconds; at once while the cluster has no data, or fewer members than N
    Auto,
    /// With `chinwag join` or `chinwag replace`
    Manual,
}

/// Whether something is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Switch {
    On,
    Off,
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
    Copies(#[from] CopiesError),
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
    Open(#[from] OpenError),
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
}

impl Explained for NodeError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Seed(error) => error.hint(),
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
    fn slept(&self) -> Duration {
        use rustix::time::{ClockId, clock_gettime};

        let [awake, in_all] = [ClockId::Monotonic, ClockId::Boottime].map(|clock| {
            let time = clock_gettime(clock);
            Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
        });
        in_all.saturating_sub(awake)
    }
}

impl NodeCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let mut settings = match &self.config {
            Some(path) => self.settings.over(read_config(path)?),
            None => self.settings,
        };
        let secret = secret::read(settings.secret.as_deref().unwrap_or_else(|| Path::new("cluster.secret")))?;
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
        let engine = DiskEngine::open(&directory, options).map_err(NodeError::from)?;
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(NoRandomness)?;
        let parts = Parts {
            sockets: Arc::new(UdpSockets),
            runtime: Arc::new(quinn::TokioRuntime),
            clock: Arc::new(SystemClock),
            tls: Tls::default(),
            engine: Arc::new(engine),
            seed,
            witness: None,
        };
        let started = config.clone();
        let node = Node::start(config, &secret, parts).await.map_err(NodeError::from)?;
        // Before anybody is told: who reads that the member serves may stop it at once, and it is to stop cleanly.
        let signals = Ending::new().map_err(NodeError::Signal)?;
        note_address(&directory, node.address());
        note_addresses(&directory, &started, settings.advertise, &node);
        announce(&started.name, &node, listener.as_ref(), &directory, is_new);
        let gateway =
            listener.map(|it| gateway::serve(it, Client::in_process(node.in_process()), true, &secret));
        tell_if_alone(&started, &node);
        Ok(serve(node, gateway, signals, names).await?)
    }
}

/// Says in a member's directory which addresses it has, for a restart that is told none.
fn note_addresses(directory: &Path, started: &Config, advertise: Option<String>, node: &Node) {
    // The system may have chosen the port.
    let listen = if started.advertise.is_none() { node.address() } else { started.listen };
    let addresses = Addresses { listen: Some(listen), advertise, gossip_listen: started.gossip_listen };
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
fn announce(name: &Name, node: &Node, http: Option<&Listener>, directory: &Path, is_new: bool) {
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

/// Runs the member until a signal or a failure, then stops it. A second signal does not wait for the stop.
async fn serve(
    node: Node,
    gateway: Option<Gateway>,
    mut signals: Ending,
    names: Names,
) -> Result<Exit, NodeError> {
    let failure = tokio::select! {
        biased;
        () = signals.asked() => None,
        failure = node.failure() => Some(failure),
        () = node.dismissed() => {
            tracing::info!("this member has left or was removed, and holds nothing: its data directory can be deleted");
            None
        }
        never = names.follow(&node) => match never {},
    };
    match &failure {
        None => tracing::info!("stopping; a second signal stops at once"),
        // Said before the stop, which a disk that hangs may hold up; and nothing but this.
        Some(failure @ NodeFailure::Store(_)) => tracing::error!("{failure}; stopping"),
        Some(NodeFailure::Refused(_)) => {}
    }
    let stopping = async {
        if let Some(gateway) = gateway {
            gateway.stop().await;
        }
        node.shutdown().await
    };
    tokio::select! {
        biased;
        stopped = stopping => match failure {
            Some(NodeFailure::Store(_)) => Ok(Exit::Failed),
            Some(failure @ NodeFailure::Refused(_)) => Err(failure.into()),
            None => stopped.map(|()| Exit::Done).map_err(NodeError::from),
        },
        () = signals.asked() => Ok(Exit::Failed),
    }
}

impl Settings {
    /// These settings where they are given, `file`'s otherwise.
    fn over(self, file: Self) -> Self {
        Self {
            name: self.name.or(file.name),
            secret: self.secret.or(file.secret),
            data: self.data.or(file.data),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            gossip_listen: self.gossip_listen.or(file.gossip_listen),
            http: self.http.or(file.http),
            http_cert: self.http_cert.or(file.http_cert),
            http_key: self.http_key.or(file.http_key),
            seed: if self.seed.is_empty() { file.seed } else { self.seed },
            preset: self.preset.or(file.preset),
            replicas: self.replicas.or(file.replicas),
            partitions: self.partitions.or(file.partitions),
            partitioner: self.partitioner.or(file.partitioner),
            n: self.n.or(file.n),
            last_write_wins: self.last_write_wins || file.last_write_wins,
            tokens: self.tokens.or(file.tokens),
            zone: self.zone.or(file.zone),
            weight: self.weight.or(file.weight),
            join: self.join.or(file.join),
            read_repair: self.read_repair.or(file.read_repair),
            hinted_handoff: self.hinted_handoff.or(file.hinted_handoff),
            anti_entropy: self.anti_entropy.or(file.anti_entropy),
            repair_bandwidth: self.repair_bandwidth.or(file.repair_bandwidth),
            durability: self.durability.or(file.durability),
            value_limit: self.value_limit.or(file.value_limit),
            memory: self.memory.or(file.memory),
            buckets: file.buckets,
        }
    }

    fn config(&self) -> Result<Config, NodeError> {
        let name = Name::new(self.name.as_deref().ok_or(NodeError::NameMissing)?)?;
        let mut config = Config::new(name, SocketAddr::from(([127, 0, 0, 1], 7001)));
        let preset = self.preset.as_deref().map(str::parse::<Preset>).transpose()?;
        if let Some(path) = &self.replicas {
            place(&mut config, path, preset)?;
        }
        config.listen = self.listen.unwrap_or(config.listen);

        config.gossip_listen = self.gossip_listen;
        (config.share.zone, config.share.weight) = (self.zone.clone(), self.weight);
        config.share.joins_manually = self.join == Some(Join::Manual);
        config.repairs.read_repair = self.read_repair != Some(Switch::Off);
        config.repairs.hinted_handoff = self.hinted_handoff != Some(Switch::Off);
        config.repairs.anti_entropy = match self.anti_entropy.as_deref() {
            None => config.repairs.anti_entropy,
            Some("off") => None,
            Some(text) => Some(parse_time("anti-entropy", text)?),
        };
        config.limits.repair_bandwidth = self.repair_bandwidth.unwrap_or(config.limits.repair_bandwidth);
        config.limits.value_bytes = self.value_limit.unwrap_or(config.limits.value_bytes);
        if let Some(text) = &self.memory {
            let size = text.parse::<ByteSize>();
            let bad = |_reason| NodeError::Size { flag: "memory", text: text.clone() };
            config.limits.memory = size.map_err(bad)?.as_u64();
        }
        config.buckets = buckets::buckets(&self.buckets, self.last_write_wins)?;
        match preset {
            Some(preset) => self.with_preset(config, preset),
            None => self.with_ring(config),
        }
    }

    fn with_preset(&self, config: Config, preset: Preset) -> Result<Config, NodeError> {
        let fixed = [
            ("partitions", self.partitions.is_some()),
            ("partitioner", self.partitioner.is_some()),
            ("n", self.n.is_some()),
            ("tokens", self.tokens.is_some()),
        ];
        match fixed.into_iter().find(|(_, given)| *given) {
            Some((flag, _)) => Err(NodeError::PresetFixes(flag)),
            None => Ok(config.with_preset(preset)?),
        }
    }

    fn with_ring(&self, mut config: Config) -> Result<Config, NodeError> {
        if let Some(count) = self.partitions {
            config.founding.partitions = Partitions::new(count)?;
        }
        if let Some(text) = &self.partitioner {
            config.founding.partitioner = text.parse::<Partitioner>()?;
        }
        if let Some(n) = self.n {
            config.founding.n = Copies::new(n)?;
        }
        if let Some(count) = self.tokens {
            config.share.tokens = Tokens::Derived { count };
        }
        Ok(config)
    }

    /// Has a member that is told no address take those it had.
    fn listen_as_before(&mut self, before: Addresses) {
        self.listen = before.listen;
        self.advertise = self.advertise.take().or(before.advertise);
        self.gossip_listen = self.gossip_listen.or(before.gossip_listen);
    }

    /// Gives `config` the addresses behind the seeds' names, and behind its own.
    async fn look_up(&self, config: &mut Config) -> Result<Names, NodeError> {
        let listed = config.seeds.iter().map(|it| Ok(it.to_string()));
        let seeds = self.seed.iter().map(|it| with_port(it)).chain(listed).collect::<Result<_, _>>()?;
        let names =
            Names::look_up(seeds, self.advertise.as_deref().map(with_port).transpose()?, config.listen).await;
        config.advertise = names.own();
        config.more_seeds = names.seeds().contains(&None);
        config.seeds = names.seeds().into_iter().flatten().collect();
        Ok(names)
    }

    async fn listener(&self) -> Result<Option<Listener>, Failure> {
        match (self.http, self.http_cert.as_deref(), self.http_key.as_deref()) {
            (None, None, None) => Ok(None),
            (Some(address), chain, key) if chain.is_some() == key.is_some() => {
                Ok(Some(Listener::bind(address, chain.zip(key)).await?))
            }
            _ => Err(NodeError::HttpTls.into()),
        }
    }

    fn durability(&self) -> Result<Durability, NodeError> {
        match self.durability.as_deref() {
            None | Some("buffered") => Ok(Durability::Buffered),
            Some("fsync") => Ok(Durability::Fsync),
            Some(text) => Ok(Durability::Interval(parse_time("durability", text)?)),
        }
    }
}

fn parse_time(flag: &'static str, text: &str) -> Result<Duration, NodeError> {
    humantime::parse_duration(text).map_err(|error| NodeError::Time {
        flag,
        text: text.to_owned(),
        reason: format!("{error}; give a number and a unit, e.g. 5s"),
    })
}

fn read_file(path: &Path) -> Result<String, NodeError> {
    std::fs::read_to_string(path).map_err(|source| NodeError::ReadFile { path: path.to_owned(), source })
}

fn read_config(path: &Path) -> Result<Settings, NodeError> {
    toml::from_str(&read_file(path)?)
        .map_err(|source| NodeError::ConfigFile { path: path.to_owned(), source })
}

/// Finds the member's own line in the file of replicas, and takes the others as seeds.
fn place(config: &mut Config, path: &Path, preset: Option<Preset>) -> Result<(), NodeError> {
    let replicas = parse_replicas(&read_file(path)?)
        .map_err(|source| NodeError::Replicas { path: path.to_owned(), source })?;
    if let Some(preset) = preset {
        preset
            .check(&replicas)
            .map_err(|source| NodeError::ReplicasOfPreset { path: path.to_owned(), source })?;
    }
    config.listed = replicas.iter().map(|it| (it.name.clone(), Tokens::default())).collect();
    let (own, others): (Vec<Replica>, Vec<Replica>) =
        replicas.into_iter().partition(|it| it.name == config.name);
    let Some(own) = own.first() else {
        return Err(NodeError::NotInReplicas { path: path.to_owned(), name: config.name.clone() });
    };
    config.listen = own.address;
    config.seeds.extend(others.into_iter().map(|it| it.address));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(toml: &str) -> Settings {
        toml::from_str(toml).unwrap()
    }

    #[test]
    fn flags_win_over_the_file() {
        let file = settings("name = \"a\"\nn = 5\nread-repair = \"off\"\nseeds = [\"127.0.0.1:1\"]");
        let flags = Settings { name: Some("b".to_owned()), ..Settings::default() };
        let both = flags.over(file);
        let config = both.config().unwrap();
        assert_eq!(
            (config.name.as_str(), config.founding.n.get(), config.repairs.read_repair),
            ("b", 5, false)
        );
        assert_eq!(both.seed, ["127.0.0.1:1"]);
    }

    #[test]
    fn a_misspelt_setting_is_refused_with_its_line() {
        let error = toml::from_str::<Settings>("name = \"a\"\nsede = []").unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("sede"), "{error}");
    }

    #[test]
    fn a_preset_fixes_the_ring() {
        let error = settings("name = \"replica0\"\npreset = \"four-node\"\nn = 2").config().unwrap_err();
        assert_eq!(error.to_string(), "a preset fixes n: leave --n out");
        let error = settings("name = \"a\"\npreset = \"four-node\"").config().unwrap_err();
        assert!(error.to_string().contains("replica0"), "{error}");
    }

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

    #[test]
    fn a_member_that_is_told_no_address_takes_those_it_had() {
        let before = Addresses {
            listen: "0.0.0.0:7002".parse().ok(),
            advertise: "192.0.2.10:7002".parse().ok(),
            gossip_listen: None,
        };
        let mut told = settings("name = \"b\"\ngossip-listen = \"0.0.0.0:7102\"");
        told.listen_as_before(Addresses::default());
        assert_eq!(
            told.config().unwrap().listen,
            "127.0.0.1:7001".parse().unwrap(),
            "a new directory knows none"
        );
        told.listen_as_before(before.clone());
        let config = told.config().unwrap();
        assert_eq!((Some(config.listen), told.advertise), (before.listen, before.advertise));
        assert_eq!(config.gossip_listen, "0.0.0.0:7102".parse().ok(), "what is told wins");
    }

    #[test]
    fn times_need_a_unit() {
        for text in ["anti-entropy = \"5\"", "durability = \"now\""] {
            let settings = settings(&format!("name = \"a\"\n{text}"));
            let error = settings.config().and_then(|_| settings.durability()).unwrap_err().to_string();
            assert!(error.contains("e.g. 5s"), "{error}");
        }
    }
}
