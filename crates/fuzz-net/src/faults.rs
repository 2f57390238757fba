//! The fault settings of one directed link, and their TOML format. The `link` module applies them to
//! individual packets.
//!
//! Burst loss follows Gilbert, "Capacity of a Burst-Noise Channel" (1960), and Elliott, "Estimates of Error
//! Rates for Codes on Burst-Noise Channels" (1963).

mod latency;

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

pub(crate) use latency::LATENCY_MAX;
pub use latency::Latency;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::duration;

/// The datagram size, in bytes, that every QUIC path must support (RFC 9000, section 14).
const QUIC_PACKET_MIN: usize = 1200;

/// The faults that one directed link applies to its packets. The default has no faults.
///
/// In TOML every field is optional, and unknown fields are rejected:
///
/// ```toml
/// latency = { log_normal = { median = "3ms", sigma = 0.5, cap = "50ms" } }
/// drop = 0.02
/// burst_loss = { enter = 0.001, leave = 0.1 }
/// bandwidth = { bytes_per_second = 1_000_000, queue_bytes = 64_000 }
/// ```
///
/// In values built in code, a probability outside `0..=1` is clamped to that range, and NaN counts as 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LinkFaults {
    /// The delay added to each packet, on top of the latency of the underlying network.
    pub latency: Latency,
    /// The probability that a packet is dropped, independently of other packets.
    #[serde(deserialize_with = "probability")]
    pub drop: f64,
    /// Loss of packets in bursts, in addition to the independent losses that `drop` causes. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst_loss: Option<GilbertElliott>,
    /// The probability that a packet is duplicated. The duplicate's latency is sampled separately.
    #[serde(deserialize_with = "probability")]
    pub duplicate: f64,
    /// The probability that one byte of a packet is corrupted. If the packet is duplicated, both copies are
    /// corrupted. QUIC drops corrupted packets.
    #[serde(deserialize_with = "probability")]
    pub corrupt: f64,
    /// The probability that a packet is delayed by an extra `reorder_by`, so that later packets overtake it.
    #[serde(deserialize_with = "probability")]
    pub reorder: f64,
    /// The extra delay of a reordered packet, at most one hour. Default: 5 ms.
    #[serde(serialize_with = "duration::serialize", deserialize_with = "travel_time")]
    #[schemars(with = "String")]
    pub reorder_by: Duration,
    /// The bandwidth limit. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Bandwidth>,
    /// The largest UDP payload that the link carries, in bytes. Larger packets are dropped silently. In TOML
    /// the minimum is 1200, because QUIC cannot use less. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "mtu")]
    pub mtu: Option<usize>,
    /// Whether packets are delivered in order, as on nearly every real path. Default: `true`.
    ///
    /// If true, a packet cannot arrive before any packet that was sent earlier. Packets that are sent close
    /// together then have similar latencies, and the distribution is the configured one at every packet
    /// rate. If false, each packet has an independent latency. QUIC then mistakes the reordering for loss,
    /// and messages wait for earlier packets of their stream. Duplicates and packets chosen by `reorder` are
    /// never kept in order.
    pub fifo: bool,
}

/// The Gilbert-Elliott model of burst loss (Gilbert, 1960; Elliott, 1963). Each packet may start or end a
/// burst, and only packets within a burst are dropped.
///
/// A burst lasts `1 / leave` packets on average, and `enter / (enter + leave)` of all packets fall into one.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GilbertElliott {
    /// Probability that a packet begins a burst.
    #[serde(deserialize_with = "probability")]
    pub enter: f64,
    /// Probability that a packet within a burst ends the burst. In TOML it must be greater than 0.
    #[serde(deserialize_with = "leave")]
    pub leave: f64,
    /// Probability that a packet within a burst is dropped. Default in TOML: 1.
    #[serde(default = "always", deserialize_with = "probability")]
    pub drop: f64,
}

/// A bandwidth limit: packets are transmitted one after another at a fixed rate, from a tail-drop queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bandwidth {
    /// Bytes of UDP payload per second.
    #[serde(deserialize_with = "rate")]
    pub bytes_per_second: NonZeroU64,
    /// The queue's capacity in bytes, including the packet being transmitted. In TOML the minimum is 1200, so
    /// that a QUIC packet fits.
    #[serde(deserialize_with = "queue")]
    pub queue_bytes: u64,
}

impl Default for LinkFaults {
    fn default() -> Self {
        Self {
            latency: Latency::default(),
            drop: 0.0,
            burst_loss: None,
            duplicate: 0.0,
            corrupt: 0.0,
            reorder: 0.0,
            reorder_by: Duration::from_millis(5),
            bandwidth: None,
            mtu: None,
            fifo: true,
        }
    }
}

impl LinkFaults {
    /// Returns true if the link delays packets at most, and has no other fault.
    #[must_use]
    pub fn has_only_latency(&self) -> bool {
        *self == Self { latency: self.latency.clone(), ..Self::default() }
    }

    /// Returns true if the link has no faults, so that packets pass unchanged and undelayed.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        // `reorder_by` and `fifo` have no effect without other faults.
        let Self { reorder_by, fifo, .. } = *self;
        *self == Self { reorder_by, fifo, ..Self::default() }
    }
}

impl fmt::Display for LinkFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |probability: f64| (probability * 10_000.0).round() / 100.0;
        write!(f, "{}, {} % dropped", self.latency, percent(self.drop))?;
        if let Some(GilbertElliott { enter, leave, drop }) = self.burst_loss {
            let within = percent(enter / (enter + leave));
            write!(f, ", {} % dropped in bursts over {within:.1} % of the time", percent(drop))?;
        }
        for (probability, label) in [(self.duplicate, "duplicated"), (self.corrupt, "corrupted")] {
            if probability > 0.0 {
                write!(f, ", {} % {label}", percent(probability))?;
            }
        }
        if self.reorder > 0.0 {
            write!(f, ", {} % delayed by another {:?}", percent(self.reorder), self.reorder_by)?;
        }
        if let Some(Bandwidth { bytes_per_second, queue_bytes }) = self.bandwidth {
            write!(f, ", limited to {bytes_per_second} bytes/s with a queue of {queue_bytes} bytes")?;
        }
        if let Some(mtu) = self.mtu {
            write!(f, ", MTU {mtu} bytes")?;
        }
        Ok(())
    }
}

/// Deserializes a number from 0 to 1.
pub(crate) fn probability<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let value = f64::deserialize(deserializer)?;
    if (0.0..=1.0).contains(&value) {
        Ok(value)
    } else {
        Err(D::Error::custom(format!(
            "invalid probability {value}: expected a number from 0 to 1, such as 0.02 for 2 %"
        )))
    }
}

/// Deserializes a packet delay of at most `LATENCY_MAX`.
pub(crate) fn travel_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let time = duration::deserialize(deserializer)?;
    latency::check_max_latency(time).map_err(D::Error::custom)?;
    Ok(time)
}

/// Deserializes an MTU that is large enough for QUIC.
pub(crate) fn mtu<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<usize>, D::Error> {
    match usize::deserialize(deserializer)? {
        mtu if mtu >= QUIC_PACKET_MIN => Ok(Some(mtu)),
        mtu => Err(D::Error::custom(format!(
            "`mtu` is {mtu}, but QUIC needs at least {QUIC_PACKET_MIN} bytes; to drop all packets, \
             use `drop = 1`"
        ))),
    }
}

fn leave<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    match probability(deserializer)? {
        0.0 => Err(D::Error::custom(
            "`leave` must be above 0, or a burst would never end; to drop all packets, use `drop = 1`",
        )),
        leave => Ok(leave),
    }
}

fn rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NonZeroU64, D::Error> {
    let rate = u64::deserialize(deserializer)?;
    NonZeroU64::new(rate).ok_or_else(|| {
        D::Error::custom("`bytes_per_second` must be above 0; to drop all packets, use `drop = 1`")
    })
}

fn queue<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        bytes if bytes >= QUIC_PACKET_MIN as u64 => Ok(bytes),
        bytes => Err(D::Error::custom(format!(
            "`queue_bytes` is {bytes}, but a QUIC packet needs at least {QUIC_PACKET_MIN} bytes"
        ))),
    }
}

fn always() -> f64 {
    1.0
}

#[cfg(test)]
mod tests;
