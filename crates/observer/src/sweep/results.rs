//! The results of a sweep, and their formats: one JSON line per configuration, and the long table as CSV. The caller does
//! the file I/O.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::comparison::axis_label;
use crate::formats::long_table;
use crate::measures::{Measure, ResultTable, SeedResults};
use crate::spec::{SamplingPlan, SweepGrid};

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

/// One configuration of a sweep, and its results.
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
    /// The figures. The interval of the stale rate allows for the sweep's stopping rule.
    pub results: ResultTable,
    /// Whether the stale rate is as precise as requested. `None` if the sweep has no precision.
    pub precision_reached: Option<bool>,
}

impl PointResult {
    fn new(grid: &SweepGrid, index: usize, mut results: ResultTable) -> Self {
        let point = &grid.points[index];
        let stale_by_seed = SeedResults::rates(&results.seeds, Measure::Stale);
        results.all_seeds.whole_run.insert(Measure::Stale, grid.sampling.estimate(&stale_by_seed).into());
        Self {
            index,
            values: point.values.clone(),
            treatment: point.spec.treatment_name(),
            configuration: point.spec.sweep_configuration().expect("a grid has valid settings"),
            results,
            precision_reached: grid.sampling.is_precise(&stale_by_seed),
        }
    }

    /// See [`SeedResults::served_workload`].
    pub(crate) fn served_workload(&self) -> bool {
        SeedResults::served_workload(&self.results.seeds)
    }
}

impl SweepResults {
    /// Collects the results of some or all configurations, each with its index in `grid`.
    ///
    /// # Panics
    /// If an index is not that of a configuration, or if that configuration is invalid.
    pub fn new(grid: &SweepGrid, tables: impl IntoIterator<Item = (usize, ResultTable)>) -> Self {
        let mut results = Self { axes: grid.axes.clone(), sampling: grid.sampling, points: Vec::new() };
        results.extend(tables.into_iter().map(|(index, table)| PointResult::new(grid, index, table)));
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

    /// Returns a configuration's name, which lists its swept settings, such as `N=3 links.drop=0.1`.
    #[must_use]
    pub fn name(&self, point: &PointResult) -> String {
        if self.axes.is_empty() {
            point.treatment.clone()
        } else {
            axis_label(self.axes.iter().zip(&point.values))
        }
    }

    /// Formats the results as one line of JSON per configuration.
    #[must_use]
    pub fn to_json_lines(&self) -> String {
        let to_line = |point: &PointResult| {
            let swept = self.axes.iter().cloned().zip(point.values.iter().map(|value| json!(value)));
            let line = json!({
                "name": self.name(point),
                "swept": Map::from_iter(swept),
                "treatment": point.treatment,
                "configuration": point.configuration,
                "results": point.results,
                "unreliable": !point.served_workload(),
                "precision_reached": point.precision_reached,
            });
            format!("{line}\n")
        };
        self.points.iter().map(to_line).collect()
    }

    /// Formats the results as CSV, with one row for each configuration, seed, phase and measure.
    #[must_use]
    pub fn to_csv(&self) -> String {
        let points = self.points.iter();
        long_table(
            &self.axes,
            points.map(|it| ([vec![self.name(it)], it.values.clone()].concat(), &it.results)),
        )
    }
}
