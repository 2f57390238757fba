//! Tests that the table is aligned and matches the summary.

use chinwag_history::history::DataModel;
use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_history::metrics::NodePairStaleness;
use chinwag_history::pacing::LoadSummary;
use chinwag_history::statistics::{Proportion, Rate};

use super::{interval, milliseconds, percent, table};
use crate::summary::tests::small_summary;

#[test]
fn one_column_per_level() {
    let text = table(&small_summary());
    let rows: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect())
        .collect();
    assert_eq!(rows[0], ["one", "quorum"]);
    assert_eq!(rows[1][0], "stale reads");
    for expected in [
        ["operations", "3", "1"],
        ["unknown outcomes", "1", "0"],
        ["stale reads", "1", "0"],
        ["rate", "100.0 %", "0 %"],
        ["95 % interval", "20.7 - 100.0 %", "0 - 79.3 %"],
        ["p99", "too few reads", "too few reads"],
        ["p99.9", "too few ops", "too few ops"],
    ] {
        assert!(rows.iter().any(|row| *row == expected), "{expected:?} is missing in\n{text}");
    }
    assert!(
        text.contains("\nDivergent keys: mean 8.33 %, max 25.0 %\nNo invariant was violated.\n"),
        "{text}"
    );

    let ends: Vec<usize> = text.lines().take(2).map(str::len).collect();
    assert_eq!(ends[0], ends[1], "columns end alike:\n{text}");
}

#[test]
fn table_reports_load_pacing() {
    let mut summary = small_summary();
    let text = table(&summary);
    assert!(text.contains("\nProbes that waited for their key: 40\n"), "{text}");
    assert!(
        text.contains(
            "\nWarning: the load generator was the bottleneck: 3.0 % of operations were sent more than 2 ms late"
        ),
        "{text}"
    );
    assert!(
        !text.contains("Measurement began") && crate::report::report(&summary).contains("the load generator")
    );

    summary.load = LoadSummary { measured_from_ms: 1500.0, ..LoadSummary::default() };
    let text = table(&summary);
    assert!(text.contains("\nMeasurement began at 1.50 s\n"), "{text}");
    assert!(!text.contains("bottleneck"), "{text}");
}

#[test]
fn table_reports_violations() {
    let violation = InvariantViolation {
        invariant: Invariant::Converged,
        key: "k".to_owned(),
        operations: Vec::new(),
        description: "a hold v1; b hold nothing".to_owned(),
    };
    let mut summary = small_summary();
    (summary.violations, summary.converged_after_ms) = (vec![violation; 12], None);
    let text = table(&summary);
    assert!(
        text.contains(
            "Convergence: not observed\nINVARIANT VIOLATIONS: 12\n  k: a hold v1; b hold nothing\n"
        )
    );
    assert_eq!(text.matches("a hold v1").count(), 10, "a few examples are enough");
}

#[test]
fn numbers_are_formatted_with_suitable_precision() {
    let shares = [0.0, 0.000_18, 0.0123, 0.5, 1.0].map(|share| percent(Some(share)));
    assert_eq!(shares, ["0 %", "0.018 %", "1.23 %", "50.0 %", "100.0 %"]);
    assert_eq!((percent(None).as_str(), interval(&Rate::new(0, 0)).as_str()), ("-", "-"));
    let extremes = [1e-7, 0.9996, 1.0 - 1e-7].map(|share| percent(Some(share)));
    assert_eq!(extremes, ["<0.001 %", "99.960 %", ">99.999 %"]);
    assert_eq!(interval(&Rate::new(2, 3000)), "0.018 - 0.24 %");
    let times = [0.0, 0.001, 0.123, 12.34, 456.7, 1234.5, 23_456.0].map(|time| milliseconds(Some(time)));
    assert_eq!(times, ["0 ms", "<0.01 ms", "0.12 ms", "12.3 ms", "457 ms", "1.23 s", "23.5 s"]);
}

#[test]
fn leader_based_store_shows_staleness_by_node() {
    let mut summary = small_summary();
    assert!(!table(&summary).contains("by the node of the read"), "chinwag's members are peers");
    (summary.model, summary.leader) = (DataModel::Register, Some("replica1".to_owned()));
    let after = |member: &str, writer: &str, stale| NodePairStaleness {
        node: member.to_owned(),
        writer: writer.to_owned(),
        stale: Proportion::new(stale, 4),
    };
    summary.levels[0].stale_after = vec![
        after("replica0", "replica0", 0),
        after("replica0", "replica1", 3),
        after("replica1", "replica1", 0),
    ];
    let text = table(&summary);
    let at = text.find("  read from").expect("a heading");
    let cells: Vec<&str> =
        text[at..].lines().take(3).flat_map(|line| line.split("  ")).map(str::trim).collect();
    let cells: Vec<&str> = cells.into_iter().filter(|cell| !cell.is_empty()).skip(1).collect();
    assert_eq!(
        cells,
        ["replica0", "replica1 (leader)", "replica0", "0 %", "75.0 %", "replica1 (leader)", "-", "0 %"]
    );
}
