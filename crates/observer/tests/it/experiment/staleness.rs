//! Compares the nodes' own staleness counters with the staleness that clients observed.

use chinwag_history::metrics::measure;

use super::*;

/// Returns the number of stale reads that the observer measured, and the numbers of stale and unverified
/// reads that the nodes counted.
fn stale_counts(scenario: &str, level: ConsistencyLevel) -> [u64; 3] {
    let results = run_with_workload(ClusterPlan::new(ClusterShape::Nodes(4)), scenario, |workload| {
        (workload.consistency, workload.deletes) = (vec![(level, 1.0)], 0.0)
    });
    let observed =
        measure(&results.compact_history, &chinwag_history::metrics::MetricsSettings::default()).stale.rate;
    let reported = results.verdicts();
    assert!(reported.reads() >= observed.n, "{reported} of {}", observed.n);
    [observed.count, reported.stale, reported.unverified]
}

#[test]
fn nodes_count_every_stale_read_as_stale_or_unverified() {
    let slow = "name = 'slow'\nduration = '45s'\nlinks = { latency = '30ms' }";
    let [observed, stale, unverified] = stale_counts(slow, ConsistencyLevel::One);
    // The nodes also count writes that are still in flight, for at most one further trip.
    assert!(
        observed > 20 && (observed..3 * observed).contains(&stale) && unverified == 0,
        "{observed} {stale} {unverified}"
    );
    assert_eq!(stale_counts(slow, ConsistencyLevel::All), [0, 0, 0]);
    let [observed, stale, unverified] = stale_counts(SPLIT_IN_TWO, ConsistencyLevel::One);
    assert!(stale < observed && observed <= stale + unverified, "{observed} {stale} {unverified}");
}
