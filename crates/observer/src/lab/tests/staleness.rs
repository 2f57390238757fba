//! What members count of their own staleness, beside what their clients saw.

use super::*;
use crate::metrics::measure;

/// The observer's stale reads, and the members' stale and unverified ones.
fn counted(scenario: &str, level: ConsistencyLevel) -> [u64; 3] {
    let findings = run_under(ClusterPlan::new(Shape::Members(4)), scenario, |it| {
        (it.levels, it.delete_share) = (vec![(level, 1.0)], 0.0)
    });
    let (seen, own) = (
        measure(&findings.ledger, &crate::metrics::MetricsSettings::default()).stale.rate,
        findings.verdicts(),
    );
    assert!(own.reads() >= seen.n, "{own} of {}", seen.n);
    [seen.count, own.stale, own.unverified]
}

#[test]
fn members_notice_every_stale_read_or_say_that_they_cannot_tell() {
    let slow = "name = 'slow'\nduration = '45s'\nlinks = { latency = '30ms' }";
    let [seen, stale, unverified] = counted(slow, ConsistencyLevel::One);
    // They also count writes that are under way, for a further trip at most.
    assert!(seen > 20 && (seen..3 * seen).contains(&stale) && unverified == 0, "{seen} {stale} {unverified}");
    assert_eq!(counted(slow, ConsistencyLevel::All), [0, 0, 0]);
    let [seen, stale, unverified] = counted(CUT_IN_TWO, ConsistencyLevel::One);
    assert!(stale < seen && seen <= stale + unverified, "{seen} {stale} {unverified}");
}
