//! The scrubber: keeps the Merkle trees consistent with the stored records while the node serves requests. It
//! rebuilds dirty leaves after a crash, checkpoints the digests, and continuously reads all records to detect
//! corruption. It also makes an idle store release memory. It uses only a small share of the node's time.

use std::sync::Arc;
use std::time::Duration;

use chinwag_storage::ReadError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::RepairService;

/// The interval between scrub steps.
const TICK: Duration = Duration::from_secs(1);
/// The number of leaves read per step, which covers a million keys in an hour and a half.
const SCRUB_LEAVES: usize = 4;
/// The number of dirty leaves rebuilt per step. With `REBUILD_PAUSE` between steps, a million keys take about
/// half a minute.
const REBUILD_LEAVES: usize = 16;
const REBUILD_PAUSE: Duration = Duration::from_millis(20);
/// The interval between checkpoints of the Merkle digests.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the scrubber until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    repair.context.run_until_cancelled(run_scrubber(&repair)).await;
}

/// Rebuilds all dirty Merkle leaves without pausing.
pub(super) async fn rebuild_dirty_leaves(repair: &RepairService) -> Result<(), ReadError> {
    while repair.store.rebuild_dirty_leaves(REBUILD_LEAVES)? {
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn run_scrubber(repair: &RepairService) {
    repair.store.advance_time(repair.context.cluster_time.now_ms());
    while ok_or_log(repair.store.rebuild_dirty_leaves(REBUILD_LEAVES)).unwrap_or(false) {
        sleep(REBUILD_PAUSE).await;
        repair.store.advance_time(repair.context.cluster_time.now_ms());
    }
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_checkpoint = Instant::now();
    loop {
        ticks.tick().await;
        repair.store.advance_time(repair.context.cluster_time.now_ms());
        ok_or_log(repair.store.scrub(SCRUB_LEAVES));
        ok_or_log(repair.store.rebuild_dirty_leaves(REBUILD_LEAVES));
        if repair.context.foreground_load.is_idle() {
            repair.store.release_memory();
        }
        if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
            ok_or_log(repair.store.checkpoint());
            last_checkpoint = Instant::now();
        }
    }
}

/// Logs an error at debug level and discards it. The store's health check reports persistent failures, and
/// the next step retries.
fn ok_or_log<T, E: std::fmt::Display>(outcome: Result<T, E>) -> Option<T> {
    outcome.inspect_err(|error| tracing::debug!(%error, "Merkle tree maintenance failed")).ok()
}
