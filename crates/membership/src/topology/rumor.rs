//! With whom a member compares configurations, and when: rumor mongering with push and pull (Demers et al., 1987).

use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;

/// Members that are told in each round.
const FANOUT: usize = 3;
/// For so many rounds a configuration is news. Of 160,000 members about one is missed, e to the power of -12.
const ROUNDS: u8 = 4;
/// Between two rounds while there is news.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(200);
/// Between two rounds while there is none: whoever was missed learns it so, or with its next request.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// One member's part in spreading configurations.
#[derive(Debug, Clone, Default)]
pub struct RumorSchedule {
    rounds_left: u8,
}

impl RumorSchedule {
    /// Takes in that there is something to tell: a new configuration, or somebody new to tell it to.
    pub fn activate(&mut self) {
        self.rounds_left = ROUNDS;
    }

    /// Those of `peers` to compare with now, and the time until the next round.
    pub fn next_round<T: Copy>(&mut self, peers: &[T], rng: &mut impl Rng) -> (Vec<T>, Duration) {
        let targets = peers.sample(rng, if self.rounds_left > 0 { FANOUT } else { 1 }).copied().collect();
        self.rounds_left = self.rounds_left.saturating_sub(1);
        (targets, if self.rounds_left > 0 { ACTIVE_INTERVAL } else { IDLE_INTERVAL })
    }
}
