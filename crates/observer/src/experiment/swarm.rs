//! The swarm test, which tries every feature against every fault (Groce, Zhang, Eide, Chen and Regehr, *Swarm
//! Testing*, ISSTA 2012).
//!
//! Each seed enables a random subset of the features and faults. Leaving some out matters, because one feature can
//! hide the bugs of another: hinted handoff repairs a replica before the replica can act on its stale state.
//!
//! `plan` draws the subset, and `faults` and `slow_nodes` inject the faults. Each function in `features` is a
//! *case*: it uses one feature on a key of its own, waits until the faults have ended, and checks the result
//! against the responses that it received. `case` gives the cases their clients. Afterwards, `absent_keys`,
//! `purges`, `corrections`, `links`, `pauses` and `moves` check the invariants that need an empty cluster, exact
//! timing, or a single fault. Two more checks get a new cluster each: `overload` checks the latency of requests beside an
//! overloaded node, link or connection, and `disasters` cuts the power of many nodes, and wipes their directories.

mod absent_keys;
mod case;
mod corrections;
mod coverage;
mod disasters;
mod faults;
mod features;
mod late_writes;
mod links;
mod moves;
mod overload;
mod plan;
mod purges;
mod resizing;
mod slow_nodes;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use case::{Case, SwarmState};
use chinwag_client::Client;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_fuzz_net::{DiskSettings, FaultTable, NodeSupervisor as _};
use chinwag_protocol::PROTOCOL_LEVEL;
use chinwag_sim::{ClusterError, Disks, Testbed, virtual_time_runtime};
pub use coverage::SwarmCoverage;
use disasters::{Disaster, DisasterCheck};
use faults::FaultInjector;
use futures_util::future::try_join_all;
use overload::ExcessLoad;
use plan::{DURABILITIES, SwarmPlan, pick};
pub use plan::{SwarmFault, SwarmFeature};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use resizing::Resizer;
use slow_nodes::SlowNodeInjector;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cluster::Cluster;

/// How long a cluster without faults may take to reach a state.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(5);
/// The time after a pause in which a node may still reject writes because of that stall.
const RESUMPTION_TIME: Duration = Duration::from_secs(3);
/// The number of keys that a used cluster has had before the cases begin.
const EARLIER_KEYS: usize = 32;

/// The result of one seed of the swarm test.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SwarmRun {
    /// The number of client operations.
    pub operations: usize,
    /// The simulated duration.
    pub virtual_time: Duration,
    /// The features that were used during each fault.
    pub coverage: SwarmCoverage,
    /// The first violated invariant, followed by the faults and the requests that led to it.
    pub violation: Option<String>,
}

/// A violated invariant.
#[derive(Debug)]
struct SwarmViolation {
    /// The name of the case that failed; `None` for a check of the whole cluster.
    case: Option<String>,
    description: String,
}

impl SwarmViolation {
    fn of_cluster(description: impl ToString) -> Self {
        Self { case: None, description: description.to_string() }
    }
}

impl SwarmRun {
    /// Simulates one seed. With the same build, a seed always gives the same result.
    ///
    /// # Errors
    /// Fails if the cluster or its temporary disks cannot be set up.
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    ///
    /// # Examples
    /// ```no_run
    /// let run = chinwag_observer::experiment::SwarmRun::simulate(1)?;
    /// assert_eq!(run.violation, None);
    /// # Ok::<_, chinwag_sim::ClusterError>(())
    /// ```
    pub fn simulate(seed: u64) -> Result<Self, ClusterError> {
        let mut run = Self::simulate_cases(seed)?;
        let loads = ExcessLoad::draw(&mut separate_rng(seed, "loads"));
        if run.violation.is_none() && !loads.is_empty() {
            run.append(Self::simulate_overload(seed, &loads)?);
        }
        if run.violation.is_none() {
            run.append(Self::simulate_disasters(seed)?);
        }
        Ok(run)
    }

    /// Like [`simulate`](Self::simulate), for only the part of a seed in which many nodes lose power or their directories.
    ///
    /// # Errors
    /// See [`simulate`](Self::simulate).
    pub fn simulate_disasters(seed: u64) -> Result<Self, ClusterError> {
        let mut rng = separate_rng(seed, "disasters");
        let (disasters, durability) = (Disaster::draw(&mut rng), pick(&mut rng, &DURABILITIES));
        if disasters.is_empty() {
            return Ok(Self::default());
        }
        virtual_time_runtime().block_on(async {
            let plan = SwarmPlan { durability, ..SwarmPlan::draw(&mut StdRng::seed_from_u64(seed)) };
            let disks =
                Disks::new(Some(DiskSettings::default()), seed).map_err(ClusterError::TempDirectory)?;
            let testbed = Testbed::simulated_with(FaultTable::new(seed), disks);
            let mut cluster = Box::pin(start_cluster(&plan, testbed, seed)).await?;
            let state = SwarmState::new(plan, cluster.clients().clone());
            let check = Box::pin(async {
                wait_for(&mut cluster, unfinished_recovery).await?;
                create_buckets(&mut cluster, &state.plan).await?;
                let mut check = DisasterCheck::new(&mut cluster, &state, rng);
                for disaster in disasters {
                    check.check(disaster).await.map_err(SwarmViolation::of_cluster)?;
                }
                cluster.failures().first().map_or(Ok(()), |failure| Err(SwarmViolation::of_cluster(failure)))
            });
            let violation = check.await.err();
            Ok(state.finish(violation))
        })
    }

    fn append(&mut self, later: Self) {
        self.operations += later.operations;
        self.virtual_time += later.virtual_time;
        self.violation = later.violation;
    }

    fn simulate_cases(seed: u64) -> Result<Self, ClusterError> {
        virtual_time_runtime().block_on(async {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut plan = SwarmPlan::draw(&mut rng);
            // With few keys, dots are scattered as in a large copy only if a replica clock takes few runs.
            plan.cluster.clock_runs_max = separate_rng(seed, "clocks").random_bool(0.5).then_some(1);
            plan.draw_power_faults(&mut separate_rng(seed, "power"));
            let resizer = Resizer::draw(&mut plan, seed);
            let disks = Disks::new(plan.disk_settings(), seed).map_err(ClusterError::TempDirectory)?;
            let testbed = Testbed::simulated_with(FaultTable::new(seed), disks);
            let mut cluster = Box::pin(start_cluster(&plan, testbed, seed)).await?;
            let state = SwarmState::new(plan, cluster.clients().clone());
            let slow_nodes = SlowNodeInjector::new(&state.plan, seed);
            let violation = Box::pin(run(&mut cluster, &state, slow_nodes, resizer, rng, seed)).await.err();
            Ok(state.finish(violation))
        })
    }

    /// Applies `loads` to a new cluster with the seed's settings.
    fn simulate_overload(seed: u64, loads: &[ExcessLoad]) -> Result<Self, ClusterError> {
        virtual_time_runtime().block_on(async {
            let plan = SwarmPlan::draw(&mut StdRng::seed_from_u64(seed));
            let testbed = Testbed::simulated(FaultTable::new(seed));
            let mut cluster = Box::pin(start_cluster(&plan, testbed, seed)).await?;
            let state = SwarmState::new(plan, cluster.clients().clone());
            let check = Box::pin(async {
                wait_for(&mut cluster, unfinished_recovery).await?;
                create_buckets(&mut cluster, &state.plan).await?;
                let mut rng = separate_rng(seed, "overload");
                overload::check(&mut cluster, &state, loads, &mut rng)
                    .await
                    .map_err(SwarmViolation::of_cluster)
            });
            let violation = check.await.err();
            Ok(state.finish(violation))
        })
    }
}

/// Returns a generator whose draws do not change the seed's other draws, on which recorded seeds depend.
fn separate_rng(seed: u64, purpose: &str) -> StdRng {
    StdRng::seed_from_u64(xxh3_64_with_seed(purpose.as_bytes(), seed))
}

/// Starts a cluster at the plan's initial version. Nodes of an older release are then restarted with the newest one.
async fn start_cluster(plan: &SwarmPlan, mut testbed: Testbed, seed: u64) -> Result<Cluster, ClusterError> {
    testbed.set_durability(plan.durability);
    let level = Arc::new(AtomicU16::new(plan.initial_version.protocol_level()));
    let announced = level.clone();
    let testbed = testbed.with_environment_hook(move |_, mut environment| {
        environment.tls.protocol_level = announced.load(Ordering::Relaxed);
        environment
    });
    let mut cluster = Cluster::start(plan.cluster.clone(), testbed, None, seed).await?;
    if level.swap(PROTOCOL_LEVEL, Ordering::Relaxed) < PROTOCOL_LEVEL {
        for node in &plan.nodes {
            cluster.stop(node).await?;
            cluster.restart(node).await?;
        }
    }
    Ok(cluster)
}

async fn run(
    cluster: &mut Cluster,
    state: &SwarmState,
    slow_nodes: SlowNodeInjector,
    mut resizer: Option<Resizer>,
    mut rng: StdRng,
    seed: u64,
) -> Result<(), SwarmViolation> {
    wait_for(cluster, unfinished_recovery).await?;
    create_buckets(cluster, &state.plan).await?;
    Box::pin(corrections::write_old_values(cluster, state)).await.map_err(SwarmViolation::of_cluster)?;
    if state.plan.starts_used {
        Box::pin(use_cluster(cluster, &state.plan)).await.map_err(SwarmViolation::of_cluster)?;
    }
    let early_context =
        Box::pin(absent_keys::read(cluster, state)).await.map_err(SwarmViolation::of_cluster)?;
    let mut cases = Vec::new();
    for &feature in &state.plan.features {
        for number in 0..features::case_count(feature) {
            cases.push(Box::pin(Case::new(state, feature, number, StdRng::from_rng(&mut rng)).run()));
        }
    }
    let numeric_levels =
        resizer.as_mut().map(|resizer| Box::pin(resizing::check_numeric_levels(resizer.case(state))));
    let mut moves_rng = separate_rng(seed, "moves");
    let reads_at_all = Box::pin(moves::read_during_faults(state, StdRng::from_rng(&mut moves_rng)));
    let faults = async {
        FaultInjector::new(cluster, state, StdRng::from_rng(&mut rng))
            .run(slow_nodes, resizer.as_mut())
            .await
            .map_err(SwarmViolation::of_cluster)?;
        wait_for(cluster, unfinished_recovery).await?;
        if resizer.is_some() {
            Box::pin(Resizer::restore(cluster, state)).await?;
        }
        state.announce_recovery();
        Ok(())
    };
    tokio::try_join!(biased; faults, try_join_all(cases), try_join_all(numeric_levels), reads_at_all)?;

    // The following checks expect their writes to succeed.
    if let Some(end) =
        state.last_resumption.get().map(|at| at + RESUMPTION_TIME).filter(|&end| end > Instant::now())
    {
        cluster.wait_until(end).await.map_err(SwarmViolation::of_cluster)?;
    }
    // A version that was lost with its only disk keeps later tombstones from being purged.
    if !state.plan.can_lose_a_replica() {
        if let Err(violation) = wait_for(cluster, unreclaimed_space).await
            && !(state.plan.can_lose_unsynced_writes() && has_only_unpurgeable_tombstones(cluster))
        {
            return Err(violation);
        }
        Box::pin(purges::check(cluster, state, &mut rng)).await.map_err(SwarmViolation::of_cluster)?;
        wait_for(cluster, unfinished_recovery).await?;
    }
    if let Some(context) = early_context {
        Box::pin(absent_keys::check(cluster, state, context)).await.map_err(SwarmViolation::of_cluster)?;
    }
    Box::pin(corrections::check(cluster, state, &mut separate_rng(seed, "corrections")))
        .await
        .map_err(SwarmViolation::of_cluster)?;
    Box::pin(links::check(cluster, state, &mut rng)).await.map_err(SwarmViolation::of_cluster)?;
    Box::pin(late_writes::check(cluster, state, &mut rng)).await.map_err(SwarmViolation::of_cluster)?;
    Box::pin(moves::check(cluster, state, &mut moves_rng)).await.map_err(SwarmViolation::of_cluster)?;
    let mut problems = cluster.failures();
    problems.extend(cluster.unjustified_rejections());
    problems.extend(
        cluster.replicas().forks().iter().map(|epoch| format!("epoch {epoch} has two configurations")),
    );
    problems.extend(cluster.leaked_tasks().keys().map(|node| format!("tasks of {node} outlived its crash")));
    problems.extend(
        cluster
            .merkle_mismatches()
            .iter()
            .map(|(node, problem)| format!("the Merkle trees of {node} {problem}")),
    );
    problems.first().map_or(Ok(()), |problem| Err(SwarmViolation::of_cluster(problem)))
}

/// Creates a bucket of each kind that the plan needs, named after its kind, and the bucket of the devices.
async fn create_buckets(cluster: &mut Cluster, plan: &SwarmPlan) -> Result<(), SwarmViolation> {
    let register = plan.has_registers().then_some(BucketKind::Register);
    let settings_of = |kind: BucketKind| {
        let policy = plan.cluster.read_policy.for_kind(kind);
        BucketSettings {
            name: kind.to_string(),
            kind: Some(kind),
            delete_retention: kind.has_siblings().then_some(plan.delete_retention),
            read_fanout: Some(policy.fanout),
            speculative_retry: Some(policy.speculative_retry),
            read_repair: policy.repair,
            ..BucketSettings::default()
        }
    };
    let devices = plan
        .features
        .contains(&SwarmFeature::Devices)
        .then(|| features::devices::bucket(settings_of(BucketKind::Siblings)));
    for settings in features::MERGING_KINDS.into_iter().chain(register).map(settings_of).chain(devices) {
        cluster.clients()[&plan.victim]
            .admin()
            .create_bucket(settings)
            .await
            .map_err(SwarmViolation::of_cluster)?;
    }
    wait_for(cluster, unfinished_recovery).await
}

/// Writes keys through every node, and deletes half of them, so that the replica clocks are not empty.
async fn use_cluster(cluster: &Cluster, plan: &SwarmPlan) -> Result<(), Box<dyn Error>> {
    for (number, node) in plan.nodes.iter().cycle().take(EARLIER_KEYS).enumerate() {
        let client = client_in(cluster, node, BucketKind::Siblings.name())?;
        let key = format!("earlier-{number}");
        let context = client.put(key.clone(), "value").await?.context;
        if number % 2 == 0 {
            client.delete(key, context).await?;
        }
    }
    Ok(())
}

/// Returns a strict client that no fault of the network affects, if `node` is running.
fn client_in(cluster: &Cluster, node: &str, bucket: &str) -> Result<Client, String> {
    let node = cluster.nodes().node(node).ok_or_else(|| format!("{node} is not running"))?;
    Ok(Client::in_process(node.in_process()).bucket(bucket).strict(true))
}

/// Waits until `problem` returns `None`.
async fn wait_for(
    cluster: &mut Cluster,
    problem: impl Fn(&Cluster) -> Option<String>,
) -> Result<(), SwarmViolation> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while let Some(problem) = problem(cluster) {
        if Instant::now() >= deadline {
            return Err(SwarmViolation::of_cluster(format!(
                "after {RECOVERY_TIMEOUT:?} without faults, {problem}"
            )));
        }
        cluster
            .wait_until(Instant::now() + Duration::from_secs(1))
            .await
            .map_err(SwarmViolation::of_cluster)?;
    }
    Ok(())
}

fn unfinished_recovery(cluster: &Cluster) -> Option<String> {
    let stopped = cluster.replicas().nodes().into_iter().find(|(_, is_running)| !is_running);
    stopped
        .map(|(node, _)| format!("{node} is not running"))
        .or_else(|| {
            cluster.not_seen_alive().pop().map(|(node, peer)| format!("{node} considers {peer} failed"))
        })
        .or_else(|| {
            cluster.replicas().unsettled().pop().map(|node| format!("the ring is not stable on {node}"))
        })
        .or_else(|| cluster.hints_due().pop_first().map(|(node, _)| format!("{node} has undelivered hints")))
}

fn unreclaimed_space(cluster: &Cluster) -> Option<String> {
    let (node, keys) = cluster.tombstones().into_iter().find(|&(_, keys)| keys > 0)?;
    Some(format!("{node} still stores {keys} deleted or expired keys"))
}

/// Returns true if each remaining tombstone is kept for a lost version, such as one that a node had neither synced nor sent.
fn has_only_unpurgeable_tombstones(cluster: &Cluster) -> bool {
    cluster
        .nodes()
        .running()
        .all(|(_, node)| node.unpurgeable_tombstones().is_ok_and(|count| count >= node.tombstones()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_excess_load_leaves_other_requests_fast() {
        for &load in <ExcessLoad as strum::VariantArray>::VARIANTS {
            assert_eq!(SwarmRun::simulate_overload(1, &[load]).unwrap().violation, None, "{load}");
        }
    }
}
