//! The contents of `summary.json`, for one treatment or for several.

use chinwag_history::history::{DataModel, ScenarioEvent};
use chinwag_history::invariants::InvariantViolation;
use chinwag_history::metrics::LevelMetrics;
use chinwag_history::statistics::Proportion;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::summary::{RunSummary, SCHEMA_VERSION, upgrade};

/// The summaries of several treatments, after the totals that scripts can rely on in every `summary.json`.
#[derive(Serialize)]
struct ExperimentSummary<'a> {
    schema_version: u32,
    stale: Proportion,
    operations: u64,
    unknown: u64,
    rejected: u64,
    /// The longest time of any treatment, or `None` if a treatment did not converge.
    converged_after_ms: Option<f64>,
    violations: Vec<&'a InvariantViolation>,
    scenario: Option<&'a str>,
    seed: Option<u64>,
    model: Option<DataModel>,
    /// The settings that all treatments have in common.
    configuration: Map<String, Value>,
    events: Option<&'a [ScenarioEvent]>,
    levels: Vec<&'a LevelMetrics>,
    treatments: &'a [RunSummary],
}

/// Serializes the summaries of an experiment's treatments as indented JSON. A single summary is written as it is.
#[must_use]
pub fn json(runs: &[RunSummary]) -> String {
    if let [run] = runs {
        return run.to_json();
    }
    let sum = |count: fn(&RunSummary) -> u64| runs.iter().map(count).sum();
    let mut configuration =
        runs.first().and_then(|run| run.configuration.as_object().cloned()).unwrap_or_default();
    configuration.retain(|name, value| runs.iter().all(|run| run.configuration[name] == *value));
    let summary = ExperimentSummary {
        schema_version: SCHEMA_VERSION,
        stale: runs.iter().map(|run| run.stale.proportion()).sum(),
        operations: sum(|run| run.operations),
        unknown: sum(|run| run.unknown),
        rejected: sum(|run| run.rejected),
        converged_after_ms: runs
            .iter()
            .try_fold(0.0, |longest, run| Some(run.converged_after_ms?.max(longest))),
        violations: runs.iter().flat_map(|run| &run.violations).collect(),
        scenario: runs.first().and_then(|run| run.scenario.as_deref()),
        seed: runs.first().and_then(|run| run.seed),
        model: runs.first().map(|run| run.model),
        configuration,
        events: runs.first().map(|run| run.events.as_slice()),
        levels: runs.iter().flat_map(|run| &run.levels).collect(),
        treatments: runs,
    };
    serde_json::to_string_pretty(&summary).expect("every map of a summary has string keys") + "\n"
}

/// Parses the output of [`json`], or a summary of an earlier release. The result has at least one summary.
///
/// # Errors
/// If `text` is not such a document.
pub fn from_json(text: &str) -> serde_json::Result<Vec<RunSummary>> {
    let mut document: Value = serde_json::from_str(text)?;
    let treatments = document.get_mut("treatments").and_then(Value::as_array_mut).map(std::mem::take);
    let summaries = treatments.filter(|it| !it.is_empty()).unwrap_or_else(|| vec![document]);
    let parse = |mut summary| {
        upgrade(&mut summary);
        serde_json::from_value(summary)
    };
    summaries.into_iter().map(parse).collect()
}
