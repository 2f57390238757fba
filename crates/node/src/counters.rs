//! Event counters, and the high-water marks of a node's bounded queues.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Counts the connections that an endpoint has rejected since it was opened.
#[derive(Debug, Default)]
pub(crate) struct RejectionCounters {
    /// Inbound handshakes that failed, because the other side was not authenticated or the connection broke.
    pub(crate) handshakes: Counter,
    /// Connections that were closed because of a protocol error.
    pub(crate) connections: Counter,
}

/// The peak load of one of a node's bounded queues. A full queue applies backpressure to its producers or
/// drops new items. For a queue that exists several times, such as once per stream, this describes the
/// fullest instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLoad {
    /// The queue's name.
    pub name: &'static str,
    /// The greatest length that the queue has had since the node started.
    pub high_water: u64,
    /// The queue's capacity.
    pub bound: u64,
}

/// The high-water marks of one node's queues.
#[derive(Debug, Default)]
pub(crate) struct QueueHighWaterMarks {
    /// Inputs that other tasks send to the membership state machine.
    pub(crate) gossip_inputs: HighWaterMark,
    /// Datagrams for the membership state machine.
    pub(crate) datagrams: HighWaterMark,
    /// Outgoing request frames on one stream to a peer.
    pub(crate) request_frames: HighWaterMark,
    /// Outgoing response frames on one stream.
    pub(crate) response_frames: HighWaterMark,
    /// Inbound requests in flight on one stream.
    pub(crate) requests: HighWaterMark,
}

/// The greatest value observed so far.
#[derive(Debug, Default)]
pub(crate) struct HighWaterMark(AtomicU64);

impl HighWaterMark {
    pub(crate) fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn record(&self, length: usize) {
        let length = length as u64;
        // A new maximum is rare, so the common case avoids the atomic write.
        if length > self.value() {
            self.0.fetch_max(length, Relaxed);
        }
    }

    /// Records the current length of `queue`.
    pub(crate) fn record_channel<T>(&self, queue: &tokio::sync::mpsc::Sender<T>) {
        self.record(queue.max_capacity() - queue.capacity());
    }
}
