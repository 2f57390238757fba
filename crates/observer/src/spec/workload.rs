//! The `[workload]` table, and its conversion to a [`Workload`].

use std::path::PathBuf;
use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_fuzz_net::Scenario;
use chinwag_history::history::Region;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value as Json, json};

use super::error::{InvalidSetting, SpecProblem};
use super::values::{
    integer, number_in, parsed_list, parsed_list_schema, parsed_schema, some_displayed, some_fraction,
    some_integer, some_parsed, time_up_to,
};
use crate::experiment::{ClusterShape, WorkloadDataType};
use crate::workload::{
    ArrivalProcess, KeyDistribution, SessionRouting, TraceReplay, ValueSize, Workload, WorkloadError,
    WorkloadKeys, WritesUntil, YcsbWorkload,
};

/// The number of keys of the four-node preset, which is also the default number of keys.
const PRESET_KEYS: u32 = 256;
/// The prefix of the keys on an MD5 ring.
const KEY_PREFIX: &str = "key";
/// The number of key names that are searched for keys on particular preference lists.
const CANDIDATE_KEYS: u32 = 4096;
/// The customary skew parameter of the Zipf distribution.
const ZIPF_THETA: f64 = 0.99;
/// The maximum number of requests that the rate and the duration of a run may give.
const REQUESTS_MAX: u32 = 1_000_000_000;
/// The maximum size of one value of every record, in GiB.
const DATA_GIB_MAX: u64 = 64;

/// The requests that clients send.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkloadSpec {
    /// Mix of operations: mixed, probe, registers, counters, sets, a YCSB workload (a to f, or ycsb), or the
    /// path of a YCSB workload file. Default: mixed.
    ///
    /// `mixed`: 60% reads and 40% writes. Most writes read their key first.
    ///
    /// `probe`: one client writes a key. After a varying delay, a second client reads that key through
    /// another node.
    ///
    /// `registers`: 50% reads; the rest are compare-and-sets, writes and deletes. Implies the kind `register`.
    ///
    /// `counters`: 50% reads and 50% increments. Implies the kind `typed`.
    ///
    /// `sets`: 50% reads; the rest add or remove members. Implies the kind `typed`.
    ///
    /// The YCSB workloads run on preloaded keys. `a`: 50% reads and 50% updates. `b`: 95% reads and 5%
    /// updates. `c`: only reads. `d`: 95% reads of recent keys and 5% inserts. `e`: 95% scans of up to 100 keys
    /// and 5% inserts. `f`: 50% reads and 50% read-modify-writes. `ycsb`: a custom mix, which equals `b`
    /// unless other settings change its fractions.
    ///
    /// A YCSB workload file selects `ycsb`, and supplies the defaults of other settings (see
    /// docs/reference/workloads.md). A path in an experiment file is relative to that file.
    #[schemars(with = "String")]
    pub workload: OperationMix,
    /// Fraction of operations that are reads, from 0 to 1. Default: the fraction of the mix.
    ///
    /// A read-modify-write counts as a write, although it begins with a read. A run can therefore send more
    /// reads than this fraction suggests. The workload `a` has no read-modify-writes.
    #[serde(deserialize_with = "some_fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub reads: Option<f64>,
    /// Fraction of writes that are deletes, from 0 to 1; only for `mixed`, `registers` and `sets`. Default:
    /// 0.03, or 0.4 for `sets`.
    #[serde(deserialize_with = "some_fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub deletes: Option<f64>,
    /// Fraction of writes that insert a new key, from 0 to 1; only for YCSB workloads. Default: 1 for `d` and
    /// `e`, otherwise 0.
    #[serde(deserialize_with = "some_fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub inserts: Option<f64>,
    /// Fraction of the writes to existing keys that read the key first, from 0 to 1; only for YCSB workloads.
    /// Default: 1 for `f`, otherwise 0.
    #[serde(deserialize_with = "some_fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub read_modify_writes: Option<f64>,
    /// Fraction of reads that are scans, from 0 to 1; only for YCSB workloads. Default: 1 for `e`, otherwise 0.
    #[serde(deserialize_with = "some_fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub scans: Option<f64>,
    /// Maximum number of keys in a scan, from 1 to 1000; only for YCSB workloads. Default: 100.
    #[serde(deserialize_with = "some_integer::<_, _, 1, 1000>")]
    #[schemars(range(min = 1, max = 1000))]
    pub scan_length: Option<u16>,
    /// Operations per second across all clients; for `probe`, write-read pairs per second. Default: 500.
    #[serde(deserialize_with = "rate")]
    pub rate: f64,
    /// Arrival process: poisson, fixed or closed. Default: poisson.
    ///
    /// `poisson` and `fixed` are open loops: operations are scheduled at the configured rate, at random
    /// intervals with `poisson` and at equal intervals with `fixed`. With `closed` (a closed loop), each
    /// client sends its next operation when the previous one completes, and the rate is ignored. A slow
    /// cluster then receives less load, so the results understate its latency.
    pub arrivals: Arrivals,
    /// Think time in a closed loop: the delay between a response and the next operation. Default: 0s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub think: Duration,
    /// Number of clients, which limits concurrency only in a closed loop. Default: 64, or the clients of a trace.
    #[serde(deserialize_with = "integer::<_, _, 1, 1_000_000>")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub clients: u32,
    /// How a client chooses its node: failover, pinned, roaming, random, nearest, first_replica or
    /// random_replica. Default: failover.
    ///
    /// `failover` uses one node until that node fails. `pinned` uses one node even while that node is down.
    /// `roaming` uses each node in turn, `random` chooses a random node for each request, and `nearest` uses
    /// the node with the lowest round-trip time.
    ///
    /// Each client sits beside one node. A request to another node also takes the latency of the link between the two.
    pub routing: SessionRouting,
    /// Session guarantees of every client: causal, or any of read-your-writes, monotonic-reads, monotonic-writes and
    /// writes-follow-reads.
    ///
    /// A read that violates one of these guarantees counts as an invariant violation.
    #[serde(serialize_with = "some_displayed", deserialize_with = "some_parsed")]
    #[schemars(schema_with = "parsed_list_schema")]
    pub guarantee: Option<Guarantees>,
    /// How long a client waits for a response, from 1ms to 10s. Default: 1s.
    #[serde(serialize_with = "humantime_serde::serialize", deserialize_with = "timeout")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Maximum delay between a probe's write and its read. Default: 200ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub probe_until: Duration,
    /// Initial number of keys, up to 1000000, or up to 256 with the four-node preset. Default: 256.
    #[serde(deserialize_with = "integer::<_, _, 1, 1_000_000>")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub records: u32,
    /// Distribution of keys: uniform, zipfian, zipf, latest, hotspot, exponential or sequential. Default: latest
    /// for the workload `d`, otherwise zipfian.
    ///
    /// `zipfian` is YCSB's scrambled Zipfian distribution. `zipf` follows Zipf's law with the exponent 0.99,
    /// and is more skewed.
    pub keys: Option<KeyChoice>,
    /// Choose keys by preference list: distributed, clustered, different_lists or same_list.
    ///
    /// A key's preference list is the ordered list of nodes that store the key. `distributed` sends the same
    /// load to every preference list. `clustered` uses only keys whose preference list is selected by the
    /// setting `lists`. `different_lists` spreads the keys over as many preference lists as possible.
    /// `same_list` uses keys that all have the same preference list.
    pub pattern: Option<KeyPattern>,
    /// Zero-based indexes of the preference lists for the pattern `clustered`. Default: 0.
    #[serde(deserialize_with = "parsed_list")]
    #[schemars(schema_with = "parsed_list_schema")]
    pub lists: Vec<usize>,
    /// Size of written values in bytes, up to 1048576, or MIN..MAX for uniformly distributed sizes. Default: the
    /// shortest unique values.
    #[serde(serialize_with = "some_displayed", deserialize_with = "some_parsed")]
    #[schemars(schema_with = "parsed_schema")]
    pub value_bytes: Option<ValueSize>,
    /// Initial period during which the rate rises linearly from zero; excluded from the results. Default: 0s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ramp: Duration,
    /// Warm-up period after the ramp; excluded from the results. Default: 0s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub warm_up: Duration,
    /// When writes stop: end or last_heal. Default: end.
    ///
    /// With `last_heal`, writes stop when the last fault is healed, and the rest of the run has only reads.
    /// No later write can then hide a lost one from the final checks, but the rate of stale reads is lower.
    pub writes_until: Option<WritesUntil>,
    /// CSV file of requests to replay instead of generated operations.
    ///
    /// The file has the columns time, operation and key, and optionally client and size, or is in the format
    /// of Twitter's cache traces (see docs/how-to/traces.md). A path in an experiment file is relative to
    /// that file. The duration defaults to the length of the trace.
    pub trace: Option<PathBuf>,
    /// Speed of the replay: 2 is twice as fast as the trace, and 0.5 is half as fast. Default: 1.
    #[serde(deserialize_with = "trace_speed")]
    pub trace_speed: f64,
    /// The validated `trace` at `trace_speed`. Resolving an experiment file sets this field.
    #[serde(skip)]
    pub replay: Option<TraceReplay>,
}

impl Default for WorkloadSpec {
    fn default() -> Self {
        Self {
            workload: OperationMix::Mixed,
            reads: None,
            deletes: None,
            inserts: None,
            read_modify_writes: None,
            scans: None,
            scan_length: None,
            rate: 500.0,
            arrivals: Arrivals::Poisson,
            think: Duration::ZERO,
            clients: 64,
            routing: SessionRouting::Failover,
            guarantee: None,
            timeout: Workload::DEFAULT_TIMEOUT,
            probe_until: Duration::from_millis(200),
            records: PRESET_KEYS,
            keys: None,
            pattern: None,
            lists: vec![0],
            value_bytes: None,
            ramp: Duration::ZERO,
            warm_up: Duration::ZERO,
            writes_until: None,
            trace: None,
            trace_speed: 1.0,
            replay: None,
        }
    }
}

fn rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.001, 1e7)
}

fn timeout<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    time_up_to(deserializer, Duration::from_secs(10))
}

fn trace_speed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.001, 1e6)
}

/// A mix of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationMix {
    /// 60% reads and 40% writes, most of which read their key first.
    Mixed,
    /// A write, followed after a varying delay by a read from another session.
    Probe,
    /// Reads, compare-and-sets, writes and deletes of linearizable registers.
    Registers,
    /// Reads and increments of counters.
    Counters,
    /// Reads of sets, and adds and removes of their members.
    Sets,
    /// YCSB workload A: 50% reads and 50% updates.
    A,
    /// YCSB workload B: 95% reads and 5% updates.
    B,
    /// YCSB workload C: only reads.
    C,
    /// YCSB workload D: 95% reads of recent keys and 5% inserts.
    D,
    /// YCSB workload E: 95% scans of up to 100 keys and 5% inserts.
    E,
    /// YCSB workload F: 50% reads and 50% read-modify-writes.
    F,
    /// A YCSB workload with custom fractions, which default to those of workload B.
    Ycsb,
}

impl OperationMix {
    /// Returns the type of the keys, if the mix needs a typed bucket.
    pub(super) const fn data_type(self) -> Option<WorkloadDataType> {
        match self {
            Self::Counters => Some(WorkloadDataType::Counter),
            Self::Sets => Some(WorkloadDataType::Set),
            _ => None,
        }
    }

    /// Returns true if the mix is a YCSB workload.
    const fn is_ycsb(self) -> bool {
        matches!(self, Self::A | Self::B | Self::C | Self::D | Self::E | Self::F | Self::Ycsb)
    }
}

/// How operations are spaced in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Arrivals {
    /// An open loop with exponentially distributed intervals.
    Poisson,
    /// An open loop with equal intervals.
    Fixed,
    /// A closed loop.
    Closed,
}

/// The distribution from which keys are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyChoice {
    /// All keys are equally likely.
    Uniform,
    /// YCSB's scrambled Zipfian: the most popular of 1000 keys gets about 4% of the operations.
    Zipfian,
    /// Zipf's law with theta 0.99: the most popular of 1000 keys gets about 13% of the operations.
    Zipf,
    /// Recently inserted keys are the most popular.
    Latest,
    /// 20% of the keys get 80% of the operations.
    Hotspot,
    /// A key's popularity decreases exponentially with its distance from the last key.
    Exponential,
    /// Keys are used in order, round-robin.
    Sequential,
}

/// How operations are spread over preference lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyPattern {
    /// Every preference list that has a record gets the same share of the operations.
    Distributed,
    /// Only the records on the chosen preference lists are used.
    Clustered,
    /// The records are named so that they lie on as many preference lists as possible.
    DifferentLists,
    /// The records are named so that they all lie on one preference list.
    SameList,
}

impl WorkloadSpec {
    /// Returns the initial keys, and the workload with its default consistency levels.
    pub(super) fn build(
        &self,
        shape: ClusterShape,
        regions: &[Region],
        duration: Duration,
        seed: u64,
    ) -> Result<(Vec<String>, Workload), InvalidSetting> {
        self.check(shape)?;
        self.check_size(duration)?;
        let (keys, base) = if let Some(replay) = &self.replay {
            replay
                .workload(duration, seed)
                .map_err(|error| SpecProblem::Workload(error).at("workload.trace"))?
        } else {
            let keys = self.initial_keys(shape, regions)?;
            let chooser = self.key_chooser(&keys, shape, regions, seed)?;
            (keys, Workload::new(chooser, seed))
        };
        let common = Workload {
            clients: self.clients,
            rate: self.rate,
            arrivals: match self.arrivals {
                Arrivals::Poisson => ArrivalProcess::Poisson,
                Arrivals::Fixed => ArrivalProcess::Fixed,
                Arrivals::Closed => ArrivalProcess::Closed { think: self.think },
            },
            routing: self.routing,
            guarantee: self.guarantee,
            timeout: self.timeout,
            value_bytes: self.value_bytes.unwrap_or_default(),
            ramp: self.ramp,
            warm_up: self.warm_up,
            writes_until: self.writes_until.unwrap_or(base.writes_until),
            ..base
        };
        let mut workload = match self.workload {
            OperationMix::Mixed => common,
            OperationMix::Registers => Workload { reads: 0.5, context_share: 0.7, ..common },
            OperationMix::Counters => Workload { reads: 0.5, deletes: 0.0, context_share: 0.0, ..common },
            OperationMix::Sets => Workload { reads: 0.5, deletes: 0.4, context_share: 0.0, ..common },
            OperationMix::Probe => {
                let probe = Some(Duration::ZERO..=self.probe_until);
                Workload { probe, reads: 0.5, deletes: 0.0, ..common }
            }
            OperationMix::A => YcsbWorkload::A.apply_to(common),
            OperationMix::B | OperationMix::Ycsb => YcsbWorkload::B.apply_to(common),
            OperationMix::C => YcsbWorkload::C.apply_to(common),
            OperationMix::D => YcsbWorkload::D.apply_to(common),
            OperationMix::E => YcsbWorkload::E.apply_to(common),
            OperationMix::F => YcsbWorkload::F.apply_to(common),
        };
        workload.reads = self.reads.unwrap_or(workload.reads);
        workload.deletes = self.deletes.unwrap_or(workload.deletes);
        workload.insert_share = self.inserts.unwrap_or(workload.insert_share);
        workload.read_modify_writes = self.read_modify_writes.unwrap_or(workload.read_modify_writes);
        workload.scans = self.scans.unwrap_or(workload.scans);
        workload.scan_ahead_max = self.scan_length.map_or(workload.scan_ahead_max, |it| it.saturating_sub(1));
        workload.clone().plan().map_err(|error| {
            let path = match error {
                WorkloadError::TooManySessions | WorkloadError::NoReader => "workload.clients",
                _ => "workload.workload",
            };
            SpecProblem::Workload(error).at(path)
        })?;
        Ok((keys, workload))
    }

    /// Checks the limits of the waits, of the data, and of the number of requests in a run of `duration`.
    fn check_size(&self, duration: Duration) -> Result<(), InvalidSetting> {
        for (path, wait) in [("workload.think", self.think), ("workload.probe_until", self.probe_until)] {
            if wait > Scenario::DURATION_MAX {
                return Err(SpecProblem::WaitTooLong.at(path));
            }
        }
        if let Some(ValueSize::Fixed(bytes) | ValueSize::Uniform(bytes, _)) = self.value_bytes
            && u64::from(self.records) * u64::from(bytes) > DATA_GIB_MAX << 30
        {
            return Err(SpecProblem::TooMuchData(DATA_GIB_MAX).at("workload.value_bytes"));
        }
        let has_rate = self.trace.is_none() && self.arrivals != Arrivals::Closed;
        if has_rate && self.rate * duration.as_secs_f64() > f64::from(REQUESTS_MAX) {
            return Err(SpecProblem::TooManyRequests(REQUESTS_MAX).at("workload.rate"));
        }
        Ok(())
    }

    fn has_inserts(&self) -> bool {
        self.inserts.map_or(matches!(self.workload, OperationMix::D | OperationMix::E), |share| share > 0.0)
    }

    /// Returns true if some reads are scans.
    pub(super) fn has_scans(&self) -> bool {
        self.scans.map_or(self.workload == OperationMix::E, |share| share > 0.0)
    }

    /// Rejects the settings that would have no effect, or that the cluster cannot serve.
    fn check(&self, shape: ClusterShape) -> Result<(), InvalidSetting> {
        let is_preset = matches!(shape, ClusterShape::Preset(..));
        if is_preset && (self.records > PRESET_KEYS || self.trace.is_some() || self.has_inserts()) {
            return Err(SpecProblem::PresetKeys.at("topology.preset"));
        }
        if self.pattern.is_some() && self.has_inserts() {
            return Err(SpecProblem::Requires("a workload without inserts").at("workload.pattern"));
        }
        for (path, is_set) in [
            ("workload.inserts", self.inserts.is_some()),
            ("workload.read_modify_writes", self.read_modify_writes.is_some()),
            ("workload.scans", self.scans.is_some()),
            ("workload.scan_length", self.scan_length.is_some()),
        ] {
            if is_set && !self.workload.is_ycsb() {
                return Err(SpecProblem::Requires("a YCSB workload").at(path));
            }
        }
        if self.deletes.is_some()
            && !matches!(self.workload, OperationMix::Mixed | OperationMix::Registers | OperationMix::Sets)
        {
            return Err(
                SpecProblem::Requires("the workload `mixed`, `registers` or `sets`").at("workload.deletes")
            );
        }
        if self.workload == OperationMix::Counters {
            let not_counters = SpecProblem::Requires("a workload other than `counters`");
            if self.guarantee.is_some() {
                return Err(not_counters.at("workload.guarantee"));
            }
            if self.value_bytes.is_some() {
                return Err(not_counters.at("workload.value_bytes"));
            }
        }
        if self.reads.is_some() && self.workload == OperationMix::Probe {
            return Err(SpecProblem::Requires("a workload other than `probe`").at("workload.reads"));
        }
        if self.trace.is_none() && self.trace_speed != 1.0 {
            return Err(SpecProblem::Requires("`trace` (--trace)").at("workload.trace_speed"));
        }
        if !self.think.is_zero() && self.arrivals != Arrivals::Closed {
            return Err(SpecProblem::Requires("`arrivals = \"closed\"` (--closed)").at("workload.think"));
        }
        Ok(())
    }

    fn initial_keys(&self, shape: ClusterShape, regions: &[Region]) -> Result<Vec<String>, InvalidSetting> {
        let records = self.records as usize;
        let candidates = || shape.by_preference_list(&key_names(shape, CANDIDATE_KEYS), regions);
        let mut keys = match self.pattern {
            None | Some(KeyPattern::Distributed | KeyPattern::Clustered) => key_names(shape, self.records),
            Some(KeyPattern::SameList) => candidates().into_iter().max_by_key(Vec::len).unwrap_or_default(),
            Some(KeyPattern::DifferentLists) => {
                // Adjacent lists share their first primary, so a few keys take lists that are far apart.
                let lists = candidates();
                let stride = (lists.len() / records).max(1);
                let round = |index| lists.iter().step_by(stride).filter_map(move |list| list.get(index));
                (0..records).flat_map(round).cloned().collect()
            }
        };
        if keys.len() < records {
            return Err(SpecProblem::TooFewKeys(keys.len()).at("workload.pattern"));
        }
        keys.truncate(records);
        Ok(keys)
    }

    fn key_chooser(
        &self,
        keys: &[String],
        shape: ClusterShape,
        regions: &[Region],
        seed: u64,
    ) -> Result<WorkloadKeys, InvalidSetting> {
        let distribution = match self.key_choice() {
            KeyChoice::Uniform => KeyDistribution::Uniform,
            KeyChoice::Zipfian => KeyDistribution::Zipfian,
            KeyChoice::Zipf => KeyDistribution::Zipf { theta: ZIPF_THETA, seed },
            KeyChoice::Latest => KeyDistribution::Latest,
            KeyChoice::Hotspot => KeyDistribution::Hotspot,
            KeyChoice::Exponential => KeyDistribution::Exponential,
            KeyChoice::Sequential => KeyDistribution::Sequential,
        };
        let chooser = match self.pattern {
            None if self.has_inserts() => WorkloadKeys::records(KEY_PREFIX, keys.len(), distribution),
            None | Some(KeyPattern::DifferentLists | KeyPattern::SameList) => {
                WorkloadKeys::distributed(vec![keys.to_vec()], distribution)
            }
            Some(KeyPattern::Distributed) => {
                WorkloadKeys::distributed(shape.by_preference_list(keys, regions), distribution)
            }
            Some(KeyPattern::Clustered) => {
                WorkloadKeys::clustered(shape.by_preference_list(keys, regions), &self.lists, distribution)
            }
        };
        chooser.map_err(|error| SpecProblem::Keys(error).at("workload.lists"))
    }

    fn key_choice(&self) -> KeyChoice {
        self.keys.unwrap_or(if self.workload == OperationMix::D {
            KeyChoice::Latest
        } else {
            KeyChoice::Zipfian
        })
    }

    /// Returns the settings that a run records. `workload` was built from these settings.
    pub(super) fn configuration(&self, workload: &Workload) -> Vec<(&'static str, Json)> {
        let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
        let is_closed = self.arrivals == Arrivals::Closed;
        let mut settings = vec![
            ("clients", json!(self.clients)),
            ("routing", json!(self.routing)),
            ("guarantee", json!(self.guarantee.map(|it| it.to_string()))),
            ("timeout_ms", json!(milliseconds(self.timeout))),
            ("value_bytes", json!(self.value_bytes.map(|it| it.to_string()))),
            ("warm_up_ms", json!(milliseconds(self.warm_up))),
            ("writes_until", json!(workload.writes_until)),
        ];
        if let Some(trace) = self.replay.as_ref().map(TraceReplay::file) {
            settings.extend([
                ("workload", json!("trace")),
                ("trace", json!(trace.path().file_name().unwrap_or_default().to_string_lossy())),
                ("trace_rows", json!(trace.rows())),
                ("trace_sha256", json!(trace.sha256())),
                ("trace_speed", json!(self.trace_speed)),
            ]);
            return settings;
        }
        settings.extend([
            ("workload", json!(self.workload)),
            ("rate", json!((!is_closed).then_some(self.rate))),
            ("arrivals", json!(self.arrivals)),
            ("think_ms", json!(is_closed.then(|| milliseconds(self.think)))),
            ("reads", json!(workload.reads)),
            ("deletes", json!(workload.deletes)),
            ("records", json!(self.records)),
            ("keys", json!(self.key_choice())),
            ("pattern", json!(self.pattern)),
            ("lists", json!((self.pattern == Some(KeyPattern::Clustered)).then_some(&self.lists))),
            ("ramp_ms", json!(milliseconds(self.ramp))),
            ("probe_until_ms", json!(workload.probe.as_ref().map(|delays| milliseconds(*delays.end())))),
        ]);
        if self.workload.is_ycsb() {
            settings.extend([
                ("inserts", json!(workload.insert_share)),
                ("read_modify_writes", json!(workload.read_modify_writes)),
                ("scans", json!(workload.scans)),
                ("scan_length", json!(self.has_scans().then_some(workload.scan_ahead_max + 1))),
            ]);
        }
        settings
    }
}

/// Returns the first `count` keys of a cluster, or all keys of a preset that has fewer.
fn key_names(shape: ClusterShape, count: u32) -> Vec<String> {
    match shape {
        ClusterShape::Preset(..) => (0..count.min(PRESET_KEYS)).map(|number| number.to_string()).collect(),
        ClusterShape::Nodes(_) | ClusterShape::Custom { .. } => {
            (0..count).map(|number| format!("{KEY_PREFIX}{number}")).collect()
        }
    }
}
