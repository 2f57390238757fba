//! The latency distributions published with the PBS paper, and others of the same form. Times are in
//! milliseconds.

use std::str::FromStr;

use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

/// The additional one-way delay between two sites in the WAN fit.
const WAN_ONE_WAY_MS: f64 = 75.0;

/// One component of a mixture distribution.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MixtureComponent {
    /// A Pareto distribution.
    Pareto {
        /// The minimum value.
        scale: f64,
        /// The tail index.
        shape: f64,
    },
    /// An exponential distribution.
    Exponential {
        /// The mean.
        mean: f64,
    },
}

/// The distribution of a one-way delay: a mixture of two components.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DelayMixture {
    /// The weight of the first component, from 0 to 1.
    pub share: f64,
    /// The first component.
    pub first: MixtureComponent,
    /// The second component, which has the remaining weight.
    pub second: MixtureComponent,
}

/// The WARS delay distributions of a deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LatencyFit {
    /// The name of the fit.
    pub name: String,
    /// The delay W, from the coordinator to a replica that stores a write.
    pub write: DelayMixture,
    /// The delays A, R and S: the acknowledgement, the read request and its response.
    pub other: DelayMixture,
    /// The additional one-way delay to replicas outside the coordinator's site; `None` if there is only one
    /// site.
    pub remote_delay_ms: Option<f64>,
    /// Whether the delays include the replica's own work, such as a disk write, as in all published fits. A coordinator
    /// then also has these delays to its own replica.
    pub includes_processing: bool,
}

/// The string is not the name of a published fit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown latency model `{0}`: expected lnkd-ssd, lnkd-disk, ymmr or wan")]
pub struct ParseFitError(String);

impl LatencyFit {
    /// Returns the fits from the PBS paper: `lnkd-ssd`, `lnkd-disk`, `ymmr` and `wan`.
    #[must_use]
    pub fn published() -> [Self; 4] {
        let mixture = |share, scale, shape, rate: f64| DelayMixture {
            share,
            first: MixtureComponent::Pareto { scale, shape },
            second: MixtureComponent::Exponential { mean: 1.0 / rate },
        };
        let ssd = mixture(0.9122, 0.235, 10.0, 1.66);
        let disk = mixture(0.38, 1.05, 1.51, 0.183);
        let fit = |name: &str, write: &DelayMixture, other: &DelayMixture, remote_delay_ms| Self {
            name: name.to_owned(),
            write: write.clone(),
            other: other.clone(),
            remote_delay_ms,
            includes_processing: true,
        };
        [
            fit("lnkd-ssd", &ssd, &ssd, None),
            fit("lnkd-disk", &disk, &ssd, None),
            fit("ymmr", &mixture(0.939, 3.0, 3.35, 0.0028), &mixture(0.982, 1.5, 3.8, 0.0217), None),
            fit("wan", &disk, &ssd, Some(WAN_ONE_WAY_MS)),
        ]
    }

    /// Returns a fit with exponential delays that have the given means, in milliseconds.
    #[must_use]
    pub fn exponential(write_mean: f64, other_mean: f64) -> Self {
        let delay = |mean| DelayMixture {
            share: 1.0,
            first: MixtureComponent::Exponential { mean },
            second: MixtureComponent::Exponential { mean },
        };
        let name = format!(
            "exponential delays (mean {write_mean} ms for writes, {other_mean} ms for other messages)"
        );
        Self {
            name,
            write: delay(write_mean),
            other: delay(other_mean),
            remote_delay_ms: None,
            includes_processing: false,
        }
    }
}

impl FromStr for LatencyFit {
    type Err = ParseFitError;

    fn from_str(text: &str) -> Result<Self, ParseFitError> {
        let mut published = Self::published().into_iter();
        published.find(|fit| fit.name == text).ok_or_else(|| ParseFitError(text.to_owned()))
    }
}

impl DelayMixture {
    /// Returns a random delay from this distribution, in milliseconds.
    pub fn draw(&self, rng: &mut StdRng) -> f64 {
        let [which, draw] = [(); 2].map(|()| rng.random::<f64>());
        match if which < self.share { self.first } else { self.second } {
            // 1 − draw is positive, so its logarithm is finite.
            MixtureComponent::Pareto { scale, shape } => scale * libm::exp(-libm::log1p(-draw) / shape),
            MixtureComponent::Exponential { mean } => -mean * libm::log1p(-draw),
        }
    }
}
