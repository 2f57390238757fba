//! What clients saw: one record per operation and per scenario step, on one timeline. It holds facts only and judges
//! nothing. The file format is in [`file`] and described in `docs/history.md`.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

mod context;
mod file;
#[cfg(feature = "parquet")]
mod parquet;

pub use context::{RecordedContext, RecordedDot};
pub use file::{
    FORMAT_VERSION, HistoryReadError, HistoryReader, HistoryRecord, HistoryWriter, LINE_BYTES_MAX,
};
#[cfg(feature = "parquet")]
pub use parquet::{ParquetExportError, export};

/// The operations and scenario steps of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    /// What was run.
    pub header: HistoryHeader,
    /// Every operation the workload planned and sent, in the order they were recorded.
    pub operations: Vec<Operation>,
    /// What the scenario did, in time order.
    pub events: Vec<ScenarioEvent>,
    /// What came into force on the links between members, in time order.
    pub links: Vec<LinkChange>,
    /// What replicas were given beside the requests' own messages, in time order.
    pub repairs: Vec<RepairEvent>,
    /// Nanoseconds since the run's start: what was sent earlier prepared the run and is not measured.
    pub measured_from_ns: u64,
}

/// What was run: enough to run it again.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryHeader {
    /// The seed of workload and faults, if the run had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The scenario's name, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// The configuration of the run, in its owner's own shape.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub configuration: serde_json::Value,
    /// How its keys' values came about.
    #[serde(default, skip_serializing_if = "DataModel::is_siblings")]
    pub model: DataModel,
    /// Whether a write with a basis is a compare-and-set: it is applied only if the key holds what that operation read or wrote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compare_and_set: bool,
}

/// How a key's values come about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataModel {
    /// A put overwrites what its context covers, and stands beside the rest.
    #[default]
    Siblings,
    /// A put overwrites whatever is there.
    Register,
    /// A put adds its value to those that are there, in no order.
    Set,
    /// A put adds its value behind those that are there.
    List,
}

impl DataModel {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
    fn is_siblings(&self) -> bool {
        *self == Self::Siblings
    }
}

/// One operation of one session, as its client saw it. Times are nanoseconds since the run's start, on one monotonic
/// clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// Unique in the history.
    pub id: u64,
    /// The session that asked.
    pub session: u32,
    /// The member it was sent to, which coordinates it.
    pub node: String,
    /// What was asked.
    pub kind: OperationKind,
    /// The consistency level it was asked at.
    pub level: ConsistencyLevel,
    /// The key asked for.
    pub key: String,
    /// When the plan wanted it sent. Latency counts from here, so that waiting for a slow cluster is not left out.
    pub intended: u64,
    /// When it was sent.
    pub sent: u64,
    /// When its answer came, or when the client gave up on it. Absent if the run ended before either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<u64>,
    /// The earlier operation on this key whose context was supplied with this write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<u64>,
    /// What a put wrote: a value no other put of the history wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The dot a write was given, when the client learned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dot: Option<RecordedDot>,
    /// The versions a get returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returned: Vec<RecordedVersion>,
    /// The context a get returned: every version it covers was returned or had been overwritten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<RecordedContext>,
    /// How it ended.
    pub outcome: OperationOutcome,
    /// The members that answered the coordinator, where known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<String>,
    /// What passed between its coordinator and each replica, where somebody saw both: those that the coordinator heard, in
    /// that order, before the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub legs: Vec<ReplicaSpan>,
}

/// What passed between the coordinator of an operation and one replica of its key. Times are of the operation's clock: all
/// members share it, so one way there and one way back are known, and not their sum alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSpan {
    /// The replica, which may be the coordinator itself, or a fallback.
    pub replica: String,
    /// When the coordinator sent the request.
    pub asked: u64,
    /// When the replica had read the key, or had the write where reads see it. Absent if the request was lost, or refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served: Option<u64>,
    /// When the coordinator had the answer. Absent if it was lost, or came after the coordinator had given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard: Option<u64>,
    /// What befell packets from the coordinator to the replica until it had served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<SpanPacketStats>,
    /// What befell packets from the replica to the coordinator until the answer was heard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back: Option<SpanPacketStats>,
}

/// A message that takes longer than this many nanoseconds is late. Of others no history tells what befell their packets.
pub const LATE_THRESHOLD_NS: u64 = 10_000_000;

/// Who sent a message has given it up if it did not arrive within so many nanoseconds.
pub const LOST_THRESHOLD_NS: u64 = 1_000_000_000;

/// What befell the packets of a link while a message was under way on it. Packets are encrypted: which of them carried the
/// message nobody knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SpanPacketStats {
    /// Lost by chance or for want of room.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// Lost because the link was cut, or the member at one of its ends was down.
    #[serde(skip_serializing_if = "is_zero")]
    pub cut: u64,
    /// The longest that one which arrived was under way, in nanoseconds; 0 if none was notably late.
    #[serde(skip_serializing_if = "is_zero")]
    pub slowest: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// From now on something else is in force on a link between two members. Links begin without faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkChange {
    /// When: nanoseconds since the run's start.
    pub at: u64,
    /// The member that sends.
    pub from: String,
    /// The member it sends to.
    pub to: String,
    /// What is in force.
    pub now: RecordedLinkState,
}

/// What is in force on a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordedLinkState {
    /// Nothing: packets arrive at once.
    Perfect,
    /// Packets suffer this, in words.
    Faulty(String),
    /// Nothing arrives.
    Cut,
    /// Nothing arrives, as this member is down.
    Down(String),
}

/// A replica holds other versions of a key since, and no leg of an operation tells of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RepairEvent {
    /// When: nanoseconds since the run's start.
    pub at: u64,
    /// The replica.
    pub replica: String,
    /// The key.
    pub key: String,
    /// What brought them.
    pub by: RepairMechanism,
    /// All versions it holds since.
    pub versions: Vec<RecordedDot>,
}

/// What brings a replica versions it has missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairMechanism {
    /// This operation: a read that found it lagging, or a write that came very late.
    Operation(u64),
    /// A hint that was kept for it.
    Hint,
    /// An exchange of anti-entropy.
    Exchange,
}

impl Operation {
    /// An operation that was just planned: all times 0, nothing returned, its outcome unknown.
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
            returned: Vec::new(),
            seen: None,
            outcome: OperationOutcome::Unknown { reason: "the run ended first".to_owned() },
            replicas: Vec::new(),
            legs: Vec::new(),
        }
    }

    /// The member that asked the replicas, where that is known: the one a read was sent to, and the replica that gave a write
    /// its version. That one was asked first, and no message is as fast as none.
    #[must_use]
    pub fn coordinator(&self) -> Option<&str> {
        if self.kind == OperationKind::Get {
            return Some(&self.node);
        }
        let served = self.legs.iter().filter_map(|span| Some((span, span.served?)));
        let first = served.min_by_key(|(span, served)| (span.asked, *served, span.replica != self.node));
        first.map(|(span, _)| &*span.replica)
    }

    /// Whether it is a put or a delete.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.kind != OperationKind::Get
    }

    /// Whether it is a get that was answered, with versions or with their absence.
    #[must_use]
    pub fn is_answered_read(&self) -> bool {
        self.kind == OperationKind::Get && self.is_answered() && self.done.is_some()
    }

    /// Whether it is a write the client was told is stored.
    #[must_use]
    pub fn is_acknowledged_write(&self) -> bool {
        self.is_write() && self.is_answered() && self.done.is_some()
    }

    /// Whether the client was told a result: neither refused nor unknown.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        matches!(self.outcome, OperationOutcome::Ok | OperationOutcome::NotFound)
    }
}

/// What an operation asks for.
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

/// How an operation ended, as its client was told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    /// Answered; a write is stored at as many replicas as its level asks for.
    Ok,
    /// A get was answered: the key has no value (tombstones may be returned).
    NotFound,
    /// Nothing happened, and nothing will.
    Refused {
        /// In the words the client was told.
        reason: String,
    },
    /// A write may have been applied, or may still be; a get gave nothing.
    Unknown {
        /// In the words the client was told.
        reason: String,
    },
}

impl OperationOutcome {
    /// Why it did not end well, in the words the client was told; nothing if it did.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Ok | Self::NotFound => "",
            Self::Refused { reason } | Self::Unknown { reason } => reason,
        }
    }
}

/// One version of a key, as a read returned it or a replica holds it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedVersion {
    /// The value; absent for a tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The dot of the write that made it.
    pub dot: RecordedDot,
}

/// How many replicas must answer an operation. As text: `one`, `quorum`, `all`, or a number from 1 to 255.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ConsistencyLevel {
    /// One replica.
    One,
    /// A majority of the key's replicas.
    Quorum,
    /// Every replica.
    All,
    /// This many.
    Count(NonZeroU8),
}

/// The text names no consistency level; nothing was done. Write `one`, `quorum`, `all` or a number from 1 to 255.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a consistency level: write one, quorum, all, or a number from 1 to 255")]
pub struct ParseLevelError(String);

impl ConsistencyLevel {
    /// How many of so many replicas must answer.
    pub fn required_responses(self, replicas: usize) -> usize {
        match self {
            Self::One => 1,
            Self::Quorum => replicas / 2 + 1,
            Self::All => replicas,
            Self::Count(count) => usize::from(count.get()),
        }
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
            Self::Count(count) => fmt::Display::fmt(count, f),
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
            number => {
                number.parse().map(Self::Count).map_err(|_not_a_number| ParseLevelError(number.to_owned()))
            }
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

/// One step of the scenario.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScenarioEvent {
    /// When it happened: nanoseconds since the run's start.
    pub at: u64,
    /// The phase of the scenario that it begins or belongs to, in a word or two.
    pub phase: String,
    /// What happened, in a sentence.
    pub what: String,
    /// Whether any fault is in force from here until the next event.
    #[serde(default)]
    pub fault: bool,
}

#[cfg(test)]
mod tests;
