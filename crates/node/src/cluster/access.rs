//! The node's copy of the access policy, and its replication to all other nodes.
//!
//! A node exchanges policies with every reachable peer that has not confirmed the current policy since the peer
//! started. Without roles and credentials, a node exchanges policies only to catch up.
//!
//! A node may have missed a change while it was down, and its directory may be new or come from a backup. Its
//! policy is therefore unknown, even if empty, until the node has *caught up*. The node must merge the policy of
//! a peer that has caught up, the policies of a majority of the voters, or those of all members. A voter that has
//! lost its data directory does not count towards the majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{NodeId, ProcessId};
use chinwag_protocol::auth::{
    AccessPolicy, AccessRequest, AccessResponse, Authorizer, Fingerprint, PolicyChange, PolicyChangeReport,
    PolledPolicy,
};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::Store;
use chinwag_topology::StorageId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::wire::{PeerRequest, PeerResponse, PolicyExchange};
use super::{Peers, RpcError, Topology};
use crate::cluster_time::ClusterTime;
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
    topology: Arc<Topology>,
    store: Arc<Store>,
    state: Mutex<PolicyState>,
    /// The fingerprint of the policy on the disk. The lock orders the writes.
    durable: tokio::sync::Mutex<Fingerprint>,
    /// Whether the stored policy was readable when the node started.
    was_readable: bool,
}

#[derive(Debug)]
struct PolicyState {
    policy: Arc<AccessPolicy>,
    fingerprint: Fingerprint,
    /// The cluster to which `has_caught_up` and `exchanged` refer. It is `None` until the node has joined one.
    cluster: Option<u64>,
    has_caught_up: bool,
    exchanged: BTreeMap<NodeId, PeerPolicy>,
}

/// A peer's state as of the last complete exchange.
#[derive(Debug)]
struct PeerPolicy {
    process: ProcessId,
    storage_id: Option<StorageId>,
    fingerprint: Fingerprint,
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
    pub(crate) fn load(topology: Arc<Topology>, store: Arc<Store>, cluster_time: Arc<ClusterTime>) -> Self {
        let stored = read_policy(&store);
        let was_readable = stored.is_ok();
        let policy = stored.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot load the roles and credentials; waiting for a peer's copy");
            AccessPolicy::default()
        });
        let fingerprint = policy.fingerprint();
        let state = PolicyState {
            policy: policy.into(),
            fingerprint,
            cluster: None,
            has_caught_up: false,
            exchanged: BTreeMap::new(),
        };
        let this = Self {
            authorizer: Authorizer::new(move || Duration::from_micros(cluster_time.now_us())),
            peers: topology.peers.clone(),
            topology,
            store,
            state: state.into(),
            durable: fingerprint.into(),
            was_readable,
        };
        this.update(|_| ());
        this
    }

    /// Marks the policy as current. A cluster that starts already formed has no earlier changes.
    pub(crate) fn skip_catch_up(&self) {
        self.update(|state| state.has_caught_up = true);
    }

    /// Keeps the peers' policies equal to this node's until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let replicate = async {
            loop {
                // The configuration may have changed.
                self.update(|_| ());
                self.exchange_with(self.outdated_peers()).await;
                let due = self.topology.policy_exchange_due.notified();
                match self.authorizer.policy() {
                    Ok(policy) if policy.is_empty() => due.await,
                    Ok(_) => sleep(SYNC_INTERVAL).await,
                    Err(_unknown) => timeout(SYNC_INTERVAL, due).await.unwrap_or_default(),
                }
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
                let polled = PolledPolicy {
                    policy: self.authorizer.policy()?,
                    cluster: state.cluster.unwrap_or_default(),
                };
                let is_known = known == Some(state.fingerprint);
                Ok(if is_known { AccessResponse::Unmodified } else { AccessResponse::Polled(polled) })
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
            self.check_caught_up()?;
        }
        self.update(|state| {
            state.policy.with_change(change, self.authorizer.now_ms()).map(|next| state.set_policy(next))
        })
        .or_else(|error| {
            // A node that has not caught up cannot tell that a credential does not exist.
            self.check_caught_up()?;
            Err(ErrorResponse::invalid(error.to_string()).with_optional_hint(error.hint()))
        })?;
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

    /// Fails if the cluster is known to have roles or credentials, and this node cannot check them yet.
    pub(crate) fn check_ready(&self) -> Result<(), ErrorResponse> {
        let is_unused = self.was_readable && self.state.lock().policy.is_empty();
        if is_unused { Ok(()) } else { self.authorizer.policy().map(drop) }
    }

    fn check_caught_up(&self) -> Result<(), ErrorResponse> {
        if self.state.lock().has_caught_up {
            return Ok(());
        }
        Err(ErrorResponse::unavailable(
            "this node cannot fetch the roles and credentials from a majority of the voters",
        )
        .with_hint("start the nodes that are down, or connect to another node"))
    }

    /// Serves a peer's side of an exchange. The response is sent once the merged policy is durable.
    pub(crate) async fn handle_exchange(&self, received: &PolicyExchange) -> PeerResponse {
        if received.cluster.is_none() || received.cluster != self.update(|state| state.cluster) {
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
        let is_eligible = |node| node != self.peers.me && view.is_reachable(node);
        let eligible = view.listed().filter(|&(node, _)| is_eligible(node));
        eligible.map(|(_, member)| member.record.process_id()).collect()
    }

    /// Returns the reachable peers whose policy may differ from this node's. A node with an empty policy
    /// has nothing to send, and so asks only the peers that it needs to catch up.
    fn outdated_peers(&self) -> Vec<ProcessId> {
        let mut peers = self.reachable_peers();
        let state = self.state.lock();
        match (state.has_caught_up, state.policy.is_empty()) {
            _ if state.cluster.is_none() => peers.clear(),
            (true, true) => peers.clear(),
            (true, false) => peers.retain(|peer| {
                let known = state.exchanged.get(&peer.id);
                known.is_none_or(|known| (known.process, known.fingerprint) != (*peer, state.fingerprint))
            }),
            (false, true) => {
                let voters: BTreeSet<_> = self.peers.view().configuration.voters().collect();
                if voters.iter().any(|voter| *voter != self.peers.me && !state.exchanged.contains_key(voter))
                {
                    peers.retain(|peer| voters.contains(&peer.id));
                }
            }
            (false, false) => {}
        }
        peers
    }

    /// Exchanges policies with `peers` concurrently, and returns those with which the exchange succeeded.
    async fn exchange_with(&self, peers: Vec<ProcessId>) -> BTreeSet<NodeId> {
        let exchanges = peers.into_iter().map(|peer| async move {
            let result = timeout(EXCHANGE_TIMEOUT, self.exchange(peer)).await.ok()?;
            let known =
                result.inspect_err(|error| tracing::debug!(%error, "access policy exchange failed")).ok()?;
            self.update(|state| state.exchanged.insert(peer.id, known));
            Some(peer.id)
        });
        // This node alone may be a majority of the voters.
        self.update(|_| ());
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    /// Fetches the policy of `process` if it differs, and then sends the merged policy if the peer lacks a part of
    /// it. Both nodes then have the same policy.
    async fn exchange(&self, process: ProcessId) -> Result<PeerPolicy, RpcError> {
        let member = process.id;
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
                let PolicyExchange { storage_id, fingerprint, .. } = *received;
                return Ok(PeerPolicy { process, storage_id, fingerprint });
            }
        }
    }

    /// See [`PolicyExchange::storage_id`].
    fn storage_id(&self) -> Option<StorageId> {
        self.was_readable.then(|| self.topology.storage_id())
    }

    /// Returns this node's next message. It includes the policy if the peer is known to have another fingerprint.
    fn message(&self, peer_fingerprint: Option<Fingerprint>) -> Box<PolicyExchange> {
        let storage_id = self.storage_id();
        let PolicyState { ref policy, fingerprint, cluster, has_caught_up, .. } = *self.state.lock();
        let policy = peer_fingerprint.is_some_and(|theirs| theirs != fingerprint).then(|| policy.clone());
        Box::new(PolicyExchange { cluster, storage_id, fingerprint, policy, has_caught_up })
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
        let own_storage_id = self.storage_id();
        let state = &mut *self.state.lock();
        let before = (state.fingerprint, state.has_caught_up);
        if state.cluster != configuration.id().cluster_id() {
            state.cluster = configuration.id().cluster_id();
            state.has_caught_up = false;
            state.exchanged.clear();
        }
        let result = change(state);
        if !state.has_caught_up && state.cluster.is_some() {
            let peers = state.exchanged.iter().map(|(&node, known)| (node, known.storage_id));
            let merged: BTreeMap<_, _> = peers.chain([(self.peers.me, own_storage_id)]).collect();
            let voters = merged
                .iter()
                .filter(|(node, storage_id)| storage_id.is_some_and(|id| configuration.is_voter(**node, id)));
            state.has_caught_up = 2 * voters.count() > configuration.voters().count()
                || configuration.current_members().all(|member| merged.contains_key(&member));
        }
        if (state.fingerprint, state.has_caught_up) != before {
            self.authorizer.set_policy(state.has_caught_up.then(|| state.policy.clone()));
            self.topology.policy_exchange_due.notify_one();
        }
        result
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
    let Some(bytes) = store.metadata(metadata::ACCESS_POLICY)? else { return Ok(AccessPolicy::default()) };
    postcard::from_bytes(&bytes).map_err(|_malformed| "the stored record is malformed".into())
}
