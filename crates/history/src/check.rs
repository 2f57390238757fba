//! Checks a history: every metric of weak consistency that what clients saw can tell, and by name each operation that should
//! not have come out as it did. It asks nothing of the cluster, and says so where a history does not tell enough.
//!
//! The definitions are those of [`crate::metrics`], with these added. A **register** overwrites whatever was there, so under
//! [`DataModel::Register`] a read misses a write only if that began after the returned version's write had ended, or after a
//! read that returned it had. A session asks one thing at a time; its operations are in order of the time sent.

use std::collections::BTreeSet;

use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, DataModel};
use crate::import::FileInterpretation;
use crate::metrics::millis;
use serde::{Deserialize, Serialize};

mod anomaly;
mod collection;
mod elements;
mod imported;
mod key;
mod messages;
mod metric;
mod per_read;
mod reads;
mod register;
mod run;
mod sessions;
mod text;
mod transactions;
mod verdict;
mod windows;

pub use anomaly::{ANOMALIES_LISTED_MAX, Anomaly, AnomalyReport};
pub use elements::ElementCounts;
pub use imported::check_imported;
pub use metric::{CheckMetric, ParseMetricError};
pub use per_read::ReadTable;
pub use reads::{AckedAndObserved, KtCell, LevelReport, SiblingReport, StalenessAges};
pub(crate) use register::NoAppends;
pub use register::{AtomicityDistances, LinearizabilityCounts, RegisterReport};
pub use sessions::SESSIONS_MAX;
pub use text::render;
pub use transactions::{IsolationAnomaly, IsolationReport, check_transactions};
pub use verdict::{CheckVerdict, UndecidedReason};
pub use windows::{InconsistencyWindows, WindowQuantile};

/// What to check, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckSettings {
    /// How values come about.
    pub model: DataModel,
    /// The metrics wanted; none for all that the model has.
    pub only: Option<BTreeSet<CheckMetric>>,
    /// The most steps to look for a key's linear order.
    pub step_budget: u64,
    /// The seed of what is drawn for intervals.
    pub seed: u64,
    /// The most anomalies of one name that are listed; all are counted.
    pub listed_max: usize,
    /// What the history does not tell, and cannot be asked therefore.
    pub missing: MissingInformation,
}

/// What a history does not tell. Our own tell all of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingInformation {
    /// When things happened: there is only an order.
    pub times: bool,
    /// Which write a read returned, as values were written more than once. What is said of reads then is what is certain,
    /// whichever it was, so that each rate is the least there can be.
    pub writers: bool,
    /// Which writes made what a read returned, as texts were appended to others: only a search says whether that can be.
    pub answers: bool,
    /// When things happened, though clocks are said to be apart: what that would excuse is not known.
    pub clocks: bool,
    /// At which consistency level anything was asked.
    pub levels: bool,
    /// How many operations were left out, as they are none on a key's present value.
    pub operations: u64,
}

impl CheckSettings {
    /// Everything the model has, with up to ten million steps per key.
    #[must_use]
    pub fn new(model: DataModel) -> Self {
        Self {
            model,
            only: None,
            step_budget: 10_000_000,
            seed: 1,
            listed_max: ANOMALIES_LISTED_MAX,
            missing: MissingInformation::default(),
        }
    }

    /// Whether this metric is wanted. That a key is not linearizable is no anomaly where siblings are, unless it is asked
    /// for by name.
    #[must_use]
    pub fn wants(&self, metric: CheckMetric) -> bool {
        let by_default = metric != CheckMetric::Linearizability || self.model != DataModel::Siblings;
        self.can_compute(metric) && self.only.as_ref().map_or(by_default, |only| only.contains(&metric))
    }

    /// Whether the model has this metric, and the history tells what it needs.
    fn can_compute(&self, metric: CheckMetric) -> bool {
        let model_supports = match self.model {
            DataModel::Siblings => true,
            DataModel::Register => !metric.needs_siblings(),
            DataModel::Set | DataModel::List => metric.applies_to_collections(),
        };
        model_supports
            && !(self.missing.times && metric.needs_times())
            && !(self.missing.writers && metric.needs_writers())
            && !(self.missing.answers && metric != CheckMetric::Linearizability)
    }
}

/// Everything a check found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckReport {
    /// How values were taken to come about.
    pub model: DataModel,
    /// All operations.
    pub operations: u64,
    /// Answered reads.
    pub reads: u64,
    /// Writes that were not refused.
    pub writes: u64,
    /// Operations of unknown outcome; a read among them counts nowhere else.
    pub unknown: u64,
    /// Operations refused.
    pub refused: u64,
    /// Keys.
    pub keys: u64,
    /// Sessions.
    pub sessions: u64,
    /// From the run's start to the last moment in the history, in milliseconds.
    pub duration_ms: f64,
    /// What the history does not tell.
    pub untold: MissingInformation,
    /// How the file was understood, if another tool wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interpretation: Option<FileInterpretation>,
    /// The reads, by level.
    pub levels: Vec<LevelReport>,
    /// For how long acknowledged writes were missed.
    pub windows: Option<InconsistencyWindows>,
    /// Acknowledged writes that no read after the end of all writing to their key knows, among those of keys that were read
    /// then, the last two times to the same effect.
    pub lost: Option<crate::metrics::Rate>,
    /// What became of the elements of sets and lists.
    pub elements: Option<ElementCounts>,
    /// Keys as registers.
    pub registers: RegisterReport,
    /// Whether causality was looked into: not with more than 4096 sessions.
    pub causality_checked: bool,
    /// What the check comes to.
    pub verdict: CheckVerdict,
    /// What could not be told.
    pub undecided: Vec<UndecidedReason>,
    /// What should not have come out so.
    pub anomalies: AnomalyReport,
}

impl CheckReport {
    fn new(history: &CompactHistory, settings: &CheckSettings) -> Self {
        let count = |predicate: fn(&crate::compact::CompactOperation) -> bool| {
            history.entries().iter().filter(|entry| predicate(entry)).count() as u64
        };
        let sessions: BTreeSet<u32> = history.entries().iter().map(|entry| entry.session).collect();
        Self {
            model: settings.model,
            operations: history.len() as u64,
            reads: count(|entry| entry.is_answered_read()),
            writes: count(|entry| entry.is_write() && !entry.is_rejected()),
            unknown: count(|entry| entry.is_unknown()),
            refused: count(|entry| entry.is_rejected()),
            keys: history.key_count() as u64,
            sessions: sessions.len() as u64,
            duration_ms: millis(history.end_ns()),
            untold: settings.missing,
            interpretation: None,
            levels: Vec::new(),
            windows: None,
            lost: None,
            elements: None,
            registers: RegisterReport::default(),
            causality_checked: true,
            verdict: CheckVerdict::default(),
            undecided: Vec::new(),
            anomalies: AnomalyReport::new(settings.listed_max),
        }
    }

    /// What was found of one level's reads.
    #[must_use]
    pub fn level(&self, level: ConsistencyLevel) -> Option<&LevelReport> {
        self.levels.iter().find(|report| report.level == level)
    }
}

/// Checks a history.
#[must_use]
pub fn check(history: &CompactHistory, settings: &CheckSettings) -> CheckReport {
    run::run(history, settings, None)
}

#[cfg(test)]
mod tests;
