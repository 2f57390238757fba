//! Tests of the scenario action `slow`.

use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::summary::FaultKind;
use serde_json::json;

#[test]
fn slowdown_multiplies_the_service_time_of_a_node() {
    let text = "duration = '2s'\ntopology.nodes = 1\nreplication = { n = 1, consistency = 'one' }\n\
         simulation = { client_latency = '50us', service_time = '1ms' }\n\
         workload = { arrivals = 'closed', think = '50ms', clients = 1, reads = 1, records = 1 }\n\
         step = [{ at = '500ms', slow = { node = 'node0', factor = 20 } }, \
                 { at = '1s', slow = { node = 'node0', factor = 1 } }]";
    let spec = ExperimentFile::parse("slow.toml", text).unwrap().resolve(&[]).unwrap();
    let results = spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap();
    let summary = results.summarize("slow".to_owned(), String::new());
    // A get takes the service time and a round trip of 0.1 ms.
    let reads = json!(summary.service_time.reads);
    for (figure, known_ms) in [("p50_ms", 1.1), ("max_ms", 20.1)] {
        assert!((reads[figure].as_f64().unwrap() / known_ms - 1.0).abs() < 0.01, "{figure}: {reads}");
    }
    let periods = summary.faults.iter().map(|period| (period.kind, (period.to_ms - period.from_ms).round()));
    assert_eq!(Vec::from_iter(periods), [(FaultKind::Slow, 500.0)]);
}
