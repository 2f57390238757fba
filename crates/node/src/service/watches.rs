//! Watches: tells clients which keys have changed. The coordinator reads the change logs of all primaries,
//! and each primary sends one notification when a watched key changes, so no request between nodes has to wait. Nodes
//! need no state per client, because each request carries its offsets.
//!
//! An offset in a primary's log asserts that the watcher has read every version which the primary stored up to that
//! entry. Three rules keep the assertion true:
//!
//! - A changed key is read with a session token for the versions of the primaries that logged it (`minimum`).
//! - A primary that is new to a watch is *unverified*, and counts towards no quorum, until its keys have been compared with
//!   those of the other primaries (`comparison`). After a reset, all primaries are new.
//! - A removal may leave no trace but a log entry. Each partition therefore needs a verified primary that has stored the
//!   partition ever since the watch last caught up. Otherwise the watch resets.

mod comparison;
mod minimum;
mod primary;
mod reader;
mod subscriptions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::listing::{KeySelector, PollRequest, PollResponse};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{BucketId, ChangeLogs};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

use self::primary::LocalLogs;
use self::reader::{ChangeLogReader, LateScans};
use super::NodeService;

/// The maximum duration of a wait, which is limited because the client may have disconnected.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval at which the change logs are read without a notification, because a notification or a primary
/// can be lost.
const RECHECK: Duration = Duration::from_secs(2);
/// The delay between a notification and the next read, so that the replicas of one write are found together
/// and reported once. It doubles while the reads find no change.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_MAX: Duration = Duration::from_millis(160);

/// The most waiting watches that begin to read before the node's other tasks run again. One change can wake thousands.
const WAKEUPS_PER_TURN: usize = 16;

/// A notification, and the number of requests that wait for it.
type SharedNotification = (Arc<Notify>, usize);

/// The watch state of a node, both as a coordinator and as a primary.
#[derive(Debug)]
pub(crate) struct WatchRegistry {
    local: LocalLogs,
    /// The notifications that clients' requests wait for, by the stored form of their keys.
    waiting: Mutex<BTreeMap<(BucketId, KeySelector), SharedNotification>>,
    wakeups: Semaphore,
    late_scans: Mutex<LateScans>,
}

impl WatchRegistry {
    pub(crate) fn new(change_logs: Arc<ChangeLogs>) -> Self {
        Self {
            local: LocalLogs::new(change_logs),
            waiting: Mutex::default(),
            wakeups: Semaphore::new(WAKEUPS_PER_TURN),
            late_scans: Mutex::default(),
        }
    }

    /// Handles a primary's notification that these watched keys have changed.
    pub(super) fn wake(&self, bucket: BucketId, changed: Vec<KeySelector>) {
        let waiting = self.waiting.lock();
        changed
            .into_iter()
            .filter_map(|keys| waiting.get(&(bucket, keys)))
            .for_each(|(notification, _)| notification.notify_waiters());
    }

    fn subscribe(&self, watched: (BucketId, KeySelector)) -> WaitingWatch<'_> {
        let mut waiting = self.waiting.lock();
        let (notification, count) = waiting.entry(watched.clone()).or_default();
        *count += 1;
        WaitingWatch { registry: self, notification: notification.clone(), watched }
    }
}

/// One request's interest in the notifications for its keys.
struct WaitingWatch<'a> {
    registry: &'a WatchRegistry,
    watched: (BucketId, KeySelector),
    notification: Arc<Notify>,
}

impl Drop for WaitingWatch<'_> {
    fn drop(&mut self) {
        let mut waiting = self.registry.waiting.lock();
        if let Some((notification, count @ 2..)) = waiting.remove(&self.watched) {
            waiting.insert(self.watched.clone(), (notification, count - 1));
        }
    }
}

impl NodeService {
    /// Serves a watch request. Responds once there are changes, the client's wait time is over, or the node shuts down.
    pub(super) async fn poll_watch(
        self: &Arc<Self>,
        request: PollRequest,
    ) -> Result<PollResponse, ErrorResponse> {
        let deadline = Instant::now() + WAIT_MAX.min(Duration::from_millis(request.changes.wait_ms.into()));
        let mut reader = ChangeLogReader::new(self, request)?;
        let waiting = self.watches.subscribe(reader.watched());
        let mut linger = LINGER;
        loop {
            // Register before reading, so that no later notification is missed.
            let mut notified = std::pin::pin!(waiting.notification.notified());
            let is_last = Instant::now() >= deadline;
            // The state of a read is boxed, so that a waiting watch does not hold it.
            let polled = Box::pin(reader.read(is_last.then_some(notified.as_mut()))).await?;
            let is_over = is_last || polled.is_complete && Instant::now() >= deadline;
            if is_over || polled.changes.change_logs.values().flatten().any(|excerpt| !excerpt.is_idle()) {
                return Ok(polled);
            }
            reader.advance(&polled);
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
                None => return Ok(polled),
            }
            let _turn = self.watches.wakeups.acquire().await;
            yield_now().await;
        }
    }
}
