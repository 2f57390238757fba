//! The results of a measurement of replication lag. The serialized form is the output of `chinwag lag --json`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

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
    /// The members that serve no reads to applications, and do not affect the verdict.
    pub excluded: Vec<ExcludedMember>,
    /// The addresses of the URL that lead to several servers.
    pub endpoints: Vec<BalancedEndpoint>,
}

/// A member that serves no reads to applications, such as an arbiter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExcludedMember {
    /// The member's address, or another name if the address is unknown.
    pub name: String,
    /// The reason why the member does not count.
    pub reason: String,
}

/// An address that leads to several servers, such as the reader endpoint of a cloud service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancedEndpoint {
    /// The `HOST:PORT` from the URL.
    pub address: String,
    /// The number of connections that were opened to find the servers.
    pub connections: u64,
    /// The number of distinct servers that these connections have reached, and that still respond.
    pub servers: usize,
}

/// The outcomes of the writes to all shards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WriteCounts {
    /// The writes that the store acknowledged.
    pub acknowledged: u64,
    /// The size of the largest value that was acknowledged.
    pub value_bytes_max: usize,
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
    /// The median time from sending a write until the response to its immediate read. A client that is closer
    /// to the store may see up to this much more lag. `None` if `lag` is `None`.
    pub resolution_ms: Option<f64>,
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
    /// Every replica was measured and caught up, and its lag plus the resolution was within the limit.
    Within,
    /// No lag certainly exceeded the limit, but some lag is unknown or may have.
    Undecided,
    /// A read missed a write that was older than the limit.
    Exceeded,
}

impl LagReport {
    /// Returns the largest [`ReplicaReport::visible_within_ms`], or `None` unless there are replicas, and all
    /// were measured and caught up.
    #[must_use]
    pub fn visible_within_ms(&self) -> Option<f64> {
        let bounds = self.replicas.iter().map(ReplicaReport::visible_within_ms);
        bounds.collect::<Option<Vec<_>>>()?.into_iter().reduce(f64::max)
    }

    /// Compares the maximum lag of each replica with `limit`. Without a limit, the verdict tells only whether
    /// there are replicas, and all were measured and caught up.
    #[must_use]
    pub fn verdict(&self, limit: Option<Duration>) -> LagVerdict {
        self.replicas.iter().map(|replica| replica.verdict(limit)).max().unwrap_or(LagVerdict::Undecided)
    }
}

impl ReplicaReport {
    fn upper_bound_ms(&self) -> Option<f64> {
        if self.error.is_some() {
            return None;
        }
        Some(self.lag?.max.at_most_ms? + self.resolution_ms?)
    }

    /// Returns the maximum lag plus the resolution, rounded up to two significant digits and to whole
    /// milliseconds, or `None` if the measurement is incomplete or has no upper bound.
    #[must_use]
    pub fn visible_within_ms(&self) -> Option<f64> {
        let bound = self.upper_bound_ms()?;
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
        } else if self.upper_bound_ms().is_none_or(|bound| bound > limit_ms) {
            LagVerdict::Undecided
        } else {
            LagVerdict::Within
        }
    }
}

pub(super) fn to_ms(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
