//! Bytes between members: datagrams and exchanges. Everything read here is bounded; nothing read here can panic.
//!
//! ```text
//! datagram   version (1) | founding (4, big endian) | header | update | update | ...
//! header     sender (8) | message: kind (1), of a probe number (2, little endian), of a ping target (4, little endian)
//! update     subject (8) | generation (1-9) | revision (1-5) | record digest (8) | incarnation (1-5) | claim (1, a suspect's 9)
//! exchange   version (1) | request or response (postcard) | after knowledge: a roll of members with their records
//! ```
//!
//! Updates fill what room a datagram has, least sent first; a record never travels in one.

#![deny(clippy::indexing_slicing)]

mod record_list;

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::member::Member;
use super::parameters::ClusterParameters;
use super::record::{CounterError, Generation, MemberRecord, MemberRecordError};
use super::update::Update;
use crate::identity::{NameError, NodeId};

pub(super) use self::record_list::FullUpdate;

/// The layout described above.
const WIRE_VERSION: u8 = 4;

/// Longest datagram that is sent or read: fits QUIC's before it has found out the path's MTU.
pub const DATAGRAM_BYTES_MAX: usize = 1_100;

/// Longest request or response that is sent or read.
pub const EXCHANGE_BYTES_MAX: usize = 2 << 20;

/// Most members of a cluster, this one included.
pub const MEMBERS_MAX: usize = 16_384;

/// Nobody is introduced beyond this many bytes of an exchange; the other side fetches those records later.
const RECORD_LIST_BYTES_MAX: usize = EXCHANGE_BYTES_MAX / 2;

/// Longest encoding of an update: see the drawing above.
const UPDATE_BYTES_MAX: usize = 45;

// A whole view must fit an exchange beside the roll.
const _: () = assert!(MEMBERS_MAX * UPDATE_BYTES_MAX + RECORD_LIST_BYTES_MAX < EXCHANGE_BYTES_MAX);

/// Why bytes were not taken in. Nothing was changed, but for the counters.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WireError {
    /// Longer than any message. Close the connection.
    #[error("a message of {0} bytes is longer than any")]
    TooLong(usize),
    /// Of a version this member does not speak. Keep the connection: the other side may be newer.
    #[error("the message has version {0}, this member speaks version {WIRE_VERSION}")]
    Version(u8),
    /// Cut off, or not made of what messages are made of. Close the connection.
    #[error("the message cannot be read: {0}")]
    Malformed(String),
    /// Well made, of values that no member could have: a counter beyond reach, a name or a list that is too long. Close
    /// the connection.
    #[error("the message is absurd: {0}")]
    OutOfRange(String),
    /// From a member with another founding. Keep the connection: an exchange tells that member why it is refused.
    #[error("the message is of a cluster with another founding")]
    ParameterMismatch,
}

impl From<postcard::Error> for WireError {
    fn from(error: postcard::Error) -> Self {
        match error {
            // The checks that types make as they are read.
            postcard::Error::SerdeDeCustom => Self::OutOfRange("a value is out of bounds".to_owned()),
            error => Self::Malformed(error.to_string()),
        }
    }
}

impl From<NameError> for WireError {
    fn from(error: NameError) -> Self {
        Self::OutOfRange(error.to_string())
    }
}

impl From<CounterError> for WireError {
    fn from(error: CounterError) -> Self {
        Self::OutOfRange(error.to_string())
    }
}

impl From<MemberRecordError> for WireError {
    fn from(error: MemberRecordError) -> Self {
        Self::OutOfRange(error.to_string())
    }
}

/// The number of a probe. Those of one member are used again after a day; a round lasts seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProbeNumber(#[serde(with = "postcard::fixint::le")] pub(super) u16);

/// The low half of a member's handle: enough to notice that another member lives at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShortId(#[serde(with = "postcard::fixint::le")] u32);

impl From<NodeId> for ShortId {
    fn from(id: NodeId) -> Self {
        let [.., a, b, c, d] = id.0.to_be_bytes();
        Self(u32::from_be_bytes([a, b, c, d]))
    }
}

/// What a datagram is about, beside the updates it carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// Are you there? The target is named, since another member may live at its address by now.
    Ping { seq: ProbeNumber, target: ShortId },
    /// I am, or: the one you asked me to probe is.
    Ack { seq: ProbeNumber },
    /// The one you asked me to probe has not answered, but I have.
    Nack { seq: ProbeNumber },
    /// Probe the target for me.
    IndirectPing { seq: ProbeNumber, target: NodeId },
    /// Nothing but updates.
    Gossip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    from: NodeId,
    message: Message,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Datagram {
    pub(super) from: NodeId,
    pub(super) message: Message,
    pub(super) updates: Vec<Update>,
}

impl Datagram {
    pub(super) fn decode(bytes: &[u8], parameters_digest: u64) -> Result<Self, WireError> {
        let rest = strip_version(bytes, DATAGRAM_BYTES_MAX)?;
        let Some((digest, rest)) = rest.split_first_chunk() else {
            return Err(WireError::Malformed("no founding".to_owned()));
        };
        if *digest != short_digest(parameters_digest) {
            return Err(WireError::ParameterMismatch);
        }
        let (Header { from, message }, mut rest) = postcard::take_from_bytes(rest)?;
        let mut updates = Vec::new();
        while !rest.is_empty() {
            let (update, after) = postcard::take_from_bytes(rest)?;
            updates.push(update);
            rest = after;
        }
        Ok(Self { from, message, updates })
    }
}

/// A datagram in the making.
#[derive(Debug)]
pub(super) struct DatagramWriter {
    bytes: Vec<u8>,
}

impl DatagramWriter {
    pub(super) fn new(parameters_digest: u64, from: NodeId, message: Message) -> Self {
        let mut bytes = vec![WIRE_VERSION];
        bytes.extend_from_slice(&short_digest(parameters_digest));
        bytes.extend_from_slice(&encode(&Header { from, message }));
        Self { bytes }
    }

    /// Adds an update if there is room for it.
    pub(super) fn push(&mut self, update: &Update) -> bool {
        let update = encode(update);
        let fits = self.bytes.len() + update.len() <= DATAGRAM_BYTES_MAX;
        if fits {
            self.bytes.extend_from_slice(&update);
        }
        fits
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

/// What one member asks another over an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StreamRequest {
    /// Here is who I am and all I know; tell me what I do not.
    Sync(SyncRequest),
    /// All I know amounts to this; do you know anything else?
    Compare { parameters_digest: u64, digest: u64 },
    /// Give me the records of these members.
    Fetch { parameters_digest: u64, members: Vec<NodeId> },
    /// Are you there? For when datagrams are not answered.
    Ping { parameters_digest: u64, target: NodeId },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncRequest {
    pub(super) parameters: ClusterParameters,
    /// How many members, itself included, the sender knows or remembers.
    pub(super) cluster_size: u32,
    /// Whether the sender has met any live member since its start.
    pub(super) joined: bool,
    pub(super) record: MemberRecord,
    /// All it knows of anybody, itself included.
    pub(super) updates: Vec<Update>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StreamResponse {
    Delta(MemberListDelta),
    Pong(ProcessId),
    Rejected(SyncRejection),
    /// Whether what I know is the same as what you know.
    Compared {
        same: bool,
    },
}

/// Which process it is that answers: no two that run at a time have all of this in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProcessId {
    pub(super) id: NodeId,
    pub(super) directory_id: u64,
    pub(super) generation: Generation,
}

/// What the answering member knows and the asking one does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberListDelta {
    pub(super) from: NodeId,
    /// What is said of members without their records.
    pub(super) updates: Vec<Update>,
    #[serde(skip)]
    pub(super) full_updates: Vec<FullUpdate>,
}

impl MemberListDelta {
    /// Introduces the members that are `unknown` to the asking one as far as there is room, and speaks of all others.
    pub(super) fn new<'a>(
        from: NodeId,
        known: impl Iterator<Item = &'a Member>,
        mut unknown: Vec<&'a Member>,
    ) -> Self {
        // Names that are alike stand together: a roll tells what differs.
        unknown.sort_unstable_by_key(|member| member.name());
        let mut full_updates: Vec<FullUpdate> =
            unknown.iter().map(|member| FullUpdate::from_member(member)).collect();
        let fitting = record_list::count_fitting(&full_updates, RECORD_LIST_BYTES_MAX);
        full_updates.truncate(fitting);
        let updates = known.chain(unknown.into_iter().skip(fitting)).map(|member| member.update).collect();
        Self { from, updates, full_updates }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SyncRejection {
    /// We were founded otherwise, and are this many.
    ParameterMismatch { parameters: ClusterParameters, cluster_size: u32 },
    /// Another member that has your name answers.
    NameInUse { address: SocketAddr },
    /// Somebody seems to have your name; ask again while I find out whether it answers.
    NameCheckPending,
    /// You are talking to yourself.
    SelfConnection,
}

impl StreamRequest {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (request, rest) = postcard::take_from_bytes(strip_version(bytes, EXCHANGE_BYTES_MAX)?)?;
        check_no_trailing_bytes(rest)?;
        match &request {
            Self::Sync(sync) => {
                sync.record.validate()?;
                check_entry_count(sync.updates.len())?;
            }
            Self::Fetch { members, .. } => check_entry_count(members.len())?,
            Self::Compare { .. } | Self::Ping { .. } => {}
        }
        Ok(request)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encode_with_version(self)
    }
}

impl StreamResponse {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (mut response, rest) = postcard::take_from_bytes(strip_version(bytes, EXCHANGE_BYTES_MAX)?)?;
        match &mut response {
            Self::Delta(delta) => {
                check_entry_count(delta.updates.len())?;
                delta.full_updates = record_list::read(rest)?;
            }
            Self::Pong(_) | Self::Rejected(_) | Self::Compared { .. } => check_no_trailing_bytes(rest)?,
        }
        Ok(response)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = encode_with_version(self);
        if let Self::Delta(delta) = self {
            bytes.extend(record_list::write(&delta.full_updates));
        }
        bytes
    }
}

/// The half of a founding's digest that datagrams carry: it guards against mistakes, not against members.
fn short_digest(digest: u64) -> [u8; 4] {
    let [a, b, c, d, ..] = digest.to_be_bytes();
    [a, b, c, d]
}

fn check_entry_count(entries: usize) -> Result<(), WireError> {
    if entries <= MEMBERS_MAX {
        Ok(())
    } else {
        Err(WireError::OutOfRange(format!("{entries} entries are more than {MEMBERS_MAX} members")))
    }
}

fn check_no_trailing_bytes(rest: &[u8]) -> Result<(), WireError> {
    if rest.is_empty() { Ok(()) } else { Err(WireError::Malformed(format!("{} bytes too many", rest.len()))) }
}

fn encode_with_version(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![WIRE_VERSION];
    bytes.extend_from_slice(&encode(message));
    bytes
}

/// Checks length and version and returns what follows.
fn strip_version(bytes: &[u8], bytes_max: usize) -> Result<&[u8], WireError> {
    if bytes.len() > bytes_max {
        return Err(WireError::TooLong(bytes.len()));
    }
    match bytes.split_first() {
        Some((&WIRE_VERSION, rest)) => Ok(rest),
        Some((&version, _)) => Err(WireError::Version(version)),
        None => Err(WireError::Malformed("it is empty".to_owned())),
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(message).expect("messages are made of plain values, which always encode")
}

#[cfg(test)]
mod tests;
