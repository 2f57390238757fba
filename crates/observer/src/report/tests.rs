//! Tests that the report is self-contained and well formed, and that it escapes all text from the run.

use super::{group_digits, report};
use crate::compact::CompactHistory;
use crate::explain::worst_stale_reads;
use crate::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, ReplicaSpan, ScenarioEvent,
};
use crate::invariants::{Invariant, InvariantViolation};
use crate::metrics::{MetricsSettings, measure};
use crate::summary::tests::small_summary;
use crate::summary::{Convergence, Divergence, RunDetails, RunSummary};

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
        } else if !tag.ends_with('/') {
            assert!(!VOID.contains(&name.as_str()));
            open.push(name.clone());
        }
        seen.push(name);
    }
    assert!(open.is_empty(), "still open: {open:?}");
    seen
}

fn without_style(page: &str) -> String {
    let (head, rest) = page.split_once("<style>").unwrap();
    head.to_owned()
        + "<style>"
        + rest.split_once("</style>").map(|(_, tail)| format!("</style>{tail}")).unwrap().as_str()
}

#[test]
fn report_is_well_formed_and_complete() {
    let page = without_style(&report(&small_summary()));
    let seen = tags(&page);
    // Four timelines and two node heat maps, each in two sizes; then visibility, convergence, latencies,
    // missed writes and siblings.
    assert_eq!(seen.iter().filter(|tag| *tag == "svg").count(), 2 * (6 * 2 + 6), "starts and ends");
    let spaced = page.replace('\u{a0}', " ");
    for expected in [
        "50.0 % of reads were stale",
        "1 of 2 answered reads, 95 % interval 9.4",
        "stale reads (%)",
        "not answered (%)",
        "coordinated by",
        "keys that differ (%)",
        "(1, 1 key states in all)",
        "time since the start (s)",
        "fresh reads (%)",
        "values returned",
        "No read to show.",
        "seed 7",
        "812 ms",
    ] {
        assert!(spaced.contains(expected), "{expected}");
    }
}

#[test]
fn report_has_no_external_references() {
    let page = report(&small_summary());
    for outside in ["http", "//", "src=", "href=", "url(", "@import", "<script", "<link", "<iframe"] {
        assert!(!page.contains(outside), "{outside}");
    }
}

#[test]
fn text_from_the_run_is_escaped() {
    let mut summary = small_summary();
    summary.violations = vec![InvariantViolation {
        invariant: Invariant::Converged,
        key: "<img onerror=\"x\">".to_owned(),
        operations: vec![1, 2],
        what: "</li><script>".to_owned(),
    }];
    let page = without_style(&report(&summary));
    let seen = tags(&page);
    assert!(!seen.iter().any(|tag| tag == "img" || tag == "script" || tag == "quick"));
    assert!(page.contains("&lt;img onerror=&quot;x&quot;&gt;") && page.contains("(operations 1, 2)"));
    assert!(page.contains("&lt;quick&gt;start") && page.contains("&amp;&amp; echo &lt;done&gt;"));
}

#[test]
fn faults_are_shaded_from_step_to_step() {
    let page = report(&small_summary());
    // One fault period in each of four timelines, in two sizes. Two steps in each timeline and in both heat
    // maps.
    assert_eq!(page.matches("<rect class=\"fault\"").count(), 8);
    assert_eq!(page.matches("<polyline class=\"step\"").count(), 24);
    assert!(page.contains("<span class=\"phase\">split</span> split &lt;now&gt; &amp; &quot;here&quot;"));

    let mut long = small_summary();
    let step =
        |at| ScenarioEvent { at, phase: "storm".to_owned(), what: "drop".to_owned(), fault: at % 2 == 0 };
    long.events = (0..300).map(step).collect();
    let page = report(&long);
    assert!(page.contains("And 100 more, in <code>summary.json</code>."));
    assert_eq!(page.matches("class=\"step\"").count(), 12 * 40, "beyond 40 steps are not numbered");
}

#[test]
fn time_buckets_without_reads_have_no_rate() {
    // At level `one`, one of four time buckets has a read, and two have only a write. Each plot is drawn in
    // two sizes.
    let page = report(&small_summary());
    let stale = page.split("</figure>").next().unwrap();
    assert_eq!(stale.matches("class=\"band c0\"").count(), 2);
    assert_eq!(page.matches("class=\"curve dashed c0\"").count(), 0, "no bucket has a median");
}

#[test]
fn divergence_plot_marks_exchanges() {
    let page = report(&small_summary());
    assert_eq!(
        page.matches("<polyline class=\"curve c2\"").count(),
        2 + 1,
        "it in two sizes, and convergence"
    );
    assert_eq!(page.matches("<polyline class=\"mark c3\"").count(), 2, "one exchange");
    let page = report(&RunSummary { divergence: Divergence::default(), ..small_summary() });
    assert!(!page.contains("keys that differ"), "nobody looked");
}

#[test]
fn keys_that_never_converged_are_counted() {
    let page = report(&small_summary());
    assert!(page.contains("since the last heal, of 8 (5 never were)"));
    let page = report(&RunSummary { convergence: Convergence::default(), ..small_summary() });
    assert!(!page.contains("keys agreed on"), "nobody looked");
}

#[test]
fn a_run_without_operations_has_a_page() {
    let history = History::default();
    let metrics = measure(&CompactHistory::from_history(&history), &MetricsSettings::default());
    let page = report(&RunSummary::new(&history, metrics, RunDetails::default()));
    tags(&without_style(&page));
    assert!(page.contains("No read was answered") && page.contains("No faults were injected."));
    assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
}

#[test]
fn digits_are_grouped_by_thousands() {
    let numbers = [0, 12, 123, 1234, 1_234_567].map(group_digits);
    assert_eq!(numbers, ["0", "12", "123", "1\u{202f}234", "1\u{202f}234\u{202f}567"]);
}

#[test]
fn heat_maps_have_a_row_per_node() {
    let page = report(&small_summary());
    // In two sizes: a time bucket whose only read was stale, and one whose only operation timed out.
    assert_eq!(page.matches("<rect class=\"shade s5\"").count(), 2 * 2);
    assert_eq!(page.matches(">replica0</text>").count(), 4, "two maps in two sizes");
    let page = report(&RunSummary { members: Vec::new(), ..small_summary() });
    assert!(!page.contains("Who answered"), "a summary of before has none");
}

/// Returns a history in which put 1, coordinated by `a`, reaches `b` but not `c`, and get 2 is answered by
/// `c`.
fn with_a_lost_write() -> History {
    const MS: u64 = 1_000_000;
    let span = |replica: &str, asked: u64, served: Option<u64>, heard: Option<u64>| {
        let [served, heard] = [served, heard].map(|at| at.map(|at| at * MS));
        ReplicaSpan {
            replica: replica.to_owned(),
            asked: asked * MS,
            served,
            heard,
            ..ReplicaSpan::default()
        }
    };
    let operation = |id, at: u64, coordinator, kind, legs| Operation {
        sent: at * MS,
        done: Some((at + 2) * MS),
        legs,
        ..Operation::new(id, 0, coordinator, kind, ConsistencyLevel::One, "k")
    };
    let remote = span("b", 100, Some(102), Some(104));
    let legs = vec![span("a", 100, Some(100), Some(100)), remote, span("c", 100, None, None)];
    let mut put = operation(1, 100, "a", OperationKind::Put, legs);
    (put.value, put.dot, put.outcome) = (Some("v1".to_owned()), Some((1, 1).into()), OperationOutcome::Ok);
    let local = span("c", 110, Some(110), Some(110));
    let legs = vec![local, span("b", 110, Some(112), Some(115)), span("a", 110, None, None)];
    let mut get = operation(2, 110, "c", OperationKind::Get, legs);
    (get.replicas, get.outcome) = (vec!["c".to_owned()], OperationOutcome::NotFound);
    History { operations: vec![put, get], ..History::default() }
}

#[test]
fn worst_read_diagram_shows_lost_messages() {
    let mut summary = small_summary();
    summary.worst_reads = worst_stale_reads(&with_a_lost_write(), 1);
    let page = report(&summary);
    tags(&without_style(&page));
    assert!(
        page.contains("<strong>get 2</strong> of key <code>k</code> at <em>one</em> missed put 1, because")
    );
    assert!(page.contains("time since put 1 was sent (ms)") && page.contains("--read 2</code>"));
    // One lost write request and one lost read request, each a cross of two strokes, in two sizes.
    assert_eq!(page.matches("class=\"lost\"").count(), 2 * 2 * 2);
    assert_eq!(page.matches("<circle class=\"alarm\"").count(), 2, "the answer without it");
    assert_eq!(page.matches("class=\"holds c2\"").count(), 2 * 2, "two replicas have it");
}
