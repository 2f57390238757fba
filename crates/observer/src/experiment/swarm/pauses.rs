//! The invariant that a write which has waited in a paused node does not replace a newer write.
//!
//! The cases meet this situation in very few seeds, because a request must reach a node just as a long pause begins.

use std::error::Error;
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_client::admin::BucketKind;
use chinwag_fuzz_net::NodeSupervisor as _;
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::case::SwarmState;
use super::features::MERGING_KINDS;
use super::plan::{SwarmFault, pick};
use crate::experiment::cluster::Cluster;

/// The lengths of a pause. A much longer one would end the client's connection, and the late write with it.
const PAUSE_SECONDS: [u64; 2] = [3, 6];
/// The timeout of all writes, which therefore end during the pause.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which the resumed node would replicate the late write.
const SETTLING_TIME: Duration = Duration::from_secs(5);
const KEY: &str = "late-write";

/// Checks the invariant on a cluster that has recovered, if the plan has pauses.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    // Wrong clocks reorder writes, and the check of a broken link does not restore the cluster.
    let obstacles = [SwarmFault::ClockSkew, SwarmFault::ClockCorrection, SwarmFault::BrokenLink];
    if !state.plan.has(SwarmFault::Pause) || obstacles.into_iter().any(|fault| state.plan.has(fault)) {
        return Ok(());
    }
    let mut members = state.plan.lasting_members();
    members.shuffle(rng);
    let [paused, other] = [0, 1].map(|index| state.clients[members[index]].strict(true));
    // The get opens the connection on which the late writes wait.
    paused.get(KEY).await.ok();
    state.log(None, &format!("{} is paused while writes are sent to it", members[0]));
    let pause = Duration::from_secs(pick(rng, &PAUSE_SECONDS));
    let resumption = Instant::now() + pause;
    cluster.pause(members[0], pause);
    let write_and_delete = async |kind: BucketKind| {
        let [paused, other] =
            [&paused, &other].map(|client| client.bucket(kind.name()).with_timeout(WRITE_TIMEOUT));
        paused.put(KEY, "late").consistency(Consistency::One).await.ok();
        let context = other.put(KEY, "new").await.ok()?.context;
        other.delete(KEY, kind.has_siblings().then_some(context)).await.ok().map(|_| kind)
    };
    let deleted = join_all(MERGING_KINDS.map(write_and_delete)).await;
    cluster.wait_until(resumption + SETTLING_TIME).await?;
    for kind in deleted.into_iter().flatten() {
        let found = other.bucket(kind.name()).get(KEY).await?;
        if !found.siblings.is_empty() && found.conflicting_deletes.is_empty() {
            return Err(format!(
                "a write that waited in {} has replaced a newer delete in {kind}",
                members[0]
            )
            .into());
        }
    }
    Ok(())
}
