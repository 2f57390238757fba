//! Session guarantees for a get in flight: the response is held back until the replicas that have responded
//! have seen the session's dependencies.

use std::mem;

use super::request::RequestInfo;
use super::{CoordinatorAction, CoordinatorActions, CoordinatorContext, PendingGet};
use crate::coordinator::session::MissingDependencies;

impl<A> PendingGet<A> {
    /// Returns true for a session's read that the responses so far do not satisfy, but later ones may.
    /// Rejects a read whose dependencies can never be met.
    pub(super) fn wait_for_session(
        &mut self,
        request: &RequestInfo<'_>,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> bool {
        let Self { client, read_quorum, session: Some(read), .. } = self else { return false };
        if !client.is_waiting() {
            return false;
        }
        if !read_quorum.will_be_reached() {
            return read.waiting.is_some();
        }
        let missing = if read_quorum.shortfall().is_some() {
            Ok(Some(MissingDependencies::default()))
        } else {
            let max_timestamp = (context.max_timestamp)(request.location);
            let state = read_quorum.visible(read_quorum.merged(max_timestamp));
            let epoch = request.view.configuration.id().epoch();
            read.check_dependencies(request.location.group, &state, &read_quorum.clock, epoch, max_timestamp)
        };
        match missing {
            Ok(None) => false,
            Ok(Some(missing)) => {
                let since = read.wait_for(missing, (context.now)());
                let was_behind = mem::replace(&mut read_quorum.is_behind, true);
                if !was_behind && !request.all_responded {
                    actions.push(CoordinatorAction::WaitForReplicas { id: request.id, since });
                }
                true
            }
            Err(error) => {
                client.reject(error, actions);
                false
            }
        }
    }
}
