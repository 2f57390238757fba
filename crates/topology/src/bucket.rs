//! Bucket settings, as stored in a configuration. The `chinwag-node` crate applies them to requests.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use chinwag_membership::ReplicationFactor;

/// How a bucket resolves concurrent writes. This policy is also called the bucket's kind, and never changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConflictPolicy {
    /// Concurrent writes are kept as siblings. A later write replaces the siblings that its causal context
    /// includes.
    #[default]
    Siblings,
    /// The last writer wins (LWW), by the timestamps that the nodes assign.
    Lww,
    /// Each key is a linearizable register: a majority of its replicas agrees on the order of writes.
    Register,
}

impl fmt::Display for ConflictPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
            Self::Register => "register",
        })
    }
}

/// The settings of one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The bucket's name: 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// How concurrent writes are resolved.
    pub kind: ConflictPolicy,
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
            kind: ConflictPolicy::default(),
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
    pub fn immutable_settings(&self, n: ReplicationFactor) -> (ConflictPolicy, ReplicationFactor) {
        (self.kind, self.replication_factor(n))
    }
}
