//! Tests of sweeps: resuming from saved results, comparisons, confidence intervals and short simulations.

use super::results::settings;
use super::{
    MeanEstimate, Measurements, PairedDifference, PointResult, SweepResults, SweepRun, SweepSummary,
};
use crate::metrics::Rate;
use crate::report::{SweepInfo, sweep_report};
use crate::spec::{ExperimentFile, SweepGrid};

fn grid(text: &str) -> SweepGrid {
    ExperimentFile::parse("test.toml", text).unwrap().grid(&[]).unwrap()
}

/// Returns results in which each seed has 100 successful reads. `figures` are the stale reads, the failed reads
/// and the latency of each configuration.
fn invented<'a>(grid: &'a SweepGrid, figures: &[(u64, u64, Option<f64>)]) -> SweepResults<'a> {
    let mut results = SweepResults::parse(grid, "").unwrap();
    for (point, &(stale, unanswered, round_ms)) in grid.points.iter().zip(figures) {
        let run = SweepRun { reads: 100, stale, unanswered, round_ms, ..SweepRun::default() };
        let measured = Measurements { runs: vec![run; grid.seeds as usize], ..Measurements::default() };
        results.insert(PointResult { settings: settings(&point.spec, grid.seeds), measured });
    }
    results
}

fn simulate(text: &str) -> Vec<Measurements> {
    grid(text).points.iter().map(|point| PointResult::simulate(&point.spec, 2).unwrap().measured).collect()
}

#[test]
fn results_resume_a_superset_and_name_any_changed_setting() {
    let text = "replication.r = 1\n[sweep]\nseeds = 2\nlinks.drop = [0.1, 0.3]\n";
    let first = grid(text);
    let results = invented(&first, &[(1, 0, Some(0.1 + 0.2)); 2]);
    let lines: String = results.finished().map(|(point, result)| result.to_line(&point.spec)).collect();
    assert!(SweepResults::parse(&first, &lines).unwrap().finished().eq(results.finished()));
    let superset = grid(&format!("name = 'renamed'\n{text}read_repair = [true, false]"));
    assert_eq!(SweepResults::parse(&superset, &lines).unwrap().missing().count(), 2);

    for (changed, path) in [
        (text.replace("0.3", "0.4"), "links.drop"),
        (text.replace('2', "3"), "sweep.seeds"),
        (format!("duration = '1s'\n{text}"), "duration"),
        (format!("workload.value_bytes = 99\n{text}"), "workload.value_bytes"),
        (format!("step = [{{ at = '1s', crash = 'replica0' }}]\n{text}"), "step"),
    ] {
        let error = SweepResults::parse(&grid(&changed), &lines).unwrap_err().to_string();
        assert!(error.ends_with(&format!("different settings: {path}")), "{error}");
    }
    assert!(SweepResults::parse(&first, "{}\n").unwrap_err().to_string().starts_with("line 1 is not"));
}

#[test]
fn csv_begins_with_the_columns_of_flat_sweeps_and_ends_with_the_axes() {
    let grid = grid("seeds = 2\ndown = 4\ndrop = [0, 0.1]");
    let csv = invented(&grid, &[(5, 1, Some(4.0))]).to_csv();
    let (header, row) = csv.split_once('\n').unwrap();
    assert!(
        header.starts_with("nodes,n,r,w,clients,pattern,delay,drop,down,up,gets,reads,stale,stale_rate,")
    );
    assert!(header.ends_with(",links.drop"), "{header}");
    assert!(row.starts_with("5,3,one,one,16,distributed,2ms,0,4,20,202,200,10,0.05,"), "{row}");
}

#[test]
fn seeds_that_agree_give_no_interval_of_zero_width() {
    // Newcombe (1998), table II, method 10: 56/70 - 48/80.
    let published = PairedDifference::of(&[Rate::new(24, 40); 2], &[Rate::new(28, 35); 2]).unwrap();
    assert_eq!(published.to_string(), "+20.00 (+5.24 to +33.39)");
    let none = [Rate::new(0, 1_000_000); 2];
    assert_eq!(PairedDifference::of(&none, &none).unwrap().to_string(), "+0.00 (-0.01 to +0.01)");
    assert_eq!(MeanEstimate::of(&[0.1; 3]).unwrap().margin, None);
}

#[test]
fn differences_are_paired_by_seed() {
    let rates = |stale: [u64; 4]| stale.map(|stale| Rate::new(stale, 100));
    let baseline = rates([5, 20, 50, 80]);
    assert!(PairedDifference::of(&baseline, &rates([15, 30, 60, 90])).unwrap().low > 0.0);
    assert!(PairedDifference::of(&baseline, &rates([90, 60, 30, 15])).unwrap().low < 0.0);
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
    for text in [
        "a &amp; b",
        "&lt;x&gt;",
        "Trade-off links.drop=0\"",
        "Trade-off links.drop=0.1\"",
        "Stale reads by R",
    ] {
        assert!(page.contains(text), "{text}");
    }
}

/// The only client sends each read at the simulated instant at which its previous write is acknowledged.
#[test]
fn closed_loop_reads_miss_their_own_writes_unless_quorums_overlap() {
    let base = "duration = '300ms'\nmembers = 3\nlinks.latency = '3ms'\n\
                workload = { mix = 'a', arrivals = 'closed', sessions = 1, sessions_at = 'roaming', records = 1 }\n";
    let measured = simulate(&format!("{base}sweep = {{ kind = ['siblings', 'lww'], r = [1, 2] }}"));
    let has_stale: Vec<bool> = measured.iter().map(|it| it.stale().count > 0).collect();
    assert_eq!(has_stale, [true, false, true, false], "{measured:?}");
    assert_eq!(measured[0].read.p99_ms, None, "too few reads");
    assert_eq!(
        simulate(&format!("{base}replication.r = 2")),
        measured[1..2],
        "other configurations have no effect"
    );

    let registers = &simulate(&format!("{base}replication.kind = 'register'"))[0];
    assert_eq!((registers.stale().rate, registers.failed().rate), (Some(0.0), Some(0.0)), "{registers:?}");
}

#[test]
fn short_outage_fails_requests_and_queues_the_later_ones() {
    let measured = &simulate(
        "duration = '2s'\nmembers = 3\nreplication.levels = 'strict_all'\n\
         workload = { mix = 'a', rate = 50, sessions = 3, sessions_at = 'pinned', records = 3 }\n\
         step = [{ at = '100ms', crash = 'node1' }, { at = '900ms', restart = 'node1' }]",
    )[0];
    assert!(measured.failed().count > 0, "{measured:?}");
    assert!(measured.read.mean_ms > measured.read_service.mean_ms.map(|mean| mean + 10.0), "{measured:?}");
}
