//! Opens the connections that a cluster would have after running its workload for a while. Without them, the
//! handshakes, the first round-trip estimates and the slow start of congestion control would distort the latency
//! and the staleness of a short run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector, Scenario, ScenarioAction, ScenarioStep, play};
use chinwag_node::membership::{self, NodeId};
use chinwag_node::{DATA_IDLE_TIMEOUT, Node};
use chinwag_sim::{ClusterError, Testbed};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use tokio::time::sleep;

use super::{Cluster, ClusterPlan, POLL_INTERVAL};
use crate::experiment::error::ExperimentError;
use crate::experiment::tracing::TraceCollector;

/// Up to this many nodes, background traffic alone soon connects nearly every pair.
const FULL_MESH_NODES_MAX: usize = 32;
/// The number of gossip connections with which a node starts at most. A full mesh of 500 nodes would take
/// several GiB.
const GOSSIP_CONNECTIONS_MAX: usize = 256;
/// The number of handshakes that one node has in flight. Many more would overflow its receive buffer.
const CONCURRENT_DIALS: usize = 16;
/// The longest one-way delay with which a cluster is set up. A handshake must end within a second.
const SET_UP_LATENCY_MAX: Duration = Duration::from_millis(450);
/// The rate that the first connections sustain from the start, if the links neither lose nor limit anything.
const INITIAL_BYTES_PER_MS: u64 = 10_000;

impl Cluster {
    /// Like [`start`](Self::start), over links that already have the median of their first latency in `scenario`. All
    /// other faults begin with [`play`](Self::play).
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn start_for(
        scenario: &Scenario,
        plan: ClusterPlan,
        testbed: Testbed,
        traces: Option<Arc<TraceCollector>>,
        seed: u64,
    ) -> Result<Self, ClusterError> {
        let mut links = vec![(&NodeSelector::All, &NodeSelector::All, scenario.links())];
        for step in scenario.steps().iter().take_while(|step| step.at().is_zero()) {
            if let ScenarioAction::Links { from, to, faults } = step.action() {
                links.push((from, to, faults));
            }
        }
        let rtt_ms = plan.regions.iter().flat_map(|region| &region.rtt_ms).copied().fold(0.0, f64::max);
        let between_regions = Duration::from_secs_f64(rtt_ms / 2000.0);
        let mut longest = between_regions;
        for (from, to, faults) in &links {
            let latency = faults.latency.median().min(SET_UP_LATENCY_MAX.saturating_sub(between_regions));
            testbed.table().set_links(
                from,
                to,
                LinkFaults { latency: Latency::Fixed(latency), ..LinkFaults::default() },
            );
            longest = longest.max(between_regions + latency);
        }
        if links.iter().all(|(.., faults)| faults.has_only_latency()) {
            testbed.set_initial_window(2 * u64::from(longest.subsec_millis()) * INITIAL_BYTES_PER_MS);
        }
        Self::start(plan, testbed, traces, seed).await
    }

    /// Ends the set-up, and plays `scenario` as [`chinwag_fuzz_net::play()`] does.
    ///
    /// # Errors
    /// [`ExperimentError::Play`] if a step could not be applied.
    pub async fn play(
        &mut self,
        scenario: &Scenario,
        on_step: &mut dyn FnMut(&ScenarioStep),
    ) -> Result<(), ExperimentError> {
        self.nodes.testbed().set_initial_window(0);
        let played = play(scenario, &self.network().clone(), self, on_step).await;
        played.map_err(|error| ExperimentError::from_play(error, ClusterError::hint))
    }

    /// Connects all nodes of a small cluster. In a large one, connects the nodes that share a replica group.
    pub(super) async fn connect_peers(&self) {
        let all = self.node_ids();
        let nodes = self.nodes.running().map(|(_, node)| node);
        if all.len() > FULL_MESH_NODES_MAX {
            connect(nodes.map(|node| (node, node.configuration().replica_peers(node.id())))).await;
        } else {
            self.dial_gossip_peers();
            connect(nodes.map(|node| (node, all.clone()))).await;
        }
    }

    /// Opens the gossip connections of a large cluster, if `scenario` can make a probe fail. Otherwise, there
    /// are no membership updates that a handshake could delay.
    pub(in crate::experiment) async fn connect_gossip(&self, scenario: &Scenario) {
        let has_faults = !scenario.steps().is_empty() || !scenario.links().has_only_latency();
        if has_faults && self.nodes.running().count() > FULL_MESH_NODES_MAX {
            self.dial_gossip_peers();
            // A gossip handshake succeeds or fails within the probe timeout.
            sleep(membership::Config::default().probe_timeout).await;
        }
    }

    /// Arranges the nodes in a circle, and connects each to its nearest neighbors. One gossip connection
    /// serves both directions.
    fn dial_gossip_peers(&self) {
        let nodes: Vec<&Node> = self.nodes.running().map(|(_, node)| node).collect();
        for (index, node) in nodes.iter().enumerate() {
            for (distance, peer) in (1..).zip(&nodes[index + 1..]) {
                if usize::min(distance, nodes.len() - distance) <= GOSSIP_CONNECTIONS_MAX / 2 {
                    node.connect_for_gossip(peer.id());
                }
            }
        }
    }

    /// Connects the named `coordinators` to all nodes, if a total of `rate` operations per second would keep
    /// most of those connections from idling out.
    pub(in crate::experiment) async fn connect_coordinators(
        &self,
        coordinators: &BTreeSet<String>,
        rate: f64,
    ) {
        let all = self.node_ids();
        let replica_requests = rate * f64::from(self.plan.shape.n().get()) * DATA_IDLE_TIMEOUT.as_secs_f64();
        if all.len() > FULL_MESH_NODES_MAX && replica_requests >= (coordinators.len() * all.len()) as f64 {
            connect(coordinators.iter().filter_map(|name| Some((self.nodes.node(name)?, all.clone())))).await;
        }
    }

    fn node_ids(&self) -> BTreeSet<NodeId> {
        self.nodes.running().map(|(_, node)| node.id()).collect()
    }
}

/// Opens a connection for requests from each node to each of the peers that are listed with it.
async fn connect(dials: impl Iterator<Item = (&Node, BTreeSet<NodeId>)>) {
    join_all(dials.map(|(node, mut peers)| {
        peers.remove(&node.id());
        stream::iter(peers)
            .map(|peer| node.connect_for_requests(peer))
            .buffer_unordered(CONCURRENT_DIALS)
            .count()
    }))
    .await;
    // The accepting sides finish their handshakes after the dialing sides.
    sleep(POLL_INTERVAL).await;
}

#[cfg(test)]
mod tests;
