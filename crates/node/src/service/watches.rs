//! Watches: tells clients which keys have changed. The coordinator reads the change logs of all primaries,
//! and each primary sends one notification when its log grows, so no request between nodes has to wait. Nodes
//! need no state per client, because each request carries its offsets.

mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::listing::{
    ChangeLogSegment, ChangesRequest, ChangesResponse, KeySelector, WireChangeLogOffset,
};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{BucketId, ChangeLogs, ReadError, WriteError};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use self::reader::{ChangeLogReader, LateScans};
use super::NodeService;
use crate::buckets::bucket_id;

/// The maximum number of watch requests that wait at one node.
const WAITING_MAX: usize = 1024;
/// The maximum duration of a wait, which is limited because the client may have disconnected.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval at which the change logs are read without a notification, because a notification or a primary
/// can be lost.
const RECHECK: Duration = Duration::from_secs(2);
/// The delay between a notification and the next read, so that the replicas of one write are found together
/// and reported once. It doubles while only unwatched keys change.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_MAX: Duration = Duration::from_millis(160);
/// The maximum number of entries examined for one excerpt.
const EXCERPT_ENTRIES_MAX: u64 = 1024;
/// An excerpt ends once its keys reach this many bytes.
const EXCERPT_BYTES: usize = 64 << 10;

/// How often expired values are added to the change logs.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// An expiry is logged this many milliseconds late. The watcher then reads the key through a node whose clock
/// may be behind.
const EXPIRY_DELAY_MS: u64 = 1000;

/// The watch state of a node, both as a coordinator and as a primary.
#[derive(Debug)]
pub(crate) struct WatchRegistry {
    change_logs: Arc<ChangeLogs>,
    grown: Arc<ChangeLogWaker>,
    /// The nodes to notify, each once the bucket's change log grows beyond the given entry.
    readers: Mutex<BTreeMap<(BucketId, NodeId), u64>>,
    /// For each bucket, the notification that clients' requests wait for.
    waiting: Mutex<BTreeMap<BucketId, Arc<Notify>>>,
    wait_permits: Semaphore,
    late_scans: Mutex<LateScans>,
}

/// A waker that signals that some change log has grown.
#[derive(Debug, Default)]
struct ChangeLogWaker(Notify);

impl Wake for ChangeLogWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl WatchRegistry {
    pub(crate) fn new(change_logs: Arc<ChangeLogs>) -> Self {
        let grown = Arc::<ChangeLogWaker>::default();
        change_logs.on_change(grown.clone().into());
        Self {
            change_logs,
            grown,
            readers: Mutex::default(),
            waiting: Mutex::default(),
            wait_permits: Semaphore::new(WAITING_MAX),
            late_scans: Mutex::default(),
        }
    }

    /// Returns the entries after the offset `after` in this node's change log, and registers `reader` to be
    /// notified of further entries.
    pub(super) fn read(
        &self,
        bucket: BucketId,
        keys: &KeySelector,
        after: Option<WireChangeLogOffset>,
        reader: Option<NodeId>,
    ) -> Result<ChangeLogSegment, ReadError> {
        let read = after
            .map(|offset| self.change_logs.after(bucket, offset, EXCERPT_ENTRIES_MAX))
            .transpose()?
            .flatten();
        let Some((mut end, read)) = after.zip(read) else {
            return Ok(ChangeLogSegment {
                entries: None,
                end: self.change_logs.end(bucket)?,
                has_more: false,
            });
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (offset, key) in read {
            end = offset;
            if keys.contains(&key) {
                bytes += key.len();
                entries.push((offset, key));
            }
            if bytes >= EXCERPT_BYTES {
                break;
            }
        }
        if let Some(reader) = reader {
            self.readers.lock().entry((bucket, reader)).or_insert(end.0);
        }
        Ok(ChangeLogSegment {
            entries: Some(entries),
            end,
            has_more: self.change_logs.head(bucket) > Some(end.0),
        })
    }

    /// Handles a notification that a primary's change log of `bucket` has grown.
    pub(super) fn wake(&self, bucket: BucketId) {
        self.waiting.lock().get(&bucket).inspect(|it| it.notify_waiters());
    }
}

impl NodeService {
    /// Notifies registered readers when change logs grow, until the node stops.
    pub(crate) async fn notify_readers(self: Arc<Self>) {
        let WatchRegistry { change_logs, grown, readers, .. } = &self.watches;
        while self.context.run_until_cancelled(grown.0.notified()).await.is_some() {
            let due: Vec<_> = readers
                .lock()
                .extract_if(.., |(bucket, _), read| change_logs.head(*bucket) > Some(*read))
                .collect();
            for ((bucket, reader), _) in due {
                if reader == self.peers.me {
                    self.watches.wake(bucket);
                } else {
                    let peers = self.peers.clone();
                    self.context
                        .tasks
                        .spawn(async move { peers.notify_change_log_grew(reader, bucket).await });
                }
            }
        }
    }

    /// Adds expired values to the change logs, until the node stops.
    pub(crate) async fn record_expiries(self: Arc<Self>) {
        let recording = async {
            loop {
                match self.record_some_expiries().await {
                    Ok(true) => tokio::task::yield_now().await,
                    Ok(false) => sleep(EXPIRY_INTERVAL).await,
                    Err(error) => {
                        tracing::debug!(%error, "cannot add expired values to the change log; retrying");
                        sleep(EXPIRY_INTERVAL).await;
                    }
                }
            }
        };
        self.context.run_until_cancelled(recording).await;
    }

    /// Returns true if there is more to do at once.
    async fn record_some_expiries(&self) -> Result<bool, WriteError> {
        let mut has_more =
            self.store.record_expiries(self.context.cluster_time.now_ms().saturating_sub(EXPIRY_DELAY_MS))?;
        for bucket in
            self.peers.view().configuration.buckets().iter().filter(|bucket| !bucket.kind.has_registers())
        {
            has_more |= self
                .context
                .prefetcher
                .run(|| self.store.schedule_stored_expiries(bucket_id(bucket)))
                .await?;
        }
        Ok(has_more)
    }

    /// Serves a watch request. Responds once there are changes, the client's wait time is over, or the node
    /// shuts down.
    pub(super) async fn changes(
        self: &Arc<Self>,
        request: ChangesRequest,
    ) -> Result<ChangesResponse, ErrorResponse> {
        let _permit = self.watches.wait_permits.try_acquire().map_err(|_full| {
            ErrorResponse::overloaded(format!(
                "this node has reached its limit of {WAITING_MAX} waiting watches"
            ))
            .with_hint("connect to another node")
        })?;
        let deadline = Instant::now() + WAIT_MAX.min(Duration::from_millis(request.wait_ms.into()));
        let bucket = bucket_id(self.peers.view().buckets()?.bucket(request.coverage.bucket.as_deref())?);
        let waiting = self.watches.waiting.lock().entry(bucket).or_default().clone();
        let mut reader = ChangeLogReader::new(self, bucket, request)?;
        let mut linger = LINGER;
        loop {
            // Register before reading, so that no later notification is missed.
            let notified = waiting.notified();
            let changed = reader.read().await?;
            let has_changes = changed
                .change_logs
                .values()
                .flatten()
                .any(|it| it.has_more || it.entries.as_ref().is_some_and(|it| !it.is_empty()));
            if has_changes || changed.has_gap(reader.offsets()) || Instant::now() >= deadline {
                return Ok(changed);
            }
            reader.advance(&changed);
            let notified = async {
                tokio::select! {
                    biased;
                    () = notified => {}
                    () = reader.wait_for_late_entries() => {}
                }
            };
            match self
                .listeners
                .closing
                .run_until_cancelled(timeout_at(deadline.min(Instant::now() + RECHECK), notified))
                .await
            {
                Some(Ok(())) => {
                    sleep(linger).await;
                    linger = LINGER_MAX.min(2 * linger);
                }
                Some(Err(_elapsed)) => linger = LINGER,
                None => return Ok(changed),
            }
        }
    }
}
