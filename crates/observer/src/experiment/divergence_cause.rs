//! Decides whether the settings of an experiment explain why its replicas still differ at the end. Such a difference is
//! a result, and not an invariant violation.

use chinwag_fuzz_net::{Scenario, ScenarioAction};
use chinwag_history::invariants::Invariant;
use chinwag_node::RepairConfig;
use humantime::format_duration;

use super::cluster::ClusterPlan;
use super::events::FaultTimeline;
use super::results::ExperimentResults;
use crate::summary::UnconvergedKeys;

/// A reason why correct nodes may not converge.
#[derive(Debug)]
pub(super) struct DivergenceCause {
    /// The reason, as a clause.
    description: String,
    /// The number of nodes that are down at the end, if a crash or a network partition lasts until then.
    pub(super) lasting_outage: Option<usize>,
}

impl DivergenceCause {
    /// Returns `None` if the replicas must converge.
    pub(super) fn find(plan: &ClusterPlan, scenario: &Scenario) -> Option<Self> {
        if plan.require_convergence {
            return None;
        }
        if let Some((outage, down)) = FaultTimeline::new(scenario).lasting_outage() {
            return Some(Self {
                description: format!("a fault never ends ({outage})"),
                lasting_outage: Some(down),
            });
        }
        let anti_entropy = match plan.anti_entropy {
            None => "anti-entropy is off".to_owned(),
            Some(interval) if Some(interval) > RepairConfig::default().anti_entropy => {
                format!("anti-entropy runs only every {}", format_duration(interval))
            }
            Some(_) => return None,
        };
        let mut actions = scenario.steps().iter().map(|step| step.action());
        let hints = match plan.hint_window {
            _ if scenario.steps().is_empty() && scenario.links().is_clean() => return None,
            _ if !plan.hinted_handoff => "there are no hints".to_owned(),
            Some(window) if window < scenario.duration() => {
                format!("hints end after {}", format_duration(window))
            }
            _ if actions
                .any(|it| matches!(it, ScenarioAction::Crash { .. } | ScenarioAction::Disk { .. })) =>
            {
                "a crash or a disk fault can interrupt a write without leaving a hint".to_owned()
            }
            _ => return None,
        };
        Some(Self { description: format!("{anti_entropy} and {hints}"), lasting_outage: None })
    }

    /// Replaces the violations that this cause explains with the number of `keys` whose replicas differ, `of` all keys.
    pub(super) fn apply_to(self, results: &mut ExperimentResults, keys: u64, of: u64) {
        let is_unconverged = results.converged_after.is_none() && results.undecided.is_none();
        if is_unconverged || self.lasting_outage.is_some() {
            results.violations.retain(|violation| !self.explains(violation.invariant));
        }
        results.unconverged = is_unconverged.then_some(UnconvergedKeys { keys, of, cause: self.description });
    }

    /// Returns true if this cause explains a violation of `invariant`. No cause explains a lost write.
    const fn explains(&self, invariant: Invariant) -> bool {
        match invariant {
            Invariant::Converged | Invariant::NoResurrection | Invariant::WatchConverged => true,
            Invariant::ViewComplete | Invariant::HintsDrained | Invariant::RebalanceComplete => {
                self.lasting_outage.is_some()
            }
            _ => false,
        }
    }
}
