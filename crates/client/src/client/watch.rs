//! Watches. A watch lists its keys once, and then reads the keys that appear in the replicas' change logs.
//! The log offsets are taken before the listing, and advance past an entry only after its key was read, so no
//! change is missed. The module `service::watches` of the node explains how a watch continues on new replicas.

mod cursor;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::listing::{
    ChangeLogSegment, ChangesRequest, ChangesResponse, CompareRequest, CompareResponse, KeySelector,
    ListRequest, MinimumTokens, PAGE_KEYS_MAX, PollRequest, PollResponse,
};
use chinwag_protocol::wire::{ErrorResponse, KeysRequest, Response};
use futures_util::StreamExt;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

pub use self::cursor::{ChangeCursor, CursorError};
use super::failover::RESEND_PAUSE;
use super::update::Backoff;
use super::{Client, KeyEntry, RequestError, to_timeout_ms, unexpected_response};
use crate::ErrorCode;

/// A batch of changes takes no more keys once its keys and values reach this size.
const BATCH_BYTES: usize = 1 << 20;
/// The longest wait that one request asks for. A node that accepts the request and never responds is noticed
/// after this time plus the client's timeout.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);

/// A watch of a key or a prefix, from [`Client::watch`]. It reports the current values, and then every
/// change.
///
/// A consumer that applies all [`ChangeBatch`] in order converges on the keys' current values, even if nodes
/// restart or the client switches nodes. A key may be reported twice. Of several writes in quick succession,
/// only the last may be reported.
///
/// # Examples
/// ```no_run
/// # use std::collections::BTreeMap;
/// # use chinwag_client::{Client, KeySelector, RequestError};
/// # async fn example(client: Client) -> Result<(), RequestError> {
/// let mut watch = client.watch(KeySelector::Prefix("flags/".into()));
/// let mut mirror = BTreeMap::new();
/// loop {
///     let changes = watch.next().await?;
///     if changes.is_reset {
///         mirror.clear();
///     }
///     mirror.extend(changes.entries.iter().map(|entry| (entry.key.clone(), entry.values())));
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    client: Client,
    keys: KeySelector,
    cursor: ChangeCursor,
    /// True from the batch that reports an outage until the next one.
    is_disconnected: bool,
}

/// A batch of changes that a [`Watch`] reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// If true, discard all earlier state: every key that has a value is reported again. This happens at the
    /// start of a watch, and whenever the watch may have missed the removal of a key.
    pub is_reset: bool,
    /// True if the watch has now reported every write that a listing at its consistency level is guaranteed to find. Once
    /// writes have stopped and the replicas agree, the consumer then has exactly the current values.
    pub is_caught_up: bool,
    /// The keys and their current values.
    pub entries: Vec<KeyEntry>,
    /// The position from which to resume once these changes are applied.
    pub cursor: ChangeCursor,
    /// The reason why the watch is disconnected, if [`Watch::next`] reports an outage. Such a batch is empty. The next batch comes
    /// as soon as the watch is connected again.
    pub outage: Option<String>,
}

impl Client {
    /// Creates a watch of one key or of a prefix. Nothing is sent until [`Watch::next`] or [`Watch::poll`] is
    /// called; these report any errors.
    ///
    /// The watch uses the client's [consistency level](Self::consistency) and timeout (by default a quorum
    /// and 5 s). Unless [`Watch::after`] sets a cursor, it first reports all existing keys.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, KeySelector, RequestError};
    /// # async fn example(client: Client) -> Result<(), RequestError> {
    /// let mut watch = client.watch(KeySelector::One("config".into()));
    /// loop {
    ///     for entry in watch.next().await?.entries {
    ///         println!("{:?}", entry.values());
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self, keys: KeySelector) -> Watch {
        Watch { client: self.clone(), keys, cursor: ChangeCursor::default(), is_disconnected: false }
    }
}

impl Watch {
    /// Resumes from the cursor of an earlier watch of the same keys. By default, a watch starts by reporting
    /// all existing keys.
    #[must_use]
    pub fn after(self, cursor: ChangeCursor) -> Self {
        Self { cursor, ..self }
    }

    /// Waits for the next batch of changes, without a time limit. A batch may be empty if it is the first to have
    /// [caught up](ChangeBatch::is_caught_up), or a part of a listing. This method is cancel-safe.
    ///
    /// The watch outlives an outage. If too few replicas respond for the client's timeout (5 s by default), one batch
    /// [reports that](ChangeBatch::outage), and the watch keeps trying from its cursor.
    ///
    /// # Errors
    /// An error that waiting cannot cure. For example, the code is [`ErrorCode::Invalid`] if the bucket does not exist, the key or
    /// prefix is invalid, the cursor belongs to other keys, or the consistency level exceeds the replication factor.
    pub async fn next(&mut self) -> Result<ChangeBatch, RequestError> {
        loop {
            match self.poll(if self.is_disconnected { Duration::ZERO } else { Duration::MAX }).await {
                Err(error) if !error.is_retryable() => return Err(error),
                Err(_) if self.is_disconnected => sleep(RESEND_PAUSE).await,
                result => {
                    self.is_disconnected = result.is_err();
                    return Ok(result.unwrap_or_else(|error| ChangeBatch {
                        outage: Some(error.to_string()),
                        cursor: self.cursor.clone(),
                        ..ChangeBatch::default()
                    }));
                }
            }
        }
    }

    /// Waits for the next batch of changes, and returns an empty batch if there is none within `timeout`. The
    /// cursor may have advanced even then. To catch up, poll with a timeout of zero until a batch
    /// [says so](ChangeBatch::is_caught_up). This method is cancel-safe.
    ///
    /// # Errors
    /// The errors of [`next`](Self::next), and a [retryable](RequestError::is_retryable) error if too few replicas respond for the
    /// client's timeout. No change is lost: call this method again.
    pub async fn poll(&mut self, timeout: Duration) -> Result<ChangeBatch, RequestError> {
        let started_at = Instant::now();
        let was_caught_up = self.cursor.is_caught_up;
        let mut backoff = None;
        loop {
            match self.fetch_changes(timeout.saturating_sub(started_at.elapsed())).await {
                Ok(changes) => {
                    let has_news = changes.is_reset
                        || !changes.entries.is_empty()
                        || self.cursor.is_listing()
                        || changes.is_caught_up && !was_caught_up;
                    // An empty batch looks like the end, so the watch takes additional time to catch up.
                    let limit =
                        if changes.is_caught_up { timeout } else { timeout.max(self.client.timeout / 2) };
                    (self.cursor, backoff) = (changes.cursor.clone(), None);
                    if has_news || started_at.elapsed() >= limit {
                        return Ok(changes);
                    }
                }
                Err(error) => {
                    backoff.get_or_insert_with(|| Backoff::new(&self.client)).wait_after(error).await?
                }
            }
        }
    }

    async fn fetch_changes(&self, timeout: Duration) -> Result<ChangeBatch, RequestError> {
        let scope = Some(self.check_scope()?);
        // The change logs are followed during a comparison too. Otherwise a long one would leave the cursor too far behind.
        let polled = self.read_logs(timeout).await?;
        // The state of the reads is boxed, so that a waiting watch does not hold it.
        Box::pin(self.read_changes(scope, polled)).await
    }

    /// Reads the keys that `polled` reports.
    async fn read_changes(
        &self,
        scope: Option<u64>,
        polled: PollResponse,
    ) -> Result<ChangeBatch, RequestError> {
        let PollResponse { changes, minimums, is_reset, is_complete, epoch } = polled;
        let ChangesResponse { change_logs, has_registers } = changes;
        let mut cursor = if is_reset {
            ChangeCursor { scope, epoch, ..ChangeCursor::default() }
        } else {
            self.cursor.clone()
        };
        let excerpts = || change_logs.values().flatten();
        let keys = match &self.keys {
            KeySelector::One(key) if is_reset || excerpts().any(|it| it.entries.is_none()) => {
                vec![key.clone()]
            }
            KeySelector::Prefix(_) if is_reset => Vec::new(),
            KeySelector::One(_) | KeySelector::Prefix(_) => keys_oldest_first(&change_logs),
        };
        let mut entries = self.read_batch(&keys, minimums, has_registers).await?;
        let is_behind = entries.len() < keys.len() || excerpts().any(|it| it.has_more);
        let read_keys: BTreeSet<_> = entries.iter().map(|it| &it.key).collect();
        if cursor.is_caught_up && keys.is_empty() {
            cursor.avoided.clear();
        }
        cursor.advance(&change_logs, |key| read_keys.contains(key));
        match &self.keys {
            KeySelector::One(_) => cursor.unverified.clear(),
            KeySelector::Prefix(_) if is_behind || cursor.unverified.is_empty() => {}
            KeySelector::Prefix(prefix) => {
                entries.extend(self.compare(prefix, &mut cursor, has_registers).await?)
            }
        }
        let follows_all =
            change_logs.iter().all(|(node, excerpt)| excerpt.is_none() || cursor.offsets.contains_key(node));
        cursor.is_caught_up = is_complete && !is_behind && follows_all && cursor.unverified.is_empty();
        if cursor.is_caught_up {
            cursor.epoch = epoch.max(cursor.epoch);
        }
        Ok(ChangeBatch { is_reset, is_caught_up: cursor.is_caught_up, entries, cursor, outage: None })
    }

    /// Returns the hash of the bucket and the keys. Fails if the cursor has another one.
    fn check_scope(&self) -> Result<u64, ErrorResponse> {
        let scope = xxh3_64(&cursor::encode(&(self.client.bucket_name(), &self.keys)));
        if self.cursor.scope.is_some_and(|other| other != scope) {
            return Err(ErrorResponse::invalid(
                "the cursor belongs to a watch of another key, prefix or bucket",
            )
            .with_hint("keep one cursor for each watch, or start without a cursor"));
        }
        Ok(scope)
    }

    async fn read_logs(&self, timeout: Duration) -> Result<PollResponse, RequestError> {
        let Self { client, keys, cursor, .. } = self;
        let waits = cursor.is_caught_up && !timeout.is_zero();
        let wait_ms = if waits { to_timeout_ms(timeout.min(REQUEST_WAIT_MAX)) } else { 0 };
        let changes = ChangesRequest {
            coverage: client.coverage(),
            keys: keys.clone(),
            after: cursor.offsets.clone(),
            wait_ms,
        };
        let request = PollRequest {
            changes,
            unverified: cursor.unverified.clone(),
            avoided: cursor.avoided.clone(),
            epoch: cursor.epoch,
        };
        let timeout = Duration::from_millis(wait_ms.into()) + client.timeout;
        match client.send(KeysRequest::Poll(request.into()), timeout).await? {
            Response::Poll(polled) => Ok(polled),
            other => Err(unexpected_response(other)),
        }
    }

    /// Reads the next keys of which the cursor's unverified nodes have unreported versions.
    async fn compare(
        &self,
        prefix: &Bytes,
        cursor: &mut ChangeCursor,
        are_registers: bool,
    ) -> Result<Vec<KeyEntry>, RequestError> {
        let page = ListRequest {
            coverage: self.client.coverage(),
            prefix: prefix.clone(),
            after: cursor.compared.clone(),
            limit: PAGE_KEYS_MAX,
        };
        let request =
            CompareRequest { page, offsets: cursor.offsets.clone(), unverified: cursor.unverified.clone() };
        let CompareResponse { keys, minimums, next, failed } =
            match self.client.send(KeysRequest::Compare(request.into()), self.client.timeout).await? {
                Response::Compare(compared) => compared,
                other => return Err(unexpected_response(other)),
            };
        let mut entries = self.read_batch(&keys, minimums, are_registers).await?;
        let next = if entries.len() < keys.len() { entries.last().map(|it| it.key.clone()) } else { next };
        entries.retain(|entry| entry.exists() || !cursor.is_listing());
        cursor.advance_comparison(next, &failed);
        Ok(entries)
    }

    /// Reads as many of the leading keys as fit in a batch, and at least one.
    async fn read_batch(
        &self,
        keys: &[Bytes],
        minimums: MinimumTokens,
        are_registers: bool,
    ) -> Result<Vec<KeyEntry>, RequestError> {
        let mut reads = self.client.read_entries(keys.to_vec(), minimums, are_registers);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(entry) = reads.next().await.transpose().map_err(without_session)?
        {
            bytes += entry.key.len() + entry.value_bytes();
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// Returns the distinct keys in the change logs. The logs are interleaved, so that all of them advance even
/// if only the first keys are read.
fn keys_oldest_first(change_logs: &BTreeMap<u64, Option<ChangeLogSegment>>) -> Vec<Bytes> {
    let ranked = change_logs.values().flatten().flat_map(|excerpt| excerpt.keys().enumerate());
    let mut seen = BTreeSet::new();
    BTreeSet::from_iter(ranked)
        .into_iter()
        .filter(|(_, key)| seen.insert(*key))
        .map(|(_, key)| key.clone())
        .collect()
}

/// Converts the errors of a [minimum](MinimumTokens), because the application has no session, and the next poll has other
/// minimums.
fn without_session(error: RequestError) -> RequestError {
    if matches!(error.code(), ErrorCode::DependencyNotMet | ErrorCode::DependencyLost) {
        return ErrorResponse::unavailable("a replica that reported a change has stopped responding").into();
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_stop_at_unread_keys_and_stay_for_unresponsive_replicas() {
        let excerpt = |keys: &[&'static str]| {
            Some(ChangeLogSegment {
                entries: Some((1..).zip(keys).map(|(index, &key)| ((index, 0), key.into())).collect()),
                end: (9, 0),
                has_more: false,
            })
        };
        let change_logs =
            (0..).zip([excerpt(&["a", "c", "a"]), excerpt(&["b", "a"]), excerpt(&["a"]), None]).collect();
        let mut cursor = ChangeCursor {
            offsets: (0..4).map(|replica| (replica, (0, 0))).collect(),
            epoch: 1,
            ..ChangeCursor::default()
        };
        assert_eq!(keys_oldest_first(&change_logs), ["a", "b", "c"]);
        cursor.advance(&change_logs, |it| it == "a");
        assert_eq!(Vec::from_iter(cursor.offsets.values().map(|it| it.0)), [1, 0, 9, 0]);
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
    }

    #[test]
    fn cursor_from_cluster_version_0_3_starts_a_new_watch() {
        for text in ["AQAA", "AQEHCAkA", "AQEHCAkBAWs"] {
            assert_eq!(text.parse(), Ok(ChangeCursor::default()));
        }
    }
}
