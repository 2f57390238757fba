//! Starts all nodes of a new cluster in one process, in the state that they would reach by bootstrapping.

use std::sync::Arc;

use chinwag_membership::{Member, NodeId};
use chinwag_protocol::ClusterSecret;
use chinwag_topology::{ConfigurationChange, NodeReport, NodeReports};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Node, OpenedNode, StartError, run};
use crate::cluster::PEER_TIMEOUT;
use crate::config::Config;
use crate::environment::Environment;

impl Node {
    /// Starts the nodes of a cluster that has already formed: all nodes consider each other alive, and have
    /// the first decided configuration. Waits up to 5 s for the nodes to agree on cluster time, and returns
    /// them in the given order. For experiments.
    ///
    /// A bootstrap from [`Config::initial_members`] reaches the same state, but connects every pair of nodes
    /// on the way. All data directories must be new, and all settings must list exactly these nodes as the
    /// initial members. Use [`Node::start`] to restart a node.
    ///
    /// # Errors
    /// Returns the index in `nodes` of the first node that cannot start, and the reason. No node has started.
    pub fn start_formed(
        nodes: Vec<(Config, Environment)>,
        secret: &ClusterSecret,
    ) -> BoxFuture<'_, Result<Vec<Self>, (usize, StartError)>> {
        Box::pin(async move {
            let Some((first, _)) = nodes.first() else { return Ok(Vec::new()) };
            let listed = Arc::new(first.listed_configuration());
            let mut opened = Vec::with_capacity(nodes.len());
            for (index, (config, environment)) in nodes.into_iter().enumerate() {
                let node = OpenedNode::open(config, secret, environment, Some(listed.clone())).await;
                opened.push(node.map_err(|error| (index, error))?);
            }

            let members: Vec<Member> = opened.iter().map(|node| node.state.membership.me().clone()).collect();
            let reports: NodeReports = opened.iter().map(OpenedNode::first_report).collect();
            let decided = listed.next(&ConfigurationChange::default(), &reports).ok().flatten();
            let decided = decided.map_or(listed, Arc::new);
            for (index, node) in opened.iter_mut().enumerate() {
                node.state
                    .skip_bootstrap(&members, &decided, &mut node.rng)
                    .await
                    .map_err(|error| (index, error))?;
            }

            let nodes: Vec<Self> = opened.into_iter().map(|node| run(node, secret)).collect();
            let deadline = Instant::now() + PEER_TIMEOUT;
            for node in &nodes {
                node.service.context.cluster_time.wait_until_ready(deadline).await;
            }
            Ok(nodes)
        })
    }

    /// Opens the connection for requests to `peer`, which the first request would otherwise open. Returns
    /// false if the connection is not open after half a second; the handshake then continues. For experiments.
    pub fn connect_for_requests(&self, peer: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(
            async move { self.service.peers.wait_for_connection(peer, Instant::now() + PEER_TIMEOUT).await },
        )
    }

    /// Starts to open the gossip connection to `peer`, which the first probe in either direction would
    /// otherwise open. For experiments.
    pub fn connect_for_gossip(&self, peer: NodeId) {
        if let Some(member) = self.service.peers.view().members.get(&peer) {
            self.gossip.connect(member.record.gossip);
        }
    }
}

impl OpenedNode {
    /// Returns the report from which the first decision would learn of this node.
    fn first_report(&self) -> (NodeId, NodeReport) {
        let voter_state = &self.state.voter_state;
        let report = NodeReport {
            storage_id: voter_state.storage_id,
            configuration_id: voter_state.configuration.id().clone(),
            zone: self.config.placement.zone.clone(),
            weight: self.config.placement.weight,
            supported_version: self.environment.supported_version(),
            ..NodeReport::default()
        };
        (self.config.name.id(), report)
    }
}
