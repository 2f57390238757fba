//! Tests of sweeps: parsing, resuming from saved results, and paired comparisons by seed.

use super::{
    LatencyPercentiles, PointResult, Sweep, SweepErrorKind, SweepPoint, SweepRun, SweepSummary, csv,
    read_results,
};
use crate::report::{SweepInfo, sweep_report};

fn parse(text: &str) -> Sweep {
    Sweep::parse(text).unwrap()
}

#[test]
fn each_key_is_a_value_or_a_list_and_every_combination_runs() {
    let sweep = parse(
        "gets = 50\nseeds = 4\nn = [1, 3]\ndelay = ['1ms', { exponential = { mean = '5ms', cap = '90ms' } }]\n",
    );
    assert_eq!((sweep.seeds, sweep.swept.as_slice()), (4, ["n", "delay"].as_slice()));
    let settings = |point: &SweepPoint| ["n", "delay"].map(|key| point.setting(key)).join(" ");
    let all: Vec<String> = sweep.configurations.iter().map(settings).collect();
    assert_eq!(all, ["1 1ms", "1 5ms on average, 90ms at most", "3 1ms", "3 5ms on average, 90ms at most"]);
    assert!(
        sweep
            .configurations
            .iter()
            .all(|point| point.gets == 50 && point.clients == SweepPoint::default().clients)
    );
}

#[test]
fn impossible_combinations_are_skipped_and_counted() {
    let sweep = parse("nodes = [2, 5]\nn = [1, 3]\nr = [1, 2, 'quorum']\n");
    // n = 3 is impossible with 2 nodes, and r = 2 with n = 1. The quorum of n = 1 is 1.
    assert_eq!((sweep.skipped_for_nodes, sweep.skipped_for_quorum, sweep.configurations.len()), (3, 2, 7));
}

#[test]
fn errors_report_their_line() {
    let cases = [
        ("n = 3\nm = 4\n", 2, "no setting \"m\": there are seeds, nodes"),
        ("\n\nn = [1,\n  16]", 3, "n: 16 is no whole number from 1 to 15"),
        ("drop = '1%'", 1, "drop: \"1%\" is no number from 0 to 0.9"),
        ("gets = 100\ndelay = 5", 2, "delay: "),
        ("r = 0", 1, "r: `0` is not a consistency level"),
        ("pattern = 'even'", 1, "expected `distributed` or `clustered`"),
        ("up = [1, 1.0]", 1, "up: 1.0 is there twice"),
        ("up = []", 1, "up: the list is empty"),
        ("seeds = [1, 2]", 1, "no whole number from 2"),
        ("seeds = [5, 6]", 1, "the same seeds"),
        ("gets = 9", 1, "no whole number from 10"),
        ("level = 'one'\nw = 1\n", 2, "leave out w"),
        ("n = 1\nr = 2", 1, "no combination is possible"),
        ("n = 1\nn = 2", 2, "duplicate key"),
    ];
    for (text, line, problem) in cases {
        let error = Sweep::parse(text).unwrap_err();
        assert_eq!(error.line, line, "{text}: {error}");
        assert!(error.to_string().contains(problem), "{text}: {error}");
    }
    assert_eq!(Sweep::parse("n = 1\nr = 2").unwrap_err().problem, SweepErrorKind::NoValidCombination);
}

/// Returns a result with `stale` stale reads out of 100 for each seed, and the given round latency.
fn outcome(configuration: &SweepPoint, stale: &[u64], round_ms: f64) -> PointResult {
    let run = |(seed, &stale)| SweepRun { seed, reads: 100, stale, unanswered: 0, round_ms: Some(round_ms) };
    let runs = (1..).zip(stale).map(run).collect();
    PointResult {
        configuration: configuration.clone(),
        runs,
        read: LatencyPercentiles::default(),
        write: LatencyPercentiles::default(),
    }
}

#[test]
fn results_resume_the_same_sweep_or_a_superset() {
    let sweep = parse("seeds = 2\ndelay = ['1ms', '300us']\ndrop = [0.1, 0.3]\n");
    let done: Vec<PointResult> =
        sweep.configurations[1..3].iter().map(|point| outcome(point, &[1, 2], 0.1 + 0.2)).collect();
    let lines: String = done.iter().map(PointResult::to_line).collect();
    assert_eq!(read_results(&sweep, &lines).unwrap(), done);
    let superset = parse("seeds = 2\ndelay = ['1ms', '7ms', '300us']\ndrop = [0.1, 0.3]\n");
    assert_eq!(read_results(&superset, &lines).unwrap(), done);

    let error_of = |sweep: &str, lines: &str| read_results(&parse(sweep), lines).unwrap_err().to_string();
    let other = "seeds = 2\ndelay = '1ms'\ndrop = [0.1, 0.3]\n";
    assert!(
        error_of(other, &lines).starts_with("line 2 is of a configuration that this sweep does not have")
    );
    assert!(error_of(&other.replace('2', "3"), &lines).starts_with("line 1 "), "other seeds");
    assert!(error_of(other, "{}\n").starts_with("line 1 is no result"));
}

#[test]
fn differences_use_paired_runs() {
    let sweep = parse("seeds = 4\nnodes = 3\nclients = [1, 2]\nr = [1, 2]\nn = [1, 3]\n");
    // The seeds differ widely, but each has ten more stale reads with two clients. r = 2 is possible only
    // with n = 3.
    let results: Vec<PointResult> = sweep
        .configurations
        .iter()
        .map(|point| {
            let more = if point.clients == 2 { 10 } else { 0 } + if point.n == 1 { 1 } else { 0 };
            outcome(point, &[5, 20, 50, 80].map(|stale| stale + more), 1.0)
        })
        .collect();
    let summary = SweepSummary::of(&sweep, &results);
    let effect = |key: &str| summary.effects.iter().find(|it| it.key == key).unwrap();
    let [one, two] = effect("clients").values.as_slice() else { panic!("{summary:?}") };
    assert_eq!((one.stale.n, two.stale.n, one.increase), (1200, 1200, None));
    assert!(one.stale.high > two.stale.low + 0.3, "each for itself says little: {summary:?}");
    let more = two.increase.unwrap();
    assert_eq!(more.pairs, 3 * 4);
    assert!((more.mean.low - 0.1).abs() < 1e-9 && (more.mean.high - 0.1).abs() < 1e-9, "{more:?}");

    let same: Vec<PointResult> =
        sweep.configurations.iter().map(|point| outcome(point, &[0; 4], 1.0)).collect();
    let none = SweepSummary::of(&sweep, &same).effects[0].values[1].increase.unwrap().mean;
    assert!(none.low < -0.001 && none.high > 0.001, "nothing seen is not nothing: {none:?}");

    let n = &effect("n").values;
    assert_eq!((n[0].stale.n, n[1].stale.n), (800, 800), "r = 2 has no pair with n = 1");
    assert!((n[1].increase.unwrap().mean.mean + 0.01).abs() < 1e-9, "{n:?}");
}

#[test]
fn best_choices_are_pareto_optimal() {
    let sweep = parse("seeds = 2\nr = [1, 2, 3]\nw = [1, 2]\n");
    let costs = [(9, 1.0), (5, 2.0), (5, 3.0), (6, 2.5), (0, 9.0), (0, 8.0)];
    let results = sweep.configurations.iter().zip(costs);
    let results: Vec<PointResult> =
        results.map(|(point, (stale, ms))| outcome(point, &[stale, stale], ms)).collect();
    let summary = SweepSummary::of(&sweep, &results);
    let best = summary.choices.iter().filter(|it| it.is_pareto_optimal).map(|it| it.name.as_str());
    assert_eq!(best.collect::<Vec<_>>(), ["N=3 R=1 W=1", "N=3 R=1 W=2", "N=3 R=3 W=2"]);
}

/// Runs a small sweep from its file to its report. Longer delays cause more stale reads, crashes cause failed
/// reads, and repeating a configuration gives the same results.
#[test]
fn longer_delays_make_more_reads_stale() {
    let sweep =
        parse("gets = 640\nseeds = 8\nnodes = 3\nclients = 20\ndelay = ['1ms', '40ms']\ndown = [0, 6]\n");
    let results: Vec<PointResult> =
        sweep.configurations.iter().map(|point| sweep.run(point).unwrap()).collect();
    assert_eq!(results[0], sweep.run(&sweep.configurations[0]).unwrap());
    assert!(results[0].runs.iter().all(|run| (run.reads, run.unanswered) == (80, 0)), "{results:?}");
    let summary = SweepSummary::of(&sweep, &results);
    let delay = &summary.effects[0].values;
    assert!(delay[1].stale.rate > delay[0].stale.rate, "{delay:?}");
    assert!(delay[1].increase.unwrap().mean.low > 0.0, "{delay:?}");
    assert!(summary.effects[1].values[1].unanswered > 0.0, "{summary:?}");

    let table = csv(&results);
    assert_eq!(table.lines().count(), 1 + 4);
    let columns = |line: &str| line.split(',').count();
    assert!(table.lines().all(|line| columns(line) == 22), "{table}");
    let info = SweepInfo { name: "a & b", command: "chinwag sweep <x>", file: "n = 3", program: "chinwag" };
    let page = sweep_report(&sweep, &summary, info);
    assert!(
        page.contains("a &amp; b") && page.contains("&lt;x&gt;") && page.contains("default-src 'none'"),
        "{page}"
    );
}

#[test]
fn same_seed_plans_same_operations_in_every_configuration() {
    let sweep = parse("gets = 100\nseeds = 2\nr = [1, 3]\ndelay = ['1ms', '30ms']\nn = [3, 5]\n");
    let planned = |point: &SweepPoint| {
        let experiment = point.experiment(&["a", "b", "c"].map(str::to_owned), 50, 7).unwrap();
        let reads = experiment.workload.plan().unwrap().take(50);
        reads
            .map(|operation| (operation.intended, operation.session, operation.key, operation.value))
            .collect::<Vec<_>>()
    };
    let first = planned(&sweep.configurations[0]);
    assert!(sweep.configurations.iter().all(|point| planned(point) == first));
}
