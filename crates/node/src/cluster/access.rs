//! The node's copy of the access policy, and its replication to all other nodes.
//!
//! A node exchanges policies with every reachable peer that has not confirmed the current policy since the peer
//! started. A cluster without roles and credentials sends no such messages.
//!
//! A node may have missed a revocation while it was down, and its directory may come from a backup. It therefore
//! accepts no credentials until it has *caught up*: it has merged the policies of a majority of the voters, or the
//! policy of a peer that has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{NodeId, ProcessId};
use chinwag_protocol::auth::{
    AccessPolicy, AccessRequest, AccessResponse, Authorizer, Fingerprint, PolicyChange, PolicyChangeReport,
};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::Store;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::wire::{PeerRequest, PeerResponse, PolicyExchange};
use super::{Feature, Peers, RpcError};
use crate::environment::WallClock;
use crate::metadata;

/// The interval at which a node looks for peers that lack its policy.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of an exchange. An unresponsive peer delays a revocation by this much.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The node's access policy.
#[derive(Debug)]
pub(crate) struct AccessControl {
    pub(crate) authorizer: Authorizer,
    peers: Arc<Peers>,
    store: Arc<Store>,
    state: Mutex<PolicyState>,
    /// The fingerprint of the policy on the disk. The lock orders the writes.
    durable: tokio::sync::Mutex<Fingerprint>,
    /// Notified once the policy is not empty.
    in_use: Notify,
}

#[derive(Debug)]
struct PolicyState {
    policy: Arc<AccessPolicy>,
    fingerprint: Fingerprint,
    has_caught_up: bool,
    /// The process of each peer and the fingerprint of its policy, as of the last complete exchange.
    exchanged: BTreeMap<NodeId, (ProcessId, Fingerprint)>,
}

impl PolicyState {
    fn set_policy(&mut self, policy: AccessPolicy) {
        self.fingerprint = policy.fingerprint();
        self.policy = Arc::new(policy);
    }
}

impl AccessControl {
    /// Loads the stored policy. An unreadable policy counts as empty, and so grants nothing until a peer has sent
    /// its copy.
    pub(crate) fn load(peers: Arc<Peers>, store: Arc<Store>, clock: Arc<dyn WallClock>) -> Self {
        let policy = read_policy(&store).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot load the roles and credentials; waiting for a peer's copy");
            AccessPolicy::default()
        });
        let fingerprint = policy.fingerprint();
        let state = PolicyState {
            policy: policy.into(),
            fingerprint,
            has_caught_up: false,
            exchanged: BTreeMap::new(),
        };
        let this = Self {
            authorizer: Authorizer::new(move || clock.now()),
            peers,
            store,
            state: state.into(),
            durable: fingerprint.into(),
            in_use: Notify::new(),
        };
        this.publish(&this.state.lock());
        this
    }

    /// Keeps the peers' policies equal to this node's until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let replicate = async {
            self.in_use.notified().await;
            loop {
                self.exchange_with(self.outdated_peers()).await;
                sleep(SYNC_INTERVAL).await;
            }
        };
        self.peers.context.run_until_cancelled(replicate).await;
    }

    /// Serves an administrator's request.
    pub(crate) async fn handle_request(
        &self,
        request: AccessRequest,
    ) -> Result<AccessResponse, ErrorResponse> {
        self.peers.view().check_has_cluster()?;
        match request {
            AccessRequest::Poll(known) => {
                let state = self.state.lock();
                let policy = self.authorizer.policy()?;
                let is_known = known == Some(state.fingerprint);
                Ok(if is_known { AccessResponse::Unmodified } else { AccessResponse::Policy(policy) })
            }
            AccessRequest::Read => {
                self.exchange_with(self.reachable_peers()).await;
                self.check_caught_up()?;
                self.authorizer.policy().map(AccessResponse::Policy)
            }
            AccessRequest::Change(change) => self.change(change).await.map(AccessResponse::Changed),
        }
    }

    async fn change(&self, change: PolicyChange) -> Result<PolicyChangeReport, ErrorResponse> {
        self.exchange_with(self.reachable_peers()).await;
        if !matches!(change, PolicyChange::RevokeCredential(_)) {
            self.check_all_upgraded()?;
            self.check_caught_up()?;
        }
        self.update(|state| {
            state.policy.with_change(change, self.authorizer.now_ms()).map(|next| state.set_policy(next))
        })
        .map_err(|error| ErrorResponse::invalid(error.to_string()))?;
        let (persisted, confirmed) =
            tokio::join!(biased; self.persist(), self.exchange_with(self.reachable_peers()));
        persisted?;
        let view = self.peers.view();
        let nodes: BTreeSet<_> = view.configuration.current_members().chain(view.reachable()).collect();
        let unconfirmed = nodes.difference(&confirmed).filter(|&&node| node != self.peers.me);
        let mut unconfirmed_nodes: Vec<_> = unconfirmed.map(|&node| view.name(node)).collect();
        unconfirmed_nodes.sort_unstable();
        Ok(PolicyChangeReport { unconfirmed_nodes })
    }

    fn check_all_upgraded(&self) -> Result<(), ErrorResponse> {
        let view = self.peers.view();
        let outdated =
            view.configuration.current_members().find(|&node| !view.supports(node, Feature::AccessPolicy));
        outdated.map_or(Ok(()), |node| {
            Err(ErrorResponse::unavailable(
                "roles and credentials require chinwag 0.2.0 or later on all nodes",
            )
            .with_hint(format!("upgrade {}", view.name(node))))
        })
    }

    fn check_caught_up(&self) -> Result<(), ErrorResponse> {
        if self.state.lock().has_caught_up {
            return Ok(());
        }
        self.check_all_upgraded()?;
        Err(ErrorResponse::unavailable(
            "this node cannot fetch the roles and credentials from a majority of the voters",
        )
        .with_hint("start the nodes that are down, or connect to another node"))
    }

    /// Serves a peer's side of an exchange. The response is sent once the merged policy is durable.
    pub(crate) async fn handle_exchange(&self, received: &PolicyExchange) -> PeerResponse {
        if received.cluster.is_none() || received.cluster != self.cluster_id() {
            return PeerResponse::failed("the two nodes do not belong to the same cluster");
        }
        self.merge(received);
        let response = self.message(Some(received.fingerprint));
        match self.persist().await {
            Ok(()) => PeerResponse::AccessPolicy(response),
            Err(error) => PeerResponse::Failed(error.message),
        }
    }

    /// Returns the peers with which an exchange is possible.
    fn reachable_peers(&self) -> Vec<ProcessId> {
        let view = self.peers.view();
        let is_eligible = |node| {
            node != self.peers.me && view.is_reachable(node) && view.supports(node, Feature::AccessPolicy)
        };
        let eligible = view.listed().filter(|&(node, _)| is_eligible(node));
        eligible.map(|(_, member)| member.record.process_id()).collect()
    }

    /// Returns the reachable peers whose policy may differ from this node's.
    fn outdated_peers(&self) -> Vec<ProcessId> {
        let mut peers = self.reachable_peers();
        let state = self.state.lock();
        if state.has_caught_up {
            peers.retain(|&peer| state.exchanged.get(&peer.id) != Some(&(peer, state.fingerprint)));
        }
        peers
    }

    /// Exchanges policies with `peers` concurrently, and returns those with which the exchange succeeded.
    async fn exchange_with(&self, peers: Vec<ProcessId>) -> BTreeSet<NodeId> {
        let exchanges = peers.into_iter().map(|peer| async move {
            let result = timeout(EXCHANGE_TIMEOUT, self.exchange(peer.id)).await.ok()?;
            let fingerprint =
                result.inspect_err(|error| tracing::debug!(%error, "access policy exchange failed")).ok()?;
            self.update(|state| state.exchanged.insert(peer.id, (peer, fingerprint)));
            Some(peer.id)
        });
        // This node alone may be a majority of the voters.
        self.update(|_| ());
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    /// Fetches the policy of `member` if it differs, and then sends the merged policy if the peer lacks a part of
    /// it. Returns the fingerprint that both nodes then have.
    async fn exchange(&self, member: NodeId) -> Result<Fingerprint, RpcError> {
        let mut message = self.message(None);
        loop {
            let request = PeerRequest::AccessPolicy { member, message };
            let received = match self.peers.call(self.peers.address(member)?, &request).await? {
                PeerResponse::AccessPolicy(received) => received,
                other => return Err(RpcError::from_response(other)),
            };
            self.merge(&received);
            message = self.message(Some(received.fingerprint));
            if message.policy.is_none() {
                self.persist().await.map_err(|error| RpcError::Failed(error.message))?;
                return Ok(received.fingerprint);
            }
        }
    }

    fn cluster_id(&self) -> Option<u64> {
        self.peers.view().configuration.id().cluster_id()
    }

    /// Returns this node's next message. It includes the policy if the peer is known to have another fingerprint.
    fn message(&self, peer_fingerprint: Option<Fingerprint>) -> Box<PolicyExchange> {
        let cluster = self.cluster_id();
        let PolicyState { ref policy, fingerprint, has_caught_up, .. } = *self.state.lock();
        let policy = peer_fingerprint.is_some_and(|theirs| theirs != fingerprint).then(|| policy.clone());
        Box::new(PolicyExchange { cluster, fingerprint, policy, has_caught_up })
    }

    fn merge(&self, received: &PolicyExchange) {
        self.update(|state| {
            if let Some(policy) = &received.policy {
                let mut merged = AccessPolicy::clone(&state.policy);
                merged.merge(policy);
                state.set_policy(merged);
            }
            let includes_peer_policy = received.policy.is_some() || received.fingerprint == state.fingerprint;
            state.has_caught_up |= received.has_caught_up && includes_peer_policy;
        });
    }

    /// Applies `change` to the state, checks whether the node has now caught up, and publishes the result.
    fn update<T>(&self, change: impl FnOnce(&mut PolicyState) -> T) -> T {
        let configuration = &self.peers.view().configuration;
        let state = &mut *self.state.lock();
        let before = (state.fingerprint, state.has_caught_up);
        let result = change(state);
        let is_merged = |voter: &NodeId| *voter == self.peers.me || state.exchanged.contains_key(voter);
        let has_majority =
            2 * configuration.voters().filter(is_merged).count() > configuration.voters().count();
        state.has_caught_up |= has_majority;
        if (state.fingerprint, state.has_caught_up) != before {
            self.publish(state);
        }
        result
    }

    fn publish(&self, PolicyState { policy, has_caught_up, .. }: &PolicyState) {
        // An empty policy grants nothing, so it is safe even if it is stale.
        self.authorizer.set_policy((*has_caught_up || policy.is_empty()).then(|| policy.clone()));
        if !policy.is_empty() {
            self.in_use.notify_one();
        }
    }

    /// Makes the current policy durable, unless it already is.
    async fn persist(&self) -> Result<(), ErrorResponse> {
        fn failed(error: impl std::fmt::Display) -> ErrorResponse {
            ErrorResponse::internal(format!("cannot store the roles and credentials: {error}"))
        }
        let mut durable = self.durable.lock().await;
        let (policy, fingerprint) = {
            let state = self.state.lock();
            (state.policy.clone(), state.fingerprint)
        };
        if *durable != fingerprint {
            let commit = self.store.put_metadata(metadata::ACCESS_POLICY, &metadata::encode(&policy));
            commit.map_err(failed)?.await.map_err(failed)?;
            *durable = fingerprint;
        }
        Ok(())
    }
}

fn read_policy(store: &Store) -> Result<AccessPolicy, Box<dyn std::error::Error>> {
    let stored = store.metadata(metadata::ACCESS_POLICY)?;
    Ok(stored.map(|bytes| postcard::from_bytes(&bytes)).transpose()?.unwrap_or_default())
}
