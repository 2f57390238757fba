//! The settings that give simulated clients, processors and disks their speed, and that delay the return of a node.

use std::time::Duration;

use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::duration::{self, human};

/// The upper limit of each delay after a fault.
const DELAY_MAX: Duration = Duration::from_secs(600);
/// The upper limit of each setting of speed. A slower cluster would not start within its timeouts.
const TIME_MAX: Duration = Duration::from_millis(500);

/// The speed of simulated clients, processors and disks, and the time that nodes need after a fault: the table `[simulation]` of
/// a scenario.
///
/// A live run refuses the settings of speed, because the machine determines its speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SimulationSettings {
    /// The one-way delay between a client and a node, at most 500 ms. Like every packet, a client's packet
    /// takes at least 10 µs. Default: 50 µs.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "limited")]
    #[schemars(with = "String")]
    pub client_latency: Duration,
    /// The processor time that a node needs for one request of a client or of another node, at most 500 ms.
    /// A node has one processor, so requests that arrive too fast wait in a queue. Default: 4 µs.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "limited")]
    #[schemars(with = "String")]
    pub service_time: Duration,
    /// The duration of one sync of the write-ahead log, at most 500 ms. The writes that arrive during a sync
    /// share the next sync. Default: 1 ms.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "limited")]
    #[schemars(with = "String")]
    pub sync_time: Duration,
    /// The time after a restart for which neither clients nor other nodes can reach the node, at most 10 minutes. Default: 0s.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "delay")]
    #[schemars(with = "String")]
    pub startup_time: Duration,
    /// The time after a restart for which the links between the node and the other nodes stay blocked, at most 10 minutes.
    /// Default: 0s.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "delay")]
    #[schemars(with = "String")]
    pub reconnect_after_restart: Duration,
    /// The time for which links stay blocked after the end of their network partition or block, at most 10 minutes.
    /// Default: 0s.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "delay")]
    #[schemars(with = "String")]
    pub reconnect_after_heal: Duration,
}

/// `docs/reference/scenarios.md` describes how the defaults were measured.
impl Default for SimulationSettings {
    fn default() -> Self {
        Self {
            client_latency: Duration::from_micros(50),
            service_time: Duration::from_micros(4),
            sync_time: Duration::from_millis(1),
            startup_time: Duration::ZERO,
            reconnect_after_restart: Duration::ZERO,
            reconnect_after_heal: Duration::ZERO,
        }
    }
}

impl SimulationSettings {
    /// Returns true if a setting of speed differs from its default.
    pub(crate) fn sets_speed(&self) -> bool {
        let speed = |it: &Self| [it.client_latency, it.service_time, it.sync_time];
        speed(self) != speed(&Self::default())
    }
}

fn limited<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    time_up_to(deserializer, TIME_MAX)
}

fn delay<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    time_up_to(deserializer, DELAY_MAX)
}

fn time_up_to<'de, D: Deserializer<'de>>(deserializer: D, max: Duration) -> Result<Duration, D::Error> {
    let time = duration::deserialize(deserializer)?;
    if time > max {
        return Err(D::Error::custom(format!("{} exceeds the limit of {}", human(time), human(max))));
    }
    Ok(time)
}
