//! Lists of operations that a register's proposer applies in one step.

use std::future::IntoFuture;

use bytes::Bytes;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::codec;
use chinwag_protocol::draft::StringDraft;
use chinwag_protocol::features::check_operations;
use chinwag_protocol::register::{
    Expectation, RegisterList, RegisterOperation, RegisterOutcome, RegisterValue,
};
use chinwag_protocol::typed::{Expiry, SetOptions, TypedOp, TypedReply, TypedResult};
use chinwag_protocol::wire::ErrorResponse;
use futures_util::future::BoxFuture;

use super::{RegisterAttempts, RegisterChange, RegisterContents, RegisterError, unexpected_outcome};
use crate::client::{ApplyResult, Client};
use crate::window::{is_write_with_short_reply, report_read};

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
        check_operations(&operations, client.bucket_name(), BucketKind::Register, false)
            .map_err(|error| RegisterError::NotApplied(error.into()))?;
        let mut attempts = RegisterAttempts::new(client, key, session);
        if let [TypedOp::Set(value, SetOptions { expiry, keep_ttl: false, if_exists: None, get: false })] =
            &operations[..]
        {
            let contents =
                RegisterContents { value: Some(value.clone()), expiry: expiry.unwrap_or(Expiry::Never) };
            let version = Some(attempts.write(identity, expect, contents).await?);
            return Ok(ApplyResult {
                replies: vec![Ok(TypedReply::Integer(1))],
                version,
                ..ApplyResult::default()
            });
        }
        if operations.iter().all(TypedOp::is_read) {
            let current =
                attempts.read().await.map_err(|error| RegisterError::NotApplied(error.into_unapplied()))?;
            let replies = attempts.evaluate(&operations, expect.as_ref(), current)?;
            return Ok(ApplyResult { replies, ..ApplyResult::default() });
        }
        let encoded = codec::encode(&operations);
        if operations.iter().all(is_write_with_short_reply) {
            client.report_write(&(&attempts.key, &encoded), client.timeout);
        } else {
            report_read();
        }
        let list = |id, acked_before_us| {
            RegisterOperation::Apply(RegisterList {
                id,
                acked_before_us,
                expect: expect.clone(),
                operations: encoded.clone(),
            })
        };
        let (id, outcome) = attempts.change(identity, list).await?;
        let reason = match outcome {
            RegisterOutcome::Replied(version, replies) => match codec::decode::<Vec<_>>(&replies) {
                Ok(replies) if replies.len() == operations.len() => {
                    return Ok(ApplyResult { replies, version, ..ApplyResult::default() });
                }
                Ok(_) | Err(_) => unexpected_outcome(),
            },
            RegisterOutcome::Found(_) => unexpected_outcome(),
            _ => ErrorResponse::unknown(
                "the operations were applied, but the register no longer has their replies",
            )
            .into(),
        };
        Err(RegisterError::Unknown { id, reason })
    }
}

impl<'a> IntoFuture for RegisterChange<'a, Vec<TypedOp>> {
    type Output = Result<ApplyResult, RegisterError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl RegisterAttempts<'_> {
    /// Returns the replies to the reads in `operations`. The last response has returned `current`.
    fn evaluate(
        &self,
        operations: &[TypedOp],
        expect: Option<&Expectation>,
        current: Option<RegisterValue>,
    ) -> Result<Vec<TypedResult>, RegisterError> {
        let is_met = expect.is_none_or(|expect| expect.is_met_by(current.as_ref()));
        let current = current.map(|current| self.with_ttl(current));
        if !is_met {
            return Err(RegisterError::Mismatch { current });
        }
        let (value, ttl) = current.map(|current| (current.value, current.ttl)).unzip();
        let mut draft = StringDraft::new(value, ttl.flatten(), self.responded_at_ms);
        Ok(operations.iter().map(|operation| draft.apply(operation)).collect())
    }
}
