//! What an operator asks of a cluster: how it stands, who is to be a member, which buckets there are. Types only.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::staleness::StaleReads;

/// How a cluster stands, as one member finds by asking all others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// The member that was asked.
    pub member: String,
    /// The cluster's id, in hexadecimal; `None` before its first decision.
    pub cluster: Option<String>,
    /// How many decisions there were.
    pub epoch: u64,
    /// Members, and those that run and are none, in name order.
    pub members: Vec<MemberStatus>,
    /// Replicas of partitions that are on their way to a new owner.
    pub moving: u64,
    /// Those of them that have arrived.
    pub moved: u64,
    /// Partitions of which fewer than N complete copies answer.
    pub under_replicated: u64,
    /// What is under way, for a person; nothing once all own their share and hold nothing else.
    pub under_way: Vec<String>,
    /// What holds changes up until an operator acts, for a person.
    pub obstacles: Vec<String>,
    /// Why the member that was asked should not be stopped now; nothing if it may.
    pub unsafe_to_stop: Vec<String>,
    /// How stale reads were, over all members that answer and since the start of each.
    pub staleness: Vec<StaleReads>,
}

/// One line of a [`ClusterStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// What it is to the cluster.
    pub standing: NodeStatus,
    /// Whether it takes part in decisions.
    pub is_voter: bool,
    /// What fails together with it.
    pub zone: Option<String>,
    /// Its share is in proportion to this.
    pub weight: u16,
    /// Partitions that it owns once nothing moves, with the cluster's N.
    pub partitions: u64,
    /// `None` if it did not answer.
    pub holds: Option<NodeUsage>,
}

/// What a member holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeUsage {
    /// Keys with a record, deleted ones included.
    pub keys: u64,
    /// Writes that it owes to others.
    pub hints: u64,
}

/// What a process is to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum NodeStatus {
    /// It runs and has not been admitted.
    Waiting,
    /// It is being filled, and no read asks it yet.
    Joining,
    /// It has its share.
    Member,
    /// It hands over what it holds.
    Leaving,
    /// It has left or was removed, and still runs.
    Gone,
    /// It has the secret, and follows another cluster's decisions.
    Foreign,
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Joining => "joining",
            Self::Member => "member",
            Self::Leaving => "leaving",
            Self::Gone => "gone",
            Self::Foreign => "foreign",
        })
    }
}

/// Who is to come and go, by name, in one decision. What is so already is passed over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingChange {
    /// They run, and wait to be admitted.
    pub join: Vec<String>,
    /// They run, hand over, and end.
    pub leave: Vec<String>,
    /// They do not run, and will not come back.
    pub remove: Vec<String>,
    /// Remove them even if acknowledged writes may go with them.
    pub data_is_lost: bool,
    /// Say what would move, and decide nothing.
    pub dry_run: bool,
}

/// What a [`RingChange`] moves, with what was moving before.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalancePlan {
    /// The epoch from which it holds, or would.
    pub epoch: u64,
    /// For each member that gains or loses anything, in name order.
    pub moves: Vec<MemberMove>,
    /// Partitions of which acknowledged writes may be lost.
    pub endangered: Vec<u16>,
}

/// One member's part in a [`RebalancePlan`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMove {
    /// Its name.
    pub member: String,
    /// Partitions that it is given; one counts once for each N that buckets have.
    pub gains: u64,
    /// Partitions that it gives up, likewise.
    pub loses: u64,
    /// Keys in those that it is given.
    pub keys: u64,
    /// Their keys and values, estimated from a sample.
    pub bytes: u64,
}

/// A bucket's settings. In a request `None` leaves one as it is, or as it is by default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings {
    /// 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// What becomes of concurrent writes. Never changes.
    pub kind: Option<BucketKind>,
    /// How many members own each key, 1 to 7. Never changes.
    pub n: Option<u8>,
    /// How long values live that are put from now on; zero is for ever.
    pub ttl: Option<Duration>,
    /// Longest value in bytes.
    pub value_bytes_max: Option<usize>,
    /// Most siblings that a put may leave.
    pub siblings_max: Option<usize>,
}

/// What becomes of concurrent writes to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum BucketKind {
    /// They stay side by side until somebody who has seen them writes.
    Siblings,
    /// The last writer wins, by the members' clocks.
    Lww,
    /// A majority of the owners puts them in one order: each key is a linearizable register.
    Register,
}
