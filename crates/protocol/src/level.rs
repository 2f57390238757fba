//! Protocol levels, which let releases with the same [`PROTOCOL_VERSION`] change their messages.
//!
//! Each release has one level. Nodes and clients announce their levels in the TLS handshake, by ALPN (RFC 7301), and the handshake
//! selects the highest level that both sides know. A node also knows the level of the previous release, and converts the messages
//! of such a connection. A client knows only its own level.

use chinwag_topology::ClusterVersion;
use quinn::crypto::rustls::HandshakeData;

use crate::codec::PROTOCOL_VERSION;

/// The protocol level of this release.
pub const PROTOCOL_LEVEL: u16 = ClusterVersion::NEWEST.protocol_level();
/// The lowest protocol level that a node of this release knows.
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

/// Returns the ALPN names of the levels of `protocol` from `highest` down.
pub(crate) fn alpn_names(protocol: &str, highest: u16) -> Vec<Vec<u8>> {
    (PROTOCOL_LEVEL_MIN..=highest).rev().map(|level| alpn_name(protocol, level)).collect()
}

/// The name includes the protocol version, so that incompatible builds fail in the handshake.
pub(crate) fn alpn_name(protocol: &str, level: u16) -> Vec<u8> {
    format!("{protocol}/{PROTOCOL_VERSION}.{level}").into_bytes()
}
