//! The injector of slow processors and slow disks, which overlap with the other faults while the cases run.

use std::time::Duration;

use chinwag_fuzz_net::{DiskFault, IoFaultKind, NodeSupervisor as _, Slowdown};
use chinwag_sim::ClusterError;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{SwarmFault, SwarmPlan, pick};
use super::separate_rng;
use crate::experiment::cluster::Cluster;

/// The slowdowns, with which a request takes 20 ms, 200 ms and 1 s.
const FACTORS: [u32; 3] = [5000, 50_000, 250_000];
/// The latencies of a slow disk.
const READ_MILLIS: [u64; 4] = [1, 20, 200, 1500];
/// The duration of one period of slow reads.
const SLOW_READS_TIME: Duration = Duration::from_secs(10);

/// Slows down one processor at a time in up to a quarter of the seeds, and any number of disks in a third of the seeds.
pub(super) struct SlowNodeInjector {
    /// The generator of each fault, or `None` if the seed lacks that fault.
    processor_rng: Option<StdRng>,
    disk_rng: Option<StdRng>,
    slow_node: Option<String>,
    slow_reads_end: Instant,
}

impl SlowNodeInjector {
    pub(super) fn new(plan: &SwarmPlan, seed: u64) -> Self {
        let draw = |purpose, probability| {
            let mut rng = separate_rng(seed, purpose);
            rng.random_bool(probability).then_some(rng)
        };
        Self {
            // Peers cannot detect a rollback unless they respond in time.
            processor_rng: draw("slow nodes", 0.25).filter(|_| !plan.has(SwarmFault::Rollback)),
            disk_rng: draw("slow disks", 0.33),
            slow_node: None,
            slow_reads_end: Instant::now(),
        }
    }

    pub(super) fn active_faults(&self) -> impl Iterator<Item = SwarmFault> {
        let slow_disk = (Instant::now() < self.slow_reads_end).then_some(SwarmFault::SlowDisk);
        self.slow_node.iter().map(|_| SwarmFault::SlowNode).chain(slow_disk)
    }

    /// Begins or ends some faults. No fault begins after `end`.
    pub(super) fn step(
        &mut self,
        cluster: &mut Cluster,
        state: &SwarmState,
        end: Instant,
    ) -> Result<(), ClusterError> {
        self.step_processors(cluster, state, end);
        if let Some(rng) = &mut self.disk_rng
            && Instant::now() < end
        {
            let node = pick(rng, &state.plan.nodes);
            let problem = IoFaultKind::SlowReads(Duration::from_millis(pick(rng, &READ_MILLIS)));
            let fault = DiskFault::Io { problem, lasting: SLOW_READS_TIME };
            state.log(None, &format!("the disk of {node} {fault}"));
            cluster.disk_fault(&node, fault)?;
            self.slow_reads_end = Instant::now() + SLOW_READS_TIME;
        }
        Ok(())
    }

    /// Begins or ends a slowdown in a quarter of the calls.
    fn step_processors(&mut self, cluster: &mut Cluster, state: &SwarmState, end: Instant) {
        let Some(rng) = &mut self.processor_rng else { return };
        if !rng.random_bool(0.25) {
            return;
        }
        if let Some(node) = self.slow_node.take() {
            state.log(None, &format!("{} ends ({node})", SwarmFault::SlowNode));
            cluster.set_slowdown(&node, Slowdown::NONE);
        } else if Instant::now() < end {
            let node = pick(rng, &state.plan.nodes);
            let slowdown = Slowdown::new(pick(rng, &FACTORS)).expect("the factors are in range");
            state.log(None, &format!("{} begins ({node}, factor {slowdown})", SwarmFault::SlowNode));
            cluster.set_slowdown(&node, slowdown);
            self.slow_node = Some(node);
        }
    }
}
