//! The metrics that a check can compute, and their names.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::history::DataModel;

/// A metric or guarantee to check. [`reports_anomalies`](Self::reports_anomalies) says which ones report
/// anomalies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckMetric {
    /// A read returned a value that was never written, whose write was rejected, or that was written only
    /// later.
    UnwrittenValue,
    /// A write that was acknowledged or read is visible to no read sent after the last write to its key ended.
    LostUpdate,
    /// Two reads that the history marks as final returned different states.
    NotConverged,
    /// A read returned two siblings, although one superseded the other.
    FalseConcurrency,
    /// A read's causal context covers a write that the read did not return and that no returned version
    /// superseded.
    FalseDominance,
    /// A read missed a write that its own session had completed.
    ReadYourWrites,
    /// A read missed a version that the previous read of its session returned.
    MonotonicReads,
    /// A read missed a write, although its session had read a later write of the same writer.
    MonotonicWrites,
    /// A read missed a version, although its session had read a write whose writer had read that version
    /// before.
    WritesFollowReads,
    /// A read missed a write in its causal past.
    Causal,
    /// A read missed an acknowledged write. If the history's reads have a maximum staleness, only a read beyond
    /// that bound is an anomaly, but the rates include every stale read.
    Stale,
    /// A key's responses are not linearizable.
    Linearizability,
    /// The stale rate under the baseline rule of an older tool, for comparison. A read is stale if it
    /// returned neither the last write completed before the read began, nor a write that had not ended when
    /// that write began.
    BaselineStale,
    /// The number of writes that each read missed.
    KStaleness,
    /// The time from the acknowledgement of the oldest missed write to the read.
    Age,
    /// The probability of a fresh read, by time since the write. Only probes measure this probability.
    TVisibility,
    /// The number of values per read.
    Siblings,
    /// Γ: how much operations would have to be extended for the key to be atomic.
    Gamma,
    /// Δ: how much earlier reads would have to start for the key to be atomic.
    Delta,
    /// Whether every read is at most one write behind.
    TwoAtomicity,
}

impl CheckMetric {
    /// All metrics. The ones that report anomalies come first, from the most to the least specific.
    pub const ALL: [Self; 20] = [
        Self::UnwrittenValue,
        Self::LostUpdate,
        Self::NotConverged,
        Self::FalseConcurrency,
        Self::FalseDominance,
        Self::ReadYourWrites,
        Self::MonotonicReads,
        Self::MonotonicWrites,
        Self::WritesFollowReads,
        Self::Causal,
        Self::Stale,
        Self::Linearizability,
        Self::BaselineStale,
        Self::KStaleness,
        Self::Age,
        Self::TVisibility,
        Self::Siblings,
        Self::Gamma,
        Self::Delta,
        Self::TwoAtomicity,
    ];

    /// Returns true if the metric reports individual operations as anomalies.
    #[must_use]
    pub fn reports_anomalies(self) -> bool {
        self <= Self::Linearizability
    }

    /// Returns true if the metric needs timestamps, and not only the order of events.
    pub(crate) fn needs_times(self) -> bool {
        use CheckMetric::{Age, Delta, Gamma, TVisibility};
        matches!(self, Age | TVisibility | Gamma | Delta)
    }

    /// Returns true if the metric needs the real-time order of operations of different sessions. Without that
    /// order, the linearizability check can still find results that fit no order at all.
    pub(crate) fn needs_invocations(self, model: DataModel) -> bool {
        use CheckMetric::{
            Linearizability, LostUpdate, MonotonicReads, NotConverged, ReadYourWrites, UnwrittenValue,
        };
        match self {
            UnwrittenValue | LostUpdate | NotConverged | ReadYourWrites | MonotonicReads => false,
            Linearizability => model.is_mergeable(),
            _ => true,
        }
    }

    /// Returns true if the metric needs to know which write a read returned.
    pub(crate) fn needs_writers(self) -> bool {
        matches!(self, Self::BaselineStale | Self::TVisibility)
    }

    /// Returns true if the metric applies only to keys with siblings.
    pub(crate) fn needs_siblings(self) -> bool {
        matches!(self, Self::FalseConcurrency | Self::FalseDominance)
    }

    /// Returns true if the metric applies to sets and lists.
    pub(crate) fn applies_to_collections(self) -> bool {
        use CheckMetric::{
            BaselineStale, Delta, FalseConcurrency, FalseDominance, Gamma, Siblings, TwoAtomicity,
        };
        !matches!(
            self,
            FalseConcurrency | FalseDominance | BaselineStale | Siblings | Gamma | Delta | TwoAtomicity
        )
    }

    /// Returns true if the metric can be computed from the totals of a counter.
    pub(crate) fn applies_to_counters(self) -> bool {
        matches!(
            self,
            Self::UnwrittenValue
                | Self::LostUpdate
                | Self::NotConverged
                | Self::Stale
                | Self::Age
                | Self::TVisibility
        )
    }

    /// Returns the metric's name on the command line and in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::UnwrittenValue => "unwritten-value",
            Self::LostUpdate => "lost-update",
            Self::NotConverged => "not-converged",
            Self::FalseConcurrency => "false-concurrency",
            Self::FalseDominance => "false-dominance",
            Self::ReadYourWrites => "read-your-writes",
            Self::MonotonicReads => "monotonic-reads",
            Self::MonotonicWrites => "monotonic-writes",
            Self::WritesFollowReads => "writes-follow-reads",
            Self::Causal => "causal",
            Self::Stale => "stale",
            Self::Linearizability => "linearizability",
            Self::BaselineStale => "baseline-stale",
            Self::KStaleness => "k-staleness",
            Self::Age => "age",
            Self::TVisibility => "t-visibility",
            Self::Siblings => "siblings",
            Self::Gamma => "gamma",
            Self::Delta => "delta",
            Self::TwoAtomicity => "two-atomicity",
        }
    }
}

impl fmt::Display for CheckMetric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The string is not the name of a metric.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown metric `{0}`: expected one of {list}", list = CheckMetric::ALL.map(CheckMetric::name).join(", "))]
pub struct ParseMetricError(String);

impl FromStr for CheckMetric {
    type Err = ParseMetricError;

    fn from_str(text: &str) -> Result<Self, ParseMetricError> {
        let mut all = Self::ALL.into_iter();
        all.find(|metric| metric.name() == text).ok_or_else(|| ParseMetricError(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::CheckMetric;

    #[test]
    fn metric_names_round_trip() {
        for metric in CheckMetric::ALL {
            assert_eq!(metric.to_string().parse(), Ok(metric));
            assert_eq!(serde_json::to_value(metric).unwrap(), metric.name());
        }
        assert!(CheckMetric::ALL.is_sorted());
        assert!(
            "staleness".parse::<CheckMetric>().unwrap_err().to_string().contains("stale, linearizability")
        );
    }
}
