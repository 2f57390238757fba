//! What a check comes to. That nothing was found is a verdict only where everything that was asked could be told.

use super::metric::CheckMetric;
use super::{CheckReport, CheckSettings};
use crate::history::DataModel;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a check comes to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckVerdict {
    /// Only numbers were asked for.
    #[default]
    Unasked,
    /// Everything asked was looked into, and nothing was found.
    NoAnomaly,
    /// Something was found, whatever else could not be told.
    Anomalies,
    /// Nothing was found, and not everything could be told.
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

/// Something that could not be told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UndecidedReason {
    /// No read was answered, and only reads show what a store did.
    NoReads,
    /// The steps allowed were spent before it was known whether so many keys are linearizable.
    Budget(u64),
    /// The texts that a search put together took all their space before it was known whether so many keys are linearizable.
    TooLong(u64),
    /// So many keys are lists that an element was appended to more than once, so that their order is not known.
    Repeated(u64),
    /// So many keys are no registers, so they can be neither linearizable nor not.
    NoRegisters(u64),
    /// This many keys have operations that cannot be judged.
    KeysLeftOut(u64),
    /// There are too many sessions to look into causality.
    Causality,
    /// No key was read at rest, so that nothing can be called lost.
    NothingAtRest,
    /// Clocks are said to be apart, and there are no times.
    Clocks,
    /// This metric was asked for, and the model does not have it or the history does not tell what it needs.
    Untold(CheckMetric),
}

impl fmt::Display for UndecidedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = |keys: u64| if keys == 1 { "1 key is".to_owned() } else { format!("{keys} keys are") };
        match *self {
            Self::NoReads => f.write_str("no read was answered"),
            Self::Budget(n) => {
                write!(
                    f,
                    "whether {} linearizable was not decided within the budget: raise --budget",
                    keys(n)
                )
            }
            Self::TooLong(n) => {
                write!(f, "whether {} linearizable was not decided within 64 MiB of appended texts", keys(n))
            }
            Self::Repeated(n) => {
                write!(f, "{} lists with an element that was appended more than once", keys(n))
            }
            Self::NoRegisters(n) => write!(f, "{} no registers, as reads returned several values", keys(n)),
            Self::KeysLeftOut(n) => write!(f, "{} left out because of operations that cannot be judged", keys(n)),
            Self::Causality => f.write_str("causality was not looked into, with more than 4096 sessions"),
            Self::NothingAtRest => f.write_str("no key was read at rest, so no write can be called lost"),
            Self::Clocks => f.write_str(
                "the history tells no times, so that clocks may be apart cannot be allowed for: leave out --clock-bound",
            ),
            Self::Untold(metric) => write!(f, "{metric} cannot be told of this history"),
        }
    }
}

impl CheckReport {
    /// Says what the check came to, once everything else is known.
    ///
    /// `has_observations` says whether any answer shows what the store did.
    pub(super) fn conclude(&mut self, settings: &CheckSettings, has_observations: bool) {
        let is_requested = |metric| settings.only.as_ref().is_some_and(|only| only.contains(&metric));
        let unavailable = settings.only.iter().flatten().filter(|metric| !settings.can_compute(**metric));
        let mut undecided: Vec<UndecidedReason> =
            unavailable.map(|metric| UndecidedReason::Untold(*metric)).collect();
        let mut anomaly_metrics = CheckMetric::ALL.into_iter().filter(|metric| metric.reports_anomalies());
        if undecided.is_empty() && !anomaly_metrics.any(|metric| settings.wants(metric)) {
            return;
        }
        undecided.extend(settings.missing.clocks.then_some(UndecidedReason::Clocks));
        if !has_observations {
            undecided.push(UndecidedReason::NoReads);
        }
        if let Some(keys) = self.registers.linearizable {
            let reason = if self.model == DataModel::List {
                UndecidedReason::Repeated
            } else {
                UndecidedReason::Budget
            };
            let by_budget = keys.unknown - keys.too_long;
            undecided.extend((by_budget > 0).then(|| reason(by_budget)));
            undecided.extend((keys.too_long > 0).then_some(UndecidedReason::TooLong(keys.too_long)));
            let others = self.registers.keys - self.registers.registers;
            undecided.extend((others > 0).then_some(UndecidedReason::NoRegisters(others)));
        }
        if settings.wants(CheckMetric::Causal) && !self.causality_checked {
            undecided.push(UndecidedReason::Causality);
        }
        // Most histories end with their load: that nothing could be lost is news only to who asked for it.
        if is_requested(CheckMetric::LostUpdate)
            && has_observations
            && self.lost.as_ref().is_none_or(|lost| lost.n == 0)
        {
            undecided.push(UndecidedReason::NothingAtRest);
        }
        self.verdict = CheckVerdict::new(!self.anomalies.is_empty(), !undecided.is_empty());
        self.undecided = undecided;
    }
}
