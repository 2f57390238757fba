//! Read, merge, write back. Refuses to ask for a new value while the last one may have been written.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::register::Expectation;
use chinwag_protocol::session::WireSessionToken;
use tokio::time::{Instant, sleep};

use super::{Client, KeyEntry, RegisterError, RequestError};

/// The first pause between two attempts, and the longest.
const BACKOFF_INITIAL: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(320);

/// Most puts of one value whose outcome is unknown: each may leave a sibling.
const UNKNOWN_OUTCOMES_MAX: u32 = 3;

/// Why the application could not make a value of what it was shown.
pub type MergeError = Box<dyn std::error::Error + Send + Sync>;

/// An update is not known to be applied.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    /// Nothing was changed.
    #[error("the key's values cannot be merged: {0}")]
    Merge(#[source] MergeError),
    /// Nothing was changed, and nothing will be.
    #[error("not applied: {0}")]
    NotApplied(#[from] RequestError),
    /// It may have been applied, once, or may be yet.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// The pauses between attempts, until the client's timeout is over.
pub(super) struct Backoff {
    deadline: Instant,
    delay: Duration,
}

impl Backoff {
    pub(super) fn new(client: &Client) -> Self {
        Self { deadline: Instant::now() + client.timeout, delay: BACKOFF_INITIAL }
    }

    /// Waits until the next attempt is due; gives the error back if there is to be none.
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
    /// Reads a key, has `merge` make one value of its siblings (none if it is absent), and puts that in their place. Returns the value.
    /// [`merge::with`](crate::merge::with) makes such a function for sets, maps and counters.
    ///
    /// No concurrent update is lost: it stays as a sibling, for the next to merge. What fails is tried again until the client's timeout.
    /// `merge` may be called again, but only one of its values is ever written; that one may be there as a few equal siblings. A
    /// register is updated by compare-and-set.
    ///
    /// # Errors
    /// [`UpdateError`]. A bucket in which the last writer wins is refused, as it would lose updates.
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send,
    ) -> Result<Bytes, UpdateError> {
        self.update_in_session(key.into(), &mut merge, None).await
    }

    pub(super) async fn update_in_session(
        &self,
        key: Bytes,
        merge: &mut MergeFn<'_>,
        mut session: Option<&mut WireSessionToken>,
    ) -> Result<Bytes, UpdateError> {
        let (mut backoff, mut rejected) = (Backoff::new(self), None);
        loop {
            let KeyEntry { values, context, .. } =
                match self.get(key.clone()).in_session(session.as_deref_mut()).await {
                    Ok(value) => KeyEntry::from_get(key.clone(), value),
                    Err(RequestError::WrongKind(_)) => {
                        return Box::pin(self.update_register(key, merge, session, backoff)).await;
                    }
                    Err(error) => {
                        backoff.wait_after(error).await?;
                        continue;
                    }
                };
            let context = context.ok_or_else(|| RequestError::WrongKind("where the last writer wins, updates would be lost: use a bucket of siblings or registers".to_owned()))?;
            // A put is refused if it would leave too many siblings. That passes, unless the key is as it was.
            if let Some((previous_values, error)) = rejected.take()
                && (previous_values == values || Instant::now() >= backoff.deadline)
            {
                return Err(UpdateError::NotApplied(error));
            }
            let (value, mut unknown_outcomes) = (merge(&values).map_err(UpdateError::Merge)?, 0);
            let error = loop {
                let put = self.put(key.clone(), value.clone()).context(context.clone());
                let Err(error) = put.in_session(session.as_deref_mut()).await else { return Ok(value) };
                unknown_outcomes += u32::from(!error.nothing_changed());
                if unknown_outcomes == UNKNOWN_OUTCOMES_MAX {
                    break error;
                }
                if let Err(error) = backoff.wait_after(error).await {
                    break error;
                }
            };
            match error {
                RequestError::Unknown(reason) => return Err(UpdateError::Unknown(reason)),
                _ if unknown_outcomes > 0 => return Err(UpdateError::Unknown(error.to_string())),
                RequestError::Invalid(_) => rejected = Some((values, error)),
                _ => return Err(error.into()),
            }
        }
    }

    async fn update_register(
        &self,
        key: Bytes,
        merge: &mut MergeFn<'_>,
        mut session: Option<&mut WireSessionToken>,
        backoff: Backoff,
    ) -> Result<Bytes, UpdateError> {
        let mut latest = self.read_in_session(key.clone(), session.as_deref_mut()).await?;
        while Instant::now() < backoff.deadline {
            let (old, expect) = latest.map_or((None, Expectation::Absent), |register| {
                (Some(register.value), Expectation::Version(register.version))
            });
            let value = merge(old.as_slice()).map_err(UpdateError::Merge)?;
            match self.cas(key.clone(), expect, value.clone()).in_session(session.as_deref_mut()).await {
                Ok(_version) => return Ok(value),
                Err(RegisterError::Mismatch { current }) => latest = current,
                Err(RegisterError::NotApplied(error)) => return Err(error.into()),
                Err(RegisterError::Unknown { id, reason }) => {
                    return Err(UpdateError::Unknown(format!("operation {id}: {reason}")));
                }
            }
        }
        Err(RequestError::Unavailable("others changed the register first until the time was over".to_owned())
            .into())
    }
}

type MergeFn<'a> = dyn FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send + 'a;
