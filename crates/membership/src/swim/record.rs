//! Member records, and the generation and incarnation counters that order a member's states.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::{Name, NodeId, md5_prefix};
use crate::ring::{Position, Tokens, TokensError};

/// The maximum length of a record's software version, in bytes.
pub const VERSION_BYTES_MAX: usize = 64;

/// A counter that increases with every start of a node. The driver must ensure that it increases even if the
/// data directory was wiped. For one name, a higher generation supersedes all updates about lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Generation(u64);

/// SWIM's incarnation number: counts a member's refutations within one generation. Only the member itself
/// raises it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Incarnation(u64);

/// A generation or incarnation exceeds its maximum, which no correct node can reach.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the {counter} {value} exceeds the limit of {max}")]
pub struct CounterError {
    counter: &'static str,
    value: u64,
    max: u64,
}

impl Generation {
    /// The maximum generation. It is large enough for a timestamp in nanoseconds since 1970.
    pub const MAX: Self = Self(1 << 62);

    /// Validates `value` and returns it as a generation.
    ///
    /// # Errors
    ///
    /// Returns an error if `value` exceeds [`Generation::MAX`].
    pub fn new(value: u64) -> Result<Self, CounterError> {
        if value <= Self::MAX.0 {
            Ok(Self(value))
        } else {
            Err(CounterError { counter: "generation", value, max: Self::MAX.0 })
        }
    }

    /// Returns the generation as an integer.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the next generation, saturating at the maximum.
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1).min(Self::MAX)
    }
}

impl Incarnation {
    /// The maximum incarnation. A member that refutes once per second needs a century to reach it. A member
    /// that reaches it because of a forged update continues with a higher generation.
    pub const MAX: Self = Self(1 << 32);

    /// Validates `value` and returns it as an incarnation.
    ///
    /// # Errors
    ///
    /// Returns an error if `value` exceeds [`Incarnation::MAX`].
    pub fn new(value: u64) -> Result<Self, CounterError> {
        if value <= Self::MAX.0 {
            Ok(Self(value))
        } else {
            Err(CounterError { counter: "incarnation", value, max: Self::MAX.0 })
        }
    }

    /// Returns the incarnation as an integer.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the next incarnation, or `None` at the maximum.
    pub(super) fn next(self) -> Option<Self> {
        Self::new(self.0 + 1).ok()
    }
}

impl TryFrom<u64> for Generation {
    type Error = CounterError;

    fn try_from(value: u64) -> Result<Self, CounterError> {
        Self::new(value)
    }
}

impl TryFrom<u64> for Incarnation {
    type Error = CounterError;

    fn try_from(value: u64) -> Result<Self, CounterError> {
        Self::new(value)
    }
}

impl From<Generation> for u64 {
    fn from(generation: Generation) -> Self {
        generation.0
    }
}

impl From<Incarnation> for u64 {
    fn from(incarnation: Incarnation) -> Self {
        incarnation.0
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The information that a node publishes about itself. Only the fields of [`MemberMetadata`], and the
/// revision, change within one generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The member's name, which is its permanent identity.
    pub name: Name,
    /// A random number chosen when the data directory was created. It distinguishes a restarted node from
    /// another node with the same name.
    pub directory_id: u64,
    /// Identifies this start of the node.
    pub generation: Generation,
    /// The number of metadata changes in this generation. It starts at 0, and the state machine increments
    /// it.
    pub revision: u32,
    /// The stable address of the data endpoint, which serves replication, clients and exchanges. Seeds refer
    /// to this address.
    pub address: SocketAddr,
    /// The address for gossip datagrams. It may change with every start.
    pub gossip: SocketAddr,
    /// The member's positions on the ring.
    pub tokens: Tokens,
    /// The software version, for display only. At most [`VERSION_BYTES_MAX`] bytes.
    pub version: String,
}

/// Identifies one run of a node. Compare these ids, and not generations, to detect a restart: a node that
/// restarts with a new data directory can have the same generation as before, if its clock was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessId {
    /// The id of the node.
    pub id: NodeId,
    /// See [`MemberRecord::directory_id`].
    pub directory_id: u64,
    /// See [`MemberRecord::generation`].
    pub generation: Generation,
}

/// The fields of a member's record that may change at run time. See
/// [`Membership::set_metadata`](super::Membership::set_metadata).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    /// See [`MemberRecord::address`].
    pub address: SocketAddr,
    /// See [`MemberRecord::gossip`].
    pub gossip: SocketAddr,
    /// See [`MemberRecord::tokens`].
    pub tokens: Tokens,
    /// See [`MemberRecord::version`].
    pub version: String,
}

/// The reason why a member record is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MemberRecordError {
    /// An address has port 0 or a wildcard IP address, so peers cannot reach it.
    #[error("other nodes cannot connect to {0}: expected a specific IP address and a nonzero port")]
    Address(SocketAddr),
    /// There are no tokens, or too many.
    #[error(transparent)]
    Tokens(#[from] TokensError),
    /// The software version is longer than [`VERSION_BYTES_MAX`].
    #[error("a version string of {0} bytes exceeds the limit of {VERSION_BYTES_MAX} bytes")]
    Version(usize),
}

impl MemberRecord {
    /// Checks the constraints that the field types do not enforce.
    ///
    /// # Errors
    ///
    /// Returns a [`MemberRecordError`] if an address is unreachable, or the tokens or the version exceed
    /// their limits.
    pub fn validate(&self) -> Result<(), MemberRecordError> {
        for address in [self.address, self.gossip] {
            if address.port() == 0 || address.ip().is_unspecified() {
                return Err(MemberRecordError::Address(address));
            }
        }
        self.tokens.validate()?;
        if self.version.len() > VERSION_BYTES_MAX {
            return Err(MemberRecordError::Version(self.version.len()));
        }
        Ok(())
    }

    /// Returns the member's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.name.id()
    }

    /// Returns the member's positions on the ring.
    #[must_use]
    pub fn positions(&self) -> Vec<Position> {
        self.tokens.positions(&self.name)
    }

    /// Returns the id of the process that published this record.
    #[must_use]
    pub fn process_id(&self) -> ProcessId {
        ProcessId { id: self.id(), directory_id: self.directory_id, generation: self.generation }
    }

    /// Returns the version of this record.
    pub(super) fn record_version(&self) -> RecordVersion {
        let bytes = postcard::to_vec(self).expect("a member record always serializes");
        RecordVersion { generation: self.generation, revision: self.revision, digest: md5_prefix(&bytes) }
    }

    /// Returns true if the records are equal apart from generation and revision.
    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        *self == Self { generation: self.generation, revision: self.revision, ..other.clone() }
    }

    /// Returns true if two records of one node have the same data directory and generation, and therefore come from
    /// the same process.
    pub fn is_same_process(&self, other: &Self) -> bool {
        (self.generation, self.directory_id) == (other.generation, other.directory_id)
    }

    /// Returns this record with new metadata and the next revision. If the revision would overflow, the
    /// generation is raised instead.
    pub(super) fn with_metadata(&self, metadata: MemberMetadata) -> Self {
        let MemberMetadata { address, gossip, tokens, version } = metadata;
        let (generation, revision) = match self.revision.checked_add(1) {
            Some(revision) => (self.generation, revision),
            None => (self.generation.next(), 0),
        };
        let name = self.name.clone();
        let directory_id = self.directory_id;
        Self { name, directory_id, generation, revision, address, gossip, tokens, version }
    }
}

/// Identifies one record of a member. Gossip carries only versions; the records themselves are fetched.
///
/// The higher version wins. The digest breaks ties between two records of the same revision, which only a
/// copied or hand-edited data directory can produce. The order is arbitrary, but the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RecordVersion {
    pub(super) generation: Generation,
    pub(super) revision: u32,
    #[serde(with = "postcard::fixint::be")]
    pub(super) digest: u64,
}

/// A member list entry that the driver persists, so that a restarted node can find its peers without seeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedMember {
    /// The last known record.
    pub record: Arc<MemberRecord>,
    /// True if the member had left, in which case no node waits for it.
    pub left: bool,
}
