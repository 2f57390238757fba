//! Scenarios: the validated, timed schedule of faults of an experiment. The `wire` module parses the TOML,
//! and the `play` module executes the steps.

mod error;
mod regions;
mod shrink;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use error::{ScenarioError, ScenarioProblem};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use toml::de::DeTable;

use crate::clock::ClockOffset;
use crate::disk::{DiskDurability, DiskFault, DiskSettings};
use crate::faults::LinkFaults;
use crate::nemesis::{DrawContext, Nemesis};
use crate::plan::FaultPlan;
use crate::selector::NodeSelector;
use crate::sim::SimulationSettings;
use crate::slowdown::Slowdown;

/// A schedule of faults, read from TOML.
///
/// ```toml
/// name = "one crash"
/// seed = 7              # seeds the packet verdicts; default 0
/// duration = "10s"
/// phase = "healthy"     # the progress bar's label until the first step; default "start"
///
/// [links]               # the initial faults of all links; default none
/// latency = "2ms"
///
/// [[step]]
/// at = "3s"
/// phase = "replica2 is gone"
/// crash = "replica2"
///
/// [[step]]
/// at = "6s"
/// restart = "replica2"
/// ```
///
/// Every step has exactly one action; [`ScenarioAction`] lists the actions and their TOML. Instead of steps,
/// a scenario may have a [`Nemesis`], which generates steps at random. Unknown fields are rejected. A
/// scenario serializes to the same format.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Scenario {
    /// A short name, for reports.
    pub name: String,
    /// A description of the experiment.
    pub description: String,
    /// The seed of the links' random streams, for [`FaultTable::new`](crate::FaultTable::new). TOML integers
    /// are signed, so seeds of 2^63 and above are written as negative numbers.
    #[serde(serialize_with = "wire::signed")]
    pub seed: u64,
    #[serde(with = "crate::duration")]
    duration: Duration,
    phase: String,
    /// If true, a watch and listings of all keys run alongside the workload, and are checked at the end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub watch: bool,
    links: LinkFaults,
    /// The speed of simulated clients, processors and disks.
    pub simulation: SimulationSettings,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskSettings>,
    /// The durability of nodes without a table `[disk]`. No scenario file has this field.
    #[serde(skip)]
    default_durability: DiskDurability,
    #[serde(skip_serializing_if = "Option::is_none")]
    nemesis: Option<Nemesis>,
    #[serde(rename = "step", skip_serializing_if = "Vec::is_empty")]
    steps: Vec<ScenarioStep>,
}

/// The label of the final phase, in which the nemesis generates no faults.
const QUIET_PHASE: &str = "quiet";

/// One action of a scenario, and its time.
#[derive(Clone, Debug, PartialEq)]
pub struct ScenarioStep {
    at: Duration,
    phase: Option<String>,
    action: ScenarioAction,
    /// The 1-based line of the step in the scenario file, for error messages.
    line: usize,
}

/// A kind of step that begins a fault, named by its key in a scenario file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "`ScenarioAction` describes each kind")]
pub enum StepKind {
    Links,
    Partition,
    Block,
    Crash,
    /// A crash that wipes the node's disk.
    LoseDisk,
    Pause,
    Slow,
    ClockSkew,
    ClockJump,
    Ring,
    Disk,
}

/// The action of a scenario step.
#[derive(Clone, Debug, PartialEq)]
pub enum ScenarioAction {
    /// `links = { from = "all", to = ["a", "b"], latency = "5ms", drop = 0.01 }`: replaces the faults of
    /// these links. `from` and `to` default to `"all"`, and omitted faults are disabled.
    Links {
        /// The sending nodes.
        from: NodeSelector,
        /// The receiving nodes.
        to: NodeSelector,
        /// The new faults.
        faults: LinkFaults,
    },
    /// `clear_links = true`: removes the faults of all links, including the initial ones.
    ClearLinks,
    /// `partition = [["a", "b"], ["c"]]`: blocks all links between the groups, replacing any earlier network
    /// partition. A node in no group keeps all its links.
    Partition(Vec<Vec<String>>),
    /// `block = { from = "a", to = ["b", "c"] }`: blocks these links, in this direction only.
    Block {
        /// The sending nodes.
        from: NodeSelector,
        /// The nodes that no longer receive their packets.
        to: NodeSelector,
    },
    /// `heal = true`: ends the network partition and all blocks.
    Heal,
    /// `crash = "a"`, or `crash = { node = "a", lose_disk = true }`: kills the node without a graceful
    /// shutdown.
    Crash {
        /// The node.
        node: String,
        /// If true, the node's disk is also wiped.
        lose_disk: bool,
    },
    /// `restart = "a"`: restarts a crashed node.
    Restart(String),
    /// `pause = { node = "a", for = "2s" }`: suspends the node, like a stop-the-world garbage collection
    /// pause. Its outgoing and incoming packets are delayed until the pause ends.
    Pause {
        /// The node.
        node: String,
        /// The duration of the pause.
        lasting: Duration,
    },
    /// `slow = { node = "a", factor = 1000 }`: multiplies the processor time that a simulated node needs for
    /// each request, replacing any previous factor. `factor = 1` restores the normal speed.
    Slow {
        /// The node.
        node: String,
        /// The new factor.
        factor: Slowdown,
    },
    /// `clock_skew = { node = "a", by = "-300ms" }`: sets the offset of the node's wall clock, replacing any
    /// previous offset. `by = "0s"` resets the clock to true time.
    ClockSkew {
        /// The node.
        node: String,
        /// The new offset from true time; negative if the clock is behind.
        by: ClockOffset,
    },
    /// `clock_jump = { node = "a", by = "5s" }`: adds to the current offset of the node's wall clock.
    ClockJump {
        /// The node.
        node: String,
        /// The size of the jump; negative to jump backwards.
        by: ClockOffset,
    },
    /// `ring = { join = ["a"], leave = ["b"], remove = ["c"] }`, with any of the three fields: requests a
    /// ring change, as an operator would.
    Ring(RingAction),
    /// `disk = { node = "a", fault = "flip_bit", file = "wal" }` or `disk = { node = "a", fault = "stall",
    /// for = "2s" }`: injects a fault into the node's simulated disk.
    Disk {
        /// The node.
        node: String,
        /// The fault that is injected.
        fault: DiskFault,
    },
}

/// The nodes to add to the ring or take out of it, and a new replication factor. The cluster may reject the change, as
/// it may reject an operator's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RingAction {
    /// The new nodes to add. Until this step, they run outside the ring and store nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add: Vec<String>,
    /// The nodes to join. They were decommissioned or removed earlier, and return with an empty disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<String>,
    /// The nodes to decommission. They hand off their data first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leave: Vec<String>,
    /// The unresponsive nodes to remove without handoff.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// The new replication factor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<NonZeroU8>,
}

/// A labeled time span of an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScenarioPhase<'a> {
    /// The start of the phase, measured from the start of the experiment.
    pub begins: Duration,
    /// The start of the next phase, or the end of the experiment.
    pub ends: Duration,
    /// The human-readable name of the phase.
    pub label: &'a str,
}

impl Scenario {
    /// The maximum duration of a scenario: 30 days.
    pub const DURATION_MAX: Duration = Duration::from_hours(30 * 24);

    /// Parses and validates a scenario in TOML.
    ///
    /// # Errors
    ///
    /// Returns the number of the invalid line, the problem, and a remedy.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let table = DeTable::parse(text).map_err(|error| wire::malformed(text, &error))?;
        Self::from_table(table.into_inner(), text)
    }

    /// Returns the ring changes of the steps, in order.
    pub fn ring_changes(&self) -> impl Iterator<Item = &RingAction> {
        self.steps.iter().filter_map(|step| {
            if let ScenarioAction::Ring(change) = &step.action { Some(change) } else { None }
        })
    }

    /// Returns the replication factors that the steps set, in order.
    pub fn replication_factors(&self) -> impl Iterator<Item = u8> {
        self.ring_changes().filter_map(|change| change.n).map(NonZeroU8::get)
    }

    /// Reads and validates a scenario that is part of a larger TOML document. `table` holds the scenario's
    /// keys, and its spans refer to `text`.
    ///
    /// # Errors
    ///
    /// See [`parse`](Self::parse).
    pub fn from_table(table: DeTable<'_>, text: &str) -> Result<Self, ScenarioError> {
        let scenario = wire::read(table, text)?;
        scenario.check_order()?;
        Ok(scenario)
    }

    /// Returns a copy of the scenario in which the nemesis is expanded into ordinary steps for `nodes`.
    /// `seed` determines the steps and becomes the scenario's seed for packet verdicts, so the serialized
    /// result replays the run.
    ///
    /// All generated faults end by the start of the quiet period: links have their initial faults, no link is
    /// blocked, no node is down or paused, and all clocks are accurate. Every fault is a step, and can be
    /// [removed](Self::without_faults).
    ///
    /// For a scenario without a nemesis, only the seed changes.
    #[must_use]
    pub fn with_nemesis<S: Into<String>>(&self, seed: u64, nodes: impl IntoIterator<Item = S>) -> Self {
        let mut drawn = Self { seed, nemesis: None, disk: self.disk(), ..self.clone() };
        let Some(nemesis) = &self.nemesis else { return drawn };
        let nodes =
            nodes.into_iter().map(Into::into).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>();
        let quiet_begins = self.duration - nemesis.quiet;
        let context =
            DrawContext { seed, nodes: &nodes, links: &self.links, end: quiet_begins, exclusions: &[] };
        let line = nemesis.line;
        let step = |(at, action)| ScenarioStep { at, phase: None, action, line };
        drawn.steps = nemesis.draw(&context).into_iter().map(step).collect();
        let phase = Some(QUIET_PHASE.to_owned());
        drawn.steps.push(ScenarioStep { at: quiet_begins, phase, action: ScenarioAction::Heal, line });
        // Drops redundant steps, such as the second reset of a clock that jumped twice.
        drawn.without_faults(&BTreeSet::new())
    }

    /// Serializes the scenario to TOML that [`parse`](Self::parse) accepts.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("every value of a scenario has a form in TOML")
    }

    /// Checks that every node name in the scenario's steps is in `known`.
    ///
    /// # Errors
    ///
    /// Returns the line, the unknown name and the known names.
    pub fn check_nodes<S: AsRef<str>>(
        &self,
        known: impl IntoIterator<Item = S>,
    ) -> Result<(), ScenarioError> {
        let known: BTreeSet<String> = known.into_iter().map(|name| name.as_ref().to_owned()).collect();
        for step in &self.steps {
            if let Some(node) = step.action.nodes().into_iter().find(|&node| !known.contains(node)) {
                let problem = ScenarioProblem::UnknownNode {
                    node: node.to_owned(),
                    known: known.iter().cloned().collect(),
                };
                return Err(ScenarioError { line: step.line, problem });
            }
        }
        Ok(())
    }

    /// Returns the nemesis, unless there is none or it has been [expanded into steps](Self::with_nemesis).
    #[must_use]
    pub fn nemesis(&self) -> Option<&Nemesis> {
        self.nemesis.as_ref()
    }

    /// The settings of the simulated disks. `None` if the scenario has neither a table `[disk]` nor a disk
    /// fault.
    #[must_use]
    pub fn disk(&self) -> Option<DiskSettings> {
        let default = DiskSettings { durability: self.default_durability, ..DiskSettings::default() };
        self.disk.or_else(|| self.uses(StepKind::Disk).then_some(default))
    }

    /// Returns the durability of the nodes, which also applies if they keep their data in memory. Default: `fsync`.
    #[must_use]
    pub fn durability(&self) -> DiskDurability {
        self.disk.map_or(self.default_durability, |disk| disk.durability)
    }

    /// Sets the durability of the nodes. Unlike a table `[disk]`, the call does not give the nodes simulated disks.
    pub const fn set_durability(&mut self, durability: DiskDurability) {
        self.default_durability = durability;
        if let Some(disk) = &mut self.disk {
            disk.durability = durability;
        }
    }

    /// Returns true if the scenario has simulated disks or sets the speed of nodes, which only a simulation can do.
    #[must_use]
    pub fn needs_simulation(&self) -> bool {
        self.disk().is_some() || self.simulation.sets_speed() || self.uses(StepKind::Slow)
    }

    /// Returns true if the scenario has a step of this kind, or if its nemesis may generate one.
    #[must_use]
    pub fn uses(&self, kind: StepKind) -> bool {
        let is_of_kind = |step: &ScenarioStep| match step.action {
            ScenarioAction::Links { .. } => kind == StepKind::Links,
            ScenarioAction::Partition(_) => kind == StepKind::Partition,
            ScenarioAction::Block { .. } => kind == StepKind::Block,
            ScenarioAction::Crash { lose_disk, .. } => {
                kind == StepKind::Crash || (lose_disk && kind == StepKind::LoseDisk)
            }
            ScenarioAction::Pause { .. } => kind == StepKind::Pause,
            ScenarioAction::Slow { .. } => kind == StepKind::Slow,
            ScenarioAction::ClockSkew { .. } => kind == StepKind::ClockSkew,
            ScenarioAction::ClockJump { .. } => kind == StepKind::ClockJump,
            ScenarioAction::Ring(_) => kind == StepKind::Ring,
            ScenarioAction::Disk { .. } => kind == StepKind::Disk,
            ScenarioAction::ClearLinks | ScenarioAction::Heal | ScenarioAction::Restart(_) => false,
        };
        self.steps.iter().any(is_of_kind)
            || self.nemesis.as_ref().is_some_and(|nemesis| nemesis.generates(kind))
    }

    /// Returns true if a step changes a node's wall clock.
    #[must_use]
    pub fn changes_clocks(&self) -> bool {
        self.uses(StepKind::ClockSkew) || self.uses(StepKind::ClockJump)
    }

    /// Returns the duration of the experiment.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// Returns the initial faults of all links.
    #[must_use]
    pub fn links(&self) -> &LinkFaults {
        &self.links
    }

    /// Returns true if any link has an [MTU](LinkFaults::mtu) at any time.
    #[must_use]
    pub fn limits_mtu(&self) -> bool {
        self.links.mtu.is_some() || self.link_changes().any(|faults| faults.mtu.is_some())
    }

    /// Returns the link faults that the steps set, in order.
    pub fn link_changes(&self) -> impl Iterator<Item = &LinkFaults> {
        self.steps.iter().filter_map(|step| {
            if let ScenarioAction::Links { faults, .. } = &step.action { Some(faults) } else { None }
        })
    }

    /// Returns the steps, ordered by time. Steps with equal times keep their order in the file.
    #[must_use]
    pub fn steps(&self) -> &[ScenarioStep] {
        &self.steps
    }

    /// Returns the phases in order; they cover the experiment without gaps. A step without a label belongs to
    /// the current phase. If several labels have the same time, the last one wins.
    #[must_use]
    pub fn phases(&self) -> Vec<ScenarioPhase<'_>> {
        let mut starts = BTreeMap::from([(Duration::ZERO, self.phase.as_str())]);
        starts.extend(self.steps.iter().filter_map(|step| Some((step.at, step.phase()?))));
        let ends = starts.keys().copied().skip(1).chain([self.duration]).collect::<Vec<_>>();
        let phases =
            starts.into_iter().zip(ends).map(|((begins, label), ends)| ScenarioPhase { begins, ends, label });
        phases.filter(|phase| phase.begins < phase.ends).collect()
    }

    /// Returns the time at which the last fault ends. From then on, no link is blocked, no node is down or
    /// paused, and no disk has a fault. Convergence is measured from this time.
    ///
    /// Returns `None` if there never was such a fault, or if one is still active at the end. Packet loss,
    /// latency, slow nodes and clock skew do not count.
    #[must_use]
    pub fn last_heal(&self) -> Option<Duration> {
        let mut blocked = false;
        let mut down = BTreeSet::new();
        let mut paused_until = None;
        let mut last_heal = None;
        for step in &self.steps {
            let was_healthy = !blocked && down.is_empty();
            match &step.action {
                ScenarioAction::Partition(_) | ScenarioAction::Block { .. } => blocked = true,
                ScenarioAction::Heal => blocked = false,
                ScenarioAction::Crash { node, .. } => _ = down.insert(node),
                ScenarioAction::Restart(node) => _ = down.remove(node),
                ScenarioAction::Pause { lasting, .. }
                | ScenarioAction::Disk { fault: DiskFault::Io { lasting, .. }, .. } => {
                    paused_until = paused_until.max(Some(step.at + *lasting));
                }
                ScenarioAction::Links { .. }
                | ScenarioAction::Disk { .. }
                | ScenarioAction::ClearLinks
                | ScenarioAction::Slow { .. }
                | ScenarioAction::ClockSkew { .. }
                | ScenarioAction::ClockJump { .. }
                | ScenarioAction::Ring(_) => {}
            }
            match (was_healthy, !blocked && down.is_empty()) {
                (false, true) => last_heal = Some(step.at),
                (_, false) => last_heal = None,
                (true, true) => {}
            }
        }
        if blocked || !down.is_empty() { None } else { last_heal.max(paused_until) }
    }

    /// Returns true if the two nodes were separated at any moment of `when`, by a blocked link in either
    /// direction or by a pause of either node. A link that drops every packet counts as blocked. Lower
    /// packet loss, latency and crashes do not count.
    #[must_use]
    pub fn were_separated(&self, one: &str, other: &str, when: RangeInclusive<Duration>) -> bool {
        let mut plan = FaultPlan::default();
        plan.set_links(&NodeSelector::All, &NodeSelector::All, self.links.clone());
        let is_blocked = |plan: &FaultPlan| {
            [(one, other), (other, one)]
                .into_iter()
                .any(|(from, to)| plan.is_blocked(from, to) || plan.faults(from, to).drop >= 1.0)
        };
        for step in self.steps.iter().take_while(|step| step.at <= *when.end()) {
            // Check the state that applied until this step.
            if step.at >= *when.start() && is_blocked(&plan) {
                return true;
            }
            match &step.action {
                ScenarioAction::Partition(groups) => {
                    plan.partition(groups.iter().map(|group| group.iter().cloned().collect()).collect());
                }
                ScenarioAction::Block { from, to } => plan.block(from, to),
                ScenarioAction::Heal => plan.heal(),
                ScenarioAction::Pause { node, lasting } if node == one || node == other => {
                    if step.at.saturating_add(*lasting) >= *when.start() {
                        return true;
                    }
                }
                ScenarioAction::Links { from, to, faults } => plan.set_links(from, to, faults.clone()),
                ScenarioAction::ClearLinks => plan.clear_links(),
                ScenarioAction::Crash { .. }
                | ScenarioAction::Restart(_)
                | ScenarioAction::Pause { .. }
                | ScenarioAction::Slow { .. }
                | ScenarioAction::Disk { .. }
                | ScenarioAction::ClockSkew { .. }
                | ScenarioAction::ClockJump { .. }
                | ScenarioAction::Ring(_) => {}
            }
        }
        is_blocked(&plan)
    }

    /// Checks that each crash, restart, pause and disk fault is possible, given which nodes are down at its
    /// time.
    fn check_order(&self) -> Result<(), ScenarioError> {
        let mut down = BTreeMap::new();
        for step in &self.steps {
            let is_down = |node: &String| down.get(node).map(|&crashed_line| (node.clone(), crashed_line));
            let problem = match &step.action {
                ScenarioAction::Crash { node, .. } => is_down(node)
                    .map(|(node, crashed_line)| ScenarioProblem::AlreadyCrashed { node, crashed_line }),
                ScenarioAction::Pause { node, .. } => is_down(node)
                    .map(|(node, crashed_line)| ScenarioProblem::PausedWhileDown { node, crashed_line }),
                ScenarioAction::Restart(node) if is_down(node).is_none() => {
                    Some(ScenarioProblem::NotCrashed { node: node.clone() })
                }
                ScenarioAction::Disk { node, fault }
                    if fault.needs_stopped_node() && is_down(node).is_none() =>
                {
                    Some(ScenarioProblem::DiskInUse { node: node.clone() })
                }
                _ => None,
            };
            if let Some(problem) = problem {
                return Err(ScenarioError { line: step.line, problem });
            }
            match &step.action {
                ScenarioAction::Crash { node, .. } => _ = down.insert(node.clone(), step.line),
                ScenarioAction::Restart(node) => _ = down.remove(node),
                _ => {}
            }
        }
        Ok(())
    }
}

impl ScenarioStep {
    /// Returns the step's time, measured from the start of the experiment.
    #[must_use]
    pub fn at(&self) -> Duration {
        self.at
    }

    /// Returns the label of the phase that this step begins, if any.
    #[must_use]
    pub fn phase(&self) -> Option<&str> {
        self.phase.as_deref()
    }

    /// Returns the step's action.
    #[must_use]
    pub fn action(&self) -> &ScenarioAction {
        &self.action
    }
}

impl ScenarioAction {
    /// Returns the node names that the action mentions.
    fn nodes(&self) -> Vec<&str> {
        match self {
            Self::Links { from, to, .. } | Self::Block { from, to } => {
                from.names().chain(to.names()).collect()
            }
            Self::Partition(groups) => groups.iter().flatten().map(String::as_str).collect(),
            Self::Crash { node, .. }
            | Self::Restart(node)
            | Self::Pause { node, .. }
            | Self::Slow { node, .. }
            | Self::Disk { node, .. }
            | Self::ClockSkew { node, .. }
            | Self::ClockJump { node, .. } => vec![node],
            Self::Ring(RingAction { add, join, leave, remove, n: _ }) => {
                add.iter().chain(join).chain(leave).chain(remove).map(String::as_str).collect()
            }
            Self::ClearLinks | Self::Heal => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
