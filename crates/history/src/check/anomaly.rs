//! What should not have come out as it did, each by name, with the operations that show it.

use std::collections::BTreeMap;

use super::metric::CheckMetric;
use serde::{Deserialize, Serialize};

/// The most anomalies of one name that are listed unless more are asked for; all are counted.
pub const ANOMALIES_LISTED_MAX: usize = 100;

/// One anomaly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anomaly {
    /// What was broken.
    pub name: CheckMetric,
    /// The key it shows on.
    pub key: String,
    /// The operations that show it, by id: the one that should have come out otherwise first.
    pub operations: Vec<u64>,
    /// What happened, in a sentence.
    pub what: String,
}

/// All anomalies of a history. A read is in here once, under the most telling name it earned: one that misses its own
/// session's write breaks read-your-writes, and is stale as well.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnomalyReport {
    /// How many of each name.
    pub counts: BTreeMap<CheckMetric, u64>,
    /// The first of each name, as many as were asked for; the most telling names first.
    pub listed: Vec<Anomaly>,
    /// How many of each name are listed.
    #[serde(skip)]
    listed_max: usize,
}

impl AnomalyReport {
    /// None yet, and up to so many of each name to be listed.
    pub(crate) fn new(listed_max: usize) -> Self {
        Self { counts: BTreeMap::new(), listed: Vec::new(), listed_max }
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Counts an anomaly, and lists it if there is room for more of its name.
    pub(crate) fn add(&mut self, metric: CheckMetric, describe: impl FnOnce() -> Anomaly) {
        let count = self.counts.entry(metric).or_default();
        *count += 1;
        if *count <= self.listed_max as u64 {
            self.listed.push(describe());
        }
    }

    /// Puts the list in order of names.
    pub(crate) fn sort(&mut self) {
        self.listed.sort_by_key(|anomaly| anomaly.name);
    }
}
