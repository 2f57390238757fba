//! Hooks for tracing a node's messages and requests. A tracer takes its own timestamps, so events from
//! several nodes are comparable only if those nodes share one tracer in one process.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_protocol::frame::StreamTap;

/// Observes all encoded messages between one node and its peers. The methods run on the node's own tasks and
/// must not block.
pub trait MessageTap: fmt::Debug + Send + Sync {
    /// Returns the tap for this node's end of a new stream to or from a peer.
    fn on_stream(&self, connection: &quinn::Connection, stream: quinn::StreamId) -> Arc<dyn StreamTap>;

    /// Called when the membership protocol sends a datagram to the gossip address `to`.
    fn on_datagram_sent(&self, to: SocketAddr, datagram: &[u8]);

    /// Called when a datagram arrives from the gossip address `from`.
    fn on_datagram_received(&self, from: SocketAddr, datagram: &[u8]);
}

/// Receives the events of traced requests as they happen. The methods run on the node's own tasks and must
/// not block.
pub trait RequestTracer: fmt::Debug + Send + Sync {
    /// Called when `event` occurs between the coordinator of the request with id `trace` and `replica`.
    fn on_message(&self, trace: u64, replica: NodeId, event: TraceEvent);

    /// Called when a merge from `source` has changed the versions of `key` on `replica`. `key` is in the form
    /// that clients write. `versions` holds the dots, as `(actor, seq)`, of all versions that the replica now
    /// has. The method is not called for versions that the replica creates itself, or for hints that it
    /// stores.
    fn on_merge(&self, replica: NodeId, key: &[u8], versions: Vec<(u64, u64)>, source: MergeSource);
}

/// The origin of versions that a replica merges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeSource {
    /// The traced request with this id: a write, or the read repair of a read.
    Request(u64),
    /// A hint delivery, or a request that is not traced.
    Hint,
    /// An anti-entropy exchange.
    Exchange,
}

/// The events of one request between a coordinator and a replica, in order. If the coordinator is itself the
/// replica, all three still occur, without any message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceEvent {
    /// The coordinator sends the request.
    RequestSent,
    /// The replica has read the key, or has made the write visible to reads. The write may not be durable
    /// yet.
    Served,
    /// The coordinator has received the response.
    ResponseReceived,
}
