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
use std::sync::{Arc, Weak};
use std::time::Duration;

use chinwag_protocol::listing::{KeySelector, PollRequest, PollResponse};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{BucketId, ChangeLogs};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};

use self::primary::LocalLogs;
use self::reader::{ChangeLogReader, LateScans};
use super::NodeService;

/// The maximum number of watch requests that wait at one node.
const WAITING_MAX: usize = 1024;
/// The maximum duration of a wait, which is limited because the client may have disconnected.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval at which the change logs are read without a notification, because a notification or a primary
/// can be lost.
const RECHECK: Duration = Duration::from_secs(2);
/// The delay between a notification and the next read, so that the replicas of one write are found together
/// and reported once. It doubles while the reads find no change.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_MAX: Duration = Duration::from_millis(160);

/// The watch state of a node, both as a coordinator and as a primary.
#[derive(Debug)]
pub(crate) struct WatchRegistry {
    local: LocalLogs,
    /// The notifications that clients' requests wait for, by the stored form of their keys.
    waiting: Mutex<BTreeMap<(BucketId, KeySelector), Weak<Notify>>>,
    wait_permits: Semaphore,
    late_scans: Mutex<LateScans>,
}

impl WatchRegistry {
    pub(crate) fn new(change_logs: Arc<ChangeLogs>) -> Self {
        Self {
            local: LocalLogs::new(change_logs),
            waiting: Mutex::default(),
            wait_permits: Semaphore::new(WAITING_MAX),
            late_scans: Mutex::default(),
        }
    }

    /// Handles a primary's notification that these watched keys have changed.
    pub(super) fn wake(&self, bucket: BucketId, changed: Vec<KeySelector>) {
        let waiting = self.waiting.lock();
        changed
            .into_iter()
            .filter_map(|keys| waiting.get(&(bucket, keys))?.upgrade())
            .for_each(|it| it.notify_waiters());
    }

    fn notification(&self, watched: (BucketId, KeySelector)) -> Arc<Notify> {
        let mut waiting = self.waiting.lock();
        if waiting.len() > 2 * WAITING_MAX {
            waiting.retain(|_, notification| notification.strong_count() > 0);
        }
        let notification = waiting.get(&watched).and_then(Weak::upgrade).unwrap_or_default();
        waiting.insert(watched, Arc::downgrade(&notification));
        notification
    }

    fn permit(&self) -> Result<SemaphorePermit<'_>, ErrorResponse> {
        self.wait_permits.try_acquire().map_err(|_full| {
            ErrorResponse::overloaded(format!(
                "this node has reached its limit of {WAITING_MAX} waiting watches"
            ))
            .with_hint("connect to another node")
        })
    }
}

impl NodeService {
    /// Serves a watch request. Responds once there are changes, the client's wait time is over, or the node shuts down.
    pub(super) async fn poll_watch(
        self: &Arc<Self>,
        request: PollRequest,
    ) -> Result<PollResponse, ErrorResponse> {
        let _permit = self.watches.permit()?;
        let deadline = Instant::now() + WAIT_MAX.min(Duration::from_millis(request.changes.wait_ms.into()));
        let mut reader = ChangeLogReader::new(self, request)?;
        let waiting = self.watches.notification(reader.watched());
        let mut linger = LINGER;
        loop {
            // Register before reading, so that no later notification is missed.
            let mut notified = std::pin::pin!(waiting.notified());
            let is_last = Instant::now() >= deadline;
            let polled = reader.read(is_last.then_some(notified.as_mut())).await?;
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
        }
    }
}
