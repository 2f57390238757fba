//! Owns taking faults and time out of a scenario, so that what is left is a scenario again. Refuses to choose which: whoever
//! looks for the smallest one that still fails does.

use super::{Scenario, ScenarioAction, ScenarioStep};
use crate::clock::ClockOffset;
use crate::disk::DiskFault;
use crate::faults::LinkFaults;
use std::collections::BTreeSet;
use std::time::Duration;

/// What is left of a scenario after its last step is never shorter.
const TAIL_MIN: Duration = Duration::from_secs(1);

/// What the steps so far have done and none has ended.
#[derive(Default)]
struct ActiveFaults<'a> {
    faulty_links: bool,
    blocked: bool,
    down: BTreeSet<&'a str>,
    skewed_clocks: BTreeSet<&'a str>,
}

impl Scenario {
    /// The places in [`steps`](Self::steps) of those that make things worse. The others end what these began.
    #[must_use]
    pub fn fault_steps(&self) -> Vec<usize> {
        let is_fault = |&(_, step): &(usize, &ScenarioStep)| self.is_fault(&step.action);
        self.steps.iter().enumerate().filter(is_fault).map(|(index, _)| index).collect()
    }

    /// The same scenario without the steps at these places, and without those that then have nothing to do: restarts of
    /// nodes that run, crashes and pauses of nodes that are down, heals where nothing is cut, and the like.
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

    /// The same scenario with half as long to go on after its last step, or pause, is over; `None` if that is a second or
    /// less already.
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
    /// Whether the action has anything to do; takes it if so.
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
            ScenarioAction::ClockSkew { node, .. } if !is_fault => self.skewed_clocks.remove(node.as_str()),
            ScenarioAction::ClockSkew { node, .. } | ScenarioAction::ClockJump { node, .. } => {
                self.skewed_clocks.insert(node);
                true
            }
        }
    }
}
