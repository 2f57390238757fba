//! With whom a member compares configurations, and when: rumor mongering with push and pull (Demers et al., 1987).

use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;

/// Members that are told in each round.
const FANOUT: usize = 3;
/// For so many rounds a configuration is news. Of 160,000 members about one is missed, e to the power of -12.
const ROUNDS: u8 = 4;
/// Between two rounds while there is news.
const ROUND: Duration = Duration::from_millis(200);
/// Between two rounds while there is none: whoever was missed learns it so, or with its next request.
const IDLE: Duration = Duration::from_secs(10);

/// One member's part in spreading configurations.
#[derive(Debug, Clone, Default)]
pub struct Rumor {
    rounds_left: u8,
}

impl Rumor {
    /// Takes in that there is something to tell: a new configuration, or somebody new to tell it to.
    pub fn news(&mut self) {
        self.rounds_left = ROUNDS;
    }

    /// Those of `others` to compare with now, and the time until the next round.
    pub fn round<T: Copy>(&mut self, others: &[T], rng: &mut impl Rng) -> (Vec<T>, Duration) {
        let hearers = others.sample(rng, if self.rounds_left > 0 { FANOUT } else { 1 }).copied().collect();
        self.rounds_left = self.rounds_left.saturating_sub(1);
        (hearers, if self.rounds_left > 0 { ROUND } else { IDLE })
    }
}
