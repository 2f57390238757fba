//! A member's settings. Owns their defaults and which combinations make sense.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use chinwag_membership::topology::{ClusterConfiguration, StorageId};
use chinwag_membership::{
    ClusterParameters, KeySpace, Name, Partitioner, Partitions, Preset, PresetError, ReplicationFactor,
    Tokens,
};

use crate::buckets::Buckets;

/// Least bytes a second for repair.
const REPAIR_BANDWIDTH_MIN: u64 = 1 << 10;

/// Least memory that leaves something for each.
const MEMORY_MIN_MIB: u64 = 64;

/// Largest limit on values, and what the siblings of a key may add up to at the member that coordinates a put. With the
/// most replicas a key can have, each of which may coordinate, its state still fits into one message.
pub const VALUE_BYTES_LIMIT: usize = 2 << 20;

/// What an operator decides about one member.
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name: its identity, and with derived tokens its place on the ring.
    pub name: Name,
    /// Where it takes clients and other members (UDP). Port 0 lets the system choose.
    pub listen: SocketAddr,
    /// What the others are told to use in place of `listen`: needed when that is an unspecified address.
    pub advertise: Option<SocketAddr>,
    /// Where it takes gossip (UDP); by default the address of `listen` with a port the system chooses. The others
    /// learn it from gossip: nobody has to be told.
    pub gossip_listen: Option<SocketAddr>,
    /// Addresses of members to join through. They are retried for ever. Without any, a member on an empty directory
    /// founds a cluster; so does one that is the first of them, if most of them answer and none knows of a cluster.
    pub seeds: Vec<SocketAddr>,
    /// Whether there are others to join that are not known yet: see [`Node::join`](crate::Node::join). It then never takes itself
    /// for alone.
    pub more_seeds: bool,
    /// What all members of a cluster share.
    pub parameters: ClusterParameters,
    /// The buckets of a cluster that this member founds. `default` alone unless said otherwise.
    pub buckets: Buckets,
    /// The founders, if all of them are given this list: they own the ring from the start, whether they have met or not.
    pub initial_members: Vec<(Name, Tokens)>,
    /// What it asks of the ring.
    pub placement: PlacementConfig,
    /// How it makes replicas equal that are not.
    pub repair: RepairConfig,
    /// How much it takes.
    pub limits: NodeLimits,
}

/// What a member asks of the ring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementConfig {
    /// Its places on the ring; fixed once it is admitted.
    pub tokens: Tokens,
    /// What fails together with it. `None` keeps the zone it has, which is none at first.
    pub zone: Option<Name>,
    /// How much it is to own, beside the others' weights. `None` keeps the weight it has, which is 1 at first.
    pub weight: Option<NonZeroU16>,
    /// Whether it waits until an operator admits it.
    pub joins_manually: bool,
}

/// How a member makes replicas equal that are not: each way can be switched off, so that the others can be studied alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairConfig {
    /// Whether a get hands what it merged to replicas that had less. On by default.
    pub read_repair: bool,
    /// Whether writes for an unreachable primary are parked and delivered later. On by default.
    pub hinted_handoff: bool,
    /// Mean time between two rounds of anti-entropy; `None` switches them off. 10 s by default.
    pub anti_entropy: Option<Duration>,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self { read_repair: true, hinted_handoff: true, anti_entropy: Some(Duration::from_secs(10)) }
    }
}

/// How much a member takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimits {
    /// Longest value in bytes, up to [`VALUE_BYTES_LIMIT`]. 1 MiB by default.
    pub value_bytes: usize,
    /// Bytes a second that background repair may send; a quarter of it while requests are being answered. 1 KiB at least,
    /// 16 MiB by default.
    pub repair_bandwidth: u64,
    /// Bytes of memory by which is sized how much is kept of what was asked for lately, and how much clients may ask for at
    /// once. The engine has a share of its own. 64 MiB at least, 512 MiB by default.
    pub memory: u64,
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self { value_bytes: 1 << 20, repair_bandwidth: 16 << 20, memory: 512 << 20 }
    }
}

/// The settings contradict each other. Nothing was started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Nobody could reach an unspecified address.
    #[error("{0} cannot be told to other members: give the address they should use with --advertise")]
    Unspecified(SocketAddr),
    /// See [`VALUE_BYTES_LIMIT`].
    #[error("a value limit of {0} bytes is out of range: 1 to {VALUE_BYTES_LIMIT}")]
    ValueLimit(usize),
    /// A bucket's values could be longer than this member takes.
    #[error("[buckets.{name}]: value-bytes-max is {bytes}, and this member's limit on values is {limit}")]
    BucketValueLimit {
        /// Which bucket.
        name: String,
        /// Its limit.
        bytes: usize,
        /// The member's.
        limit: usize,
    },
    /// A preset's members have one bucket.
    #[error("a preset has the bucket `default` alone: leave the others out")]
    PresetBuckets,
    /// Repair would never end.
    #[error(
        "a repair bandwidth of {0} bytes a second is too little: give at least {REPAIR_BANDWIDTH_MIN}, or switch anti-entropy off"
    )]
    RepairBandwidth(u64),
    /// Little would be left for any request.
    #[error("{0} bytes of memory are too little: give at least {MEMORY_MIN_MIB} MiB")]
    Memory(u64),
    /// Rounds without a pause would take all bandwidth.
    #[error("anti-entropy every {0:?} is too often: give at least 100ms, or `off`")]
    AntiEntropy(Duration),
    /// The tokens are out of range.
    #[error(transparent)]
    Tokens(#[from] chinwag_membership::TokensError),
}

impl Config {
    /// Settings with their defaults, for a member of a new cluster.
    pub fn new(name: Name, listen: SocketAddr) -> Self {
        Self {
            name,
            listen,
            advertise: None,
            gossip_listen: None,
            seeds: Vec::new(),
            more_seeds: false,
            parameters: ClusterParameters {
                partitions: Partitions::default(),
                partitioner: Partitioner::Md5,
                key_space: KeySpace::Bytes,
                n: ReplicationFactor::default(),
            },
            buckets: Buckets::default(),
            initial_members: Vec::new(),
            placement: PlacementConfig::default(),
            repair: RepairConfig::default(),
            limits: NodeLimits::default(),
        }
    }

    /// The same with a preset's ring.
    ///
    /// # Errors
    /// [`PresetError`] if the name is not one of the preset's.
    pub fn with_preset(mut self, preset: Preset) -> Result<Self, PresetError> {
        self.placement.tokens = preset.tokens(&self.name)?;
        self.parameters = ClusterParameters {
            partitions: preset.partitions(),
            partitioner: preset.partitioner(),
            key_space: preset.key_space(),
            n: preset.n(),
        };
        self.initial_members = preset.members();
        Ok(self)
    }

    /// Whether a member can be started so; [`Node::start`](crate::Node::start) asks first of all.
    ///
    /// # Errors
    /// [`ConfigError`] says what contradicts what.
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

    /// The cluster that this member founds alone.
    pub(crate) fn bootstrap_configuration(&self, storage_id: StorageId) -> ClusterConfiguration {
        let first_member = (self.name.clone(), self.placement.tokens.clone());
        ClusterConfiguration::bootstrap(
            self.parameters.clone(),
            self.buckets.to_vec(),
            first_member,
            storage_id,
        )
    }

    /// Where gossip is bound.
    pub(crate) fn gossip_bind(&self) -> SocketAddr {
        self.gossip_listen.unwrap_or_else(|| SocketAddr::new(self.listen.ip(), 0))
    }
}
