//! The invariant that a put with the context of an absent key conflicts with a later delete, whether or not the cluster
//! had other keys at the time of the read.
//!
//! The cases meet an empty replica group in very few seeds, because the other cases write to it too.

use std::error::Error;

use chinwag_client::{Consistency, Context};

use super::case::SwarmState;
use super::features::devices::BUCKET;
use super::{SwarmFeature, client_in};
use crate::experiment::cluster::Cluster;

const KEY: &str = "absent";

/// Reads the key before the cases begin, if the plan has devices.
pub(super) async fn read(cluster: &Cluster, state: &SwarmState) -> Result<Option<Context>, Box<dyn Error>> {
    if !state.plan.features.contains(&SwarmFeature::Devices) {
        return Ok(None);
    }
    Ok(Some(client_in(cluster, &state.plan.victim, BUCKET)?.get(KEY).await?.context))
}

/// Checks the invariant with the `context` from [`read`], on a cluster that has recovered.
pub(super) async fn check(
    cluster: &Cluster,
    state: &SwarmState,
    context: Context,
) -> Result<(), Box<dyn Error>> {
    let client = client_in(cluster, state.plan.lasting_members()[0], BUCKET)?.consistency(Consistency::All);
    client.delete(KEY, client.put(KEY, "deleted").await?.context).await?;
    client.put(KEY, "late").context(context).await?;
    if client.get(KEY).await?.conflicting_deletes.is_empty() {
        return Err("a put with the context of an absent key has replaced a later delete".into());
    }
    Ok(())
}
