//! The log of all messages between nodes and clients. `tap` feeds the log from the nodes' connections, and
//! `describe` puts each message into words.

pub(crate) mod describe;
mod tap;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use crate::names::Names;
use crate::text::{NANOS_PER_MILLI, millis};
pub(crate) use tap::{NodeTap, Transit};

/// The number of messages that the log retains.
const MESSAGES_MAX: usize = 200_000;

/// One message between two nodes, or between a client and a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LabMessage {
    /// The position of the sending among all events of the cluster. It identifies the message.
    pub id: u64,
    /// The sending node or client.
    pub from: String,
    /// The receiving node or client.
    pub to: String,
    /// The protocol to which the message belongs.
    pub topic: MessageTopic,
    /// The message in words, such as `write cart = milk (a:1)`.
    pub text: String,
    /// Whether the message has arrived.
    pub state: MessageState,
    /// The simulated time of the sending, in milliseconds.
    pub sent_ms: u64,
    /// The simulated time of the arrival, in milliseconds.
    pub arrived_ms: Option<u64>,
    /// Whether the message is the response to a stale read.
    pub is_stale: bool,
    /// The number of the client's write that the message carries to a replica.
    #[serde(skip)]
    pub(crate) write: Option<u64>,
    /// The position of the arrival among all events of the cluster.
    #[serde(skip)]
    pub(crate) arrival: Option<u64>,
}

impl LabMessage {
    /// Describes the message with its link, such as `a -> b  read cart`.
    pub(crate) fn summary(&self) -> String {
        format!("{} -> {}  {}", self.from, self.to, self.text)
    }
}

/// The protocol to which a message belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MessageTopic {
    /// Client requests, replica reads and writes, read repair, hints, and Paxos for registers.
    Data,
    /// Merkle tree comparisons, and the keys that they transfer.
    AntiEntropy,
    /// Membership and failure detection.
    Gossip,
    /// Ring changes, clock comparisons and other administration.
    Cluster,
}

impl MessageTopic {
    pub(crate) const ALL: [Self; 4] = [Self::Data, Self::AntiEntropy, Self::Gossip, Self::Cluster];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::AntiEntropy => "anti-entropy",
            Self::Gossip => "gossip",
            Self::Cluster => "cluster",
        }
    }
}

/// Whether a message has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MessageState {
    /// The message is on its way.
    InFlight,
    /// The message waits for `release` or `deliver`.
    Held,
    /// The link is cut or the receiver is down, but QUIC is still resending the message.
    Blocked,
    /// The receiver has read the message.
    Delivered,
    /// The message has not arrived, and is no longer being resent.
    Lost,
    /// The `drop` command has discarded the message.
    Dropped,
}

impl MessageState {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::InFlight => "in flight",
            Self::Held => "held",
            Self::Blocked => "blocked",
            Self::Delivered => "delivered",
            Self::Lost => "lost",
            Self::Dropped => "dropped",
        }
    }
}

/// The state that the simulation shares with the taps of its nodes and clients.
#[derive(Debug)]
pub(crate) struct Traffic {
    pub(crate) names: Names,
    pub(crate) log: MessageLog,
    pub(crate) transit: Transit,
}

pub(crate) type SharedTraffic = Arc<Mutex<Traffic>>;

/// The recent messages, and the faults between them.
#[derive(Debug)]
pub(crate) struct MessageLog {
    zero: Instant,
    last_event: u64,
    messages: BTreeMap<u64, LabMessage>,
    /// The messages that are not delivered, lost or dropped.
    pending: BTreeSet<u64>,
    /// The messages that have changed during the current command.
    changed: BTreeSet<u64>,
    /// The latest arrival of a message of each topic.
    last_arrivals: [u64; MessageTopic::ALL.len()],
    /// The last event before the latest `mark`, and the time of that mark.
    mark: (u64, u64),
    /// The notes since the mark, by event.
    notes: BTreeMap<u64, DiagramNote>,
    last_timestamp_ns: u64,
}

/// A row of a diagram that is not a message.
#[derive(Debug)]
pub(crate) enum DiagramNote {
    /// A command that changed nodes, links or messages.
    Command(String),
    /// One line of the explanation of a stale read.
    StaleRead(String),
}

impl MessageLog {
    pub(crate) fn new() -> Self {
        Self {
            zero: Instant::now(),
            last_event: 0,
            messages: BTreeMap::new(),
            pending: BTreeSet::new(),
            changed: BTreeSet::new(),
            last_arrivals: Default::default(),
            mark: (0, 0),
            notes: BTreeMap::new(),
            last_timestamp_ns: 0,
        }
    }

    /// Forgets all messages, and sets the time to zero.
    pub(crate) fn restart(&mut self) {
        *self = Self { last_event: self.last_event, ..Self::new() };
    }

    pub(crate) fn now_ms(&self) -> u64 {
        millis(self.zero.elapsed())
    }

    /// Returns the time in nanoseconds. Each call gives a later time, so that a history preserves the order of the
    /// events within one millisecond.
    pub(crate) fn next_timestamp_ns(&mut self) -> u64 {
        self.last_timestamp_ns = (self.last_timestamp_ns + 1).max(self.now_ms() * NANOS_PER_MILLI);
        self.last_timestamp_ns
    }

    pub(crate) const fn next_event(&mut self) -> u64 {
        self.last_event += 1;
        self.last_event
    }

    /// Records that a message is sent now, and returns its id.
    pub(crate) fn send(&mut self, from: &str, to: &str, topic: MessageTopic, text: String) -> u64 {
        let id = self.next_event();
        let message = LabMessage {
            id,
            from: from.to_owned(),
            to: to.to_owned(),
            topic,
            text,
            state: MessageState::InFlight,
            sent_ms: self.now_ms(),
            arrived_ms: None,
            is_stale: false,
            write: None,
            arrival: None,
        };
        self.messages.insert(id, message);
        self.pending.insert(id);
        self.changed.insert(id);
        if self.messages.len() > MESSAGES_MAX
            && let Some((oldest, _)) = self.messages.pop_first()
        {
            self.pending.remove(&oldest);
            self.changed.remove(&oldest);
        }
        id
    }

    pub(crate) fn set_state(&mut self, id: u64, state: MessageState) {
        let now_ms = self.now_ms();
        let event = self.next_event();
        let Some(message) = self.messages.get_mut(&id) else { return };
        message.state = state;
        if state == MessageState::Delivered {
            message.arrived_ms = Some(now_ms);
            message.arrival = Some(event);
            self.last_arrivals[message.topic as usize] = event;
        }
        if matches!(state, MessageState::Delivered | MessageState::Lost | MessageState::Dropped) {
            self.pending.remove(&id);
            self.changed.insert(id);
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<&LabMessage> {
        self.messages.get(&id)
    }

    /// Returns the latest message that carries the client's write with the number `write` to `replica`.
    pub(crate) fn find_write(&self, write: u64, replica: &str) -> Option<&LabMessage> {
        self.messages.values().rfind(|message| message.write == Some(write) && message.to == replica)
    }

    /// Marks the latest response to `client` as stale, and adds the lines of `explanation` as notes.
    pub(crate) fn mark_stale(&mut self, client: &str, explanation: &str) {
        if let Some(response) = self.messages.values_mut().rfind(|message| message.to == client) {
            response.is_stale = true;
        }
        explanation.lines().for_each(|line| self.add_note(DiagramNote::StaleRead(line.to_owned())));
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = &LabMessage> {
        self.pending.iter().map(|id| &self.messages[id])
    }

    /// Returns the messages of `topics` that have arrived during this command and after `event`, in order.
    pub(crate) fn arrived_after(&self, event: u64, topics: &[MessageTopic]) -> Vec<&LabMessage> {
        if topics.iter().all(|&topic| self.last_arrivals[topic as usize] <= event) {
            return Vec::new();
        }
        let mut arrived = Vec::from_iter(self.changed.iter().map(|id| &self.messages[id]));
        arrived.retain(|message| message.arrival > Some(event) && topics.contains(&message.topic));
        arrived.sort_by_key(|message| message.arrival);
        arrived
    }

    pub(crate) fn take_changed(&mut self) -> Vec<LabMessage> {
        std::mem::take(&mut self.changed).iter().map(|id| self.messages[id].clone()).collect()
    }

    pub(crate) fn add_note(&mut self, note: DiagramNote) {
        let event = self.next_event();
        self.notes.insert(event, note);
    }

    pub(crate) fn set_mark(&mut self) {
        self.mark = (self.next_event(), self.now_ms());
        self.notes.clear();
    }

    pub(crate) const fn mark_ms(&self) -> u64 {
        self.mark.1
    }

    pub(crate) fn since_mark(&self) -> impl Iterator<Item = &LabMessage> {
        self.messages.range(self.mark.0..).map(|(_, message)| message)
    }

    pub(crate) const fn notes(&self) -> &BTreeMap<u64, DiagramNote> {
        &self.notes
    }
}
