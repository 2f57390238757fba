//! What a coordinator learns of a get from the replies that come after its answer. Types only; `docs/live-staleness.md` has the
//! definitions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The verdict on one answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Staleness {
    /// All owners replied, and none held a version that the answer lacked.
    Fresh,
    /// A later reply held versions that the answer lacked.
    Stale {
        /// How many.
        versions: u64,
        /// How long before the get began the oldest of them was written; 0 if it was written meanwhile.
        age_ms: u64,
    },
    /// No reply held more, but not all owners replied.
    Unverified,
}

/// An item of a structured header (RFC 9651): `fresh`, `stale;versions=1;age-ms=12` or `unverified`.
impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fresh => f.write_str("fresh"),
            Self::Stale { versions, age_ms } => write!(f, "stale;versions={versions};age-ms={age_ms}"),
            Self::Unverified => f.write_str("unverified"),
        }
    }
}

/// How many answers had each verdict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FreshnessCounts {
    /// All owners replied, and none held more.
    pub fresh: u64,
    /// A later reply held more.
    pub stale: u64,
    /// No reply held more, but not all owners replied.
    pub unverified: u64,
    /// The greatest age of a version that was missed, in milliseconds.
    pub oldest_ms: u64,
}

impl FreshnessCounts {
    /// All answers.
    pub const fn reads(&self) -> u64 {
        self.fresh.saturating_add(self.stale).saturating_add(self.unverified)
    }
}

impl std::ops::AddAssign for FreshnessCounts {
    fn add_assign(&mut self, other: Self) {
        self.fresh = self.fresh.saturating_add(other.fresh);
        self.stale = self.stale.saturating_add(other.stale);
        self.unverified = self.unverified.saturating_add(other.unverified);
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
    }
}

impl fmt::Display for FreshnessCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = 100.0 * self.stale as f64 / self.reads().max(1) as f64;
        write!(f, "{} of {} stale ({percent:.2} %)", self.stale, self.reads())?;
        if self.stale > 0 {
            write!(f, ", by up to {} ms", self.oldest_ms)?;
        }
        write!(f, "; {} unverified", self.unverified)
    }
}

/// The verdicts on the gets of one bucket at one level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StaleReads {
    /// Its name.
    pub bucket: String,
    /// `one`, `quorum`, `all`, or a number.
    pub level: String,
    /// How they came out.
    pub verdicts: FreshnessCounts,
}
