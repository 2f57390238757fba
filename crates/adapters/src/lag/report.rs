//! The results of a measurement of replication lag. The serialized form is the output of `chinwag lag --json`.

use std::time::Duration;

use serde::Serialize;

/// The results of a [`LagMonitor`](super::LagMonitor).
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LagReport {
    /// The length of the run, without the first discovery and the cleanup.
    pub duration_ms: f64,
    /// The node that receives the writes of each shard.
    pub primaries: Vec<String>,
    /// Whether every node accepts writes. If so, the nodes in `primaries` are also in `replicas`.
    #[serde(rename = "leaderless")]
    pub is_leaderless: bool,
    /// The number of times that another node became the primary of a shard.
    pub primary_changes: u64,
    /// The name of the store's own metric of lag, if the store has one.
    pub lag_metric: Option<String>,
    /// The outcomes of the writes.
    pub writes: WriteCounts,
    /// The nodes that were replicas or were unreachable at the latest discovery, by name.
    pub replicas: Vec<ReplicaReport>,
}

/// The outcomes of the writes to all shards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WriteCounts {
    /// The writes that the store acknowledged.
    pub acknowledged: u64,
    /// The writes that failed or timed out, or that were not sent because there was no primary.
    pub failed: u64,
    /// The reason for the latest failure.
    pub last_error: Option<String>,
}

/// The results of one replica.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ReplicaReport {
    /// The replica's address, or another name if the address is unknown.
    pub name: String,
    /// The successful reads that were sent as soon as a write was acknowledged.
    pub immediate_reads: u64,
    /// The immediate reads that missed their write.
    pub stale_immediate_reads: u64,
    /// The reads of any kind that failed or timed out.
    pub failed_reads: u64,
    /// The lag of the writes that had a successful immediate read, or `None` if there was no such write.
    pub lag: Option<LagQuantiles>,
    /// The store's own figures, or `None` if the store gave none.
    pub reported_lag: Option<ReportedLag>,
    /// The reason why the measurement is incomplete. That is the case if the replica was unreachable at the
    /// end, or if more than a tenth of the writes failed or had no successful immediate read.
    pub error: Option<String>,
}

/// The distribution of the time from a write's acknowledgment until a read that is sent then shows the write.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct LagQuantiles {
    /// The median.
    pub median: LagRange,
    /// The 95th percentile, by the nearest rank.
    pub p95: LagRange,
    /// The maximum.
    pub max: LagRange,
}

/// The bounds of a lag, which reads can only narrow down.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct LagRange {
    /// The lower bound, from the last reads that missed the writes.
    pub at_least_ms: f64,
    /// The upper bound, from the first reads that showed the writes, or `None` if too few writes were shown.
    pub at_most_ms: Option<f64>,
}

/// The lag that the store itself reported, over one sample from each discovery.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct ReportedLag {
    /// The median.
    pub median_ms: f64,
    /// The maximum.
    pub max_ms: f64,
}

/// The result of comparing a measurement with a limit. Later variants are more severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LagVerdict {
    /// Every replica was measured, and no lag exceeded the limit.
    Within,
    /// No lag certainly exceeded the limit, but some lag is unknown or may have.
    Undecided,
    /// A read missed a write that was older than the limit.
    Exceeded,
}

impl LagReport {
    /// Returns the time after a write within which every replica showed every write, rounded up to two
    /// significant digits. Returns `None` unless there are replicas, and all were measured and caught up.
    #[must_use]
    pub fn read_from_primary_ms(&self) -> Option<f64> {
        let bounds = self.replicas.iter().map(ReplicaReport::read_from_primary_ms);
        bounds.collect::<Option<Vec<_>>>()?.into_iter().reduce(f64::max)
    }

    /// Compares the maximum lag of each replica with `limit`. Without a limit, the verdict tells only whether
    /// there are replicas, and all were measured.
    #[must_use]
    pub fn verdict(&self, limit: Option<Duration>) -> LagVerdict {
        self.replicas.iter().map(|replica| replica.verdict(limit)).max().unwrap_or(LagVerdict::Undecided)
    }
}

impl ReplicaReport {
    /// Returns the upper bound of the maximum lag, rounded up to two significant digits and to whole
    /// milliseconds, or `None` if the measurement is incomplete or has no upper bound.
    #[must_use]
    pub fn read_from_primary_ms(&self) -> Option<f64> {
        let bound = self.lag.filter(|_| self.error.is_none())?.max.at_most_ms?;
        let unit = 10f64.powf(bound.log10().floor() - 1.0).max(1.0);
        Some((bound / unit).ceil() * unit)
    }

    /// Compares the replica's maximum lag with `limit`, as [`LagReport::verdict`] does.
    #[must_use]
    pub fn verdict(&self, limit: Option<Duration>) -> LagVerdict {
        let Some(LagQuantiles { max, .. }) = self.lag else { return LagVerdict::Undecided };
        let limit_ms = limit.map_or(f64::INFINITY, to_ms);
        if max.at_least_ms > limit_ms {
            LagVerdict::Exceeded
        } else if self.error.is_some() || max.at_most_ms.unwrap_or(f64::INFINITY) > limit_ms {
            LagVerdict::Undecided
        } else {
            LagVerdict::Within
        }
    }
}

pub(super) fn to_ms(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
