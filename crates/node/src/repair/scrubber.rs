//! The scrubber: keeps the Merkle trees consistent with the stored records while the node serves requests. It
//! rebuilds dirty leaves after a crash, splits the leaves that have grown too large, checkpoints the digests,
//! and regularly reads all records to detect corruption. It also recounts the sizes of buckets, and makes an idle
//! store release memory.

use std::sync::Arc;
use std::time::Duration;

use chinwag_storage::{CheckpointCursor, ReadError};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use super::RepairService;

/// The interval between two scrubs.
const TICK: Duration = Duration::from_secs(1);
/// The most leaves that one scrub reads. A pass over a million small keys takes an hour and a half.
const LEAVES_PER_TICK: u64 = 4;
/// The most bytes that a scrub reads on average. A pass over 5 GiB takes an hour.
const BYTES_PER_TICK: u64 = 1536 << 10;
/// The most steps of recounting the sizes of buckets in one tick: about 8,000 records, or 4 MiB.
const RECOUNT_STEPS_PER_TICK: usize = 16;
/// The pause between two passes of the scrubber.
const PASS_PAUSE: Duration = Duration::from_secs(60);
/// The interval between checkpoints of the Merkle digests.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the scrubber until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let working = async {
        tokio::join!(biased; keep_time(&repair), maintain_leaves(&repair), scrub(&repair), checkpoint(&repair))
    };
    repair.context.run_until_cancelled(working).await;
}

/// Rebuilds all dirty Merkle leaves.
pub(super) async fn rebuild_dirty_leaves(repair: &RepairService) -> Result<(), ReadError> {
    let mut has_more = repair.store.has_dirty_leaves();
    while has_more {
        has_more = repair.step(|| repair.store.rebuild_dirty_leaves(1)).await?;
    }
    Ok(())
}

async fn maintain_leaves(repair: &RepairService) {
    let mut ticks = ticks();
    loop {
        ticks.tick().await;
        ok_or_log(rebuild_dirty_leaves(repair).await);
        while ok_or_log(repair.step(|| repair.store.split_leaves()).await) == Some(true) {}
        for _ in 0..RECOUNT_STEPS_PER_TICK {
            if ok_or_log(repair.step(|| repair.store.recount_sizes()).await) != Some(true) {
                break;
            }
        }
    }
}

async fn scrub(repair: &RepairService) {
    let mut ticks = ticks();
    let mut bytes_max = 0;
    loop {
        ticks.tick().await;
        let before = repair.store.scrub_stats();
        // The bytes by which a large record has exceeded the limit count for this tick.
        bytes_max = before.bytes.min(bytes_max) + BYTES_PER_TICK;
        let mut stats = before;
        while stats.bytes < bytes_max && stats.leaves < before.leaves + LEAVES_PER_TICK {
            let Some(stepped) = ok_or_log(repair.step(|| repair.store.scrub(1)).await) else { break };
            stats = stepped;
            if stats.keys_in_pass.is_none() {
                break;
            }
        }
        if stats.passes > before.passes {
            sleep(PASS_PAUSE).await;
        }
    }
}

async fn checkpoint(repair: &RepairService) {
    loop {
        sleep(CHECKPOINT_INTERVAL).await;
        repair.store.save_sizes();
        let mut next = Some(CheckpointCursor::default());
        while let Some(cursor) = next {
            next = ok_or_log(repair.step(|| repair.store.step_checkpoint(cursor)).await).flatten();
        }
    }
}

/// Does the work that is due at fixed times, and that must not wait for the background budget.
async fn keep_time(repair: &RepairService) {
    let mut ticks = ticks();
    loop {
        repair.store.advance_time(repair.context.cluster_time.now_ms());
        if repair.context.foreground_load.is_idle() {
            repair.store.release_memory();
        }
        ticks.tick().await;
    }
}

fn ticks() -> Interval {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Logs an error at debug level and discards it. The store's health check reports persistent failures, and
/// the next step retries.
fn ok_or_log<T, E: std::fmt::Display>(outcome: Result<T, E>) -> Option<T> {
    outcome.inspect_err(|error| tracing::debug!(%error, "Merkle tree maintenance failed")).ok()
}
