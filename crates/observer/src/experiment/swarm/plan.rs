//! The features and faults of the swarm test, and the subset that one seed enables.

use std::time::Duration;

use chinwag_fuzz_net::DiskSettings;
use chinwag_history::history::Region;
use chinwag_node::membership::Partitions;
use chinwag_node::storage::Durability;
use chinwag_node::topology::ClusterVersion;
use chinwag_node::{ReadFanout, ReadPolicy, ReadRepair};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

use crate::experiment::cluster::{ClusterPlan, ClusterShape};

/// The time during which cases begin.
pub(super) const START_PERIOD: Duration = Duration::from_secs(80);
/// The duration of a long outage. The longest timer of a node is the 10 minutes between two scrubs.
pub(super) const LONG_OUTAGE: Duration = Duration::from_mins(11);

/// One setting of each kind.
pub(super) const DURABILITIES: [Durability; 3] =
    [Durability::Fsync, Durability::Buffered, Durability::Interval(Duration::from_secs(1))];

/// A feature that the swarm test uses.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub enum SwarmFeature {
    /// Puts without a context in a `siblings` bucket.
    Siblings,
    /// Puts that are repeated with an idempotency key.
    IdempotentPuts,
    /// Gets, puts, deletes and late retries of several devices that share a key.
    Devices,
    /// The listing and the resolution of conflicts.
    Conflicts,
    /// Overwrites in `lww` and `typed` buckets.
    Overwrites,
    /// Increments of counters.
    Counters,
    /// Adds to sets.
    Sets,
    /// Assignments of hash fields.
    Hashes,
    /// Deletes of keys, members and fields.
    Deletes,
    /// Puts with a TTL.
    Ttls,
    /// Extensions and removals of a TTL.
    TtlChanges,
    /// Writes, deletes and reads of registers.
    Registers,
    /// Leases: registers that expire.
    ExpiringRegisters,
    /// Reads of a session's own writes on other nodes.
    Sessions,
    /// Reads with a maximum staleness.
    BoundedReads,
    /// Listings and watches.
    Listings,
    /// The deletion of a bucket, and the creation of another with the same name.
    BucketDeletion,
    /// The revocation of a credential.
    Revocation,
    /// A cluster backup and its restore.
    Backups,
    /// Status requests, repairs, and the raising of the cluster version.
    Administration,
    /// Concurrent lists of operations on one register. A seed has this feature if it has [`Registers`](Self::Registers).
    RegisterLists,
    /// Restores into buckets that are in use, and deletes of a prefix. A seed has this feature if it has [`Backups`](Self::Backups).
    LiveRestores,
    /// The erasure of old values from all files. A seed has this feature if it has [`Administration`](Self::Administration).
    Erasure,
}

impl SwarmFeature {
    /// Returns the feature that enables this one. Such a feature draws no random number, so adding it changes no seed's other choices.
    const fn enabled_by(self) -> Option<Self> {
        match self {
            Self::RegisterLists => Some(Self::Registers),
            Self::LiveRestores => Some(Self::Backups),
            Self::Erasure => Some(Self::Administration),
            _ => None,
        }
    }
}

/// A fault that the swarm test injects.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub enum SwarmFault {
    /// A node is killed, and restarts later.
    Crash,
    /// A node shuts down cleanly, and restarts later.
    Shutdown,
    /// A node is suspended.
    Pause,
    /// The network is split in two.
    NetworkPartition,
    /// A node receives packets, but cannot send any.
    OneWayLinks,
    /// All links drop, duplicate and reorder packets.
    PacketLoss,
    /// The link between two nodes is cut, and all other links work.
    BrokenLink,
    /// The links of one node have little bandwidth.
    SlowLinks,
    /// One node's clock is wrong by an hour.
    ClockSkew,
    /// All clocks jump by ten minutes, or back by 90 minutes.
    ClockCorrection,
    /// A node is down for eleven minutes.
    LongOutage,
    /// A node restarts with an empty disk.
    DiskLoss,
    /// A node loses the data that it has not synced.
    PowerLoss,
    /// A file of a node is corrupted.
    Corruption,
    /// A node restarts with an earlier copy of its data directory.
    Rollback,
    /// A node's disk is full, and then has only enough space for deletes.
    FullDisk,
    /// A node's disk returns errors or stalls.
    IoErrors,
    /// A node hands off its partitions and leaves, and later joins again.
    Decommission,
    /// A node is killed and removed, and later returns.
    Removal,
    /// A node's processor is slow.
    SlowNode,
    /// A node's disk is slow to read, and its key cache is emptied.
    SlowDisk,
    /// The replication factor changes, and several nodes leave or join at once.
    Resize,
    /// All nodes lose the data that they have not synced.
    PowerCut,
}

impl SwarmFault {
    /// True if the fault can destroy a node's copy of an acknowledged write that was synced.
    pub(super) const fn loses_a_replica(self) -> bool {
        matches!(self, Self::DiskLoss | Self::Corruption | Self::Rollback | Self::Removal)
    }

    /// True if the fault can hold a request back in the network, or before a node reads the request.
    pub(super) const fn delays_messages(self) -> bool {
        matches!(
            self,
            Self::NetworkPartition
                | Self::OneWayLinks
                | Self::PacketLoss
                | Self::BrokenLink
                | Self::SlowLinks
                | Self::SlowNode
        )
    }

    const fn needs_simulated_disks(self) -> bool {
        matches!(self, Self::PowerLoss | Self::Corruption | Self::Rollback | Self::FullDisk | Self::IoErrors)
    }

    pub(super) const fn changes_the_ring(self) -> bool {
        matches!(self, Self::Decommission | Self::Removal)
    }

    /// The share of the seeds that enable the fault. It is lower for faults that slow a run down or weaken its checks.
    const fn probability(self) -> f64 {
        match self {
            Self::LongOutage => 0.05,
            Self::ClockCorrection | Self::Decommission | Self::BrokenLink | Self::SlowLinks => 0.25,
            _ if self.loses_a_replica() || self.needs_simulated_disks() => 0.12,
            _ => 0.5,
        }
    }
}

/// The cluster, the features and the faults of one seed.
#[derive(Debug)]
pub(super) struct SwarmPlan {
    pub(super) cluster: ClusterPlan,
    pub(super) features: Vec<SwarmFeature>,
    /// True if other keys are written before the cases begin. Otherwise the cluster is empty.
    pub(super) starts_used: bool,
    pub(super) faults: Vec<SwarmFault>,
    pub(super) durability: Durability,
    /// The cluster version at the start. Only the cases of [`SwarmFeature::Administration`] raise the version.
    pub(super) initial_version: ClusterVersion,
    pub(super) nodes: Vec<String>,
    /// The only node that loses data, leaves the ring or has a wrong clock. The guarantees assume that these
    /// faults affect a minority.
    pub(super) victim: String,
    /// The further nodes that [`SwarmFault::Resize`] lets leave and join together. They are members after the faults.
    pub(super) optional_nodes: Vec<String>,
    /// The maximum staleness of bounded reads. The smallest bound of a run decides how often the nodes refresh.
    pub(super) max_staleness: Duration,
    /// The delete retention of the bucket `siblings`, which ends during the run.
    pub(super) delete_retention: Duration,
}

impl SwarmPlan {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        let mut features = Vec::new();
        for &feature in SwarmFeature::VARIANTS {
            if feature.enabled_by().map_or_else(|| rng.random(), |other| features.contains(&other)) {
                features.push(feature);
            }
        }
        let faults: Vec<_> = SwarmFault::VARIANTS
            .iter()
            .copied()
            // `SlowNodeInjector`, `Resizer` and `draw_power_faults` draw their faults from separate generators.
            .filter(|&fault| {
                !matches!(
                    fault,
                    SwarmFault::SlowNode | SwarmFault::SlowDisk | SwarmFault::Resize | SwarmFault::PowerCut
                )
            })
            .filter(|fault| rng.random_bool(fault.probability()))
            .collect();
        let fewest_nodes = if faults.iter().any(|fault| fault.changes_the_ring()) { 4 } else { 3 };
        let shape = ClusterShape::Nodes(rng.random_range(fewest_nodes..=5));
        let nodes: Vec<_> = shape.names().iter().map(ToString::to_string).collect();
        let zone_count = pick(rng, &[0, 0, 2, 3]);
        let zone = |index| Region {
            name: format!("zone{index}"),
            nodes: nodes.iter().skip(index).step_by(zone_count).cloned().collect(),
            client_share: 1.0,
            rtt_ms: (0..zone_count).map(|other| if other == index { 2.0 } else { 40.0 }).collect(),
        };
        let cluster = ClusterPlan {
            partitions: Partitions::new(pick(rng, &[1, 4, 8])).ok(),
            anti_entropy: Some(Duration::from_secs(pick(rng, &[2, 10]))),
            read_policy: ReadPolicy {
                fanout: pick(rng, &ReadFanout::ALL),
                speculative_retry: Duration::from_millis(pick(rng, &[1, 50])),
                repair: Some(pick(rng, &ReadRepair::ALL)),
                max_staleness: None,
            },
            hinted_handoff: rng.random(),
            // The cursors of absent devices must leave the logs.
            change_log_entries: Some(16),
            regions: (0..zone_count).map(zone).collect(),
            ..ClusterPlan::new(shape)
        };
        let max_staleness = Duration::from_millis(pick(rng, &[500, 2000, 10_000]));
        let delete_retention = Duration::from_secs(pick(rng, &[0, 20]));
        let victim = pick(rng, &nodes);
        let is_upgraded = features.contains(&SwarmFeature::Administration) && rng.random();
        let initial_version = if is_upgraded { ClusterVersion::OLDEST } else { ClusterVersion::NEWEST };
        Self {
            cluster,
            features,
            starts_used: rng.random(),
            faults,
            durability: Durability::default(),
            initial_version,
            max_staleness,
            delete_retention,
            victim,
            optional_nodes: Vec::new(),
            nodes,
        }
    }

    /// Chooses the durability of a plan with power losses. With `fsync`, all nodes can also lose power at once.
    pub(super) fn draw_power_faults(&mut self, rng: &mut StdRng) {
        if self.has(SwarmFault::PowerLoss) {
            self.durability = pick(rng, &DURABILITIES);
            self.faults.extend((self.durability == Durability::Fsync).then_some(SwarmFault::PowerCut));
        }
    }

    /// A register bucket changes how nodes recover and hand off partitions, so some seeds must have none.
    pub(super) fn has_registers(&self) -> bool {
        self.features.iter().any(|it| matches!(it, SwarmFeature::Registers | SwarmFeature::ExpiringRegisters))
    }

    /// True if `fault` can destroy a node's copy of an acknowledged write, given the nodes' durability.
    pub(super) fn loses_a_replica(&self, fault: SwarmFault) -> bool {
        fault.loses_a_replica() || fault == SwarmFault::PowerLoss && self.durability != Durability::Fsync
    }

    pub(super) fn has(&self, fault: SwarmFault) -> bool {
        self.faults.contains(&fault)
    }

    /// Returns the nodes that are in the ring with their data after the faults, which are all nodes but the victim.
    pub(super) fn lasting_members(&self) -> Vec<&String> {
        self.nodes.iter().filter(|&node| *node != self.victim).collect()
    }

    pub(super) fn can_lose_a_replica(&self) -> bool {
        self.faults.iter().any(|&fault| self.loses_a_replica(fault))
    }

    pub(super) fn can_lose_unsynced_writes(&self) -> bool {
        self.has(SwarmFault::PowerLoss) || self.has(SwarmFault::IoErrors)
    }

    /// True if a strict read finds every strict write. A replica that was rolled back may not notice its loss.
    pub(super) fn has_overlapping_quorums(&self) -> bool {
        !self.has(SwarmFault::Rollback)
    }

    /// The time by which a long outage prolongs the run.
    pub(super) fn outage(&self) -> Duration {
        if self.has(SwarmFault::LongOutage) { LONG_OUTAGE } else { Duration::ZERO }
    }

    pub(super) fn disk_settings(&self) -> Option<DiskSettings> {
        self.faults.iter().any(|fault| fault.needs_simulated_disks()).then(DiskSettings::default)
    }

    pub(super) fn describe_cluster(&self) -> String {
        let ClusterPlan { regions, read_policy, hinted_handoff, .. } = &self.cluster;
        let read_fanout = read_policy.fanout;
        let read_repair = read_policy.repair.unwrap_or_default();
        format!(
            "{} nodes, {} zones, read fan-out: {read_fanout}, read repair: {read_repair}, \
             hinted handoff: {hinted_handoff}, durability: {:?}, initial version: {}, used before: {}",
            self.nodes.len(),
            regions.len(),
            self.durability,
            self.initial_version,
            self.starts_used
        )
    }
}

/// Returns a random one of `choices`, which must not be empty.
pub(super) fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}
