//! Grows and shrinks the cluster, and changes its replication factor, while the other faults and the cases run.

use std::num::NonZeroU8;
use std::time::Duration;

use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{NodeSupervisor as _, RingAction};
use chinwag_sim::ClusterError;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::case::{Case, SwarmState};
use super::plan::{SwarmFault, SwarmFeature, SwarmPlan};
use super::{SwarmViolation, separate_rng, unfinished_recovery, wait_for};
use crate::experiment::cluster::Cluster;

/// The number of members that always stay, and the replication factor before and after the faults.
const BASE_SIZE: u8 = 3;

/// Requests random changes in a third of the seeds.
pub(super) struct Resizer {
    rng: StdRng,
}

impl Resizer {
    /// Returns `None` if the seed has no such changes. Otherwise, adds full disks to half of the plans.
    pub(super) fn draw(plan: &mut SwarmPlan, seed: u64) -> Option<Self> {
        let mut rng = separate_rng(seed, "resizing");
        // A rollback needs a period without other faults.
        if !rng.random_bool(0.33) || plan.has(SwarmFault::Rollback) {
            return None;
        }
        if rng.random() && !plan.has(SwarmFault::FullDisk) {
            plan.faults.push(SwarmFault::FullDisk);
        }
        let has_other_changes = plan.faults.iter().any(|fault| fault.changes_the_ring());
        let count = if has_other_changes { 0 } else { plan.nodes.len() - usize::from(BASE_SIZE) };
        plan.optional_nodes =
            plan.lasting_members().sample(&mut rng, count).map(|&node| node.clone()).collect();
        Some(Self { rng })
    }

    pub(super) fn case<'a>(&mut self, state: &'a SwarmState) -> Case<'a> {
        let mut case = Case::new(state, SwarmFeature::Siblings, 0, StdRng::from_rng(&mut self.rng));
        "numeric-levels".clone_into(&mut case.name);
        case
    }

    pub(super) fn active_fault(cluster: &Cluster) -> Option<SwarmFault> {
        cluster
            .nodes()
            .running()
            .any(|(_, node)| node.configuration().is_rebalancing())
            .then_some(SwarmFault::Resize)
    }

    /// Requests a change in a third of the calls. The cluster may reject the change.
    pub(super) async fn step(
        &mut self,
        cluster: &mut Cluster,
        state: &SwarmState,
    ) -> Result<(), ClusterError> {
        let lowest = if state.plan.can_lose_a_replica() { BASE_SIZE } else { 1 };
        let n = NonZeroU8::new(self.rng.random_range(lowest..=highest_n(&state.plan)));
        let nodes = state.plan.optional_nodes.clone();
        let change = match self.rng.random_range(0..9) {
            0 => RingAction { n, ..RingAction::default() },
            1 => RingAction { n, join: nodes, ..RingAction::default() },
            2 => RingAction { n: n.min(NonZeroU8::new(BASE_SIZE)), leave: nodes, ..RingAction::default() },
            _ => return Ok(()),
        };
        state.log(None, &format!("{} is requested: {change:?}", SwarmFault::Resize));
        cluster.change_ring(&change).await
    }

    /// Gives a cluster that has recovered from its faults its first members and replication factor again.
    pub(super) async fn restore(cluster: &mut Cluster, state: &SwarmState) -> Result<(), SwarmViolation> {
        let change = RingAction {
            n: NonZeroU8::new(BASE_SIZE),
            join: state.plan.optional_nodes.clone(),
            ..RingAction::default()
        };
        let pending = |cluster: &Cluster| {
            cluster
                .has_ring_requests()
                .then(|| "a ring change is unanswered".to_owned())
                .or_else(|| unfinished_recovery(cluster))
        };
        wait_for(cluster, pending).await?;
        state.log(None, "the original size is requested");
        cluster.change_ring(&change).await.map_err(SwarmViolation::of_cluster)?;
        wait_for(cluster, pending).await
    }
}

fn highest_n(plan: &SwarmPlan) -> u8 {
    plan.nodes.len().try_into().expect("a plan has few nodes")
}

/// A strict read finds a strict write if R + W exceeds every replication factor of the run.
pub(super) async fn check_numeric_levels(mut case: Case<'_>) -> Result<(), SwarmViolation> {
    let n = highest_n(case.plan);
    for round in 0..20 {
        let w = case.rng.random_range(2..n);
        let at_level = |client: Client, count| {
            client
                .bucket("siblings")
                .consistency(Consistency::Count(NonZeroU8::new(count).expect("the level is positive")))
        };
        let key = format!("{}-{round}", case.name);
        let put = case
            .send(&format!("put at W = {w}"), async |client| at_level(client, w).put(key.clone(), "v").await)
            .await;
        case.pause(Duration::from_secs(8)).await;
        let get = case.send("get", async |client| at_level(client, n + 1 - w).get(key).await).await;
        if put.is_ok() && get.is_ok_and(|found| found.value_bytes() == 0) {
            let description = "a read missed a write, although R + W > N".to_owned();
            return Err(SwarmViolation { case: Some(case.name), description });
        }
    }
    Ok(())
}
