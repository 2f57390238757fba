//! A bucket's read policy: which replicas a get contacts, and when it repairs them. The `chinwag-node` crate
//! applies the policy to requests.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::BucketKind;

/// The replicas to which a get is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ReadFanout {
    /// A get is sent to all reachable replicas, as in Dynamo and Riak.
    #[default]
    All,
    /// A get is sent to as many of the nearest replicas as its consistency level needs, as in Cassandra.
    /// Another replica is contacted if one of them fails or is slow.
    Nearest,
}

impl ReadFanout {
    /// All values.
    pub const ALL: [Self; 2] = [Self::All, Self::Nearest];

    /// Returns the value's name in flags, configuration files and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Nearest => "nearest",
        }
    }
}

impl fmt::Display for ReadFanout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// When a get updates the replicas that returned stale data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ReadRepair {
    /// A get updates no replica.
    Off,
    /// A get updates the stale replicas after it has responded.
    #[default]
    Background,
    /// A get responds only once its result is stored on as many replicas as its consistency level needs.
    Blocking,
}

impl ReadRepair {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Off, Self::Background, Self::Blocking];

    /// Returns the value's name in flags, configuration files and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Background => "background",
            Self::Blocking => "blocking",
        }
    }
}

impl fmt::Display for ReadRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The settings of a bucket that determine how its gets use the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPolicy {
    /// The replicas to which a get is sent.
    pub fanout: ReadFanout,
    /// How long a get or its blocking read repair waits for a replica before it contacts another one, if any
    /// is left. The range is from 1 ms to [`Self::SPECULATIVE_RETRY_MAX`].
    pub speculative_retry: Duration,
    /// When a get updates stale replicas. `None` leaves the choice to the coordinating node.
    pub repair: Option<ReadRepair>,
    /// The maximum staleness of the gets that are not strict and do not set their own.
    pub max_staleness: Option<Duration>,
}

impl ReadPolicy {
    /// The policy of a new bucket: gets are sent to all replicas, and a speculative retry waits for 50 ms.
    pub const DEFAULT: Self = Self {
        fanout: ReadFanout::All,
        speculative_retry: Duration::from_millis(50),
        repair: None,
        max_staleness: None,
    };
    /// The longest delay of a speculative retry.
    pub const SPECULATIVE_RETRY_MAX: Duration = Duration::from_secs(60);

    /// Returns the default policy, except that gets update stale replicas as `repair` says.
    pub const fn with_repair(repair: ReadRepair) -> Self {
        Self { repair: Some(repair), ..Self::DEFAULT }
    }

    /// Returns this policy if it applies to a bucket of `kind`, and otherwise the default.
    #[must_use]
    pub const fn for_kind(self, kind: BucketKind) -> Self {
        if kind.has_registers() { Self::DEFAULT } else { self }
    }

    /// Returns true if `delay` is a valid delay of a speculative retry.
    pub fn is_valid_speculative_retry(delay: Duration) -> bool {
        (Duration::from_millis(1)..=Self::SPECULATIVE_RETRY_MAX).contains(&delay)
    }
}

impl Default for ReadPolicy {
    fn default() -> Self {
        Self::DEFAULT
    }
}
