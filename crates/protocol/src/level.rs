//! Protocol levels, which let releases with the same [`PROTOCOL_VERSION`] add messages.
//!
//! Nodes and clients announce their levels in the TLS handshake, by ALPN (RFC 7301), and the handshake selects
//! the highest level that both sides know. A node closes a connection on which it receives a message that it
//! cannot decode. The sender of a message that level 1 lacks must therefore check [`protocol_level`] first.

use quinn::crypto::rustls::HandshakeData;

use crate::codec::PROTOCOL_VERSION;

/// The highest protocol level of this build. Each level has all messages of the lower levels.
///
/// Version 0.2.0 has level 1. Level 2 adds delete retention, listings of conflicts, the number of siblings in the
/// response to a put, and idempotency keys in causal contexts.
pub const PROTOCOL_LEVEL: u16 = 2;

/// Returns the highest protocol level that both sides of `connection` know, or `None` if the handshake did not
/// select a protocol of chinwag.
pub fn protocol_level(connection: &quinn::Connection) -> Option<u16> {
    let name = connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?;
    str::from_utf8(&name).ok()?.rsplit_once('.')?.1.parse().ok()
}

/// Returns the ALPN names of the levels of `protocol` from `highest` down. The names include the protocol
/// version, so that incompatible builds fail in the handshake.
pub(crate) fn alpn_names(protocol: &str, highest: u16) -> Vec<Vec<u8>> {
    (1..=highest).rev().map(|level| format!("{protocol}/{PROTOCOL_VERSION}.{level}").into_bytes()).collect()
}
