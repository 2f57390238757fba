//! Bucket settings, as stored in a configuration. The `chinwag-node` crate applies them to requests.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use chinwag_membership::ReplicationFactor;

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
}

// Code that depends on the kind either asks one of these methods or matches exhaustively, and never compares
// with `==`. A new kind then fails to compile wherever it needs a decision.
impl BucketKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Siblings, Self::Lww, Self::Register];

    /// Returns the kind's name in flags, configuration files and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
            Self::Register => "register",
        }
    }

    /// Returns true if a key can have several concurrent values, which a causal context supersedes.
    pub const fn has_siblings(self) -> bool {
        match self {
            Self::Siblings => true,
            Self::Lww | Self::Register => false,
        }
    }

    /// Returns true if writes are ordered by their timestamps, so that a coordinator must know cluster time.
    pub const fn uses_timestamps(self) -> bool {
        match self {
            Self::Lww => true,
            Self::Siblings | Self::Register => false,
        }
    }

    /// Returns true if keys are accessed through CASPaxos, and false if through quorum reads and writes.
    pub const fn has_registers(self) -> bool {
        match self {
            Self::Register => true,
            Self::Siblings | Self::Lww => false,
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
    /// The maximum number of siblings that a key may have after a put. `None` means 100.
    pub siblings_max: Option<usize>,
}

impl Bucket {
    /// Returns a bucket that keeps siblings, and uses the cluster's replication factor and the default
    /// limits.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: BucketKind::default(),
            n: None,
            ttl: None,
            value_bytes_max: None,
            siblings_max: None,
        }
    }

    /// Returns the bucket's replication factor, given the cluster's default `n`.
    pub fn replication_factor(&self, n: ReplicationFactor) -> ReplicationFactor {
        self.n.unwrap_or(n)
    }

    /// Returns the settings that cannot change once the bucket exists, because its stored records depend on
    /// them. `n` is the cluster's default replication factor.
    pub fn immutable_settings(&self, n: ReplicationFactor) -> (BucketKind, ReplicationFactor) {
        (self.kind, self.replication_factor(n))
    }
}
