//! Sessions that move from member to member break each guarantee, unless they have it.

use chinwag_client::Guarantees;

use super::*;
use crate::sessions::Fared;

fn roaming(model: Model, guarantees: Option<Guarantees>) -> Findings {
    run_under(ClusterPlan { model, ..ClusterPlan::new(Shape::Members(4)) }, CUT_IN_TWO, |it| {
        (it.sessions_at, it.guarantees, it.delete_share) = (SessionsAt::Roaming, guarantees, 0.2);
    })
}

#[test]
fn each_guarantee_is_broken_without_it_and_holds_with_it() {
    for model in [Model::Siblings, Model::Register] {
        let plain = roaming(model, None);
        for guarantee in Guarantees::CAUSAL.names().map(|it| it.parse().unwrap()) {
            assert!(Fared::of(&plain.ledger, guarantee).violations > 0, "{guarantee}, {model:?}");
            let Findings { violations, sessions, .. } = roaming(model, Some(guarantee));
            assert_eq!(violations, [], "{guarantee}, {model:?}");
            let told = sessions.unwrap().told;
            assert!(told.not_met > 0 && told.reads > told.not_met, "{guarantee}, {model:?}: {told:?}");
        }
    }
}
