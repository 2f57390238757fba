//! The types for measuring stale reads. A coordinator compares its response to a get with the replica
//! responses that arrive later. `docs/how-to/live-staleness.md` has the definitions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Whether the response to one get was stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Staleness {
    /// All replicas responded, and none had a version that the response lacked.
    Fresh,
    /// A later replica response had versions that the response lacked.
    Stale {
        /// The number of missed versions.
        versions: u64,
        /// The age of the oldest missed version when the get began, in milliseconds. It is 0 if the version
        /// was written during the get.
        age_ms: u64,
    },
    /// No replica response had a missed version, but some replicas did not respond.
    Unverified,
}

/// Formats the value as a structured header item (RFC 9651): `fresh`, `stale;versions=1;age-ms=12` or
/// `unverified`.
impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fresh => f.write_str("fresh"),
            Self::Stale { versions, age_ms } => write!(f, "stale;versions={versions};age-ms={age_ms}"),
            Self::Unverified => f.write_str("unverified"),
        }
    }
}

/// The numbers of reads that were fresh, stale or unverified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FreshnessCounts {
    /// Reads for which all replicas responded, and none had a version that the read missed.
    pub fresh: u64,
    /// Reads for which a later replica response had a version that the read missed.
    pub stale: u64,
    /// Reads for which no missed version was seen, but some replicas did not respond.
    pub unverified: u64,
    /// The greatest age of a missed version, in milliseconds.
    pub oldest_ms: u64,
}

impl FreshnessCounts {
    /// Returns the total number of reads.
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
        // Any of the unverified reads may have been stale too.
        let bound = if self.unverified > 0 { "at least " } else { "" };
        write!(f, "{} of {} stale ({bound}{percent:.2} %)", self.stale, self.reads())?;
        if self.stale > 0 {
            write!(f, ", by up to {} ms", self.oldest_ms)?;
        }
        write!(f, "; {} unverified", self.unverified)
    }
}

/// Staleness statistics for the reads of one bucket at one consistency level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StaleReads {
    /// The bucket's name.
    pub bucket: String,
    /// The consistency level: a name such as `one` or `local_quorum`, or a number of replicas.
    pub consistency: String,
    /// The numbers of fresh, stale and unverified reads.
    pub verdicts: FreshnessCounts,
}
