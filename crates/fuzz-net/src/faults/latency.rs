//! Latency distributions and their TOML format. Sampling is a pure function of uniform values that the caller
//! supplies.

use crate::duration::{self, human};
use crate::random::standard_normal;
use schemars::JsonSchema;
use serde::de::{Error as _, IntoDeserializer, MapAccess, Visitor, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

/// The upper bound of every latency sample.
pub(crate) const LATENCY_MAX: Duration = Duration::from_secs(3600);

/// The distribution of a packet's latency. The default is zero; the maximum is one hour.
///
/// In TOML: `"2ms"`, `{ fixed = "2ms" }`, `{ uniform = { min = "1ms", max = "3ms" } }`,
/// `{ log_normal = { median = "3ms", sigma = 0.5, cap = "50ms" } }` or
/// `{ exponential = { mean = "5ms", cap = "100ms" } }`.
// `remote = "Self"` derives inherent functions of the same names, which the two impls below wrap.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "Latency", transform = crate::schema::or_string)]
pub enum Latency {
    /// A constant latency.
    Fixed(
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        Duration,
    ),
    /// A uniform distribution between two bounds.
    Uniform {
        /// The lower bound.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        min: Duration,
        /// The upper bound; at least `min`.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        max: Duration,
    },
    /// A log-normal distribution: mostly near the median, with a long tail, as measured on real networks.
    LogNormal {
        /// The median latency.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        median: Duration,
        /// The standard deviation of the logarithm, 0 or more. At 0.5, one packet in twenty takes at least
        /// 2.3 times the median.
        sigma: f64,
        /// The maximum latency; at least `median`.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        cap: Duration,
    },
    /// A shifted exponential distribution. It is memoryless, and is the distribution that analytical delay
    /// models use.
    Exponential {
        /// The minimum latency, to which the exponential sample is added. Default in TOML: zero.
        #[serde(default, with = "crate::duration", skip_serializing_if = "Duration::is_zero")]
        #[schemars(with = "String")]
        min: Duration,
        /// The mean of the exponential sample, before the cap is applied.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        mean: Duration,
        /// The maximum latency; at least `min` plus `mean`.
        #[serde(with = "crate::duration")]
        #[schemars(with = "String")]
        cap: Duration,
    },
}

impl Default for Latency {
    fn default() -> Self {
        Self::Fixed(Duration::ZERO)
    }
}

impl Latency {
    /// Returns the longest delay that a packet can get.
    #[must_use]
    pub const fn longest(&self) -> Duration {
        match *self {
            Self::Fixed(longest)
            | Self::Uniform { max: longest, .. }
            | Self::LogNormal { cap: longest, .. }
            | Self::Exponential { cap: longest, .. } => longest,
        }
    }

    /// Returns the median delay.
    #[must_use]
    pub fn median(&self) -> Duration {
        if let Self::LogNormal { median, .. } = *self { median } else { self.sample(0.5, 0.5) }
    }

    /// Maps two uniform values in `[0, 1)` to a latency. Every distribution takes two values, even if it uses
    /// fewer.
    pub(crate) fn sample(&self, u1: f64, u2: f64) -> Duration {
        let sample = match *self {
            Self::Fixed(latency) => latency,
            Self::Uniform { min, max } => min.saturating_add(max.saturating_sub(min).mul_f64(u1)),
            Self::LogNormal { median, sigma, cap } => {
                let factor = libm::exp(sigma * standard_normal(u1, u2));
                // `min` also turns an infinite or undefined product into the cap.
                let seconds = (median.as_secs_f64() * factor).min(cap.as_secs_f64());
                Duration::try_from_secs_f64(seconds).unwrap_or(cap).min(cap)
            }
            Self::Exponential { min, mean, cap } => {
                // `u1` is below 1.
                let seconds = -libm::log1p(-u1) * mean.as_secs_f64();
                Duration::try_from_secs_f64(seconds).unwrap_or(cap).saturating_add(min).min(cap)
            }
        };
        sample.min(LATENCY_MAX)
    }

    fn validate(self) -> Result<Self, LatencyError> {
        let (Self::Fixed(longest)
        | Self::Uniform { max: longest, .. }
        | Self::LogNormal { cap: longest, .. }
        | Self::Exponential { cap: longest, .. }) = self;
        check_max_latency(longest)?;
        match self {
            Self::Uniform { min, max } if min > max => Err(LatencyError::MinAboveMax { min, max }),
            Self::LogNormal { sigma, .. } if !(sigma.is_finite() && sigma >= 0.0) => {
                Err(LatencyError::InvalidSigma(sigma))
            }
            Self::LogNormal { median, cap, .. } if cap < median => {
                Err(LatencyError::CapBelowMedian { cap, median })
            }
            Self::Exponential { min, mean, cap } if cap < min.saturating_add(mean) => {
                Err(LatencyError::CapBelowMean { cap, min, mean })
            }
            valid => Ok(valid),
        }
    }
}

/// The parameters of a latency distribution are invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum LatencyError {
    #[error("latency {} exceeds the limit of {}", human(*.0), human(LATENCY_MAX))]
    TooLong(Duration),
    #[error("uniform latency: min {} must not be above max {}", human(*.min), human(*.max))]
    MinAboveMax { min: Duration, max: Duration },
    #[error("log_normal latency: sigma {0} must be 0 or more")]
    InvalidSigma(f64),
    #[error("log_normal latency: cap {} must not be below the median {}", human(*.cap), human(*.median))]
    CapBelowMedian { cap: Duration, median: Duration },
    #[error(
        "exponential latency: cap {} must not be below the sum of min {} and mean {}",
        human(*.cap), human(*.min), human(*.mean)
    )]
    CapBelowMean { cap: Duration, min: Duration, mean: Duration },
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(latency) => write!(f, "{latency:?}"),
            Self::Uniform { min, max } => write!(f, "{min:?} to {max:?}"),
            Self::LogNormal { median, cap, .. } => write!(f, "median {median:?}, max {cap:?}"),
            Self::Exponential { min, mean, cap } => {
                write!(f, "mean {:?}, max {cap:?}", min.saturating_add(*mean))
            }
        }
    }
}

impl Serialize for Latency {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Latency {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct LatencyVisitor;
        impl<'de> Visitor<'de> for LatencyVisitor {
            type Value = Latency;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a latency: \"2ms\", or a table with one of `fixed`, `uniform`, `log_normal`, `exponential`")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Latency, E> {
                let latency = duration::deserialize(text.into_deserializer())?;
                Latency::Fixed(latency).validate().map_err(E::custom)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Latency, A::Error> {
                Latency::deserialize(MapAccessDeserializer::new(map))?.validate().map_err(A::Error::custom)
            }
        }
        deserializer.deserialize_any(LatencyVisitor)
    }
}

pub(super) fn check_max_latency(longest: Duration) -> Result<(), LatencyError> {
    if longest > LATENCY_MAX {
        return Err(LatencyError::TooLong(longest));
    }
    Ok(())
}
