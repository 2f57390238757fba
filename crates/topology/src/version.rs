//! The cluster version, which decides the formats and features that the nodes of a cluster may use.

use std::fmt;

/// The hint for a feature that needs a later [`ClusterVersion`] than the cluster has.
pub const RAISE_VERSION_HINT: &str = "upgrade all nodes, and then run `chinwag cluster upgrade`";

/// The oldest release of chinwag that can run in a cluster. Nodes store and send only what that release can use.
///
/// The version is part of the [`ClusterConfiguration`](crate::ClusterConfiguration). A new cluster has the newest
/// version that its first nodes support. Afterwards, only an operator raises the version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterVersion {
    /// Release 0.3. A configuration without a stored version has this version, which is therefore the default.
    #[default]
    V0_3,
    /// Release 0.4.
    V0_4,
    /// Release 0.5.
    V0_5,
}

impl ClusterVersion {
    /// The newest version that this build supports.
    pub const NEWEST: Self = Self::V0_5;

    /// Returns the protocol level that the nodes of this release announce in a handshake.
    pub const fn protocol_level(self) -> u16 {
        match self {
            Self::V0_3 => 2,
            Self::V0_4 => 3,
            Self::V0_5 => 4,
        }
    }

    /// Returns the newest version that a node with the protocol level `level` supports.
    pub const fn supported_at(level: u16) -> Self {
        match level {
            ..=2 => Self::V0_3,
            3 => Self::V0_4,
            4.. => Self::V0_5,
        }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
            Self::V0_5 => "0.5",
        })
    }
}
