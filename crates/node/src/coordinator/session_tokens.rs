//! Seals and opens session tokens, and keeps them small by pruning dependencies that no session needs to wait
//! for. Those are versions that are **stable**, because all primaries have seen them, and versions that were
//! lost and **abandoned**. Peers are queried only while sessions use this node.
//!
//! Two rules for session reads keep a pruned dependency satisfied. First, only complete primaries count: a
//! node that is new or has lost its disk first streams from all the others. Second, a read needs a
//! configuration at least as recent as the token's, because earlier primaries may never have had the version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::session::{Guarantees, TOKEN_BYTES_MAX, WireSessionToken};
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_storage::{Actor, ContextKey, Dependencies, ReplicaClocks, SessionState, Store};
use chinwag_topology::{Epoch, EpochTag};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::session::{ActiveSession, MissingDependencies};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerResponse, ReplicaClocksResponse};
use crate::cluster::{Peers, Topology};
use crate::metadata;
use crate::replica::stability::{StableVersions, union_clocks};

/// The pause between two stability queries for the dependencies that this node has seen.
const PAUSE: Duration = Duration::from_millis(250);
/// The timeout for fetching a node's replica clocks.
const CLOCK_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive rounds in which a query must give the same conclusion. Nodes respond at
/// different moments, between which a disk can be lost or a hint delivered.
const ROUNDS: usize = 2;

/// The session state that outlives single requests: the token key, and the stable and abandoned versions.
#[derive(Debug)]
pub(crate) struct SessionTokens {
    key: ContextKey,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    store: Arc<Store>,
    stable_versions: Arc<StableVersions>,
    abandoned: Mutex<Arc<MissingDependencies>>,
}

impl SessionTokens {
    pub(crate) fn new(
        key: ContextKey,
        peers: Arc<Peers>,
        topology: Arc<Topology>,
        store: Arc<Store>,
        stable_versions: Arc<StableVersions>,
    ) -> Self {
        // If the record is missing or unreadable, the loss is reported to clients once more.
        let stored = store
            .metadata(metadata::ABANDONED_DEPENDENCIES)
            .ok()
            .flatten()
            .and_then(|it| postcard::from_bytes(&it).ok());
        let abandoned: Arc<MissingDependencies> = stored.unwrap_or_default();
        stable_versions.add(&abandoned.versions);
        Self { key, peers, topology, store, stable_versions, abandoned: Mutex::new(abandoned) }
    }

    pub(crate) fn open(
        &self,
        &WireSessionToken { guarantees, ref sealed }: &WireSessionToken,
    ) -> Result<ActiveSession, ErrorResponse> {
        let state = if sealed.is_empty() {
            Ok(SessionState::default())
        } else {
            self.key.open_session(sealed, guarantees.into())
        };
        let cluster = self.peers.view().configuration.id().cluster_id();
        match state {
            Ok(state) if state.cluster.zip(cluster).is_none_or(|(theirs, ours)| theirs == ours) => {
                Ok(ActiveSession {
                    guarantees,
                    state: SessionState { cluster: state.cluster.or(cluster), ..state },
                })
            }
            Ok(_) | Err(_) => {
                Err(ErrorResponse::invalid("the session token is corrupt or was issued by another cluster")
                    .with_hint("start a new session"))
            }
        }
    }

    /// Prunes the dependencies that the session no longer needs to wait for, and seals the rest into a token.
    pub(crate) fn seal(&self, session: &mut ActiveSession) -> Bytes {
        let SessionState { read_dependencies: before_reads, write_dependencies: before_writes, .. } =
            &mut session.state;
        self.stable_versions.prune(before_reads);
        if session.guarantees == Guarantees::CAUSAL {
            before_writes.clone_from(before_reads);
        } else {
            self.stable_versions.prune(before_writes);
        }
        let epoch = self.peers.view().configuration.id().epoch();
        for dependencies in [before_reads, before_writes] {
            dependencies.epoch = dependencies.epoch.max(epoch);
        }
        self.key.seal_session(
            &session.state,
            session.guarantees.into(),
            session.guarantees == Guarantees::CAUSAL,
        )
    }

    /// Returns the token of a new session with monotonic reads, whose reads include `read_dependencies`.
    pub(crate) fn for_monotonic_read(&self, read_dependencies: Dependencies) -> Bytes {
        let state = SessionState { read_dependencies, ..SessionState::default() };
        self.key.seal_session(&state, Guarantees::MONOTONIC_READS.into(), false)
    }

    pub(super) fn abandoned(&self) -> Arc<MissingDependencies> {
        self.abandoned.lock().clone()
    }

    /// Queries the primaries for stable versions, forever.
    pub(crate) async fn track_stability(&self) {
        loop {
            self.stable_versions.due().await;
            sleep(PAUSE).await;
            self.stable_versions.add(&self.query_stable(&self.stable_versions.take_unstable()).await);
        }
    }

    /// Returns the dots that all primaries have seen of the actors in `dependencies`.
    async fn query_stable(&self, dependencies: &Dependencies) -> ReplicaClocks {
        let view = self.peers.view();
        let mut requests = BTreeMap::<NodeId, Vec<_>>::new();
        for (group, actor) in dependencies
            .actors()
            .filter(|(group, _)| view.primaries(*group).all(|primary| view.is_reachable(primary)))
        {
            view.primaries(group)
                .for_each(|primary| requests.entry(primary).or_default().push((group, actor)));
        }
        let mut stable = ReplicaClocks::new();
        for _ in 0..ROUNDS {
            let responses =
                join_all(requests.iter().map(|(&primary, actors)| self.fetch_clocks(&view, primary, actors)))
                    .await;
            for (actors, response) in requests.values().zip(responses) {
                let mut seen = response.map(|it| it.seen).unwrap_or_default();
                for group in actors.chunk_by(|a, b| a.0 == b.0).map(|chunk| chunk[0].0) {
                    let seen = seen.remove(&group).unwrap_or_default();
                    stable.entry(group).and_modify(|it| it.intersect(&seen)).or_insert(seen);
                }
            }
        }
        stable
    }

    /// Returns the part of `missing` that no node has or will ever have. Returns `None` if nothing is lost,
    /// or if some node cannot tell.
    pub(super) async fn find_lost(&self, mut missing: MissingDependencies) -> Option<MissingDependencies> {
        let view = self.peers.view();
        if missing.epoch <= view.configuration.id().epoch() {
            missing.epoch = 0;
        }
        let members: BTreeSet<_> = view.configuration.current_members().chain(view.reachable()).collect();
        let actors = missing
            .versions
            .iter()
            .flat_map(|(&group, dots)| dots.runs().map(move |(first, _)| (group, first.actor)));
        let actors: Vec<_> = actors.collect();
        for _ in 0..ROUNDS {
            if missing.is_empty() || !members.iter().all(|&it| view.is_reachable(it)) {
                return None;
            }
            let mut responses: FuturesUnordered<_> =
                members.iter().map(|&node| self.fetch_clocks(&view, node, &actors)).collect();
            while !missing.is_empty()
                && let Some(response) = responses.next().await
            {
                for (group, seen) in response.filter(|it| it.is_complete)?.seen {
                    missing.versions.entry(group).or_default().subtract(&seen);
                }
            }
        }
        Some(missing).filter(|it| !it.is_empty())
    }

    async fn fetch_clocks(
        &self,
        view: &ClusterView,
        node: NodeId,
        actors: &[(ReplicaGroup, Actor)],
    ) -> Option<ReplicaClocksResponse> {
        let epoch_tag = view.configuration.id().epoch_tag();
        let fetch = async {
            if node != self.peers.me {
                let rpc = self.topology.replica_rpc();
                return rpc.fetch_replica_clocks(node, epoch_tag, actors.to_vec()).await.ok();
            }
            let PeerResponse::ReplicaClocks(clocks) = self.handle_replica_clocks(epoch_tag, actors).await
            else {
                return None;
            };
            Some(clocks)
        };
        timeout(CLOCK_REQUEST_TIMEOUT, fetch).await.ok()?
    }

    /// Handles a request for replica clocks. Responds once everything that the clocks cover is durable.
    pub(crate) async fn handle_replica_clocks(
        &self,
        epoch_tag: EpochTag,
        actors: &[(ReplicaGroup, Actor)],
    ) -> PeerResponse {
        if epoch_tag != self.peers.view().configuration.id().epoch_tag() {
            return PeerResponse::EpochMismatch;
        }
        let (seen, is_complete) = self.store.clocks_of(actors);
        let clocks =
            ReplicaClocksResponse { seen, is_complete: is_complete && self.store.backlogs().is_empty() };
        match self.store.barrier().await {
            Ok(()) => PeerResponse::ReplicaClocks(clocks),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Tells all reachable nodes to abandon the `lost` dependencies. A node that misses the message keeps
    /// reporting the loss.
    pub(super) async fn abandon_everywhere(&self, lost: &MissingDependencies) {
        let view = self.peers.view();
        let others = view.reachable().filter(|&it| it != self.peers.me);
        self.abandon(lost.versions.clone(), lost.epoch);
        join_all(others.map(|peer| {
            timeout(
                CLOCK_REQUEST_TIMEOUT,
                self.peers.abandon_versions(peer, lost.versions.clone(), lost.epoch),
            )
        }))
        .await;
        self.store.barrier().await.ok();
    }

    /// Stops all sessions from waiting for `versions`, and for any configuration up to `epoch`.
    pub(crate) fn abandon(&self, versions: ReplicaClocks, epoch: Epoch) {
        let lost = MissingDependencies { versions, epoch };
        let mut abandoned = self.abandoned.lock();
        tracing::warn!(lost = %lost.describe(), "an operator accepted the data loss; sessions no longer \
            wait for the lost writes");
        self.stable_versions.add(&lost.versions);
        let abandoned = Arc::make_mut(&mut abandoned);
        union_clocks(&mut abandoned.versions, &lost.versions);
        abandoned.epoch = abandoned.epoch.max(epoch);
        if let Err(error) =
            self.store.put_metadata(metadata::ABANDONED_DEPENDENCIES, &metadata::encode(abandoned))
        {
            tracing::warn!(%error, "failed to record on disk that an operator accepted the data loss; \
                the loss will be reported \
                again after a restart");
        }
    }
}

/// Fails if a session token of `bytes` bytes exceeds the size limit.
pub(crate) fn check_token_size(bytes: usize) -> Result<(), ErrorResponse> {
    if bytes <= TOKEN_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the session token would grow to {bytes} bytes, which exceeds the limit of {TOKEN_BYTES_MAX} \
         bytes"
    );
    Err(ErrorResponse::new(ErrorCode::TokenTooLarge, message).with_hint(
        "the token shrinks when all replicas are up to date; retry when all nodes are up, or start a new \
         session",
    ))
}
