//! Tests of sweeps: cache keys and comparisons.

use std::time::Duration;

use super::{SweepResults, SweepRow, SweepSummary};
use crate::measures::{Measure, PeriodSamples, ResultTable, SeedSamples};
use crate::report::{SweepInfo, sweep_report};
use crate::spec::{ExperimentFile, SweepGrid};

fn grid(text: &str) -> SweepGrid {
    ExperimentFile::parse("test.toml", text).unwrap().grid(&[]).unwrap()
}

/// Returns the results of two seeds that each have 100 successful reads, which take `mean_ms`, and the samples of `add`.
fn two_seeds(stale: u64, mean_ms: Option<u64>, add: impl Fn(&mut PeriodSamples)) -> ResultTable {
    let seed = |seed| {
        let mut samples = SeedSamples::new(Some(seed), &[], Measure::ALL.into());
        let period = samples.at(Duration::ZERO);
        for read in 0..100 {
            period.record(Measure::Stale, Some(read < stale));
            period.record_outcome(false, Some(false));
            mean_ms.inspect(|ms| period.record_latency(false, ms * 1_000_000, false));
        }
        add(period);
        samples
    };
    (1..=2).map(seed).collect()
}

/// `figures` are the stale reads, the failed reads and the latency of each configuration.
fn invented(grid: &SweepGrid, figures: &[(u64, u64, Option<u64>)]) -> SweepResults {
    let tables = figures.iter().map(|&(stale, failed, mean_ms)| {
        two_seeds(stale, mean_ms, |period| (0..failed).for_each(|_| period.record_outcome(false, Some(true))))
    });
    SweepResults::new(grid, tables.enumerate())
}

#[test]
fn cache_key_depends_only_on_the_settings_that_affect_a_run() {
    let key = |text| {
        let grid = grid(text);
        grid.configuration(&grid.points[0]).cache_key()
    };
    for text in
        ["name = 'renamed'", "sweep = { seeds = 3, precision = '1%', read_repair = ['background', 'off'] }"]
    {
        assert_eq!(key(text), key(""), "{text}");
    }
    for text in [
        "links.drop = 0.1",
        "duration = '1s'",
        "workload.value_bytes = 99",
        "step = [{ at = '1s', crash = 'replica0' }]",
    ] {
        assert_ne!(key(text), key(""), "{text}");
    }
}

#[test]
fn percentiles_among_timeouts_are_marked_as_lower_bounds() {
    let table = two_seeds(0, Some(2), |period| {
        (0..100).for_each(|read| {
            period.record_latency(false, if read < 4 { 1_000_000_000 } else { 2_000_000 }, read < 4)
        });
    });
    let results = SweepResults::new(&grid(""), [(0, table)]);
    let summary = SweepSummary::of(&results);
    let (_, rows) = &summary.tables(&summary.conditions[0])[1];
    assert_eq!(rows[0].1[..3], ["2.00 ms", "22.0 ms", ">= 1.00 s"]);
}

#[test]
fn csv_names_the_configuration_and_its_swept_settings() {
    let grid = grid("links.latency = '2ms'\n[sweep]\nseeds = 2\nr = ['one']\nlinks.drop = [0, 0.1]");
    let csv = invented(&grid, &[(5, 1, Some(4))]).to_csv();
    assert!(csv.starts_with("configuration,links.drop,seed,phase,measure,value,"), "{csv}");
    assert!(
        csv.contains("\nlinks.drop=0,0,all,all,stale,0.05,")
            && csv.contains(",0,2,all,stale,0.05,,,5,0,100,"),
        "{csv}"
    );
}

#[test]
fn sweep_records_its_settings_as_a_single_run_does() {
    let grid = grid("replication = { r = 1, w = 2 }\nsweep.seeds = 2");
    let line = invented(&grid, &[(5, 1, Some(4))]).to_json_lines();
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let mut run = grid.points[0].spec.experiment(0).unwrap().configuration;
    run["writes_until"] = "end".into();
    assert_eq!(line["configuration"], run);
}

#[test]
fn choices_compete_only_within_a_condition_and_cannot_win_by_failing() {
    let grid = grid("[sweep]\nseeds = 2\nlinks.drop = [0, 0.1]\nr = [1, 2, 3]");
    let lossless = [(9, 0, Some(1)), (0, 0, Some(2)), (0, 0, Some(3))];
    let lossy = [(20, 0, Some(9)), (5, 50, Some(8)), (0, 0, None)];
    let results = invented(&grid, &[lossless, lossy].concat());
    let summary = SweepSummary::of(&results);
    let optimal: Vec<bool> = summary.rows().map(|row| row.is_pareto_optimal).collect();
    assert_eq!(optimal, [true, true, false, true, true, false]);

    let info = SweepInfo { name: "a & b", command: "chinwag sweep <x>", file: "", program: "chinwag" };
    let page = sweep_report(&summary, info);
    for text in ["a &amp; b", "&lt;x&gt;", "Staleness and latency", "stale reads by R"] {
        assert!(page.contains(text), "{text}");
    }
}

#[test]
fn choice_that_did_not_serve_its_workload_is_marked_and_never_optimal() {
    let measured = [
        two_seeds(9, Some(5), |_| {}),
        two_seeds(0, Some(1), |period| period.record_outcome(true, Some(true))),
        two_seeds(0, Some(1), |period| period.record(Measure::Unsent, Some(true))),
    ];
    let results = SweepResults::new(&grid("sweep.r = [1, 2, 3]"), measured.into_iter().enumerate());
    let summary = SweepSummary::of(&results);
    assert_eq!(Vec::from_iter(summary.rows().map(SweepRow::marked_name)), ["R=1 *", "R=2 ?", "R=3 ?"]);
    assert!(summary.conclusion().starts_with("9.00 % of reads were stale. Configurations that"));
    assert!(summary.legend().concat().contains("gave the same counts"));
}
