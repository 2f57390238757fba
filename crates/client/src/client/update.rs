//! Read-modify-write with retries. The merge function is never called again while its previous result may
//! have been written.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::register::Expectation;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::Expiry;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Client, GetResult, Put, RegisterError, RequestError};
use crate::Context;

/// The initial delay between attempts. It doubles with each retry, up to `BACKOFF_MAX`.
const BACKOFF_INITIAL: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(320);

/// How [`Client::update`] and [`Client::resolve_conflict`] treat a [conflicting delete](GetResult::conflicting_deletes).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeletePolicy {
    /// The call fails with [`UpdateError::ConflictingDelete`].
    #[default]
    Fail,
    /// The values are merged as if there were no delete.
    Loses,
    /// The values that conflict with the delete are discarded.
    Wins,
}

/// The error of an application's merge function.
pub type MergeError = Box<dyn std::error::Error + Send + Sync>;

/// The error of [`Client::update`] and [`Client::resolve_conflict`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The merge function failed. Nothing was changed.
    #[error("cannot merge the key's values: {0}")]
    Merge(#[source] MergeError),
    /// The key was deleted concurrently with the writes of its values. Nothing was changed.
    #[error("the key has a conflicting delete")]
    ConflictingDelete,
    /// A request failed. The update was not applied and never will be.
    #[error("not applied: {0}")]
    NotApplied(#[from] RequestError),
    /// The update may have been applied, or may still be, but at most once. The inner error is that of the
    /// last attempt.
    #[error("outcome unknown: {}", .0.message())]
    Unknown(RequestError),
}

impl UpdateError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotApplied(error) => return error.hint(),
            Self::Unknown(_) => "read the key before you repeat the update",
            Self::ConflictingDelete => {
                "choose whether the delete wins or loses with `Client::conflicting_delete`"
            }
            Self::Merge(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// A write that replaces the siblings which a read has returned.
pub(super) struct Replacement {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
    pub(super) context: Context,
    /// `None` stands for the bucket's TTL.
    pub(super) expiry: Option<Expiry>,
}

/// Exponential backoff between attempts, until the client's timeout expires.
pub(super) struct Backoff {
    deadline: Instant,
    delay: Duration,
}

impl Backoff {
    pub(super) fn new(client: &Client) -> Self {
        Self { deadline: Instant::now() + client.timeout, delay: BACKOFF_INITIAL }
    }

    /// Sleeps until the next attempt is due. Returns `error` if it is not retryable or no time is left.
    pub(super) async fn wait_after(&mut self, error: RequestError) -> Result<(), RequestError> {
        if !error.is_retryable() || Instant::now() + self.delay >= self.deadline {
            return Err(error);
        }
        sleep(self.delay).await;
        self.delay = BACKOFF_MAX.min(2 * self.delay);
        Ok(())
    }
}

impl Client {
    /// Returns a client that treats conflicting deletes according to `policy`, and shares this client's connections.
    /// The default is [`DeletePolicy::Fail`].
    #[must_use]
    pub fn conflicting_delete(&self, policy: DeletePolicy) -> Self {
        Self { conflicting_delete: policy, ..self.clone() }
    }

    /// Reads `key`, passes its siblings (none if the key is absent) to `merge`, and writes the result in
    /// their place. Returns the value that was written. [`merge::with`](crate::merge::with) builds such a
    /// function for a type that is stored as JSON.
    ///
    /// No concurrent update is lost: it remains as a sibling, which the next update merges. A register is
    /// updated by compare-and-set instead. Requests use the client's consistency level (by default a quorum),
    /// and transient failures are retried until the client's timeout (by default 5 s) expires. `merge` may be
    /// called more than once, but only one of its results is ever written. Retries carry an idempotency key, and so
    /// add no siblings. If a [conflicting delete](Self::conflicting_delete) wins, `merge` receives no values.
    ///
    /// **The key's previous expiry is not kept.** As with a put, the result gets the bucket's TTL, or never
    /// expires if the bucket has none. Use [`Client::update_with_ttl`] for a key that must expire.
    ///
    /// # Errors
    /// - [`UpdateError::Merge`]: `merge` failed. Nothing was changed.
    /// - [`UpdateError::ConflictingDelete`]: the client has no policy for that case. Nothing was changed.
    /// - [`UpdateError::NotApplied`]: a request failed, and nothing was changed. In a last-writer-wins
    ///   bucket, which would lose updates, the inner error is [`ErrorCode::WrongKind`].
    /// - [`UpdateError::Unknown`]: the update may have been applied.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, UpdateError};
    /// # async fn example(client: Client) -> Result<(), UpdateError> {
    /// let today = bytes::Bytes::from("2026-12-27");
    /// client.update("last-login", |dates| Ok(dates.iter().fold(&today, Ord::max).clone())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send,
    ) -> Result<Bytes, UpdateError> {
        self.update_in_session(key.into(), &mut merge, None, None).await
    }

    /// Updates `key` as [`Client::update`] does, and makes the result expire after `ttl`.
    ///
    /// # Errors
    /// The errors of [`Client::update`].
    pub async fn update_with_ttl(
        &self,
        key: impl Into<Bytes>,
        ttl: Duration,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send,
    ) -> Result<Bytes, UpdateError> {
        self.update_in_session(key.into(), &mut merge, Some(ttl), None).await
    }

    pub(super) async fn update_in_session(
        &self,
        key: Bytes,
        merge: &mut MergeFn<'_>,
        ttl: Option<Duration>,
        mut session: Option<&mut WireSessionToken>,
    ) -> Result<Bytes, UpdateError> {
        let mut backoff = Backoff::new(self);
        let mut rejected = None;
        loop {
            let Some(current) = self.read_siblings(&key, session.as_deref_mut(), &mut backoff).await? else {
                let updating =
                    self.update_register(key.clone(), merge, ttl, session.as_deref_mut(), &backoff);
                match Box::pin(updating).await {
                    Err(UpdateError::NotApplied(error))
                        if self.has_kind_changed(BucketKind::Register, &error).await =>
                    {
                        continue;
                    }
                    result => return result,
                }
            };
            let values = self.values_to_merge(&current)?;
            let context = Some(current.context).filter(|context| !context.is_empty()).ok_or_else(|| {
                let error = ErrorResponse::wrong_kind(
                    "a last-writer-wins or typed bucket does not support `update`, because concurrent \
                     updates would be lost",
                );
                RequestError::from(error.with_hint("use a bucket of kind siblings or register"))
            })?;
            // A put is rejected if it would leave too many siblings. A retry can succeed only if the key has
            // changed since.
            if let Some((previous_values, error)) = rejected.take()
                && (previous_values == values || Instant::now() >= backoff.deadline)
            {
                return Err(UpdateError::NotApplied(error));
            }
            let value = merge(&values).map_err(UpdateError::Merge)?;
            let write = Replacement {
                key: key.clone(),
                value: Some(value.clone()),
                context,
                expiry: ttl.map(Expiry::After),
            };
            match self.write_once(write, session.as_deref_mut(), &mut backoff).await {
                Err(UpdateError::NotApplied(error)) if error.code() == ErrorCode::Invalid => {
                    rejected = Some((values, error))
                }
                result => return result.map(|()| value),
            }
        }
    }

    /// Reads `key` with retries, and without a maximum staleness. Returns `None` if the key is a register.
    pub(super) async fn read_siblings(
        &self,
        key: &Bytes,
        mut session: Option<&mut WireSessionToken>,
        backoff: &mut Backoff,
    ) -> Result<Option<GetResult>, RequestError> {
        loop {
            let kind = match self.bucket_kind().await {
                Ok(kind) if kind.has_registers() => return Ok(None),
                Ok(kind) => kind,
                Err(error) => {
                    backoff.wait_after(error).await?;
                    continue;
                }
            };
            let get = self.get(key.clone()).max_staleness(MaxStaleness::Off);
            match get.in_session(session.as_deref_mut()).await {
                Ok(result) => return Ok(Some(result)),
                Err(error) if self.has_kind_changed(kind, &error).await => {}
                Err(error) => backoff.wait_after(error).await?,
            }
        }
    }

    /// Returns the values that remain under the client's policy for conflicting deletes.
    pub(super) fn values_to_merge(&self, current: &GetResult) -> Result<Vec<Bytes>, UpdateError> {
        match (current.conflicting_deletes.as_slice(), self.conflicting_delete) {
            ([], _) | (_, DeletePolicy::Loses) => {
                Ok(current.siblings.iter().map(|it| it.value.clone()).collect())
            }
            (_, DeletePolicy::Wins) => Ok(Vec::new()),
            (_, DeletePolicy::Fail) => Err(UpdateError::ConflictingDelete),
        }
    }

    /// Sends `write` with retries, all under one idempotency key.
    pub(super) async fn write_once(
        &self,
        Replacement { key, value, context, expiry }: Replacement,
        mut session: Option<&mut WireSessionToken>,
        backoff: &mut Backoff,
    ) -> Result<(), UpdateError> {
        let idempotency_key = self.random_number(backoff).await?;
        let mut may_be_applied = false;
        loop {
            let put = Put::new(self, key.clone(), value.clone(), Some(context.clone()))
                .idempotency_key(idempotency_key);
            let put = if let Some(expiry) = expiry { put.expiry(expiry) } else { put };
            let Err(error) = put.in_session(session.as_deref_mut()).await else { return Ok(()) };
            may_be_applied |= !error.nothing_changed();
            backoff.wait_after(error).await.map_err(if may_be_applied {
                UpdateError::Unknown
            } else {
                UpdateError::NotApplied
            })?;
        }
    }

    /// Returns the hash of a new operation id. A node supplies the randomness, so that simulations stay deterministic.
    pub(super) async fn random_number(&self, backoff: &mut Backoff) -> Result<u64, RequestError> {
        loop {
            if let Some(issued) = self.id_generator.issue(0) {
                return Ok(xxh3_64_with_seed(&issued.id.created_at_us.to_be_bytes(), issued.id.client));
            }
            match self.first_id().await {
                Ok(first) => self.id_generator.initialize(first),
                Err(error) => backoff.wait_after(error).await?,
            }
        }
    }

    async fn update_register(
        &self,
        key: Bytes,
        merge: &mut MergeFn<'_>,
        ttl: Option<Duration>,
        mut session: Option<&mut WireSessionToken>,
        backoff: &Backoff,
    ) -> Result<Bytes, UpdateError> {
        let mut latest = self.read_in_session(key.clone(), session.as_deref_mut()).await?;
        while Instant::now() < backoff.deadline {
            let (old, expect) = latest.map_or((None, Expectation::Absent), |register| {
                (Some(register.value), Expectation::Version(register.version))
            });
            let value = merge(old.as_slice()).map_err(UpdateError::Merge)?;
            let change =
                self.cas(key.clone(), expect, value.clone()).expiry(ttl.map_or(Expiry::Never, Expiry::After));
            match change.in_session(session.as_deref_mut()).await {
                Ok(_version) => return Ok(value),
                Err(RegisterError::Mismatch { current }) => latest = current,
                Err(RegisterError::NotApplied(error)) => return Err(error.into()),
                Err(RegisterError::Unknown { id, reason }) => {
                    let error = ErrorResponse::unknown(format!("operation {id}: {}", reason.message()));
                    return Err(UpdateError::Unknown(error.into()));
                }
            }
        }
        let message = "the update timed out because other clients kept changing the register";
        Err(UpdateError::NotApplied(ErrorResponse::unavailable(message).into()))
    }
}

type MergeFn<'a> = dyn FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send + 'a;
