//! The creation of a cluster, which only an operator's request starts. An empty data directory is no evidence that no
//! cluster exists.
//!
//! The node first marks itself as initializing. It then asks its seeds, and all nodes that they know, whether they have a
//! cluster or are initializing too. A seed counts only once it knows this node. If two nodes initialize at the same time
//! and share a seed, the node that asks later therefore finds the other's mark or cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::wire::ErrorResponse;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::Topology;
use crate::cluster::PEER_TIMEOUT;
use crate::cluster::wire::InitState;

/// The longest random pause between two attempts, so that one of two competing nodes succeeds.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The result of asking the other nodes.
enum InitSurvey {
    /// No node has a cluster or is initializing.
    AllEmpty,
    ClusterExists,
    /// The reasons why this node cannot rule out a cluster.
    Undecided(Vec<String>),
}

impl Topology {
    /// Creates a cluster whose only member is this node. Returns false if a cluster already exists. Begins no attempt
    /// after [`PEER_TIMEOUT`].
    pub(crate) async fn init_cluster(&self) -> Result<bool, ErrorResponse> {
        let deadline = Instant::now() + PEER_TIMEOUT;
        loop {
            let mark = self.initializing.lock().await;
            let reasons = match self.survey_nodes().await {
                InitSurvey::AllEmpty => return self.create_cluster().await.map(|()| true),
                InitSurvey::ClusterExists => return Ok(false),
                InitSurvey::Undecided(reasons) => reasons.join("; "),
            };
            drop(mark);
            if Instant::now() >= deadline {
                return Err(ErrorResponse::unavailable(format!("cannot create a cluster: {reasons}")).with_hint(
                    "start all nodes that --seed-node lists. A node that does not respond may belong to a cluster",
                ));
            }
            sleep(self.context.with_rng(|rng| BACKOFF_MAX.mul_f64(rng.random()))).await;
        }
    }

    /// Returns this node's response to a peer that wants to create a cluster.
    pub(crate) fn init_state(&self) -> InitState {
        let is_initializing = self.initializing.try_lock().is_err();
        let view = self.peers.view();
        InitState {
            node: self.me,
            has_cluster: view.check_has_cluster().is_ok(),
            is_initializing,
            known_nodes: view.reachable().filter_map(|node| Some((node, view.address(node)?))).collect(),
        }
    }

    async fn survey_nodes(&self) -> InitSurvey {
        let seeds = self.peers.other_seeds();
        let mut reasons = Vec::from_iter(
            seeds.contains(&None).then(|| "the name of a seed node has no address".to_owned()),
        );
        let mut asked = BTreeSet::from_iter(self.peers.view().address(self.me));
        let mut found = BTreeSet::from_iter(seeds.iter().flatten().copied());
        loop {
            // Gossip may bring a cluster or further nodes at any time.
            let own = self.init_state();
            if own.has_cluster {
                return InitSurvey::ClusterExists;
            }
            found.extend(own.known_nodes.into_values());
            let next = Vec::from_iter(found.iter().copied().filter(|&address| asked.insert(address)));
            if next.is_empty() {
                return if reasons.is_empty() {
                    InitSurvey::AllEmpty
                } else {
                    InitSurvey::Undecided(reasons)
                };
            }
            let responses = join_all(next.iter().map(|&address| self.init_state_at(address))).await;
            for (address, response) in next.into_iter().zip(responses) {
                match response {
                    Err(reason) => reasons.push(format!("the node at {address} did not respond ({reason})")),
                    Ok(state) if state.has_cluster => return InitSurvey::ClusterExists,
                    Ok(state) if state.node == self.me => {}
                    Ok(state) if state.is_initializing => {
                        reasons.push(format!("the node at {address} is also trying to create one"));
                    }
                    Ok(state) if !state.known_nodes.contains_key(&self.me) => {
                        reasons.push(format!("the node at {address} has not heard this node's gossip"));
                    }
                    Ok(state) => found.extend(state.known_nodes.into_values()),
                }
            }
        }
    }

    async fn init_state_at(&self, address: SocketAddr) -> Result<InitState, String> {
        let response = timeout(PEER_TIMEOUT, self.peers.init_state(address)).await;
        response.map_err(|_elapsed| "request timed out".to_owned())?.map_err(|error| error.to_string())
    }

    async fn create_cluster(&self) -> Result<(), ErrorResponse> {
        fn failed(error: impl std::fmt::Display) -> ErrorResponse {
            ErrorResponse::internal(format!("cannot store the new cluster's configuration: {error}"))
        }
        let first = self.config.bootstrap_configuration(self.storage_id(), self.peers.supported_version);
        self.learn(&Arc::new(first)).map_err(failed)?;
        self.store.barrier().await.map_err(failed)
    }
}
