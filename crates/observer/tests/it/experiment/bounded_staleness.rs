//! Simulations of reads with a maximum staleness.

use chinwag_history::invariants::Invariant;
use chinwag_observer::experiment::{ExperimentResults, RunOptions};
use chinwag_observer::overview::overview;
use chinwag_observer::spec::{ExperimentFile, Override};
use chinwag_safety::SafetyRule;

const REGIONS: &str = include_str!("../../../../../scenarios/bounded-staleness.toml");
const NEMESIS: &str = include_str!("../../../../../scenarios/nemesis.toml");

/// Simulates the first treatment of `text`, after applying the TOML table `settings`.
fn simulate(text: &str, settings: &str, seed: u64) -> ExperimentResults {
    let settings = settings.parse::<toml::Table>().unwrap().into_iter();
    let overrides: Vec<_> = settings.map(|(path, value)| Override::new("test", &path, value)).collect();
    let spec = ExperimentFile::parse("test.toml", text).unwrap().resolve(&overrides).unwrap();
    spec.experiment(seed).unwrap().simulate(RunOptions::default()).unwrap()
}

#[cfg(feature = "long")]
#[test]
fn bounded_reads_in_three_regions_are_local_and_as_fast_as_reads_at_one() {
    use chinwag_observer::measures::{Measure, ResultTable};

    let [one, strict, bounded] = ["one", "strict_quorum", "quorum_within_500ms"].map(|level| {
        let results = simulate(REGIONS, &format!("consistency = '{level}'\nduration = '8s'"), 1);
        assert_eq!(results.violations, []);
        ResultTable::from_iter([results.samples()])
    });
    let [local, stalest_ms] =
        [Measure::LocalReads, Measure::StalestMs].map(|it| bounded.figure(it).value.unwrap());
    assert!(local >= 0.99 && 0.0 < stalest_ms && stalest_ms <= 500.0, "{local}, {stalest_ms}");
    let [one, strict, bounded] =
        [one, strict, bounded].map(|run| run.figure(Measure::ReadP50Ms).value.unwrap());
    assert!(bounded <= 1.2 * one && 10.0 * bounded <= strict, "{one}, {strict}, {bounded}");
}

#[cfg(feature = "long")]
#[test]
fn bound_holds_under_random_faults_in_every_kind_of_bucket() {
    let kinds = [
        "kind = 'siblings'",
        "kind = 'lww'",
        "workload = 'sets'",
        "workload = 'counters'",
        "guarantee = 'causal'",
    ];
    for (seed, kind) in (1..).zip(kinds) {
        let settings = format!("duration = '80s'\nconsistency = 'quorum_within_500ms'\n{kind}");
        let results = simulate(NEMESIS, &settings, seed);
        assert_eq!(results.violations, [], "{kind}");
    }
}

#[cfg(feature = "long")]
#[test]
fn overview_says_if_quorums_that_do_not_overlap_exceed_the_bound() {
    let text = "duration = '4s'\ntopology.nodes = 3\nworkload = { rate = 50, records = 2, routing = 'pinned' }\n\
                [[step]]\nat = '1s'\nlinks = { from = 'node2', to = ['node0', 'node1'], latency = '300ms' }";
    let overview_at =
        |settings| overview(&[simulate(text, settings, 1).summarize(String::new(), String::new())]);
    assert!(overview_at("consistency = 'one_within_50ms'").contains("That exceeds the bound"));
    assert!(!overview_at("consistency = 'quorum_within_50ms'").contains("That exceeds the bound"));
}

#[cfg(feature = "long")]
#[test]
fn read_beyond_its_bound_is_a_violation() {
    let slow_writes = "duration = '8s'\ntopology.nodes = 3\nworkload = { rate = 50, records = 2, routing = 'pinned' }\n\
                       [[step]]\nat = '1s'\nlinks = { from = ['node0', 'node1'], to = 'node2', latency = '300ms' }";
    let invariants = || {
        let results = simulate(slow_writes, "max_staleness = '100ms'", 1);
        results.violations.first().map(|violation| violation.invariant)
    };
    assert_eq!(invariants(), None);
    assert_eq!(SafetyRule::SafeTimeFromRequest.with_disabled(invariants), Some(Invariant::StalenessBounded));
}
