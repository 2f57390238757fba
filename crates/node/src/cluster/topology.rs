//! Cluster topology: this node learns decided configurations, persists them, and reports its progress under
//! the newest one.
//!
//! A configuration takes effect as soon as it is learned, and its write to disk has been submitted by then.
//! Batches become durable in order, so nothing is acknowledged or reported under a configuration before that
//! configuration is durable.
//!
//! Reading order: the `chinwag-topology` crate (the rules), this module, `propose`, `init` (the creation of a
//! cluster), `lifecycle` (startup and decommission), and `controller` (automatic joins and rebalancing). `acceptors`
//! decides when this node may vote on registers, `rollback` detects a rolled-back data directory, and
//! `lost_directory` a lost one. `other_clusters` keeps clusters with the same secret apart, and `migration` holds back a node
//! whose cluster comes from an old release.

mod acceptors;
mod controller;
mod dissemination;
mod init;
mod lifecycle;
mod lost_directory;
mod migration;
pub(crate) mod other_clusters;
mod persist;
mod propose;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use acceptors::AcceptorTracker;
pub(crate) use acceptors::PendingAcceptor;
use chinwag_membership::{Name, NodeId};
use chinwag_safety::without_rule;
use chinwag_storage::{AdmissionError, Store, WriteError};
use chinwag_topology::{
    ClusterConfiguration, ConfigurationId, NodeReport, NodeReports, ReplicaGroup, RingStatus, StorageId,
    VoterState,
};
use dissemination::Dissemination;
use futures_util::future::join_all;
pub(crate) use lifecycle::run;
pub(crate) use lost_directory::LOST_PARTITIONS_HINT;
use lost_directory::LostDirectory;
pub(crate) use migration::check_migrated;
use other_clusters::OtherClusters;
use parking_lot::Mutex;
pub(crate) use persist::{check_buckets, persist_configuration};
pub(crate) use propose::{ProposalFn, explain_no_majority};
use rollback::RollbackDetector;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::view::ClusterView;
use super::wire::{PeerRequest, PeerResponse};
use super::{CallKind, Peers};
use crate::config::Config;
use crate::context::{NodeContext, NodeFailure};
use crate::transport::endpoint::Endpoint;

/// The timeout of configuration sync and vote requests.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// This node must reject a strict read, because it may have missed a configuration while it was down.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node's cluster configuration may be out of date: the node has not reached a majority of the voters \
     since it started"
)]
pub(crate) struct NotServingError;

/// This node's part in the agreed cluster configuration: its votes on the next configuration, its progress
/// under the current one, and its acceptor status for registers.
#[derive(Debug)]
pub(crate) struct Topology {
    /// Cancelled once this node has left or was removed, and holds no more data.
    pub(crate) decommissioned: CancellationToken,
    /// Cancelled once the cluster needs no migration.
    migrated: CancellationToken,
    /// Notified when the view changes, for the task that replicates the access policy.
    pub(super) policy_exchange_due: Notify,
    /// The peers with which configurations are decided. Their view holds the newest configuration.
    pub(crate) peers: Arc<Peers>,
    me: NodeId,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    /// The local store, which persists the voter state and knows the progress of each move.
    store: Arc<Store>,
    voter_state: Mutex<VoterState>,
    /// Whether this node has verified, since its start, that it missed no decided configuration.
    is_confirmed: AtomicBool,
    /// The round of this node's last ballot. The lock is held during a proposal, so that the node does not
    /// preempt its own ballot.
    round: tokio::sync::Mutex<u64>,
    /// For each peer, whether the last catch-up succeeded. The inner lock is held during a catch-up, so
    /// concurrent requests share one.
    catching_up: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Option<bool>>>>>,
    /// The peers whose configuration has diverged from this node's. Each is logged only once.
    diverged_peers: Mutex<BTreeSet<NodeId>>,
    /// The reason why this node cannot make progress with a move.
    move_blocker: Mutex<Option<String>>,
    acceptors: AcceptorTracker,
    rollback: RollbackDetector,
    other_clusters: OtherClusters,
    endpoints: [Endpoint; 2],
    /// Held while this node checks that it may create a cluster, and creates one.
    initializing: tokio::sync::Mutex<()>,
    lost_directory: LostDirectory,
    dissemination: Dissemination,
    reconcile_due: Notify,
}

impl Topology {
    /// Creates the topology from the `voter_state` and the `lost_replicas` that were loaded from `store`.
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        peers: Arc<Peers>,
        store: Arc<Store>,
        (voter_state, lost_replicas): (VoterState, BTreeSet<ReplicaGroup>),
        endpoints: [Endpoint; 2],
    ) -> Self {
        let me = peers.me;
        let is_confirmed = AtomicBool::new(voter_state.configuration.current_members().eq([me]));
        let configuration = voter_state.configuration.clone();
        let topology = Self {
            decommissioned: CancellationToken::new(),
            migrated: CancellationToken::new(),
            policy_exchange_due: Notify::new(),
            voter_state: Mutex::new(voter_state),
            is_confirmed,
            round: tokio::sync::Mutex::default(),
            catching_up: Mutex::default(),
            diverged_peers: Mutex::default(),
            move_blocker: Mutex::default(),
            acceptors: AcceptorTracker::new(&store),
            rollback: RollbackDetector::new(&store),
            other_clusters: OtherClusters::default(),
            endpoints,
            initializing: tokio::sync::Mutex::default(),
            lost_directory: LostDirectory::new(lost_replicas),
            dissemination: Dissemination::default(),
            reconcile_due: Notify::new(),
            peers,
            me,
            config,
            context,
            store,
        };
        topology.track_migration(&configuration);
        topology
    }

    /// Wakes the lifecycle, state transfer, rollback detection and access policy tasks.
    pub(crate) fn wake(&self) {
        self.reconcile_due.notify_one();
        self.acceptors.due.notify_one();
        self.rollback.due.notify_one();
        self.policy_exchange_due.notify_one();
    }

    /// Returns the id of this node's data directory.
    pub(super) fn storage_id(&self) -> StorageId {
        self.voter_state.lock().storage_id
    }

    /// Skips the checks for a missed configuration and for a rolled-back data directory. Neither is possible
    /// at the first start of a cluster that starts already formed.
    pub(crate) fn skip_startup_checks(&self) {
        self.is_confirmed.store(true, Relaxed);
        self.rule_out_rollback();
    }

    /// Replaces the view with the result of `next`, and wakes the tasks that depend on the view.
    pub(super) fn update_view(&self, next: impl FnOnce(&ClusterView) -> ClusterView) -> Arc<ClusterView> {
        let view = self.peers.update_view(next);
        self.wake();
        view
    }

    /// Returns true once this node has verified that it missed no configuration, such as its own removal,
    /// while it was down.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Relaxed)
    }

    /// Returns whether this node's replica of `group` is complete enough to serve reads, or the reason why
    /// the read must be rejected.
    pub(crate) fn is_complete(
        &self,
        view: &ClusterView,
        group: ReplicaGroup,
        is_strict: bool,
    ) -> Result<bool, NotServingError> {
        without_rule!(ConfirmOnStartup, let is_strict = false);
        if is_strict && !self.is_confirmed() {
            return Err(NotServingError);
        }
        without_rule!(CountSyncedOnly, return Ok(true));
        Ok(self.store.synced_epoch(group).is_some() || !view.is_primary(group, self.me))
    }

    /// Returns the replica groups that this node owns and must still sync with all other primaries. The value
    /// says whether the local replica was complete before.
    pub(crate) fn incoming_groups(&self, view: &ClusterView) -> BTreeMap<ReplicaGroup, bool> {
        let mut incoming = BTreeMap::new();
        for (group, placement) in view
            .configuration
            .placements()
            .filter(|(group, placement)| placement.contains(self.me) && view.must_keep(*group, self.me))
        {
            let stays = placement.replicas().contains(&self.me);
            without_rule!(ResyncRetained, let stays = false);
            let synced_epoch = self.store.synced_epoch(group);
            if synced_epoch.is_none_or(|epoch| stays && epoch < placement.move_epoch()) {
                incoming.insert(group, synced_epoch.is_some());
            }
        }
        incoming
    }

    /// Returns the replica groups of which this node has data but which it does not own.
    pub(crate) fn outgoing_groups(&self, view: &ClusterView) -> Vec<ReplicaGroup> {
        self.store.stored_groups().into_iter().filter(|&group| !view.must_keep(group, self.me)).collect()
    }

    /// Returns this node's report of its state. Parts of that state may not be durable yet.
    pub(crate) fn own_report(&self) -> NodeReport {
        let voter_state = self.voter_state.lock();
        let view = self.peers.view();
        let placement = &self.config.placement;
        NodeReport {
            storage_id: voter_state.storage_id,
            configuration_id: view.configuration.id().clone(),
            has_accepted: voter_state.accepted().is_some(),
            zone: placement.zone.clone(),
            weight: placement.weight,
            joins_manually: placement.joins_manually,
            incoming: self.incoming_groups(&view),
            acceptor_statuses: self.reported_statuses(&voter_state),
            outgoing: count_partitions(self.outgoing_groups(&view)),
            keys: self.store.len(),
            hints: self.store.backlogs().iter().map(|it| it.hints).sum(),
            problem: self.problem(),
            supported_version: self.peers.supported_version,
            rejects_writes: self.store.admit().is_err_and(|error| error != AdmissionError::Busy),
            lost_replicas: self.lost_replicas(),
        }
    }

    /// See [`NodeReport::problem`].
    fn problem(&self) -> Option<String> {
        let corruption = self.store.last_corruption().map(|last| {
            let count = self.store.counters().corrupt_records;
            format!(
                "found corrupt data on its disk ({count} so far; most recently: {last}). Any lost records are \
                 copied from other replicas automatically. Check the disk"
            )
        });
        let blocker = match self.store.admit() {
            Err(reason) => Some(format!("rejects writes: {reason}. {}", waiting_removals(&self.config.name))),
            Ok(()) => self
                .move_blocker
                .lock()
                .as_ref()
                .map(|reason| format!("cannot finish moving its partitions: {reason}")),
        };
        corruption.into_iter().chain(blocker).reduce(|first, second| format!("{first}. It also {second}"))
    }

    /// Sets the reason why this node cannot make progress with a move, for its reports. `None` clears the
    /// reason.
    pub(crate) fn set_move_blocker(&self, reason: Option<String>) {
        *self.move_blocker.lock() = reason;
    }

    /// Adopts and persists a decided configuration, if it supersedes the current one.
    fn learn(&self, decided: &Arc<ClusterConfiguration>) -> Result<(), WriteError> {
        let mut voter_state = self.voter_state.lock();
        let Some(learned) = voter_state.after_learning(decided, self.me) else { return Ok(()) };
        let before = voter_state.configuration.clone();
        let version = decided.id();
        let is_first = version.cluster_id() != before.id().cluster_id();
        if is_first {
            if let Err(error) = check_buckets(&self.config, &self.store, &before, decided) {
                self.context.fail(NodeFailure::Rejected { reason: error.to_string(), hint: error.hint() });
                return Ok(());
            }
            tracing::info!(
                replication_factor = %decided.default_replication_factor(),
                "this node belongs to cluster {:016x}",
                version.cluster_id().unwrap_or_default()
            );
        }
        self.record_lost_replicas(&before, &learned)?;
        persist_configuration(&self.store, self.me, &before, &learned)?;
        *voter_state = learned;
        self.update_view(|view| view.with_configuration(decided.clone()));
        if is_first {
            self.name_cluster_in_handshakes();
        }
        self.disseminate();
        self.track_migration(decided);
        log_changes(&before, decided);
        Ok(())
    }

    /// Handles a configuration sync request. Responds once everything in the report is durable.
    pub(crate) async fn handle_sync_configuration(
        &self,
        theirs: &ConfigurationId,
        configuration: Option<Arc<ClusterConfiguration>>,
    ) -> PeerResponse {
        if let Some(Err(error)) = configuration.map(|it| self.learn(&it)) {
            return PeerResponse::Failed(error.to_string());
        }
        let report = Box::new(self.own_report());
        let own = self.peers.view().configuration.clone();
        let configuration = Some(own).filter(|own| may_be_newer(own.id(), theirs));
        without_rule!(
            PersistBeforeReport,
            return PeerResponse::ConfigurationSynced { member: self.me, report, configuration }
        );
        match self.store.barrier().await {
            Ok(()) => PeerResponse::ConfigurationSynced { member: self.me, report, configuration },
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Syncs configurations with the node at `address`, so that both have the newer one. Returns that node's
    /// id and report.
    async fn sync_configuration_at(
        &self,
        kind: CallKind,
        address: SocketAddr,
    ) -> Option<(NodeId, NodeReport)> {
        let mut offer = None;
        loop {
            let version = self.peers.view().configuration.id().clone();
            let is_last = offer.is_some();
            let request = PeerRequest::SyncConfiguration { version, configuration: offer };
            let response = self.peers.call_as(kind, address, &request).await.ok()?;
            let PeerResponse::ConfigurationSynced { member: node, report, configuration } = response else {
                return None;
            };
            configuration.as_ref().map(|it| self.learn(it)).transpose().ok()?;
            let own = self.peers.view().configuration.clone();
            if is_last || !may_be_newer(own.id(), &report.configuration_id) {
                if has_diverged(own.id(), &report.configuration_id) && self.diverged_peers.lock().insert(node)
                {
                    tracing::warn!(
                        %address,
                        conflicting_epoch = own.id().conflicting_epoch(&report.configuration_id),
                        hint = "run `chinwag cluster status` to compare the clusters",
                        "peer belongs to a different cluster"
                    );
                }
                let supported_version = self.peers.supported_version_at(address)?;
                self.reject_rolling_migration(node, supported_version);
                return Some((node, NodeReport { supported_version, ..*report }));
            }
            self.store.barrier().await.ok()?;
            offer = Some(own);
        }
    }

    /// Syncs configurations with `node`, which may be this node, and returns its report. Returns `None` on
    /// failure or timeout.
    async fn sync_configuration(&self, node: NodeId) -> Option<NodeReport> {
        let sync = async {
            if node == self.me {
                let report = self.own_report();
                return self.store.barrier().await.ok().map(|()| report);
            }
            let (responder, report) =
                self.sync_configuration_at(CallKind::Request, self.peers.view().address(node)?).await?;
            let rejects_writes = report.problem.is_some() && self.peers.rejects_writes(node).await;
            let has_incomplete_replica = report.incoming.values().any(|was_complete| !was_complete);
            let lost_replicas = if has_incomplete_replica {
                self.peers.lost_replicas(node).await.ok()?
            } else {
                BTreeSet::new()
            };
            (responder == node).then_some(NodeReport { rejects_writes, lost_replicas, ..report })
        };
        timeout(RPC_TIMEOUT, sync).await.ok()?
    }

    /// Syncs configurations concurrently with all reachable nodes in `members`, and returns their reports.
    pub(crate) async fn collect_reports(&self, members: BTreeSet<NodeId>) -> NodeReports {
        let view = self.peers.view();
        let reachable = members.into_iter().filter(|&it| view.is_reachable(it));
        let syncs = reachable.map(|node| async move { Some((node, self.sync_configuration(node).await?)) });
        join_all(syncs).await.into_iter().flatten().collect()
    }

    /// Collects reports from all reachable nodes, and starts again if this node's configuration changes
    /// meanwhile. Returns the view and the reports.
    pub(crate) async fn collect_all_reports(&self) -> (Arc<ClusterView>, NodeReports) {
        loop {
            let view = self.peers.view();
            let reports = self.collect_reports(view.reachable().collect()).await;
            if self.peers.view().configuration.id() == view.configuration.id() {
                return (view, reports);
            }
        }
    }

    /// Brings this node or `node`, whichever is behind, up to the newer configuration. Returns true if both
    /// then have the same one.
    pub(crate) async fn catch_up(&self, node: NodeId) -> bool {
        let shared = self.catching_up.lock().entry(node).or_default().clone();
        let is_running = shared.try_lock().is_err();
        let mut outcome = shared.lock().await;
        // A sync leaves no outcome if its caller is cancelled.
        if is_running && let Some(agree) = *outcome {
            return agree;
        }
        *outcome = None;
        let report = self.sync_configuration(node).await;
        *outcome.insert(
            report.is_some_and(|report| report.configuration_id == *self.peers.view().configuration.id()),
        )
    }
}

/// Returns true if a node at version `theirs` may need the configuration with version `own`.
fn may_be_newer(own: &ConfigurationId, theirs: &ConfigurationId) -> bool {
    own.epoch() > 0 && own != theirs && !theirs.descends_from(own)
}

/// Returns true if both nodes have a configuration and neither configuration descends from the other.
pub(crate) fn has_diverged(own: &ConfigurationId, theirs: &ConfigurationId) -> bool {
    let both_know = *own != ConfigurationId::default() && *theirs != ConfigurationId::default();
    both_know && own != theirs && !own.descends_from(theirs) && !theirs.descends_from(own)
}

/// Counts the partitions of `groups`. A partition has one replica group for each replication factor.
pub(crate) fn count_partitions(groups: impl IntoIterator<Item = ReplicaGroup>) -> u64 {
    BTreeSet::from_iter(groups.into_iter().map(|it| it.partition)).len() as u64
}

/// Logs the differences between two configurations for the operator.
fn log_changes(before: &ClusterConfiguration, after: &ClusterConfiguration) {
    let epoch = after.id().epoch();
    for (_, node) in
        after.members().iter().filter(|(id, entry)| before.ring_status(**id) != Some(entry.status))
    {
        let what = match node.status {
            RingStatus::Active => "is a member of the ring",
            RingStatus::Leaving => "is being decommissioned",
            RingStatus::Left | RingStatus::Removed if before.members().is_empty() => continue,
            RingStatus::Left => "has been decommissioned",
            RingStatus::Removed => "was removed from the ring",
        };
        tracing::info!(epoch, "{} {what}", node.name);
    }
    if after.version() != before.version() && before.id().epoch() > 0 {
        tracing::info!(epoch, "the cluster has version {}", after.version());
    }
    match (before.is_rebalancing(), after.is_rebalancing()) {
        (false, true) => tracing::info!(epoch, "streaming partitions to their new owners"),
        (true, false) => tracing::info!(epoch, "no rebalance is in progress"),
        (false, false) | (true, true) => {}
    }
}

/// Returns a sentence about the data that stays on disk while the replica `node` is down or rejects writes.
pub(crate) fn waiting_removals(node: &Name) -> String {
    format!("The other replicas wait for {node} before they remove tombstones and expired typed values")
}
