//! Checks that the calibration page lists every measure, every other figure of a summary, a check and the advisor, and
//! every metric of a node.

use std::collections::BTreeSet;

use chinwag_observer::measures::Measure;
use serde_json::{Value, json};

use super::checker::check_history;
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
    "worst_reads.later",
    "worst_reads.replicas",
    "check: anomalies.listed.operations",
    "advise: candidates.n",
    "advise: candidates.r",
    "advise: candidates.w",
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
        let summary = summarize(&results);
        let mut check = check_history(&results.history);
        let query = query(&text, 0.99, 10);
        let advice = json!(query.evaluate(query.candidates(3)[0], &summary.results));
        // A check and the table of results must repeat the curve of the summary, whose figures are listed.
        let curve = json!(summary.levels[0].visibility);
        assert_eq!(check["levels"][0]["visibility"].take(), curve);
        assert_eq!(json!(summary.results.visibility), curve);
        for (prefix, mut output) in
            [("", json!(summary)), ("check: ", check), ("advise: candidates.", advice)]
        {
            output["results"].take();
            missing.extend(unlisted(&output, prefix, &listed));
        }
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn every_measure_is_listed() {
    let listed = listed_figures();
    let is_listed =
        |measure| ["value", "count"].iter().any(|it| listed.contains(&format!("results: {measure}.{it}")));
    assert_eq!(
        Vec::from_iter(Measure::ALL.iter().filter(|&&measure| !is_listed(measure))),
        [&Measure::Stale; 0]
    );
}

#[test]
fn every_metric_of_a_node_is_listed() {
    let listed = listed_figures();
    // The Prometheus text has times in seconds.
    let names = chinwag_node::METRICS.iter().map(|metric| metric.name.replace("_milliseconds", "_seconds"));
    let missing = names.filter(|name| !listed.contains(name));
    assert_eq!(Vec::from_iter(missing), [""; 0]);
}
