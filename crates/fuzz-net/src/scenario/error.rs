//! Errors from validating a scenario.

use std::time::Duration;

use thiserror::Error;

use crate::duration::human;

/// A validation error in a scenario, and its line.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct ScenarioError {
    /// The 1-based line number.
    pub line: usize,
    /// The problem on that line.
    pub problem: ScenarioProblem,
}

impl ScenarioError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        self.problem.hint()
    }
}

/// The kinds of scenario validation error. Most messages include a remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ScenarioProblem {
    /// Invalid TOML, an unknown or missing field, or a value out of range. Holds the TOML parser's message.
    #[error("{0}")]
    Malformed(String),
    /// The scenario's duration is zero.
    #[error("the duration must be longer than 0s")]
    NoDuration,
    /// The scenario's duration exceeds [`Scenario::DURATION_MAX`](crate::Scenario::DURATION_MAX).
    #[error("the duration of {} exceeds the limit of {}", human(*.0), human(crate::Scenario::DURATION_MAX))]
    TooLong(Duration),
    /// The nemesis would draw more faults than this limit.
    #[error("the rates of [nemesis] exceed the limit of {0} faults in one run")]
    TooManyFaults(u32),
    /// A step's time is after the end of the scenario.
    #[error(
        "the step at {} is after the end of the scenario ({})",
        human(*at),
        human(*duration)
    )]
    AfterEnd {
        /// The step's time.
        at: Duration,
        /// The scenario's duration.
        duration: Duration,
    },
    /// A pause would outlast the scenario.
    #[error("the pause ends at {}, after the end of the scenario ({})", human(*ends), human(*duration))]
    PauseAfterEnd {
        /// The time at which the pause would end.
        ends: Duration,
        /// The scenario's duration.
        duration: Duration,
    },
    /// The nemesis's quiet period leaves no time for faults.
    #[error(
        "the quiet period ({}) leaves no time for faults in a scenario of {}",
        human(*quiet),
        human(*duration)
    )]
    QuietTooLong {
        /// The length of the quiet period.
        quiet: Duration,
        /// The scenario's duration.
        duration: Duration,
    },
    /// The nemesis names no kind of fault.
    #[error("[nemesis] does not enable any random faults")]
    IdleNemesis,
    /// The scenario has both steps and a nemesis, which could conflict.
    #[error("steps cannot be combined with the random faults of [nemesis] on line {nemesis_line}")]
    NemesisAndSteps {
        /// The line of the nemesis.
        nemesis_line: usize,
    },
    /// The step has no action.
    #[error("the step has no action")]
    NoAction,
    /// The step has more than one action.
    #[error("the step has several actions ({})", actions.join(", "))]
    SeveralActions {
        /// The TOML names of the step's actions.
        actions: Vec<&'static str>,
    },
    /// `heal = false` or `clear_links = false`.
    #[error("`{action} = false` has no effect")]
    DisabledAction {
        /// The field.
        action: &'static str,
    },
    /// A network partition has fewer than two groups.
    #[error("a network partition needs at least two groups, such as [[\"a\", \"b\"], [\"c\"]]")]
    TooFewGroups,
    /// A disk fault lacks a required field, or has a field that does not apply to it.
    #[error("{0}")]
    DiskFields(&'static str),
    /// A disk fault that would outlast the experiment.
    #[error("the disk fault lasts beyond the end of the scenario ({})", human(*duration))]
    DiskFaultAfterEnd {
        /// The scenario's duration.
        duration: Duration,
    },
    /// A disk fault that needs a stopped node targets a running node.
    #[error("this disk fault requires {node:?} to be down")]
    DiskInUse {
        /// The node.
        node: String,
    },
    /// A network partition has an empty group.
    #[error("the network partition has an empty group")]
    EmptyGroup,
    /// A network partition names a node twice.
    #[error("{node:?} is listed twice in the network partition")]
    DuplicateNode {
        /// The node.
        node: String,
    },
    /// A node name is empty or is the reserved word `all`.
    #[error("invalid node name {name:?}")]
    InvalidNodeName {
        /// The name.
        name: String,
    },
    /// A crash of a node that is down.
    #[error("cannot crash {node:?}: the node already crashed on line {crashed_line}")]
    AlreadyCrashed {
        /// The node.
        node: String,
        /// The line of its crash.
        crashed_line: usize,
    },
    /// A pause of a node that is down.
    #[error("cannot pause {node:?}: the node crashed on line {crashed_line}")]
    PausedWhileDown {
        /// The node.
        node: String,
        /// The line of its crash.
        crashed_line: usize,
    },
    /// A restart of a node that is running.
    #[error("this step requires {node:?} to be down, but the node is running")]
    NotCrashed {
        /// The node.
        node: String,
    },
    /// A step that applies to a single node names a region.
    #[error("{region:?} is a region, but this step needs a node")]
    RegionAsNode {
        /// The region's name.
        region: String,
        /// The names of the region's nodes.
        nodes: Vec<String>,
    },
    /// A step names a node that does not exist.
    #[error("unknown node {node:?}")]
    UnknownNode {
        /// The name.
        node: String,
        /// The names of the existing nodes.
        known: Vec<String>,
    },
}

impl ScenarioProblem {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::AfterEnd { .. } => "move the step, or raise `duration`",
            Self::PauseAfterEnd { .. } => "shorten the pause, or raise `duration`",
            Self::QuietTooLong { .. } => "lower `quiet`, or raise `duration`",
            Self::IdleNemesis => {
                "set a rate for links, partition, block, crash, pause, ring, disk, clock_skew or clock_jump"
            }
            Self::NemesisAndSteps { .. } => "remove either [nemesis] or all steps",
            Self::NoAction => {
                "add one of links, clear_links, partition, block, heal, crash, restart, pause, slow, \
                 clock_skew, clock_jump, ring, disk"
            }
            Self::SeveralActions { .. } => "use one step for each action; steps may have the same time",
            Self::DisabledAction { action } => &format!("write `{action} = true`, or remove the step"),
            Self::DiskFaultAfterEnd { .. } => "shorten the fault, or raise `duration`",
            Self::TooLong(_) => "set a shorter `duration` (--duration)",
            Self::TooManyFaults(_) => "lower `per_minute`, or set a shorter `duration` (--duration)",
            Self::DiskInUse { node } => &format!("add an earlier step with `crash = {node:?}`"),
            Self::EmptyGroup => "add nodes to the group, or remove the group",
            Self::DuplicateNode { .. } => "to let a node reach every group, do not list it",
            Self::InvalidNodeName { .. } => "\"all\" is allowed only as the entire value of `from` or `to`",
            Self::AlreadyCrashed { .. } | Self::PausedWhileDown { .. } => "restart the node first",
            Self::NotCrashed { .. } => "crash the node in an earlier step",
            Self::RegionAsNode { nodes, .. } => &format!("the region's nodes are {}", nodes.join(", ")),
            Self::UnknownNode { known, .. } => &format!("the nodes are {}", known.join(", ")),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}
