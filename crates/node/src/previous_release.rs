//! The messages of release 0.5, for a rolling upgrade. They are converted where a connection is read and written, so that all other
//! code sees only the types of this release. The next release deletes this module, together with its calls.
//!
//! The types here are frozen: postcard encodes the position of a variant, and the order of fields. A part that has not changed uses
//! the type of this release, and the fixtures in `tests/fixtures` show if it does change.

mod client_request;
mod client_response;
mod peer;
mod put;

pub use client_request::PreviousRequest;
pub use client_response::PreviousResponse;
pub use peer::{PreviousPeerRequest, PreviousPeerResponse};
pub(crate) use put::ReplacedReads;

use std::borrow::Cow;

use bytes::Bytes;
use chinwag_protocol::wire::Request;
use chinwag_protocol::{PROTOCOL_LEVEL, codec, protocol_level};

use crate::cluster::wire::{PeerRequest, PeerResponse};

/// Returns true if the other side of `connection` runs the previous release.
pub(crate) fn is_spoken_on(connection: &quinn::Connection) -> bool {
    protocol_level(connection).is_some_and(|level| level < PROTOCOL_LEVEL)
}

/// Decodes the request of a client. Returns `None` if no client of the previous release sends these bytes.
pub(crate) fn decode_request(bytes: &[u8]) -> Option<Request> {
    codec::decode::<PreviousRequest>(bytes).ok()?.into_current()
}

/// Decodes the request of a peer. Returns `None` if the request is malformed.
pub(crate) fn decode_peer_request(bytes: &[u8]) -> Option<PeerRequest> {
    codec::decode::<PreviousPeerRequest>(bytes).ok()?.into_current()
}

/// Converts the encoded calls on one connection to a peer, if that peer runs the previous release.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallConverter {
    is_needed: bool,
}

impl CallConverter {
    pub(crate) fn of(connection: &quinn::Connection) -> Self {
        Self { is_needed: is_spoken_on(connection) }
    }

    /// Converts an encoded [`PeerRequest`]. Returns `None` if the peer's release lacks the request.
    pub(crate) fn request(self, bytes: &Bytes) -> Option<Cow<'_, Bytes>> {
        if !self.is_needed {
            return Some(Cow::Borrowed(bytes));
        }
        Some(Cow::Owned(codec::encode(&PreviousPeerRequest::of(codec::decode(bytes).ok()?)?)))
    }

    /// Converts the peer's response to an encoded [`PeerResponse`]. If the response is malformed, so is the result.
    pub(crate) fn response(self, bytes: Bytes) -> Bytes {
        if !self.is_needed {
            return bytes;
        }
        let response: Option<PeerResponse> =
            codec::decode(&bytes).ok().and_then(PreviousPeerResponse::into_current);
        response.as_ref().map(codec::encode).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONVERTER: CallConverter = CallConverter { is_needed: true };

    /// Returns the bytes of the fixtures of one type of `message`, each with its description.
    fn fixtures(message: &str) -> impl Iterator<Item = (Vec<u8>, &str)> {
        include_str!("../tests/fixtures/previous_release.txt").trim_end().split("\n\n").filter_map(
            move |fixture| {
                let (hex, description) =
                    fixture.strip_prefix(message)?.strip_prefix(' ')?.split_once('\n')?;
                let byte = |start| u8::from_str_radix(&hex[start..start + 2], 16).unwrap();
                Some(((0..hex.len()).step_by(2).map(byte).collect(), description))
            },
        )
    }

    #[test]
    fn every_request_that_a_client_sends_is_converted() {
        // The operations in the fixture of a register's list are not a valid encoding.
        let is_never_sent = |description: &str| {
            ["Reserved", "GarbageCollect", "operation: Expire", "ForgetReplies", "operation: Apply"]
                .iter()
                .any(|name| description.contains(name))
        };
        for (bytes, description) in fixtures("Request") {
            assert_eq!(decode_request(&bytes).is_none(), is_never_sent(description), "{description}");
        }
    }

    #[test]
    fn peer_request_is_unchanged_by_both_conversions() {
        let is_unchanged = |bytes: &[u8]| {
            let request = decode_peer_request(bytes).map(|request| codec::encode(&request));
            request.is_some_and(|request| CONVERTER.request(&request).is_some_and(|it| *it == bytes))
        };
        let changed = fixtures("PeerRequest").filter(|(bytes, _)| !is_unchanged(bytes));
        let names = changed.map(|(_, description)| description.split(['{', '(']).next().unwrap());
        assert_eq!(Vec::from_iter(names), ["Origin"]);
    }

    #[test]
    fn peer_response_is_unchanged_by_both_conversions() {
        let is_unchanged = |bytes: &[u8]| {
            let response = codec::decode::<PeerResponse>(&CONVERTER.response(bytes.to_vec().into()));
            response.is_ok_and(|response| codec::encode(&PreviousPeerResponse::from(response)) == bytes)
        };
        let changed = fixtures("PeerResponse").filter(|(bytes, _)| !is_unchanged(bytes));
        let names = changed.map(|(_, description)| description.split(['{', '(']).next().unwrap());
        assert_eq!(Vec::from_iter(names), ["Origin", "Reserved"]);
    }
}
