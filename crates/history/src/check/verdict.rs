//! The overall verdict of a check. A history is reported as free of anomalies only if every requested check
//! was conclusive.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::metric::CheckMetric;
use super::{CheckReport, CheckSettings};
use crate::history::DataModel;
use crate::text::counted;

/// The overall result of a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckVerdict {
    /// Only measurements were requested, and no anomaly checks.
    #[default]
    NotChecked,
    /// All requested checks were conclusive and found no anomaly.
    NoAnomaly,
    /// At least one anomaly was found. Other checks may have been inconclusive.
    Anomalies,
    /// No anomaly was found, but some checks were inconclusive.
    Undecided,
}

impl CheckVerdict {
    pub(super) fn new(has_anomalies: bool, is_undecided: bool) -> Self {
        match (has_anomalies, is_undecided) {
            (true, _) => Self::Anomalies,
            (false, false) => Self::NoAnomaly,
            (false, true) => Self::Undecided,
        }
    }
}

/// A reason why a check was inconclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UndecidedReason {
    /// No read was answered, so the history reveals nothing about the store's state.
    NoReads,
    /// The linearizability search ran out of steps on this many keys.
    Budget(u64),
    /// The linearizability search ran out of memory for concatenated strings on this many keys.
    TooLong(u64),
    /// This many lists had an element appended more than once, so the order of their appends is unknown.
    Repeated(u64),
    /// This many sets had elements removed, which the linearizability check does not support.
    Removals(u64),
    /// This many keys may have lost writes, because their final reads failed or may have preceded a write.
    NoFinalRead(u64),
    /// This many counters had too many increments of unknown outcome to check their exact totals.
    UncertainIncrements(u64),
    /// This many keys returned siblings, so linearizability does not apply to them.
    NoRegisters(u64),
    /// Γ, Δ or 2-atomicity was requested, but this many keys are not registers with unique values.
    NoZones(u64),
    /// The t-visibility was requested, but the reads are not probes.
    NoProbes,
    /// This many keys have unsupported operations.
    ExcludedKeys(u64),
    /// There are too many sessions to check causal consistency.
    Causality,
    /// No key was read while quiescent, so lost updates cannot be detected.
    NoQuiescentReads,
    /// A clock skew bound was given, but the history has no timestamps.
    Clocks,
    /// This metric was requested, but the model does not support it or the history lacks the information that
    /// it needs.
    MissingInformation(CheckMetric),
}

impl fmt::Display for UndecidedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = |count| counted(count, "key");
        match *self {
            Self::NoReads => f.write_str("the history has no successful read"),
            Self::Budget(n) => {
                write!(f, "the linearizability search reached its step limit on {} (raise --budget)", keys(n))
            }
            Self::TooLong(n) => {
                write!(
                    f,
                    "the linearizability search reached its limit of 64 MiB of appended text on {}",
                    keys(n)
                )
            }
            Self::Repeated(n) => {
                write!(
                    f,
                    "the order of appends is unknown for {}, because an element was appended more than once",
                    keys(n)
                )
            }
            Self::Removals(n) => write!(f, "linearizability was not checked for {} with removals", keys(n)),
            Self::NoFinalRead(n) => {
                write!(f, "writes may have been lost on {} without a successful final read", keys(n))
            }
            Self::UncertainIncrements(n) => write!(
                f,
                "only the bounds of the total were checked for {}, where too many increments have an \
                 unknown outcome",
                keys(n)
            ),
            Self::NoRegisters(n) => write!(f, "linearizability does not apply to {} with siblings", keys(n)),
            Self::NoZones(n) => write!(
                f,
                "gamma, delta and two-atomicity do not cover {} with deletes, siblings, compare-and-sets or repeated \
                 values (record a history without those, as with `--kind lww --set deletes=0`)",
                keys(n)
            ),
            Self::NoProbes => f.write_str(
                "t-visibility needs probes (run with `--workload probe`, or use the metric `age`)",
            ),
            Self::ExcludedKeys(n) => write!(f, "the check skipped {} with unsupported operations", keys(n)),
            Self::Causality => f.write_str(
                "causal consistency was not checked, because the history has more than 4096 sessions",
            ),
            Self::NoQuiescentReads => f.write_str(
                "lost updates cannot be detected, because no key was read after its writes had ended",
            ),
            Self::Clocks => {
                f.write_str("--clock-bound cannot be applied, because the history has no timestamps")
            }
            Self::MissingInformation(metric) => write!(f, "{metric} cannot be computed for this history"),
        }
    }
}

impl CheckReport {
    /// Sets the verdict and the reasons for an inconclusive result. Must be called after all other fields are
    /// filled.
    ///
    /// `has_observations` is true if any response reveals the store's state.
    pub(super) fn conclude(&mut self, settings: &CheckSettings, has_observations: bool) {
        let unavailable = settings.only.iter().flatten().filter(|metric| !settings.can_compute(**metric));
        let mut undecided: Vec<UndecidedReason> =
            unavailable.map(|metric| UndecidedReason::MissingInformation(*metric)).collect();
        let zone_metrics = [CheckMetric::Gamma, CheckMetric::Delta, CheckMetric::TwoAtomicity];
        if zone_metrics.into_iter().any(|metric| settings.requests(metric) && settings.wants(metric))
            && let skipped @ 1.. = self.registers.keys - self.registers.zoned
        {
            undecided.push(UndecidedReason::NoZones(skipped));
        }
        let is_complete = has_observations && undecided.is_empty() && self.undecided.is_empty();
        let mut anomaly_metrics = CheckMetric::ALL.into_iter().filter(|metric| metric.reports_anomalies());
        if is_complete && !anomaly_metrics.any(|metric| settings.wants(metric)) {
            return;
        }
        undecided.extend(settings.missing.clocks.then_some(UndecidedReason::Clocks));
        // Without real-time order, a search can refute linearizability but cannot confirm it.
        let needs_real_time = [
            (
                CheckMetric::Linearizability,
                settings.requests(CheckMetric::Linearizability) && !self.model.is_mergeable(),
            ),
            (CheckMetric::Stale, settings.is_strict),
        ];
        for (metric, is_requested) in needs_real_time {
            let is_unavailable = is_requested && settings.missing.invocations;
            undecided.extend(is_unavailable.then_some(UndecidedReason::MissingInformation(metric)));
        }
        if !has_observations {
            undecided.push(UndecidedReason::NoReads);
        }
        if let Some(keys) =
            self.registers.linearizable.filter(|_| settings.reports(CheckMetric::Linearizability))
        {
            let reason = match self.model {
                DataModel::List => UndecidedReason::Repeated,
                DataModel::Set => UndecidedReason::Removals,
                DataModel::Siblings | DataModel::Register | DataModel::Counter => UndecidedReason::Budget,
            };
            let by_budget = keys.unknown - keys.too_long;
            undecided.extend((by_budget > 0).then(|| reason(by_budget)));
            undecided.extend((keys.too_long > 0).then_some(UndecidedReason::TooLong(keys.too_long)));
            let others = self.registers.keys - self.registers.registers;
            undecided.extend((others > 0).then_some(UndecidedReason::NoRegisters(others)));
        }
        if settings.reports(CheckMetric::Causal) && !self.causality_checked {
            undecided.push(UndecidedReason::Causality);
        }
        // Most histories end while writes are still running, so mention this only if lost updates were
        // requested explicitly.
        if settings.requests(CheckMetric::LostUpdate)
            && has_observations
            && self.model != DataModel::Counter
            && self.lost.as_ref().is_none_or(|lost| lost.n == 0)
        {
            undecided.push(UndecidedReason::NoQuiescentReads);
        }
        undecided.append(&mut self.undecided);
        self.verdict = CheckVerdict::new(!self.anomalies.is_empty(), !undecided.is_empty());
        self.undecided = undecided;
    }
}
