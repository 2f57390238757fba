//! Sessions that move from member to member break each guarantee, unless they have it.

use chinwag_client::Guarantees;

use super::*;
use crate::sessions::Fared;

fn roaming(kind: BucketKind, guarantees: Option<Guarantees>) -> Findings {
    run_under(ClusterPlan { kind, ..ClusterPlan::new(Shape::Members(4)) }, CUT_IN_TWO, |it| {
        (it.sessions_at, it.guarantees, it.delete_share) = (SessionsAt::Roaming, guarantees, 0.2);
    })
}

#[test]
fn each_guarantee_is_broken_without_it_and_holds_with_it() {
    for kind in [BucketKind::Siblings, BucketKind::Lww] {
        let plain = roaming(kind, None);
        for guarantee in Guarantees::CAUSAL.names().map(|it| it.parse().unwrap()) {
            assert!(Fared::of(&plain.ledger, guarantee).violations > 0, "{guarantee}, {kind:?}");
            let Findings { violations, sessions, .. } = roaming(kind, Some(guarantee));
            assert_eq!(violations, [], "{guarantee}, {kind:?}");
            let told = sessions.unwrap().told;
            assert!(told.not_met > 0 && told.reads > told.not_met, "{guarantee}, {kind:?}: {told:?}");
        }
    }
}
