//! Tests that roaming sessions violate each session guarantee unless they request it.

use chinwag_client::Guarantees;
use chinwag_observer::sessions::GuaranteeOutcome;

use super::*;

fn roaming(kind: BucketKind, guarantees: Option<Guarantees>) -> ExperimentResults {
    run_with_workload(
        ClusterPlan { kind, ..ClusterPlan::new(ClusterShape::Nodes(4)) },
        SPLIT_IN_TWO,
        |workload| {
            (workload.routing, workload.guarantee, workload.deletes) =
                (SessionRouting::Roaming, guarantees, 0.2);
        },
    )
}

#[cfg(feature = "long")]
#[test]
fn each_guarantee_holds_only_when_requested() {
    for kind in [BucketKind::Siblings, BucketKind::Lww] {
        let plain = roaming(kind, None);
        for guarantee in Guarantees::CAUSAL.names().map(|it| it.parse().unwrap()) {
            assert!(
                GuaranteeOutcome::of(&plain.compact_history, guarantee).violations > 0,
                "{guarantee}, {kind:?}"
            );
            let ExperimentResults { violations, sessions, .. } = roaming(kind, Some(guarantee));
            assert_eq!(violations, [], "{guarantee}, {kind:?}");
            let counts = sessions.unwrap().counters;
            assert!(
                counts.timed_out > 0 && counts.reads > counts.timed_out,
                "{guarantee}, {kind:?}: {counts:?}"
            );
        }
    }
}
