//! Read repair: after a get, the merged state is written to the primaries that responded with a stale one
//! (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 5).

use super::request::RequestInfo;
use super::{CoordinatorAction, CoordinatorActions, CoordinatorContext, ReplicaResponse};
use crate::coordinator::error::ReplicaError;
use crate::coordinator::quorum::ReadQuorum;

/// Returns the read repair that follows a get, or `None` if no primary is stale.
pub(super) fn plan<A>(
    request: &RequestInfo<'_>,
    read_quorum: &ReadQuorum,
    context: &CoordinatorContext<'_>,
) -> Option<CoordinatorAction<A>> {
    let state = read_quorum.merged((context.max_timestamp)(request.location));
    let stale = read_quorum.stale_primaries(&state);
    (!stale.is_empty()).then(|| CoordinatorAction::ReadRepair {
        location: request.location.clone(),
        view: request.view.clone(),
        trace: request.trace,
        state,
        stale,
    })
}

/// Records a stale primary's result. A failed read repair is not retried.
pub(super) fn record_response<A>(
    result: Result<ReplicaResponse, ReplicaError>,
    actions: &mut CoordinatorActions<A>,
) {
    match result {
        Ok(_) => actions.push(CoordinatorAction::CountReadRepair),
        Err(reason) => tracing::debug!(%reason, "read repair failed; anti-entropy will repair the replica"),
    }
}
