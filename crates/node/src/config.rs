//! A node's settings, with their defaults and validation.

mod memory;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use chinwag_membership::{
    ClusterParameters, KeySpace, Name, Partitioner, Partitions, Preset, PresetError, ReplicationFactor,
    Tokens,
};
use chinwag_protocol::tls::NodeTls;
use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use chinwag_topology::{ClusterConfiguration, ClusterVersion, StorageId};
pub use memory::MemoryBudget;

use crate::buckets::{Buckets, ReadRepair};

/// The minimum repair bandwidth, in bytes per second.
const REPAIR_BANDWIDTH_MIN: u64 = 1 << 10;

/// The minimum memory limit, which leaves a usable share for each consumer.
const MEMORY_MIN_MIB: u64 = 64;

/// The settings of one node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name. It identifies the node and, with derived tokens, determines its positions on the
    /// ring.
    pub name: Name,
    /// The UDP address on which the node accepts clients and peers. Port 0 lets the system choose.
    pub listen: SocketAddr,
    /// The address that peers should use instead of `listen`. Required if `listen` has an unspecified IP
    /// address.
    pub advertise: Option<SocketAddr>,
    /// The UDP address for gossip. The default is the IP address of `listen` with a port that the system
    /// chooses. Peers learn this address through the membership protocol.
    pub gossip_listen: Option<SocketAddr>,
    /// The addresses of nodes through which to join; they are retried forever. A node with an empty data directory waits
    /// until it finds a cluster, or until [`Node::init_cluster`](crate::Node::init_cluster) creates one.
    pub seeds: Vec<SocketAddr>,
    /// Whether more seeds will be supplied later through [`Node::join`](crate::Node::join). The node creates no cluster
    /// before then.
    pub more_seeds: bool,
    /// The parameters that are fixed at bootstrap and must be equal on all nodes.
    pub parameters: ClusterParameters,
    /// The initial buckets, if this node bootstraps the cluster. The default is only the `default` bucket.
    pub buckets: Buckets,
    /// A static list of initial members, which must be the same on all of them. These nodes own the ring from
    /// the start, even before they have met.
    pub initial_members: Vec<(Name, Tokens)>,
    /// The zones of the initial members, by member name, which must be the same on all of them. Empty by
    /// default: the cluster then learns each node's zone after the bootstrap, and rebalances.
    pub initial_zones: BTreeMap<Name, Name>,
    /// The node's tokens, zone and weight.
    pub placement: PlacementConfig,
    /// The repair mechanisms that the node runs.
    pub repair: RepairConfig,
    /// Whether last-writer-wins timestamps come from the node's uncorrected wall clock. Clock skew then loses
    /// acknowledged writes, so only experiments use this setting. Off by default.
    pub wall_clock_timestamps: bool,
    /// Whether a restarted node serves reads before it has asked a peer for missed ring changes. A removed node would then
    /// return old data, so only models of other stores use this setting. Off by default.
    pub skip_startup_checks: bool,
    /// The limits on value size, repair bandwidth and memory.
    pub limits: NodeLimits,
    /// The node's initial certificates from the operator's authority. By default, certificates are derived from
    /// the cluster secret.
    pub tls: Option<NodeTls>,
    /// The address at which clients reach this node's Redis front end, as `HOST:PORT`. Other front ends give it to
    /// Sentinel clients. By default, the node advertises none.
    pub resp_address: Option<String>,
}

/// The settings that determine which partitions a node owns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementConfig {
    /// The node's positions on the ring. They are fixed once the node has joined.
    pub tokens: Tokens,
    /// The node's failure domain. `None` keeps the current zone; a new node has none.
    pub zone: Option<Name>,
    /// The node's share of the ring relative to the other nodes' weights. `None` keeps the current weight; a
    /// new node has weight 1.
    pub weight: Option<NonZeroU16>,
    /// Whether the node waits for an operator to join it to the ring.
    pub joins_manually: bool,
}

/// The mechanisms by which a node repairs divergent replicas. Each can be switched off, so that the others
/// can be studied in isolation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairConfig {
    /// When a get writes the merged state back to stale replicas, in the buckets that do not set their own
    /// read repair. The default is [`ReadRepair::Background`].
    pub read_repair: ReadRepair,
    /// Enables hinted handoff: writes for an unreachable primary are stored as hints and delivered later. On
    /// by default.
    pub hinted_handoff: bool,
    /// The mean interval between anti-entropy rounds. `None` disables anti-entropy. The default is 10 s.
    pub anti_entropy: Option<Duration>,
    /// If set, the node stores no further hints for a replica that has been down for this long. Quorums then use no
    /// fallbacks, whose hints must always be stored. The default is no limit.
    pub hint_window: Option<Duration>,
    /// If set, the node delivers hints only on a timer with this period, as some other stores do. By default, the delivery
    /// begins as soon as a peer is back.
    pub hint_period: Option<Duration>,
    /// Whether the node runs an anti-entropy round with every peer after a restart. On by default.
    pub catch_up: bool,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self {
            read_repair: ReadRepair::Background,
            hinted_handoff: true,
            anti_entropy: Some(Duration::from_secs(10)),
            hint_window: None,
            hint_period: None,
            catch_up: true,
        }
    }
}

/// A node's resource limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimits {
    /// The maximum value size in bytes, from 1 to [`VALUE_BYTES_LIMIT`]. The default is 1 MiB.
    pub value_bytes: usize,
    /// The bytes per second that background repair may send. The minimum is 1 KiB and the default is 64 MiB.
    pub repair_bandwidth: u64,
    /// The memory limit in bytes, which [`memory_budget`](Self::memory_budget) divides. The minimum is 64 MiB
    /// and the default is 512 MiB.
    pub memory: u64,
    /// The number of entries that the change log of each watched bucket keeps. The default is 100,000. Tests lower it.
    pub change_log_entries: u64,
    /// See [`StoreOptions::clock_runs_max`](chinwag_storage::StoreOptions::clock_runs_max). The default is 64. Tests lower it.
    pub clock_runs_max: usize,
}

impl NodeLimits {
    /// Returns the shares of the memory limit.
    pub fn memory_budget(&self) -> MemoryBudget {
        MemoryBudget::new(self.memory)
    }
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self {
            value_bytes: 1 << 20,
            repair_bandwidth: 64 << 20,
            memory: 512 << 20,
            change_log_entries: 100_000,
            clock_runs_max: 64,
        }
    }
}

/// Invalid or contradictory settings. The node was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The listen address is unspecified and no advertised address is set, so peers could not reach the node.
    #[error("cannot advertise the wildcard address {0} to other nodes")]
    Unspecified(SocketAddr),
    /// The value size limit is zero or exceeds [`VALUE_BYTES_LIMIT`].
    #[error("the value size limit must be from 1 to {VALUE_BYTES_LIMIT} bytes, but is {0}")]
    ValueLimit(usize),
    /// A bucket's value size limit exceeds the node's.
    #[error(
        "value_bytes_max of bucket `{name}` is {bytes}, which exceeds this node's limit of {limit} bytes"
    )]
    BucketValueLimit {
        /// The bucket's name.
        name: String,
        /// The bucket's limit, in bytes.
        bytes: usize,
        /// The node's limit, in bytes.
        limit: usize,
    },
    /// A preset is combined with buckets other than `default`.
    #[error("a preset supports only the bucket `default`")]
    PresetBuckets,
    /// The repair bandwidth is below 1 KiB per second, so repair would never finish.
    #[error("the repair bandwidth must be at least {REPAIR_BANDWIDTH_MIN} bytes per second, but is {0}")]
    RepairBandwidth(u64),
    /// The memory budget is below 64 MiB.
    #[error("the memory limit must be at least {MEMORY_MIN_MIB} MiB, but is {0} bytes")]
    Memory(u64),
    /// The anti-entropy interval is below 100 ms, so rounds would use all bandwidth.
    #[error("the anti-entropy interval must be at least 100ms or `off`, but is {0:?}")]
    AntiEntropy(Duration),
    /// The tokens are out of range.
    #[error(transparent)]
    Tokens(#[from] chinwag_membership::TokensError),
}

impl ConfigError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Unspecified(_) => {
                "use --advertise to set the address at which other nodes can reach this node"
            }
            Self::PresetBuckets => "remove the other buckets from the configuration",
            Self::RepairBandwidth(_) => "raise the bandwidth, or turn anti-entropy off",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl Config {
    /// Returns the default settings, without seeds.
    pub fn new(name: Name, listen: SocketAddr) -> Self {
        Self {
            name,
            listen,
            advertise: None,
            gossip_listen: None,
            seeds: Vec::new(),
            more_seeds: false,
            tls: None,
            resp_address: None,
            wall_clock_timestamps: false,
            skip_startup_checks: false,
            parameters: ClusterParameters {
                partitions: Partitions::default(),
                partitioner: Partitioner::Md5,
                key_space: KeySpace::Bytes,
                initial_n: ReplicationFactor::default(),
            },
            buckets: Buckets::default(),
            initial_members: Vec::new(),
            initial_zones: BTreeMap::new(),
            placement: PlacementConfig::default(),
            repair: RepairConfig::default(),
            limits: NodeLimits::default(),
        }
    }

    /// Sets the tokens, cluster parameters and initial members from `preset`.
    ///
    /// # Errors
    /// Returns [`PresetError`] if the node's name is not one of the preset's members.
    pub fn with_preset(mut self, preset: Preset) -> Result<Self, PresetError> {
        self.placement.tokens = preset.tokens(&self.name)?;
        self.parameters = ClusterParameters {
            partitions: preset.partitions(),
            partitioner: preset.partitioner(),
            key_space: preset.key_space(),
            initial_n: preset.n(),
        };
        self.initial_members = preset.members();
        Ok(self)
    }

    /// Checks the settings. [`Node::start`](crate::Node::start) calls this first.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] for the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        self.placement.tokens.validate()?;
        if self.listen.ip().is_unspecified() && self.advertise.is_none() {
            return Err(ConfigError::Unspecified(self.listen));
        }
        if !(1..=VALUE_BYTES_LIMIT).contains(&limits.value_bytes) {
            return Err(ConfigError::ValueLimit(limits.value_bytes));
        }
        if self.parameters.key_space == KeySpace::Integers && !self.buckets.has_only_default() {
            return Err(ConfigError::PresetBuckets);
        }
        self.buckets.check_value_limit(limits.value_bytes)?;
        if limits.repair_bandwidth < REPAIR_BANDWIDTH_MIN {
            return Err(ConfigError::RepairBandwidth(limits.repair_bandwidth));
        }
        if limits.memory < MEMORY_MIN_MIB << 20 {
            return Err(ConfigError::Memory(limits.memory));
        }
        match self.repair.anti_entropy {
            Some(interval) if interval < Duration::from_millis(100) => {
                Err(ConfigError::AntiEntropy(interval))
            }
            _ => Ok(()),
        }
    }

    /// Returns the configuration at epoch 0 of a cluster that is bootstrapped from the initial members.
    pub(crate) fn listed_configuration(&self) -> ClusterConfiguration {
        ClusterConfiguration::from_zoned_member_list(
            self.parameters.clone(),
            self.buckets.to_vec(),
            self.initial_members.clone(),
            &self.initial_zones,
        )
    }

    /// Returns the initial configuration of a cluster that this node bootstraps alone.
    pub(crate) fn bootstrap_configuration(
        &self,
        storage_id: StorageId,
        version: ClusterVersion,
    ) -> ClusterConfiguration {
        let first_member = (self.name.clone(), self.placement.tokens.clone());
        ClusterConfiguration::bootstrap(
            self.parameters.clone(),
            self.buckets.to_vec(),
            first_member,
            storage_id,
            version,
        )
    }

    /// Returns the address to which the gossip socket is bound.
    pub(crate) fn gossip_bind(&self) -> SocketAddr {
        self.gossip_listen.unwrap_or_else(|| SocketAddr::new(self.listen.ip(), 0))
    }
}
