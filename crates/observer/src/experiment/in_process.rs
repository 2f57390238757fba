//! A chinwag cluster in this process, live or simulated, as the system under test. The nodes can be
//! inspected, so this system also checks the invariants that clients cannot observe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::{DiskFault, FaultTable, Scenario, ScenarioAction, ScenarioStep};
use chinwag_history::history::{ConsistencyLevel, HistoryHeader};
use chinwag_history::invariants::{
    Invariant, InvariantViolation, check_data_type_invariants, missed_by_quorums,
};
use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::cluster::{Cluster, ClusterPlan};
use super::divergence::ReplicaInspector;
use super::driver::session_clients;
use super::error::ExperimentError;
use super::events::is_buffered;
use super::placement::Placements;
use super::recorder::Recorder;
use super::registers::RegisterClient;
use super::results::{ExperimentResults, QueuePeak};
use super::routing::coordinators;
use super::store_client::{NodeClient, StoreClient, StoreClients, store_clients};
use super::system::{FinishedRun, SystemUnderTest, data_violations};
use super::time::nanos;
use super::typed::TypedClient;
use super::watches::Watchers;
use crate::failure_detection::FailureDetectorStats;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;
use crate::workload::{ArrivalProcess, SessionRouting, Workload};

/// A cluster in this process.
#[derive(Debug)]
pub(super) struct InProcessSystem {
    cluster: Cluster,
    /// The watch and the listings that accompany the workload, if the scenario asks for them.
    watchers: Option<Watchers>,
    utilization: Option<f64>,
}

impl SystemUnderTest for InProcessSystem {
    fn complete_header(&self, header: &mut HistoryHeader) {
        header.delete_retention_ns = nanos(self.cluster.plan().delete_retention);
    }

    fn begin_history<'a>(
        &'a mut self,
        scenario: &'a Scenario,
        workload: &'a Workload,
        recorder: &'a Recorder,
    ) -> LocalBoxFuture<'a, (Vec<NodeClient>, Instant)> {
        Box::pin(async move {
            self.cluster.connect_gossip(scenario).await;
            let (clients, zero) = begin_traced_history(&self.cluster, workload, recorder).await;
            if scenario.watch {
                self.watchers = Some(Watchers::start(self.cluster.clients(), self.cluster.plan().kind, zero));
            }
            (clients, zero)
        })
    }

    fn placements(&self) -> &Placements {
        const { &Placements::new() }
    }

    fn nodes(&self) -> StoreClients {
        store_clients(self.cluster.clients())
    }

    fn inspector(&self) -> Option<ReplicaInspector> {
        Some(self.cluster.replicas().clone())
    }

    fn play<'a>(
        &'a mut self,
        scenario: &'a Scenario,
        _table: &'a FaultTable,
        on_step: &'a mut dyn FnMut(&ScenarioStep),
    ) -> LocalBoxFuture<'a, Result<(), ExperimentError>> {
        Box::pin(async move {
            let before = self.cluster.nodes().testbed().processor_times();
            self.cluster.play(scenario, on_step).await?;
            let after = self.cluster.nodes().testbed().processor_times();
            let busiest = after.into_iter().zip(before).map(|(after, before)| after - before).max();
            self.utilization = busiest.map(|work| work.div_duration_f64(scenario.duration()));
            Ok(())
        })
    }

    fn utilization(&self) -> Option<f64> {
        self.utilization
    }

    fn quiesce(&self, deadline: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.cluster.wait_for_hints(deadline))
    }

    fn finish<'a>(
        self: Box<Self>,
        run: FinishedRun<'a>,
        results: &'a mut ExperimentResults,
    ) -> LocalBoxFuture<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(async move {
            self.check_and_shut_down(run, results).await;
        })
    }
}

impl InProcessSystem {
    /// Wraps a started cluster, in which the replicas of `keys` must converge.
    pub(super) fn new(cluster: Cluster, keys: &[String]) -> Self {
        // The acceptors of a register never have to converge, so no keys are compared.
        cluster.replicas().watch(if cluster.plan().has_registers() { &[] } else { keys });
        Self { cluster, watchers: None, utilization: None }
    }

    async fn check_and_shut_down(self, run: FinishedRun<'_>, results: &mut ExperimentResults) {
        let Self { mut cluster, watchers, .. } = self;
        let has_registers = cluster.plan().has_registers();
        let compact_history = &results.compact_history;
        let violations = &mut results.violations;

        let placements = cluster.replicas().placements(run.state.keys().chain(compact_history.key_names()));
        violations.extend(data_violations(
            &results.history,
            compact_history,
            &run.state,
            &placements,
            run.disks_lost,
        ));
        if compact_history.model().is_mergeable() {
            let checked = check_data_type_invariants(compact_history, &run.final_reads, run.disks_lost);
            violations.extend(checked.violations);
            results.bounds_only_counters = checked.bounds_only_counters;
        }
        results.linearizability =
            has_registers.then(|| LinearizabilityResult::evaluate(compact_history, violations));
        results.sessions = run.workload.guarantee.map(|guarantees| {
            SessionResults::evaluate(compact_history, guarantees, run.session_counts, violations)
        });
        violations.extend(ring_violations(&cluster).chain(node_violations(&cluster)));
        violations.extend(operational_violations(&mut cluster));

        let intact_until_ns = quorums_intact_until(run.scenario, cluster.plan(), run.workload)
            .map_or(u64::MAX, |at| nanos(run.start - run.zero + at));
        if run.workload.strict {
            violations.extend(missed_by_quorums(compact_history, intact_until_ns));
        }
        if let Some(watchers) = watchers {
            let strict_until_ns = if run.workload.strict || has_registers { intact_until_ns } else { 0 };
            violations.extend(watchers.check(run.keys, compact_history, strict_until_ns).await);
        }
        if cluster.plan().wall_clock_timestamps && run.scenario.changes_clocks() {
            // These invariants assume that a later write wins. The summary counts the writes that did not.
            violations.retain(|it| {
                !matches!(
                    it.invariant,
                    Invariant::LastWriterWins | Invariant::QuorumsOverlap | Invariant::ListingComplete
                )
            });
        }

        cluster.wait_for_verdicts().await;
        results.activity = cluster.activity();
        results.queues = cluster.queues();
        results.undecided = cluster
            .overload(results.compact_history.has_failures())
            .map(|evidence| format!("the nodes were overloaded ({evidence}); lower --rate"));
        results.failure_detector = FailureDetectorStats::new(&cluster.node_runs(run.start), run.scenario);
        results.exchanges = cluster.exchanges(run.zero);
        results.tombstones = cluster.tombstones();
        results.trace = cluster.trace_hash();
        violations.extend(queue_violations(&results.queues));
        violations.extend(task_violations(cluster.shutdown().await, "after all nodes had stopped"));
    }
}

/// Selects the nodes that sessions connect to, and starts tracing requests. Returns the clients and the
/// history's time zero, which is now.
async fn begin_traced_history(
    cluster: &Cluster,
    workload: &Workload,
    recorder: &Recorder,
) -> (Vec<NodeClient>, Instant) {
    // With regions, the nearest nodes of a session are those of its region, so no node is left out.
    let routing = if cluster.plan().regions.is_empty() { workload.routing } else { SessionRouting::Pinned };
    let configured = |client: &Client| {
        client.strict(workload.strict).max_staleness(workload.staleness_limit()).fail_fast()
    };
    let clients = cluster
        .clients()
        .iter()
        .map(|(node, client)| (node.clone(), bucket_client(cluster.plan(), configured(client))));
    let node_clients = session_clients(&clients.collect(), routing).await;
    let coordinators = coordinators(&node_clients, &cluster.plan().regions, workload);
    // A closed loop ignores the rate, and sends as fast as the cluster responds.
    let is_closed = matches!(workload.arrivals, ArrivalProcess::Closed { .. });
    cluster.connect_coordinators(&coordinators, if is_closed { f64::INFINITY } else { workload.rate }).await;
    let zero = Instant::now();
    if let Some(resolver) = cluster.trace_resolver(zero) {
        recorder.enable_tracing(resolver);
    }
    (node_clients, zero)
}

/// Adapts a node's client to the kind of the bucket.
fn bucket_client(plan: &ClusterPlan, client: Client) -> Arc<dyn StoreClient> {
    if plan.has_registers() {
        Arc::new(RegisterClient(client))
    } else if plan.kind.is_typed() {
        Arc::new(TypedClient { client, data_type: plan.data_type })
    } else {
        Arc::new(client)
    }
}

/// Checks the nodes' final state: complete membership views, delivered hints, correct Merkle trees and no
/// leaked tasks.
fn node_violations(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let incomplete_views = cluster.not_seen_alive().into_iter().map(|(node, peer)| {
        violation(
            Invariant::ViewComplete,
            format!("{node} does not consider {peer} alive at the end of the run"),
        )
    });
    let hints = cluster.hints_due().into_iter().map(|(node, hints)| {
        let description = format!("{node} has {hints} undelivered hints for nodes that it considers alive");
        violation(Invariant::HintsDrained, description)
    });
    let trees = cluster.merkle_mismatches().into_iter().map(|(node, description)| {
        violation(Invariant::MerkleTreesConsistent, format!("the Merkle trees of {node} {description}"))
    });
    let leaked_tasks = task_violations(cluster.leaked_tasks().clone(), "after the node had crashed");
    incomplete_views.chain(hints).chain(trees).chain(leaked_tasks)
}

/// Returns the failures that an operator would have had to deal with.
fn operational_violations(cluster: &mut Cluster) -> impl Iterator<Item = InvariantViolation> + use<> {
    let failures =
        cluster.failures().into_iter().map(|description| violation(Invariant::NodesSurvive, description));
    let rejections = cluster.unjustified_rejections().into_iter();
    failures.chain(rejections.map(|description| violation(Invariant::RemovalAccepted, description)))
}

fn ring_violations(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let fork = |epoch| {
        violation(
            Invariant::OneRingPerEpoch,
            format!("nodes used two different configurations in epoch {epoch}"),
        )
    };
    let unsettled = |node| {
        violation(
            Invariant::RebalanceComplete,
            format!("{node} has not finished rebalancing at the end of the run"),
        )
    };
    cluster
        .replicas()
        .forks()
        .into_iter()
        .map(fork)
        .chain(cluster.replicas().unsettled().into_iter().map(unsettled))
}

/// Returns the first time at which a quorum of some key's replicas may have been lost. Each lost disk counts,
/// as does each power loss without `fsync`, and each removal, except for a removal that the cluster would reject. A data loss that the node
/// itself cannot detect ends the period at once.
fn quorums_intact_until(scenario: &Scenario, plan: &ClusterPlan, workload: &Workload) -> Option<Duration> {
    let n = usize::from(scenario.replication_factors().fold(plan.shape.n().get(), u8::min));
    let mut levels = workload.consistency.iter().map(|(level, _)| *level).chain(workload.write_consistency);
    let fewest_in_region =
        plan.regions.iter().map(|region| region.nodes.len().min(n / plan.regions.len())).min();
    let quorum =
        fewest_in_region.filter(|_| levels.any(ConsistencyLevel::is_zone_aware)).unwrap_or(n) / 2 + 1;
    let mut lost = 0;
    let mut removed = 0;
    let too_many = scenario.steps().iter().find(|step| {
        match step.action() {
            ScenarioAction::Crash { lose_disk: true, .. } => lost += 1,
            ScenarioAction::Ring(change) => removed = (removed + change.remove.len()).min(n / 2),
            ScenarioAction::Disk { fault: DiskFault::Rollback, .. } => return true,
            ScenarioAction::Disk { fault: DiskFault::PowerLoss, .. } if is_buffered(scenario) => lost += 1,
            _ => {}
        }
        lost + removed >= quorum
    });
    too_many.map(|step| step.at())
}

fn queue_violations(queues: &[QueuePeak]) -> impl Iterator<Item = InvariantViolation> {
    let full = queues.iter().filter(|queue| queue.high_water > queue.bound);
    full.map(|QueuePeak { name, high_water, bound, node }| {
        let description =
            format!("{name}: this queue of {node} exceeded its limit ({high_water} of {bound})");
        violation(Invariant::QueuesBounded, description)
    })
}

fn task_violations(leaked: BTreeMap<String, usize>, when: &str) -> impl Iterator<Item = InvariantViolation> {
    leaked.into_iter().map(move |(node, tasks)| {
        let owner = if node.is_empty() { "the test harness" } else { &node };
        violation(Invariant::TasksEnded, format!("{tasks} tasks of {owner} were still running {when}"))
    })
}

/// Creates a violation that concerns no particular key.
fn violation(invariant: Invariant, description: String) -> InvariantViolation {
    InvariantViolation { invariant, key: String::new(), operations: Vec::new(), description }
}
