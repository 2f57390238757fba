//! Tells an instrument when the messages of a traced request came and went. The moments are the witness's own to measure:
//! told of by several members, they compare only if all of them tell the same witness, within one process.

use std::fmt;

use chinwag_membership::NodeId;

/// Is told of the messages of traced requests as they come and go. It is called on the members' own tasks: it must not
/// block.
pub trait RequestTracer: fmt::Debug + Send + Sync {
    /// Something happened just now between the coordinator of the request with this number and one replica.
    fn on_message(&self, trace: u64, replica: NodeId, event: TraceEvent);

    /// A replica's versions of a key (as clients spell it) changed just now, by what `source` brought. `versions` are the dots,
    /// `(actor, seq)`, of all that it holds since. A version that it gives itself is not told of, nor is a hint it keeps.
    fn on_merge(&self, replica: NodeId, key: &[u8], versions: Vec<(u64, u64)>, source: MergeSource);
}

/// What brings a replica versions of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeSource {
    /// The traced request with this number: a write, or a read that found the replica lagging.
    Request(u64),
    /// A hint, or a request that is not traced.
    Hint,
    /// An exchange of anti-entropy.
    Exchange,
}

/// What happens between a coordinator and one replica, in this order. Between a coordinator and itself, where it is a
/// replica, all three do as well, with no message in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceEvent {
    /// The coordinator sends the request.
    RequestSent,
    /// The replica has read the key, or has the write where reads see it; it may not be durable yet.
    Served,
    /// The coordinator has the answer.
    ResponseReceived,
}
