//! Protocol levels, which let releases with the same [`PROTOCOL_VERSION`] add messages.
//!
//! Nodes and clients announce their levels in the TLS handshake, by ALPN (RFC 7301), and the handshake selects
//! the highest level that both sides know. A node closes a connection on which it receives a message that it
//! cannot decode. The sender of a message that the previous release lacks must therefore check [`protocol_level`] first.

use chinwag_topology::ClusterVersion;
use quinn::crypto::rustls::HandshakeData;

use crate::codec::PROTOCOL_VERSION;

/// The highest protocol level of this build. Each level has all messages of the lower levels.
///
/// Each release has one level, which [`ClusterVersion::protocol_level`] returns.
pub const PROTOCOL_LEVEL: u16 = ClusterVersion::NEWEST.protocol_level();
/// The lowest protocol level with which this build connects.
const PROTOCOL_LEVEL_MIN: u16 = ClusterVersion::OLDEST.protocol_level();
/// Takes the place of a cluster id in an ALPN name.
const OTHER_CLUSTER: &str = "other";

/// Returns the highest protocol level that both sides of `connection` know, or `None` if the handshake did not
/// select a protocol of chinwag.
pub fn protocol_level(connection: &quinn::Connection) -> Option<u16> {
    selected_name(connection)?.rsplit_once('.')?.1.parse().ok()
}

fn selected_name(connection: &quinn::Connection) -> Option<String> {
    String::from_utf8(connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?).ok()
}

/// The cluster of the node at the other end of a connection. Several clusters may share a secret.
///
/// A node that belongs to a cluster prefers an ALPN name that contains the cluster's id, then a name that all such
/// nodes know, and then the plain name. The selected name thus tells both sides whether their ids are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerCluster {
    /// Both nodes belong to the same cluster.
    Own,
    /// The nodes belong to different clusters.
    Other,
    /// One side had not joined a cluster at the time of the handshake.
    Unknown,
}

impl PeerCluster {
    /// Returns the result of the handshake of `connection`.
    pub fn of(connection: &quinn::Connection) -> Self {
        match selected_name(connection).as_deref().and_then(|name| name.split_once('@')) {
            Some((_, cluster)) if cluster.starts_with(OTHER_CLUSTER) => Self::Other,
            Some(_) => Self::Own,
            None => Self::Unknown,
        }
    }
}

/// Returns the ALPN names of a node that belongs to `cluster`, if to any; see [`PeerCluster`].
pub(crate) fn alpn_names_in(cluster: Option<u64>, protocol: &str, highest: u16) -> Vec<Vec<u8>> {
    let clusters = cluster.map(|id| [format!("{id:x}"), OTHER_CLUSTER.to_owned()]);
    let protocols = clusters.into_iter().flatten().map(|cluster| format!("{protocol}@{cluster}"));
    protocols.chain([protocol.to_owned()]).flat_map(|protocol| alpn_names(&protocol, highest)).collect()
}

/// Returns the ALPN names of the levels of `protocol` from `highest` down. The names include the protocol
/// version, so that incompatible builds fail in the handshake.
pub(crate) fn alpn_names(protocol: &str, highest: u16) -> Vec<Vec<u8>> {
    (PROTOCOL_LEVEL_MIN..=highest)
        .rev()
        .map(|level| format!("{protocol}/{PROTOCOL_VERSION}.{level}").into_bytes())
        .collect()
}
