//! Removes the local records of deleted buckets. The storage engine then frees their disk space.
//!
//! The configuration lists every bucket that was ever deleted, and a node checks each of them once after every
//! start. A node that was down during the deletion, or that stopped halfway, needs no other record of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_storage::WriteError;
use tokio::time::sleep;

use super::RepairService;
use super::commits::PendingCommits;
use crate::buckets::{Bucket, bucket_id};

/// The interval at which the configuration is checked for deleted buckets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Removes the records of deleted buckets until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let purging = async {
        let mut purged = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let configuration = repair.peers.view().configuration.clone();
            for bucket in configuration.deleted_buckets().iter().rev() {
                if purged.contains(&bucket_id(bucket)) {
                    continue;
                }
                match purge(&repair, bucket).await {
                    Ok(()) => drop(purged.insert(bucket_id(bucket))),
                    Err(error) => tracing::debug!(%error, "failed to purge a deleted bucket; retrying"),
                }
            }
        }
    };
    repair.context.run_until_cancelled(purging).await;
}

/// Removes all records of a deleted bucket.
pub(super) async fn purge(repair: &RepairService, bucket: &Bucket) -> Result<(), WriteError> {
    let mut purge = repair.store.purge_bucket(bucket_id(bucket), bucket.kind.has_registers());
    let mut commits = PendingCommits::default();
    loop {
        match repair.step(|| purge.step(&repair.store)).await {
            Ok(Some(commit)) => {
                // After a failed commit, the next step fails.
                commits.push(commit).await.ok();
            }
            Ok(None) => break,
            Err(WriteError::Rejected(_)) => sleep(CHECK_INTERVAL).await,
            Err(error) => return Err(error),
        }
    }
    commits.finish().await.ok();
    if purge.removed() > 0 {
        tracing::info!(
            bucket = bucket.name,
            records = purge.removed(),
            "removed the records of a deleted bucket"
        );
    }
    Ok(())
}
