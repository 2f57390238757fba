//! Reads the summaries of earlier schema versions, by converting each version to the next.

use chinwag_history::statistics::{Proportion, is_among_timeouts};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Phase, SCHEMA_VERSION};
use crate::measures::{Figure, Figures, Measure, ResultTable, RunFigures, SeedResults};

/// The oldest schema version that can be read.
pub(crate) const OLDEST_SCHEMA_VERSION: u32 = 2;

/// Gives an old `summary` the current schema.
pub(crate) fn upgrade(summary: &mut Value) {
    if summary["schema_version"] == 2 {
        upgrade_version_2(summary);
    }
    if summary["schema_version"] == 3 {
        upgrade_version_3(summary);
    }
}

/// Version 2 has no ages of reads, and curves of another meaning in place of the probes' curve.
fn upgrade_version_2(summary: &mut Value) {
    add_uncertain_counts(summary);
    for level in summary["levels"].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        level.extend([("age".to_owned(), json!({})), ("visibility".to_owned(), Value::Null)]);
    }
    summary["schema_version"] = 3.into();
}

/// Completes the rates of release 0.2, which counted no read as uncertain.
pub(crate) fn add_uncertain_counts(value: &mut Value) {
    match value {
        Value::Object(rate) if rate.contains_key("rate") && rate.contains_key("count") => {
            rate.entry("uncertain").or_insert(0.into());
        }
        Value::Object(fields) => fields.values_mut().for_each(add_uncertain_counts),
        Value::Array(items) => items.iter_mut().for_each(add_uncertain_counts),
        _ => {}
    }
}

/// Version 3 has no table of results. The table gets the measures that this version pooled over seeds.
fn upgrade_version_3(summary: &mut Value) {
    let repetitions = summary.get("repetitions").filter(|it| !it.is_null());
    let pooled = repetitions.unwrap_or(summary);
    let runs = pooled["runs"].as_array().map_or_else(|| std::slice::from_ref(pooled), Vec::as_slice);
    let to_seed = |run: &Value| SeedResults {
        seed: run["seed"].as_u64(),
        figures: run_figures(run, false),
        faults: run["faults"].as_u64().unwrap_or(0),
        bottleneck: run["bottleneck"].as_str().map(str::to_owned),
        freshness: None,
    };
    let results = ResultTable {
        phases: Vec::<Phase>::deserialize(&pooled["phases"]).unwrap_or_default(),
        all_seeds: run_figures(pooled, repetitions.is_some()),
        seeds: runs.iter().map(to_seed).collect(),
        visibility: None,
    };
    let stale = pooled["stale"].clone();
    if let Some(unconverged) = summary["unconverged"].as_object().cloned() {
        summary["unconverged"] = Value::from_iter(
            unconverged.into_iter().chain([("of".to_owned(), summary["convergence"]["keys"].clone())]),
        );
    }
    summary["stale"] = stale;
    summary["results"] = json!(results);
    summary["schema_version"] = SCHEMA_VERSION.into();
}

fn run_figures(run: &Value, has_intervals: bool) -> RunFigures {
    let mut whole_run = figures(run, has_intervals);
    let phases = Vec::from_iter(run["phases"].as_array().into_iter().flatten().map(|it| figures(it, false)));
    let recoveries = phases.iter().filter_map(|phase| phase.get(&Measure::RecoveryMs).copied());
    let slowest = recoveries.reduce(|one, other| Figure {
        value: if one.value < other.value { other.value } else { one.value },
        is_lower_bound: one.is_lower_bound || other.is_lower_bound,
        ..one
    });
    whole_run.extend(slowest.map(|figure| (Measure::RecoveryMs, figure)));
    RunFigures { whole_run, phases }
}

/// Collects the figures of a run, of its repetitions or of a phase.
fn figures(old: &Value, has_intervals: bool) -> Figures {
    let rate = |name: &str| {
        let [low, high] = ["low", "high"].map(|bound| old[name][bound].as_f64().filter(|_| has_intervals));
        Some(Figure { low, high, ..Proportion::deserialize(&old[name]).ok()?.into() })
    };
    let failed_of_run = || {
        let [rejected, unknown, operations] =
            ["rejected", "unknown", "operations"].map(|name| old[name].as_u64());
        Some(Proportion::new(rejected?.saturating_add(unknown?), operations?).into())
    };
    let time = |ms: &Value, is_lower_bound| {
        Some(Figure { value: Some(ms.as_f64()?), is_lower_bound, ..Figure::default() })
    };
    let percentile = |kind: &str, name: &str, tail| {
        let latency = old.get(kind).unwrap_or_else(|| &old["latency"][kind]);
        let n = latency["n"].as_u64()?;
        let is_lower_bound = is_among_timeouts(tail, latency["censored"].as_u64()?, n);
        Some(Figure { n, ..time(&latency[name], is_lower_bound).unwrap_or_default() })
    };
    let figures = [
        (Measure::Stale, rate("stale")),
        (Measure::Failed, rate("failed").or_else(failed_of_run)),
        (Measure::LocalReads, rate("local_reads")),
        (Measure::LostToClockSkew, rate("lost_to_skew")),
        (Measure::StalestMs, time(&old["stalest_ms"], old["stale"]["uncertain"] != 0)),
        (Measure::RecoveryMs, time(&old["agreement"]["after_ms"], old["agreement"]["is_reached"] == false)),
        (Measure::ReadP50Ms, percentile("reads", "p50_ms", 0.5)),
        (Measure::ReadP99Ms, percentile("reads", "p99_ms", 0.01)),
        (Measure::WriteP50Ms, percentile("writes", "p50_ms", 0.5)),
        (Measure::WriteP99Ms, percentile("writes", "p99_ms", 0.01)),
    ];
    figures.into_iter().filter_map(|(measure, figure)| Some((measure, figure?))).collect()
}
