//! The plan of an experiment's cluster: its nodes, ring, regions and repair mechanisms.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_history::history::{DataModel, Region};
use chinwag_node::membership::{KeySpace, Name, NodeId, Partitions, Preset, ReplicationFactor, Tokens};
use chinwag_node::topology::{ClusterConfiguration, ReplicaGroup};
use chinwag_node::{Bucket, BucketKind, Buckets, Config, ReadPolicy, ReadRepair, buckets};

use crate::experiment::typed::WorkloadDataType;

/// The configuration of the cluster to start.
#[derive(Debug, Clone)]
pub struct ClusterPlan {
    /// The nodes, and the placement of keys on them.
    pub shape: ClusterShape,
    /// The number of partitions. The default, `None`, leaves it to the shape.
    pub partitions: Option<Partitions>,
    /// The mean interval between a node's anti-entropy rounds. `None` disables anti-entropy.
    pub anti_entropy: Option<Duration>,
    /// How gets use the replicas, in every bucket that does not have registers.
    pub read_policy: ReadPolicy,
    /// Whether hinted handoff is enabled.
    pub hinted_handoff: bool,
    /// See [`chinwag_node::RepairConfig::hint_window`].
    pub hint_window: Option<Duration>,
    /// See [`chinwag_node::RepairConfig::hint_period`].
    pub hint_period: Option<Duration>,
    /// See [`chinwag_node::RepairConfig::catch_up`].
    pub catch_up: bool,
    /// Overrides [`chinwag_node::NodeLimits::change_log_entries`].
    pub change_log_entries: Option<u64>,
    /// Overrides [`chinwag_node::NodeLimits::clock_runs_max`].
    pub clock_runs_max: Option<usize>,
    /// See [`Config::wall_clock_timestamps`].
    pub wall_clock_timestamps: bool,
    /// See [`Config::skip_startup_checks`].
    pub skip_startup_checks: bool,
    /// Whether replicas that differ at the end violate an invariant even if the settings explain it. The default is true.
    pub require_convergence: bool,
    /// The kind of the default bucket, which determines how concurrent writes are resolved.
    pub kind: BucketKind,
    /// The delete retention of the default bucket, which must be 0 unless that bucket has siblings. The default is 0.
    pub delete_retention: Duration,
    /// The type of the keys if the bucket is typed. The default is a counter.
    pub data_type: WorkloadDataType,
    /// The regions, each of which becomes the zone of its nodes. Either every node is in one region, or the
    /// list is empty, which is the default.
    pub regions: Vec<Region>,
    /// The nodes of `shape` that start outside the ring. The default is none.
    pub added_later: BTreeSet<String>,
}

impl ClusterPlan {
    /// The default mean interval between a node's anti-entropy rounds. It is short because nodes in one
    /// process need not limit the load on each other.
    pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(1);

    /// Creates a plan with anti-entropy, read repair and hinted handoff enabled, in which concurrent writes
    /// become siblings.
    pub const fn new(shape: ClusterShape) -> Self {
        let anti_entropy = Some(Self::ANTI_ENTROPY_INTERVAL);
        Self {
            shape,
            partitions: None,
            anti_entropy,
            read_policy: ReadPolicy::with_repair(ReadRepair::Background),
            hinted_handoff: true,
            hint_window: None,
            hint_period: None,
            catch_up: true,
            change_log_entries: None,
            clock_runs_max: None,
            wall_clock_timestamps: false,
            skip_startup_checks: false,
            require_convergence: true,
            kind: BucketKind::Siblings,
            delete_retention: Duration::ZERO,
            data_type: WorkloadDataType::Counter,
            regions: Vec::new(),
            added_later: BTreeSet::new(),
        }
    }

    /// Returns the data model of the default bucket.
    pub(in crate::experiment) const fn data_model(&self) -> DataModel {
        match (self.kind, self.data_type) {
            (BucketKind::Siblings, _) => DataModel::Siblings,
            (BucketKind::Lww | BucketKind::Register, _) => DataModel::Register,
            (BucketKind::Typed, WorkloadDataType::Counter) => DataModel::Counter,
            (BucketKind::Typed, WorkloadDataType::Set) => DataModel::Set,
        }
    }

    /// Returns true if the keys are registers, which are written by compare-and-set.
    pub(in crate::experiment) fn has_registers(&self) -> bool {
        self.kind.has_registers()
    }

    /// Returns the nodes' bucket table.
    pub(super) fn buckets(&self) -> Buckets {
        let read_policy = self.read_policy.for_kind(self.kind);
        Buckets::new([Bucket {
            kind: self.kind,
            read_policy,
            delete_retention: self.delete_retention,
            ..Bucket::new(buckets::DEFAULT)
        }])
        .expect("the delay of a speculative retry is in its range")
    }
}

/// The nodes of a cluster, and its ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterShape {
    /// The nodes, ring and keys of a preset, with this replication factor.
    Preset(Preset, ReplicationFactor),
    /// This many nodes, named `node0`, `node1` and so on, on an MD5 ring with the default settings.
    Nodes(u16),
    /// Numbered nodes on an MD5 ring, with a custom replication factor and name prefix.
    Custom {
        /// The number of nodes.
        nodes: u16,
        /// The prefix of the node names, to which a number is appended.
        name_prefix: &'static str,
        /// The replication factor.
        n: ReplicationFactor,
    },
}

impl ClusterShape {
    /// Returns the names of the nodes.
    pub fn names(self) -> Vec<Name> {
        match self {
            Self::Preset(preset, _) => preset.members().into_iter().map(|(name, _)| name).collect(),
            Self::Nodes(count) => numbered_names("node", count),
            Self::Custom { nodes: members, name_prefix: named, .. } => numbered_names(named, members),
        }
    }

    /// Returns the replication factor.
    pub(in crate::experiment) fn n(self) -> ReplicationFactor {
        match self {
            Self::Nodes(_) => ReplicationFactor::default(),
            Self::Preset(_, n) | Self::Custom { n, .. } => n,
        }
    }

    pub(super) fn key_space(self) -> KeySpace {
        match self {
            Self::Preset(preset, _) => preset.key_space(),
            Self::Nodes(_) | Self::Custom { .. } => KeySpace::Bytes,
        }
    }

    /// Returns the zone of each node that is in one of `regions`, by node name.
    pub(super) fn zones(self, regions: &[Region]) -> BTreeMap<Name, Name> {
        let with_zone = |node: Name| {
            let region = regions.iter().find(|region| region.contains(node.as_str()))?;
            Some((node, Name::new(&region.name).ok()?))
        };
        self.names().into_iter().filter_map(with_zone).collect()
    }

    /// Groups `keys` by the preference list that the cluster will place them on, given its `regions`.
    pub fn by_preference_list(self, keys: &[String], regions: &[Region]) -> Vec<Vec<String>> {
        let any_address = SocketAddr::from(([127, 0, 0, 1], 0));
        let Some(Config { parameters: founding, initial_members: listed, .. }) =
            self.names().first().map(|name| self.config(name, any_address))
        else {
            return Vec::new();
        };
        let ring = ClusterConfiguration::from_zoned_member_list(
            founding.clone(),
            Vec::new(),
            listed,
            &self.zones(regions),
        );
        let mut lists: BTreeMap<&[NodeId], Vec<String>> = BTreeMap::new();
        for key in keys {
            if let Ok(bytes) = founding.key_space.parse(key.as_bytes()) {
                let partition = founding.partitions.of(founding.partitioner.position(&bytes));
                let group = ReplicaGroup { partition: partition.0, class: founding.initial_n.get() };
                lists.entry(ring.placement(group).replicas()).or_default().push(key.clone());
            }
        }
        lists.into_values().collect()
    }

    pub(super) fn config(self, name: &Name, listen: SocketAddr) -> Config {
        let mut config = Config::new(name.clone(), listen);
        config.initial_members = self.names().into_iter().map(|name| (name, Tokens::default())).collect();
        config.placement.joins_manually = true;
        if let Self::Preset(preset, _) = self {
            config = config.with_preset(preset).expect("the node's name comes from the preset");
        }
        config.parameters.initial_n = self.n();
        config
    }
}

fn numbered_names(prefix: &str, count: u16) -> Vec<Name> {
    let name = |number| Name::new(format!("{prefix}{number}")).expect("letters and digits make a name");
    (0..count).map(name).collect()
}
