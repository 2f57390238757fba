//! The encoding of messages: one protocol version byte, followed by the message in postcard format.

use std::convert::Infallible;

use bytes::Bytes;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The protocol version. It is the first byte of every message, and part of the protocol name in the
/// handshake. Raise it for any change that older builds would misread. Builds with different versions reject
/// each other.
pub const PROTOCOL_VERSION: u8 = 17;

/// The maximum size of a message from the network, in bytes. A larger message closes the connection.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The bytes are not a valid message. The sender is faulty or uses another protocol version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message has another protocol version.
    #[error("unsupported protocol version {0}; this build supports version {PROTOCOL_VERSION}")]
    Version(u8),
    /// The message is empty, and so has no version byte.
    #[error("message is empty")]
    Empty,
    /// The message cannot be decoded as the expected type.
    #[error("message is truncated or malformed")]
    Malformed(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    /// This many extra bytes follow the message.
    #[error("message has {0} unexpected trailing bytes")]
    Trailing(usize),
}

/// A buffer size that is enough for most messages.
const MESSAGE_BYTES_TYPICAL: usize = 512;

/// Encodes `message`, prefixed with the protocol version.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    encode_append(message, Vec::with_capacity(MESSAGE_BYTES_TYPICAL)).into()
}

/// Appends the protocol version and the encoded `message` to `bytes`, and returns the buffer.
pub fn encode_append<T: Serialize>(message: &T, mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.push(PROTOCOL_VERSION);
    postcard::serialize_with_flavor(message, ReservingBuffer(bytes))
        .expect("protocol messages always serialize")
}

/// An output buffer that reserves spare capacity after a large value, so that the few bytes that follow do
/// not cause the value to be copied again.
struct ReservingBuffer(Vec<u8>);

impl postcard::ser_flavors::Flavor for ReservingBuffer {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        if bytes.len() > MESSAGE_BYTES_TYPICAL {
            self.0.reserve(bytes.len() + MESSAGE_BYTES_TYPICAL);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.0)
    }
}

/// Decodes a message.
///
/// # Errors
/// Returns a [`DecodeError`] unless `bytes` are exactly one message of this protocol version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (&version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if version != PROTOCOL_VERSION {
        return Err(DecodeError::Version(version));
    }
    match postcard::take_from_bytes(body)? {
        (message, []) => Ok(message),
        (_, rest) => Err(DecodeError::Trailing(rest.len())),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::typed::TypedOp;
    use crate::wire::{Request, RequestOptions, Response, WriteRequest};

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            decode::<Request>(&bytes).ok();
            // Repeat with a valid version byte.
            bytes.insert(0, PROTOCOL_VERSION);
            decode::<Request>(&bytes).ok();
            decode::<Response>(&bytes).ok();
        }

        #[test]
        fn requests_round_trip_and_wrong_length_is_rejected(bucket: Option<String>, key: Vec<u8>, value: Option<Vec<u8>>, timeout_ms: u32) {
            let options = RequestOptions { staleness: false,

                timeout_ms,
                strict: true,
                consistency: crate::Consistency::All,
                trace: Some(timeout_ms.into()),
            };
            let operations = vec![TypedOp::plain_write(value.map(Bytes::from), None)];
            let request = Request::from(WriteRequest::new(bucket, key.into(), operations, options));
            let bytes = encode(&request);
            prop_assert_eq!(decode(&bytes), Ok(request));
            prop_assert_eq!(decode::<Request>(&bytes[..bytes.len() - 1]).ok(), None);
            let longer = [&bytes[..], &[0]].concat();
            prop_assert_eq!(decode::<Request>(&longer), Err(DecodeError::Trailing(1)));
        }
    }

    #[test]
    fn version_mismatch_and_malformed_input_give_distinct_errors() {
        assert_eq!(decode::<Request>(&[]), Err(DecodeError::Empty));
        assert_eq!(decode::<Request>(&[7, 0]), Err(DecodeError::Version(7)));
        assert_matches!(decode::<Request>(&[PROTOCOL_VERSION, 0xff]), Err(DecodeError::Malformed(_)));
    }
}
