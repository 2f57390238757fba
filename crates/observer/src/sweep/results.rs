//! The results of a sweep, and their formats: one JSON line per configuration, and a CSV table. The caller does
//! the file I/O.

use chinwag_history::statistics::Rate;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{FRESH_99, Measurements};
use crate::spec::{ExperimentSpec, SamplingPlan, SweepGrid, Treatment};

/// The results of a sweep. They hold all that a report needs, so the experiment's files are no longer required.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepResults {
    /// The dotted paths of the swept settings, as in [`SweepGrid::axes`].
    pub axes: Vec<String>,
    /// The plan that chose the seeds.
    pub sampling: SamplingPlan,
    /// The configurations, in the order of the grid.
    pub points: Vec<PointResult>,
}

/// The results of one configuration of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PointResult {
    /// The configuration's index in [`SweepGrid::points`].
    pub index: usize,
    /// The value on each axis, formatted for display.
    pub values: Vec<String>,
    /// The name of the consistency levels, such as `strict_quorum`.
    pub treatment: String,
    /// The settings, in the structure of the field `configuration` of a summary.
    pub configuration: Value,
    /// The figures that were measured.
    pub measured: Measurements,
    /// The fraction of successful reads that were stale.
    pub stale: Rate,
    /// Whether `stale` is as precise as requested. `None` if the sweep has no precision.
    pub precision_reached: Option<bool>,
    common_settings: Vec<(String, Value)>,
    /// The link latency, formatted for display.
    latency: String,
}

impl PointResult {
    fn new(grid: &SweepGrid, index: usize, measured: Measurements) -> Self {
        let point = &grid.points[index];
        let configuration = point.spec.sweep_configuration().expect("a grid has valid settings");
        let stale_by_seed = measured.stale_by_seed();
        Self {
            index,
            values: point.values.clone(),
            treatment: point.spec.treatment_name(),
            common_settings: common_settings(&point.spec)
                .map(|(name, value)| (name.to_owned(), value))
                .into(),
            latency: point.spec.scenario.links().latency.to_string(),
            configuration,
            measured,
            stale: grid.sampling.estimate(&stale_by_seed),
            precision_reached: grid.sampling.is_precise(&stale_by_seed),
        }
    }

    /// Returns the fields with which a CSV row begins, and which a JSON line has too.
    fn leading_fields(&self) -> impl Iterator<Item = (&str, Value)> {
        self.common_settings.iter().map(|(name, value)| (name.as_str(), value.clone()))
    }

    fn to_json_line(&self) -> String {
        let mut line = json!(self.measured);
        for (name, value) in self.leading_fields() {
            line[name] = value;
        }
        line["configuration"] = self.configuration.clone();
        line["stale_rate"] = json!(self.stale.rate);
        line["stalest_ms"] = json!(self.measured.stalest_ms());
        line["local_read_rate"] = json!(self.measured.local_reads().rate);
        line["per_request"] = json!(self.measured.per_request());
        line["low"] = json!(self.stale.low);
        line["high"] = json!(self.stale.high);
        line["unreliable"] = json!(!self.measured.served_workload());
        line["precision_reached"] = json!(self.precision_reached);
        format!("{line}\n")
    }

    /// Returns the name and the text of each CSV column.
    fn csv_cells<'a>(&'a self, axes: &'a [String]) -> Vec<(&'a str, String)> {
        let Self { measured, stale, .. } = self;
        let fresh_after = measured.visibility.as_ref().and_then(|curve| curve.reached.get(FRESH_99));
        let figures = [
            ("reads", json!(stale.n)),
            ("stale", json!(stale.count)),
            ("stale_rate", json!(stale.rate)),
            ("low", json!(stale.low)),
            ("high", json!(stale.high)),
            ("failed_reads", json!(measured.total(|run| run.failed_reads))),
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
            ("read_p50_is_lower_bound", json!(measured.read.p50_is_lower_bound)),
            ("read_p99_is_lower_bound", json!(measured.read.p99_is_lower_bound)),
            ("write_p50_is_lower_bound", json!(measured.write.p50_is_lower_bound)),
            ("write_p99_is_lower_bound", json!(measured.write.p99_is_lower_bound)),
            ("seeds", json!(measured.runs.len())),
            ("precision_reached", json!(self.precision_reached)),
            ("mean_ms", json!(measured.mean_ms().map(|it| it.mean))),
            ("fresh_99_ms", json!(fresh_after.and_then(|it| it.t_ms))),
            ("fresh_99_low_ms", json!(fresh_after.and_then(|it| it.low_ms))),
            ("fresh_99_high_ms", json!(fresh_after.and_then(|it| it.high_ms))),
            ("stalest_ms", json!(measured.stalest_ms())),
            ("local_read_rate", json!(measured.local_reads().rate)),
            ("messages_per_request", json!(measured.per_request().messages)),
            ("bytes_per_request", json!(measured.per_request().bytes)),
            ("unreliable", json!(!measured.served_workload())),
            ("uncertain", json!(stale.uncertain)),
            ("age_p99_ms", json!(measured.age.p99_ms)),
            ("lost_to_skew_rate", json!(measured.lost_to_skew())),
            ("utilization", json!(measured.utilization())),
        ];
        let cell = |(name, value): (&'a str, Value)| match value {
            _ if name == "latency" => (name, self.latency.clone()),
            Value::Bool(flag) => (name, flag.to_string()),
            Value::String(text) => (name, text),
            number => (name, number.as_f64().map(|it| it.to_string()).unwrap_or_default()),
        };
        let mut cells: Vec<_> = self.leading_fields().chain(figures).map(cell).collect();
        for (axis, value) in axes.iter().zip(&self.values) {
            match cells.iter_mut().find(|(name, _)| name == axis) {
                Some((_, text)) => text.clone_from(value),
                None => cells.push((axis, value.clone())),
            }
        }
        cells
    }
}

impl SweepResults {
    /// Collects the measurements of some or all configurations, each with its index in `grid`.
    ///
    /// # Panics
    /// If an index is not that of a configuration, or if that configuration is invalid.
    pub fn new(grid: &SweepGrid, measured: impl IntoIterator<Item = (usize, Measurements)>) -> Self {
        let mut results = Self { axes: grid.axes.clone(), sampling: grid.sampling, points: Vec::new() };
        results.extend(measured.into_iter().map(|(index, measured)| PointResult::new(grid, index, measured)));
        results
    }

    /// Adds other configurations of the same sweep, in any order.
    pub fn extend(&mut self, points: impl IntoIterator<Item = PointResult>) {
        self.points.extend(points);
        self.points.sort_by_key(|point| point.index);
    }

    /// Returns the number of configurations that did not reach the requested precision.
    #[must_use]
    pub fn imprecise_count(&self) -> usize {
        self.points.iter().filter(|point| point.precision_reached == Some(false)).count()
    }

    /// Formats the results as one line of JSON per configuration.
    #[must_use]
    pub fn to_json_lines(&self) -> String {
        self.points.iter().map(PointResult::to_json_line).collect()
    }

    /// Formats the results as CSV: a header, and one row per configuration.
    #[must_use]
    pub fn to_csv(&self) -> String {
        const INFALLIBLE: &str = "rows of equal length can be written to memory as UTF-8";
        let mut table = csv::Writer::from_writer(Vec::new());
        for (index, point) in self.points.iter().enumerate() {
            let cells = point.csv_cells(&self.axes);
            if index == 0 {
                table.write_record(cells.iter().map(|(name, _)| name)).expect(INFALLIBLE);
            }
            table.write_record(cells.iter().map(|(_, text)| text)).expect(INFALLIBLE);
        }
        String::from_utf8(table.into_inner().expect(INFALLIBLE)).expect(INFALLIBLE)
    }
}

/// Returns the settings that every result lists.
fn common_settings(spec: &ExperimentSpec) -> [(&'static str, Value); 8] {
    let nodes = spec.shape().names().len();
    let r = Treatment { is_strict: false, max_staleness: None, ..spec.treatment() }.to_string();
    [
        ("nodes", json!(nodes)),
        ("n", json!(spec.replication.replication_factor())),
        ("consistency", json!(spec.treatment())),
        ("write_consistency", json!(spec.replication.write_consistency.map_or(r, |w| w.to_string()))),
        ("clients", json!(spec.workload.clients)),
        ("pattern", json!(spec.workload.pattern)),
        ("latency", json!(spec.scenario.links().latency)),
        ("drop", json!(spec.scenario.links().drop)),
    ]
}
