//! The invariant that a correction of all clocks brings back no replaced value. The replaced values are older than some
//! corrections, and newer than others.

use std::error::Error;
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_client::admin::BucketKind;
use chinwag_fuzz_net::{ClockOffset, NodeSupervisor as _};
use chinwag_sim::ClusterError;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{SwarmFault, SwarmFeature, pick};
use super::{RECOVERY_TIMEOUT, client_in, features, unfinished_recovery, wait_for};
use crate::experiment::cluster::Cluster;

/// The value that the keys of [`SwarmFeature::Overwrites`] and of [`check`] have at first, if the plan has a correction.
pub(super) const OLD_VALUE: &str = "old";
/// The sizes of a correction. The old values are an hour old, and a longer step forward would expire the long TTL.
const CORRECTION_MINUTES: [i64; 4] = [-90, -10, -10, 10];
const OLD_VALUE_MINUTES: i64 = 60;
const KINDS: [BucketKind; 2] = [BucketKind::Lww, BucketKind::Typed];
/// The keys of [`check`], each with the value that replaces the old one.
const CHECKED_KEYS: [(&str, Option<&str>); 4] = [
    ("corrected-0", Some("new")),
    ("corrected-1", Some("new")),
    ("corrected-2", None),
    ("corrected-3", None),
];

/// Writes the old values to all replicas, if the plan has a correction. The clocks then jump forward, which takes less
/// CPU time than a simulated hour.
pub(super) async fn write_old_values(
    cluster: &mut Cluster,
    state: &SwarmState,
) -> Result<(), Box<dyn Error>> {
    if !state.plan.has(SwarmFault::ClockCorrection) {
        return Ok(());
    }
    let feature = SwarmFeature::Overwrites;
    let keys = (0..features::case_count(feature)).map(|number| format!("{feature}-{number}"));
    for key in keys.chain(CHECKED_KEYS.map(|(key, _)| key.to_owned())) {
        for kind in KINDS {
            let client = client_in(cluster, &state.plan.victim, kind.name())?;
            client.put(key.clone(), OLD_VALUE).consistency(Consistency::All).await?;
        }
    }
    step_clocks(cluster, state, OLD_VALUE_MINUTES).await?;
    wait_until_followed(cluster, state).await
}

/// Replaces old values while a node is down, and corrects the clocks before that node returns. The cases meet this order
/// of events in few seeds.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    if !state.plan.has(SwarmFault::ClockCorrection) {
        return Ok(());
    }
    wait_until_followed(cluster, state).await?;
    let mut members = state.plan.lasting_members();
    members.shuffle(rng);
    let [stale, writer] = [members[0], members[1]];
    state.log(None, &format!("{stale} is down while old values are replaced"));
    cluster.crash(stale).await?;
    let mut replaced = Vec::new();
    for (kind, (key, value)) in KINDS.into_iter().flat_map(|kind| CHECKED_KEYS.map(|key| (kind, key))) {
        let client = client_in(cluster, writer, kind.name())?;
        let written = match value {
            Some(value) => client.put(key, value).await,
            None => client.delete(key, None).await,
        };
        replaced.extend(written.is_ok().then_some((client, key, value)));
    }
    correct_clocks(cluster, state, rng).await?;
    cluster.restart(stale).await?;
    wait_until_followed(cluster, state).await?;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    for (client, key, value) in replaced {
        let found = loop {
            match client.get(key).consistency(Consistency::All).await {
                Ok(found) => break found,
                Err(error) if Instant::now() >= deadline => {
                    return Err(format!("a read of {key} keeps failing without any fault: {error}").into());
                }
                Err(_) => cluster.wait_until(Instant::now() + Duration::from_secs(1)).await?,
            }
        };
        if found.siblings.first().map(|sibling| &sibling.value[..]) != value.map(str::as_bytes) {
            return Err(
                format!("the old value of {key} has returned after a correction of all clocks").into()
            );
        }
    }
    Ok(())
}

/// Corrects all clocks by a random one of `CORRECTION_MINUTES`.
pub(super) async fn correct_clocks(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), ClusterError> {
    state.is_time_in_doubt.set(true);
    step_clocks(cluster, state, pick(rng, &CORRECTION_MINUTES)).await
}

async fn step_clocks(cluster: &mut Cluster, state: &SwarmState, minutes: i64) -> Result<(), ClusterError> {
    state.clock_minutes.update(|offset| offset + minutes);
    for node in &state.plan.nodes {
        set_clock(cluster, state, node, 0).await?;
    }
    Ok(())
}

/// Sets the clock of `node` to `skew_minutes` ahead of the correct clocks.
pub(super) async fn set_clock(
    cluster: &mut Cluster,
    state: &SwarmState,
    node: &str,
    skew_minutes: i64,
) -> Result<(), ClusterError> {
    let minutes = state.clock_minutes.get() + skew_minutes;
    state.log(None, &format!("the clock of {node} has an offset of {minutes} minutes"));
    cluster.set_clock(node, ClockOffset::from_nanos(minutes * 60_000_000_000)).await
}

/// Returns true if all of `nodes` run, and have the cluster time that the correct clocks show.
pub(super) fn know_the_time<'a>(
    nodes: impl IntoIterator<Item = &'a String>,
    cluster: &Cluster,
    state: &SwarmState,
) -> bool {
    let now = cluster.nodes().wall_time().as_secs().saturating_add_signed(state.clock_minutes.get() * 60);
    nodes.into_iter().all(|node| {
        let time = cluster.nodes().node(node).and_then(|node| node.cluster_time());
        time.is_some_and(|time| time.as_secs().abs_diff(now) <= 1)
    })
}

async fn wait_until_followed(cluster: &mut Cluster, state: &SwarmState) -> Result<(), Box<dyn Error>> {
    let problem = |cluster: &Cluster| {
        if know_the_time(state.plan.lasting_members(), cluster, state) {
            unfinished_recovery(cluster)
        } else {
            Some("the cluster has not followed a correction of all clocks".to_owned())
        }
    };
    Ok(wait_for(cluster, problem).await.map_err(|violation| violation.description)?)
}
