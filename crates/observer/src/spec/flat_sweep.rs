//! The flat sweep files of version 0.1, in which each top-level key has a value or a list of values. Each
//! combination is translated to an experiment file.

use std::time::Duration;

use chinwag_fuzz_net::Latency;
use chinwag_history::history::ConsistencyLevel;
use chinwag_node::membership::ReplicationFactor;
use serde::{Deserialize, Deserializer};
use serde_json::json;

use super::document::{Document, Override};
use super::error::{SpecError, SpecProblem};
use super::file::ExperimentFile;
use super::grid::{Axis, SweepGrid};
use super::sampling::SamplingPlan;
use super::schema::top_level_keys;
use super::values::{integer, number_in, parsed, some_parsed};

const LEVEL_SETTING: &str = "replication.consistency";

/// Each key of a flat file, and the setting that it corresponds to. `up` and `gets` have no counterpart.
const KEYS: [(&str, &str); 12] = [
    ("nodes", "topology.nodes"),
    ("n", "replication.n"),
    ("r", "replication.r"),
    ("w", "replication.w"),
    ("level", LEVEL_SETTING),
    ("clients", "workload.clients"),
    ("pattern", "workload.pattern"),
    ("delay", "links.latency"),
    ("drop", "links.drop"),
    ("down", "nemesis.crash.per_minute"),
    ("up", "up"),
    ("gets", "gets"),
];

/// The number of read-modify-writes per client and second.
const ROUNDS_PER_SECOND: u32 = 2;

/// One combination of the values of a flat file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FlatPoint {
    #[serde(deserialize_with = "integer::<_, _, 1, 1000>")]
    nodes: u16,
    #[serde(deserialize_with = "parsed")]
    n: ReplicationFactor,
    #[serde(deserialize_with = "some_parsed")]
    r: Option<ConsistencyLevel>,
    #[serde(deserialize_with = "some_parsed")]
    w: Option<ConsistencyLevel>,
    #[serde(deserialize_with = "parsed")]
    level: ConsistencyLevel,
    #[serde(deserialize_with = "integer::<_, _, 1, 1000>")]
    clients: u32,
    pattern: FlatPattern,
    delay: Latency,
    #[serde(deserialize_with = "loss")]
    drop: f64,
    /// Crashes per node and minute.
    #[serde(deserialize_with = "crash_rate")]
    down: f64,
    /// Recoveries of a crashed node per minute.
    #[serde(deserialize_with = "recovery_rate")]
    up: f64,
    /// The expected number of reads, over all seeds.
    #[serde(deserialize_with = "integer::<_, _, 1, 10_000_000>")]
    gets: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FlatPattern {
    Distributed,
    Clustered,
}

impl Default for FlatPoint {
    fn default() -> Self {
        Self {
            nodes: 5,
            n: ReplicationFactor::default(),
            r: None,
            w: None,
            level: ConsistencyLevel::One,
            clients: 16,
            pattern: FlatPattern::Distributed,
            delay: Latency::Fixed(Duration::from_millis(2)),
            drop: 0.0,
            down: 0.0,
            up: 20.0,
            gets: 1000,
        }
    }
}

/// Returns true if `document` has keys, and none of them is a top-level key of an experiment file.
pub(super) fn is_flat(document: &Document<'_>) -> bool {
    let known = top_level_keys();
    document.keys().next().is_some() && !document.keys().any(|key| known.contains(&key))
}

pub(super) fn grid<'a>(
    file: &ExperimentFile,
    mut document: Document<'a>,
    overrides: &'a [Override],
) -> Result<SweepGrid, SpecError> {
    if let Some(key) = ["r", "w"].into_iter().find(|key| document.is_set(key) && document.is_set("level")) {
        return Err(document.error(key, SpecProblem::Exclusive(key.to_owned(), "level".to_owned())));
    }
    if let Some(seeds) = document.take("seeds") {
        document.set("sweep.seeds", seeds)?;
    }
    let sampling = SamplingPlan::take(&mut document, overrides)?;
    document.take("sweep");
    let adds_axis = |path: &str| path.starts_with("sweep.") && !SamplingPlan::has_setting(path);
    if let Some(replacement) = overrides.iter().find(|replacement| adds_axis(&replacement.path)) {
        document.apply(replacement)?;
        return Err(document.error("sweep", SpecProblem::Requires("a file with a [sweep] table")));
    }
    let mut axes = Vec::new();
    for (key, name) in KEYS {
        if let Some(list) = document.get(key).filter(|value| value.get_ref().is_array()) {
            let mut axis = Axis::new(&document, key.to_owned(), list)?;
            name.clone_into(&mut axis.name);
            axes.push(axis);
            document.take(key);
        }
    }
    let seeds = u32::try_from(sampling.seeds.count()).expect("a sweep has at most 1,000 initial seeds");
    let is_level_overridden = overrides.iter().any(|replacement| replacement.path == LEVEL_SETTING);
    SweepGrid::expand(&document, axes, sampling, overrides, |document| {
        let point: FlatPoint = document.deserialize_root()?;
        for (key, level) in [("r", point.r), ("w", point.w), ("level", Some(point.level))] {
            if let Some(level @ ConsistencyLevel::Named(_)) = level {
                return Err(document.error(key, SpecProblem::UnknownLevel(level)));
            }
        }
        let text = point.to_experiment(seeds);
        let mut experiment = Document::generated(file.path(), &text)?;
        // `level` applies to reads and writes, and so does an override of it.
        if is_level_overridden && point.w.is_none() {
            experiment.take("replication.w");
        }
        file.resolve_combination(experiment, overrides)
    })
}

impl FlatPoint {
    fn to_experiment(&self, seeds: u32) -> String {
        let time = |duration| humantime::format_duration(duration).to_string();
        let rate = self.clients * ROUNDS_PER_SECOND;
        let pattern = match self.pattern {
            FlatPattern::Distributed => "different_lists",
            FlatPattern::Clustered => "same_list",
        };
        let crash = json!({
            "per_minute": self.down,
            "per_node": true,
            "mean": time(Duration::from_secs(60).div_f64(self.up)),
            "at_once": self.nodes,
        });
        let experiment = json!({
            "duration": time(Duration::from_secs(self.gets.into()) / seeds / rate),
            "topology": { "nodes": self.nodes },
            "replication": { "n": self.n, "r": self.r.unwrap_or(self.level), "w": self.w.unwrap_or(self.level) },
            "workload": {
                "mix": "f",
                "reads": 0,
                "rate": rate,
                "clients": self.clients,
                "routing": "pinned",
                "records": 5,
                "pattern": pattern,
            },
            "links": { "latency": self.delay, "drop": self.drop },
            "nemesis": { "quiet": "0s", "crash": crash },
        });
        toml::to_string(&experiment).expect("the experiment has no null values")
    }
}

fn loss<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.0, 0.9)
}

fn crash_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.0, 60.0)
}

fn recovery_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.1, 60_000.0)
}
