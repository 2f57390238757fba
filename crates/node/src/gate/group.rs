//! The requests of one command with several keys, which the gate admits or rejects together. A command of which only a part has been
//! applied has an unknown outcome, and the work on that part is wasted.

use std::sync::Arc;

use chinwag_protocol::wire::{ErrorResponse, Request};
use parking_lot::Mutex;

use super::{QueuedRequest, Rejection};
use crate::reply::ClientReply;

#[derive(Debug, Default)]
pub(crate) struct RequestGroup(Mutex<GroupState>);

#[derive(Debug, Default)]
struct GroupState {
    /// The requests that have arrived before the decision. They take one place in the gate's queue.
    waiting: Vec<(Request, ClientReply)>,
    decision: Option<Result<(), ErrorResponse>>,
}

impl RequestGroup {
    /// Adds a request, and returns the entry for the gate's queue if it needs one.
    ///
    /// # Errors
    /// Returns a rejection if the group has been rejected.
    pub(crate) fn join(
        self: &Arc<Self>,
        request: Request,
        reply: ClientReply,
    ) -> Result<Option<QueuedRequest>, Rejection> {
        let GroupState { waiting, decision } = &mut *self.0.lock();
        match decision {
            Some(Ok(())) => Ok(Some(QueuedRequest::Continued(request, reply))),
            Some(Err(error)) => Err((QueuedRequest::Client(request, reply).into(), error.clone())),
            None => {
                let deadline = waiting.is_empty().then(|| reply.deadline());
                waiting.push((request, reply));
                Ok(deadline.map(|deadline| QueuedRequest::Group(self.clone(), deadline)))
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().waiting.len()
    }

    /// Records the gate's decision, and returns the requests that have waited for it.
    pub(crate) fn decide(&self, decision: Result<(), ErrorResponse>) -> Vec<(Request, ClientReply)> {
        std::mem::replace(&mut *self.0.lock(), GroupState { waiting: Vec::new(), decision: Some(decision) })
            .waiting
    }
}
