//! The preparation for a correction of all clocks: values that are older than some corrections, and newer than others.

use std::error::Error;
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_client::admin::BucketKind;
use chinwag_fuzz_net::{ClockOffset, NodeSupervisor as _};
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{SwarmFault, SwarmFeature, SwarmPlan};
use super::{RECOVERY_TIMEOUT, client_in, features};
use crate::experiment::cluster::Cluster;

/// The value that the keys of [`SwarmFeature::Overwrites`] have before a plan's correction.
pub(super) const OLD_VALUE: &str = "old";
/// The sizes of a correction. The old values are an hour old, and a longer step forward would expire the long TTL.
pub(super) const CORRECTION_MINUTES: [i64; 4] = [-90, -10, -10, 10];

/// Returns the age of the old values when the cases begin, which is also the offset of all clocks at that time.
pub(super) fn old_value_minutes(plan: &SwarmPlan) -> i64 {
    let has_old_values =
        plan.has(SwarmFault::ClockCorrection) && plan.features.contains(&SwarmFeature::Overwrites);
    if has_old_values { 60 } else { 0 }
}

/// Writes the old values to all replicas, if the plan has any. The clocks then jump forward, which takes less CPU time
/// than a simulated hour.
pub(super) async fn write_old_values(
    cluster: &mut Cluster,
    state: &SwarmState,
) -> Result<(), Box<dyn Error>> {
    let plan = &state.plan;
    let minutes = old_value_minutes(plan);
    if minutes == 0 {
        return Ok(());
    }
    for kind in [BucketKind::Lww, BucketKind::Typed] {
        let client = client_in(cluster, &plan.victim, kind.name())?.consistency(Consistency::All);
        for number in 0..features::case_count(SwarmFeature::Overwrites) {
            client.put(format!("{}-{number}", SwarmFeature::Overwrites), OLD_VALUE).await?;
        }
    }
    for node in &plan.nodes {
        cluster.set_clock(node, clock_offset(minutes)).await?;
    }
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while !all_nodes_know_the_time(cluster, plan, minutes) {
        if Instant::now() >= deadline {
            return Err("cluster time has not followed a correction of all clocks".into());
        }
        cluster.wait_until(Instant::now() + Duration::from_secs(1)).await?;
    }
    Ok(())
}

pub(super) const fn clock_offset(minutes: i64) -> ClockOffset {
    ClockOffset::from_nanos(minutes * 60_000_000_000)
}

/// Returns true if every node runs, and has the cluster time of clocks that have an offset of `minutes`.
pub(super) fn all_nodes_know_the_time(cluster: &Cluster, plan: &SwarmPlan, minutes: i64) -> bool {
    let now = cluster.nodes().wall_time().as_secs().saturating_add_signed(minutes * 60);
    plan.nodes.iter().all(|node| {
        let time = cluster.nodes().node(node).and_then(|node| node.cluster_time());
        time.is_some_and(|time| time.as_secs().abs_diff(now) <= 1)
    })
}
