//! The resolution of a conflict by one of several clients that have noticed it.
//!
//! If two clients write at once, their results are a new conflict. Each client therefore waits for a random time, and
//! writes only if the conflict is still there.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::typed::Expiry;
use tokio::time::{Instant, sleep};

use super::update::{Backoff, Replacement};
use super::{Client, GetResult, MergeError, UpdateError};

/// The longest wait is this many times the duration of a read for each sibling. More siblings suggest more clients.
const READS_PER_SIBLING: u32 = 8;
/// A faster read counts as this slow, because the write that follows may wait for a disk.
const READ_DURATION_MIN: Duration = Duration::from_millis(5);
/// A client writes without another wait once the siblings have changed during this many waits.
const WAITS_MAX: u32 = 3;

impl Client {
    /// If `key` is [in conflict](GetResult::is_in_conflict), replaces its siblings with the result of `merge`, or
    /// deletes the key if that result is `None`. Returns true if this call has written, and false if there was no
    /// conflict or another client has resolved it. Only a bucket with siblings has conflicts.
    ///
    /// Several clients, such as watchers, may call this method for the same conflict. Each waits for a random time of
    /// several round trips and reads again, so that usually only one of them writes. `merge` may be called more than
    /// once, also by a client that writes nothing.
    ///
    /// The result expires when the last sibling would have. If a [conflicting delete](Self::conflicting_delete) wins,
    /// the key is deleted without a call of `merge`. Each request is retried for the client's timeout (by default 5 s).
    ///
    /// # Errors
    /// The errors of [`Client::update`]. Another call is safe after each of them.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, DeletePolicy, UpdateError};
    /// # async fn example(client: Client) -> Result<(), UpdateError> {
    /// let client = client.conflicting_delete(DeletePolicy::Loses);
    /// client.resolve_conflict("last-login", |dates| Ok(dates.iter().max().cloned())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn resolve_conflict(
        &self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Option<Bytes>, MergeError> + Send,
    ) -> Result<bool, UpdateError> {
        self.resolve_conflict_in_session(key.into(), &mut merge, None).await
    }

    pub(super) async fn resolve_conflict_in_session(
        &self,
        key: Bytes,
        merge: &mut ResolveFn<'_>,
        mut session: Option<&mut WireSessionToken>,
    ) -> Result<bool, UpdateError> {
        let mut merged = None;
        let mut waits = 0;
        let (current, value) = loop {
            let (started, mut backoff) = (Instant::now(), Backoff::new(self));
            let current = self.read_siblings(&key, session.as_deref_mut(), &mut backoff).await?;
            let Some(current) = current.filter(GetResult::is_in_conflict) else { return Ok(false) };
            let siblings = current.siblings.len() + current.conflicting_deletes.len();
            let longest_wait = (started.elapsed().max(READ_DURATION_MIN) * READS_PER_SIBLING)
                .saturating_mul(siblings.try_into().unwrap_or(u32::MAX))
                .min(self.timeout);
            // The merge precedes the wait, so that a slow merge does not separate the last read from the write.
            let values = self.values_to_merge(&current)?;
            let value = match merged.take() {
                Some((earlier_values, value)) if earlier_values == values => break (current, value),
                _ if values.is_empty() => None,
                _ => merge(&values).map_err(UpdateError::Merge)?,
            };
            if waits == WAITS_MAX {
                break (current, value);
            }
            let [share, ..] = self.random_number(&mut backoff).await?.to_be_bytes();
            sleep(longest_wait * u32::from(share) / u32::from(u8::MAX)).await;
            merged = Some((values, value));
            waits += 1;
        };
        let expiry = Some(current.ttl.map_or(Expiry::Never, |ttl| Expiry::AtMs(ttl.expires_at_ms)));
        let write = Replacement { key, value, context: current.context, expiry };
        self.write_once(write, session, &mut Backoff::new(self)).await.map(|()| true)
    }
}

type ResolveFn<'a> = dyn FnMut(&[Bytes]) -> Result<Option<Bytes>, MergeError> + Send + 'a;
