//! Lists of operations that a register's proposer applies in one step.

use std::future::IntoFuture;

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::register::{RegisterOutcome, RegisterVersion};
use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{ErrorResponse, ReadSelection, WriteBasis, WriteRequest};
use futures_util::future::BoxFuture;

use super::{RegisterAttempts, RegisterChange, RegisterError, unexpected_outcome};
use crate::client::{ApplyResult, Client, RequestError};

impl Client {
    /// Applies 1 to 1,024 `operations` to the register `key`, in order and as one linearizable step. Unlike [`Client::apply`],
    /// this method accepts a condition on the version and an idempotency key, and its error has the operation id.
    ///
    /// Returns a builder: `.await` it to get the replies. Concurrent lists wait for each other, and do not fail. Transient
    /// failures are retried until the client's timeout (5 s by default) expires, and the list is applied at most once.
    ///
    /// # Errors
    /// [`RegisterError`], in the same cases as [`Client::write`]. A register remembers about 60 bytes of each list's replies. If
    /// longer replies are lost on their way, the list is not applied again, and the error is [`RegisterError::Unknown`].
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use chinwag_client::typed::{Expiry, ExpiryCondition, TypedOp};
    /// # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let count = TypedOp::Increment { field: None, by: 1 };
    /// let open_window = TypedOp::Expire(Expiry::After(Duration::from_secs(60)), vec![ExpiryCondition::Persistent]);
    /// let requests = client.bucket("limits").apply_to_register("alice", [count, open_window]).await?.integer()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn apply_to_register(
        &self,
        key: impl Into<Bytes>,
        operations: impl IntoIterator<Item = TypedOp>,
    ) -> RegisterChange<'_, Vec<TypedOp>> {
        RegisterChange::new(self, key.into(), operations.into_iter().collect())
    }
}

impl RegisterChange<'_, Vec<TypedOp>> {
    async fn send(self) -> Result<ApplyResult, RegisterError> {
        let Self { client, key, change: operations, expect, identity, session } = self;
        let count = operations.len();
        let mut attempts = RegisterAttempts::new(client, key.clone(), session);
        if operations.iter().all(TypedOp::is_read) {
            let result = match attempts.read(ReadSelection::Replies { operations, condition: expect }).await {
                Ok(RegisterOutcome::Replied(_, replies)) => decode_replies(None, &replies, count),
                Ok(RegisterOutcome::Mismatch(current)) => return Err(attempts.mismatch(current)),
                other => other.and(Err(unexpected_outcome())),
            };
            return result.map_err(|error| RegisterError::NotApplied(error.into_unapplied()));
        }
        let basis = expect.map(WriteBasis::Condition);
        let write = WriteRequest { wants_replies: true, basis, ..client.new_write(key, operations) };
        let (id, outcome) = attempts.change(identity, write).await?;
        let result = match outcome {
            RegisterOutcome::Replied(version, replies) => decode_replies(version, &replies, count),
            _ => Err(ErrorResponse::unknown(
                "the operations were applied, but the register no longer has their replies",
            )
            .into()),
        };
        result.map_err(|reason| RegisterError::Unknown { id, reason })
    }
}

fn decode_replies(
    version: Option<RegisterVersion>,
    replies: &[u8],
    count: usize,
) -> Result<ApplyResult, RequestError> {
    let replies = codec::decode(replies).map_err(|_malformed| unexpected_outcome())?;
    ApplyResult { replies, version, ..ApplyResult::default() }.checked(count)
}

impl<'a> IntoFuture for RegisterChange<'a, Vec<TypedOp>> {
    type Output = Result<ApplyResult, RegisterError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
