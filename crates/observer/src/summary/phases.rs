//! The results of a run by phase: before, during and after each fault.

use std::ops::Range;
use std::time::Duration;

use chinwag_history::metrics::PhaseCounts;
use serde::{Deserialize, Serialize};

/// A part of a run in which the faults do not change. All random faults of a nemesis form one phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Phase {
    /// The scenario's label, or else a description of the faults.
    pub name: String,
    /// The start of the phase, in milliseconds since the start of the scenario.
    pub from_ms: f64,
    /// The end of the phase, in milliseconds since the start of the scenario.
    pub to_ms: f64,
    /// Whether a fault is active.
    pub has_fault: bool,
    /// Whether a fault ends at the start of the phase, and all nodes can then reach each other.
    pub is_recovery: bool,
    /// The outcomes of the measured requests that were sent in the phase.
    #[serde(flatten)]
    pub counts: PhaseCounts,
    /// How soon the replicas agreed again. `None` unless the phase is a recovery whose replicas were compared.
    pub agreement: Option<Agreement>,
}

/// The time from the end of a fault until every replica had the writes from before that moment, or newer ones.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Agreement {
    /// False if the run ended first. The time is then a lower bound.
    pub is_reached: bool,
    /// The time in milliseconds, with a resolution of 5 % or 10 ms, whichever is more.
    pub after_ms: f64,
}

/// The keys whose replicas had not converged when a run stopped waiting, for a reason that its settings give.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnconvergedKeys {
    /// The number of keys whose replicas differed. A stopped node of an external store counts as different.
    pub keys: u64,
    /// The reason, as a clause.
    pub cause: String,
}

impl Phase {
    /// Creates a phase without faults or requests.
    pub(crate) fn new(name: &str, period: Range<Duration>) -> Self {
        let [from_ms, to_ms] = [period.start, period.end].map(|time| time.as_nanos() as f64 / 1e6);
        Self {
            name: name.to_owned(),
            from_ms,
            to_ms,
            has_fault: false,
            is_recovery: false,
            counts: PhaseCounts::default(),
            agreement: None,
        }
    }

    /// Returns the start of the phase, measured from the start of the scenario.
    #[must_use]
    pub fn start(&self) -> Duration {
        Duration::try_from_secs_f64(self.from_ms / 1000.0).unwrap_or_default()
    }

    /// Combines the phases of several seeds: adds their counts, and keeps the slowest agreement.
    pub fn pool<'a>(mut seeds: impl Iterator<Item = &'a [Self]>) -> Vec<Self> {
        let mut pooled = seeds.next().unwrap_or_default().to_vec();
        for phases in seeds {
            for (Self { counts, agreement, .. }, phase) in pooled.iter_mut().zip(phases) {
                counts.stale = [counts.stale, phase.counts.stale].into_iter().sum();
                counts.failed = [counts.failed, phase.counts.failed].into_iter().sum();
                *agreement = Agreement::slowest([*agreement, phase.agreement]);
            }
        }
        pooled
    }
}

impl Agreement {
    /// Returns the longest of the measured times, which is a lower bound if any of them is.
    pub(crate) fn slowest(all: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        all.into_iter().flatten().reduce(|one, other| Self {
            is_reached: one.is_reached && other.is_reached,
            after_ms: one.after_ms.max(other.after_ms),
        })
    }
}
