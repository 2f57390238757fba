//! The deadline of a request, and the parts of its time that the steps of the request may take.

use std::time::Duration;

use tokio::time::Instant;

use crate::context::BACKLOG_MAX;

/// The instant at which a request has arrived at this node, and the time for which its sender waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) arrived_at: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Creates the deadline of a request. A request without a timeout, such as a transfer, gets the longest possible one.
    pub(crate) fn new(arrived_at: Instant, timeout_ms: Option<u32>) -> Self {
        Self { arrived_at, timeout: Duration::from_millis(timeout_ms.unwrap_or(u32::MAX).into()) }
    }

    /// Creates the deadline of a step that begins now and has a timeout of its own.
    pub(crate) fn after_ms(timeout_ms: u32) -> Self {
        Self::new(Instant::now(), Some(timeout_ms))
    }

    /// Creates the deadline of a replica's read or write, whose real timeout the replica does not know.
    pub(crate) fn of_replica_request(arrived_at: Instant) -> Self {
        Self { arrived_at, timeout: 2 * BACKLOG_MAX }
    }

    /// Returns the deadline with the earlier arrival and the earlier end of the two.
    pub(crate) fn earliest(self, other: Self) -> Self {
        let arrived_at = self.arrived_at.min(other.arrived_at);
        Self { arrived_at, timeout: self.end().min(other.end()) - arrived_at }
    }

    /// Returns the instant at which the sender stops waiting.
    pub(crate) fn end(self) -> Instant {
        self.arrived_at + self.timeout
    }

    /// Returns the last instant at which the request may start. The other half of the timeout is left for the replicas, or
    /// for the sender to try another node.
    pub(crate) fn latest_start(self) -> Instant {
        self.arrived_at + self.timeout / 2
    }

    /// Returns the latest start for which an overloaded node accepts the request, or passes it to a second node. Under overload,
    /// the steps after the start are slow too.
    pub(crate) fn latest_start_under_load(self) -> Instant {
        self.arrived_at + self.timeout / 4
    }

    /// Returns the last instant at which the request may continue after a wait that can exceed its estimate, such as one for the disk.
    pub(crate) fn latest_resume(self) -> Instant {
        self.arrived_at + self.timeout * 3 / 4
    }

    /// Returns the instant by which a step that begins now must end, so that as much time is left for the next step.
    pub(crate) fn halfway(self) -> Instant {
        self.end() - self.remaining() / 2
    }

    pub(crate) fn remaining(self) -> Duration {
        self.end().saturating_duration_since(Instant::now())
    }

    /// Returns the remaining time as the timeout of a request to another node, which is at least 1 ms.
    pub(crate) fn remaining_ms(self) -> u32 {
        u32::try_from(self.remaining().as_millis()).unwrap_or(u32::MAX).max(1)
    }
}
