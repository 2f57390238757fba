//! The invariant that a key that is created again does not conflict with a delete that only some replicas have purged.
//!
//! A case would meet this situation in very few seeds, because the other replicas purge the delete within seconds.

use std::error::Error;
use std::time::Duration;

use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::NodeSupervisor as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::case::SwarmState;
use super::{RECOVERY_TIMEOUT, SwarmFault, SwarmFeature, client_in, unfinished_recovery, wait_for};
use crate::experiment::cluster::Cluster;

const BUCKET: &str = "siblings";
const KEY: &str = "created-again";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks the invariant on a cluster that has recovered, if the plan has deletes. If the plan also has shutdowns, the
/// put's coordinator restarts after its purge.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    if !state.plan.features.contains(&SwarmFeature::Deletes) {
        return Ok(());
    }
    let client = client_in(cluster, state.plan.lasting_members()[0], BUCKET)?.consistency(Consistency::All);
    client.delete(KEY, client.put(KEY, "old").await?.context).await?;
    let first = timeout(RECOVERY_TIMEOUT, first_to_purge(cluster, &client)).await;
    let first = first.map_err(|_elapsed| "no replica has purged a delete that all have received")??;
    state.log(None, &format!("{first} is the first replica that has purged a delete"));
    if state.plan.has(SwarmFault::Shutdown) {
        cluster.stop(&first).await?;
        cluster.restart(&first).await?;
        wait_for(cluster, unfinished_recovery).await.map_err(|violation| violation.description)?;
    }
    let client = client_in(cluster, &first, BUCKET)?.consistency(Consistency::All);
    let put = client.put(KEY, "new");
    // The local replica has no record, so its context is a replica clock.
    let put = if rng.random() { put.context(client.get(KEY).local(true).await?.context) } else { put };
    put.await?;
    if !client.get(KEY).await?.conflicting_deletes.is_empty() {
        return Err(format!("a new value conflicts with the delete that {first} has purged").into());
    }
    Ok(())
}

/// Waits until a replica of the key has no tombstone, and returns that replica's name.
async fn first_to_purge(cluster: &Cluster, client: &Client) -> Result<String, Box<dyn Error>> {
    let replicas = client.locate(KEY).await?.owners;
    loop {
        sleep(POLL_INTERVAL).await;
        for replica in &replicas {
            let found =
                client_in(cluster, replica, BUCKET)?.get(KEY).local(true).include_metadata(true).await?;
            if found.metadata.is_some_and(|metadata| metadata.tombstones.is_empty()) {
                return Ok(replica.clone());
            }
        }
    }
}
