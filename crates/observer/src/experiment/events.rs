//! Converts scenario steps to history events: a description of each step, and whether any fault is active
//! after it. Also divides a run into fault periods and phases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_fuzz_net::{
    ClockOffset, DiskDurability, DiskFault, Scenario, ScenarioAction, ScenarioStep, Slowdown,
};
use chinwag_history::history::{NodeFault, NodeFaultKind, ScenarioEvent};
use chinwag_history::metrics::millis;

use super::time::nanos;
use crate::summary::{FaultKind, FaultPeriod, Phase};

/// The label of a scenario's first phase, unless the scenario sets one.
const DEFAULT_LABEL: &str = "start";

/// The descriptions of the active faults of each kind.
type FaultsByKind = [(FaultKind, Vec<String>); 7];

/// A part of a run in which no step is played and no fault ends.
struct SteadyInterval<'a> {
    from: Duration,
    to: Duration,
    /// The steps at the start of the interval.
    steps: &'a [ScenarioStep],
    faults: FaultsByKind,
}

/// Tracks the faults that are active after the steps played so far.
#[derive(Debug)]
pub(super) struct FaultTimeline<'a> {
    scenario: &'a Scenario,
    /// A description of the current network partition. `blocks` describes the individually blocked links.
    partition: Option<String>,
    blocks: Vec<String>,
    down: BTreeSet<String>,
    /// The end of each node's last pause.
    paused_until: BTreeMap<String, Duration>,
    /// Descriptions of the slowdowns, by node.
    slowdowns: BTreeMap<String, String>,
    /// The offsets of the skewed clocks, by node.
    clocks: BTreeMap<String, ClockOffset>,
    /// A description of the link faults, if they differ from the scenario's initial ones.
    links: Option<String>,
    disks_lost: usize,
    /// The nodes whose disks may have lost acknowledged writes.
    corrupted: BTreeSet<String>,
    /// True after corruption that affects each record on at most one node.
    has_distinct_corruption: bool,
    /// Descriptions of the injected I/O faults, each with its end time.
    disk_faults: Vec<(String, Duration)>,
    /// The nodes whose removal was requested.
    removed: BTreeSet<String>,
    pub(super) phase: String,
}

impl<'a> FaultTimeline<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        let phase = scenario.phases().first().map_or_else(String::new, |it| it.label.to_owned());
        Self {
            scenario,
            partition: None,
            blocks: Vec::new(),
            down: BTreeSet::new(),
            paused_until: BTreeMap::new(),
            slowdowns: BTreeMap::new(),
            clocks: BTreeMap::new(),
            links: None,
            disks_lost: 0,
            corrupted: BTreeSet::new(),
            has_distinct_corruption: false,
            disk_faults: Vec::new(),
            removed: BTreeSet::new(),
            phase,
        }
    }

    /// Applies `step` and returns its history event.
    pub(super) fn apply(&mut self, step: &ScenarioStep) -> ScenarioEvent {
        if let Some(phase) = step.phase() {
            phase.clone_into(&mut self.phase);
        }
        match step.action() {
            ScenarioAction::Links { .. } if has_steady_links(self.scenario) => {}
            ScenarioAction::Links { faults, .. } => {
                self.links = (faults != self.scenario.links()).then(|| describe(step.action()));
            }
            ScenarioAction::ClearLinks => self.links = None,
            ScenarioAction::Partition(_) => self.partition = Some(describe(step.action())),
            ScenarioAction::Block { .. } => self.blocks.push(describe(step.action())),
            ScenarioAction::Heal => (self.partition, self.blocks) = (None, Vec::new()),
            ScenarioAction::Crash { node, lose_disk } => {
                self.down.insert(node.clone());
                self.disks_lost += usize::from(*lose_disk);
            }
            ScenarioAction::Disk { node, fault } => self.record_disk_fault(node, *fault, step),
            ScenarioAction::Ring(change) => self.removed.extend(change.remove.iter().cloned()),
            ScenarioAction::Restart(node) => drop(self.down.remove(node)),
            ScenarioAction::Pause { node, lasting } => {
                let until = self.paused_until.entry(node.clone()).or_default();
                *until = step.at().saturating_add(*lasting).max(*until);
            }
            ScenarioAction::Slow { node, factor: Slowdown::NONE } => drop(self.slowdowns.remove(node)),
            ScenarioAction::Slow { node, .. } => {
                self.slowdowns.insert(node.clone(), describe(step.action()));
            }
            ScenarioAction::ClockSkew { node, by } => self.set_clock(node, *by),
            ScenarioAction::ClockJump { node, by } => {
                let offset = self.clocks.get(node).copied().unwrap_or_default();
                self.set_clock(node, offset + *by);
            }
        }
        ScenarioEvent {
            at: nanos(step.at()),
            phase: self.phase.clone(),
            description: describe(step.action()),
            fault: !self.active_faults(step.at()).is_empty(),
            node_fault: self.node_fault(step),
        }
    }

    fn node_fault(&self, step: &ScenarioStep) -> Option<NodeFault> {
        let (node, kind, duration) = match step.action() {
            ScenarioAction::Pause { node, lasting } => (node, NodeFaultKind::Pause, *lasting),
            ScenarioAction::Slow { node, factor } if *factor != Slowdown::NONE => {
                let mut later = self.scenario.steps().iter().filter(|other| other.at() > step.at());
                let next = later.find(
                    |it| matches!(it.action(), ScenarioAction::Slow { node: other, .. } if other == node),
                );
                (
                    node,
                    NodeFaultKind::Slow,
                    next.map_or_else(|| self.scenario.duration(), ScenarioStep::at) - step.at(),
                )
            }
            ScenarioAction::Disk { node, fault: DiskFault::Io { lasting, .. } } => {
                (node, NodeFaultKind::Disk, *lasting)
            }
            ScenarioAction::Disk { node, fault } if *fault != DiskFault::Snapshot => {
                (node, NodeFaultKind::Disk, Duration::ZERO)
            }
            _ => return None,
        };
        Some(NodeFault { node: node.clone(), kind, duration_ns: nanos(duration) })
    }

    /// Returns the number of replicas of each write that may have been lost. Lost and corrupted disks count,
    /// and so do the disks of removed nodes, unless those nodes came back to hand off their data. Corruption
    /// of distinct records costs each write at most one replica.
    pub(super) fn disks_lost(&self) -> usize {
        let removed =
            self.removed.intersection(&self.down).filter(|node| !self.corrupted.contains(*node)).count();
        self.disks_lost + self.corrupted.len() + removed + usize::from(self.has_distinct_corruption)
    }

    fn record_disk_fault(&mut self, node: &str, fault: DiskFault, step: &ScenarioStep) {
        match fault {
            DiskFault::Damage { distinct: true, .. } => self.has_distinct_corruption = true,
            DiskFault::PowerLoss if !is_buffered(self.scenario) => {}
            DiskFault::Damage { distinct: false, .. } | DiskFault::Rollback | DiskFault::PowerLoss => {
                self.corrupted.insert(node.to_owned());
            }
            DiskFault::Io { lasting, .. } => {
                self.disk_faults.push((describe(step.action()), step.at() + lasting))
            }
            DiskFault::Snapshot => {}
        }
    }

    /// Returns descriptions of the faults that are active at `at`, which must not be before the last step.
    pub(super) fn active_faults(&self, at: Duration) -> Vec<String> {
        self.active_by_kind(at).into_iter().flat_map(|(_, descriptions)| descriptions).collect()
    }

    fn active_by_kind(&self, at: Duration) -> FaultsByKind {
        let down = self.down.iter().map(|node| format!("{node} is down"));
        let clocks = self.clocks.iter().map(|(node, by)| format!("the clock of {node} is off by {by}"));
        let paused = self
            .paused_until
            .iter()
            .filter(|(_, until)| **until > at)
            .map(|(node, _)| format!("{node} is paused"));
        let disks = self
            .disk_faults
            .iter()
            .filter(|(_, until)| *until > at)
            .map(|(description, _)| description.clone());
        [
            (FaultKind::Crash, down.collect()),
            (FaultKind::Pause, paused.collect()),
            (FaultKind::Slow, self.slowdowns.values().cloned().collect()),
            (FaultKind::Disk, disks.collect()),
            (FaultKind::Clock, clocks.collect()),
            (FaultKind::Partition, self.partition.iter().chain(&self.blocks).cloned().collect()),
            (FaultKind::Links, self.links.iter().cloned().collect()),
        ]
    }

    /// Applies all steps, and returns the intervals between the changes.
    fn intervals(mut self) -> Vec<SteadyInterval<'a>> {
        let mut intervals = Vec::new();
        let mut remaining = self.scenario.steps();
        let end = self.scenario.duration();
        let mut from = Duration::ZERO;
        while from < end {
            let steps = remaining
                .split_off(..remaining.partition_point(|step| step.at() <= from))
                .unwrap_or_default();
            for step in steps {
                self.apply(step);
            }
            // Pauses and disk faults end without a step.
            let expiries = self.disk_faults.iter().map(|(_, until)| until).chain(self.paused_until.values());
            let changes = expiries.copied().chain(remaining.first().map(ScenarioStep::at));
            let to = changes.filter(|at| *at > from).fold(end, Duration::min);
            intervals.push(SteadyInterval { from, to, steps, faults: self.active_by_kind(from) });
            from = to;
        }
        intervals
    }

    /// Applies all steps, and returns one phase for each interval. A phase without a label is named after its faults.
    pub(super) fn phases(self) -> Vec<Phase> {
        let mut first_label = Some(self.phase.clone()).filter(|label| label != DEFAULT_LABEL);
        let mut previous_faults = Vec::new();
        let to_phase = |SteadyInterval { from, to, steps, faults }: SteadyInterval<'_>| {
            let has_outage = faults.iter().any(|(kind, active)| {
                matches!(kind, FaultKind::Crash | FaultKind::Partition | FaultKind::Pause)
                    && !active.is_empty()
            });
            let faults = Vec::from_iter(faults.into_iter().flat_map(|(_, active)| active));
            let names = [
                steps.iter().rev().find_map(ScenarioStep::phase).map(str::to_owned),
                Some(faults.join("; ")),
                first_label.take(),
                Some(Vec::from_iter(steps.iter().map(|step| describe(step.action()))).join("; ")),
            ];
            let name = names.into_iter().flatten().find(|name| !name.is_empty());
            let phase = Phase {
                has_fault: !faults.is_empty(),
                is_recovery: !has_outage && previous_faults.iter().any(|fault| !faults.contains(fault)),
                ..Phase::new(name.as_deref().unwrap_or("no faults"), from..to)
            };
            previous_faults = faults;
            phase
        };
        self.intervals().into_iter().map(to_phase).collect()
    }

    /// Applies all steps, and describes the crashes and the network partition that remain, if any. Also returns the
    /// number of those crashes. A removed node does not count.
    pub(super) fn lasting_outage(mut self) -> Option<(String, usize)> {
        for step in self.scenario.steps() {
            self.apply(step);
        }
        let down = self.down.difference(&self.removed).map(|node| format!("{node} is down"));
        let outages = Vec::from_iter(down.clone().chain(self.partition).chain(self.blocks));
        (!outages.is_empty()).then(|| (outages.join("; "), down.count()))
    }

    /// Applies all steps, and returns the fault periods of a run in which the scenario began at `start`.
    pub(super) fn periods(self, start: Duration) -> Vec<FaultPeriod> {
        let mut periods: Vec<FaultPeriod> = Vec::new();
        for SteadyInterval { from, to, faults, .. } in self.intervals() {
            let [from_ms, to_ms] = [from, to].map(|at| millis(nanos(start.saturating_add(at))));
            for (kind, descriptions) in faults {
                let description = descriptions.join("; ");
                if description.is_empty() {
                    continue;
                }
                match periods.iter_mut().rfind(|period| period.kind == kind) {
                    Some(last) if last.to_ms >= from_ms && last.description == description => {
                        last.to_ms = to_ms
                    }
                    _ => periods.push(FaultPeriod { kind, from_ms, to_ms, description }),
                }
            }
        }
        periods
    }

    fn set_clock(&mut self, node: &str, offset: ClockOffset) {
        if offset == ClockOffset::NONE {
            self.clocks.remove(node);
        } else {
            self.clocks.insert(node.to_owned(), offset);
        }
    }
}

/// Returns the two phases of a scenario whose faults a nemesis has drawn: the faults, and the quiet period.
pub(super) fn random_phases(scenario: &Scenario) -> Vec<Phase> {
    let end = scenario.duration();
    let quiet = scenario.phases().get(1).map_or(end, |phase| phase.begins);
    let faults = Phase { has_fault: true, ..Phase::new("random faults", Duration::ZERO..quiet) };
    let recovery = (quiet < end).then(|| Phase { is_recovery: true, ..Phase::new("no faults", quiet..end) });
    [faults].into_iter().chain(recovery).collect()
}

/// Returns true if no step changes the links after the start. The `links` steps then describe a topology,
/// and are not faults.
fn has_steady_links(scenario: &Scenario) -> bool {
    let mut later = scenario.steps().iter().filter(|step| !step.at().is_zero());
    !later.any(|step| matches!(step.action(), ScenarioAction::Links { .. } | ScenarioAction::ClearLinks))
}

/// True if a power loss can destroy acknowledged writes.
pub(super) fn is_buffered(scenario: &Scenario) -> bool {
    scenario.durability() == DiskDurability::Buffered
}

fn describe(action: &ScenarioAction) -> String {
    match action {
        ScenarioAction::Links { from, to, faults } => format!("links from {from} to {to}: {faults}"),
        ScenarioAction::ClearLinks => "all link faults are cleared".to_owned(),
        ScenarioAction::Partition(groups) => {
            let groups: Vec<String> = groups.iter().map(|group| group.join(" + ")).collect();
            format!("network partition: {}", groups.join(" | "))
        }
        ScenarioAction::Block { from, to } => format!("packets from {from} to {to} are blocked"),
        ScenarioAction::Heal => "the network partition heals".to_owned(),
        ScenarioAction::Crash { node, lose_disk: false } => format!("{node} crashes"),
        ScenarioAction::Crash { node, lose_disk: true } => format!("{node} crashes and loses its disk"),
        ScenarioAction::Ring(change) => {
            let requested = [
                (&change.add, "join"),
                (&change.join, "join"),
                (&change.leave, "decommission"),
                (&change.remove, "removal"),
            ];
            let requested = requested.iter().flat_map(|(nodes, action)| {
                nodes.iter().map(move |node| format!("{action} of {node} is requested"))
            });
            requested.chain(change.n.map(|n| format!("N = {n} is requested"))).collect::<Vec<_>>().join(", ")
        }
        ScenarioAction::Disk { node, fault } => format!("the disk of {node} {fault}"),
        ScenarioAction::Restart(node) => format!("{node} restarts"),
        ScenarioAction::Pause { node, lasting } => format!("{node} pauses for {lasting:?}"),
        ScenarioAction::Slow { node, factor: Slowdown::NONE } => format!("{node} has its normal speed"),
        ScenarioAction::Slow { node, factor } => format!("{node} is slowed down by a factor of {factor}"),
        ScenarioAction::ClockSkew { node, by: ClockOffset::NONE } => {
            format!("the clock of {node} is corrected")
        }
        ScenarioAction::ClockSkew { node, by } => format!("the clock of {node} is off by {by}"),
        ScenarioAction::ClockJump { node, by } => format!("the clock of {node} jumps by {by}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_periods_overlap_and_a_pause_ends_without_a_step() {
        let text = r#"
            name = "overlap"
            duration = "9s"
            step = [
                { at = "1s", crash = "a" },
                { at = "2s", partition = [["a"], ["b"]] },
                { at = "3s", restart = "a" },
                { at = "4s", pause = { node = "b", for = "1s" } },
            ]"#;
        let periods = FaultTimeline::new(&Scenario::parse(text).unwrap()).periods(Duration::from_secs(1));
        let periods: Vec<_> =
            periods.iter().map(|period| (period.kind, period.from_ms, period.to_ms)).collect();
        assert_eq!(
            periods,
            [(FaultKind::Crash, 2e3, 4e3), (FaultKind::Partition, 3e3, 10e3), (FaultKind::Pause, 5e3, 6e3)]
        );
    }
}
