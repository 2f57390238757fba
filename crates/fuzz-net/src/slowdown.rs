//! The slowdown of a simulated node's processor. The supervisor of the node applies the slowdown.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The factor by which a node's processor time per request is multiplied: a whole number from 1 to 1,000,000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Slowdown(u32);

impl Slowdown {
    /// The factor 1, which is a node's normal speed.
    pub const NONE: Self = Self(1);
    /// The largest factor. With the default service time, a request then takes 4 s.
    pub const MAX: Self = Self(1_000_000);

    /// Creates a slowdown. Returns `None` if `factor` is 0 or exceeds [`MAX`](Self::MAX).
    #[must_use]
    pub const fn new(factor: u32) -> Option<Self> {
        if factor >= 1 && factor <= Self::MAX.0 { Some(Self(factor)) } else { None }
    }

    /// Returns the factor.
    #[must_use]
    pub const fn factor(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Slowdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'de> Deserialize<'de> for Slowdown {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u32::deserialize(deserializer).ok().and_then(Self::new).ok_or_else(|| {
            D::Error::custom(format!("the factor must be a whole number from 1 to {}", Self::MAX))
        })
    }
}
