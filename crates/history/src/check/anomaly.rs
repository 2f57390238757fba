//! Anomalies: the consistency violations that a check finds, each with the operations that prove it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::metric::CheckMetric;

/// The default number of anomalies listed per metric. All anomalies are counted.
pub const ANOMALIES_LISTED_MAX: usize = 100;

/// One consistency violation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anomaly {
    /// The guarantee that was violated.
    pub name: CheckMetric,
    /// The key on which the violation was observed.
    pub key: String,
    /// The ids of the operations that prove the violation, starting with the offending one.
    pub operations: Vec<u64>,
    /// A one-sentence description.
    pub description: String,
}

/// All anomalies of a history. A read that misses writes is reported once, under the most specific metric: a
/// read that misses its own session's write is also stale, but is reported as a read-your-writes violation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnomalyReport {
    /// The number of anomalies per metric.
    pub counts: BTreeMap<CheckMetric, u64>,
    /// The first anomalies of each metric, up to the configured limit, with the most specific metrics first.
    pub listed: Vec<Anomaly>,
    /// The maximum number of anomalies listed per metric.
    #[serde(skip)]
    listed_max: usize,
}

impl AnomalyReport {
    /// Creates an empty report that lists up to `listed_max` anomalies per metric.
    pub(crate) fn new(listed_max: usize) -> Self {
        Self { counts: BTreeMap::new(), listed: Vec::new(), listed_max }
    }

    /// Returns true if no anomaly was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Counts an anomaly, and lists it unless its metric has reached the limit.
    pub(crate) fn add(&mut self, metric: CheckMetric, describe: impl FnOnce() -> Anomaly) {
        let count = self.counts.entry(metric).or_default();
        *count += 1;
        if *count <= self.listed_max as u64 {
            self.listed.push(describe());
        }
    }

    /// Sorts the listed anomalies by metric.
    pub(crate) fn sort(&mut self) {
        self.listed.sort_by_key(|anomaly| anomaly.name);
    }
}
