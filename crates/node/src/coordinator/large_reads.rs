//! Charges a large value to its client's memory as soon as one replica has returned it. The gate cannot know
//! the size of a value, and many gets may hold theirs while they wait for their quorums.

use chinwag_protocol::frame::SMALL_BYTES_MAX;

use super::Coordinator;
use super::outcomes::Responder;
use super::pending::ReplicaResponse;

impl Coordinator {
    /// Charges the values in `response`. If they do not fit, the get is dropped with all its responses, and starts again
    /// once the memory is reserved.
    pub(super) fn charge_or_postpone(&self, tag: u64, response: &ReplicaResponse) {
        let bytes = match response {
            ReplicaResponse::State(state)
            | ReplicaResponse::IncompleteState(state)
            | ReplicaResponse::LostState(state)
            | ReplicaResponse::StateWithClock(Some(state), _) => state.value_bytes(),
            ReplicaResponse::StateWithClock(None, _)
            | ReplicaResponse::SameState
            | ReplicaResponse::Stored => 0,
        };
        if bytes <= SMALL_BYTES_MAX {
            return;
        }
        let lacks_memory = |responder: &mut Responder| {
            responder.read_memory().is_some_and(|memory| memory.bytes() < bytes && !memory.try_set(bytes))
        };
        let removed = self.pending.lock().remove_get_if(tag, lacks_memory);
        if let Some(Responder::Get { reply, .. }) = removed {
            reply.repeat_read(bytes);
        }
    }
}
