//! Recovery from disk corruption that is detected while the node runs.
//!
//! The engine scrubs and salvages its files in the background. This task passes the resulting losses to the
//! store and rebuilds the index. Ownership handoff and state transfer then copy the lost keys and votes from
//! other replicas.

use std::sync::Arc;
use std::time::Duration;

use chinwag_storage::{LossRecovery, WriteError};
use tokio::time::{Instant, sleep};

use super::RepairService;

/// How often the engine is asked for new losses. Reads of a lost range fail until then.
const POLL: Duration = Duration::from_millis(250);
/// The SSTable bytes that the scrubber may verify per [`POLL`]: 1.5 MiB per second.
const SCRUB_BYTES: u64 = 384 << 10;
/// The delay before the scrubber starts, so that it does not compete with startup for the disk.
const SCRUB_DELAY: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let started = Instant::now();
    let recovering = async {
        loop {
            sleep(POLL).await;
            if started.elapsed() >= SCRUB_DELAY {
                repair.store.scrub_files(SCRUB_BYTES);
            }
            if let Err(error) = recover(&repair).await {
                tracing::debug!(%error, "recovery from disk corruption was interrupted; retrying");
            }
        }
    };
    repair.context.run_until_cancelled(recovering).await;
}

async fn recover(repair: &RepairService) -> Result<(), WriteError> {
    loop {
        if let Some(LossRecovery { losses, commit }) = repair.topology.recover_store()?
            && commit.await.is_ok()
        {
            repair.store.finish_recovery(&losses);
        }
        if !repair.step(|| repair.store.rebuild_index()).await? {
            return Ok(());
        }
    }
}
