//! Bucket settings, as stored in a configuration. The `chinwag-node` crate applies them to requests.

use std::fmt;
use std::time::Duration;

use chinwag_membership::{ClusterParameters, ReplicationFactor};
use serde::{Deserialize, Serialize};

use crate::{ReadPolicy, ReplicationClass};

/// How a bucket resolves concurrent writes to a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum BucketKind {
    /// Concurrent writes are kept as siblings until a write whose causal context covers them replaces them.
    #[default]
    Siblings,
    /// The last writer wins, by the timestamps that the nodes assign.
    Lww,
    /// Each key is a linearizable register: a majority of its replicas agrees on the order of writes.
    Register,
    /// Each key is a string, a counter, a set or a hash, and the nodes merge concurrent operations on it.
    Typed,
}

// Code that depends on the kind either asks one of these methods or matches exhaustively, and never compares
// with `==`. A new kind then fails to compile wherever it needs a decision.
impl BucketKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Siblings, Self::Lww, Self::Register, Self::Typed];

    /// Returns the kind's name in flags, configuration files and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
            Self::Register => "register",
            Self::Typed => "typed",
        }
    }

    /// Returns true if a key can have several concurrent values, which a causal context supersedes.
    pub const fn has_siblings(self) -> bool {
        match self {
            Self::Siblings => true,
            Self::Lww | Self::Register | Self::Typed => false,
        }
    }

    /// Returns the delete retention of a new bucket: 24 hours if the bucket has siblings, and otherwise zero.
    pub const fn default_delete_retention(self) -> Duration {
        if self.has_siblings() { Duration::from_hours(24) } else { Duration::ZERO }
    }

    /// Returns true if writes are ordered by their timestamps, so that a coordinator must know cluster time.
    pub const fn uses_timestamps(self) -> bool {
        match self {
            Self::Lww => true,
            Self::Siblings | Self::Register | Self::Typed => false,
        }
    }

    /// Returns true if keys are CRDTs that clients change with operations.
    pub const fn is_typed(self) -> bool {
        match self {
            Self::Typed => true,
            Self::Siblings | Self::Lww | Self::Register => false,
        }
    }

    /// Returns true if keys are accessed through CASPaxos, and false if through quorum reads and writes.
    pub const fn has_registers(self) -> bool {
        match self {
            Self::Register => true,
            Self::Siblings | Self::Lww | Self::Typed => false,
        }
    }
}

impl fmt::Display for BucketKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The settings of one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The bucket's name: 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// How concurrent writes are resolved.
    pub kind: BucketKind,
    /// The replication factor. `None` means the cluster's default.
    pub n: Option<ReplicationFactor>,
    /// The time to live of values. `None` means that values never expire.
    pub ttl: Option<Duration>,
    /// The maximum size of a value in bytes. `None` means the node's own limit.
    pub value_bytes_max: Option<usize>,
    /// The maximum number of siblings that a key may have after a put. `None` means 100. In a typed bucket,
    /// this limits the members of a set and the fields of a hash, and `None` means 1,024.
    pub siblings_max: Option<usize>,
    /// How long a bucket with siblings remembers a delete at least, so that a late edit conflicts with the delete,
    /// and a late retry does not undo it.
    pub delete_retention: Duration,
    /// The database number with which Redis clients select this bucket, if any.
    pub db: Option<u32>,
    /// Whether a typed bucket accepts conditional writes, although several concurrent ones may succeed.
    pub loose_conditions: bool,
    /// How gets use the replicas. A register bucket always has the default.
    pub read_policy: ReadPolicy,
    /// The state that the cluster maintains for the bucket.
    pub lifecycle: BucketLifecycle,
}

/// The state of a bucket that results from deletions and restores, and that operators do not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLifecycle {
    /// Distinguishes the bucket from deleted buckets of the same name. The bucket's id in the store is derived
    /// from its name and its incarnation.
    pub incarnation: u32,
    /// True if the bucket was deleted. Its entry stays in the configuration, so that a node removes the bucket's
    /// records however long the node was down.
    pub is_deleted: bool,
    /// New registers start above this version, so that they repeat no version that clients saw before a restore
    /// or before the deletion of an earlier incarnation.
    pub version_floor: u64,
    /// The nonce of the latest restore or copy into the bucket.
    pub last_import: Option<u64>,
    /// True until that import has finished. No other import may begin meanwhile, because two imports of one
    /// counter would add up.
    pub is_importing: bool,
    /// The bucket's replication class, if its id differs from [`Bucket::n`]. The class has a meaning only within one
    /// cluster, so it is encoded only as part of a configuration.
    #[serde(skip)]
    pub class: Option<ReplicationClass>,
}

impl Bucket {
    /// Returns a bucket that keeps siblings, and uses the cluster's replication factor and the default
    /// limits. The bucket has no delete retention.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: BucketKind::default(),
            n: None,
            ttl: None,
            value_bytes_max: None,
            siblings_max: None,
            delete_retention: Duration::ZERO,
            db: None,
            loose_conditions: false,
            read_policy: ReadPolicy::DEFAULT,
            lifecycle: BucketLifecycle::default(),
        }
    }

    /// Returns the bucket's replication factor, given the cluster's default `n`.
    pub fn replication_factor(&self, n: ReplicationFactor) -> ReplicationFactor {
        self.n.unwrap_or(n)
    }

    /// Returns the bucket's replication class in the cluster that has `parameters`. The class never changes, because
    /// dots are numbered per replica group.
    pub fn class(&self, parameters: &ClusterParameters) -> ReplicationClass {
        self.lifecycle.class.unwrap_or_else(|| self.n.unwrap_or(parameters.initial_n).get())
    }

    /// Records that the bucket's `class` has the replication factor `n`, unless the bucket uses the cluster's default.
    pub(crate) fn set_class(&mut self, class: ReplicationClass, n: ReplicationFactor) {
        if self.n.is_some() {
            self.n = Some(n);
            self.lifecycle.class = (class != n.get()).then_some(class);
        }
    }
}
