//! The lists of operations that a register's proposer applies. The lists that wait for one register share a round, so contention
//! makes none of them fail.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::{ListEffect, RegisterState, RegisterWrite};
use chinwag_protocol::codec;
use chinwag_protocol::draft::StringDraft;
use chinwag_protocol::features::check_operations;
use chinwag_protocol::typed::{Expiry, Ttl, TypedOp};
use chinwag_protocol::wire::ErrorResponse;

use super::RegisterService;
use crate::coordinator::Coordinator;
use crate::coordinator::session::ActiveSession;
use crate::coordinator::session_tokens::check_token_size;
use crate::key_location::KeyLocation;
use crate::typed::longest_value;

/// The form of [`ListEffect::replies`]: the encoded replies for the client, and the dependencies that its session inherits from
/// the value which the list has seen. A repeat needs both.
type KeptReplies = Result<(Bytes, Bytes), ErrorResponse>;

/// A client's list, with all that its evaluation needs.
pub(super) struct ValidatedList {
    operations: Vec<TypedOp>,
    /// The cluster time at which the list was received, in milliseconds since the Unix epoch. A time to live starts then.
    now_ms: u64,
    value_bytes_max: usize,
    session: Option<Box<ActiveSession>>,
    coordinator: Arc<Coordinator>,
}

impl RegisterService {
    pub(super) fn validate_list(
        &self,
        location: &KeyLocation,
        encoded: &[u8],
        session: Option<Box<ActiveSession>>,
    ) -> Result<ValidatedList, ErrorResponse> {
        let operations: Vec<TypedOp> = codec::decode(encoded)
            .map_err(|error| ErrorResponse::invalid(format!("cannot decode the operations: {error}")))?;
        check_operations(&operations, &location.bucket.name, location.bucket.kind, false)?;
        let node_limit = self.config.limits.value_bytes;
        operations
            .iter()
            .try_for_each(|operation| location.check_value(longest_value(operation), node_limit))?;
        let cluster_time = &self.context.cluster_time;
        let has_ttl = operations.iter().any(|operation| matches!(operation.expiry(), Some(Expiry::After(_))));
        Ok(ValidatedList {
            operations,
            now_ms: if has_ttl { cluster_time.time_for_expiry_ms()? } else { cluster_time.now_ms() },
            value_bytes_max: location.value_limit(node_limit),
            session,
            coordinator: self.coordinator.clone(),
        })
    }
}

impl ValidatedList {
    /// Applies the operations to a copy of the value in `state`.
    pub(super) fn evaluate(&self, state: &RegisterState) -> ListEffect {
        let (write, replies): (_, KeptReplies) = match self.dependencies(state) {
            Ok([inherited, stored]) => {
                let (write, replies) = self.apply_to_value(state, stored);
                (write, Ok((replies, inherited)))
            }
            Err(error) => (None, Err(error)),
        };
        ListEffect { write, replies: codec::encode(&replies) }
    }

    fn apply_to_value(&self, state: &RegisterState, dependencies: Bytes) -> (Option<RegisterWrite>, Bytes) {
        let (value, expires_at_ms) = state.current().map(|it| (it.value, it.expires_at_ms)).unzip();
        let ttl = expires_at_ms.flatten().map(|time_ms| Ttl::of_existing(self.now_ms, time_ms));
        let mut draft = StringDraft::new(value, ttl, self.now_ms).with_value_limit(self.value_bytes_max);
        let replies = Vec::from_iter(self.operations.iter().map(|operation| draft.apply(operation)));
        let write = draft.into_write().map(|(value, expiry)| RegisterWrite {
            value,
            expires_at_ms: expiry.time_ms(self.now_ms),
            dependencies,
        });
        (write, codec::encode(&replies))
    }

    /// Returns the dependencies that the session inherits, and those that its write stores. A list counts as a read and then a write.
    fn dependencies(&self, state: &RegisterState) -> Result<[Bytes; 2], ErrorResponse> {
        let Some(mut session) = self.session.clone() else { return Ok(Default::default()) };
        let inherited = if session.has_dependencies() { state.dependencies() } else { Bytes::new() };
        session.inherit(&session.inherited_dependencies(&inherited)?);
        // Sealing also removes the dependencies that all replicas have.
        check_token_size(self.coordinator.session_tokens.seal(&mut session).len())?;
        Ok([inherited, session.dependencies()])
    }
}

/// Returns the encoded replies of a list, and the dependencies that the list's session inherits.
pub(super) fn split_replies(kept: &[u8]) -> KeptReplies {
    codec::decode(kept)
        .map_err(|_malformed| ErrorResponse::internal("cannot decode the stored replies of a list"))?
}
