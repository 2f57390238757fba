//! Scenario shrinking: removes faults and time from a scenario while keeping it valid. The caller, which
//! searches for the smallest failing scenario, chooses the faults to remove.

use super::{Scenario, ScenarioAction, ScenarioStep};
use crate::clock::ClockOffset;
use crate::disk::DiskFault;
use crate::faults::LinkFaults;
use crate::slowdown::Slowdown;
use std::collections::BTreeSet;
use std::time::Duration;

/// The minimum time that shrinking leaves after the last step.
const TAIL_MIN: Duration = Duration::from_secs(1);

/// The faults that earlier steps started and no step has ended yet.
#[derive(Default)]
struct ActiveFaults<'a> {
    faulty_links: bool,
    blocked: bool,
    down: BTreeSet<&'a str>,
    slow: BTreeSet<&'a str>,
    skewed_clocks: BTreeSet<&'a str>,
}

impl Scenario {
    /// Returns the indices in [`steps`](Self::steps) of the steps that inject a fault. The other steps end
    /// faults.
    #[must_use]
    pub fn fault_steps(&self) -> Vec<usize> {
        let is_fault = |&(_, step): &(usize, &ScenarioStep)| self.is_fault(&step.action);
        self.steps.iter().enumerate().filter(is_fault).map(|(index, _)| index).collect()
    }

    /// Returns a copy of the scenario without the steps at the given indices. Steps that then have no effect
    /// are also removed, such as restarts of running nodes, crashes and pauses of nodes that are down, and
    /// heals when no link is blocked.
    #[must_use]
    pub fn without_faults(&self, indices: &BTreeSet<usize>) -> Self {
        let mut active = ActiveFaults::default();
        let kept = self.steps.iter().enumerate().filter(|(index, step)| {
            let has_effect = !indices.contains(index)
                && active.apply(&step.action, self.is_fault(&step.action), &self.links);
            has_effect || (step.action == ScenarioAction::Heal && step.phase.is_some())
        });
        Self { steps: kept.map(|(_, step)| step.clone()).collect(), disk: self.disk(), ..self.clone() }
    }

    /// Returns a copy of the scenario in which the time after the last step, pause or disk fault is halved,
    /// to no less than one second. Returns `None` if that time is already one second or less.
    #[must_use]
    pub fn with_shorter_tail(&self) -> Option<Self> {
        let ends = |step: &ScenarioStep| match &step.action {
            ScenarioAction::Pause { lasting, .. }
            | ScenarioAction::Disk { fault: DiskFault::Io { lasting, .. }, .. } => step.at + *lasting,
            _ => step.at,
        };
        let last = self.steps.iter().map(ends).max().unwrap_or_default();
        let tail = self.duration.saturating_sub(last);
        (tail > TAIL_MIN).then(|| Self { duration: last + (tail / 2).max(TAIL_MIN), ..self.clone() })
    }

    fn is_fault(&self, action: &ScenarioAction) -> bool {
        match action {
            ScenarioAction::Links { faults, .. } => *faults != self.links,
            ScenarioAction::ClockSkew { by, .. } => *by != ClockOffset::NONE,
            ScenarioAction::Slow { factor, .. } => *factor != Slowdown::NONE,
            ScenarioAction::Partition(_)
            | ScenarioAction::Block { .. }
            | ScenarioAction::Crash { .. }
            | ScenarioAction::Pause { .. }
            | ScenarioAction::Disk { .. }
            | ScenarioAction::ClockJump { .. }
            | ScenarioAction::Ring(_) => true,
            ScenarioAction::ClearLinks | ScenarioAction::Heal | ScenarioAction::Restart(_) => false,
        }
    }
}

impl<'a> ActiveFaults<'a> {
    /// Applies `action` to the active faults. Returns false if the action has no effect.
    fn apply(&mut self, action: &'a ScenarioAction, is_fault: bool, links: &LinkFaults) -> bool {
        match action {
            ScenarioAction::Links { .. } => {
                let were_faulty = self.faulty_links;
                self.faulty_links |= is_fault;
                is_fault || were_faulty
            }
            ScenarioAction::ClearLinks => std::mem::take(&mut self.faulty_links) || !links.is_clean(),
            ScenarioAction::Partition(_) | ScenarioAction::Block { .. } => {
                self.blocked = true;
                true
            }
            ScenarioAction::Ring(_) => true,
            ScenarioAction::Heal => std::mem::take(&mut self.blocked),
            ScenarioAction::Crash { node, .. } => self.down.insert(node),
            ScenarioAction::Restart(node) => self.down.remove(node.as_str()),
            ScenarioAction::Disk { node, fault } => {
                !fault.needs_stopped_node() || self.down.contains(node.as_str())
            }
            ScenarioAction::Pause { node, .. } => !self.down.contains(node.as_str()),
            ScenarioAction::Slow { node, .. } if !is_fault => self.slow.remove(node.as_str()),
            ScenarioAction::Slow { node, .. } => {
                self.slow.insert(node);
                true
            }
            ScenarioAction::ClockSkew { node, .. } if !is_fault => self.skewed_clocks.remove(node.as_str()),
            ScenarioAction::ClockSkew { node, .. } | ScenarioAction::ClockJump { node, .. } => {
                self.skewed_clocks.insert(node);
                true
            }
        }
    }
}
