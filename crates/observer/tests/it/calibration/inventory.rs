//! Checks that no figure of a summary, and no metric of a node, is missing from the calibration page.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::table::{PAGE, PAGE_LOCK, figures};
use super::{simulate, summarize};

/// The fields of a summary that repeat its input.
const SETTINGS: [&str; 5] =
    ["configuration", "regions.client_share", "regions.rtt_ms", "schema_version", "seed"];

/// Returns the first cell of each table row on the page.
fn listed_figures() -> BTreeSet<String> {
    let _guard = PAGE_LOCK.lock();
    figures(&std::fs::read_to_string(PAGE).unwrap())
}

/// Returns the paths of the numbers in `value` that are not listed, either by themselves or by a parent.
fn unlisted(value: &Value, path: &str, listed: &BTreeSet<String>) -> BTreeSet<String> {
    match value {
        _ if listed.contains(path) || SETTINGS.contains(&path) => BTreeSet::new(),
        Value::Number(_) => [path.to_owned()].into(),
        Value::Array(items) => items.iter().flat_map(|item| unlisted(item, path, listed)).collect(),
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, field)| {
                unlisted(field, format!("{path}.{name}").trim_start_matches('.'), listed)
            })
            .collect(),
        _ => BTreeSet::new(),
    }
}

#[test]
fn every_number_in_a_summary_is_listed() {
    let listed = listed_figures();
    assert_eq!(unlisted(&json!({ "levels": [{ "new": 1 }] }), "", &listed), ["levels.new".to_owned()].into());
    let mut missing = BTreeSet::new();
    for settings in
        ["replication.consistency = 'one'\nworkload.guarantee = 'causal'", "replication.kind = 'register'"]
    {
        let text = format!(
            "duration = '5s'\n{settings}\nworkload.rate = 100\nworkload.records = 20\n\
             topology.regions = [{{ name = 'a', nodes = 2 }}, {{ name = 'b', nodes = 1 }}]\n\
             topology.rtt_ms = [[1, 40], [40, 1]]\n\
             step = [{{ at = '3s', crash = 'node0' }}, {{ at = '4s', restart = 'node0' }}]"
        );
        let mut summary = summarize(&simulate(&text, 1));
        summary.repetitions = Some(summary.over_seeds());
        missing.extend(unlisted(&json!(summary), "", &listed));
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
