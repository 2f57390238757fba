//! Tests that parse each export format by that format's rules.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};

use super::{csv, hgrm, prometheus};
use crate::experiment::ExperimentResults;
use crate::summary::RunSummary;
use crate::summary::tests::small_summary;

/// Returns a summary of 1,000 gets at each of two levels. They take 1 to 1,000 ms at one level and half as
/// long at the other.
fn thousand_gets() -> RunSummary {
    let get = |id: u64| {
        let (level, divisor) =
            if id.is_multiple_of(2) { (ConsistencyLevel::One, 1) } else { (ConsistencyLevel::All, 2) };
        let mut get = Operation::new(id, 0, "a", OperationKind::Get, level, "k");
        (get.done, get.outcome) = (Some((id / 2 + 1) * 1_000_000 / divisor), OperationOutcome::NotFound);
        get
    };
    let history = History { operations: (0..2000).map(get).collect(), ..History::default() };
    let compact_history = CompactHistory::from_history(&history);
    ExperimentResults { history, compact_history, ..ExperimentResults::default() }
        .summarize("a, b".into(), String::new())
}

fn assert_near(value: f64, expected: f64) {
    assert!((value - expected).abs() <= expected * 0.002, "{value} is not {expected}");
}

#[test]
fn csv_has_a_row_for_each_seed_and_measure() {
    let text = csv(&[thousand_gets(), small_summary()]);
    assert!(
        text.starts_with(
            "configuration,seed,phase,measure,value,low,high,count,uncertain,n,is_lower_bound\n"
        )
    );
    let rows: Result<Vec<Vec<String>>, _> =
        ::csv::Reader::from_reader(text.as_bytes()).deserialize().collect();
    let rows = rows.unwrap();
    assert_eq!(
        BTreeSet::from_iter(rows.iter().map(|row| &row[..4])).len(),
        rows.len(),
        "a figure has two rows"
    );
    for expected in
        ["\n\"a, b\",all,all,read_p99_ms,980.0,,,,0,2000,false\n", "\n,7,all,stale,0.5,,,1,0,2,false\n"]
    {
        assert!(text.contains(expected), "{text}");
    }
}

/// Parses a text exposition into samples, keyed by name and labels. Panics if the text violates the format.
fn parse_exposition(text: &str) -> BTreeMap<String, f64> {
    let mut samples = BTreeMap::new();
    let mut families = BTreeSet::new();
    let mut family = "";
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            family = help.split_once(' ').expect("a name and its help").0;
            assert!(families.insert(family), "{family} is in two places");
            assert!(
                family.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
            );
            assert_eq!(lines.next(), Some(format!("# TYPE {family} gauge").as_str()));
            continue;
        }
        let (name, value) = line.rsplit_once(' ').expect("a sample and its value");
        assert_eq!(name.split('{').next(), Some(family), "{line}");
        if let Some((_, labels)) = name.split_once('{') {
            let labels = labels.strip_suffix("\"}").expect("the end of the labels");
            assert!(labels.split("\",").all(|label| label.split_once("=\"").is_some()), "{line}");
        }
        assert!(samples.insert(name.to_owned(), value.parse().expect("a number")).is_none(), "twice: {line}");
    }
    samples
}

#[test]
fn prometheus_export_uses_base_units() {
    let samples = parse_exposition(&prometheus(&[small_summary()]));
    let info = r#"chinwag_experiment_info{scenario="<quick>start",seed="7",program="chinwag 0.0.0"}"#;
    assert_eq!(samples[info], 1.0);
    assert_eq!(samples[r#"chinwag_experiment_stale_ratio{treatment="",phase="all"}"#], 0.5);
    assert_eq!(samples[r#"chinwag_experiment_stale_n{treatment="",phase="all"}"#], 2.0);
    assert!(!samples.keys().any(|name| name.contains("read_p50")), "two reads have no quantiles");

    let samples = parse_exposition(&prometheus(&[thousand_gets()]));
    assert_near(samples[r#"chinwag_experiment_read_p99_seconds{treatment="a, b",phase="all"}"#], 0.98);
}

#[test]
fn hgrm_export_is_a_valid_percentile_distribution() {
    let text = hgrm(&thousand_gets().latency.all);
    // The plotter reads lines of four numbers, of which it uses the value and 1 / (1 - percentile).
    let rows = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let numbers: Vec<f64> = line.split_whitespace().map_while(|field| field.parse().ok()).collect();
        <[f64; 4]>::try_from(numbers).ok()
    });
    let rows: Vec<[f64; 4]> = rows.collect();
    assert!(
        rows.len() == 30 && rows.is_sorted_by(|one, next| one[0] <= next[0] && one[3] < next[3]),
        "{text}"
    );
    for [_, percentile, count, one_in] in &rows {
        assert!((one_in - 1.0 / (1.0 - percentile)).abs() < 0.006, "{text}");
        assert!(*count >= percentile * 2000.0 - 1e-6 && *count <= 2000.0, "{text}");
    }
    let first = rows[0];
    let last = rows[rows.len() - 1];
    assert_eq!((first[1], last[2]), (0.0, 2000.0), "{text}");
    assert_near(first[0], 0.5);
    assert_near(last[0], 1000.0);
    let median = rows.iter().find(|row| row[1] == 0.5).unwrap();
    // Half of the gets took 1 to 1,000 ms and half 0.5 to 500 ms, so 333 + 667 of them took at most 333.5 ms.
    assert_near(median[0], 333.5);
    assert!(text.ends_with("#[Max     =     1000.342, Total count    =         2000]\n"), "{text}");
    assert!(!hgrm(&small_summary().latency.writes).contains("NaN"));
}
