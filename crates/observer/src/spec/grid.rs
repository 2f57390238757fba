//! The `[sweep]` table: expands lists of values into the cross product of experiments.

use std::collections::BTreeMap;

use toml::de::DeValue;

use super::document::{Document, Override, SpannedValue, replaces};
use super::error::{InvalidSetting, SpecError, SpecProblem};
use super::file::{ExperimentFile, first_duplicate};
use super::schema::full_path;
use super::topology::DEFAULT_NODES;
use super::values::label;
use super::{ExperimentSpec, SamplingPlan};

const COMBINATIONS_MAX: usize = 100_000;

/// The configurations of a sweep.
#[derive(Debug, Clone, PartialEq)]
pub struct SweepGrid {
    /// The seeds with which the configurations run.
    pub sampling: SamplingPlan,
    /// The dotted paths of the settings that have several values, in the order of the file. If the experiment
    /// lists several levels, the last axis is [`TREATMENT_AXIS`](Self::TREATMENT_AXIS).
    pub axes: Vec<String>,
    /// The possible configurations, with the last axis varying fastest. There is at least one.
    pub points: Vec<GridPoint>,
    /// The number of combinations that were skipped because R or W exceeds N.
    pub skipped_for_quorum: usize,
    /// The number of combinations that were skipped because N exceeds the number of nodes.
    pub skipped_for_nodes: usize,
    /// The number of nodes, if the experiment does not set it and the largest N determined it.
    pub nodes_from_largest_n: Option<u16>,
}

/// One configuration of a sweep.
#[derive(Debug, Clone, PartialEq)]
pub struct GridPoint {
    /// The value on each axis, formatted for display.
    pub values: Vec<String>,
    /// The settings, with a single treatment.
    pub spec: ExperimentSpec,
}

/// A swept setting.
struct Axis<'a> {
    /// The path at which the values are put into the document.
    path: String,
    values: Vec<SpannedValue<'a>>,
    labels: Vec<String>,
}

impl<'a> Axis<'a> {
    fn new(document: &Document<'a>, path: String, list: &SpannedValue<'a>) -> Result<Self, SpecError> {
        let error = |problem| document.error_at(list.span().start, problem);
        let values = match list.get_ref() {
            DeValue::Array(values) if !values.is_empty() => values.to_vec(),
            _ => return Err(error(SpecProblem::NoSweepValues(path))),
        };
        let labels: Vec<String> = document.deserialize::<Vec<_>>(list)?.iter().map(label).collect();
        if let Some(label) = first_duplicate(&labels) {
            return Err(error(SpecProblem::Duplicate(label.clone())));
        }
        Ok(Self { path, values, labels })
    }

    fn offset(&self) -> usize {
        self.values[0].span().start
    }
}

impl ExperimentFile {
    /// Returns every possible combination of the values in the `[sweep]` table. An override of a swept setting
    /// fixes that setting, and an override of `sweep.PATH` replaces its list.
    ///
    /// # Errors
    /// [`SpecError`] for the first invalid setting of any combination, or if no combination is possible.
    pub fn grid(&self, overrides: &[Override]) -> Result<SweepGrid, SpecError> {
        let mut document = self.document()?;
        let sampling = SamplingPlan::take(&mut document, overrides)?;
        let (sweep_overrides, overrides): (Vec<_>, Vec<_>) = overrides
            .iter()
            .filter(|replacement| !SamplingPlan::has_setting(&replacement.path))
            .cloned()
            .partition(|replacement| replaces("sweep", &replacement.path));
        let mut axes = take_axes(&mut document)?;
        for replacement in &sweep_overrides {
            document.apply(replacement)?;
        }
        for added in take_axes(&mut document)? {
            axes.retain(|axis| !replaces(&added.path, &axis.path));
            axes.push(added);
        }

        let mut grid = SweepGrid::expand(&document, axes, sampling, &overrides, |document| {
            self.resolve_combination(document, &overrides)
        })?;
        grid.share_default_cluster();
        for fixed in &overrides {
            document.apply(fixed)?;
        }
        grid.check_effects(&overrides)
            .and_then(|()| grid.check_strictness())
            .map_err(|invalid| document.locate(invalid))?;
        Ok(grid)
    }
}

impl SweepGrid {
    /// The axis of the treatments that `replication.consistency` lists.
    pub const TREATMENT_AXIS: &str = "consistency";

    /// Calls `resolve` on a copy of `base` for each combination of values of the axes that no override fixes.
    /// `resolve` returns the settings, and the number of listed levels that it skipped.
    fn expand<'a>(
        base: &Document<'a>,
        mut axes: Vec<Axis<'a>>,
        sampling: SamplingPlan,
        overrides: &[Override],
        mut resolve: impl FnMut(Document<'a>) -> Result<(ExperimentSpec, usize), SpecError>,
    ) -> Result<Self, SpecError> {
        axes.retain(|axis| !overrides.iter().any(|fixed| replaces(&fixed.path, &axis.path)));
        let error = |problem| base.error_at(axes.first().map_or(0, Axis::offset), problem);
        let combinations = axes.iter().map(|axis| axis.values.len()).fold(1, usize::saturating_mul);
        if combinations > COMBINATIONS_MAX {
            return Err(error(SpecProblem::TooManyCombinations(COMBINATIONS_MAX)));
        }
        let mut grid = Self {
            sampling,
            axes: axes.iter().filter(|axis| axis.values.len() > 1).map(|axis| axis.path.clone()).collect(),
            points: Vec::new(),
            skipped_for_quorum: 0,
            skipped_for_nodes: 0,
            nodes_from_largest_n: None,
        };
        let mut has_several_levels = false;
        for combination in 0..combinations {
            let mut document = base.clone();
            let mut values = Vec::new();
            let mut stride = combinations;
            for axis in &axes {
                stride /= axis.values.len();
                let index = combination / stride % axis.values.len();
                document.set(&axis.path, axis.values[index].clone())?;
                values.extend((axis.values.len() > 1).then(|| axis.labels[index].clone()));
            }
            match resolve(document) {
                Ok((spec, skipped_levels)) => {
                    has_several_levels |= spec.treatments().len() + skipped_levels > 1;
                    grid.skipped_for_quorum += skipped_levels;
                    grid.points.push(GridPoint { values, spec });
                }
                Err(error) if combinations == 1 => return Err(error),
                Err(SpecError { problem: SpecProblem::TooFewNodes { .. }, .. }) => {
                    grid.skipped_for_nodes += 1
                }
                Err(SpecError { problem: SpecProblem::TooFewReplicas { .. }, .. }) => {
                    grid.skipped_for_quorum += 1
                }
                Err(error) => return Err(error),
            }
        }
        if grid.points.is_empty() {
            return Err(error(SpecProblem::NoValidCombination));
        }
        grid.split_treatments(has_several_levels);
        Ok(grid)
    }

    /// Checks that each setting has an effect in one of the configurations that change it.
    fn check_effects(&self, overrides: &[Override]) -> Result<(), InvalidSetting> {
        let given = Vec::from_iter(overrides.iter().map(|it| &it.path).chain(&self.axes).map(String::as_str));
        let specs = || self.points.iter().map(|point| &point.spec);
        let ignored = BTreeMap::from_iter(
            specs().flat_map(|spec| spec.ignored_settings(&given)).map(|it| (it.path, it)),
        );
        let unused =
            ignored.into_values().find(|it| !specs().any(|spec| spec.has_effective_change(it.path, &given)));
        unused.map_or(Ok(()), Err)
    }

    /// Checks that no swept setting changes the quorums from sloppy to strict as a side effect.
    fn check_strictness(&self) -> Result<(), InvalidSetting> {
        let has_spare_nodes = |spec: &&ExperimentSpec| {
            spec.shape().names().len() > spec.replication.replication_factor().get().into()
        };
        let specs = || self.points.iter().map(|point| &point.spec).filter(has_spare_nodes);
        let is_swept = |path: &&str| self.axes.iter().any(|axis| axis == path);
        let swept = ["replication.hinted_handoff", "replication.hint_window", "replication.max_staleness"]
            .into_iter()
            .find(is_swept);
        let is_sloppy = |spec: &ExperimentSpec| !spec.replication.strict && spec.replication.has_fallbacks();
        let is_forced = |spec: &ExperimentSpec| {
            spec.replication.max_staleness.0.is_some()
                || !(spec.replication.strict || spec.replication.has_fallbacks())
        };
        match swept.filter(|_| specs().any(is_sloppy) && specs().any(is_forced)) {
            Some(path) => Err(SpecProblem::SweptStrictness(path).at(path)),
            None => Ok(()),
        }
    }

    /// Gives all configurations the largest default cluster. The default grows with N, but only N should vary.
    fn share_default_cluster(&mut self) {
        let specs = self.points.iter_mut().map(|point| &mut point.spec);
        let specs: Vec<_> = specs
            .filter(|ExperimentSpec { topology, .. }| {
                topology.nodes.is_none() && topology.preset.is_none() && topology.regions.is_empty()
            })
            .collect();
        let largest_n = specs.iter().map(|spec| spec.replication.replication_factor().get().into()).max();
        self.nodes_from_largest_n = largest_n.filter(|&n| n > DEFAULT_NODES);
        for spec in specs {
            spec.topology.nodes = self.nodes_from_largest_n;
        }
    }

    /// Makes each treatment a configuration of its own.
    fn split_treatments(&mut self, has_several: bool) {
        self.axes.extend(has_several.then(|| Self::TREATMENT_AXIS.to_owned()));
        for point in std::mem::take(&mut self.points) {
            for spec in point.spec.treatments() {
                let mut values = point.values.clone();
                values.extend(has_several.then(|| spec.treatment().to_string()));
                self.points.push(GridPoint { values, spec });
            }
        }
    }
}

/// Moves the `[sweep]` table out of `document`, and returns its axes in the order of the file.
fn take_axes<'a>(document: &mut Document<'a>) -> Result<Vec<Axis<'a>>, SpecError> {
    let mut axes: Vec<Axis<'a>> = Vec::new();
    let mut pending = Vec::from_iter(document.take("sweep").map(|table| ("sweep".to_owned(), table)));
    while let Some((path, value)) = pending.pop() {
        if let DeValue::Table(table) = value.get_ref() {
            pending.extend(
                table.iter().map(|(key, value)| (format!("{path}.{}", key.get_ref()), value.clone())),
            );
            continue;
        }
        let axis = Axis::new(document, full_path(path.trim_start_matches("sweep.")), &value)?;
        let overlaps = |other: &&str| replaces(other, &axis.path) || replaces(&axis.path, other);
        let conflict = axes.iter().map(|other| other.path.as_str()).find(overlaps);
        if let Some(other) = conflict.or_else(|| (axis.path == "seed").then_some("sweep.seeds")) {
            return Err(document.error_at(axis.offset(), SpecProblem::Exclusive(axis.path, other.to_owned())));
        }
        axes.push(axis);
    }
    axes.sort_by_key(Axis::offset);
    Ok(axes)
}
