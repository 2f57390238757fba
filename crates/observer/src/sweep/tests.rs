//! Tests of sweeps: cache keys and comparisons.

use super::{LatencyStats, Measurements, SweepResults, SweepRow, SweepRun, SweepSummary};
use crate::report::{SweepInfo, sweep_report};
use crate::spec::{ExperimentFile, SweepGrid};

fn grid(text: &str) -> SweepGrid {
    ExperimentFile::parse("test.toml", text).unwrap().grid(&[]).unwrap()
}

/// Returns results in which each seed has 100 successful reads. `figures` are the stale reads, the failed reads
/// and the latency of each configuration.
fn invented(grid: &SweepGrid, figures: &[(u64, u64, Option<f64>)]) -> SweepResults {
    let measured = figures.iter().map(|&(stale, failed_reads, mean_ms)| {
        let run = |seed| SweepRun { seed, reads: 100, stale, failed_reads, mean_ms, ..SweepRun::default() };
        Measurements { runs: grid.sampling.seeds.range().map(run).collect(), ..Measurements::default() }
    });
    SweepResults::new(grid, measured.enumerate())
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
    let stats = LatencyStats::new([vec![2.0; 490], vec![1000.0; 10]].concat(), 10);
    let measured = Measurements { read: stats, read_service: stats, ..Measurements::default() };
    let results = SweepResults::new(&grid(""), [(0, measured)]);
    let summary = SweepSummary::of(&results);
    let cells = summary.cells(&summary.conditions[0].rows[0]);
    assert_eq!(cells[3..5], ["2.0 / 2.0", ">= 1000 / 1000"]);
}

#[test]
fn csv_begins_with_the_common_settings_and_ends_with_the_axes() {
    let grid = grid("links.latency = '2ms'\n[sweep]\nseeds = 2\nr = ['one']\nlinks.drop = [0, 0.1]");
    let csv = invented(&grid, &[(5, 1, Some(4.0))]).to_csv();
    let (header, row) = csv.split_once('\n').unwrap();
    assert!(header.starts_with(
        "nodes,n,consistency,write_consistency,clients,pattern,latency,drop,reads,stale,stale_rate,"
    ));
    assert!(header.ends_with(",links.drop"), "{header}");
    assert!(row.starts_with("4,3,one,one,64,,2ms,0,200,10,0.05,"), "{row}");
}

#[test]
fn sweep_records_its_settings_as_a_single_run_does() {
    let grid = grid("replication = { r = 1, w = 2 }\nsweep.seeds = 2");
    let line = invented(&grid, &[(5, 1, Some(4.0))]).to_json_lines();
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let mut run = grid.points[0].spec.experiment(0).unwrap().configuration;
    run["writes_until"] = "end".into();
    assert_eq!(line["configuration"], run);
}

#[test]
fn choices_compete_only_within_a_condition_and_cannot_win_by_failing() {
    let grid = grid("[sweep]\nseeds = 2\nlinks.drop = [0, 0.1]\nr = [1, 2, 3]");
    let lossless = [(9, 0, Some(1.0)), (0, 0, Some(2.0)), (0, 0, Some(3.0))];
    let lossy = [(20, 0, Some(9.0)), (5, 50, Some(8.0)), (0, 0, None)];
    let results = invented(&grid, &[lossless, lossy].concat());
    let summary = SweepSummary::of(&results);
    let optimal: Vec<bool> = summary.rows().map(|row| row.is_pareto_optimal).collect();
    assert_eq!(optimal, [true, true, false, true, true, false]);

    let info = SweepInfo { name: "a & b", command: "chinwag sweep <x>", file: "", program: "chinwag" };
    let page = sweep_report(&summary, info);
    for text in ["a &amp; b", "&lt;x&gt;", "Staleness and latency", "Stale reads by R"] {
        assert!(page.contains(text), "{text}");
    }
}

#[test]
fn choice_that_did_not_serve_its_workload_is_marked_and_never_optimal() {
    let healthy = SweepRun { reads: 100, writes: 100, mean_ms: Some(1.0), ..SweepRun::default() };
    let runs = [
        SweepRun { stale: 9, mean_ms: Some(5.0), ..healthy },
        SweepRun { writes: 0, failed_writes: 5, ..healthy },
        SweepRun { unsent: 201, ..healthy },
    ];
    let measured = runs.map(|run| Measurements { runs: vec![run; 2], ..Measurements::default() });
    let results = SweepResults::new(&grid("sweep.r = [1, 2, 3]"), measured.into_iter().enumerate());
    let summary = SweepSummary::of(&results);
    assert_eq!(Vec::from_iter(summary.rows().map(SweepRow::marked_name)), ["R=1 *", "R=2 ?", "R=3 ?"]);
    assert!(summary.conclusion().starts_with("9.00 % of reads were stale. Configurations that"));
    assert!(summary.legend().concat().contains("gave the same counts"));
}
