//! The phases of a run: before, during and after each fault.

use std::ops::Range;
use std::time::Duration;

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
    /// The number of later phases with this name that are measured with this one. The last of them ends at `to_ms`.
    #[serde(default)]
    pub repeats: u32,
}

impl Phase {
    /// Creates a phase without faults.
    pub(crate) fn new(name: &str, period: Range<Duration>) -> Self {
        let [from_ms, to_ms] = [period.start, period.end].map(|time| time.as_nanos() as f64 / 1e6);
        Self { name: name.to_owned(), from_ms, to_ms, has_fault: false, is_recovery: false, repeats: 0 }
    }

    /// Returns the start of the phase, measured from the start of the scenario.
    #[must_use]
    pub fn start(&self) -> Duration {
        Duration::try_from_secs_f64(self.from_ms / 1000.0).unwrap_or_default()
    }

    /// Returns the name with the period, such as `3-9 s: replica2 is down`.
    #[must_use]
    pub fn label(&self) -> String {
        match self.repeats {
            0 => format!("{}: {}", self.period(), self.name),
            repeats => format!("{} ({} times)", self.name, u64::from(repeats) + 1),
        }
    }

    /// Returns the period in seconds, such as `3-9 s`.
    pub(crate) fn period(&self) -> String {
        format!("{}-{} s", self.from_ms / 1000.0, self.to_ms / 1000.0)
    }

    /// Extends the phase by a `later` one of the same name.
    pub(crate) fn repeat(&mut self, later: &Self) {
        self.to_ms = later.to_ms;
        self.is_recovery |= later.is_recovery;
        self.repeats += 1;
    }
}
