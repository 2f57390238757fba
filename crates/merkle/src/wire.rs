//! The encoding of all Merkle messages: postcard, with a leading version byte and a size limit.

use serde::{Deserialize, Serialize};

/// The maximum size of an encoded message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The version of the message format, which is every message's first byte. It changes whenever the meaning of
/// any byte changes.
pub(crate) const VERSION: u8 = 2;

/// An error from decoding a message: the sender does not speak this protocol. No local state has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MerkleDecodeError {
    /// The message is longer than [`MESSAGE_BYTES_MAX`] bytes, or holds the roots of more than
    /// [`ROOTS_MAX`](crate::ROOTS_MAX) trees.
    #[error("a message of {0} bytes exceeds the size limit")]
    TooLong(usize),
    /// The message has a different format version, so the nodes run different releases.
    #[error("unsupported Merkle protocol version {0}; this node supports version {VERSION}")]
    Version(u8),
    /// The bytes are not a valid message, or have trailing data.
    #[error("malformed Merkle exchange message")]
    Malformed,
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("plain structs and sequences of known length always serialize")
}

/// Decodes a message of any type, after checking its length and that its first byte is [`VERSION`].
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, MerkleDecodeError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(MerkleDecodeError::TooLong(bytes.len()));
    }
    match bytes.first() {
        None => return Err(MerkleDecodeError::Malformed),
        Some(&VERSION) => {}
        Some(&version) => return Err(MerkleDecodeError::Version(version)),
    }
    postcard::from_bytes_exact(bytes).map_err(|_malformed| MerkleDecodeError::Malformed)
}
