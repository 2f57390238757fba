//! The consistency checker. It computes every weak-consistency metric that can be derived from a client-side
//! history, and reports each anomaly by name. It does not contact the cluster, and reports when a history
//! lacks the information that a metric needs.
//!
//! The definitions are those of [`crate::metrics`]. A session has one operation in flight at a time, and its
//! operations are ordered by send time. Under [`DataModel::Register`], a guarantee holds only if it holds for
//! one order of each key's writes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, DataModel};
use crate::import::FileInterpretation;
use crate::metrics::{LossCause, lost_writes, millis, request_outcomes};
use crate::statistics::Proportion;

mod anomaly;
mod assumed_order;
mod collection;
mod counter;
mod elements;
mod final_reads;
mod imported;
mod key;
mod messages;
mod metric;
mod per_read;
mod reads;
pub(crate) mod register;
mod run;
mod session_order;
mod sessions;
mod text;
mod verdict;

pub use anomaly::{ANOMALIES_LISTED_MAX, Anomaly, AnomalyReport};
pub use elements::ElementCounts;
pub use imported::check_imported;
pub use metric::{CheckMetric, ParseMetricError};
pub use per_read::ReadTable;
pub use reads::LevelReport;
#[cfg(test)]
pub(crate) use register::NoAppends;
pub use register::{AtomicityDistances, LinearizabilityCounts, RegisterReport};
pub use sessions::SESSIONS_MAX;
pub use text::render;
pub use verdict::{CheckVerdict, UndecidedReason};

/// The metrics to compute and the limits of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckSettings {
    /// How writes to a key combine.
    pub model: DataModel,
    /// The metrics to compute; `None` for all that the model supports.
    pub only: Option<BTreeSet<CheckMetric>>,
    /// Whether a stale read of a counter or a set is an anomaly, as it is at strict quorum. Default: false.
    pub is_strict: bool,
    /// The maximum number of steps of the linearizability search, per key.
    pub step_budget: u64,
    /// The random seed for bootstrap confidence intervals.
    pub seed: u64,
    /// The maximum number of anomalies listed per metric. All anomalies are counted.
    pub listed_max: usize,
    /// The information that the history lacks. Metrics that need it are skipped.
    pub missing: MissingInformation,
}

/// The information that an imported history lacks. Histories recorded by chinwag lack none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingInformation {
    /// Events have an order but no timestamps.
    pub times: bool,
    /// The history has only completions, so the operations of different sessions have no known order.
    pub invocations: bool,
    /// Values were written more than once, so the write that a read returned is ambiguous. Only violations
    /// that hold for every candidate write are counted, so each rate is a lower bound.
    pub writers: bool,
    /// The values that reads returned cannot be attributed to individual writes. This happens if the history
    /// has operations that append to a string, so that one value combines several writes. Only the
    /// linearizability search can check such reads.
    pub read_values: bool,
    /// A clock skew bound was given, but cannot be applied because events have no timestamps.
    pub clocks: bool,
    /// The consistency levels of operations are not recorded.
    pub levels: bool,
    /// The number of operations that were skipped because they do not read or write a key's current value.
    pub operations: u64,
}

impl CheckSettings {
    /// Returns settings that select all metrics of `model`, with a budget of ten million search steps per
    /// key.
    #[must_use]
    pub fn new(model: DataModel) -> Self {
        Self {
            model,
            only: None,
            is_strict: false,
            step_budget: register::DEFAULT_STEP_BUDGET,
            seed: 1,
            listed_max: ANOMALIES_LISTED_MAX,
            missing: MissingInformation::default(),
        }
    }

    /// Returns true if the check computes `metric`. The baseline rule, and linearizability under the siblings
    /// model, are checked only on request.
    #[must_use]
    pub fn wants(&self, metric: CheckMetric) -> bool {
        let by_default = match metric {
            CheckMetric::Linearizability => self.model != DataModel::Siblings,
            CheckMetric::BaselineStale => false,
            _ => true,
        };
        self.can_compute(metric) && self.only.as_ref().map_or(by_default, |only| only.contains(&metric))
    }

    /// Returns true if `metric` was requested explicitly.
    fn requests(&self, metric: CheckMetric) -> bool {
        self.only.as_ref().is_some_and(|only| only.contains(&metric))
    }

    /// Returns true if a violation of `metric` is an anomaly. Counters and sets are expected to be eventually
    /// consistent, so a stronger guarantee is only measured unless it is requested explicitly.
    fn reports(&self, metric: CheckMetric) -> bool {
        let by_default = match metric {
            _ if !self.model.is_mergeable() => true,
            CheckMetric::UnwrittenValue | CheckMetric::LostUpdate | CheckMetric::NotConverged => true,
            CheckMetric::Stale => self.is_strict,
            _ => false,
        };
        self.wants(metric) && (by_default || self.only.is_some())
    }

    /// Returns true if the model supports `metric` and the history has the information that it needs.
    fn can_compute(&self, metric: CheckMetric) -> bool {
        let model_supports = match self.model {
            DataModel::Siblings => true,
            DataModel::Register => !metric.needs_siblings(),
            DataModel::Set | DataModel::List => metric.applies_to_collections(),
            DataModel::Counter => metric.applies_to_counters(),
        };
        model_supports
            && !(self.missing.times && metric.needs_times())
            && !(self.missing.invocations && metric.needs_invocations(self.model))
            && !(self.missing.writers && metric.needs_writers())
            && !(self.missing.read_values && metric != CheckMetric::Linearizability)
    }
}

/// The result of checking a history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckReport {
    /// The model that the history was checked under.
    pub model: DataModel,
    /// The number of operations.
    pub operations: u64,
    /// The number of answered reads.
    pub reads: u64,
    /// The number of answered reads for which the history does not decide whether they were stale.
    pub uncertain_reads: u64,
    /// The number of writes that were not rejected.
    pub writes: u64,
    /// The acknowledged writes to counters and sets that no final read followed. Their loss cannot be detected.
    pub unread_writes: u64,
    /// The lost updates of keys that have no read which the history marks as final. If the history ended before
    /// the replicas converged, these writes may only have been delayed.
    pub unconfirmed_losses: u64,
    /// The number of operations with an unknown outcome. Such reads are not part of any metric.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The number of distinct keys.
    pub keys: u64,
    /// The number of distinct sessions.
    pub sessions: u64,
    /// The time from the start of the run to the last timestamp in the history, in milliseconds.
    pub duration_ms: f64,
    /// The maximum staleness of the history's reads in milliseconds, if they had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_staleness_ms: Option<f64>,
    /// The information that the history lacks.
    pub missing_information: MissingInformation,
    /// How the file was interpreted, if another tool wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interpretation: Option<FileInterpretation>,
    /// The read metrics of each consistency level.
    pub levels: Vec<LevelReport>,
    /// The rate of lost updates: writes that were acknowledged or read, but are visible to no read sent after the
    /// last write to their key ended. Counts only keys whose last two such reads returned the same versions.
    pub lost: Option<Proportion>,
    /// For a register, the acknowledged writes that other writes have replaced by accident, which is no anomaly. `None` for an
    /// imported history, which does not say on which reads its writes are based.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwritten: Option<OverwrittenWrites>,
    /// The element counts of sets and lists.
    pub elements: Option<ElementCounts>,
    /// The linearizability and atomicity results.
    pub registers: RegisterReport,
    /// Whether causal consistency was checked. The check is skipped with more than 4096 sessions.
    pub causality_checked: bool,
    /// The overall verdict.
    pub verdict: CheckVerdict,
    /// The reasons why parts of the check were inconclusive.
    pub undecided: Vec<UndecidedReason>,
    /// The anomalies found.
    pub anomalies: AnomalyReport,
}

/// The [lost writes](crate::metrics::lost_writes) that a history shows without the final state of the replicas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OverwrittenWrites {
    /// The lost writes among the acknowledged writes of the measurement.
    #[serde(flatten)]
    pub share: Proportion,
    /// The number of certain losses for each cause that has any.
    pub causes: BTreeMap<LossCause, u64>,
}

impl OverwrittenWrites {
    fn of(history: &CompactHistory) -> Self {
        let lost = lost_writes(history, None);
        let mut causes = BTreeMap::new();
        for write in lost.iter().filter(|write| write.is_certain) {
            *causes.entry(write.cause).or_default() += 1;
        }
        let count = causes.values().sum();
        let writes = request_outcomes(history).filter(|it| it.is_write && !it.has_failed).count();
        Self {
            share: Proportion {
                uncertain: lost.len() as u64 - count,
                ..Proportion::new(count, writes as u64)
            },
            causes,
        }
    }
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
            uncertain_reads: 0,
            unread_writes: 0,
            unconfirmed_losses: 0,
            writes: count(|entry| entry.is_write() && !entry.is_rejected()),
            unknown: count(|entry| entry.is_unknown()),
            rejected: count(|entry| entry.is_rejected()),
            keys: history.key_count() as u64,
            sessions: sessions.len() as u64,
            duration_ms: millis(history.end_ns()),
            max_staleness_ms: history.max_staleness_ns.map(millis),
            missing_information: settings.missing,
            interpretation: None,
            levels: Vec::new(),
            lost: None,
            overwritten: None,
            elements: None,
            registers: RegisterReport::default(),
            causality_checked: true,
            verdict: CheckVerdict::default(),
            undecided: Vec::new(),
            anomalies: AnomalyReport::new(settings.listed_max),
        }
    }

    /// Returns the read metrics of `level`, or `None` if no read at that level was answered.
    #[must_use]
    pub fn level(&self, level: ConsistencyLevel) -> Option<&LevelReport> {
        self.levels.iter().find(|report| report.level == level)
    }
}

/// Checks a history for the metrics and anomalies that `settings` selects.
#[must_use]
pub fn check(history: &CompactHistory, settings: &CheckSettings) -> CheckReport {
    run::run(history, settings, None)
}

#[cfg(test)]
mod tests;
