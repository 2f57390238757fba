//! Comparison of runs: each run's differences from the first, with confidence intervals, and the settings that
//! differ. `docs/concepts/confidence-intervals.md` describes the method and its limits.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use crate::measures::{Measure, ResultTable};
use crate::summary::RunSummary;

mod metric;
mod text;

pub use metric::{DifferenceVerdict, MetricDifference};

/// The confidence level of all intervals of a comparison together.
const CONFIDENCE: f64 = 0.95;
/// The measures that are compared by default. Each further comparison widens all intervals.
const DEFAULT_MEASURES: [Measure; 7] = [
    Measure::Stale,
    Measure::Failed,
    Measure::Lost,
    Measure::ReadP50Ms,
    Measure::ReadP99Ms,
    Measure::WriteP50Ms,
    Measure::WriteP99Ms,
];

/// A run to compare.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ComparedRun {
    /// The run's name in tables and legends. It should be short and unique.
    pub label: String,
    /// The run's results.
    #[serde(skip)]
    pub summary: RunSummary,
    /// The URL of the run's own report, relative to the comparison page.
    #[serde(skip)]
    pub link: Option<String>,
}

/// The differences between runs. `Display` formats them for a terminal, and `Serialize` for `compare --json`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    /// The confidence level of all intervals together (Bonferroni correction): 0.95.
    pub confidence: f64,
    /// The number of differences that the correction allows for.
    pub comparisons: usize,
    /// The groups of runs that were compared with each other.
    pub groups: Vec<ComparisonGroup>,
    /// The treatments that were left out because no other run has them, as `RUN/TREATMENT`.
    pub unpaired: Vec<String>,
}

/// Runs that are compared with the first of them, the baseline.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ComparisonGroup {
    /// The treatment that the runs share, if they were paired by treatment.
    pub treatment: Option<String>,
    /// The runs, beginning with the baseline.
    pub runs: Vec<ComparedRun>,
    /// The differences from the baseline, by run, then by measure, and then by phase.
    pub differences: Vec<MetricDifference>,
    /// The settings that differ, by dotted path, with one value per run. An absent setting is `null`.
    pub settings: BTreeMap<String, Vec<Value>>,
    /// Sentences about runs whose figures may mislead, such as runs that violated an invariant.
    pub warnings: Vec<String>,
}

impl Comparison {
    /// Compares each run with the first. Fewer than two runs have no differences.
    ///
    /// The `measures` are compared for the whole run, and for each phase that all runs share. Without `measures`, the stale
    /// reads, failed requests, lost writes and the main percentiles of latency are compared for the whole run.
    #[must_use]
    pub fn new(runs: Vec<ComparedRun>, measures: &[Measure]) -> Self {
        Self::of_groups(vec![(None, runs)], Vec::new(), measures)
    }

    /// Compares the runs that have the same [treatment](RunSummary::treatment), each with the first of them. [`new`](Self::new) describes `measures`.
    #[must_use]
    pub fn by_treatment(runs: Vec<ComparedRun>, measures: &[Measure]) -> Self {
        let mut groups: Vec<(Option<String>, Vec<ComparedRun>)> = Vec::new();
        for run in runs {
            let treatment = Some(run.summary.treatment.clone());
            match groups.iter_mut().find(|(name, _)| *name == treatment) {
                Some((_, runs)) => runs.push(run),
                None => groups.push((treatment, vec![run])),
            }
        }
        let unpaired = groups.extract_if(.., |(_, runs)| runs.len() < 2).flat_map(|(_, runs)| runs);
        let unpaired = unpaired.map(|run| format!("{}/{}", run.label, run.summary.treatment)).collect();
        Self::of_groups(groups, unpaired, measures)
    }

    fn of_groups(
        groups: Vec<(Option<String>, Vec<ComparedRun>)>,
        unpaired: Vec<String>,
        measures: &[Measure],
    ) -> Self {
        let counts = groups
            .iter()
            .map(|(_, runs)| runs.len().saturating_sub(1) * compared_figures(runs, measures).len());
        let comparisons: usize = counts.sum();
        let alpha = (1.0 - CONFIDENCE) / comparisons.max(1) as f64;
        let groups = groups.into_iter().map(|(treatment, runs)| {
            let figures = compared_figures(&runs, measures);
            let differences = runs.iter().skip(1).flat_map(|run| {
                figures
                    .iter()
                    .map(|&figure| MetricDifference::new(figure, &runs[0].summary.results, run, alpha))
            });
            ComparisonGroup {
                treatment,
                differences: differences.collect(),
                settings: differing_settings(runs.iter().map(run_settings)),
                warnings: runs.iter().flat_map(warnings).collect(),
                runs,
            }
        });
        Self { confidence: CONFIDENCE, comparisons, groups: groups.collect(), unpaired }
    }
}

impl ComparisonGroup {
    /// Returns the baseline, the run and their differences, for each run after the baseline.
    pub fn pairs(&self) -> impl Iterator<Item = (&ComparedRun, &ComparedRun, &[MetricDifference])> {
        let differences = self
            .differences
            .chunks((self.differences.len() / self.runs.len().saturating_sub(1).max(1)).max(1));
        self.runs.iter().skip(1).zip(differences).map(|(run, differences)| (&self.runs[0], run, differences))
    }
}

/// Returns each measure that is compared, with the index of its phase.
fn compared_figures(runs: &[ComparedRun], measures: &[Measure]) -> Vec<(Measure, Option<usize>)> {
    if measures.is_empty() {
        return DEFAULT_MEASURES.map(|measure| (measure, None)).into();
    }
    let tables = || runs.iter().map(|run| &run.summary.results);
    let phases = ResultTable::shared_phases(tables()).len();
    let of_measure = |&measure: &Measure| {
        let has_figure =
            move |&phase: &Option<usize>| tables().any(|it| it.all_seeds.get(measure, phase).is_some());
        [None].into_iter().chain((0..phases).map(Some).filter(has_figure)).map(move |phase| (measure, phase))
    };
    measures.iter().flat_map(of_measure).collect()
}

fn warnings(ComparedRun { label, summary, .. }: &ComparedRun) -> impl Iterator<Item = String> {
    let warnings = [
        (!summary.violations.is_empty())
            .then(|| format!("Run {label} violated an invariant; see its report.")),
        (summary.levels.len() > 1)
            .then(|| format!("The figures of run {label} combine several consistency levels.")),
    ];
    let caveats = summary.results.caveats().map(move |caveat| format!("In run {label}, {caveat}."));
    warnings.into_iter().flatten().chain(caveats)
}

fn run_settings(ComparedRun { summary, .. }: &ComparedRun) -> Value {
    let mut settings = summary.configuration.as_object().cloned().unwrap_or_default();
    settings.insert("seed".to_owned(), summary.seed.into());
    settings.insert("repeat".to_owned(), summary.results.seeds.len().into());
    settings.insert("program".to_owned(), summary.program.as_str().into());
    settings.into()
}

/// Returns the dotted paths at which the JSON `documents` differ, each with one value per document. An absent
/// setting is `null`.
pub fn differing_settings(documents: impl IntoIterator<Item = Value>) -> BTreeMap<String, Vec<Value>> {
    let leaves = |document| {
        let mut settings = BTreeMap::new();
        flatten("", &document, &mut settings);
        settings
    };
    let settings: Vec<_> = documents.into_iter().map(leaves).collect();
    let paths: BTreeSet<&String> = settings.iter().flat_map(BTreeMap::keys).collect();
    let differing = paths.into_iter().filter_map(|path| {
        let values: Vec<Value> =
            settings.iter().map(|run| run.get(path).cloned().unwrap_or_default()).collect();
        values.iter().any(|value| *value != values[0]).then(|| (path.clone(), values))
    });
    differing.collect()
}

/// Adds the leaves of `value` to `settings`, by dotted path. An array without objects is one leaf.
fn flatten(path: &str, value: &Value, settings: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                flatten(format!("{path}.{name}").trim_start_matches('.'), field, settings);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&format!("{path}[{index}]"), item, settings);
            }
        }
        leaf => drop(settings.insert(path.to_owned(), leaf.clone())),
    }
}

/// Formats the value of a setting for people.
#[must_use]
pub fn display_setting(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string().trim_end_matches(".0").to_owned(),
        Value::Array(values) => {
            let separator = if values.iter().any(Value::is_array) { " | " } else { ", " };
            values.iter().map(display_setting).collect::<Vec<_>>().join(separator)
        }
        Value::Bool(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests;
