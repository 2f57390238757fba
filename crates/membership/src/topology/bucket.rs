//! A bucket's settings, as a configuration holds them. What they mean for a key is the members' business.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ReplicationFactor;

/// What becomes of concurrent writes. Fixed for a bucket for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConflictPolicy {
    /// They stay side by side until somebody who has seen them writes.
    #[default]
    Siblings,
    /// The last writer wins, by the members' clocks.
    Lww,
    /// A majority of the owners puts them in one order: each key is a linearizable register.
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

/// One bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// What becomes of concurrent writes.
    pub kind: ConflictPolicy,
    /// How many members own each key; the cluster's N if `None`.
    pub n: Option<ReplicationFactor>,
    /// How long a value lives; for ever if `None`.
    pub ttl: Option<Duration>,
    /// Longest value in bytes; the member's own limit if `None`.
    pub value_bytes_max: Option<usize>,
    /// Most siblings a put may leave; 100 if `None`.
    pub siblings_max: Option<usize>,
}

impl Bucket {
    /// A bucket of siblings with the cluster's N and no limits of its own.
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

    /// How many members own each key, in a cluster with this N.
    pub fn replication_factor(&self, n: ReplicationFactor) -> ReplicationFactor {
        self.n.unwrap_or(n)
    }

    /// What is fixed once the bucket exists, as its records are made for it, in a cluster with this N.
    pub fn immutable_settings(&self, n: ReplicationFactor) -> (ConflictPolicy, ReplicationFactor) {
        (self.kind, self.replication_factor(n))
    }
}
