//! The parsed form of a command. The parser has checked that every named node and client exists.

use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

use chinwag_client::admin::BucketSettings;
use chinwag_client::typed::TypedOp;
use chinwag_client::wire::MemberState;
use chinwag_client::{Consistency, Guarantees, MaxStaleness};
use chinwag_fuzz_net::{ClockOffset, Slowdown};
use chinwag_history::history::DataModel;
use chinwag_node::membership::{Name, Partitions, Preset, ReplicationFactor};
use chinwag_node::{BucketKind, ReadRepair, RepairConfig};

use crate::failure::FailureCode;
use crate::history::{HistoryCondition, RequestFilter};
use crate::messages::MessageTopic;

/// One line of a script.
#[derive(Debug)]
pub(crate) enum Statement {
    /// Prints this help text.
    Help(String),
    Cluster(ClusterSpec),
    Command(Command),
    Expect(Assertion),
    /// Ends the set-up of a challenge. The parser enforces the allowed commands.
    Allow,
}

/// A command that needs a cluster.
#[derive(Debug)]
pub(crate) enum Command {
    Process(ProcessCommand),
    Operator(OperatorCommand),
    Network(NetworkCommand),
    Message(MessageSelector, MessageAction),
    Client(String, ClientCommand),
    Time(TimeCommand),
    Inspect(InspectCommand),
    Mark,
    /// Draws a space-time diagram for the SVG file with this path.
    Svg(MessageFilter, String),
    /// Exports the operations on the keys of one data model to the file with this path.
    ExportHistory(Option<DataModel>, String),
    /// Adds a goal, which has this text.
    Goal(String, Assertion),
    Judge,
}

#[derive(Debug)]
pub(crate) struct ClusterSpec {
    pub(crate) nodes: Vec<NodeSpec>,
    pub(crate) preset: Option<Preset>,
    /// `None` stands for full replication.
    pub(crate) n: Option<ReplicationFactor>,
    pub(crate) kind: BucketKind,
    pub(crate) delete_retention: Duration,
    pub(crate) partitions: Partitions,
    pub(super) read_repair: Option<ReadRepair>,
    pub(crate) repair: RepairConfig,
    pub(crate) latency: Duration,
    pub(crate) seed: u64,
    pub(crate) requests: RequestSettings,
}

impl ClusterSpec {
    /// Returns the `read-repair` setting of a bucket of `kind`.
    pub(crate) fn read_repair_of(&self, kind: BucketKind) -> Option<ReadRepair> {
        self.read_repair.filter(|_| !kind.has_registers())
    }
}

#[derive(Debug, Clone)]
pub(crate) struct NodeSpec {
    pub(crate) name: Name,
    pub(crate) zone: Option<Name>,
}

#[derive(Debug)]
pub(crate) enum ProcessCommand {
    Start(NodeSpec),
    Kill { nodes: Vec<String>, loses_disk: bool },
    Restart(Vec<String>),
    Pause(String, Duration),
    Slow(String, Slowdown),
    Skew(String, ClockOffset),
}

/// A command that waits for the cluster, and whose result `expect` can test.
#[derive(Debug)]
pub(crate) enum OperatorCommand {
    Join(NodeSpec),
    Decommission(String),
    Remove(String),
    Repair { node: String, peer: Option<String> },
    Bucket(BucketSettings),
    Settle(Duration),
}

/// The sender and the receiver of one direction of a link.
pub(crate) type Direction = (String, String);

#[derive(Debug)]
pub(crate) enum NetworkCommand {
    Links(Vec<Direction>, LinkChange),
    AllLinks(LinkChange),
    Partition(Vec<Vec<String>>),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum LinkChange {
    Cut(bool),
    Hold(bool),
    Latency(Duration),
    LossPercent(f64),
}

/// Identifies one data message between two nodes.
#[derive(Debug)]
pub(crate) struct MessageSelector {
    pub(crate) link: Direction,
    /// A part of the message's text.
    pub(crate) text: String,
    /// The message's position among the pending messages that match, from 1.
    pub(crate) position: Option<NonZeroUsize>,
}

impl fmt::Display for MessageSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { link: (from, to), text, position } = self;
        let number = position.map(|position| format!(" number {position}")).unwrap_or_default();
        let containing = if text.is_empty() { String::new() } else { format!(" that contains `{text}`") };
        write!(f, "data message{number} from {from} to {to}{containing}")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageAction {
    Hold,
    Drop,
    Deliver,
}

#[derive(Debug)]
pub(crate) enum ClientCommand {
    Create { nodes: Vec<String>, session: Option<Guarantees>, settings: RequestSettings },
    Move(Vec<String>),
    Link { node: String, is_cut: bool },
    Set(RequestSettings),
    Request { key: String, operation: KeyOperation, settings: RequestSettings, in_background: bool },
}

#[derive(Debug)]
pub(crate) enum KeyOperation {
    Get,
    Put {
        value: String,
        is_blind: bool,
        ttl: Option<Duration>,
    },
    Delete,
    Typed(TypedOp),
    Cas {
        expected: Option<String>,
        value: String,
    },
    /// Lists the keys that begin with the request's key.
    List,
}

/// The options of a request, of a client or of the cluster. `None` defers to the next wider scope.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestSettings {
    pub(crate) r: Option<Consistency>,
    pub(crate) w: Option<Consistency>,
    pub(crate) is_strict: Option<bool>,
    pub(crate) max_staleness: Option<MaxStaleness>,
    pub(crate) timeout: Option<Duration>,
}

impl RequestSettings {
    pub(crate) fn or(self, defaults: Self) -> Self {
        Self {
            r: self.r.or(defaults.r),
            w: self.w.or(defaults.w),
            is_strict: self.is_strict.or(defaults.is_strict),
            max_staleness: self.max_staleness.or(defaults.max_staleness),
            timeout: self.timeout.or(defaults.timeout),
        }
    }
}

#[derive(Debug)]
pub(crate) enum TimeCommand {
    Run(Duration),
    Step { count: u16, topics: Vec<MessageTopic> },
    Wait,
}

/// A command that prints state. An empty list of nodes stands for all nodes.
#[derive(Debug)]
pub(crate) enum InspectCommand {
    Time,
    Store(Vec<String>),
    Versions(String),
    Locate(String),
    Ring,
    Members(Vec<String>),
    Hints(Vec<String>),
    Merkle(Vec<String>),
    Status,
    History,
    Messages(MessageFilter),
    Diagram(MessageFilter),
}

#[derive(Debug)]
pub(crate) struct MessageFilter {
    pub(crate) topics: Vec<MessageTopic>,
    /// The maximum number of messages. Earlier messages are left out.
    pub(crate) last: usize,
}

/// The condition of an `expect` or a `goal`. Lists of values are sorted.
#[derive(Debug)]
pub(crate) enum Assertion {
    Result(RequestFilter, ExpectedResult),
    Same(Option<String>),
    Different(Option<String>),
    Stored { node: String, key: String, values: Vec<String> },
    Hints { node: String, count: usize },
    Tombstones { node: String, count: usize },
    Member { node: String, peer: String, state: MemberState },
    Output(String),
    History(HistoryCondition),
}

/// A condition on the last result.
#[derive(Debug)]
pub(crate) enum ExpectedResult {
    Values(Vec<String>),
    OneOf(Vec<String>),
    Ok,
    Error(Option<FailureCode>),
}
