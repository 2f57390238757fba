//! Tests that request traces measure the actual message delays, and that these delays predict the observed
//! staleness.

use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation};
use chinwag_history::predict::{ComparisonSettings, MeasuredDelays, TimeBinning};
use chinwag_node::{ReadPolicy, ReadRepair};
use chinwag_observer::experiment::ClusterPlan;

use super::{ClusterShape, run_on};
use crate::validation::{MAX_READ_DELAY_MS, ModelValidation, ReadSchedule};

const MS: u64 = 1_000_000;

const QUIET: &str = r#"
name = "quiet"
description = "Each way takes 5 ms"
duration = "4s"
simulation.service_time = "0s"
simulation.sync_time = "0s"

[links]
latency = "5ms"
"#;

fn quiet(read_repair: ReadRepair) -> Vec<Operation> {
    let cluster = ClusterPlan {
        anti_entropy: None,
        read_policy: ReadPolicy::with_repair(read_repair),
        ..ClusterPlan::new(ClusterShape::Nodes(4))
    };
    run_on(cluster, QUIET).history.operations
}

#[test]
fn remote_spans_take_the_link_latency_and_local_spans_none() {
    for operations in [ReadRepair::Background, ReadRepair::Off].map(quiet) {
        assert!(operations.len() > 50);
        let mut remote = 0;
        let mut slower = 0;
        // The run may end before the last responses arrive.
        for operation in operations.iter().filter(|it| it.sent < 3980 * MS) {
            let spans = &operation.spans;
            assert_eq!(spans.len(), 3, "{operation:?}");
            assert!(spans.is_sorted_by_key(|span| span.response_received.unwrap()), "{operation:?}");
            let local = spans.iter().filter(|span| span.response_received.unwrap() == span.request_sent);
            let is_primary = spans.iter().any(|span| span.replica == operation.node);
            // A write is coordinated by a primary, and a read by whichever node receives it.
            assert_eq!(local.count(), usize::from(is_primary || operation.is_write()), "{operation:?}");
            for span in spans.iter().filter(|span| span.response_received.unwrap() > span.request_sent) {
                let served = span.served.unwrap();
                let heard = span.response_received.unwrap();
                assert!(served - span.request_sent >= 5 * MS && heard - served >= 5 * MS, "{operation:?}");
                remote += 1;
                slower += u32::from(heard - span.request_sent > 10 * MS);
            }
            assert!(spans[0].response_received <= operation.done, "{operation:?}");
        }
        // The first message to a peer waits for the handshake.
        assert!(slower * 5 < remote, "{slower} of {remote}");
    }
}

#[cfg(feature = "long")]
#[test]
fn lost_requests_have_no_response_and_late_responses_are_traced() {
    let operations = super::split_in_two(true).history.operations;
    let lost = operations.iter().flat_map(|it| &it.spans).filter(|span| span.served.is_none());
    assert!(lost.clone().count() > 0);
    assert!(lost.clone().all(|span| span.response_received.is_none()));
    // At level `one`, the client has its response before the other replicas respond.
    let late =
        |operation: &&Operation| operation.spans.iter().any(|span| span.response_received > operation.done);
    assert!(operations.iter().filter(late).count() > 50);
}

#[cfg(feature = "long")]
#[test]
fn measured_staleness_matches_prediction_from_delays() {
    let validation = ModelValidation {
        write_mean: Duration::from_millis(20),
        other_mean: Duration::from_millis(5),
        r: ConsistencyLevel::One,
        w: ConsistencyLevel::One,
        writes: 150,
        reads: vec![
            ReadSchedule { interval_ms: 20, until_ms: 200 },
            ReadSchedule { interval_ms: 20, until_ms: 60 },
        ],
        seed: 11,
    };
    let history = validation.run().unwrap();
    assert_eq!(history.operations.len(), 150 * 14);
    assert_eq!(validation.run().unwrap(), history, "the seed decides everything");
    let mut measured = MeasuredDelays::default();
    measured.add_history(&history);
    let delays = measured.mean_delays_ms().map(Option::unwrap);
    for (delay, mean) in delays.into_iter().zip([20.0, 5.0, 5.0, 5.0]) {
        // The write delays have only 300 samples.
        assert!((mean * 0.8..mean * 1.2).contains(&delay), "{delays:?}");
    }
    let bins = TimeBinning::Milliseconds(1..=MAX_READ_DELAY_MS);
    let comparison = measured.compare(&ComparisonSettings { bins, ..ComparisonSettings::default() });
    let [reads] = comparison.reads.as_slice() else { panic!("{comparison:?}") };
    assert_eq!((reads.faults, reads.fresh.n, comparison.excluded.before_any_write), (false, 150 * 13, 0));
    assert!(reads.fresh.rate.unwrap() < 0.95, "{reads:?}");
    assert!((reads.fresh.rate.unwrap() - reads.predicted).abs() < 0.02, "{reads:?}");
    let [error, noise] = crate::validation::prediction_error(reads);
    assert!(error < 1.5 * noise, "{reads:?}");
}
