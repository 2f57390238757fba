//! Tests that the report is self-contained and well formed, and that it escapes all text from the run.

use chinwag_history::explain::worst_stale_reads;
use chinwag_history::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, ReplicaSpan, ScenarioEvent,
};
use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_protocol::THEME_CSS;
use serde_json::{Value, json};

use super::chart::{fitted, scripts};
use super::{comparison_report, group_digits, report};
use crate::compare::{ComparedRun, Comparison};
use crate::experiment::ExperimentResults;
use crate::measures::Measure;
use crate::overview::overview;
use crate::summary::tests::{small_results, small_summary};
use crate::summary::{Divergence, FaultKind, FaultPeriod, RepeatedRun, RunSummary};

/// HTML elements that have no end tag.
const VOID: [&str; 1] = ["meta"];

/// Returns the tag names of a page, after checking that the tags are balanced and all attributes are quoted.
fn tags(page: &str) -> Vec<String> {
    let mut open = Vec::new();
    let mut seen = Vec::new();
    let body = page.strip_prefix("<!DOCTYPE html>").expect("a document type");
    for part in body.split('<').skip(1) {
        let (tag, text) = part.split_once('>').unwrap_or_else(|| panic!("an open tag: {part}"));
        assert!(!text.contains('>'), "a stray > after <{tag}>: {text}");
        assert_eq!(tag.matches('"').count() % 2, 0, "an open attribute: {tag}");
        let name = tag.split([' ', '/']).find(|name| !name.is_empty()).expect("a name").to_owned();
        if let Some(end) = tag.strip_prefix('/') {
            assert_eq!(open.pop().as_deref(), Some(end), "an end without its start");
        } else if !VOID.contains(&name.as_str()) {
            open.push(name.clone());
        }
        seen.push(name);
    }
    assert!(open.is_empty(), "still open: {open:?}");
    seen
}

/// Returns a page without its style sheets and its libraries.
fn markup(page: &str) -> String {
    page.replace(THEME_CSS, "").replace(include_str!("style.css"), "").replace(&scripts().into_string(), "")
}

/// Returns the JSON of the chart with the given name.
fn chart(page: &str, name: &str) -> Value {
    let (_, rest) = page.split_once(&format!("\"{name}\"><script type=\"application/json\">")).expect(name);
    serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
}

#[test]
fn report_is_well_formed_and_lists_its_sections() {
    let page = markup(&report(&small_summary()));
    tags(&page);
    for expected in ["50.0 % of reads were stale", "50.0\u{a0}%\u{a0}of\u{a0}2", "seed 7"] {
        assert!(page.contains(expected), "{expected}");
    }
    let values_after =
        |start| page.split(start).skip(1).map(|rest| rest.split('"').next()).collect::<Vec<_>>();
    assert_eq!(values_after("href=\"#"), values_after("<h2 id=\""));
    assert!(page.contains("<a href=\"#over-time\">Over time</a>"));
}

#[test]
fn report_has_no_external_references() {
    let page = report(&small_summary()).replace(&scripts().into_string(), "").replace("href=\"#", "");
    for outside in ["//", "src=", "href=", "url(", "@import", "<link", "<iframe"] {
        assert!(!page.contains(outside), "{outside}");
    }
}

#[test]
fn comparison_page_escapes_labels_and_accepts_any_number_of_runs() {
    let run = ComparedRun {
        label: "</script><img>".to_owned(),
        summary: small_summary(),
        link: Some("a\"b".to_owned()),
    };
    for count in 0..3 {
        let page = markup(&comparison_report("<img>", &Comparison::new(vec![run.clone(); count], &[])));
        assert!(!tags(&page).contains(&"img".to_owned()));
        assert_eq!(page.contains("href=\"a&quot;b\""), count > 0);
    }
}

#[test]
fn comparison_page_shows_the_pooled_figures_of_the_terminal() {
    let mut repeated = RepeatedRun::default();
    [7, 8].into_iter().for_each(|seed| repeated.add(&small_results(seed)));
    let mut summary = repeated.finish().unwrap();
    summary.results.all_seeds.whole_run.get_mut(&Measure::WriteP99Ms).unwrap().value = Some(123.0);
    let runs =
        ["a", "b"].map(|label| ComparedRun { label: label.to_owned(), summary: summary.clone(), link: None });
    let page = markup(&comparison_report("", &Comparison::new(runs.into(), &[])));
    assert!(page.contains("4 runs · seeds 7 to 8"), "{page}");
    for output in [page.replace('\u{a0}', " "), overview(&[summary])] {
        assert!(output.contains("123 ms"), "{output}");
    }
}

#[test]
fn axes_are_logarithmic_across_decades_and_keep_zeros() {
    let axis = |values: &[f64]| fitted("x", "x", values.iter().copied());
    assert_eq!(axis(&[2.0, 9.0])["scale"]["type"], Value::Null);
    assert_eq!(axis(&[2.0, 900.0])["scale"]["type"], "log");
    assert_eq!(axis(&[0.0, 2.0, 90.0])["scale"]["type"], "symlog");
    assert_eq!(axis(&[0.0, 2.0, 90.0])["axis"]["values"], json!([0.0, 1.0, 10.0, 100.0]));
    assert_eq!(axis(&[0.0])["scale"]["domain"], json!([0, 1.0]));
}

#[test]
fn text_from_the_run_is_escaped() {
    let mut summary = small_summary();
    summary.violations = vec![InvariantViolation {
        invariant: Invariant::Converged,
        key: "<img onerror=\"x\">".to_owned(),
        operations: vec![1, 2],
        description: "</li><script>".to_owned(),
    }];
    let page = markup(&report(&summary));
    let seen = tags(&page);
    assert!(!seen.iter().any(|tag| tag == "img" || tag == "quick") && !page.contains("<script>"));
    assert!(page.contains("&lt;img onerror=&quot;x&quot;&gt;") && page.contains("(operations 1, 2)"));
    assert!(page.contains("&lt;quick&gt;start") && page.contains("&amp;&amp; echo &lt;done&gt;"));
}

#[test]
fn each_kind_of_fault_has_its_own_band() {
    let band = |summary: &RunSummary, lane: usize| {
        chart(&report(summary), "stale reads over time")["spec"]["layer"][lane]["data"]["values"][0].take()
    };
    let mut summary = small_summary();
    let period = |kind| FaultPeriod { kind, from_ms: 1.0, to_ms: 2.0, description: String::new() };
    summary.faults = vec![period(FaultKind::Partition), period(FaultKind::Crash)];
    assert_eq!([0, 1].map(|lane| band(&summary, lane)["fault"].take()), ["crash", "network partition"]);
    assert_eq!(
        band(&summary, 0),
        json!({ "fault": "crash", "from (s)": 0.001, "to (s)": 0.002, "description": "" })
    );
}

#[test]
fn long_lists_of_steps_are_truncated() {
    let mut long = small_summary();
    let step = |at| ScenarioEvent {
        at,
        phase: "storm".to_owned(),
        description: "drop".to_owned(),
        fault: at % 2 == 0,
        node_fault: None,
    };
    long.events = (0..300).map(step).collect();
    let page = report(&long);
    assert!(page.contains("Another 100 are listed in <code>summary.json</code>."));
}

#[test]
fn time_buckets_without_reads_have_no_rate() {
    let chart = chart(&report(&small_summary()), "stale reads over time");
    assert_eq!(chart["rows"][0], json!(["one", 0.005, null, 0, 0]));
    assert_eq!(chart["rows"][2][2], 100.0);
}

#[test]
fn divergence_plot_marks_exchanges() {
    let page = report(&small_summary());
    let rows = &chart(&page, "divergent keys over time")["rows"];
    assert_eq!(rows[1], json!(["divergent keys", 0.015, 25.0, 2]));
    assert_eq!(rows[3], json!(["anti-entropy repair", 0.026, null, 1]));
    let page = report(&RunSummary { divergence: Divergence::default(), ..small_summary() });
    assert!(!page.contains("divergent keys"));
}

#[test]
fn report_begins_with_the_chart_of_the_phases() {
    let page = markup(&report(&small_summary()));
    assert_eq!(
        page.split("aria-label=\"").nth(2).and_then(|rest| rest.split('"').next()),
        Some("rates by phase")
    );
    let rows = &chart(&page, "rates by phase")["rows"];
    assert_eq!(rows[0], json!(["stale reads", "whole run", "", 50.0, 9.453_121, 90.546_879, 1, 2]));
}

#[test]
fn run_without_operations_has_a_page_without_charts() {
    let page = report(&ExperimentResults::default().summarize(String::new(), String::new()));
    let page = markup(&page);
    tags(&page);
    assert!(page.contains("No read was answered") && !page.contains("<figure>"));
    assert!(
        !page.contains("NaN") && !page.split(|it: char| !it.is_alphabetic()).any(|word| word == "inf"),
        "{page}"
    );
}

#[test]
fn digits_are_grouped_by_thousands() {
    let numbers = [0, 12, 123, 1234, 1_234_567].map(group_digits);
    assert_eq!(numbers, ["0", "12", "123", "1\u{202f}234", "1\u{202f}234\u{202f}567"]);
}

/// Returns a history in which put 1, coordinated by `a`, reaches `b` but not `c`, and get 2 is answered by
/// `c`.
fn with_a_lost_write() -> History {
    const MS: u64 = 1_000_000;
    let span = |replica: &str, request_sent: u64, served: Option<u64>, response_received: Option<u64>| {
        let [served, response_received] = [served, response_received].map(|at| at.map(|at| at * MS));
        ReplicaSpan {
            replica: replica.to_owned(),
            request_sent: request_sent * MS,
            served,
            response_received,
            ..ReplicaSpan::default()
        }
    };
    let operation = |id, at: u64, coordinator, kind, spans| Operation {
        sent: at * MS,
        done: Some((at + 2) * MS),
        spans,
        ..Operation::new(id, 0, coordinator, kind, ConsistencyLevel::One, "k")
    };
    let remote = span("b", 100, Some(102), Some(104));
    let spans = vec![span("a", 100, Some(100), Some(100)), remote, span("c", 100, None, None)];
    let mut put = operation(1, 100, "a", OperationKind::Put, spans);
    (put.value, put.dot, put.outcome) = (Some("v1".to_owned()), Some((1, 1).into()), OperationOutcome::Ok);
    let local = span("c", 110, Some(110), Some(110));
    let spans = vec![local, span("b", 110, Some(112), Some(115)), span("a", 110, None, None)];
    let mut get = operation(2, 110, "c", OperationKind::Get, spans);
    (get.replicas, get.outcome) = (vec!["c".to_owned()], OperationOutcome::NotFound);
    History { operations: vec![put, get], ..History::default() }
}

#[test]
fn worst_read_diagram_shows_lost_messages() {
    let mut summary = small_summary();
    summary.worst_reads = worst_stale_reads(&with_a_lost_write(), 1);
    let page = report(&summary);
    tags(&markup(&page));
    assert!(
        page.contains(
            "<strong>get 2</strong> of key <code>k</code> at <code>one</code> missed put 1, because"
        )
    );
    assert!(page.contains("time since put 1 was sent (ms)") && page.contains("--read 2</code>"));
    // One lost write request and one lost read request, each a cross of two strokes, in two sizes.
    assert_eq!(page.matches("class=\"lost\"").count(), 2 * 2 * 2);
    assert_eq!(page.matches("<circle class=\"alarm\"").count(), 2, "the answer without it");
    assert_eq!(page.matches("class=\"holds c2\"").count(), 2 * 2, "two replicas have it");
}
