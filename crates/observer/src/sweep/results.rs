//! The results of a sweep, and their formats: one JSON line per configuration, and a CSV table. The caller does
//! the file I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Measurements, RunSamples};
use crate::lab::ExperimentError;
use crate::spec::{ExperimentSpec, GridPoint, InvalidSetting, KeyPattern, SweepGrid, Treatment};

/// The results of one configuration of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PointResult {
    /// Every setting that affects the results, in the structure of an experiment file.
    pub settings: Value,
    /// The figures that were measured.
    #[serde(flatten)]
    pub measured: Measurements,
}

/// The finished configurations of a sweep.
#[derive(Debug, Clone)]
pub struct SweepResults<'a> {
    pub(super) grid: &'a SweepGrid,
    /// The results, by the JSON text of their settings.
    by_settings: BTreeMap<String, PointResult>,
}

/// The saved results cannot be used to resume the sweep. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SweepResultsError {
    /// A line is not a valid result, or was written by a version that did not record all settings.
    #[error("line {line} is not a sweep result of this version of chinwag: {source}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
    /// A line belongs to a configuration that is not in the sweep.
    #[error("the result on line {line} was measured with different settings: {}", paths.join(", "))]
    NotInSweep {
        /// The line number, starting at 1.
        line: usize,
        /// The settings in which the result differs from the most similar configuration of the sweep.
        paths: Vec<String>,
    },
}

impl PointResult {
    /// Simulates the first treatment of `spec` with each seed from 1 to `seeds`.
    ///
    /// # Errors
    /// [`SimulationError`] if a simulation could not be started or completed.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate(spec: &ExperimentSpec, seeds: u32) -> Result<Self, SimulationError> {
        let run = |seed| Ok(RunSamples::from(spec.experiment(seed)?.simulate_trial()?));
        let measured = (1..=seeds.into()).map(run).collect::<Result<_, SimulationError>>()?;
        Ok(Self { settings: settings(spec, seeds), measured })
    }

    /// Serializes the result of `spec` as one line of JSON, including the newline.
    #[must_use]
    pub fn to_line(&self, spec: &ExperimentSpec) -> String {
        let mut line = json!(self);
        for (name, value) in self.common_settings(spec) {
            line[name] = value;
        }
        format!("{line}\n")
    }

    /// Returns the settings that every result lists, under the names of a flat sweep file.
    fn common_settings(&self, spec: &ExperimentSpec) -> [(&'static str, Value); 11] {
        let nodes = spec.shape().names().len();
        let r = Treatment { is_strict: false, ..spec.treatment() }.to_string();
        let pattern = spec.workload.pattern.map(|pattern| match pattern {
            KeyPattern::Distributed | KeyPattern::DifferentLists => "distributed",
            KeyPattern::Clustered | KeyPattern::SameList => "clustered",
        });
        let crash = &self.settings["nemesis"]["crash"];
        let shared_by = if crash["per_node"] == true { 1.0 } else { nodes as f64 };
        let downtime = crash["mean"].as_str().and_then(|mean| humantime::parse_duration(mean).ok());
        [
            ("nodes", json!(nodes)),
            ("n", json!(spec.replication.replication_factor())),
            ("r", json!(r)),
            ("w", json!(spec.replication.w.map_or(r, |w| w.to_string()))),
            ("clients", json!(spec.workload.sessions)),
            ("pattern", json!(pattern)),
            ("delay", json!(spec.scenario.links().latency)),
            ("drop", json!(spec.scenario.links().drop)),
            ("down", json!(crash["per_minute"].as_f64().map(|rate| rate / shared_by))),
            ("up", json!(downtime.map(|mean| 60.0 / mean.as_secs_f64()))),
            ("gets", json!(self.measured.total(|run| run.reads + run.unanswered))),
        ]
    }

    /// Returns the name and the text of each CSV column.
    fn csv_cells<'a>(&self, axes: &'a [String], point: &GridPoint) -> Vec<(&'a str, String)> {
        let measured = &self.measured;
        let stale = measured.stale();
        let figures = [
            ("reads", json!(stale.n)),
            ("stale", json!(stale.count)),
            ("stale_rate", json!(stale.rate)),
            ("low", json!(stale.low)),
            ("high", json!(stale.high)),
            ("unanswered", json!(measured.total(|run| run.unanswered))),
            ("round_ms", json!(measured.round_ms().map(|it| it.mean))),
            ("read_p50_ms", json!(measured.read.p50_ms)),
            ("read_p99_ms", json!(measured.read.p99_ms)),
            ("write_p50_ms", json!(measured.write.p50_ms)),
            ("write_p99_ms", json!(measured.write.p99_ms)),
            ("read_mean_ms", json!(measured.read.mean_ms)),
            ("write_mean_ms", json!(measured.write.mean_ms)),
            ("read_service_p50_ms", json!(measured.read_service.p50_ms)),
            ("read_service_p99_ms", json!(measured.read_service.p99_ms)),
            ("write_service_p50_ms", json!(measured.write_service.p50_ms)),
            ("write_service_p99_ms", json!(measured.write_service.p99_ms)),
            ("writes", json!(measured.total(|run| run.writes))),
            ("failed_writes", json!(measured.total(|run| run.failed_writes))),
            ("failed_rate", json!(measured.failed().rate)),
            ("unsent", json!(measured.total(|run| run.unsent))),
        ];
        let cell = |(name, value): (&'a str, Value)| match value {
            _ if name == "delay" => (name, point.spec.scenario.links().latency.to_string()),
            Value::String(text) => (name, text),
            number => (name, number.as_f64().map(|it| it.to_string()).unwrap_or_default()),
        };
        let mut cells: Vec<_> =
            self.common_settings(&point.spec).into_iter().chain(figures).map(cell).collect();
        for (axis, value) in axes.iter().zip(&point.values) {
            match cells.iter_mut().find(|(name, _)| name == axis) {
                Some((_, text)) => text.clone_from(value),
                None => cells.push((axis, value.clone())),
            }
        }
        cells
    }
}

/// A configuration could not be simulated.
#[derive(Debug, thiserror::Error)]
pub enum SimulationError {
    /// The settings contradict each other.
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    /// The simulation did not complete.
    #[error(transparent)]
    Experiment(#[from] ExperimentError),
}

impl<'a> SweepResults<'a> {
    /// Parses the `lines` that an earlier run of the sweep saved. For a new sweep, `lines` is empty.
    ///
    /// # Errors
    /// For the first line that is not the result of a configuration of `grid`.
    pub fn parse(grid: &'a SweepGrid, lines: &str) -> Result<Self, SweepResultsError> {
        let planned = || grid.points.iter().map(|point| settings(&point.spec, grid.seeds));
        let known: BTreeSet<String> = planned().map(|it| it.to_string()).collect();
        let mut results = Self { grid, by_settings: BTreeMap::new() };
        for (line, text) in (1..).zip(lines.lines()) {
            let result: PointResult =
                serde_json::from_str(text).map_err(|source| SweepResultsError::Malformed { line, source })?;
            if !known.contains(&result.settings.to_string()) {
                let differences = planned().map(|planned| differing_paths("", &planned, &result.settings));
                let paths = differences.min_by_key(Vec::len).unwrap_or_default();
                return Err(SweepResultsError::NotInSweep { line, paths });
            }
            results.insert(result);
        }
        Ok(results)
    }

    /// Adds the result of a configuration, and replaces any earlier result of that configuration.
    pub fn insert(&mut self, result: PointResult) {
        self.by_settings.insert(result.settings.to_string(), result);
    }

    /// Returns the configurations that have no result yet, in the order of the grid.
    pub fn missing(&self) -> impl Iterator<Item = &GridPoint> {
        self.grid.points.iter().filter(|point| self.get(point).is_none())
    }

    /// Returns the finished configurations and their results, in the order of the grid.
    pub fn finished(&self) -> impl Iterator<Item = (&GridPoint, &PointResult)> {
        self.grid.points.iter().filter_map(|point| Some((point, self.get(point)?)))
    }

    /// Formats the results as CSV: a header, and one row per finished configuration.
    #[must_use]
    pub fn to_csv(&self) -> String {
        const INFALLIBLE: &str = "rows of equal length can be written to memory as UTF-8";
        let mut table = csv::Writer::from_writer(Vec::new());
        for (index, (point, result)) in self.finished().enumerate() {
            let cells = result.csv_cells(&self.grid.axes, point);
            if index == 0 {
                table.write_record(cells.iter().map(|(name, _)| name)).expect(INFALLIBLE);
            }
            table.write_record(cells.iter().map(|(_, text)| text)).expect(INFALLIBLE);
        }
        String::from_utf8(table.into_inner().expect(INFALLIBLE)).expect(INFALLIBLE)
    }

    fn get(&self, point: &GridPoint) -> Option<&PointResult> {
        self.by_settings.get(&settings(&point.spec, self.grid.seeds).to_string())
    }
}

/// Returns the settings that identify a result: all but those that cannot affect a sweep.
pub(super) fn settings(spec: &ExperimentSpec, seeds: u32) -> Value {
    let mut settings = json!(spec);
    if let Value::Object(settings) = &mut settings {
        settings.retain(|key, _| !["name", "description", "seed"].contains(&key.as_str()));
    }
    if let Some(replay) = &spec.workload.replay {
        settings["workload"]["trace_sha256"] = json!(replay.file().sha256());
    }
    settings["sweep"] = json!({ "seeds": seeds });
    settings
}

/// Returns the dotted paths below `path` at which two values differ.
fn differing_paths(path: &str, one: &Value, other: &Value) -> Vec<String> {
    let (Value::Object(fields), Value::Object(other_fields)) = (one, other) else {
        return Vec::from_iter((one != other).then(|| path.trim_start_matches('.').to_owned()));
    };
    let keys: BTreeSet<&String> = fields.keys().chain(other_fields.keys()).collect();
    keys.into_iter()
        .flat_map(|key| differing_paths(&format!("{path}.{key}"), &one[key], &other[key]))
        .collect()
}
