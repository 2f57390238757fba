//! The gossip schedule for configurations: push/pull rumor mongering (Demers et al., "Epidemic Algorithms for
//! Replicated Database Maintenance", 1987).

use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;

/// The number of peers contacted in each round while a rumor is active.
const FANOUT: usize = 3;
/// The number of rounds for which a rumor stays active. A node is missed with a probability of about e^-12,
/// or 1 in 160,000.
const ROUNDS: u8 = 4;
/// The interval between rounds while a rumor is active.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between rounds otherwise. A node that was missed catches up in such a round, or with its next
/// request.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Decides when, and with which peers, a node compares configurations.
#[derive(Debug, Clone, Default)]
pub struct RumorSchedule {
    rounds_left: u8,
}

impl RumorSchedule {
    /// Starts a series of fast rounds. Call this when there is a new configuration or a new peer.
    pub fn activate(&mut self) {
        self.rounds_left = ROUNDS;
    }

    /// Returns true if fast rounds are left.
    pub fn is_active(&self) -> bool {
        self.rounds_left > 0
    }

    /// Returns the peers among `peers` to contact now, and the delay until the next round.
    pub fn next_round<T: Copy>(&mut self, peers: &[T], rng: &mut impl Rng) -> (Vec<T>, Duration) {
        let targets = peers.sample(rng, if self.is_active() { FANOUT } else { 1 }).copied().collect();
        self.rounds_left = self.rounds_left.saturating_sub(1);
        (targets, if self.is_active() { ACTIVE_INTERVAL } else { IDLE_INTERVAL })
    }
}
