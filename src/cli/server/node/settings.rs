//! A node's settings from flags, environment variables and the configuration file, and their conversion to a
//! [`Config`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use chinwag_gateway::{GatewayListener, HostPort, Origin, Protocol};
use chinwag_node::membership::{
    Name, Partitioner, Partitions, Preset, ReplicaEntry, ReplicationFactor, Tokens, parse_replicas,
};
use chinwag_node::storage::Durability;
use chinwag_node::{BucketKind, Config, ReadRepair};
use chinwag_protocol::tls::{TlsFiles, TlsMode};
use chinwag_server::kubernetes::{self, KubernetesError, StatefulPod};
use chinwag_server::{
    AddressResolver, GatewayOptions, PersistedAddresses, ReloadableTls, UnreachableError, check_addresses,
};
use chinwag_text::input;
use serde::Deserialize;
use std::net::IpAddr;

use super::{NodeCommandError, buckets};
use crate::cli::connection::{DEFAULT_PORT, with_port, with_port_or};
use crate::cli::failure::CliError;
use crate::cli::log::LogFormat;
use crate::cli::server::gateway::{self, ConnectionLimitError};
use crate::cli::values::one_of;

/// The settings of a node, from flags, environment variables or the configuration file.
#[derive(Debug, Clone, Default, PartialEq, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct NodeSettings {
    /// Node name, unique in the cluster: 1 to 64 letters, digits, `.`, `_` or `-`
    #[arg(long, env = "CHINWAG_NAME")]
    name: Option<String>,
    /// Path to the cluster secret file [default: cluster.secret]
    #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET")]
    pub(super) secret: Option<PathBuf>,
    /// Data directory [default: ./NAME]
    #[arg(long, env = "CHINWAG_DATA", value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    /// UDP address to listen on for clients and peers, as IP:PORT [default: the previous address, or
    /// 127.0.0.1:7001 on the first start]
    ///
    /// A node that restarts without this flag listens on the same address as before.
    #[arg(long, env = "CHINWAG_LISTEN", value_name = "ADDR", value_parser = parse_listen_address)]
    pub(super) listen: Option<SocketAddr>,
    /// Address to advertise to peers and clients if it differs from --listen, as HOST or HOST:PORT
    ///
    /// The port defaults to the port of --listen.
    #[arg(long, env = "CHINWAG_ADVERTISE", value_name = "ADDR")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) advertise: Option<String>,
    /// PEM file with your own certificate authorities, which issue the certificates of nodes and clients
    ///
    /// The node reloads this file, --tls-cert and --tls-key every 10 seconds. The node needs --secret even if
    /// it uses your own certificate authority.
    #[arg(long, env = "CHINWAG_TLS_CA", value_name = "FILE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) tls_ca: Option<PathBuf>,
    /// PEM file with the node's certificate chain for QUIC; the certificate needs the DNS name
    /// member.chinwag.internal
    #[arg(long, env = "CHINWAG_TLS_CERT", value_name = "FILE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert
    #[arg(long, env = "CHINWAG_TLS_KEY", value_name = "FILE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) tls_key: Option<PathBuf>,
    /// Stage of the migration from the cluster secret to --tls-ca [default: require]
    #[arg(long, env = "CHINWAG_TLS_MODE", value_name = "MODE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) tls_mode: Option<TlsModeArg>,
    /// UDP address to listen on for gossip, as IP:PORT [default: the IP address of --listen, with a port
    /// chosen by the operating system]
    #[arg(long, env = "CHINWAG_GOSSIP_LISTEN", value_name = "ADDR", value_parser = parse_listen_address)]
    #[arg(help_heading = "Network", hide_short_help = true)]
    gossip_listen: Option<SocketAddr>,
    /// Address on which to serve the HTTP API, dashboard and metrics, as IP:PORT [default: disabled]
    ///
    /// A non-loopback address requires --http-cert and --http-key.
    #[arg(long, env = "CHINWAG_HTTP", value_name = "ADDR", value_parser = parse_listen_address)]
    http: Option<SocketAddr>,
    /// Address on which to serve the Redis protocol, as IP:PORT [default: disabled]
    ///
    /// A non-loopback address requires --http-cert and --http-key, which apply to both protocols. See
    /// docs/how-to/redis.md.
    #[arg(long, env = "CHINWAG_RESP", value_name = "ADDR", value_parser = parse_listen_address)]
    resp: Option<SocketAddr>,
    /// Address that Redis Sentinel clients are given for this node, as HOST:PORT [default: the --resp address]
    ///
    /// If --resp is a wildcard address, the default has the IP address that the node advertises to its peers.
    #[arg(long, env = "CHINWAG_RESP_ADVERTISE", value_name = "ADDR")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    resp_advertise: Option<HostPort>,
    /// PEM file with the TLS certificate chain. With TLS, every request needs a bearer token from
    /// `chinwag auth credential create`
    #[arg(long, env = "CHINWAG_HTTP_CERT", value_name = "FILE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    http_cert: Option<PathBuf>,
    /// PEM file with the private key of the TLS certificate
    #[arg(long, env = "CHINWAG_HTTP_KEY", value_name = "FILE")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    http_key: Option<PathBuf>,
    /// Host header value to accept without a token, in addition to localhost and loopback addresses; may be
    /// repeated
    ///
    /// Use this flag if the node serves HTTP without TLS behind a reverse proxy.
    #[arg(long, env = "CHINWAG_HTTP_ALLOW_HOST", value_name = "NAME", value_delimiter = ',')]
    #[arg(help_heading = "Network", hide_short_help = true)]
    http_allow_host: Vec<String>,
    /// Origin of web pages that may use the HTTP API (CORS), as SCHEME://HOST:PORT; may be repeated
    ///
    /// Without TLS, such a page can read and write all keys. With TLS, the page also needs a token.
    #[arg(long, env = "CHINWAG_HTTP_ALLOW_ORIGIN", value_name = "ORIGIN", value_delimiter = ',')]
    #[arg(help_heading = "Network", hide_short_help = true)]
    http_allow_origin: Vec<Origin>,
    /// Maximum number of HTTP and Redis connections [default: half of the open-file limit, at most 24000]
    ///
    /// The value cannot exceed half of the open-file limit. One client address can use about half of the
    /// connections. Health checks and metrics are served even at the limit.
    #[arg(long, env = "CHINWAG_CONNECTIONS_MAX", value_name = "COUNT")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    connections_max: Option<NonZeroUsize>,

    /// Number of threads for HTTP and Redis connections, up to 255 [default: half of the cores, at most 4; 0 with up to two cores]
    ///
    /// With 0, the node's request thread also serves these connections. That setting uses the least CPU time in total.
    #[arg(long, env = "CHINWAG_GATEWAY_THREADS", value_name = "COUNT")]
    #[arg(help_heading = "Network", hide_short_help = true)]
    pub(super) gateway_threads: Option<u8>,
    /// Address of a node through which to join the cluster, as HOST or HOST:PORT; may be repeated
    #[arg(long, value_name = "ADDR", value_delimiter = ',')]
    #[arg(env = "CHINWAG_SEED_NODE")]
    seed_node: Vec<String>,
    /// Use a predefined ring layout; the only preset is four-node
    ///
    /// The four-node preset is a small ring for teaching. Its nodes are replica0 to replica3, and its keys
    /// are the integers 0 to 255.
    #[arg(long, env = "CHINWAG_PRESET", help_heading = "Ring", hide_short_help = true)]
    preset: Option<String>,
    /// File that lists the initial members, one `name ip port` per line
    ///
    /// The file must be the same on all initial members. It sets this node's listen address and the initial
    /// owners of the ring.
    #[arg(long, env = "CHINWAG_REPLICAS", value_name = "FILE")]
    #[arg(help_heading = "Ring", hide_short_help = true)]
    pub(super) replicas: Option<PathBuf>,
    /// Number of partitions in the ring, a power of two; must be the same on all nodes [default: 256]
    #[arg(long, env = "CHINWAG_PARTITIONS", value_name = "Q")]
    #[arg(help_heading = "Ring", hide_short_help = true)]
    partitions: Option<u32>,
    /// How keys are mapped to ring positions: md5 or byte-ordered; must be the same on all nodes
    /// [default: md5]
    #[arg(long, env = "CHINWAG_PARTITIONER", help_heading = "Ring", hide_short_help = true)]
    partitioner: Option<String>,
    /// Replication factor of a new cluster, from 1 to 15; `bucket set` changes it later [default: 3]
    #[arg(long, env = "CHINWAG_N")]
    n: Option<u8>,
    /// Kind of the `default` bucket, as in `chinwag bucket create`; applies only when this node bootstraps the
    /// cluster [default: siblings]
    #[arg(long, env = "CHINWAG_KIND", value_parser = one_of(BucketKind::ALL, BucketKind::name))]
    #[arg(help_heading = "Ring", hide_short_help = true)]
    kind: Option<BucketKind>,
    /// Number of tokens (virtual nodes) that this node has on the ring [default: 64]
    #[arg(long, env = "CHINWAG_TOKENS", value_name = "COUNT")]
    #[arg(help_heading = "Ring", hide_short_help = true)]
    tokens: Option<u16>,
    /// Failure domain of this node, such as a rack; a key's replicas are spread across zones [default: the
    /// previous zone]
    ///
    /// Zones apply once all members run with one. After that, a node that restarts without this flag keeps the
    /// zone that it had before.
    #[arg(long, env = "CHINWAG_ZONE", value_name = "NAME", help_heading = "Ring", hide_short_help = true)]
    zone: Option<Name>,
    /// Relative share of the partitions that this node owns, at least 1 [default: the previous weight, or 1
    /// for a new node]
    ///
    /// For example, a node with weight 2 owns about twice as many partitions as a node with weight 1. A node
    /// that restarts without this flag keeps the weight that it had before.
    #[arg(long, env = "CHINWAG_WEIGHT", value_name = "NUMBER")]
    #[arg(help_heading = "Ring", hide_short_help = true)]
    weight: Option<NonZeroU16>,
    /// When a new node joins the ring [default: auto]
    #[arg(long, env = "CHINWAG_JOIN", value_name = "WHEN", help_heading = "Ring", hide_short_help = true)]
    join: Option<JoinMode>,
    /// When a get updates the replicas that returned stale data, in buckets without their own `read_repair`
    /// setting [default: background]
    #[arg(long, env = "CHINWAG_READ_REPAIR", value_name = "WHEN")]
    #[arg(value_parser = one_of(ReadRepair::ALL, ReadRepair::name))]
    #[arg(help_heading = "Repair", hide_short_help = true)]
    read_repair: Option<ReadRepair>,
    /// Whether writes for an unreachable replica are stored as hints and delivered later [default: on]
    #[arg(long, env = "CHINWAG_HINTED_HANDOFF", value_name = "SWITCH")]
    #[arg(help_heading = "Repair", hide_short_help = true)]
    hinted_handoff: Option<Switch>,
    /// Mean interval between anti-entropy rounds, or `off` [default: 10s]
    #[arg(long, env = "CHINWAG_ANTI_ENTROPY", value_name = "TIME")]
    #[arg(help_heading = "Repair", hide_short_help = true)]
    anti_entropy: Option<String>,
    /// Maximum bytes per second that background repair sends [default: 67108864]
    ///
    /// The limit covers hints, anti-entropy, rebuilds and rebalancing. A busy node also limits the CPU time of
    /// this work.
    #[arg(long, env = "CHINWAG_REPAIR_BANDWIDTH", value_name = "BYTES")]
    #[arg(help_heading = "Repair", hide_short_help = true)]
    repair_bandwidth: Option<u64>,
    /// When a write is acknowledged: fsync, buffered, or a sync interval such as 1s [default: fsync]
    ///
    /// `fsync` acknowledges a write once it is synced to disk. `buffered` acknowledges a write once the
    /// operating system has it, so the write survives a process crash but not a power loss. With an interval
    /// such as 1s, the node acknowledges writes as with `buffered`, and syncs each write to disk within that
    /// interval.
    #[arg(long, env = "CHINWAG_DURABILITY", value_name = "WHEN")]
    #[arg(help_heading = "Storage", hide_short_help = true)]
    durability: Option<String>,
    /// Maximum value size in bytes, in buckets that set no limit of their own [default: 1048576]
    #[arg(long, value_name = "BYTES")]
    #[arg(env = "CHINWAG_VALUE_BYTES_MAX")]
    #[arg(help_heading = "Storage", hide_short_help = true)]
    value_bytes_max: Option<usize>,
    /// Memory limit, e.g. 1GiB; bursts of load may exceed it slightly [default: 512MiB, or 70% of the container's limit if that is less]
    #[arg(long, env = "CHINWAG_MEMORY", value_name = "SIZE")]
    #[arg(help_heading = "Storage", hide_short_help = true)]
    pub(super) memory: Option<String>,
    /// Follow the replica count of this StatefulSet; --name must be the pod's name
    ///
    /// On SIGTERM, the node checks whether a scale-down of the StatefulSet is deleting its pod. If so, the
    /// node decommissions itself. Otherwise, the node waits up to five minutes until it is safe to stop.
    /// After a decommission or removal, the node renames its data directory to DIR.retired, so that the pod
    /// joins as a new node if it starts again.
    #[arg(long, env = "CHINWAG_STATEFUL_SET", value_name = "NAME")]
    #[arg(help_heading = "Kubernetes", hide_short_help = true)]
    stateful_set: Option<String>,
    /// Kubernetes node label that contains the zone, such as topology.kubernetes.io/zone
    ///
    /// Unless --zone is given, chinwag reads this label from the Kubernetes node on which its pod runs.
    #[arg(long, env = "CHINWAG_ZONE_LABEL", value_name = "LABEL")]
    #[arg(help_heading = "Kubernetes", hide_short_help = true)]
    zone_label: Option<String>,
    /// Directory with the pod's service account files
    /// [default: /var/run/secrets/kubernetes.io/serviceaccount]
    #[arg(long, env = "CHINWAG_SERVICE_ACCOUNT", value_name = "DIR")]
    #[arg(help_heading = "Kubernetes", hide_short_help = true)]
    service_account: Option<PathBuf>,
    /// Log filter: a level such as debug, or a comma-separated list of MODULE=LEVEL [default: info]
    #[arg(long, env = "CHINWAG_LOG", value_name = "FILTER")]
    #[arg(help_heading = "Logging", hide_short_help = true)]
    log: Option<String>,
    /// Format of log lines [default: text]
    #[arg(long, env = "CHINWAG_LOG_FORMAT", value_name = "FORMAT")]
    #[arg(help_heading = "Logging", hide_short_help = true)]
    pub(super) log_format: Option<LogFormat>,
    /// File to append the log to; reopened on SIGHUP [default: standard error]
    #[arg(long, env = "CHINWAG_LOG_FILE", value_name = "FILE")]
    #[arg(help_heading = "Logging", hide_short_help = true)]
    pub(super) log_file: Option<PathBuf>,
    /// The `[buckets.NAME]` tables, which only the configuration file can set.
    #[arg(skip)]
    buckets: BTreeMap<String, toml::Table>,
}

#[derive(Debug, thiserror::Error)]
#[error("expected IP:PORT, such as 127.0.0.1:7001")]
struct ParseListenAddressError;

/// Parses an address to listen on. Host names are rejected, because a name may resolve to several addresses.
fn parse_listen_address(text: &str) -> Result<SocketAddr, ParseListenAddressError> {
    text.parse().map_err(|_malformed| ParseListenAddressError)
}

/// The values of `--join`: when a new node joins the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum JoinMode {
    /// Join after being up for five seconds, or immediately if the cluster has no data or fewer members than
    /// the replication factor
    Auto,
    /// Wait for `chinwag cluster join` or `chinwag cluster replace`
    Manual,
}

/// The value of a flag that turns a feature on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Switch {
    On,
    Off,
}

/// The value of `--tls-mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum TlsModeArg {
    /// Trust both the secret and --tls-ca, and present a certificate derived from the secret
    Accept,
    /// Trust both the secret and --tls-ca, and present --tls-cert
    Prefer,
    /// Trust only --tls-ca, and present --tls-cert
    Require,
}

impl NodeSettings {
    /// Merges two layers of settings: those set in `self` override those in `file`.
    pub(super) fn with_fallback(self, file: Self) -> Self {
        Self {
            name: self.name.or(file.name),
            secret: self.secret.or(file.secret),
            tls_ca: self.tls_ca.or(file.tls_ca),
            tls_cert: self.tls_cert.or(file.tls_cert),
            tls_key: self.tls_key.or(file.tls_key),
            tls_mode: self.tls_mode.or(file.tls_mode),
            data: self.data.or(file.data),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            gossip_listen: self.gossip_listen.or(file.gossip_listen),
            http: self.http.or(file.http),
            resp: self.resp.or(file.resp),
            resp_advertise: self.resp_advertise.or(file.resp_advertise),
            http_allow_origin: if self.http_allow_origin.is_empty() {
                file.http_allow_origin
            } else {
                self.http_allow_origin
            },
            http_cert: self.http_cert.or(file.http_cert),
            http_key: self.http_key.or(file.http_key),
            http_allow_host: if self.http_allow_host.is_empty() {
                file.http_allow_host
            } else {
                self.http_allow_host
            },
            connections_max: self.connections_max.or(file.connections_max),
            gateway_threads: self.gateway_threads.or(file.gateway_threads),
            seed_node: if self.seed_node.is_empty() { file.seed_node } else { self.seed_node },
            preset: self.preset.or(file.preset),
            replicas: self.replicas.or(file.replicas),
            partitions: self.partitions.or(file.partitions),
            partitioner: self.partitioner.or(file.partitioner),
            n: self.n.or(file.n),
            kind: self.kind.or(file.kind),
            tokens: self.tokens.or(file.tokens),
            zone: self.zone.or(file.zone),
            weight: self.weight.or(file.weight),
            join: self.join.or(file.join),
            read_repair: self.read_repair.or(file.read_repair),
            hinted_handoff: self.hinted_handoff.or(file.hinted_handoff),
            anti_entropy: self.anti_entropy.or(file.anti_entropy),
            repair_bandwidth: self.repair_bandwidth.or(file.repair_bandwidth),
            durability: self.durability.or(file.durability),
            value_bytes_max: self.value_bytes_max.or(file.value_bytes_max),
            memory: self.memory.or(file.memory),
            stateful_set: self.stateful_set.or(file.stateful_set),
            zone_label: self.zone_label.or(file.zone_label),
            service_account: self.service_account.or(file.service_account),
            log: self.log.or(file.log),
            log_format: self.log_format.or(file.log_format),
            log_file: self.log_file.or(file.log_file),
            buckets: file.buckets,
        }
    }

    /// Returns a copy without the settings that can be reloaded while the node runs.
    pub(super) fn without_reloadable(&self) -> Self {
        Self { log: None, log_file: None, seed_node: Vec::new(), repair_bandwidth: None, ..self.clone() }
    }

    pub(super) fn log_filter(&self) -> &str {
        // The lsm-tree crate's log lines are meant for its developers; the store logs their consequences
        // itself.
        self.log.as_deref().unwrap_or("info,lsm_tree=off")
    }

    pub(super) fn config(&self) -> Result<Config, NodeCommandError> {
        let name = Name::new(self.name.as_deref().ok_or(NodeCommandError::NameMissing)?)?;
        let mut config = Config::new(name, SocketAddr::from(([127, 0, 0, 1], DEFAULT_PORT)));
        let preset = self.preset.as_deref().map(str::parse::<Preset>).transpose()?;
        if let Some(path) = &self.replicas {
            apply_replicas_file(&mut config, path, preset)?;
        }
        config.listen = self.listen.unwrap_or(config.listen);

        config.gossip_listen = self.gossip_listen;
        (config.placement.zone, config.placement.weight) = (self.zone.clone(), self.weight);
        config.placement.joins_manually = self.join == Some(JoinMode::Manual);
        config.repair.read_repair = self.read_repair.unwrap_or_default();
        config.repair.hinted_handoff = self.hinted_handoff != Some(Switch::Off);
        config.repair.anti_entropy = match self.anti_entropy.as_deref() {
            None => config.repair.anti_entropy,
            Some("off") => None,
            Some(text) => Some(parse_time("anti-entropy", text)?),
        };
        config.limits.repair_bandwidth = self.repair_bandwidth.unwrap_or(config.limits.repair_bandwidth);
        config.limits.value_bytes = self.value_bytes_max.unwrap_or(config.limits.value_bytes);
        if let Some(text) = &self.memory {
            let size = text.parse::<ByteSize>();
            let invalid_size = |_reason| NodeCommandError::Size { flag: "memory", text: text.clone() };
            config.limits.memory = size.map_err(invalid_size)?.as_u64();
        }
        config.buckets = buckets::parse_buckets(&self.buckets, self.kind)?;
        match preset {
            Some(preset) => self.with_preset(config, preset),
            None => self.with_ring(config),
        }
    }

    fn with_preset(&self, config: Config, preset: Preset) -> Result<Config, NodeCommandError> {
        let fixed = [
            ("partitions", self.partitions.is_some()),
            ("partitioner", self.partitioner.is_some()),
            ("n", self.n.is_some()),
            ("tokens", self.tokens.is_some()),
        ];
        match fixed.into_iter().find(|(_, given)| *given) {
            Some((flag, _)) => Err(NodeCommandError::FixedByPreset(flag)),
            None => Ok(config.with_preset(preset)?),
        }
    }

    fn with_ring(&self, mut config: Config) -> Result<Config, NodeCommandError> {
        if let Some(count) = self.partitions {
            config.parameters.partitions = Partitions::new(count)?;
        }
        if let Some(text) = &self.partitioner {
            config.parameters.partitioner = text.parse::<Partitioner>()?;
        }
        if let Some(n) = self.n {
            config.parameters.initial_n = ReplicationFactor::new(n)?;
        }
        if let Some(count) = self.tokens {
            config.placement.tokens = Tokens::Derived { count };
        }
        Ok(config)
    }

    /// Reuses the addresses of the previous run, for a node that was given no `--listen`.
    pub(super) fn reuse_addresses(&mut self, previous: PersistedAddresses) {
        self.listen = previous.listen;
        self.advertise = self.advertise.take().or(previous.advertise);
        self.gossip_listen = self.gossip_listen.or(previous.gossip_listen);
    }

    /// Returns the seeds as `HOST:PORT`: first those of `--seed-node`, then those of the `--replicas`
    /// file.
    pub(super) fn seeds(&self, config: &Config) -> Result<Vec<String>, NodeCommandError> {
        let listed = config.seeds.iter().map(|it| Ok(it.to_string()));
        Ok(self.seed_node.iter().map(|seed| with_port(seed)).chain(listed).collect::<Result<_, _>>()?)
    }

    /// Resolves the seeds and the advertised name, stores their addresses in `config`, and checks them.
    pub(super) async fn resolve_addresses(
        &self,
        config: &mut Config,
        directory: &Path,
    ) -> Result<AddressResolver, NodeCommandError> {
        let seeds = self.seeds(config)?;
        let port = NonZeroU16::new(config.listen.port()).map_or(DEFAULT_PORT, NonZeroU16::get);
        let advertised = self.advertise.as_deref().map(|name| with_port_or(name, port)).transpose()?;
        let saved =
            PersistedAddresses::read(directory).ok().filter(|saved| saved.advertise == self.advertise);
        let last = saved.and_then(|saved| saved.resolved);
        let resolver = AddressResolver::resolve(seeds, advertised, config.listen, last).await;
        config.advertise = resolver.advertised();
        config.more_seeds = resolver.seeds().contains(&None);
        config.seeds = resolver.seeds().into_iter().flatten().collect();
        if let Some(ip) = resolver.unintended_loopback() {
            return Err(UnreachableError::LoopbackName(ip).into());
        }
        check_addresses(config)?;
        Ok(resolver)
    }

    /// Reads the certificate files. Returns `None` if the node uses only the secret.
    pub(super) fn tls(&self) -> Result<Option<ReloadableTls>, NodeCommandError> {
        let files = match [&self.tls_ca, &self.tls_cert, &self.tls_key].map(Clone::clone) {
            [None, None, None] if self.tls_mode.is_none() => return Ok(None),
            [Some(ca), Some(cert), Some(key)] => TlsFiles { ca, cert, key },
            _ => return Err(NodeCommandError::NodeTls),
        };
        let mode = match self.tls_mode {
            Some(TlsModeArg::Accept) => TlsMode::Accept,
            Some(TlsModeArg::Prefer) => TlsMode::Prefer,
            Some(TlsModeArg::Require) | None => TlsMode::Require,
        };
        Ok(Some(ReloadableTls::read(files, mode)?))
    }

    /// Returns the options of the gateway that `listener` serves, on a node that peers reach at `node_ip`.
    pub(super) fn gateway_options(
        &self,
        listener: Option<&GatewayListener>,
        node_ip: IpAddr,
    ) -> Result<GatewayOptions, ConnectionLimitError> {
        let default_address = |bound: SocketAddr| match bound.ip() {
            ip if ip.is_unspecified() => Some(SocketAddr::new(node_ip, bound.port())),
            // The clients of other nodes run on other machines.
            ip if ip.is_loopback() && !node_ip.is_loopback() => None,
            _ => Some(bound),
        };
        let bound = listener.and_then(|listener| listener.address(Protocol::Resp));
        Ok(GatewayOptions {
            allowed_hosts: self.http_allow_host.clone(),
            allowed_origins: self.http_allow_origin.clone(),
            resp_address: bound.and_then(|bound| {
                self.resp_advertise.clone().or_else(|| default_address(bound).map(HostPort::from))
            }),
            connections_max: gateway::connection_limit(self.connections_max)?,
        })
    }

    pub(super) fn listener(&self) -> Result<Option<GatewayListener>, CliError> {
        let addresses = gateway::addresses(self.http, self.resp);
        match (&addresses[..], self.http_cert.as_deref(), self.http_key.as_deref()) {
            ([], None, None) => Ok(None),
            ([_, ..], chain, key) if chain.is_some() == key.is_some() => {
                Ok(Some(GatewayListener::bind(&addresses, chain.zip(key))?))
            }
            _ => Err(NodeCommandError::HttpTls.into()),
        }
    }

    /// Stores the zone that `--zone-label` selects in `config`, and returns the pod of `--stateful-set`.
    pub(super) async fn apply_kubernetes(
        &self,
        config: &mut Config,
    ) -> Result<Option<StatefulPod>, KubernetesError> {
        let account = self.service_account.as_deref();
        if let (None, Some(label)) = (&self.zone, self.zone_label.clone()) {
            config.placement.zone = Some(kubernetes::zone_from_label(&config.name, label, account).await?);
        }
        self.stateful_set.clone().map(|set| StatefulPod::new(&config.name, set, account)).transpose()
    }

    pub(super) fn durability(&self) -> Result<Durability, NodeCommandError> {
        match self.durability.as_deref() {
            None => Ok(Durability::default()),
            Some("buffered") => Ok(Durability::Buffered),
            Some("fsync") => Ok(Durability::Fsync),
            Some(text) => Ok(Durability::Interval(parse_time("durability", text)?)),
        }
    }
}

fn parse_time(flag: &'static str, text: &str) -> Result<Duration, NodeCommandError> {
    humantime::parse_duration(text).map_err(|source| NodeCommandError::Time {
        flag,
        text: text.to_owned(),
        source,
    })
}

fn read_file(path: &Path) -> Result<String, NodeCommandError> {
    input::SETTINGS
        .read_text(path)
        .map_err(|source| NodeCommandError::ReadFile { path: path.to_owned(), source })
}

pub(super) fn read_config(path: &Path) -> Result<NodeSettings, NodeCommandError> {
    toml::from_str(&read_file(path)?)
        .map_err(|source| NodeCommandError::ConfigFile { path: path.to_owned(), source })
}

/// Reads the `--replicas` file: takes the listen address from this node's line, and the other nodes as seeds.
fn apply_replicas_file(
    config: &mut Config,
    path: &Path,
    preset: Option<Preset>,
) -> Result<(), NodeCommandError> {
    let replicas = parse_replicas(&read_file(path)?)
        .map_err(|source| NodeCommandError::Replicas { path: path.to_owned(), source })?;
    if let Some(preset) = preset {
        preset
            .check(&replicas)
            .map_err(|source| NodeCommandError::ReplicasOfPreset { path: path.to_owned(), source })?;
    }
    config.initial_members =
        replicas.iter().map(|replica| (replica.name.clone(), Tokens::default())).collect();
    let (own, others): (Vec<ReplicaEntry>, Vec<ReplicaEntry>) =
        replicas.into_iter().partition(|replica| replica.name == config.name);
    let Some(own) = own.first() else {
        return Err(NodeCommandError::NotInReplicas { path: path.to_owned(), name: config.name.clone() });
    };
    config.listen = own.address;
    config.seeds.extend(others.into_iter().map(|it| it.address));
    Ok(())
}

#[cfg(test)]
mod tests;
