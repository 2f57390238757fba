//! The wire format of SWIM datagrams and exchanges. Decoding is bounded in size and never panics.
//!
//! The layout, with sizes in bytes:
//!
//! ```text
//! datagram  version (1) | parameters digest (4, big-endian) | header | update | update | ...
//! header    sender (8) | message kind (1) | probe number (2, little-endian, not in gossip)
//!           | target (4, little-endian, in a ping; 8 in an indirect ping)
//! update    subject (8) | generation (1-9) | revision (1-5) | record digest (8) | incarnation (1-5)
//!           | claim (1, or 9 for a suspicion)
//! exchange  version (1) | request or response (postcard) | record list (only after a member list delta)
//! ```
//!
//! Updates fill the free space of a datagram, least transmitted first. Datagrams never carry member records.

#![deny(clippy::indexing_slicing)]

mod record_list;

use std::convert::Infallible;
use std::net::SocketAddr;

use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::member::Member;
use super::parameters::ClusterParameters;
use super::record::{CounterError, MemberRecord, MemberRecordError, ProcessId};
use super::update::{ClaimedState, Update};
use crate::identity::{NameError, NodeId};

pub(super) use self::record_list::FullUpdate;

/// The version of the wire format.
const WIRE_VERSION: u8 = 4;

/// The maximum size of a datagram, in bytes. It fits in a QUIC datagram even before path MTU discovery.
pub const DATAGRAM_BYTES_MAX: usize = 1_100;

/// The maximum size of an exchange's request or response, in bytes.
pub const EXCHANGE_BYTES_MAX: usize = 2 << 20;

/// The maximum number of members of a cluster, including the local node.
pub const MEMBERS_MAX: usize = 16_384;

/// The maximum size of a response's record list. The requester fetches the remaining records later.
const RECORD_LIST_BYTES_MAX: usize = EXCHANGE_BYTES_MAX / 2;

/// The maximum size of an encoded update, according to the layout in the module documentation.
const UPDATE_BYTES_MAX: usize = 45;

// The updates for a full member list must fit in an exchange together with the record list.
const _: () = assert!(MEMBERS_MAX * UPDATE_BYTES_MAX + RECORD_LIST_BYTES_MAX < EXCHANGE_BYTES_MAX);

/// The reason why a message was rejected. A rejected message changes only the counters.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WireError {
    /// The message exceeds the size limit. The driver should close the connection.
    #[error("a message of {0} bytes exceeds the size limit")]
    TooLong(usize),
    /// The message has an unsupported wire version. The driver should keep the connection, because the peer
    /// may be newer.
    #[error("unsupported gossip protocol version {0}; this node supports version {WIRE_VERSION}")]
    Version(u8),
    /// The message is truncated or cannot be decoded. The driver should close the connection.
    #[error("cannot decode the message: {0}")]
    Malformed(String),
    /// The message is well-formed, but contains a value that no correct node produces, such as a counter
    /// above its maximum or an overlong name or list. The driver should close the connection.
    #[error("invalid message: {0}")]
    OutOfRange(String),
    /// The sender has other cluster parameters. The driver should keep the connection, so that an exchange
    /// can tell the sender why it is rejected.
    #[error("the sender has different cluster parameters")]
    ParameterMismatch,
}

impl From<DeserializerError<UnexpectedEnd, Infallible>> for WireError {
    fn from(error: DeserializerError<UnexpectedEnd, Infallible>) -> Self {
        match error {
            // A type's own validation failed during deserialization.
            DeserializerError::Custom(_) => Self::OutOfRange("a value is out of bounds".to_owned()),
            _ => Self::Malformed("a value is truncated or malformed".to_owned()),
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

/// The sequence number of a probe. A node's numbers wrap around after about a day, whereas a round lasts
/// seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProbeNumber(#[serde(with = "postcard::fixint::le")] pub(super) u16);

/// The low 32 bits of a node id. They suffice to detect that another member now uses an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShortId(#[serde(with = "postcard::fixint::le")] u32);

impl From<NodeId> for ShortId {
    fn from(id: NodeId) -> Self {
        let [.., a, b, c, d] = id.0.to_be_bytes();
        Self(u32::from_be_bytes([a, b, c, d]))
    }
}

/// The message of a datagram, apart from the piggybacked updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// A direct probe. It names the target, because another member may now use the target's address.
    Ping { seq: ProbeNumber, target: ShortId },
    /// The response to a ping, or a helper's report that the target of an indirect probe responded.
    Ack { seq: ProbeNumber },
    /// A helper's report that the target of an indirect probe did not respond.
    Nack { seq: ProbeNumber },
    /// A request to probe `target` on the sender's behalf (SWIM's ping-req).
    IndirectPing { seq: ProbeNumber, target: NodeId },
    /// A datagram that carries only updates.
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
    pub(super) fn decode(bytes: &[u8], compatible_digests: &[u64]) -> Result<Self, WireError> {
        let rest = strip_version(bytes, DATAGRAM_BYTES_MAX)?;
        let Some((digest, rest)) = rest.split_first_chunk() else {
            return Err(WireError::Malformed("the digest of the cluster parameters is missing".to_owned()));
        };
        if !compatible_digests.iter().any(|&compatible| *digest == short_digest(compatible)) {
            return Err(WireError::ParameterMismatch);
        }
        Self::decode_body(rest)
    }

    /// Decodes the part of a datagram that follows the parameters digest.
    fn decode_body(body: &[u8]) -> Result<Self, WireError> {
        let (Header { from, message }, mut rest) = postcard::take_from_bytes(body)?;
        let mut updates = Vec::new();
        while !rest.is_empty() {
            let (update, after) = postcard::take_from_bytes(rest)?;
            updates.push(update);
            rest = after;
        }
        Ok(Self { from, message, updates })
    }
}

/// Describes an encoded datagram in words, such as `ping; b suspects c`. `name_of` returns a member's name.
/// Returns `None` if the datagram is malformed.
pub fn describe_datagram(bytes: &[u8], name_of: impl Fn(NodeId) -> String) -> Option<String> {
    let (_digest, body) = strip_version(bytes, DATAGRAM_BYTES_MAX).ok()?.split_first_chunk::<4>()?;
    let Datagram { message, updates, .. } = Datagram::decode_body(body).ok()?;
    let mut parts = vec![match message {
        Message::Ping { .. } => "ping".to_owned(),
        Message::Ack { .. } => "ack".to_owned(),
        Message::Nack { .. } => "nack: the indirect ping got no ack".to_owned(),
        Message::IndirectPing { target, .. } => format!("request to ping {}", name_of(target)),
        Message::Gossip => "gossip".to_owned(),
    }];
    for Update { subject, claim, .. } in updates {
        let subject = name_of(subject);
        parts.push(match claim {
            ClaimedState::Restored => format!("{subject} is a member"),
            ClaimedState::Alive => format!("{subject} is alive"),
            ClaimedState::Suspect { by } => format!("{} suspects {subject}", name_of(by)),
            ClaimedState::Down => format!("{subject} is down"),
            ClaimedState::Left => format!("{subject} has left"),
        });
    }
    Some(parts.join("; "))
}

/// Builds a datagram.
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

    /// Appends an update if it fits. Returns true if it was appended.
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

/// The request of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StreamRequest {
    /// Push/pull: sends the sender's record and member list, and requests the entries that the sender lacks.
    Sync(SyncRequest),
    /// Sends a digest of the sender's member list, and asks whether the receiver's list is equal.
    Compare { parameters_digest: u64, digest: u64 },
    /// Requests the records of these members.
    Fetch { parameters_digest: u64, members: Vec<NodeId> },
    /// A probe over a reliable stream, for a member that does not respond to datagrams.
    Ping { parameters_digest: u64, target: NodeId },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncRequest {
    pub(super) parameters: ClusterParameters,
    /// The number of members that the sender knows, in any state and including itself.
    pub(super) cluster_size: u32,
    /// Keeps the position of a flag that no supported release sets or reads.
    pub(super) reserved: bool,
    pub(super) record: MemberRecord,
    /// The state of every member that the sender knows, including itself.
    pub(super) updates: Vec<Update>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StreamResponse {
    Delta(MemberListDelta),
    Pong(ProcessId),
    Rejected(SyncRejection),
    /// States whether the two member lists are equal.
    Compared {
        same: bool,
    },
}

/// The part of the responder's member list that the requester lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberListDelta {
    pub(super) from: NodeId,
    /// The updates that are sent without a record.
    pub(super) updates: Vec<Update>,
    #[serde(skip)]
    pub(super) full_updates: Vec<FullUpdate>,
}

impl MemberListDelta {
    /// Builds a delta with full updates for as many `unknown` members as fit, and plain updates for the
    /// remaining and the `known` members.
    pub(super) fn new<'a>(
        from: NodeId,
        known: impl Iterator<Item = &'a Member>,
        mut unknown: Vec<&'a Member>,
    ) -> Self {
        // Sort by name, because the record list encodes each entry relative to the previous one.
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
    /// The responder has other cluster parameters, and knows this many members.
    ParameterMismatch { parameters: ClusterParameters, cluster_size: u32 },
    /// A live member at `address` has the requester's name.
    NameInUse { address: SocketAddr },
    /// Another process may have the name of the requester or of one of its live peers. The requester should retry
    /// soon.
    NameCheckPending,
    /// The requester has contacted itself.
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

/// Returns the half of the parameters digest that datagrams carry. It detects misconfiguration, and is not a
/// security measure.
fn short_digest(digest: u64) -> [u8; 4] {
    let [a, b, c, d, ..] = digest.to_be_bytes();
    [a, b, c, d]
}

fn check_entry_count(entries: usize) -> Result<(), WireError> {
    if entries <= MEMBERS_MAX {
        Ok(())
    } else {
        Err(WireError::OutOfRange(format!("{entries} entries exceed the limit of {MEMBERS_MAX} members")))
    }
}

fn check_no_trailing_bytes(rest: &[u8]) -> Result<(), WireError> {
    if rest.is_empty() {
        Ok(())
    } else {
        Err(WireError::Malformed(format!("{} unexpected trailing bytes", rest.len())))
    }
}

fn encode_with_version(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![WIRE_VERSION];
    bytes.extend_from_slice(&encode(message));
    bytes
}

/// Checks the length and the wire version, and returns the bytes after the version.
fn strip_version(bytes: &[u8], bytes_max: usize) -> Result<&[u8], WireError> {
    if bytes.len() > bytes_max {
        return Err(WireError::TooLong(bytes.len()));
    }
    match bytes.split_first() {
        Some((&WIRE_VERSION, rest)) => Ok(rest),
        Some((&version, _)) => Err(WireError::Version(version)),
        None => Err(WireError::Malformed("the message is empty".to_owned())),
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("gossip messages always serialize")
}

#[cfg(test)]
mod tests;
