//! Compares the configurations of a sweep. The replication settings of a configuration are its *choice*, and
//! its topology, workload and faults are its *condition*. Choices are compared only under the same condition.

use std::collections::BTreeMap;

use chinwag_history::statistics::PairedDifference;

use super::{PointResult, SweepResults, TrialConfiguration};
use crate::measures::{Figure, Measure, SeedResults};
use crate::spec::{GridPoint, SweepGrid};

/// The results of a sweep, grouped for comparison.
#[derive(Debug, Clone, PartialEq)]
pub struct SweepSummary<'a> {
    /// The results that are compared.
    pub results: &'a SweepResults,
    /// True if a replication setting is swept. Otherwise the rows of each condition are the values of the last
    /// axis, and none of them is Pareto-optimal.
    pub has_choices: bool,
    /// The conditions, in the order of the grid.
    pub conditions: Vec<SweepCondition<'a>>,
}

/// The configurations that share a topology, a workload and faults.
#[derive(Debug, Clone, PartialEq)]
pub struct SweepCondition<'a> {
    /// The swept settings that the rows share, such as `links.drop=0.1`. Empty if there are none.
    pub name: String,
    /// The configurations. There is at least one.
    pub rows: Vec<SweepRow<'a>>,
}

/// One configuration, compared with the others of its condition.
#[derive(Debug, Clone, PartialEq)]
pub struct SweepRow<'a> {
    /// The settings that distinguish the row, such as `N=3 R=1 W=2`.
    pub name: String,
    /// The configuration and its results.
    pub point: &'a PointResult,
    /// The stale rate minus that of the previous row. `None` in the first row, and if either row has no reads.
    pub increase: Option<PairedDifference>,
    /// True if most requests succeeded, and no other row is as good in staleness and latency and better in one.
    /// A row in which significantly more requests failed or more writes were lost does not count as better.
    pub is_pareto_optimal: bool,
}

impl<'a> SweepSummary<'a> {
    /// Groups and compares the configurations.
    #[must_use]
    pub fn of(results: &'a SweepResults) -> Self {
        let has_choices = results.axes.iter().any(|axis| is_choice(axis));
        let (row_axes, condition_axes): (Vec<usize>, Vec<usize>) =
            (0..results.axes.len()).partition(|&axis| {
                if has_choices { is_choice(&results.axes[axis]) } else { axis + 1 == results.axes.len() }
            });
        let rows = results.points.iter().map(|point| SweepRow {
            name: if row_axes.is_empty() { point.treatment.clone() } else { results.label(point, &row_axes) },
            point,
            increase: None,
            is_pareto_optimal: false,
        });
        let compare = |(name, mut rows): (String, Vec<SweepRow<'a>>)| {
            for index in 0..rows.len() {
                rows[index].increase = rows[..index].last().and_then(|previous| {
                    let [before, after] = [previous, &rows[index]]
                        .map(|row| SeedResults::rates(&row.point.results.seeds, Measure::Stale));
                    PairedDifference::of(&before, &after)
                });
                rows[index].is_pareto_optimal = has_choices
                    && rows[index].costs().is_some()
                    && !rows.iter().any(|other| other.dominates(&rows[index]));
            }
            SweepCondition { name, rows }
        };
        let groups = group_by(rows, |row| results.label(row.point, &condition_axes));
        Self { results, has_choices, conditions: groups.into_iter().map(compare).collect() }
    }

    /// Returns the rows of all conditions.
    pub fn rows(&self) -> impl Iterator<Item = &SweepRow<'a>> {
        self.conditions.iter().flat_map(|condition| &condition.rows)
    }
}

impl SweepRow<'_> {
    /// Returns the figure of the whole run over all seeds.
    #[must_use]
    pub fn figure(&self, measure: Measure) -> Figure {
        self.point.results.figure(measure)
    }

    fn costs(&self) -> Option<(f64, f64)> {
        let costs = self.figure(Measure::Stale).value.zip(self.figure(Measure::MeanMs).value);
        costs.filter(|_| self.point.served_workload())
    }

    fn dominates(&self, other: &Self) -> bool {
        let (Some(own), Some(others)) = (self.costs(), other.costs()) else { return false };
        let is_no_worse = |measure| self.figure(measure).rate().low <= other.figure(measure).rate().high;
        own.0 <= others.0
            && own.1 <= others.1
            && own != others
            && [Measure::Failed, Measure::Lost].into_iter().all(is_no_worse)
    }
}

impl SweepGrid {
    /// Returns the simulation inputs of one of the grid's points.
    #[must_use]
    pub fn configuration(&self, point: &GridPoint) -> TrialConfiguration {
        let label = if self.axes.is_empty() {
            point.spec.treatment_name()
        } else {
            axis_label(self.axes.iter().zip(&point.values))
        };
        TrialConfiguration { label, spec: point.spec.clone(), probe_delay: None }
    }
}

impl SweepResults {
    /// Formats the values of `point` on the axes with the given indexes.
    pub(crate) fn label(&self, point: &PointResult, axes: &[usize]) -> String {
        axis_label(axes.iter().map(|&axis| (&self.axes[axis], &point.values[axis])))
    }
}

/// Formats pairs of an axis and a value, as in `N=3 links.drop=0.1`.
pub(super) fn axis_label<'a>(settings: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    settings.map(|(axis, value)| format!("{}={value}", axis_name(axis))).collect::<Vec<_>>().join(" ")
}

/// Returns true if the axis with this path is a replication setting.
pub(crate) fn is_choice(path: &str) -> bool {
    [SweepGrid::TREATMENT_AXIS, "workload.routing"].contains(&path)
        || path.split('.').next() == Some("replication")
}

/// Returns the short name of the axis with this path.
pub(crate) fn axis_name(path: &str) -> &str {
    match path.split_once('.') {
        Some(("replication", "n")) => "N",
        Some(("replication", "r")) => "R",
        Some(("replication", "write_consistency")) => "W",
        Some(("replication" | "topology" | "workload" | "nemesis", key)) => key,
        _ => path,
    }
}

/// Groups `items` by name, in the order of first appearance.
pub(crate) fn group_by<T>(
    items: impl Iterator<Item = T>,
    name: impl Fn(&T) -> String,
) -> Vec<(String, Vec<T>)> {
    let mut positions = BTreeMap::new();
    let mut groups = Vec::new();
    for item in items {
        let position = *positions.entry(name(&item)).or_insert_with_key(|name| {
            groups.push((name.clone(), Vec::new()));
            groups.len() - 1
        });
        groups[position].1.push(item);
    }
    groups
}
