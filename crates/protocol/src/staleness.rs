//! The types for measuring and limiting stale reads. A read is stale if it misses a write that was acknowledged
//! before the read began. `docs/how-to/live-staleness.md` explains how the nodes determine this.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The limit on the staleness of a get.
///
/// A get with the bound D reflects every write that a strict quorum acknowledged more than D before the get was
/// sent, whatever the get's consistency level is. At `all`, the get reflects the writes of every level. At
/// `local_quorum` and `each_quorum`, the get needs a majority in every zone, and so also reflects the strict writes
/// at `local_quorum`.
///
/// One replica answers alone if it can prove the bound. Otherwise the get is a strict read, which may fail during
/// a network partition. The proof needs no synchronized clocks. This is the bounded staleness of Terry et al.,
/// "Consistency-Based Service Level Agreements for Cloud Storage" (2013).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaxStaleness {
    /// The bucket's maximum staleness applies, if the bucket has one and the get is neither strict nor local.
    #[default]
    BucketDefault,
    /// The get is an ordinary read at its consistency level, whatever the bucket's setting.
    Off,
    /// The result may be at most this stale. A bound of zero always causes a strict read.
    ///
    /// Writes are sloppy by default, so a node rejects the bound unless the get is strict, the get is at `all`,
    /// or the bucket has a maximum staleness, which makes the bucket's writes strict.
    Bound(Duration),
}

impl From<Duration> for MaxStaleness {
    fn from(bound: Duration) -> Self {
        Self::Bound(bound)
    }
}

/// Whether the response to one get was stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Staleness {
    /// All replicas responded, and the get missed no write that was acknowledged before the get began.
    Fresh,
    /// The get missed a write that was acknowledged before the get began.
    Stale {
        /// The time from the acknowledgement of the oldest missed write to the start of the get.
        age: Duration,
    },
    /// The get missed a write, and the nodes cannot tell whether the acknowledgement preceded the get.
    Undecided,
    /// The get is not known to be stale, but some replicas did not respond.
    Unverified,
}

/// Formats the value as a structured header item (RFC 9651): `fresh`, `stale;age-ms=12`, `undecided` or
/// `unverified`.
impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fresh => f.write_str("fresh"),
            Self::Stale { age } => write!(f, "stale;age-ms={}", age.as_millis()),
            Self::Undecided => f.write_str("undecided"),
            Self::Unverified => f.write_str("unverified"),
        }
    }
}

/// The numbers of reads by verdict. The true number of stale reads is at least `stale`, and at most the sum
/// of `stale`, `undecided` and `unverified`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FreshnessCounts {
    /// Reads that missed no write that was acknowledged before the read began.
    pub fresh: u64,
    /// Reads that missed a write that was acknowledged before the read began.
    pub stale: u64,
    /// Reads that missed a write whose acknowledgement may or may not have preceded the read.
    pub undecided: u64,
    /// Reads that are not known to be stale, but to which some replicas did not respond.
    pub unverified: u64,
    /// The greatest age of a stale read, in whole milliseconds.
    pub oldest_ms: u64,
}

impl FreshnessCounts {
    /// Returns the total number of reads.
    pub const fn reads(&self) -> u64 {
        self.fresh.saturating_add(self.possibly_stale())
    }

    /// Returns the number of reads that are not known to be fresh, which is an upper bound on the stale
    /// reads.
    pub const fn possibly_stale(&self) -> u64 {
        self.stale.saturating_add(self.undecided).saturating_add(self.unverified)
    }
}

impl std::ops::AddAssign for FreshnessCounts {
    fn add_assign(&mut self, other: Self) {
        self.fresh = self.fresh.saturating_add(other.fresh);
        self.stale = self.stale.saturating_add(other.stale);
        self.undecided = self.undecided.saturating_add(other.undecided);
        self.unverified = self.unverified.saturating_add(other.unverified);
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
    }
}

impl fmt::Display for FreshnessCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |count: u64| 100.0 * count as f64 / self.reads().max(1) as f64;
        write!(f, "{:.2}", percent(self.stale))?;
        if self.possibly_stale() > self.stale {
            write!(f, " to {:.2}", percent(self.possibly_stale()))?;
        }
        write!(f, " % of {} stale ({} known", self.reads(), self.stale)?;
        if self.oldest_ms > 0 {
            write!(f, ", the stalest by at least {} ms", self.oldest_ms)?;
        }
        write!(f, "; {} undecided; {} unverified)", self.undecided, self.unverified)
    }
}

/// Staleness statistics for the reads of one bucket at one consistency level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StaleReads {
    /// The bucket's name.
    pub bucket: String,
    /// The consistency level: a name such as `one` or `local_quorum`, or a number of replicas. `bounded` stands
    /// for the gets with a maximum staleness that one replica answered alone.
    pub consistency: String,
    /// The numbers of reads by verdict.
    pub verdicts: FreshnessCounts,
}
