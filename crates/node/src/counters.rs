//! What a member counts: things that happened, and how full its bounded queues ever were. Refuses to hold what waits.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A number that only grows.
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

/// What an endpoint has turned away since it was opened.
#[derive(Debug, Default)]
pub(crate) struct RejectionCounters {
    /// Handshakes of others that came to nothing: strangers, and connections that broke off.
    pub(crate) handshakes: Counter,
    /// Connections that were closed because something came over them that had no place there.
    pub(crate) connections: Counter,
    /// Requests of clients for which there was no memory in time.
    pub(crate) requests: Counter,
}

/// A bounded queue of a member. One that fills up blocks whoever has more for it, or drops what comes; where there are
/// several of a kind, such as one per stream, this is the fullest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLoad {
    /// What waits, and where.
    pub name: &'static str,
    /// The most that ever waited at once since the member started.
    pub high_water: u64,
    /// The most that may wait.
    pub bound: u64,
}

/// The high-water marks of one member's queues.
#[derive(Debug, Default)]
pub(crate) struct QueueHighWaterMarks {
    /// What other tasks hand to the membership machine.
    pub(crate) gossip_inputs: HighWaterMark,
    /// Datagrams for the membership machine.
    pub(crate) datagrams: HighWaterMark,
    /// Frames of this member's calls, on one stream to another member.
    pub(crate) request_frames: HighWaterMark,
    /// Frames of this member's answers, on one stream.
    pub(crate) response_frames: HighWaterMark,
    /// Requests of one stream that this member works on.
    pub(crate) requests: HighWaterMark,
}

/// The most there ever was of something.
#[derive(Debug, Default)]
pub(crate) struct HighWaterMark(AtomicU64);

impl HighWaterMark {
    pub(crate) fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn record(&self, length: usize) {
        let length = length as u64;
        // Mostly it is no record, and then nothing is written.
        if length > self.value() {
            self.0.fetch_max(length, Relaxed);
        }
    }

    /// What waits in `queue` now.
    pub(crate) fn record_channel<T>(&self, queue: &tokio::sync::mpsc::Sender<T>) {
        self.record(queue.max_capacity() - queue.capacity());
    }
}
