//! The nemesis settings: how often each kind of random fault occurs and how long it lasts, and their TOML
//! format. The `draw` module generates the faults.

mod draw;
mod link_faults;

pub(crate) use draw::DrawContext;

use crate::duration::{self, human};
use crate::faults::probability;
use crate::scenario::StepKind;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use std::time::Duration;

/// The maximum rate of one kind of fault, in episodes per minute.
const PER_MINUTE_MAX: f64 = 600.0;

/// Random faults, as in Jepsen: the rate and the mean duration of each kind. A kind that is omitted never
/// occurs.
///
/// ```toml
/// [nemesis]
/// quiet = "30s"                # the fault-free period at the end of the scenario; default 10s
/// links = { per_minute = 4, mean = "5s" }
/// partition = { per_minute = 1, mean = "8s" }
/// block = { per_minute = 1, mean = "5s" }
/// crash = { per_minute = 2, mean = "6s", at_once = 2, lose_disk = 0.25, disks_lost_max = 1 }
/// pause = { per_minute = 2, mean = "800ms" }
/// clock_skew = { per_minute = 1, mean = "10s", max = "500ms" }
/// clock_jump = { per_minute = 0.5, max = "2s" }
/// ring = { per_minute = 10 }
/// disk = { per_minute = 15, mean = "2s", nodes = 1 }
/// outage = { mean = "2s", damage = true }
/// ```
///
/// Each kind of fault arrives as a Poisson process, and durations are exponentially distributed. A fault is
/// skipped if its kind is already at its limit.
///
/// - `links`: some or all links get one to three of the possible link faults, one
///   episode at a time.
/// - `partition` and `block`: a network partition, or a one-way block. Only one episode of either kind is
///   active at a time.
/// - `crash`: at most `at_once` nodes (default 1) are down at a time. A fraction `lose_disk` of the crashes
///   (default 0) wipes the disk, until `disks_lost_max` disks (default 1) have been lost. A fraction
///   `power_loss` (default 0) drops unsynced pages. With `per_node`, the rate applies to each node.
/// - `disk`: any disk fault, one at a time, always on the same `nodes` nodes (default
///   1). Only those nodes are removed by `ring`, and no other fault happens around a rollback.
/// - `outage`: all nodes lose power at the same moment, once. With `damage`, one file of each node is
///   corrupted, in different records. No node is removed by `ring`.
/// - `pause`: pauses a node that is not down.
/// - `clock_skew`, `clock_jump`: moves a wall clock by at most `max` in either direction. The offset left by
///   a jump is reset when the quiet period begins.
/// - `ring`: a node is decommissioned, is removed while down, rejoins, or replaces another node. At least
///   three nodes always stay in the ring. With `keep_majority`, a node is not removed in a run in which
///   another node loses its disk.
///
/// The steps are generated from these settings and the seed before a run begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Nemesis {
    /// The 1-based line of the nemesis in the scenario file, for error messages.
    #[serde(skip)]
    pub(crate) line: usize,
    #[serde(default = "quiet", with = "duration")]
    #[schemars(with = "String")]
    pub(crate) quiet: Duration,
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<EpisodeRate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<EpisodeRate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    block: Option<EpisodeRate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    crash: Option<CrashSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pause: Option<EpisodeRate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clock_skew: Option<ClockSkewSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clock_jump: Option<ClockJumpSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ring: Option<RingChangeSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskFaultSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outage: Option<OutageSettings>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DiskFaultSettings {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    mean: Duration,
    #[serde(default = "one")]
    nodes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OutageSettings {
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    mean: Duration,
    #[serde(default)]
    damage: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RingChangeSettings {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(default)]
    keep_majority: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct EpisodeRate {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    mean: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CrashSettings {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    mean: Duration,
    #[serde(default)]
    per_node: bool,
    #[serde(default = "one")]
    at_once: usize,
    #[serde(default, deserialize_with = "probability")]
    lose_disk: f64,
    #[serde(default = "one")]
    disks_lost_max: usize,
    #[serde(default, deserialize_with = "probability")]
    power_loss: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ClockSkewSettings {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    mean: Duration,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    max: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ClockJumpSettings {
    #[serde(deserialize_with = "per_minute")]
    per_minute: f64,
    #[serde(serialize_with = "duration::serialize", deserialize_with = "some_time")]
    #[schemars(with = "String")]
    max: Duration,
}

impl CrashSettings {
    fn rate(&self, nodes: usize) -> EpisodeRate {
        let factor = if self.per_node { nodes as f64 } else { 1.0 };
        EpisodeRate { per_minute: self.per_minute * factor, mean: self.mean }
    }
}

impl DiskFaultSettings {
    fn rate(&self) -> EpisodeRate {
        EpisodeRate { per_minute: self.per_minute, mean: self.mean }
    }
}

impl ClockSkewSettings {
    fn rate(&self) -> EpisodeRate {
        EpisodeRate { per_minute: self.per_minute, mean: self.mean }
    }
}

impl ClockJumpSettings {
    /// A clock jump is instantaneous, so the mean duration is zero.
    fn rate(&self) -> EpisodeRate {
        EpisodeRate { per_minute: self.per_minute, mean: Duration::ZERO }
    }
}

impl RingChangeSettings {
    /// Requesting a ring change is instantaneous, so the mean duration is zero.
    fn rate(self) -> EpisodeRate {
        EpisodeRate { per_minute: self.per_minute, mean: Duration::ZERO }
    }
}

impl Nemesis {
    /// The maximum expected number of faults in a run. All faults are drawn before the run begins.
    pub(crate) const FAULTS_MAX: u32 = 100_000;

    /// Returns the sum of the rates of all kinds of fault, in episodes per minute.
    pub(crate) fn per_minute(&self) -> f64 {
        let rates = [
            self.links,
            self.partition,
            self.block,
            self.pause,
            self.crash.as_ref().map(|crash| crash.rate(1)),
            self.disk.as_ref().map(DiskFaultSettings::rate),
            self.clock_skew.as_ref().map(ClockSkewSettings::rate),
            self.clock_jump.as_ref().map(ClockJumpSettings::rate),
            self.ring.map(RingChangeSettings::rate),
        ];
        rates.into_iter().flatten().map(|rate| rate.per_minute).sum()
    }

    /// Returns true if the nemesis names no kind of fault. A rate of zero is allowed, as the control of a sweep.
    pub(crate) fn is_idle(&self) -> bool {
        let Self {
            line: _,
            quiet: _,
            links,
            partition,
            block,
            crash,
            pause,
            clock_skew,
            clock_jump,
            ring,
            disk,
            outage,
        } = self;
        links.or(*partition).or(*block).or(*pause).is_none()
            && matches!(
                (crash, clock_skew, clock_jump, ring, disk, outage),
                (None, None, None, None, None, None)
            )
    }

    /// Returns true if the nemesis may generate a step of this kind.
    pub(crate) fn generates(&self, kind: StepKind) -> bool {
        match kind {
            StepKind::Links => self.links.is_some(),
            StepKind::Partition => self.partition.is_some(),
            StepKind::Block => self.block.is_some(),
            StepKind::Crash => self.crash.is_some() || self.outage.is_some(),
            StepKind::LoseDisk => self.crash.is_some_and(|crash| crash.lose_disk > 0.0),
            StepKind::Pause => self.pause.is_some(),
            StepKind::Slow => false,
            StepKind::ClockSkew => self.clock_skew.is_some(),
            StepKind::ClockJump => self.clock_jump.is_some(),
            StepKind::Ring => self.ring.is_some(),
            StepKind::Disk => {
                self.disk.is_some()
                    || self.outage.is_some()
                    || self.crash.is_some_and(|crash| crash.power_loss > 0.0)
            }
        }
    }
}

fn per_minute<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let rate = f64::deserialize(deserializer)?;
    if (0.0..=PER_MINUTE_MAX).contains(&rate) {
        Ok(rate)
    } else {
        Err(D::Error::custom(format!(
            "invalid rate {rate} per minute: expected a number from 0 to {PER_MINUTE_MAX}"
        )))
    }
}

/// Deserializes a duration from 1 ms to one day.
fn some_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let time = duration::deserialize(deserializer)?;
    let allowed = Duration::from_millis(1)..=Duration::from_secs(24 * 3600);
    if allowed.contains(&time) {
        Ok(time)
    } else {
        let min = human(*allowed.start());
        let max = human(*allowed.end());
        Err(D::Error::custom(format!("duration {} is not between {min} and {max}", human(time))))
    }
}

fn quiet() -> Duration {
    Duration::from_secs(10)
}

fn one() -> usize {
    1
}

#[cfg(test)]
mod tests;
