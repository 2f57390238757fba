//! Runs without traces must equal runs with traces, or a failing seed could not be replayed.

use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_observer::spec::ExperimentFile;

use super::*;

const LOSS_AND_A_CRASH: &str = r#"
    duration = "3s"
    links = { latency = "20ms", drop = 0.05 }
    replication = { r = 1, write_consistency = 1 }
    workload = { rate = 100, records = 3 }
    step = [{ at = "1s", crash = "replica1" }, { at = "2s", restart = "replica1" }]
"#;

fn lossy_experiment() -> Experiment {
    ExperimentFile::parse("test.toml", LOSS_AND_A_CRASH).unwrap().resolve(&[]).unwrap().experiment(1).unwrap()
}

#[cfg(feature = "long")]
#[test]
fn verification_sends_the_same_packets_and_finds_the_same_stale_reads() {
    let traced = lossy_experiment().simulate(RunOptions::default()).unwrap();
    let verified = lossy_experiment().verify().unwrap();
    assert!(verified.history.operations.iter().all(|operation| operation.spans.is_empty()));
    assert_eq!(verified.trace, traced.trace);
    let stale = measure(&verified.compact_history, &MetricsSettings::default()).stale;
    assert!(stale.count > 0);
    assert_eq!(stale, measure(&traced.compact_history, &MetricsSettings::default()).stale);
}

#[cfg(feature = "long")]
#[test]
fn traced_trial_differs_only_in_its_spans() {
    let options = |traces| RunOptions { traces, checks_invariants: false, ..RunOptions::default() };
    let untraced = lossy_experiment().simulate(options(false)).unwrap().history.operations;
    let mut traced = lossy_experiment().simulate(options(true)).unwrap().history.operations;
    assert_ne!(traced, untraced);
    traced.iter_mut().for_each(|operation| operation.spans.clear());
    assert_eq!(traced, untraced);
}
