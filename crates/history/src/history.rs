//! The history of a run: one record per client operation and per scenario event, on a single timeline. This
//! module only records; other modules analyze. The file format is implemented in [`file`] and described in
//! `docs/reference/history.md`.

use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

mod context;
mod file;
mod level_name;
mod region;

pub use context::{RecordedContext, RecordedDot};
pub use file::{
    FORMAT_VERSION, HistoryReadError, HistoryReader, HistoryRecord, HistoryWriter, LINE_BYTES_MAX,
};
pub use level_name::LevelName;
pub use region::Region;

/// The operations and scenario events of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    /// The description of the run.
    pub header: HistoryHeader,
    /// Every operation that the workload sent, in recorded order.
    pub operations: Vec<Operation>,
    /// The scenario events, in time order.
    pub events: Vec<ScenarioEvent>,
    /// The changes of the links between nodes, in time order.
    pub links: Vec<LinkChange>,
    /// The versions that replicas received outside of a request's own messages, in time order.
    pub repairs: Vec<RepairEvent>,
    /// The start of the measurement, in nanoseconds since the start of the run. Operations sent earlier are
    /// warm-up.
    pub measured_from_ns: u64,
}

/// The description of a run, with enough detail to repeat it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryHeader {
    /// The random seed of the workload and the faults, if the run had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The scenario's name, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// The configuration of the run, in a form chosen by the program that recorded it.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub configuration: serde_json::Value,
    /// How writes to a key combine.
    #[serde(default, skip_serializing_if = "DataModel::is_siblings")]
    pub model: DataModel,
    /// Whether a write with a `basis` is a compare-and-set, applied only if the key holds the value that the
    /// basis operation read or wrote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compare_and_set: bool,
    /// The regions of the nodes and clients. Empty if the run had none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<Region>,
    /// The clients' request timeout in nanoseconds, if it is known. An operation with an unknown outcome has timed
    /// out if it took at least this long. The default is one second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ns: Option<u64>,
    /// The maximum staleness of all reads in nanoseconds, if they had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_staleness_ns: Option<u64>,
    /// The bucket's delete retention in nanoseconds: the time for which every tombstone is kept. The default is 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub delete_retention_ns: u64,
}

impl HistoryHeader {
    /// Returns true if the store ordered writes by its nodes' wall clocks: the field `timestamps` of the
    /// [configuration](Self::configuration) is `wall_clock`.
    #[must_use]
    pub fn has_wall_clock_timestamps(&self) -> bool {
        self.configuration["timestamps"] == "wall_clock"
    }
}

/// The data model of a history's keys: how a put combines with the current value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataModel {
    /// A put supersedes the versions that its causal context covers, and becomes a sibling of the others.
    #[default]
    Siblings,
    /// A put overwrites the current value.
    Register,
    /// A put adds its value to an unordered set, and a delete removes its value. A delete that did not find
    /// the element has the outcome [`NotFound`](OperationOutcome::NotFound).
    Set,
    /// A put appends its value to a list.
    List,
    /// A put adds its value, a decimal integer, to a total that starts at 0. A get returns the total.
    Counter,
}

impl DataModel {
    /// Returns true for counters and sets, whose concurrent writes merge into one value.
    #[must_use]
    pub const fn is_mergeable(self) -> bool {
        matches!(self, Self::Set | Self::Counter)
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
    fn is_siblings(&self) -> bool {
        *self == Self::Siblings
    }
}

/// One operation as its client observed it. Times are nanoseconds since the start of the run, on a single
/// monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// An id that is unique within the history.
    pub id: u64,
    /// The session that issued the operation.
    pub session: u32,
    /// The node that the client sent the request to.
    pub node: String,
    /// The kind of operation.
    pub kind: OperationKind,
    /// The requested consistency level.
    pub level: ConsistencyLevel,
    /// The key.
    pub key: String,
    /// The scheduled send time. Latency is measured from here, to avoid coordinated omission.
    pub intended: u64,
    /// The actual send time.
    pub sent: u64,
    /// When the response arrived or the client timed out; `None` if the run ended first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<u64>,
    /// For a write, the id of the earlier operation on this key whose causal context it supplied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<u64>,
    /// For a put, the value written. No other put in the history writes the same value, except to a counter.
    /// For a delete from a set, the element.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// For a write, the dot that it was assigned, if the client learned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dot: Option<RecordedDot>,
    /// The number by which the store orders the version that was written or returned, if the client learned it: a
    /// last-writer-wins timestamp, or a revision. Of two overlapping writes to a register, the one with the higher
    /// number wins, and if the numbers are equal, the one with the higher dot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_order: Option<u64>,
    /// For a get, the versions returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returned: Vec<RecordedVersion>,
    /// For a get, the causal context returned. Every version that it covers was returned or is superseded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<RecordedContext>,
    /// The outcome reported to the client.
    pub outcome: OperationOutcome,
    /// The replicas that responded to the coordinator, if known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<String>,
    /// One span per replica, if the operation was traced. Spans whose response reached the coordinator come
    /// first, in order of arrival.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spans: Vec<ReplicaSpan>,
}

/// The trace of one request from an operation's coordinator to a replica, and of its response. All nodes use
/// the operation's clock, so both one-way delays are known, and not only the round-trip time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSpan {
    /// The replica. It may be the coordinator itself or a fallback.
    pub replica: String,
    /// When the coordinator sent the request.
    pub request_sent: u64,
    /// When the replica had read the key, or had made the write visible to reads. `None` if the request was
    /// lost or rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served: Option<u64>,
    /// When the coordinator received the response. `None` if the response was lost or arrived after the
    /// timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_received: Option<u64>,
    /// Packet statistics from the coordinator to the replica, until the request was served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_packets: Option<SpanPacketStats>,
    /// Packet statistics from the replica to the coordinator, until the response arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_packets: Option<SpanPacketStats>,
}

/// The delay above which a message counts as late, in nanoseconds. Packet statistics are recorded only for
/// late messages.
pub const LATE_THRESHOLD_NS: u64 = 10_000_000;

/// The time after which an undelivered message counts as lost, in nanoseconds.
pub const LOST_THRESHOLD_NS: u64 = 1_000_000_000;

/// Statistics of all packets on a link while a message was in flight. Packets are encrypted, so the ones that
/// carried the message cannot be identified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SpanPacketStats {
    /// Packets dropped at random or because a queue was full.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// Packets dropped because the link was cut or a node at one of its ends was down.
    #[serde(skip_serializing_if = "is_zero")]
    pub blocked: u64,
    /// The longest delay of a delivered packet, in nanoseconds; 0 if none was notably late.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_delay: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A change of the condition of a directed link between two nodes. Links start without faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkChange {
    /// The time of the change, in nanoseconds since the start of the run.
    pub at: u64,
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// The link's new condition.
    pub state: RecordedLinkState,
}

/// The condition of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordedLinkState {
    /// No faults: packets arrive immediately.
    Perfect,
    /// Packets are subject to the faults that this text describes.
    Faulty(String),
    /// No packets arrive.
    Blocked,
    /// No packets arrive, because the named node is down.
    Down(String),
}

/// A change of a replica's versions of a key that no span of an operation accounts for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RepairEvent {
    /// The time of the change, in nanoseconds since the start of the run.
    pub at: u64,
    /// The replica.
    pub replica: String,
    /// The key.
    pub key: String,
    /// The mechanism that delivered the versions.
    pub by: RepairMechanism,
    /// All versions of the key that the replica has after the change.
    pub versions: Vec<RecordedDot>,
}

/// The mechanism that delivered missed versions to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairMechanism {
    /// The operation with this id: a read that triggered read repair, or a write that arrived very late.
    Operation(u64),
    /// Hinted handoff.
    Hint,
    /// An anti-entropy exchange.
    Exchange,
}

impl Operation {
    /// Creates an operation that has not been sent: its times are 0, it has no result, and its outcome is
    /// unknown.
    #[must_use]
    pub fn new(
        id: u64,
        session: u32,
        node: &str,
        kind: OperationKind,
        level: ConsistencyLevel,
        key: &str,
    ) -> Self {
        Self {
            id,
            session,
            node: node.to_owned(),
            kind,
            level,
            key: key.to_owned(),
            intended: 0,
            sent: 0,
            done: None,
            basis: None,
            value: None,
            dot: None,
            store_order: None,
            returned: Vec::new(),
            seen: None,
            outcome: OperationOutcome::Unknown {
                reason: "the run ended before the response arrived".to_owned(),
            },
            replicas: Vec::new(),
            spans: Vec::new(),
        }
    }

    /// Returns the node that sent the requests to the replicas, if known. For a read, this is the node that
    /// the client contacted. For a write, it is the replica that assigned the version, which is recognized as
    /// the first replica to be sent the write and to serve it.
    #[must_use]
    pub fn coordinator(&self) -> Option<&str> {
        if self.kind == OperationKind::Get {
            return Some(&self.node);
        }
        let served = self.spans.iter().filter_map(|span| Some((span, span.served?)));
        let first =
            served.min_by_key(|(span, served)| (span.request_sent, *served, span.replica != self.node));
        first.map(|(span, _)| &*span.replica)
    }

    /// Returns true for a put or a delete.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.kind != OperationKind::Get
    }

    /// Returns true for a get that returned versions or "not found".
    #[must_use]
    pub fn is_answered_read(&self) -> bool {
        self.kind == OperationKind::Get && self.is_answered() && self.done.is_some()
    }

    /// Returns true for a write that was acknowledged to the client.
    #[must_use]
    pub fn is_acknowledged_write(&self) -> bool {
        self.is_write() && self.is_answered() && self.done.is_some()
    }

    /// Returns true if the client received a result, that is, the outcome is neither rejected nor unknown.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        matches!(self.outcome, OperationOutcome::Ok | OperationOutcome::NotFound)
    }

    /// Returns the time at which the client received a result.
    pub fn answered_at(&self) -> Option<u64> {
        self.done.filter(|_| self.is_answered())
    }

    /// Returns true for a delete that removed an element from a set, or may have done so.
    pub(crate) fn may_remove_element(&self) -> bool {
        self.kind == OperationKind::Delete
            && matches!(self.outcome, OperationOutcome::Ok | OperationOutcome::Unknown { .. })
    }

    /// Returns the amount that a put added to a counter, or the total that a get returned. Returns `None` if
    /// the operation has no such integer.
    #[must_use]
    pub fn counter_value(&self) -> Option<i64> {
        let value = match (self.kind, &self.returned[..]) {
            (OperationKind::Put, _) => &self.value,
            (OperationKind::Get, []) => return Some(0),
            (OperationKind::Get, [total]) => &total.value,
            _ => return None,
        };
        value.as_ref()?.parse().ok()
    }
}

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// Read a key's versions.
    Get,
    /// Write a value.
    Put,
    /// Write a tombstone.
    Delete,
}

/// The outcome of an operation, as reported to its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    /// The operation succeeded. A write is stored on as many replicas as its consistency level requires.
    Ok,
    /// A get succeeded and found no value. It may have returned tombstones.
    NotFound,
    /// The operation was rejected, and never takes effect (Jepsen's `:fail`).
    Rejected {
        /// The error message that the client received.
        reason: String,
    },
    /// The outcome is indeterminate (Jepsen's `:info`): a write may take effect at any time, and a get
    /// returned nothing.
    Unknown {
        /// The error message that the client received.
        reason: String,
    },
}

impl OperationOutcome {
    /// Returns the error message, or an empty string if the operation succeeded.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Ok | Self::NotFound => "",
            Self::Rejected { reason } | Self::Unknown { reason } => reason,
        }
    }
}

/// One version of a key, as returned by a read or stored on a replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedVersion {
    /// The value; `None` for a tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The dot of the write that created the version.
    pub dot: RecordedDot,
}

/// The consistency level of a recorded operation: how many replicas must respond. Written as `one`, `quorum`,
/// `all`, `local_one`, `local_quorum`, `each_quorum`, a number from 1 to 255, or a [`LevelName`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ConsistencyLevel {
    /// One replica.
    One,
    /// A majority of the key's replicas.
    Quorum,
    /// Every replica.
    All,
    /// The given number of replicas.
    Count(NonZeroU8),
    /// One replica in the coordinator's zone, as Cassandra's `LOCAL_ONE`.
    LocalOne,
    /// A majority of the key's replicas in the coordinator's zone, as Cassandra's `LOCAL_QUORUM`.
    LocalQuorum,
    /// A majority of the key's replicas in every zone that has any, as Cassandra's `EACH_QUORUM`.
    EachQuorum,
    /// A level of another store, which chinwag itself does not support.
    Named(LevelName),
}

/// The string is not a consistency level. The message lists the valid levels.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid consistency level `{0}`: expected one, quorum, all, local_one, local_quorum, each_quorum, \
     or a number of replicas from 1 to 255. For a store other than chinwag, use the level's name in \
     lowercase (at most 22 characters)"
)]
pub struct ParseLevelError(String);

impl ConsistencyLevel {
    /// Returns the number of responses that this level requires from a key with `replicas` replicas.
    /// Returns `None` for a [zone-aware](Self::is_zone_aware) or named level, which no single number describes.
    pub fn required_responses(self, replicas: usize) -> Option<usize> {
        match self {
            Self::One => Some(1),
            Self::Quorum => Some(replicas / 2 + 1),
            Self::All => Some(replicas),
            Self::Count(count) => Some(usize::from(count.get())),
            Self::LocalOne | Self::LocalQuorum | Self::EachQuorum | Self::Named(_) => None,
        }
    }

    /// Returns true if this level counts responses by zone.
    pub fn is_zone_aware(self) -> bool {
        matches!(self, Self::LocalOne | Self::LocalQuorum | Self::EachQuorum)
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
        })
    }
}

impl fmt::Display for ConsistencyLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `pad` rather than `write!`, so that a width given by the caller is kept.
        match self {
            Self::One => f.pad("one"),
            Self::Quorum => f.pad("quorum"),
            Self::All => f.pad("all"),
            Self::LocalOne => f.pad("local_one"),
            Self::LocalQuorum => f.pad("local_quorum"),
            Self::EachQuorum => f.pad("each_quorum"),
            Self::Count(count) => fmt::Display::fmt(count, f),
            Self::Named(name) => f.pad(name.as_str()),
        }
    }
}

impl FromStr for ConsistencyLevel {
    type Err = ParseLevelError;

    fn from_str(text: &str) -> Result<Self, ParseLevelError> {
        match text {
            "one" => Ok(Self::One),
            "quorum" => Ok(Self::Quorum),
            "all" => Ok(Self::All),
            "local_one" => Ok(Self::LocalOne),
            "local_quorum" => Ok(Self::LocalQuorum),
            "each_quorum" => Ok(Self::EachQuorum),
            _ => LevelName::new(text)
                .map(Self::Named)
                .or_else(|| text.parse().ok().map(Self::Count))
                .ok_or_else(|| ParseLevelError(text.to_owned())),
        }
    }
}

impl TryFrom<String> for ConsistencyLevel {
    type Error = ParseLevelError;

    fn try_from(text: String) -> Result<Self, ParseLevelError> {
        text.parse()
    }
}

impl From<ConsistencyLevel> for String {
    fn from(level: ConsistencyLevel) -> Self {
        level.to_string()
    }
}

/// One event of the scenario, such as the start of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScenarioEvent {
    /// The time of the event, in nanoseconds since the start of the run.
    pub at: u64,
    /// The short name of the scenario phase that the event starts or belongs to.
    pub phase: String,
    /// A one-sentence description.
    pub description: String,
    /// Whether any fault is active from this event until the next.
    #[serde(default)]
    pub fault: bool,
    /// The fault within one node that begins with this event. Crashes are recorded as [link changes](LinkChange).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_fault: Option<NodeFault>,
}

/// A fault that acts within one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeFault {
    /// The node.
    pub node: String,
    /// The part of the node that is affected.
    pub kind: NodeFaultKind,
    /// The duration in nanoseconds. A fault that damages stored data has the duration 0.
    pub duration_ns: u64,
}

/// The kind of a [`NodeFault`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeFaultKind {
    /// The process is suspended.
    Pause,
    /// The processor is slowed down.
    Slow,
    /// The disk is slow, fails or loses data.
    Disk,
}

#[cfg(test)]
mod tests;
