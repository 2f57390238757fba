//! Checks that the calibration page lists every figure of a summary, a check, a sweep and the advisor, and every
//! metric of a node.

use std::collections::BTreeSet;

use chinwag_observer::sweep::{Measurements, RunSamples};
use serde_json::{Value, json};

use super::checker::check_history;
use super::recount::sweep_output;
use super::table::{PAGE, PAGE_LOCK, figures, visit_numbers};
use super::{simulate, summarize};
use crate::advise::query;

/// The fields that are not figures: they repeat a setting, or quote ids and timestamps from the history.
const INPUTS: &[&str] = &[
    "configuration",
    "regions.client_share",
    "regions.rtt_ms",
    "schema_version",
    "seed",
    "repetitions.runs.seed",
    "worst_reads.later",
    "worst_reads.replicas",
    "check: anomalies.listed.operations",
    "advise: candidates.n",
    "advise: candidates.r",
    "advise: candidates.w",
    "sweep: configuration",
    "sweep: clients",
    "sweep: drop",
    "sweep: n",
    "sweep: nodes",
    "sweep: runs.seed",
];

/// Returns the first cell of each table row on the page.
fn listed_figures() -> BTreeSet<String> {
    let _guard = PAGE_LOCK.lock();
    figures(&std::fs::read_to_string(PAGE).unwrap())
}

/// Returns the paths of the figures in `output` that are not listed. A listed parent does not count.
fn unlisted(output: &Value, prefix: &str, listed: &BTreeSet<String>) -> BTreeSet<String> {
    let mut missing = BTreeSet::new();
    visit_numbers(output, output, prefix, &mut |path, _, _| {
        let is_input = |input: &&str| {
            path.strip_prefix(input).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        if !listed.contains(path) && !INPUTS.iter().any(is_input) {
            missing.insert(path.to_owned());
        }
    });
    missing
}

#[test]
fn every_figure_is_listed() {
    let listed = listed_figures();
    assert_eq!(unlisted(&json!({ "levels": [{ "new": 1 }] }), "", &listed), ["levels.new".to_owned()].into());
    let mut missing = BTreeSet::new();
    for settings in [
        "replication.consistency = 'one'\nworkload.guarantee = 'causal'",
        "replication.kind = 'register'",
        "replication.consistency = 'one'\nworkload.workload = 'probe'",
    ] {
        let text = format!(
            "duration = '5s'\n{settings}\nworkload.rate = 100\nworkload.records = 20\n\
             topology.regions = [{{ name = 'a', nodes = 2 }}, {{ name = 'b', nodes = 1 }}]\n\
             topology.rtt_ms = [[1, 40], [40, 1]]\n\
             step = [{{ at = '3s', crash = 'node0' }}, {{ at = '4s', restart = 'node0' }}]"
        );
        let results = simulate(&text, 1);
        let mut summary = summarize(&results);
        summary.repetitions = Some(summary.over_seeds());
        missing.extend(unlisted(&json!(summary), "", &listed));
        let mut check = check_history(&results.history);
        let measured = Measurements::from_iter([RunSamples::from(results)]);
        let query = query(&text, 0.99, 10);
        let advice = json!(query.evaluate(query.candidates(3)[0], &measured));
        let mut sweep = sweep_output(&text, measured);
        // A check and a sweep must repeat the curve of the summary, whose figures are listed.
        let curve = json!(summary.levels[0].visibility);
        let columns = ["fresh_99_ms", "fresh_99_low_ms", "fresh_99_high_ms"].map(|name| sweep[name].take());
        assert_eq!(columns.each_ref(), ["t_ms", "low_ms", "high_ms"].map(|name| &curve["reached"][2][name]));
        assert_eq!(check["levels"][0]["visibility"].take(), curve);
        assert_eq!(sweep["visibility"].take(), curve);
        for (prefix, output) in [("check: ", check), ("advise: candidates.", advice), ("sweep: ", sweep)] {
            missing.extend(unlisted(&output, prefix, &listed));
        }
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn every_metric_of_a_node_is_listed() {
    let listed = listed_figures();
    // The Prometheus text has times in seconds.
    let names = chinwag_node::METRICS.iter().map(|metric| metric.name.replace("_milliseconds", "_seconds"));
    let missing = names.filter(|name| !listed.contains(name));
    assert_eq!(Vec::from_iter(missing), [""; 0]);
}
