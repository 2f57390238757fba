//! The settings of the SWIM protocol. They may differ between nodes, unlike the cluster parameters.

use std::ops::Deref;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum value of any interval or timeout.
pub const INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// The timing and fan-out of the SWIM protocol. The defaults were tuned by measurement for local networks of
/// up to 1,000 nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The protocol period: one peer is probed per interval. Detecting a failure takes about two intervals
    /// plus the suspicion timeout. The default is 1 s.
    #[serde(with = "humantime_serde")]
    pub probe_interval: Duration,
    /// How long to wait for an ack before starting indirect probes. It should exceed a slow round trip, and
    /// must be less than `probe_interval`. The default is 500 ms.
    #[serde(with = "humantime_serde")]
    pub probe_timeout: Duration,
    /// The number of peers asked to probe a member that did not respond, 1 to 16. The default is 3.
    pub indirect_probes: u8,
    /// The minimum suspicion timeout in probe intervals, before it is scaled by max(1, log10(members)). The
    /// range is 1 to 100, and the default is 4. With less than 4, slow nodes are wrongly declared down.
    pub suspicion_multiplier: u32,
    /// The timeout of an unconfirmed suspicion, as a multiple of the minimum timeout. The range is 1 to 100,
    /// and the default is 6.
    pub suspicion_stretch: u32,
    /// The number of independent confirmations that reduce a suspicion's timeout to the minimum. Fewer
    /// suffice when too few unsuspected members remain. The range is 1 to 16, and the default is 2.
    pub confirmations: u32,
    /// The minimum time that a suspect has left to refute after a confirmation. It should be about one probe
    /// interval. The default is 1 s.
    #[serde(with = "humantime_serde")]
    pub confirmation_grace: Duration,
    /// The maximum local health score (Lifeguard). A node that misses expected responses waits up to this
    /// many extra probe intervals before it suspects a peer. The range is 1 to 100, and the default is 7.
    pub health_max: u8,
    /// The interval at which queued updates are gossiped. The default is 200 ms.
    #[serde(with = "humantime_serde")]
    pub gossip_interval: Duration,
    /// The number of peers that receive queued updates in each gossip round, 1 to 16. The default is 3.
    pub gossip_members: u8,
    /// Each update is transmitted this many times ceil(log10(members + 1)). The range is 1 to 100, and the
    /// default is 4.
    pub retransmit_multiplier: u32,
    /// How long a down member still receives gossip, so that it can learn of its state and refute it. The
    /// default is 30 s.
    #[serde(with = "humantime_serde")]
    pub gossip_to_down: Duration,
    /// The interval between push/pull synchronizations with a random peer. It is scaled up above 32 members.
    /// The default is 30 s.
    #[serde(with = "humantime_serde")]
    pub sync_interval: Duration,
    /// How long to wait for the response to an exchange. The default is 5 s.
    #[serde(with = "humantime_serde")]
    pub exchange_timeout: Duration,
    /// The initial backoff between attempts to reach a seed or a down member. It doubles with each attempt,
    /// and is jittered. The default is 500 ms.
    #[serde(with = "humantime_serde")]
    pub contact_backoff_min: Duration,
    /// The maximum backoff between attempts to reach a seed or a down member. The default is 4 s. Both
    /// backoffs are multiplied by live members / 8, rounded down and at least 1, because all live nodes make
    /// attempts.
    #[serde(with = "humantime_serde")]
    pub contact_backoff_max: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_probes: 3,
            suspicion_multiplier: 4,
            suspicion_stretch: 6,
            confirmations: 2,
            confirmation_grace: Duration::from_secs(1),
            health_max: 7,
            gossip_interval: Duration::from_millis(200),
            gossip_members: 3,
            retransmit_multiplier: 4,
            gossip_to_down: Duration::from_secs(30),
            sync_interval: Duration::from_secs(30),
            exchange_timeout: Duration::from_secs(5),
            contact_backoff_min: Duration::from_millis(500),
            contact_backoff_max: Duration::from_secs(4),
        }
    }
}

/// A setting is out of range.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SwimConfigError {
    /// A duration is zero or longer than [`INTERVAL_MAX`].
    #[error("{field} must be more than 0 s and at most {INTERVAL_MAX:?}, but is {value:?}")]
    Duration {
        /// The name of the setting.
        field: &'static str,
        /// The invalid value.
        value: Duration,
    },
    /// A number is zero or too large.
    #[error("{field} must be from 1 to {max}, but is {value}")]
    Number {
        /// The name of the setting.
        field: &'static str,
        /// The invalid value.
        value: u32,
        /// The maximum allowed value.
        max: u32,
    },
    /// One setting is too large in relation to another.
    #[error("{lower} must be less than {higher}")]
    Order {
        /// The setting that is too large.
        lower: &'static str,
        /// The setting that is its upper bound.
        higher: &'static str,
    },
}

impl Config {
    /// Checks the range of each setting and the relations between settings.
    ///
    /// # Errors
    ///
    /// Returns a [`SwimConfigError`] for the first invalid setting.
    pub fn validate(self) -> Result<ValidatedConfig, SwimConfigError> {
        let durations = [
            ("probe_interval", self.probe_interval),
            ("probe_timeout", self.probe_timeout),
            ("confirmation_grace", self.confirmation_grace),
            ("gossip_interval", self.gossip_interval),
            ("gossip_to_down", self.gossip_to_down),
            ("sync_interval", self.sync_interval),
            ("exchange_timeout", self.exchange_timeout),
            ("contact_backoff_min", self.contact_backoff_min),
            ("contact_backoff_max", self.contact_backoff_max),
        ];
        for (field, value) in durations {
            if value.is_zero() || value > INTERVAL_MAX {
                return Err(SwimConfigError::Duration { field, value });
            }
        }
        let numbers = [
            ("indirect_probes", self.indirect_probes.into(), 16),
            ("suspicion_multiplier", self.suspicion_multiplier, 100),
            ("suspicion_stretch", self.suspicion_stretch, 100),
            ("confirmations", self.confirmations, 16),
            ("health_max", self.health_max.into(), 100),
            ("gossip_members", self.gossip_members.into(), 16),
            ("retransmit_multiplier", self.retransmit_multiplier, 100),
        ];
        for (field, value, max) in numbers {
            if value == 0 || value > max {
                return Err(SwimConfigError::Number { field, value, max });
            }
        }
        if self.probe_timeout >= self.probe_interval {
            return Err(SwimConfigError::Order { lower: "probe_timeout", higher: "probe_interval" });
        }
        if self.contact_backoff_min > self.contact_backoff_max {
            return Err(SwimConfigError::Order {
                lower: "contact_backoff_min",
                higher: "contact_backoff_max",
            });
        }
        Ok(ValidatedConfig(self))
    }
}

/// Settings that have passed [`Config::validate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatedConfig(Config);

impl ValidatedConfig {
    /// Returns the minimum and maximum suspicion timeout in a cluster of `members`.
    pub(super) fn suspicion_timeouts(&self, members: usize) -> (Duration, Duration) {
        let scale = decimal_log(members).max(1.0);
        let min = (self.probe_interval * self.suspicion_multiplier).mul_f64(scale);
        (min, min * self.suspicion_stretch)
    }

    /// Returns how many times an update is transmitted in a cluster of `members`.
    pub(super) fn retransmit_limit(&self, members: usize) -> u32 {
        let mut digits = 1;
        while 10_usize.saturating_pow(digits) < members.saturating_add(1) {
            digits += 1;
        }
        // In a small cluster each round goes to all members. Allow two full rounds, whichever members have
        // failed.
        let two_rounds = u32::try_from(2 * self.gossip_fanout(members)).unwrap_or(u32::MAX);
        (self.retransmit_multiplier * digits).max(two_rounds)
    }

    /// Returns the number of peers per gossip round. A small cluster gossips to all members, because several
    /// may have failed.
    pub(super) fn gossip_fanout(&self, members: usize) -> usize {
        if self.is_small_cluster(members) { members } else { self.gossip_members.into() }
    }

    /// Returns true if the cluster is so small that a few simultaneous failures can affect most of it.
    pub(super) fn is_small_cluster(&self, members: usize) -> bool {
        members <= 2 * usize::from(self.gossip_members)
    }

    /// Returns the interval between push/pull exchanges: `sync_interval`, times 1 + ceil(log2(members / 32))
    /// above 32 members.
    pub(super) fn push_pull_interval(&self, members: usize) -> Duration {
        let doublings = members.div_ceil(32).max(1).next_power_of_two().ilog2();
        self.sync_interval * (doublings + 1)
    }

    /// Returns the backoff, before jitter, after `attempts` attempts to reach a seed or a down member. All
    /// `live` nodes make attempts, so the backoff grows with their number.
    pub(super) fn contact_backoff(&self, attempts: u32, live: usize) -> Duration {
        let scale = u32::try_from(live / 8).unwrap_or(u32::MAX).max(1);
        let backoff = self.contact_backoff_min.saturating_mul(1 << attempts.min(16));
        backoff.min(self.contact_backoff_max).saturating_mul(scale)
    }
}

impl Deref for ValidatedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

/// Returns log10(`members`). Member counts are in the thousands at most, so the conversion to `f64` is exact.
fn decimal_log(members: usize) -> f64 {
    f64::from(u32::try_from(members).unwrap_or(u32::MAX)).log10()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_values_match_documented_formulas() {
        let config = Config::default().validate().unwrap();
        let second = Duration::from_secs(1);
        assert_eq!(config.suspicion_timeouts(4), (second * 4, second * 24));
        assert_eq!(config.suspicion_timeouts(1_000), (second * 12, second * 72));
        let sends: Vec<u32> = [1, 9, 10, 99, 100, 999, 1_000].map(|n| config.retransmit_limit(n)).to_vec();
        assert_eq!(sends, [4, 6, 8, 8, 12, 12, 16]);
        assert_eq!(
            [2, 6, 7].map(|n| (config.gossip_fanout(n), config.retransmit_limit(n))),
            [(2, 4), (6, 12), (3, 6)]
        );
        let pauses = [4, 32, 33, 64, 65, 1_000].map(|n| config.push_pull_interval(n).as_secs());
        assert_eq!(pauses, [30, 30, 60, 60, 90, 180]);
        let pauses = [0, 1, 2, 3, 4, 99].map(|attempts| config.contact_backoff(attempts, 3).as_millis());
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 4_000, 4_000]);
        assert_eq!(config.contact_backoff(9, 80), second * 40);
    }

    #[test]
    fn validation_error_names_the_setting() {
        let error = |config: Config| config.validate().unwrap_err().to_string();
        let zero = Config { gossip_interval: Duration::ZERO, ..Config::default() };
        assert!(error(zero).starts_with("gossip_interval must be more than 0"));
        let none = Config { gossip_members: 0, ..Config::default() };
        assert!(error(none).starts_with("gossip_members must be from 1"));
        let slow = Config { probe_timeout: Duration::from_secs(1), ..Config::default() };
        assert_eq!(error(slow), "probe_timeout must be less than probe_interval");
    }

    #[test]
    fn toml_accepts_human_durations_and_rejects_unknown_fields() {
        let config: Config = toml::from_str("probe_interval = '2s'\nprobe_timeout = '700ms'").unwrap();
        assert_eq!(config.probe_timeout, Duration::from_millis(700));
        assert_eq!(config.gossip_interval, Config::default().gossip_interval);
        assert!(toml::from_str::<Config>("probe_intervall = '2s'").is_err());
    }
}
