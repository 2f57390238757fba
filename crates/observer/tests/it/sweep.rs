//! Tests that simulate the configurations of short sweeps.

use std::time::Duration;

use chinwag_observer::measures::{Measure, ResultTable, SeedSamples};
use chinwag_observer::report::{SweepInfo, sweep_report};
use chinwag_observer::spec::{ExperimentFile, SweepGrid};
use chinwag_observer::sweep::{SweepResults, SweepSummary};

fn grid(text: &str) -> SweepGrid {
    ExperimentFile::parse("test.toml", text).unwrap().grid(&[]).unwrap()
}

fn simulate(text: &str) -> Vec<ResultTable> {
    let grid = grid(text);
    let run = |point, seed| grid.configuration(point).sample(seed).unwrap();
    grid.points.iter().map(|point| (1..=2).map(|seed| run(point, seed)).collect()).collect()
}

fn value(results: &ResultTable, measure: Measure) -> Option<f64> {
    results.figure(measure).value
}

/// Returns the samples of a seed with 100 reads.
fn invented_seed(stale: u64) -> SeedSamples {
    let mut samples = SeedSamples::new(None, &[], Measure::ALL.into());
    (0..100).for_each(|read| samples.at(Duration::ZERO).record(Measure::Stale, Some(read < stale)));
    samples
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
        let requests =
            operations.into_iter().map(|it| (it.intended - start, it.session % 64, it.kind, it.key));
        let crashes = point.spec.experiment(seed).unwrap().scenario.steps().to_vec();
        (requests.take(15).collect::<Vec<_>>(), crashes)
    };
    let first = observe(0, 1);
    assert_eq!(first, observe(15, 1), "these two configurations differ on every axis");
    let other_seed = observe(0, 2);
    assert!(first.0 != other_seed.0 && first.1 != other_seed.1);
}

#[test]
fn report_opens_with_the_trade_off_and_plots_only_the_figures_that_change() {
    for (axis, positions) in [
        ("rate = [0.25, 1, 1.5]", ["0.25", "1.5"]),
        ("links.latency = ['250us', '5ms', '1s 500ms']", ["0.25", "1500.0"]),
        (
            "links.latency.exponential = [{ mean = '2ms', cap = '9s' }, { mean = '5ms', cap = '9s' }, \
             { mean = '1s', cap = '9s' }]",
            ["2.0", "1000.0"],
        ),
    ] {
        let grid = grid(&format!("[sweep]\nseeds = 2\nr = ['one', 'all']\n{axis}"));
        let measured =
            [2, 9, 20, 0, 1, 1].map(|stale| ResultTable::from_iter(vec![invented_seed(stale); 10]));
        let results = SweepResults::new(&grid, measured.into_iter().enumerate());
        let info = SweepInfo { name: "", command: "", file: "", program: "" };
        let page = sweep_report(&SweepSummary::of(&results), info);
        let body = page.split_once("<main>").unwrap().1.split_once("</main>").unwrap().0;
        let sections = Vec::from_iter(body.split("<h2"));
        assert!(
            sections[0].contains("range from 0 % at R=all") && sections[0].contains("to 20.0 % at R=one")
        );
        assert!(sections[1].contains("Staleness and latency"), "{body}");
        let curves = sections[3];
        assert_eq!(curves.matches("</script>").count(), 1, "{curves}");
        assert!(positions.iter().all(|x| curves.contains(&format!("[{x},\"R=one\""))), "{curves}");
        assert!(!curves.contains("ordinal"), "{curves}");
    }
}

#[test]
fn latency_is_weighted_by_the_numbers_of_reads_and_writes() {
    let measured = &simulate(
        "duration = '1s'\ntopology.nodes = 3\nlinks.latency = '20ms'\nreplication = { r = 1, write_consistency = 3 }\n\
         workload = { reads = 0.9, rate = 50, records = 3 }",
    )[0];
    assert!(
        value(measured, Measure::MeanMs) < value(measured, Measure::WriteMeanMs).map(|ms| ms / 3.0),
        "{measured:?}"
    );
}

/// The only client sends each read at the simulated instant at which its previous write is acknowledged. Its path
/// from `node1` to `node2` is shorter than the link between those nodes.
#[cfg(feature = "long")]
#[test]
fn closed_loop_reads_miss_their_own_writes_unless_quorums_overlap() {
    let base = "duration = '300ms'\ntopology.nodes = 3\nlinks.latency = '3ms'\nsimulation.client_latency = '1ms'\n\
                step = [{ at = '0s', links = { from = 'node1', to = 'node2', latency = '12ms' } }]\n\
                workload = { workload = 'a', arrivals = 'closed', clients = 1, routing = 'roaming', records = 1 }\n";
    let measured = simulate(&format!("{base}sweep = {{ kind = ['siblings', 'lww'], r = [1, 2] }}"));
    let has_stale: Vec<bool> = measured.iter().map(|it| value(it, Measure::Stale) > Some(0.0)).collect();
    assert_eq!(has_stale, [true, false, true, false], "{measured:?}");
    assert_eq!(value(&measured[0], Measure::ReadP99Ms), None, "too few reads");
    assert_eq!(
        simulate(&format!("{base}replication.r = 2")),
        measured[1..2],
        "other configurations have no effect"
    );

    let registers = &simulate(&format!("{base}replication.kind = 'register'"))[0];
    assert_eq!(
        [Measure::Stale, Measure::Failed].map(|it| value(registers, it)),
        [Some(0.0); 2],
        "{registers:?}"
    );
}

#[test]
fn short_outage_fails_requests_without_delaying_the_later_ones() {
    let measured = &simulate(
        "duration = '2s'\ntopology.nodes = 3\nreplication.consistency = 'strict_all'\n\
         workload = { workload = 'a', rate = 50, clients = 3, routing = 'pinned', records = 3 }\n\
         step = [{ at = '100ms', crash = 'node1' }, { at = '900ms', restart = 'node1' }]",
    )[0];
    assert!(value(measured, Measure::Failed) > Some(0.0), "{measured:?}");
    // The outage is shorter than the timeout, so the failures are early errors.
    assert!(measured.rows().all(|row| !row.figure.is_lower_bound), "{measured:?}");
    let service_ms = value(measured, Measure::ReadServiceP50Ms);
    assert!(value(measured, Measure::ReadP50Ms) < service_ms.map(|ms| ms + 1.0), "{measured:?}");
}
