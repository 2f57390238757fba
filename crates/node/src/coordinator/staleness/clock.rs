//! Converts times on a peer's monotonic clock to intervals on this node's.
//!
//! A round trip bounds the offset between two clocks (Cristian, "Probabilistic Clock Synchronization", 1989).
//! These bounds cannot reveal the staleness that a slow link causes, because they are as wide as the link is
//! slow. Two independent estimates narrow them: one assumes synchronized wall clocks, and the other assumes
//! equal delays in both directions. The range between the two estimates contains the true offset if either
//! assumption holds.

use crate::cluster::wire::ClockReading;

/// Two monotonic clocks drift apart by at most one part in this many: 500 ppm, the highest slew rate of NTP.
const DRIFT_DIVISOR: i64 = 2000;

/// Bounds on this node's monotonic time minus a peer's, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OffsetBounds {
    low_us: i64,
    high_us: i64,
}

impl OffsetBounds {
    /// Returns the earliest local time at which the peer's clock can have shown `peer_us`.
    pub(super) const fn earliest(self, peer_us: i64) -> i64 {
        peer_us.saturating_add(self.low_us)
    }

    /// Returns the latest local time at which the peer's clock can have shown `peer_us`.
    pub(super) const fn latest(self, peer_us: i64) -> i64 {
        peer_us.saturating_add(self.high_us)
    }
}

/// The offset of a peer's monotonic clock. The default describes this node's own clock.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PeerClock {
    /// The bounds that follow from round trips alone.
    pub(super) guaranteed: OffsetBounds,
    /// The bounds that hold if the wall clocks are synchronized or the link is symmetric. They equal
    /// `guaranteed` if the wall clocks are provably skewed.
    pub(super) assumed: OffsetBounds,
    measured_us: i64,
}

impl PeerClock {
    /// Refines the `previous` estimate with one round trip. The request left at `sent_us`, the peer then read
    /// its clocks as `remote`, and this node read its own as `received` when the response arrived.
    pub(super) fn measure(
        previous: Option<&Self>,
        sent_us: i64,
        remote: ClockReading,
        received: ClockReading,
    ) -> Self {
        let mut low_us = sent_us.saturating_sub(remote.monotonic_us);
        let mut high_us = received.monotonic_us.saturating_sub(remote.monotonic_us);
        let by_wall_us = high_us.saturating_sub(received.wall_us.saturating_sub(remote.wall_us));
        if let Some(previous) = previous {
            let drift_us = (received.monotonic_us - previous.measured_us) / DRIFT_DIVISOR + 1;
            let joint_low_us = low_us.max(previous.guaranteed.low_us.saturating_sub(drift_us));
            let joint_high_us = high_us.min(previous.guaranteed.high_us.saturating_add(drift_us));
            // The measurements contradict each other if a node was restarted or suspended between them.
            if joint_low_us <= joint_high_us {
                (low_us, high_us) = (joint_low_us, joint_high_us);
            }
        }
        let guaranteed = OffsetBounds { low_us, high_us };
        let by_symmetry_us = low_us.midpoint(high_us);
        let assumed = if (low_us..=high_us).contains(&by_wall_us) {
            OffsetBounds { low_us: by_wall_us.min(by_symmetry_us), high_us: by_wall_us.max(by_symmetry_us) }
        } else {
            guaranteed
        };
        Self { guaranteed, assumed, measured_us: received.monotonic_us }
    }
}
