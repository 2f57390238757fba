//! Owns the timed schedule of faults of an experiment, checked: what is in a [`Scenario`] can be played.
//! Refuses to apply it (see `play`) and to read its TOML (see `wire`).

mod error;
mod shrink;
mod wire;

pub use error::{ScenarioError, ScenarioLoadError, ScenarioProblem};

use crate::clock::ClockOffset;
use crate::disk::{DiskFault, DiskSettings};
use crate::faults::LinkFaults;
use crate::nemesis::{DrawContext, Nemesis};
use crate::plan::FaultPlan;
use crate::selector::NodeSelector;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

/// A schedule of faults, read from TOML.
///
/// ```toml
/// name = "one crash"
/// seed = 7              # fates of packets; 0 if left out
/// members = 3           # how many nodes it wants; any if left out
/// duration = "10s"
/// phase = "healthy"     # what a progress bar shows until the first step; "start" if left out
///
/// [links]               # faults of all links from the start; none if left out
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
/// Every step has exactly one action; [`ScenarioAction`] lists them with their TOML. In their place a [`Nemesis`] draws steps at
/// random. Unknown fields are refused. It serializes to the same form.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Scenario {
    /// A short name, for reports.
    pub name: String,
    /// What the experiment is about.
    pub description: String,
    /// The seed of the links' random streams, for [`FaultTable::new`](crate::FaultTable::new). TOML has no numbers above
    /// 2^63: there they are negative.
    #[serde(serialize_with = "wire::signed")]
    pub seed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<u16>,
    #[serde(with = "crate::duration")]
    duration: Duration,
    phase: String,
    /// If true, a watch and listings of all keys run beside the load, and are checked at the end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub watch: bool,
    links: LinkFaults,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nemesis: Option<Nemesis>,
    #[serde(rename = "step", skip_serializing_if = "Vec::is_empty")]
    steps: Vec<ScenarioStep>,
}

/// The phase in which no fault is drawn.
const QUIET_PHASE: &str = "quiet";

/// One action at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct ScenarioStep {
    at: Duration,
    phase: Option<String>,
    action: ScenarioAction,
    /// Where the scenario says so, for errors found later. Counted from 1.
    line: usize,
}

/// What a step does.
#[derive(Clone, Debug, PartialEq)]
pub enum ScenarioAction {
    /// `links = { from = "all", to = ["a", "b"], latency = "5ms", drop = 0.01 }`: replaces the faults of these links;
    /// `from` and `to` are `"all"` if left out, and faults left out are off.
    Links {
        /// The nodes that send.
        from: NodeSelector,
        /// The nodes they send to.
        to: NodeSelector,
        /// The faults from now on.
        faults: LinkFaults,
    },
    /// `clear_links = true`: removes the faults of all links, those of the start too.
    ClearLinks,
    /// `partition = [["a", "b"], ["c"]]`: cuts all links between the groups, in place of an earlier partition. A node in
    /// no group keeps all its links.
    Partition(Vec<Vec<String>>),
    /// `block = { from = "a", to = ["b", "c"] }`: cuts these links, this way only.
    Block {
        /// The nodes that send.
        from: NodeSelector,
        /// The nodes that no longer hear them.
        to: NodeSelector,
    },
    /// `heal = true`: ends partition and blocks.
    Heal,
    /// `crash = "a"`, or `crash = { node = "a", lose_disk = true }`: stops the node with no goodbye.
    Crash {
        /// The node.
        node: String,
        /// Whether what it had stored is gone, too.
        lose_disk: bool,
    },
    /// `restart = "a"`: starts a crashed node again.
    Restart(String),
    /// `pause = { node = "a", for = "2s" }`: what the node sends and what arrives for it is held this long, and then goes
    /// on its way, as when a machine stops to collect garbage.
    Pause {
        /// The node.
        node: String,
        /// For how long.
        lasting: Duration,
    },
    /// `clock_skew = { node = "a", by = "-300ms" }`: the node's wall clock is off by this much from now on, whatever it
    /// was off by before; `by = "0s"` sets it right.
    ClockSkew {
        /// The node.
        node: String,
        /// How far it is ahead of the true time.
        by: ClockOffset,
    },
    /// `clock_jump = { node = "a", by = "5s" }`: the node's wall clock jumps by this much from where it is.
    ClockJump {
        /// The node.
        node: String,
        /// How far it jumps; backwards if negative.
        by: ClockOffset,
    },
    /// `ring = { join = ["a"], leave = ["b"], remove = ["c"] }`, any of the three: an operator asks for this.
    Ring(RingAction),
    /// `disk = { node = "a", fault = "flip_bit", file = "wal" }` or `disk = { node = "a", fault = "stall", for = "2s" }`:
    /// something happens to the node's simulated disk.
    Disk {
        /// The node.
        node: String,
        /// The fault that is injected.
        fault: DiskFault,
    },
}

/// Which nodes are to own keys from now on, and which no longer. The cluster may refuse, as it may an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RingAction {
    /// They have left or were removed, and come back with an empty disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<String>,
    /// They hand over what they hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leave: Vec<String>,
    /// They do not answer, and are given up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
}

/// A span of an experiment with one label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScenarioPhase<'a> {
    /// When it begins, counted from the start of the experiment.
    pub begins: Duration,
    /// When the next begins, or the experiment ends.
    pub ends: Duration,
    /// What a person reads.
    pub label: &'a str,
}

impl Scenario {
    /// A scenario in which all links have the same faults from start to end.
    #[must_use]
    pub fn steady(name: &str, duration: Duration, links: LinkFaults) -> Self {
        let (name, phase) = (name.to_owned(), name.to_owned());
        Self {
            name,
            description: String::new(),
            seed: 0,
            members: None,
            duration,
            phase,
            watch: false,
            links,
            disk: None,
            nemesis: None,
            steps: Vec::new(),
        }
    }

    /// The same, in which nodes crash at random and come back: so many times a minute, any number of them at once, for so
    /// long on average. The crashes are yet to be [drawn](Self::with_nemesis). Steps are left out.
    #[must_use]
    pub fn with_crashes(self, per_minute: f64, mean_downtime: Duration) -> Self {
        Self { nemesis: Some(Nemesis::crashes_only(per_minute, mean_downtime)), steps: Vec::new(), ..self }
    }

    /// Reads a scenario from its TOML.
    ///
    /// # Errors
    ///
    /// Names the line that is wrong and says what to do about it.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let scenario = wire::parse(text)?;
        scenario.check_order()?;
        Ok(scenario)
    }

    /// Reads a scenario from a file.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or as [`parse`](Self::parse).
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ScenarioLoadError> {
        let path = path.as_ref();
        let text = fs::read_to_string(path)
            .map_err(|source| ScenarioLoadError::Read { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|source| ScenarioLoadError::Invalid { path: path.to_owned(), source })
    }

    /// The same scenario with its nemesis drawn into ordinary steps, for these nodes, and with this seed, which from now on
    /// also decides the fates of packets: written down it is a scenario that replays the run.
    ///
    /// When the quiet begins all that was drawn has ended: links are as at the start, nothing is cut, nobody is down or
    /// paused, all clocks are right. Every fault is a step, and can be [taken out](Self::without_faults).
    ///
    /// A scenario without a nemesis only takes the seed.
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
        // A clock that has jumped twice is set right once.
        drawn.without_faults(&BTreeSet::new())
    }

    /// The scenario in TOML, as [`parse`](Self::parse) reads it.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("every value of a scenario has a form in TOML")
    }

    /// Checks every name the scenario mentions against the nodes there are.
    ///
    /// # Errors
    ///
    /// Names the line, the unknown node and the known ones.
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

    /// The random faults that are yet to be [drawn](Self::with_nemesis).
    #[must_use]
    pub fn nemesis(&self) -> Option<&Nemesis> {
        self.nemesis.as_ref()
    }

    /// The settings of the simulated disks. `None` if the scenario has neither a table `[disk]` nor a disk fault.
    #[must_use]
    pub fn disk(&self) -> Option<DiskSettings> {
        let has_faults = self.nemesis.as_ref().is_some_and(Nemesis::has_disk_faults)
            || self.steps.iter().any(|step| matches!(step.action, ScenarioAction::Disk { .. }));
        self.disk.or_else(|| has_faults.then(DiskSettings::default))
    }

    /// How many nodes it wants; none if any will do.
    #[must_use]
    pub fn members(&self) -> Option<u16> {
        self.members
    }

    /// How long the experiment runs.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// The faults of all links from the start.
    #[must_use]
    pub fn links(&self) -> &LinkFaults {
        &self.links
    }

    /// The steps in the order of their times, those of one time in the order of the file.
    #[must_use]
    pub fn steps(&self) -> &[ScenarioStep] {
        &self.steps
    }

    /// The phases in order, without gaps, from the start to the end. A step without a label belongs to the phase that
    /// is on; of several labels at one time the last counts.
    #[must_use]
    pub fn phases(&self) -> Vec<ScenarioPhase<'_>> {
        let mut starts = BTreeMap::from([(Duration::ZERO, self.phase.as_str())]);
        starts.extend(self.steps.iter().filter_map(|step| Some((step.at, step.phase()?))));
        let ends = starts.keys().copied().skip(1).chain([self.duration]).collect::<Vec<_>>();
        let phases =
            starts.into_iter().zip(ends).map(|((begins, label), ends)| ScenarioPhase { begins, ends, label });
        phases.filter(|phase| phase.begins < phase.ends).collect()
    }

    /// The time at which the last fault ends. From then until the end, no link is cut, no node is down or paused,
    /// and no disk has a fault.
    /// Convergence is measured from here.
    ///
    /// `None` if nothing ever was, or if something still is at the end. Loss, latency and wrong clocks do not count.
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

    /// Whether anything kept two nodes from each other at any moment of `when`: a cut in either direction, or a pause of
    /// either. Loss, latency and crashes do not count.
    #[must_use]
    pub fn were_separated(&self, one: &str, other: &str, when: RangeInclusive<Duration>) -> bool {
        let mut plan = FaultPlan::default();
        let is_blocked = |plan: &FaultPlan| plan.is_blocked(one, other) || plan.is_blocked(other, one);
        for step in self.steps.iter().take_while(|step| step.at <= *when.end()) {
            // What was in force until this step.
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
                ScenarioAction::Links { .. }
                | ScenarioAction::ClearLinks
                | ScenarioAction::Crash { .. }
                | ScenarioAction::Restart(_)
                | ScenarioAction::Pause { .. }
                | ScenarioAction::Disk { .. }
                | ScenarioAction::ClockSkew { .. }
                | ScenarioAction::ClockJump { .. }
                | ScenarioAction::Ring(_) => {}
            }
        }
        is_blocked(&plan)
    }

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
    /// When it happens, counted from the start of the experiment.
    #[must_use]
    pub fn at(&self) -> Duration {
        self.at
    }

    /// The label of the phase it begins, if it begins one.
    #[must_use]
    pub fn phase(&self) -> Option<&str> {
        self.phase.as_deref()
    }

    /// What it does.
    #[must_use]
    pub fn action(&self) -> &ScenarioAction {
        &self.action
    }
}

impl ScenarioAction {
    /// The nodes it names.
    fn nodes(&self) -> Vec<&str> {
        match self {
            Self::Links { from, to, .. } | Self::Block { from, to } => {
                from.names().chain(to.names()).collect()
            }
            Self::Partition(groups) => groups.iter().flatten().map(String::as_str).collect(),
            Self::Crash { node, .. }
            | Self::Restart(node)
            | Self::Pause { node, .. }
            | Self::Disk { node, .. }
            | Self::ClockSkew { node, .. }
            | Self::ClockJump { node, .. } => vec![node],
            Self::Ring(RingAction { join, leave, remove }) => {
                join.iter().chain(leave).chain(remove).map(String::as_str).collect()
            }
            Self::ClearLinks | Self::Heal => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
