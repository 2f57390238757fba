//! Versioning and causality: actors, dots, dot sets, key states, and the tokens that clients carry.
//!
//! All types here are plain values whose operations do no I/O. Versions are tracked with dotted version
//! vectors (Preguiça, Baquero, Almeida, Fonte and Gonçalves, *Dotted Version Vectors: Logical Clocks for
//! Optimistic Replication*, 2010).

mod delta;
mod dependencies;
mod dot_set;
mod hlc;
mod lineage;
mod lww;
mod omitted;
mod renumber;
mod session;
mod state;
mod token;
mod typed;
mod wire;

use std::fmt;

pub use delta::StateDelta;
pub use dependencies::{Dependencies, ReplicaClocks};
pub use dot_set::DotSet;
pub use hlc::{HlcSource, HlcTimestamp, LwwTime};
pub use lineage::{ClientContext, WriteLineage};
pub(crate) use lww::DisplacedWrite;
pub(crate) use omitted::OmissionOutcome;
pub use omitted::OmittedVersion;
use serde::{Deserialize, Serialize};
pub use session::SessionState;
pub use state::{Content, KeyState, MergeReport, NewSiblings, NewVersion, StoredSibling, WrittenAt};
pub use token::{ContextKey, ContextTokenError};
pub use typed::{Element, EntryName, ExpiryChange, LifetimeId, TypedKey};

/// The issuer of dots: one generation of one data directory.
///
/// An actor is generated at random whenever a directory is opened, and again if its store finds that it has
/// lost writes. A dot therefore identifies one version for ever.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor(pub u64);

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The unique id of a version: the `seq`-th version that `actor` wrote in a replica group, counted from 1
/// without gaps.
///
/// Sequence numbers are dense per actor and replica group rather than per key, so that one replica clock per
/// group describes the versions that a replica has seen. A replica group is the keys of one partition with
/// one replication factor, which have the same replicas. A single key therefore has only some of an actor's
/// dots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The actor that wrote the version.
    pub actor: Actor,
    /// The version's sequence number among the actor's versions in the replica group, starting at 1.
    pub seq: u64,
}

impl Dot {
    /// Creates the dot of `actor`'s version number `seq`.
    #[must_use]
    pub const fn new(actor: Actor, seq: u64) -> Self {
        Self { actor, seq }
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.actor, self.seq)
    }
}

#[cfg(test)]
mod tests;
