//! The lists of operations that a register's proposer applies. The lists that wait for one register share a round, so contention
//! makes none of them fail.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::{ListEffect, RegisterState, RegisterValue, RegisterWrite};
use chinwag_protocol::codec;
use chinwag_protocol::typed::{Expiry, TypedOp};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{EntryName, TypedKey};

use super::RegisterService;
use crate::buckets::Bucket;
use crate::coordinator::Coordinator;
use crate::coordinator::session::ActiveSession;
use crate::coordinator::session_tokens::check_token_size;
use crate::key_location::KeyLocation;
use crate::typed;

/// The form of [`ListEffect::replies`]: the encoded replies for the client, and the dependencies that its session inherits from
/// the value which the list has seen. A repeat needs both.
type KeptReplies = Result<(Bytes, Bytes), ErrorResponse>;

/// A client's list, with all that its evaluation needs.
pub(super) struct ValidatedList {
    operations: Vec<TypedOp>,
    /// The cluster time at which the list was received, in milliseconds since the Unix epoch. A time to live starts then.
    now_ms: u64,
    bucket: Arc<Bucket>,
    value_bytes_max: usize,
    session: Option<Box<ActiveSession>>,
    coordinator: Arc<Coordinator>,
}

impl RegisterService {
    pub(super) fn validate_list(
        &self,
        location: &KeyLocation,
        operations: Vec<TypedOp>,
        session: Option<Box<ActiveSession>>,
    ) -> Result<ValidatedList, ErrorResponse> {
        let cluster_time = &self.context.cluster_time;
        let has_ttl =
            operations.iter().any(|operation| operation.expiry().is_some_and(|it| it != Expiry::Never));
        Ok(ValidatedList {
            operations,
            now_ms: if has_ttl { cluster_time.time_for_expiry_ms()? } else { cluster_time.now_ms() },
            bucket: location.bucket.clone(),
            value_bytes_max: location.value_limit(self.config.limits.value_bytes),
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
        let mut key = register_key(state.current(), self.now_ms);
        let applied =
            typed::apply(&mut key, &self.bucket, self.value_bytes_max, self.operations.iter().cloned());
        let write = applied.has_written_string.then(|| RegisterWrite {
            value: key.get(&EntryName::String),
            expires_at_ms: key.expires_at_ms(),
            dependencies,
        });
        (write, codec::encode(&applied.replies))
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

/// Returns the key on which the operations of a register with the value `current` run.
pub(super) fn register_key(current: Option<RegisterValue>, now_ms: u64) -> TypedKey {
    let (value, expires_at_ms) = current.map(|current| (current.value, current.expires_at_ms)).unzip();
    typed::string_key(value, expires_at_ms.flatten(), now_ms)
}

/// Returns the encoded replies of a list, and the dependencies that the list's session inherits.
pub(super) fn split_replies(kept: &[u8]) -> KeptReplies {
    codec::decode(kept)
        .map_err(|_malformed| ErrorResponse::internal("cannot decode the stored replies of a list"))?
}
