//! An experiment's workload flags, their conversion to a workload, and their conversion back to flags for a
//! replay command.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_node::membership::Preset;
use chinwag_observer::history::ConsistencyLevel;
use chinwag_observer::lab::{ClusterShape, ShrunkExperiment};
use chinwag_observer::workload::{
    ArrivalProcess, KeyDistribution, SessionRouting, ValueSize, Workload, WorkloadKeys, WorkloadKeysError,
    YcsbWorkload,
};
use serde_json::{Value as Json, json};

/// The default number of operations per second.
const DEFAULT_RATE: f64 = 500.0;
/// The default number of keys, which is also the number of keys in the preset.
const DEFAULT_RECORDS: u16 = 256;
/// The default fraction of writes that are deletes.
const DEFAULT_DELETE_FRACTION: f64 = 0.03;
/// The customary skew parameter of the Zipf distribution.
const ZIPF_THETA: f64 = 0.99;

/// The flags that define an experiment's workload.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Load")]
pub(crate) struct WorkloadArgs {
    /// Mix of operations: mixed, probe, registers, or one of the YCSB core workloads a, b, c, d and f
    ///
    /// `mixed`: 60% reads and 40% writes, most of which are based on an earlier read.
    ///
    /// `probe`: a write, followed after a varying delay by a read from another session on another node.
    ///
    /// `registers`: 50% reads; the rest are compare-and-sets, writes and deletes. Implies --kind register.
    ///
    /// The YCSB workloads run on preloaded keys. `a`: 50% reads and 50% updates. `b`: 95% reads and 5%
    /// updates. `c`: only reads. `d`: 95% reads of recent keys and 5% inserts. `f`: 50% reads and 50%
    /// read-modify-writes.
    #[arg(long, value_name = "WORKLOAD", default_value_t = OperationMix::Mixed)]
    workload: OperationMix,

    /// Total operations per second across all sessions; for `probe`, write-read pairs per second
    #[arg(long, value_name = "OPS", default_value_t = DEFAULT_RATE)]
    rate: f64,

    /// Arrival process: `poisson` for random intervals between operations, or `fixed` for equal intervals
    #[arg(long, value_name = "ARRIVALS", value_enum, default_value_t = ArrivalsArg::Poisson)]
    arrivals: ArrivalsArg,

    /// Use a closed loop: each session sends its next operation when the previous one completes
    ///
    /// A slow cluster then receives less load, so the results understate its latency.
    #[arg(long, conflicts_with_all = ["rate", "arrivals"])]
    closed: bool,

    /// Think time in a closed loop: the delay between a response and the session's next operation
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "0s", requires = "closed")]
    think: Duration,

    /// Number of concurrent sessions, each with at most one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    sessions: u32,

    /// How a session chooses its node: `pinned` always uses the same node, `roaming` uses each node in turn,
    /// and `nearest` uses the node with the lowest round-trip time
    #[arg(long, value_name = "PLACE", value_enum, default_value_t = SessionsAtArg::Pinned)]
    sessions_at: SessionsAtArg,

    /// Guarantees of every session: causal, or any of read-your-writes, monotonic-reads, monotonic-writes and
    /// writes-follow-reads
    ///
    /// A read that violates one of these guarantees counts as an invariant violation.
    #[arg(long, value_name = "GUARANTEE,...")]
    sessions_guarantee: Option<Guarantees>,

    /// Consistency levels to use, each for an equal share of the operations
    #[arg(long, value_name = "LEVEL,...", value_delimiter = ',', default_value = "one,quorum")]
    levels: Vec<ConsistencyLevel>,

    /// Consistency level for all writes [default: the levels given by --levels]
    #[arg(long, value_name = "LEVEL")]
    write_level: Option<ConsistencyLevel>,

    /// Count only a key's primaries toward the consistency level, not fallbacks (no sloppy quorum)
    #[arg(long)]
    primaries: bool,

    /// Fraction of writes that are deletes, from 0 to 1; only for `mixed` and `registers` [default: 0.03]
    #[arg(long, value_name = "SHARE")]
    deletes: Option<f64>,

    /// Maximum delay between a probe's write and its read; the delays are spread evenly from zero to this
    /// value
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "200ms")]
    probe_until: Duration,

    /// Initial number of keys; at most 256 with the four-node preset
    #[arg(long, value_name = "COUNT", default_value_t = DEFAULT_RECORDS, value_parser = clap::value_parser!(u16).range(1..))]
    records: u16,

    /// Distribution from which keys are chosen [default: latest for workload `d`, otherwise zipfian]
    #[arg(long, value_name = "CHOOSER", value_enum)]
    keys: Option<KeyDistributionArg>,

    /// Choose keys by preference list: `distributed` loads all preference lists equally, and `clustered`
    /// loads only those given by --lists
    #[arg(long, value_name = "PATTERN", value_enum)]
    pattern: Option<KeyPatternArg>,

    /// Zero-based indexes of the preference lists to use with --pattern clustered
    #[arg(long, value_name = "LIST,...", value_delimiter = ',', default_value = "0")]
    lists: Vec<usize>,

    /// Size of written values in bytes, up to 1048576 (1 MiB), or MIN..MAX for uniformly distributed sizes
    /// [default: the shortest unique values]
    #[arg(long, value_name = "BYTES", value_parser = parse_value_bytes)]
    value_bytes: Option<ValueSize>,

    /// Initial period during which the rate rises linearly from zero; excluded from the results
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "0s")]
    ramp: Duration,

    /// Warm-up period after the ramp; excluded from the results
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "0s")]
    warm_up: Duration,
}

/// The mix of operations that `--workload` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperationMix {
    Mixed,
    Probe,
    Registers,
    Ycsb(YcsbWorkload),
}

impl OperationMix {
    const ALL: [(&str, Self); 8] = [
        ("mixed", Self::Mixed),
        ("probe", Self::Probe),
        ("registers", Self::Registers),
        ("a", Self::Ycsb(YcsbWorkload::A)),
        ("b", Self::Ycsb(YcsbWorkload::B)),
        ("c", Self::Ycsb(YcsbWorkload::C)),
        ("d", Self::Ycsb(YcsbWorkload::D)),
        ("f", Self::Ycsb(YcsbWorkload::F)),
    ];

    const fn has_deletes(self) -> bool {
        matches!(self, Self::Mixed | Self::Registers)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ParseOperationMixError {
    #[error(
        "workload e scans ranges of keys; keys have no order here and there are no scans: use c for reads \
         alone, or d for reads with inserts"
    )]
    Scans,
    #[error("write mixed, probe, registers, or a, b, c, d or f for that of YCSB")]
    Unknown,
}

impl FromStr for OperationMix {
    type Err = ParseOperationMixError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "e" {
            return Err(ParseOperationMixError::Scans);
        }
        let found = Self::ALL.iter().find(|(name, _)| *name == text);
        found.map(|(_, mix)| *mix).ok_or(ParseOperationMixError::Unknown)
    }
}

impl fmt::Display for OperationMix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::ALL.iter().find(|(_, mix)| mix == self);
        f.write_str(named.map_or("mixed", |(name, _)| name))
    }
}

/// The values of `--arrivals`: how operations are spaced in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ArrivalsArg {
    Poisson,
    Fixed,
}

/// The values of `--sessions-at`: how a session chooses its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SessionsAtArg {
    Pinned,
    Roaming,
    Nearest,
}

/// The values of `--keys`: the distribution from which keys are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum KeyDistributionArg {
    /// All keys are equally likely
    Uniform,
    /// YCSB's scrambled Zipfian: the most popular of 1000 keys gets about 4% of the operations, and the same
    /// keys are popular in every run
    Zipfian,
    /// Zipf's law with theta 0.99, more skewed than `zipfian`: the most popular of 1000 keys gets about 13%
    /// of the operations
    Zipf,
    /// Recently inserted keys are the most popular, approximately by Zipf's law
    Latest,
    /// 20% of the keys get 80% of the operations
    Hotspot,
    /// A key's popularity decreases exponentially with its distance from the last key
    Exponential,
    /// Keys are used in order, round-robin
    Sequential,
}

/// The values of `--pattern`: how operations are spread over preference lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum KeyPatternArg {
    Distributed,
    Clustered,
}

/// Returns the command-line spelling of an enum value.
fn value_name(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

/// Formats a duration as a single command-line word, such as `1s500ms`.
fn duration_flag(duration_flag: Duration) -> String {
    humantime::format_duration(duration_flag).to_string().replace(' ', "")
}

/// The largest value size, 1 MiB, that nodes accept together with the rest of the request.
const VALUE_BYTES_MAX: u32 = 1 << 20;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("give a number of bytes from 1 to {VALUE_BYTES_MAX}, or two such as 10..1000")]
struct ParseValueSizeError;

fn parse_value_bytes(text: &str) -> Result<ValueSize, ParseValueSizeError> {
    let number =
        |text: &str| text.parse::<u32>().ok().filter(|&bytes| (1..=VALUE_BYTES_MAX).contains(&bytes));
    let sizes = match text.split_once("..") {
        None => number(text).map(ValueSize::Fixed),
        Some((min, max)) => match (number(min), number(max.trim_start_matches('='))) {
            (Some(min), Some(max)) if min <= max => Some(ValueSize::Uniform(min, max)),
            _ => None,
        },
    };
    sizes.ok_or(ParseValueSizeError)
}

/// The workload flags conflict with each other or with the cluster. Nothing was run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkloadArgsError {
    #[error(transparent)]
    Keys(#[from] WorkloadKeysError),
    #[error("the preset has 256 keys: give --members for {0} of them")]
    Records(u16),
    #[error("workload d inserts keys, and the preset has all its keys from the start: give --members")]
    PresetInserts,
    #[error("inserted keys belong to no --pattern: leave it out, or choose another workload than d")]
    PatternInserts,
    #[error("--deletes is of the workloads mixed and registers; the others delete nothing")]
    Deletes,
    #[error("registers are linearizable, by a majority of their owners: leave {0} out")]
    NotForRegisters(&'static str),
}

impl WorkloadArgs {
    /// Whether `--workload registers` was chosen.
    pub(crate) fn is_register_workload(&self) -> bool {
        self.workload == OperationMix::Registers
    }

    /// Adapts the settings to a register bucket, which has only the quorum level. Fails if another level or a
    /// session guarantee was requested.
    pub(crate) fn for_registers(&self) -> Result<Self, WorkloadArgsError> {
        let flags = [
            (
                !matches!(
                    self.levels[..],
                    [ConsistencyLevel::One, ConsistencyLevel::Quorum] | [ConsistencyLevel::Quorum]
                ),
                "--levels",
            ),
            (self.write_level.is_some(), "--write-level"),
            (self.sessions_guarantee.is_some(), "--sessions-guarantee"),
        ];
        match flags.into_iter().find(|(is_given, _)| *is_given) {
            Some((_, flag)) => Err(WorkloadArgsError::NotForRegisters(flag)),
            None => Ok(Self { levels: vec![ConsistencyLevel::Quorum], ..self.clone() }),
        }
    }

    /// Returns the names of the initial keys.
    pub(crate) fn initial_keys(&self, topology: ClusterShape) -> Vec<String> {
        match topology {
            ClusterShape::Preset(Preset::FourNode) => (0..self.records).map(|key| key.to_string()).collect(),
            ClusterShape::Nodes(_) | ClusterShape::Custom { .. } => {
                (0..self.records).map(|key| format!("key{key}")).collect()
            }
        }
    }

    /// Builds the workload for a cluster of `topology`.
    pub(crate) fn workload(&self, topology: ClusterShape, seed: u64) -> Result<Workload, WorkloadArgsError> {
        let is_preset = matches!(topology, ClusterShape::Preset(_));
        if is_preset && self.records > DEFAULT_RECORDS {
            return Err(WorkloadArgsError::Records(self.records));
        }
        if self.workload == OperationMix::Ycsb(YcsbWorkload::D) && is_preset {
            return Err(WorkloadArgsError::PresetInserts);
        }
        if self.workload == OperationMix::Ycsb(YcsbWorkload::D) && self.pattern.is_some() {
            return Err(WorkloadArgsError::PatternInserts);
        }
        if self.deletes.is_some() && !self.workload.has_deletes() {
            return Err(WorkloadArgsError::Deletes);
        }
        let workload = Workload {
            sessions: self.sessions,
            rate: self.rate,
            arrivals: match self.arrivals {
                _ if self.closed => ArrivalProcess::Closed { think: self.think },
                ArrivalsArg::Poisson => ArrivalProcess::Poisson,
                ArrivalsArg::Fixed => ArrivalProcess::Fixed,
            },
            sessions_at: match self.sessions_at {
                SessionsAtArg::Pinned => SessionRouting::Pinned,
                SessionsAtArg::Roaming => SessionRouting::Roaming,
                SessionsAtArg::Nearest => SessionRouting::Nearest,
            },
            levels: self.levels.iter().map(|&level| (level, 1.0)).collect(),
            write_level: self.write_level,
            primaries: self.primaries,
            guarantees: self.sessions_guarantee,
            delete_share: self.deletes.unwrap_or(DEFAULT_DELETE_FRACTION),
            value_bytes: self.value_bytes.unwrap_or_default(),
            ramp: self.ramp,
            warm_up: self.warm_up,
            ..Workload::new(self.key_chooser(topology, seed)?, seed)
        };
        Ok(match self.workload {
            OperationMix::Mixed => workload,
            OperationMix::Registers => Workload { read_share: 0.5, context_share: 0.7, ..workload },
            OperationMix::Probe => Workload { probe: Some(Duration::ZERO..=self.probe_until), ..workload },
            OperationMix::Ycsb(ycsb) => ycsb.apply_to(workload),
        })
    }

    fn key_chooser(&self, topology: ClusterShape, seed: u64) -> Result<WorkloadKeys, WorkloadKeysError> {
        let distribution = match self.key_distribution() {
            KeyDistributionArg::Uniform => KeyDistribution::Uniform,
            KeyDistributionArg::Zipfian => KeyDistribution::Zipfian,
            KeyDistributionArg::Zipf => KeyDistribution::Zipf { theta: ZIPF_THETA, seed },
            KeyDistributionArg::Latest => KeyDistribution::Latest,
            KeyDistributionArg::Hotspot => KeyDistribution::Hotspot,
            KeyDistributionArg::Exponential => KeyDistribution::Exponential,
            KeyDistributionArg::Sequential => KeyDistribution::Sequential,
        };
        let keys = self.initial_keys(topology);
        match (self.pattern, topology) {
            (None, ClusterShape::Preset(_)) => WorkloadKeys::distributed(vec![keys], distribution),
            (None, ClusterShape::Nodes(_) | ClusterShape::Custom { .. }) => {
                WorkloadKeys::records("key", keys.len(), distribution)
            }
            (Some(KeyPatternArg::Distributed), _) => {
                WorkloadKeys::distributed(topology.by_preference_list(&keys), distribution)
            }
            (Some(KeyPatternArg::Clustered), _) => {
                WorkloadKeys::clustered(topology.by_preference_list(&keys), &self.lists, distribution)
            }
        }
    }

    fn key_distribution(&self) -> KeyDistributionArg {
        let default = if self.workload == OperationMix::Ycsb(YcsbWorkload::D) {
            KeyDistributionArg::Latest
        } else {
            KeyDistributionArg::Zipfian
        };
        self.keys.unwrap_or(default)
    }

    /// Returns the settings as name-value pairs, to be recorded with the run.
    pub(crate) fn configuration(&self) -> Vec<(&'static str, Json)> {
        let lists = (self.pattern == Some(KeyPatternArg::Clustered)).then_some(&self.lists);
        vec![
            ("workload", json!(self.workload.to_string())),
            ("sessions", json!(self.sessions)),
            ("sessions_at", json!(value_name(&self.sessions_at))),
            ("sessions_guarantee", json!(self.sessions_guarantee.map(|it| it.to_string()))),
            ("rate", if self.closed { Json::Null } else { json!(self.rate) }),
            ("arrivals", if self.closed { json!("closed") } else { json!(value_name(&self.arrivals)) }),
            ("think_ms", if self.closed { json!(self.think.as_secs_f64() * 1000.0) } else { Json::Null }),
            (
                "delete_share",
                json!(if self.workload.has_deletes() {
                    self.deletes.unwrap_or(DEFAULT_DELETE_FRACTION)
                } else {
                    0.0
                }),
            ),
            ("keys", json!(format!("{}, {}", self.records, value_name(&self.key_distribution())))),
            ("pattern", json!(self.pattern.as_ref().map(value_name))),
            ("lists", json!(lists)),
            ("levels", json!(self.levels)),
            ("write_level", json!(self.write_level)),
            ("primaries", json!(self.primaries)),
            ("value_bytes", json!(self.value_bytes.map(value_bytes_flag))),
            ("ramp_ms", json!(self.ramp.as_secs_f64() * 1000.0)),
            ("warm_up_ms", json!(self.warm_up.as_secs_f64() * 1000.0)),
            ("probe_until_ms", {
                let until = self.probe_until.as_secs_f64() * 1000.0;
                if self.workload == OperationMix::Probe { json!(until) } else { Json::Null }
            }),
        ]
    }

    /// Returns a copy with the session count and operation rate of a [shrunk](ShrunkExperiment) experiment.
    pub(crate) fn as_shrunk(&self, shrunk: &ShrunkExperiment) -> Self {
        Self { rate: shrunk.rate, sessions: shrunk.sessions, ..self.clone() }
    }

    /// Returns the command-line flags that reproduce these settings. Most flags are omitted if they have
    /// their default value.
    pub(crate) fn flags(&self) -> String {
        let mut flags = String::new();
        let mut flag = |given: bool, name: &str, value: String| {
            if given {
                flags.push_str(format!(" --{name} {value}").trim_end());
            }
        };
        flag(!self.closed, "rate", self.rate.to_string());
        flag(true, "sessions", self.sessions.to_string());
        flag(self.workload != OperationMix::Mixed, "workload", self.workload.to_string());
        flag(self.workload == OperationMix::Probe, "probe-until", duration_flag(self.probe_until));
        flag(self.arrivals != ArrivalsArg::Poisson, "arrivals", value_name(&self.arrivals));
        flag(self.closed, "closed --think", duration_flag(self.think));
        flag(self.sessions_at != SessionsAtArg::Pinned, "sessions-at", value_name(&self.sessions_at));
        let guarantee = self.sessions_guarantee.map(|it| it.to_string());
        flag(guarantee.is_some(), "sessions-guarantee", guarantee.unwrap_or_default());
        let levels = self.levels.iter().map(ConsistencyLevel::to_string).collect::<Vec<_>>().join(",");
        flag(levels != "one,quorum", "levels", levels.clone());
        let write_level = self.write_level.map(|it| it.to_string());
        flag(write_level.is_some(), "write-level", write_level.unwrap_or_default());
        flag(self.primaries, "primaries", String::new());
        let deletes = self.deletes.map(|it| it.to_string());
        flag(deletes.is_some(), "deletes", deletes.unwrap_or_default());
        flag(self.records != DEFAULT_RECORDS, "records", self.records.to_string());
        flag(self.keys.is_some(), "keys", self.keys.as_ref().map(value_name).unwrap_or_default());
        flag(self.pattern.is_some(), "pattern", self.pattern.as_ref().map(value_name).unwrap_or_default());
        let lists = self.lists.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        flag(lists != "0", "lists", lists.clone());
        flag(
            self.value_bytes.is_some(),
            "value-bytes",
            self.value_bytes.map(value_bytes_flag).unwrap_or_default(),
        );
        flag(!self.ramp.is_zero(), "ramp", duration_flag(self.ramp));
        flag(!self.warm_up.is_zero(), "warm-up", duration_flag(self.warm_up));
        flags
    }
}

/// Formats value sizes in the syntax of `--value-bytes`.
fn value_bytes_flag(bytes: ValueSize) -> String {
    match bytes {
        ValueSize::Name => String::new(),
        ValueSize::Fixed(bytes) => bytes.to_string(),
        ValueSize::Uniform(min, max) => format!("{min}..{max}"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[command(flatten)]
        load: WorkloadArgs,
    }

    fn parse(flags: &str) -> Result<WorkloadArgs, clap::Error> {
        let words = format!("chinwag {flags}");
        Flags::try_parse_from(words.split_whitespace()).map(|it| it.load)
    }

    const PRESET: ClusterShape = ClusterShape::Preset(Preset::FourNode);

    #[test]
    fn flags_round_trip() {
        let cases = [
            "",
            "--workload a --rate 1000 --arrivals fixed --value-bytes 100",
            "--workload d --records 1000 --value-bytes 10..20",
            "--workload probe --probe-until 1s500ms --levels one,2 --write-level all",
            "--closed --think 5ms --sessions 3 --sessions-at roaming --sessions-guarantee causal --primaries",
            "--keys hotspot --pattern clustered --lists 1,2 --deletes 0.1",
            "--ramp 5s --warm-up 10s --sessions-at nearest --keys latest --pattern distributed",
        ];
        for given in cases {
            let load = parse(given).unwrap();
            let reparsed = parse(&load.flags()).unwrap();
            assert_eq!(reparsed.configuration(), load.configuration(), "{given}: {}", load.flags());
            for flag in given.split_whitespace() {
                assert!(load.flags().contains(flag), "{flag} is missing in {}", load.flags());
            }
        }
        assert_eq!(parse("").unwrap().flags(), " --rate 500 --sessions 64");
    }

    #[test]
    fn invalid_flags_are_rejected_with_alternatives() {
        let error = parse("--workload e").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ValueValidation);
        let text = error.to_string();
        assert!(text.contains("no scans") && text.contains("use c"), "{text}");
        assert!(parse("--workload g").unwrap_err().to_string().contains("mixed, probe"));
        assert!(parse("--closed --rate 5").is_err() && parse("--think 1s").is_err());
        for bytes in ["0", "-1", "20..10", "x", "2000000"] {
            assert!(parse(&format!("--value-bytes={bytes}")).is_err(), "{bytes}");
        }
    }

    #[test]
    fn workload_incompatible_with_cluster_is_rejected() {
        let error =
            |flags: &str, topology| parse(flags).unwrap().workload(topology, 1).unwrap_err().to_string();
        assert!(error("--records 300", PRESET).contains("give --members"));
        assert!(error("--workload d", PRESET).contains("give --members"));
        assert!(error("--workload d --pattern distributed", ClusterShape::Nodes(4)).contains("--pattern"));
        assert!(error("--workload a --deletes 0.1", PRESET).contains("mixed"));
        assert!(error("--pattern clustered --lists 9", PRESET).contains("no preference list 9"));
        parse("--workload d --records 300").unwrap().workload(ClusterShape::Nodes(4), 1).unwrap();
    }

    #[test]
    fn settings_reach_the_workload() {
        let workload = |flags: &str| parse(flags).unwrap().workload(ClusterShape::Nodes(3), 7).unwrap();
        let default = workload("");
        assert_eq!(
            (default.sessions, default.rate, default.read_share, default.delete_share),
            (64, 500.0, 0.6, 0.03)
        );
        assert!(!default.preload && default.probe.is_none() && default.arrivals == ArrivalProcess::Poisson);
        let b = workload("--workload b --ramp 1s --warm-up 2s");
        assert_eq!((b.read_share, b.delete_share, b.preload), (0.95, 0.0, true));
        assert_eq!(b.measured_after(), Duration::from_secs(3));
        assert_eq!(workload("--workload d").insert_share, 1.0);
        let think = Duration::from_millis(3);
        assert_eq!(workload("--closed --think 3ms").arrivals, ArrivalProcess::Closed { think });
    }
}
