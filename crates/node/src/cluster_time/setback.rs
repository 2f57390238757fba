//! The high-water time: cluster time as if it had never been set back. This module does no IO.
//!
//! The high-water time is cluster time plus the *setback*. A backward correction adds its size to the setback, and a
//! forward correction takes its size from the setback, as far as possible. The high-water time therefore keeps running
//! through both. Nodes exchange the setback as an exact number, so their high-water times agree as closely as their
//! cluster times.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClockOffsets, SKEW_MAX, distance, micros, time_at_us};

/// The most by which a stored write can be later than the stored high-water time.
const PERSIST_INTERVAL: Duration = Duration::from_millis(500);

/// A reading of the high-water time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HighWaterTime {
    /// The high-water time in microseconds since the Unix epoch.
    pub(crate) time_us: u64,
    /// The milliseconds by which the high-water time is ahead of cluster time.
    pub(crate) setback_ms: u64,
}

/// This node's setback. Offsets are from the monotonic clock, which is 0 at the node's start.
#[derive(Debug, Default)]
pub(super) struct Setback {
    /// A whole number of milliseconds, in microseconds.
    setback_us: i64,
    /// The offset of the high-water time. Until `is_measured`, this is a lower bound from before the node's start.
    offset_us: i64,
    /// True if this node has known cluster time since its start.
    is_measured: bool,
    saved: Option<HighWaterTime>,
}

impl Setback {
    /// Returns the state of a node that stored `saved` before its restart.
    pub(super) fn resumed(saved: HighWaterTime) -> Self {
        Self {
            setback_us: micros(Duration::from_millis(saved.setback_ms)),
            offset_us: micros(Duration::from_micros(saved.time_us)),
            is_measured: false,
            saved: Some(saved),
        }
    }

    /// Returns the offset of the high-water time that peers may adopt, which never depends on this node's wall clock alone.
    pub(super) fn shared_offset_us(&self) -> Option<i64> {
        (self.is_measured || self.saved.is_some()).then_some(self.offset_us)
    }

    /// Returns the high-water time. A node that has never known cluster time derives it from its wall clock.
    pub(super) fn high_water(&self, monotonic_us: i64, wall_us: impl FnOnce() -> i64) -> HighWaterTime {
        let reading = self.reading(monotonic_us);
        if self.is_measured {
            return reading;
        }
        HighWaterTime { time_us: reading.time_us.max(time_at_us(wall_us(), self.setback_us)), ..reading }
    }

    fn reading(&self, monotonic_us: i64) -> HighWaterTime {
        HighWaterTime {
            time_us: time_at_us(monotonic_us, self.offset_us),
            setback_ms: self.setback_us.unsigned_abs() / 1000,
        }
    }

    /// Updates the setback after a round in which cluster time got the offset `agreed_us`. Returns the microseconds by
    /// which cluster time has jumped forward, if it has jumped in either direction.
    pub(super) fn follow<'a>(
        &mut self,
        agreed_us: i64,
        mut peers: impl Iterator<Item = &'a ClockOffsets> + Clone,
    ) -> Option<i64> {
        let of_peers = peers.clone().filter_map(|peer| setback_of_peer(peer, agreed_us)).max();
        // The clocks may have been corrected forward while this node was down.
        let is_outdated = !self.is_measured && peers.any(|peer| peer.agreed_us.is_some());
        let before_us = of_peers.filter(|_| is_outdated).unwrap_or(self.setback_us);
        let moved_us = agreed_us.saturating_add(before_us).saturating_sub(self.offset_us);
        // After a restart, a forward move is only the time for which the node was down.
        let jump_us = Some(moved_us).filter(|&it| distance(it, 0) > SKEW_MAX && (self.is_measured || it < 0));
        let unsaved_us = if self.is_measured { 0 } else { micros(PERSIST_INTERVAL) };
        let own_us = jump_us.map_or(before_us, |it| before_us.saturating_sub(it).saturating_add(unsaved_us));
        let setback_us = of_peers.map_or(own_us, |it| it.max(own_us));
        // A smaller setback is only the error of a measurement.
        self.setback_us = if setback_us > micros(SKEW_MAX) { setback_us / 1000 * 1000 } else { 0 };
        self.offset_us = agreed_us.saturating_add(self.setback_us);
        self.is_measured = true;
        jump_us
    }

    /// Returns the high-water time to store if the stored one is older than `PERSIST_INTERVAL`.
    pub(super) fn take_unsaved(&mut self, monotonic_us: i64) -> Option<HighWaterTime> {
        let saved_us = self.saved.map_or(0, |saved| saved.time_us);
        self.take_if(monotonic_us, |now| {
            Duration::from_micros(now.time_us.saturating_sub(saved_us)) > PERSIST_INTERVAL
        })
    }

    /// Returns the high-water time to store if the stored one has another setback.
    pub(super) fn take_changed(&mut self, monotonic_us: i64) -> Option<HighWaterTime> {
        let saved_ms = self.saved.map_or(0, |saved| saved.setback_ms);
        self.take_if(monotonic_us, |now| now.setback_ms != saved_ms)
    }

    /// A time from this node's own wall clock is never stored, because that clock may be wrong.
    fn take_if(
        &mut self,
        monotonic_us: i64,
        is_due: impl FnOnce(&HighWaterTime) -> bool,
    ) -> Option<HighWaterTime> {
        let now = Some(self.reading(monotonic_us)).filter(|now| self.is_measured && is_due(now))?;
        self.saved = Some(now);
        Some(now)
    }
}

/// Returns the setback with which a node whose cluster time has the offset `agreed_us` reaches the high-water time of
/// `peer`, if the peer has one.
fn setback_of_peer(peer: &ClockOffsets, agreed_us: i64) -> Option<i64> {
    let high_water_us = peer.high_water_us?;
    Some(match peer.agreed_us {
        Some(peer_us) if distance(peer_us, agreed_us) <= SKEW_MAX => high_water_us.saturating_sub(peer_us),
        // Without the subtraction of the error, measurements could raise the setback in every round.
        _ => high_water_us.saturating_sub(micros(peer.error)).saturating_sub(agreed_us).max(0),
    })
}
