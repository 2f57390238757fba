//! The part of a run in which a workload writes.

use std::time::Duration;

use chinwag_fuzz_net::Scenario;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Workload;

/// When a workload stops writing. Reads continue to the end, and convergence is measured from this time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WritesUntil {
    /// At the scenario's last heal, if it has one. The rest of the run shows the recovery, and its reads lower
    /// the stale rate.
    LastHeal,
    /// At the end of the run.
    #[default]
    End,
}

impl Workload {
    /// Returns the time from the start of the plan until writes stop. A trace sends all of its writes.
    pub(crate) fn last_write(&self, scenario: &Scenario) -> Duration {
        match (&self.trace, self.writes_until) {
            (Some(trace), _) => trace.writes_end().min(scenario.duration()),
            (None, WritesUntil::LastHeal) => scenario.last_heal().unwrap_or_else(|| scenario.duration()),
            (None, WritesUntil::End) => scenario.duration(),
        }
    }
}
