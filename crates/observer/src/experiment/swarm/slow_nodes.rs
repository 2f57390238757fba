//! The injector of slow nodes, which overlap with the other faults while the cases run.

use chinwag_fuzz_net::{NodeSupervisor as _, Slowdown};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{SwarmFault, SwarmPlan, pick};
use crate::experiment::cluster::Cluster;

/// The slowdowns, with which a request takes 20 ms, 200 ms and 1 s.
const FACTORS: [u32; 3] = [5000, 50_000, 250_000];

/// Slows down one node at a time, in up to a quarter of the seeds.
pub(super) struct SlowNodeInjector {
    rng: StdRng,
    is_enabled: bool,
    slow_node: Option<String>,
}

impl SlowNodeInjector {
    pub(super) fn new(plan: &SwarmPlan, mut rng: StdRng) -> Self {
        // Peers cannot detect a rollback unless they respond in time.
        let is_enabled = rng.random_bool(0.25) && !plan.has(SwarmFault::Rollback);
        Self { rng, is_enabled, slow_node: None }
    }

    pub(super) fn active_fault(&self) -> Option<SwarmFault> {
        self.slow_node.is_some().then_some(SwarmFault::SlowNode)
    }

    /// Begins or ends a slowdown in a quarter of the calls. No slowdown begins after `end`.
    pub(super) fn step(&mut self, cluster: &mut Cluster, state: &SwarmState, end: Instant) {
        if !self.is_enabled || !self.rng.random_bool(0.25) {
            return;
        }
        if let Some(node) = self.slow_node.take() {
            state.log(None, &format!("{} ends ({node})", SwarmFault::SlowNode));
            cluster.set_slowdown(&node, Slowdown::NONE);
        } else if Instant::now() < end {
            let node = pick(&mut self.rng, &state.plan.nodes);
            let slowdown = Slowdown::new(pick(&mut self.rng, &FACTORS)).expect("the factors are in range");
            state.log(None, &format!("{} begins ({node}, factor {slowdown})", SwarmFault::SlowNode));
            cluster.set_slowdown(&node, slowdown);
            self.slow_node = Some(node);
        }
    }
}
