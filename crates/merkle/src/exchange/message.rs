//! The messages of a Merkle exchange, and their wire format.
//!
//! In this layout, the number after a field is its size in bytes. A body begins with a tag byte: 0, 1 or 2.
//!
//! ```text
//! message: version 1 | partition varint | n 1 | salt 8 | turn 1 | body
//! body:    0 open    scheme 1 | key id 4 | cutoff varint | depth 1 | start (optional varint) |
//!                    count varint | root 8
//!          1 equal   (nothing)
//!          2 turn    count varint | length varint | packed bits
//! ```

use serde::{Deserialize, Serialize};

use crate::cutoff::Cutoff;
use crate::digest::TreeKeyId;
use crate::roots::ReplicaGroup;
use crate::wire::{MerkleDecodeError, decode, encode};

/// One message of an exchange, to be passed to the peer's
/// [`MerkleExchange::handle_event`](super::MerkleExchange::handle_event).
///
/// [`encode`](Self::encode) and [`decode`](Self::decode) convert it to and from bytes. It may also be
/// embedded in a larger postcard value, whose receiver must then limit its length.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MerkleMessage {
    pub(super) version: u8,
    pub(super) tree: ReplicaGroup,
    /// The salt of all hashes in the exchange. The initiator chooses it at random, so it also identifies the
    /// exchange.
    #[serde(with = "postcard::fixint::le")]
    pub(super) salt: u64,
    /// The number of earlier messages in this exchange.
    pub(super) turn: u8,
    pub(super) body: MessageBody,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum MessageBody {
    Open(OpenPayload),
    /// The responder's root hash equals the initiator's, so the exchange is finished.
    Equal,
    Turn(TurnPayload),
}

/// The payload of the initiator's first message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct OpenPayload {
    pub(super) scheme: u8,
    pub(super) key_id: TreeKeyId,
    /// The point in time as of which both sides must take their snapshots.
    pub(super) cutoff: Cutoff,
    /// The length, in bits, of the prefix that all positions in the partition share. Different lengths mean
    /// that the nodes divide the ring differently, so their partitions must not be compared.
    pub(super) depth: u8,
    /// The position at which the comparison starts, if this exchange continues one that stopped early.
    /// Differences below it are not reported.
    pub(super) start: Option<u128>,
    /// The number of keys that the initiator has.
    pub(super) count: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(super) root: u64,
}

/// The payload of every message after the first, unless the roots were equal: the results of comparing the
/// peer's hashes, and new hashes for the peer to compare. The `offers` module describes the encoding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct TurnPayload {
    /// The number of keys that the sender has.
    pub(super) count: u64,
    pub(super) packed: Vec<u8>,
}

impl MerkleMessage {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a message produced by [`encode`](Self::encode).
    ///
    /// # Errors
    /// Fails if the bytes are too long, have another protocol version, or are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, MerkleDecodeError> {
        decode(bytes)
    }

    /// Returns the cutoff at which the responder must take its snapshot, or `None` unless this is the
    /// initiator's first message.
    #[must_use]
    pub const fn cutoff(&self) -> Option<Cutoff> {
        match &self.body {
            MessageBody::Open(open) => Some(open.cutoff),
            MessageBody::Equal | MessageBody::Turn(_) => None,
        }
    }
}
