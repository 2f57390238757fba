//! Read-modify-write with retries. The merge function is never called again while its previous result may
//! have been written.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::register::Expectation;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::Expiry;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use tokio::time::{Instant, sleep};

use super::{Client, GetResult, RegisterError, RequestError};

/// The initial delay between attempts. It doubles with each retry, up to `BACKOFF_MAX`.
const BACKOFF_INITIAL: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(320);

/// The maximum number of puts of one value that may end with an unknown outcome. Each of them may leave a
/// sibling.
const UNKNOWN_OUTCOMES_MAX: u32 = 3;

/// The error of an application's merge function.
pub type MergeError = Box<dyn std::error::Error + Send + Sync>;

/// The error of [`Client::update`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The merge function failed. Nothing was changed.
    #[error("cannot merge the key's values: {0}")]
    Merge(#[source] MergeError),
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
            Self::Merge(_) => return None,
        };
        Some(hint.to_owned())
    }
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
    /// Reads `key`, passes its siblings (none if the key is absent) to `merge`, and writes the result in
    /// their place. Returns the value that was written. [`merge::with`](crate::merge::with) builds such a
    /// function for a type that is stored as JSON.
    ///
    /// No concurrent update is lost: it remains as a sibling, which the next update merges. A register is
    /// updated by compare-and-set instead. Requests use the client's consistency level (by default a quorum),
    /// and transient failures are retried until the client's timeout (by default 5 s) expires. `merge` may be
    /// called more than once, but only one of its results is ever written. Retries may store that result as a
    /// few equal siblings. A [conflicting delete](GetResult::conflicting_deletes) is not passed to `merge`, and loses.
    ///
    /// **The key's previous expiry is not kept.** As with a put, the result gets the bucket's TTL, or never
    /// expires if the bucket has none. Use [`Client::update_with_ttl`] for a key that must expire.
    ///
    /// # Errors
    /// - [`UpdateError::Merge`]: `merge` failed. Nothing was changed.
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
            let get = self.get(key.clone()).max_staleness(MaxStaleness::Off);
            let GetResult { siblings, context, .. } = match get.in_session(session.as_deref_mut()).await {
                Ok(result) => result,
                Err(error) if error.code() == ErrorCode::WrongKind => {
                    return Box::pin(self.update_register(key, merge, ttl, session, backoff)).await;
                }
                Err(error) => {
                    backoff.wait_after(error).await?;
                    continue;
                }
            };
            let values = Vec::from_iter(siblings.into_iter().map(|sibling| sibling.value));
            let context = Some(context).filter(|context| !context.is_empty()).ok_or_else(|| {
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
            let mut unknown_outcomes = 0;
            let error = loop {
                let mut put = self.put(key.clone(), value.clone()).context(context.clone());
                if let Some(ttl) = ttl {
                    put = put.ttl(ttl);
                }
                let Err(error) = put.in_session(session.as_deref_mut()).await else { return Ok(value) };
                unknown_outcomes += u32::from(!error.nothing_changed());
                if unknown_outcomes == UNKNOWN_OUTCOMES_MAX {
                    break error;
                }
                if let Err(error) = backoff.wait_after(error).await {
                    break error;
                }
            };
            match error.code() {
                _ if unknown_outcomes > 0 => return Err(UpdateError::Unknown(error)),
                ErrorCode::Invalid => rejected = Some((values, error)),
                _ => return Err(error.into()),
            }
        }
    }

    async fn update_register(
        &self,
        key: Bytes,
        merge: &mut MergeFn<'_>,
        ttl: Option<Duration>,
        mut session: Option<&mut WireSessionToken>,
        backoff: Backoff,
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
