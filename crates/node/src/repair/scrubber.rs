//! Keeps the trees true beside the traffic: scans what is in doubt after a crash, saves sums, and walks over all records
//! for ever, looking for rot. Has an idle store give memory back. Refuses to take more than a small share of the member's time.

use std::sync::Arc;
use std::time::Duration;

use chinwag_storage::ReadError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::RepairService;

/// The walk goes on this often.
const TICK: Duration = Duration::from_secs(1);
/// Leaves read at each tick: a million keys in an hour and a half.
const SCRUB_LEAVES: usize = 4;
/// Leaves scanned at once while some are in doubt, and the pause after it: a million keys in about half a minute.
const REBUILD_LEAVES: usize = 16;
const REBUILD_PAUSE: Duration = Duration::from_millis(20);
/// Sums are saved this often.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Tends the trees until the member stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    repair.context.run_until_cancelled(run_scrubber(&repair)).await;
}

/// Scans all that is in doubt, at once.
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

/// The watch over the store says what is wrong with it; here the next tick tries again.
fn ok_or_log<T, E: std::fmt::Display>(outcome: Result<T, E>) -> Option<T> {
    outcome.inspect_err(|error| tracing::debug!(%error, "trees cannot be tended now")).ok()
}
