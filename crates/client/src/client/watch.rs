//! Watches. A watch lists its keys once, and then reads the keys that appear in the replicas' change logs.
//! The log offsets are taken before the listing, and advance past an entry only after its key was read, so no
//! change is missed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chinwag_protocol::listing::{
    ChangeLogSegment, ChangesRequest, ChangesResponse, KeySelector, WireChangeLogOffset,
};
use chinwag_protocol::wire::{ErrorResponse, Request, Response};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::update::Backoff;
use super::{Client, KeyEntry, RequestError, to_timeout_ms, unexpected_response};
#[cfg(doc)]
use crate::ErrorCode;

/// A batch of changes takes no more keys once its keys and values reach this size.
const BATCH_BYTES: usize = 1 << 20;
/// The longest wait that one request asks for. A node that accepts the request and never responds is noticed
/// after this time plus the client's timeout.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The first byte of a cursor.
const CURSOR_VERSION: u8 = 1;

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
}

/// The position of a [`Watch`]. It is valid on any node, for the same bucket and keys. Its text form is safe
/// in URLs, headers and files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    offsets: BTreeMap<u64, WireChangeLogOffset>,
    /// The key after which the listing continues; `None` once the listing has ended.
    listing: Option<Bytes>,
}

/// The error of parsing text that is not a watch cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "malformed watch cursor: expected the exact text that a watch returned, or no cursor for a new watch"
)]
pub struct CursorError;

/// A batch of changes that a [`Watch`] reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// If true, discard all earlier state: every key that has a value is reported again. This happens at the
    /// start of a watch, and when a replica's change log is gone or no longer reaches back to the cursor.
    pub is_reset: bool,
    /// The keys and their current values.
    pub entries: Vec<KeyEntry>,
    /// The position from which to resume once these changes are applied.
    pub cursor: ChangeCursor,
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
        Watch { client: self.clone(), keys, cursor: ChangeCursor::default() }
    }
}

impl Watch {
    /// Resumes from the cursor of an earlier watch of the same keys. By default, a watch starts by reporting
    /// all existing keys.
    #[must_use]
    pub fn after(self, cursor: ChangeCursor) -> Self {
        Self { cursor, ..self }
    }

    /// Waits for the next batch of changes, without a time limit. This method is cancel-safe.
    ///
    /// # Errors
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, the key or prefix is invalid, or the
    ///   consistency level exceeds the replication factor.
    /// - Another [`RequestError`]: too few replicas responded for the duration of the client's timeout (5 s
    ///   by default). No change is lost: call this method again.
    pub async fn next(&mut self) -> Result<ChangeBatch, RequestError> {
        self.poll(Duration::MAX).await
    }

    /// Waits for the next batch of changes, and returns an empty batch if there is none within `timeout`. The
    /// cursor may have advanced even then. This method is cancel-safe.
    ///
    /// # Errors
    /// The errors of [`next`](Self::next).
    pub async fn poll(&mut self, timeout: Duration) -> Result<ChangeBatch, RequestError> {
        let started_at = Instant::now();
        let mut backoff = None;
        loop {
            match self.fetch_changes(timeout.saturating_sub(started_at.elapsed())).await {
                Ok(changes) => {
                    let has_changes =
                        changes.is_reset || !changes.entries.is_empty() || self.cursor.is_listing();
                    (self.cursor, backoff) = (changes.cursor.clone(), None);
                    if has_changes || started_at.elapsed() >= timeout {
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
        let Self { client, keys, cursor } = self;
        // The change logs are followed during a listing too. Otherwise a long listing would leave the cursor
        // too far behind.
        let wait_ms = if cursor.is_listing() { 0 } else { to_timeout_ms(timeout.min(REQUEST_WAIT_MAX)) };
        let request = ChangesRequest {
            coverage: client.coverage(),
            keys: keys.clone(),
            after: cursor.offsets.clone(),
            wait_ms,
        };
        let timeout = Duration::from_millis(wait_ms.into()) + client.timeout;
        let changed = match client.send(Request::Changes(request), timeout).await? {
            Response::Changes(changed) => changed,
            other => return Err(unexpected_response(other)),
        };
        let is_reset = changed.has_gap(&cursor.offsets);
        let ChangesResponse { change_logs, has_registers } = changed;
        let (keys_to_read, mut listing) = match (is_reset, keys) {
            (true, KeySelector::Prefix(_)) => (Vec::new(), Some(Bytes::new())),
            (true, KeySelector::One(key)) => (vec![key.clone()], None),
            (false, _) => (keys_oldest_first(&change_logs), cursor.listing.clone()),
        };
        let mut entries = self.read_batch(keys_to_read, has_registers).await?;
        let read_keys: BTreeSet<_> = entries.iter().map(|it| &it.key).collect();
        let offsets = cursor.advanced_offsets(&change_logs, |key| is_reset || read_keys.contains(key));
        let is_behind = change_logs.values().flatten().any(|it| it.has_more);
        if let Some(after) = listing.take_if(|_| !is_behind)
            && let KeySelector::Prefix(prefix) = keys
        {
            listing = self.list_page(prefix, after, &mut entries).await?;
        }
        Ok(ChangeBatch { is_reset, entries, cursor: ChangeCursor { offsets, listing } })
    }

    /// Appends the next page of keys that have a value to `reported`. Returns the key after which the listing
    /// continues.
    async fn list_page(
        &self,
        prefix: &Bytes,
        after: Bytes,
        reported: &mut Vec<KeyEntry>,
    ) -> Result<Option<Bytes>, RequestError> {
        let listed = self.client.list(prefix.clone()).after(after).candidates().await?;
        if let Some(reason) = listed.incomplete {
            return Err(ErrorResponse::unavailable(reason).into());
        }
        let entries = self
            .read_batch(listed.keys.iter().map(|it| it.key.clone()).collect(), listed.has_registers)
            .await?;
        let listing = if entries.len() < listed.keys.len() {
            entries.last().map(|it| it.key.clone())
        } else {
            listed.next
        };
        reported.extend(entries.into_iter().filter(KeyEntry::exists));
        Ok(listing)
    }

    /// Reads as many of the leading keys as fit in a batch, and at least one.
    async fn read_batch(&self, keys: Vec<Bytes>, are_registers: bool) -> Result<Vec<KeyEntry>, RequestError> {
        let mut reads = self.client.read_entries(keys, are_registers);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(entry) = reads.next().await.transpose()?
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
    let ranked = change_logs
        .values()
        .flatten()
        .flat_map(|excerpt| excerpt.entries.iter().flatten().map(|(_, key)| key).enumerate());
    let mut seen = BTreeSet::new();
    BTreeSet::from_iter(ranked)
        .into_iter()
        .filter(|(_, key)| seen.insert(*key))
        .map(|(_, key)| key.clone())
        .collect()
}

impl ChangeCursor {
    /// Returns true while the watch is still listing the existing keys after a
    /// [reset](ChangeBatch::is_reset). Until that listing is complete, a key may exist although the watch has
    /// not reported it.
    pub fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Returns the offsets, each advanced up to the first log entry whose key was not read.
    fn advanced_offsets(
        &self,
        change_logs: &BTreeMap<u64, Option<ChangeLogSegment>>,
        is_read: impl Fn(&Bytes) -> bool,
    ) -> BTreeMap<u64, WireChangeLogOffset> {
        let advance = |excerpt: &ChangeLogSegment| {
            let entries = excerpt.entries.as_deref().unwrap_or_default();
            match entries.iter().position(|(_, key)| !is_read(key)) {
                Some(unread) => entries[..unread].last().map(|(offset, _)| *offset),
                None => Some(excerpt.end),
            }
        };
        let offset = |(&replica, excerpt): (&u64, &Option<ChangeLogSegment>)| {
            Some((
                replica,
                excerpt.as_ref().and_then(advance).or_else(|| self.offsets.get(&replica).copied())?,
            ))
        };
        change_logs.iter().filter_map(offset).collect()
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            &URL_SAFE_NO_PAD
                .encode(postcard::to_stdvec(&(CURSOR_VERSION, self)).expect("plain values always serialize")),
        )
    }
}

impl FromStr for ChangeCursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        match URL_SAFE_NO_PAD.decode(text.trim()).as_deref().map(postcard::take_from_bytes) {
            Ok(Ok(((CURSOR_VERSION, cursor), []))) => Ok(cursor),
            _ => Err(CursorError),
        }
    }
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
        let cursor =
            ChangeCursor { offsets: (0..5).map(|replica| (replica, (0, 0))).collect(), listing: None };
        assert_eq!(keys_oldest_first(&change_logs), ["a", "b", "c"]);
        assert_eq!(
            Vec::from_iter(cursor.advanced_offsets(&change_logs, |it| it == "a").values().map(|it| it.0)),
            [1, 0, 9, 0]
        );
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
    }
}
