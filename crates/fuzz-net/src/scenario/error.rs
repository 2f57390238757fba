//! Errors from validating a scenario.

use crate::duration::human;
use std::time::Duration;
use thiserror::Error;

/// A validation error in a scenario, and its line.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct ScenarioError {
    /// The 1-based line number.
    pub line: usize,
    /// The problem on that line.
    pub problem: ScenarioProblem,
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
    /// A step's time is after the end of the scenario.
    #[error(
        "the step at {} comes after the end: move it, or make the duration ({}) longer",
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
    #[error("the pause ends at {}, after the end ({}): make it shorter, or the duration longer", human(*ends), human(*duration))]
    PauseAfterEnd {
        /// The time at which the pause would end.
        ends: Duration,
        /// The scenario's duration.
        duration: Duration,
    },
    /// The nemesis's quiet period leaves no time for faults.
    #[error(
        "the quiet at the end ({}) leaves no time for faults: make it shorter, or the duration ({}) longer",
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
    #[error(
        "the nemesis does nothing: give it a rate of links, partition, block, crash, pause, ring, disk, clock_skew or clock_jump"
    )]
    IdleNemesis,
    /// The scenario has both steps and a nemesis, which could conflict.
    #[error("the nemesis on line {nemesis_line} draws all steps: remove it, or the steps")]
    NemesisAndSteps {
        /// The line of the nemesis.
        nemesis_line: usize,
    },
    /// The step has no action.
    #[error(
        "the step does nothing: give it one of links, clear_links, partition, block, heal, crash, restart, pause, \
         clock_skew, clock_jump, ring, disk"
    )]
    NoAction,
    /// The step has more than one action.
    #[error("the step does several things ({}): split it into steps at the same time", actions.join(", "))]
    SeveralActions {
        /// The TOML names of the step's actions.
        actions: Vec<&'static str>,
    },
    /// `heal = false` or `clear_links = false`.
    #[error("`{action} = false` does nothing: write `{action} = true`, or remove the step")]
    DisabledAction {
        /// The field.
        action: &'static str,
    },
    /// A network partition has fewer than two groups.
    #[error("a partition needs at least two groups, such as [[\"a\", \"b\"], [\"c\"]]")]
    TooFewGroups,
    /// A disk fault lacks a required field, or has a field that does not apply to it.
    #[error("{0}")]
    DiskFields(&'static str),
    /// A disk fault that would outlast the experiment.
    #[error("the disk fault ends after the end ({}): make it shorter, or the duration longer", human(*duration))]
    DiskFaultAfterEnd {
        /// The scenario's duration.
        duration: Duration,
    },
    /// A disk fault that needs a stopped node targets a running node.
    #[error("this disk fault needs {node:?} to be down: add a step `crash = {node:?}` before it")]
    DiskInUse {
        /// The node.
        node: String,
    },
    /// A network partition has an empty group.
    #[error("a group of the partition is empty: name its nodes, or remove it")]
    EmptyGroup,
    /// A network partition names a node twice.
    #[error(
        "{node:?} is named twice in the partition: name it once, or leave it out so that it talks to every group"
    )]
    DuplicateNode {
        /// The node.
        node: String,
    },
    /// A node name is empty or is the reserved word `all`.
    #[error("{name:?} cannot be the name of a node (only `from` and `to` take \"all\", by itself)")]
    InvalidNodeName {
        /// The name.
        name: String,
    },
    /// A crash of a node that is down.
    #[error("{node:?} is down since line {crashed_line}: restart it before it can crash again")]
    AlreadyCrashed {
        /// The node.
        node: String,
        /// The line of its crash.
        crashed_line: usize,
    },
    /// A pause of a node that is down.
    #[error("{node:?} is down since line {crashed_line}: restart it before it can pause, or remove the step")]
    PausedWhileDown {
        /// The node.
        node: String,
        /// The line of its crash.
        crashed_line: usize,
    },
    /// A restart of a node that is running.
    #[error("{node:?} is running at this time: crash it before this step, or remove the step")]
    NotCrashed {
        /// The node.
        node: String,
    },
    /// A step that applies to a single node names a region.
    #[error("{region:?} is a region, but this step needs a node: name one of {}", nodes.join(", "))]
    RegionAsNode {
        /// The region's name.
        region: String,
        /// The names of the region's nodes.
        nodes: Vec<String>,
    },
    /// A step names a node that does not exist.
    #[error("there is no node {node:?}: the nodes are {}", known.join(", "))]
    UnknownNode {
        /// The name.
        node: String,
        /// The names of the existing nodes.
        known: Vec<String>,
    },
}
