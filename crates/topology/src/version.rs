//! The cluster version, and the table of the capabilities that each version has introduced.
//!
//! Other code asks whether a version [supports](ClusterVersion::supports) a [`Capability`], and names no version.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A format or feature that some supported release lacks.
///
/// A capability is deleted, together with the code for its absence, once [`ClusterVersion::OLDEST`] supports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// A node knows which replicas it has lost with its data directory, and accepts their loss on request.
    LostDirectories,
    /// A node syncs its writes on request.
    Sync,
    /// A primary answers all reads in a forwarded list of operations.
    ForwardedReads,
}

impl Capability {
    /// Returns the version that has introduced the capability.
    pub const fn since(self) -> ClusterVersion {
        match self {
            Self::LostDirectories | Self::Sync | Self::ForwardedReads => ClusterVersion::V0_6,
        }
    }
}

/// The hint for a feature that needs a later [`ClusterVersion`] than the cluster has.
pub const RAISE_VERSION_HINT: &str = "upgrade all nodes, and then run `chinwag cluster upgrade`";

/// The oldest release of chinwag that can run in a cluster. Nodes store and send only what that release can use.
///
/// The version is part of the [`ClusterConfiguration`](crate::ClusterConfiguration). A new cluster has the newest
/// version that its first nodes support. Afterwards, only an operator raises the version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClusterVersion {
    /// Release 0.3 or earlier. These releases stored no version, so the configuration before a cluster's first decision has this
    /// version too.
    V0_3,
    /// Release 0.4.
    V0_4,
    /// Release 0.5.
    #[default]
    V0_5,
    /// Release 0.6.
    V0_6,
}

impl ClusterVersion {
    /// The oldest version at which this build serves a cluster. An older cluster [migrates](crate::ClusterConfiguration::needs_migration)
    /// to this version.
    pub const OLDEST: Self = Self::V0_5;
    /// The newest version that this build supports.
    pub const NEWEST: Self = Self::V0_6;

    /// Returns true if the nodes of a cluster with this version may use `capability`.
    pub fn supports(self, capability: Capability) -> bool {
        self >= capability.since()
    }

    /// Returns the protocol level that the nodes of this release announce in a handshake.
    pub const fn protocol_level(self) -> u16 {
        match self {
            Self::V0_3 => 2,
            Self::V0_4 => 3,
            Self::V0_5 => 4,
            Self::V0_6 => 5,
        }
    }

    /// Returns the newest version that a node with the protocol level `level` supports.
    pub const fn supported_at(level: u16) -> Self {
        match level {
            ..=4 => Self::V0_5,
            5.. => Self::V0_6,
        }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
            Self::V0_5 => "0.5",
            Self::V0_6 => "0.6",
        })
    }
}
