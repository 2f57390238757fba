//! Tests of sweeps: cache keys, comparisons, confidence intervals, common random numbers and short simulations.

use chinwag_history::statistics::{Rate, pool_over_seeds};

use super::{LatencyStats, Measurements, RunSamples, SweepResults, SweepRow, SweepRun, SweepSummary};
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

fn simulate(text: &str) -> Vec<Measurements> {
    let grid = grid(text);
    let run = |point, seed| RunSamples::from(grid.configuration(point).simulate(seed).unwrap());
    grid.points.iter().map(|point| (1..=2).map(|seed| run(point, seed)).collect()).collect()
}

fn stale(measured: &Measurements) -> Rate {
    pool_over_seeds(&measured.stale_by_seed())
}

#[test]
fn cache_key_depends_only_on_the_settings_that_affect_a_run() {
    let key = |text| {
        let grid = grid(text);
        grid.configuration(&grid.points[0]).cache_key()
    };
    for text in ["name = 'renamed'", "sweep = { seeds = 3, precision = '1%', read_repair = [true, false] }"] {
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
fn configurations_share_the_requests_and_crashes_of_a_seed() {
    let grid = grid(
        "duration = '2s'\ntopology.nodes = 3\nworkload = { workload = 'a', rate = 20, records = 3 }\n\
         nemesis = { quiet = '0s', crash = { per_minute = 120, mean = '100ms' } }\n\
         sweep = { n = [2, 3], r = [1, 2], links = { drop = [0, 0.05], latency = ['1ms', '9ms'] } }",
    );
    let observe = |index: usize, seed| {
        let point = &grid.points[index];
        let history = grid.configuration(point).simulate(seed).unwrap().history;
        let mut operations = history.operations;
        operations.retain(|operation| operation.intended >= history.measured_from_ns);
        operations.sort_by_key(|operation| operation.intended);
        let start = operations[0].intended;
        let requests = operations.into_iter().map(|it| (it.intended - start, it.session, it.kind, it.key));
        let crashes = point.spec.experiment(seed).unwrap().scenario.steps().to_vec();
        (requests.take(15).collect::<Vec<_>>(), crashes)
    };
    let first = observe(0, 1);
    assert_eq!(first, observe(15, 1), "these two configurations differ on every axis");
    let other_seed = observe(0, 2);
    assert!(first.0 != other_seed.0 && first.1 != other_seed.1);
}

#[test]
fn percentiles_among_timeouts_are_marked_as_lower_bounds() {
    let stats = LatencyStats::new([vec![2.0; 490], vec![1000.0; 10]].concat(), 10);
    let measured = Measurements { read: stats, read_service: stats, ..Measurements::default() };
    let results = SweepResults::new(&grid(""), [(0, measured)]);
    let cells = SweepSummary::of(&results).conditions[0].rows[0].cells();
    assert_eq!(cells[5..7], ["2 / 2", ">= 1000 / 1000"]);
}

#[test]
fn csv_begins_with_the_common_settings_and_ends_with_the_axes() {
    let grid = grid("links.latency = '2ms'\n[sweep]\nseeds = 2\nr = ['one']\nlinks.drop = [0, 0.1]");
    let csv = invented(&grid, &[(5, 1, Some(4.0))]).to_csv();
    let (header, row) = csv.split_once('\n').unwrap();
    assert!(
        header
            .starts_with("nodes,n,r,write_consistency,clients,pattern,latency,drop,reads,stale,stale_rate,")
    );
    assert!(header.ends_with(",links.drop"), "{header}");
    assert!(row.starts_with("4,3,one,one,64,,2ms,0,200,10,0.05,"), "{row}");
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
    assert!(summary.legend().concat().contains("gave the same counts"));
}

#[test]
fn latency_is_weighted_by_the_numbers_of_reads_and_writes() {
    let measured = &simulate(
        "duration = '1s'\ntopology.nodes = 3\nlinks.latency = '20ms'\nreplication = { r = 1, write_consistency = 3 }\n\
         workload = { reads = 0.9, rate = 50, records = 3 }",
    )[0];
    assert!(measured.mean_ms().unwrap().mean < measured.write.mean_ms.unwrap() / 3.0, "{measured:?}");
}

/// The only client sends each read at the simulated instant at which its previous write is acknowledged.
#[test]
fn closed_loop_reads_miss_their_own_writes_unless_quorums_overlap() {
    let base = "duration = '300ms'\ntopology.nodes = 3\nlinks.latency = '3ms'\n\
                workload = { workload = 'a', arrivals = 'closed', clients = 1, routing = 'roaming', records = 1 }\n";
    let measured = simulate(&format!("{base}sweep = {{ kind = ['siblings', 'lww'], r = [1, 2] }}"));
    let has_stale: Vec<bool> = measured.iter().map(|it| stale(it).count > 0).collect();
    assert_eq!(has_stale, [true, false, true, false], "{measured:?}");
    assert_eq!(measured[0].read.p99_ms, None, "too few reads");
    assert_eq!(
        simulate(&format!("{base}replication.r = 2")),
        measured[1..2],
        "other configurations have no effect"
    );

    let registers = &simulate(&format!("{base}replication.kind = 'register'"))[0];
    assert_eq!((stale(registers).rate, registers.failed().rate), (Some(0.0), Some(0.0)), "{registers:?}");
}

#[test]
fn short_outage_fails_requests_and_queues_the_later_ones() {
    let measured = &simulate(
        "duration = '2s'\ntopology.nodes = 3\nreplication.consistency = 'strict_all'\n\
         workload = { workload = 'a', rate = 50, clients = 3, routing = 'pinned', records = 3 }\n\
         step = [{ at = '100ms', crash = 'node1' }, { at = '900ms', restart = 'node1' }]",
    )[0];
    assert!(measured.failed().count > 0, "{measured:?}");
    assert!(measured.read.p99_is_lower_bound && measured.write_service.p99_is_lower_bound, "{measured:?}");
    assert!(measured.read.mean_ms > measured.read_service.mean_ms.map(|mean| mean + 10.0), "{measured:?}");
}
