//! The QUIC transport for peers and clients: endpoints, connections and streams. It does not interpret
//! messages.
//!
//! A node has two endpoints, so that bulk replication never delays a probe. [`gossip`] carries only
//! datagrams. [`data`] carries all streams, for both peers and clients.

pub(crate) mod data;
pub(crate) mod endpoint;
pub(crate) mod gossip;
pub(crate) mod inbox;
pub(crate) mod live_peers;
pub(crate) mod mismatches;
pub(crate) mod serve;
