//! A primary's part in watches: it serves excerpts of its change logs, notifies coordinators, and maintains the logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::listing::{ChangeLogSegment, KeySelector};
use chinwag_safety::without_rule;
use chinwag_storage::{ArchivedChanges, BucketId, ChangeLogOffset, ChangeLogs, ReadError, WriteError};
use chinwag_topology::Epoch;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::subscriptions::{Notifications, Subscriptions};
use crate::buckets::{Bucket, bucket_id};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ChangeLogScan, LoggedChanges};
use crate::service::NodeService;
use crate::service::coverage::placements;

/// The maximum number of entries that are examined in one step.
const STEP_ENTRIES_MAX: u16 = 1024;
/// The maximum number of steps in which an excerpt skips the entries of other keys.
const SKIPPING_STEPS_MAX: usize = 16;
/// An excerpt ends once its keys reach this many bytes.
const EXCERPT_BYTES: usize = 64 << 10;
/// The shortest time between two reads of the newest entries, so that each read covers many writes.
const FOLLOW_PAUSE: Duration = Duration::from_millis(2);
/// The interval at which idle subscriptions are removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// How often expired values are added to the change logs, and old entries to the archives.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// How often archived changes are removed after their retention.
const TRIM_INTERVAL: Duration = Duration::from_mins(10);
/// An expiry is logged this many milliseconds late. The watcher then reads the key through a node whose clock
/// may be behind.
const EXPIRY_DELAY_MS: u64 = 1000;

/// This node's change logs, and the coordinators that follow them.
#[derive(Debug)]
pub(super) struct LocalLogs {
    logs: Arc<ChangeLogs>,
    grown: Arc<ChangeLogWaker>,
    subscriptions: Mutex<Subscriptions>,
}

/// A waker that signals that some change log has grown.
#[derive(Debug, Default)]
struct ChangeLogWaker(Notify);

impl Wake for ChangeLogWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl LocalLogs {
    pub(super) fn new(logs: Arc<ChangeLogs>) -> Self {
        let grown = Arc::<ChangeLogWaker>::default();
        logs.on_change(grown.clone().into());
        Self { logs, grown, subscriptions: Mutex::default() }
    }

    /// Reads one step of the log, and subscribes `reader` at the log's end. Returns `None` if the log lacks the offset.
    fn read(
        &self,
        bucket: BucketId,
        keys: &KeySelector,
        mut after: ChangeLogOffset,
        reader: Option<NodeId>,
    ) -> Result<Option<ChangeLogSegment>, ReadError> {
        let mut subscriptions = self.subscriptions.lock();
        if let Some(later) = subscriptions.skip(bucket, keys, after)
            && self.logs.after(bucket, after, 0)?.is_some()
        {
            after = later;
        }
        let Some(mut entries) = self.logs.after(bucket, after, STEP_ENTRIES_MAX.into())? else {
            return Ok(None);
        };
        let end = entries.last().map_or(after, |(offset, _)| *offset);
        entries.retain(|(_, key)| keys.contains(key) && !key.is_empty());
        let excerpt = self.excerpt(bucket, entries, end);
        if let Some(reader) = reader.filter(|_| !excerpt.has_more) {
            subscriptions.add(bucket, keys, reader, end);
        }
        Ok(Some(excerpt))
    }

    fn excerpt(
        &self,
        bucket: BucketId,
        entries: Vec<(ChangeLogOffset, Bytes)>,
        end: ChangeLogOffset,
    ) -> ChangeLogSegment {
        let has_more = self.logs.head(bucket) > Some(end.0);
        let mut excerpt = ChangeLogSegment { entries: Some(entries), end, has_more };
        let mut bytes = 0;
        excerpt.truncate_at(|key| {
            bytes += key.len();
            bytes > EXCERPT_BYTES
        });
        excerpt
    }

    /// Matches the entries after `position` against the subscriptions.
    fn follow(&self, bucket: BucketId, position: ChangeLogOffset) -> Result<Notifications, ReadError> {
        let entries = self.logs.after(bucket, position, STEP_ENTRIES_MAX.into())?;
        let mut subscriptions = self.subscriptions.lock();
        let Some(entries) = entries else { return Ok(subscriptions.close(bucket)) };
        if entries.len() == usize::from(STEP_ENTRIES_MAX) {
            self.grown.0.notify_one();
        }
        Ok(subscriptions.advance(bucket, entries))
    }
}

impl NodeService {
    /// Returns the next entries of the watched keys, from this node's change log or its archive.
    pub(in crate::service) async fn scan_change_log(
        &self,
        view: &ClusterView,
        bucket: BucketId,
        ChangeLogScan { keys, after, reader }: &ChangeLogScan,
    ) -> Result<ChangeLogSegment, ReadError> {
        let local = &self.watches.local;
        let reader = view.members.contains_key(reader).then_some(*reader);
        let mut excerpt = None;
        if let Some(after) = *after {
            excerpt = match self.context.prefetcher.run(|| local.read(bucket, keys, after, reader)).await? {
                None => self.scan_archive(bucket, keys, after).await?,
                found => found,
            };
        }
        for _ in 0..SKIPPING_STEPS_MAX {
            let Some(skipped) = excerpt.take_if(|it| it.has_more && it.keys().next().is_none()) else {
                break;
            };
            excerpt = self.context.background.run(|| local.read(bucket, keys, skipped.end, reader)).await?;
            if excerpt.is_none() {
                // The next scan may find the offset in the archive.
                return Ok(skipped);
            }
        }
        if let Some(excerpt) = excerpt {
            return Ok(excerpt);
        }
        let end = self.context.prefetcher.run(|| local.logs.end(bucket)).await?;
        Ok(ChangeLogSegment { entries: None, end, has_more: false })
    }

    async fn scan_archive(
        &self,
        bucket: BucketId,
        keys: &KeySelector,
        after: ChangeLogOffset,
    ) -> Result<Option<ChangeLogSegment>, ReadError> {
        let local = &self.watches.local;
        let is_prefix = matches!(keys, KeySelector::Prefix(_));
        let start =
            || local.logs.scan_archive(bucket, keys.bytes(), is_prefix, after, STEP_ENTRIES_MAX.into());
        let Some(mut scan) = self.context.prefetcher.run(start).await? else { return Ok(None) };
        while self.context.background.run(|| scan.step()).await? {}
        let changes = self.context.prefetcher.run(|| scan.changes()).await?;
        Ok(changes.map(|ArchivedChanges { entries, end }| local.excerpt(bucket, entries, end)))
    }

    /// Like [`scan_change_log`](Self::scan_change_log), with the keys' versions and the partitions that this node has
    /// acquired after `epoch`.
    pub(in crate::service) async fn scan_changes(
        &self,
        view: &ClusterView,
        bucket: &Bucket,
        scan: &ChangeLogScan,
        epoch: Epoch,
    ) -> Result<LoggedChanges, ReadError> {
        let mut excerpt = self.scan_change_log(view, bucket_id(bucket), scan).await?;
        let mut keys = Vec::from_iter(excerpt.keys());
        if let (KeySelector::One(key), None) = (&scan.keys, &excerpt.entries) {
            keys.push(key);
        }
        let mut distinct = BTreeSet::new();
        keys.retain(|&key| !bucket.kind.has_registers() && distinct.insert(key));
        let locations =
            keys.into_iter().filter_map(|key| view.locate(Some(&bucket.name), &self.client_key(key)).ok());
        let (groups, keys): (Vec<_>, Vec<_>) = locations.map(|it| (it.group, it.key)).unzip();
        let states = self.scan_versions(&keys).await?;
        if let Some(unread) = keys.get(states.len()) {
            excerpt.truncate_at(|key| *key == unread.key);
        }
        let mut versions = BTreeMap::new();
        for ((key, group), state) in keys.iter().zip(groups).zip(&states) {
            versions.insert(
                self.client_key(&key.key),
                state.as_dependencies(group, self.replica.max_timestamp()),
            );
        }
        let acquired = placements(view, bucket).filter(|(group, placement)| {
            without_rule!(WatchNeedsOldReplica, return false);
            placement.move_epoch() > epoch
                && placement.contains(self.peers.me)
                && self.store.held_since(*group).is_none_or(|since| since > epoch)
        });
        Ok(LoggedChanges {
            excerpt,
            versions,
            acquired: acquired.map(|(group, _)| group.partition).collect(),
        })
    }

    /// Follows and maintains this node's change logs, until the node stops.
    pub(crate) async fn serve_change_logs(self: Arc<Self>) {
        let serving = async {
            tokio::join!(
                self.notify_readers(),
                repeat("record expired values", MAINTENANCE_INTERVAL, || self.record_expiries()),
                repeat("archive old entries", MAINTENANCE_INTERVAL, || self.archive_change_logs()),
                repeat("trim the archives", TRIM_INTERVAL, || self.trim_archives()),
            )
        };
        self.context.run_until_cancelled(serving).await;
    }

    async fn notify_readers(&self) {
        let local = &self.watches.local;
        let mut cleaned_at = Instant::now();
        loop {
            timeout(CLEANUP_INTERVAL, local.grown.0.notified()).await.ok();
            if cleaned_at.elapsed() >= CLEANUP_INTERVAL {
                local.subscriptions.lock().remove_idle();
                cleaned_at = Instant::now();
            }
            let positions = local.subscriptions.lock().positions();
            for (bucket, position) in positions {
                if local.logs.head(bucket) != Some(position.0) {
                    // After an error, the readers find their changes by their periodic reads.
                    let followed = self.context.prefetcher.run(|| local.follow(bucket, position)).await;
                    self.notify(bucket, followed.unwrap_or_default());
                }
            }
            sleep(FOLLOW_PAUSE).await;
        }
    }

    fn notify(&self, bucket: BucketId, notifications: Notifications) {
        for (reader, keys) in notifications {
            if reader == self.peers.me {
                self.watches.wake(bucket, keys);
            } else {
                let peers = self.peers.clone();
                self.context.tasks.spawn(async move { peers.notify_of_changes(reader, bucket, keys).await });
            }
        }
    }

    async fn record_expiries(&self) -> Result<bool, WriteError> {
        let mut has_more =
            self.store.record_expiries(self.context.cluster_time.now_ms().saturating_sub(EXPIRY_DELAY_MS))?;
        for bucket in self.watched_buckets().iter().filter(|bucket| !bucket.kind.has_registers()) {
            has_more |= self
                .context
                .prefetcher
                .run(|| self.store.schedule_stored_expiries(bucket_id(bucket)))
                .await?;
        }
        Ok(has_more)
    }

    /// Archiving must keep pace with the writes, and so does not wait for the budget of background work.
    async fn archive_change_logs(&self) -> Result<bool, WriteError> {
        let mut has_more = false;
        for bucket in self.watched_buckets().iter().filter(|bucket| !bucket.delete_retention.is_zero()) {
            let archive =
                || self.watches.local.logs.archive(bucket_id(bucket), self.context.cluster_time.now_ms());
            has_more |= self.context.prefetcher.run(archive).await?;
        }
        Ok(has_more)
    }

    async fn trim_archives(&self) -> Result<bool, WriteError> {
        for bucket in self.watched_buckets() {
            let Some(now_ms) = self.context.cluster_time.reliable_ms() else { break };
            let time_ms =
                now_ms.saturating_sub(bucket.delete_retention.as_millis().try_into().unwrap_or(u64::MAX));
            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let trim = || self.watches.local.logs.trim_archive(bucket_id(&bucket), &after, time_ms);
                next = self.context.background.run(trim).await?;
            }
        }
        Ok(false)
    }

    fn watched_buckets(&self) -> Vec<Bucket> {
        let is_watched = |bucket: &&Bucket| self.watches.local.logs.head(bucket_id(bucket)).is_some();
        self.peers.view().configuration.buckets().iter().filter(is_watched).cloned().collect()
    }
}

/// Runs `step` forever: again at once if it returns true, and otherwise after `interval`.
async fn repeat<F: Future<Output = Result<bool, WriteError>>>(
    task: &str,
    interval: Duration,
    step: impl Fn() -> F,
) {
    loop {
        match step().await {
            Ok(true) => tokio::task::yield_now().await,
            Ok(false) => sleep(interval).await,
            Err(error) => {
                tracing::debug!(%error, task, "cannot maintain the change logs; retrying");
                sleep(interval).await;
            }
        }
    }
}
