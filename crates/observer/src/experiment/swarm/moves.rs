//! The invariant that a read at `all` finds every acknowledged write or fails, also while partitions move.

use std::error::Error;
use std::time::Duration;

use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{NodeSupervisor as _, RingAction};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::case::{Case, SwarmState, WriteEffect};
use super::plan::{SwarmFault, SwarmFeature};
use super::resizing::Resizer;
use super::{SwarmViolation, client_in};
use crate::experiment::cluster::Cluster;

const BUCKET: &str = "siblings";
const MISSED: &str = "a strict read at all has missed an acknowledged write";
/// The number of keys that each of the two checks writes.
const KEYS: usize = 16;
/// The longest wait for a move to begin. The cluster may reject the change.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which the new replicas copy the data. While some moves are blocked, the others wait for longer than this.
const STREAMING_TIME: Duration = Duration::from_secs(1);
/// The time in which both sides of a network partition notice it, and the majority switches the reads.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Writes keys at random levels during the faults, and reads each of them at `all`.
pub(super) async fn read_during_faults(state: &SwarmState, rng: StdRng) -> Result<(), SwarmViolation> {
    if state.plan.can_lose_a_replica() {
        return Ok(());
    }
    let mut case = Case::new(state, SwarmFeature::Siblings, 0, rng);
    "reads-at-all".clone_into(&mut case.name);
    for number in 0..KEYS {
        let key = format!("{}-{number}", case.name);
        case.pause_until_fault(Duration::from_secs(4)).await;
        let effect = case.write(BUCKET, "put", async |client| client.put(key.clone(), "value").await).await;
        case.pause(Duration::from_secs(8)).await;
        let get = async |client: Client| client.bucket(BUCKET).get(key).consistency(Consistency::All).await;
        if case.send("strict get at all", get).await.is_ok_and(|found| !found.exists())
            && effect >= WriteEffect::Durable
        {
            return Err(SwarmViolation { case: Some(case.name), description: MISSED.to_owned() });
        }
    }
    Ok(())
}

/// Decommissions a node of a cluster that has recovered, and cuts that node and one other off during the move. The
/// faults seldom begin within the fraction of a second that a move takes. The check does not restore the cluster.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    let plan = &state.plan;
    // A moving partition has four primaries, so only a fifth node can be a fallback. The check of a broken link does
    // not restore the cluster.
    let has_fallback = plan.nodes.len() >= 5 && plan.cluster.hinted_handoff;
    if !has_fallback || plan.has(SwarmFault::BrokenLink) {
        return Ok(());
    }
    let mut members = plan.lasting_members();
    members.shuffle(rng);
    let [leaving, companion, reader] = [0, 1, 2].map(|index| members[index]);
    let writer = client_in(cluster, leaving, BUCKET)?.strict(false).consistency(Consistency::One);
    let reader = client_in(cluster, reader, BUCKET)?.consistency(Consistency::All);
    let cut_off = |cluster: &Cluster, nodes: &[&String]| {
        state.log(None, &format!("{nodes:?} are cut off, and {leaving} is leaving"));
        let (minority, majority): (Vec<_>, Vec<_>) =
            plan.nodes.iter().cloned().partition(|node| nodes.contains(&node));
        cluster.network().heal();
        cluster.network().partition([minority, majority]);
    };
    // The companion blocks the moves of its own partitions, and is a fallback for the others.
    cut_off(cluster, &[companion]);
    cluster.change_ring(&RingAction { leave: vec![leaving.clone()], ..RingAction::default() }).await?;
    let deadline = Instant::now() + START_TIMEOUT;
    while Resizer::active_fault(cluster).is_none() && Instant::now() < deadline {
        cluster.wait_until(Instant::now() + STREAMING_TIME / 10).await?;
    }
    cluster.wait_until(Instant::now() + STREAMING_TIME).await?;
    cut_off(cluster, &[leaving, companion]);
    cluster.wait_until(Instant::now() + SETTLING_TIME).await?;
    let is_missed = async |number| {
        let key = format!("moving-{number}");
        writer.put(key.clone(), "value").await.is_ok()
            && reader.get(key).await.is_ok_and(|found| !found.exists())
    };
    if join_all((0..KEYS).map(is_missed)).await.contains(&true) { Err(MISSED.into()) } else { Ok(()) }
}
