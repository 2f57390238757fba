//! The errors in an experiment's settings.

use std::path::PathBuf;

use chinwag_fuzz_net::{Scenario, ScenarioProblem};
use chinwag_history::history::ConsistencyLevel;

use super::RegionProblem;
use crate::workload::{WorkloadError, WorkloadKeysError};

/// A mistake in an experiment file or in an override, and its location. Nothing was run.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{location}: {problem}")]
pub struct SpecError {
    /// The file and line, such as `far.toml, line 3`, or the origin of an override, such as `--rate`.
    pub location: String,
    /// The mistake.
    pub problem: SpecProblem,
}

impl SpecError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        self.problem.hint()
    }
}

/// A setting that contradicts other settings.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct InvalidSetting {
    /// The dotted path of the setting, such as `replication.n`.
    pub path: &'static str,
    /// The contradiction.
    pub problem: SpecProblem,
}

impl InvalidSetting {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        self.problem.hint()
    }
}

/// The kinds of mistake in an experiment's settings.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SpecProblem {
    /// Invalid TOML, an unknown key, or an invalid value. Holds the parser's message.
    #[error("{0}")]
    Malformed(String),
    /// The file is a YCSB workload file.
    #[error("this is a YCSB workload file, not an experiment file")]
    YcsbFile,
    /// A later release has saved the file, with this format version.
    #[error("the file has the format version {0}, which only a later release of chinwag reads")]
    LaterFormat(u32),
    /// The faults are invalid.
    #[error(transparent)]
    Scenario(ScenarioProblem),
    /// The regions are invalid.
    #[error(transparent)]
    Regions(RegionProblem),
    /// The workload is invalid.
    #[error(transparent)]
    Workload(WorkloadError),
    /// A property of a YCSB workload file is invalid, or has no equivalent.
    #[error("{message}")]
    Ycsb {
        /// A description of the problem.
        message: String,
        /// The setting that would replace the property, if there is one.
        setting: Option<&'static str>,
    },
    /// The workload's keys are invalid.
    #[error(transparent)]
    Keys(WorkloadKeysError),
    /// A top-level key does not exist.
    #[error("unknown setting `{key}`, expected one of {}", known.join(", "))]
    UnknownSetting {
        /// The key.
        key: String,
        /// The valid top-level keys.
        known: Vec<&'static str>,
    },
    /// A top-level key belongs in a table.
    #[error("`{key}` belongs in the table [{table}]")]
    Misplaced {
        /// The key.
        key: String,
        /// The table that has this key.
        table: &'static str,
    },
    /// A dotted path leads through a value that is not a table, or beyond the end of a list.
    #[error("`{0}` is not a setting of this experiment")]
    NoSuchPath(String),
    /// Two settings exclude each other.
    #[error("`{0}` and `{1}` cannot be combined")]
    Exclusive(String, String),
    /// A setting has no effect without another one, which is described here.
    #[error("this setting requires {0}")]
    Requires(&'static str),
    /// The link setting with this name has no effect on the TCP connections of another store.
    #[error("`{0}` has no effect on the TCP connections between the servers of another store")]
    NotForTcp(&'static str),
    /// A list has this value twice.
    #[error("{0} is listed twice")]
    Duplicate(String),
    /// The replication factor exceeds the number of nodes.
    #[error("a replication factor of {n} needs {n} nodes, but the cluster has {nodes}")]
    TooFewNodes {
        /// The replication factor.
        n: u8,
        /// The number of nodes.
        nodes: usize,
    },
    /// A run on chinwag uses a consistency level that only another store can have.
    #[error(
        "invalid consistency level `{0}`: expected one, quorum, all, local_one, local_quorum, each_quorum, or \
         a number from 1 to 255"
    )]
    UnknownLevel(ConsistencyLevel),
    /// R or W exceeds the replication factor.
    #[error("a request cannot wait for {required} replicas, because the replication factor is {n}")]
    TooFewReplicas {
        /// R or W.
        required: u8,
        /// The replication factor.
        n: u8,
    },
    /// The workload needs keys that the four-node preset does not have.
    #[error("the four-node preset has only the keys 0 to 255")]
    PresetKeys,
    /// Only this many keys fit the key pattern.
    #[error("only {0} keys match the key placement pattern (--pattern)")]
    TooFewKeys(usize),
    /// The ramp and the warm-up cover the whole run.
    #[error("the ramp and the warm-up take up the whole run and leave no time to measure")]
    NothingMeasured,
    /// The setting does not apply to registers.
    #[error("this setting does not apply to linearizable registers")]
    NotForRegisters,
    /// The setting applies only to the chinwag nodes that an experiment starts.
    #[error("this setting applies only to chinwag nodes that the experiment starts")]
    NotForExternalStores,
    /// The setting uses a feature of chinwag in the model of another store.
    #[error(
        "the model of another store has no bounded reads, session guarantees, registers, counters or sets"
    )]
    NotForModels,
    /// The file of a store's model cannot be read, or is invalid.
    #[error("cannot use the model {}: {reason}", path.display())]
    Model {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The experiment uses a step or a setting that the model of a store does not cover.
    #[error("the model {model} does not cover {what}, so its figures would be wrong")]
    NotModelled {
        /// The model's name.
        model: String,
        /// The kind of step, or the setting.
        what: String,
    },
    /// A swept setting also decides whether quorums are strict.
    #[error(
        "this sweep would compare strict with sloppy quorums, because some values of `{0}` make quorums strict"
    )]
    SweptStrictness(&'static str),
    /// A swept setting has no list of values.
    #[error("`{0}` needs a list of one or more values to sweep over, such as [1, 2]")]
    NoSweepValues(String),
    /// Every combination of a sweep's values is impossible.
    #[error(
        "the sweep has no valid combination of settings: `n` must not exceed `nodes`, and `r` and \
        `write_consistency` must not exceed `n`"
    )]
    NoValidCombination,
    /// A sweep has more combinations than this limit.
    #[error("the sweep has more than {0} combinations")]
    TooManyCombinations(usize),
    /// A wait of the workload is longer than any run.
    #[error("the time exceeds the limit of {}", humantime::format_duration(Scenario::DURATION_MAX))]
    WaitTooLong,
    /// The rate and the duration give more requests than this limit.
    #[error("the rate and the duration exceed the limit of {0} requests in one run")]
    TooManyRequests(u32),
    /// The records and the value size give more data than this limit, in GiB.
    #[error("the records and their values exceed the limit of {0} GiB")]
    TooMuchData(u64),
}

impl SpecProblem {
    /// Attributes the problem to the setting at `path`.
    pub(super) const fn at(self, path: &'static str) -> InvalidSetting {
        InvalidSetting { path, problem: self }
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Scenario(problem) => return problem.hint(),
            Self::Regions(problem) => return problem.hint(),
            Self::Workload(error) => return error.hint(),
            Self::Ycsb { setting: Some(key), .. } => &format!("replace the property with --set {key}=VALUE"),
            // Results group some settings under `scenario`, and give durations as numbers of milliseconds.
            Self::UnknownSetting { key, .. } if key == "scenario" => "omit `scenario.` from the name",
            Self::UnknownSetting { key, .. } if key.ends_with("_ms") => {
                "omit `_ms` from the name, and give the value a unit, such as `100ms`"
            }
            Self::YcsbFile => {
                "pass the file with --workload, as in `chinwag experiment run quiet --workload FILE`"
            }
            Self::NoSuchPath(_) => "the entries of a list are numbered from 0",
            Self::Exclusive(..) => "remove one of the two settings",
            Self::TooFewNodes { .. } => "raise `nodes` (--nodes)",
            Self::TooFewReplicas { n, .. } => &format!("choose 1 to {n}, or raise `n` (--n)"),
            Self::PresetKeys => "remove `preset` to use a trace, inserts or more records",
            Self::TooFewKeys(_) => "lower `records` (--records)",
            Self::NothingMeasured => "shorten them, or raise `duration` (--duration)",
            Self::NotForRegisters => "remove the setting, or use another bucket kind",
            Self::NotForModels => "remove the setting, or run without --like and --timestamps",
            Self::Model { .. } => "choose garage, couchdb or cassandra, or a file as in docs/how-to/like.md",
            Self::NotModelled { .. } => "change the experiment, or measure the real store with --store",
            Self::SweptStrictness(_) => "add --strict, so that only the swept mechanism changes",
            Self::NotForExternalStores | Self::NotForTcp(_) => "remove the setting, or run without --store",
            Self::TooManyRequests(_) => "lower `rate` (--rate) or `duration` (--duration)",
            Self::TooMuchData(_) => "lower `records` (--records) or `value_bytes` (--value-bytes)",
            Self::TooManyCombinations(_) => "remove some values",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}
