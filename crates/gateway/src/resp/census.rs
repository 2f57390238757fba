//! Counts the keys of all databases for `INFO`. A count lists every key, and some clients send `INFO` on every
//! connection, so one task counts for all of them and rests in proportion to its work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::Client;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::databases::{Database, DatabaseCache};
use crate::shared::state::GatewayState;

/// A count that takes longer than this is slow. `INFO` does not wait for the count after a slow one.
const SLOW_COUNT: Duration = Duration::from_millis(250);
/// The pause after a slow count, as a multiple of the count's duration.
const PAUSE_FACTOR: u32 = 20;
/// The longest pause. A count is also slow while a replica does not respond.
const PAUSE_MAX: Duration = Duration::from_mins(5);
/// How long `INFO` waits for a new count before it reports the previous one.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Census {
    requested: Notify,
    progress: watch::Sender<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    started: u64,
    finished: u64,
    was_slow: bool,
    latest: Option<Arc<KeyCounts>>,
}

/// The result of a complete count.
#[derive(Debug)]
pub(super) struct KeyCounts {
    pub(super) started_at: Instant,
    /// The databases that have keys, by number.
    pub(super) databases: BTreeMap<u32, DatabaseSize>,
}

#[derive(Debug, Default)]
pub(super) struct DatabaseSize {
    pub(super) bucket: String,
    pub(super) keys: usize,
    /// The number of keys that expire, and the sum of their times to live.
    pub(super) expiring: usize,
    pub(super) total_ttl_ms: u128,
}

impl Census {
    /// Requests a count, and returns the latest one that succeeded. If counts are fast, that count has started after
    /// this call.
    pub(super) async fn key_counts(&self) -> Option<Arc<KeyCounts>> {
        let mut progress = self.progress.subscribe();
        let started = progress.borrow().started;
        self.requested.notify_one();
        timeout(WAIT_MAX, progress.wait_for(|it| it.finished > started || it.was_slow)).await.ok();
        progress.borrow().latest.clone()
    }

    /// Counts on request. Never returns.
    pub(super) async fn run(&self, gateway: &GatewayState, databases: &DatabaseCache) {
        loop {
            self.requested.notified().await;
            self.progress.send_modify(|progress| progress.started += 1);
            let started_at = Instant::now();
            let counts = count_all(gateway, databases).await;
            let duration = started_at.elapsed();
            self.progress.send_modify(|progress| {
                progress.finished += 1;
                progress.was_slow = duration > SLOW_COUNT;
                if let Some(databases) = counts {
                    progress.latest = Some(Arc::new(KeyCounts { started_at, databases }));
                }
            });
            if duration > SLOW_COUNT {
                sleep(PAUSE_MAX.min(PAUSE_FACTOR * duration)).await;
            }
        }
    }
}

/// Returns `None` if some keys could not be listed.
async fn count_all(gateway: &GatewayState, databases: &DatabaseCache) -> Option<BTreeMap<u32, DatabaseSize>> {
    let client = &gateway.settings.client;
    let mut sizes = BTreeMap::new();
    for database in databases.all(client).await.ok()? {
        sizes.insert(database.number, count(client, &database).await?);
    }
    sizes.retain(|_, size| size.keys > 0);
    Some(sizes)
}

async fn count(client: &Client, database: &Database) -> Option<DatabaseSize> {
    let client = client.bucket(&database.bucket);
    let mut size = DatabaseSize { bucket: database.bucket.clone(), ..DatabaseSize::default() };
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let page = client.list("").after(after).await.ok().filter(|page| page.incomplete.is_none())?;
        size.keys += page.keys.len();
        size.expiring += page.ttls.len();
        size.total_ttl_ms += page.ttls.values().map(Duration::as_millis).sum::<u128>();
        next = page.next;
    }
    Some(size)
}
