//! Tests that parse each export format by that format's rules.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
use chinwag_history::metrics::{MetricsSettings, measure};

use super::{csv, hgrm, prometheus};
use crate::summary::tests::small_summary;
use crate::summary::{RunDetails, RunSummary};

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
    let metrics = measure(&CompactHistory::from_history(&history), &MetricsSettings::default());
    RunSummary::new(&history, metrics, RunDetails::default())
}

fn assert_near(value: f64, expected: f64) {
    assert!((value - expected).abs() <= expected * 0.002, "{value} is not {expected}");
}

#[test]
fn csv_has_a_row_for_each_level_and_metric() {
    for summary in [small_summary(), thousand_gets()] {
        let text = csv(std::slice::from_ref(&summary));
        let mut lines = text.lines().map(|line| line.split(',').collect::<Vec<_>>());
        assert_eq!(
            lines.next().unwrap(),
            ["level", "metric", "unit", "value", "low", "high", "n", "treatment"]
        );
        let mut seen = BTreeSet::new();
        for row in lines {
            let [level, metric, unit, numbers @ .., treatment] = row.as_slice() else { panic!("{row:?}") };
            assert_eq!(*treatment, summary.treatment);
            assert_eq!(numbers.len(), 4, "{row:?}");
            assert!(["ratio", "ms", "count"].contains(unit), "{row:?}");
            assert!(seen.insert((level.to_string(), metric.to_string())), "twice: {row:?}");
            let numbers: Vec<Option<f64>> =
                numbers.iter().map(|field| (!field.is_empty()).then(|| field.parse().unwrap())).collect();
            let [value, low, high, _] = numbers[..] else { panic!("{row:?}") };
            assert!(low <= value || value.is_none(), "{row:?}");
            assert!(high.is_none_or(|high| value <= Some(high)), "{row:?}");
        }
        assert!(seen.contains(&("one".to_owned(), "stale".to_owned())), "{seen:?}");
    }
    let text = csv(&[thousand_gets()]);
    let row = text.lines().find(|line| line.starts_with("one,latency_reads_0.99,ms,")).unwrap();
    let numbers: Vec<f64> = row.split(',').skip(3).take(4).map(|field| field.parse().unwrap()).collect();
    assert_near(numbers[0], 990.0);
    // Rank 990 of 1000, plus or minus 1.96 * sqrt(1000 * 0.99 * 0.01) = 6.2 ranks.
    assert_near(numbers[1], 984.0);
    assert_near(numbers[2], 997.0);
    assert_eq!(numbers[3], 1000.0);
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
    assert_eq!(samples["chinwag_experiment_run_converged_after_seconds"], 0.8125);
    assert_eq!(samples["chinwag_experiment_run_stale_ratio"], 0.5);
    assert_eq!(samples[r#"chinwag_experiment_stale_n{level="one"}"#], 1.0);
    assert!(!samples.keys().any(|name| name.contains("latency_reads")), "one operation has no quantiles");

    let samples = parse_exposition(&prometheus(&[thousand_gets()]));
    assert_near(samples[r#"chinwag_experiment_latency_reads_seconds{level="all",percentile="50"}"#], 0.25);
    assert_near(
        samples[r#"chinwag_experiment_latency_reads_high_seconds{level="one",percentile="99"}"#],
        0.997,
    );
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
