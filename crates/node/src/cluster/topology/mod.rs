//! This member's end of the chain of configurations: learns them, keeps them, and says how it stands under the newest.
//!
//! A configuration counts from the moment it is learned, and is on its way to the disk by then. Batches become durable in
//! order, so whatever is acknowledged or reported under it waits for it.
//!
//! Reading order: `voter` (the rules of voting), this file, `propose`, `lifecycle` (what each member does unasked), `controller`.
//! For registers: `acceptors` (when this member may vote on them) and `rollback`. For a cluster that was bootstrapped
//! twice: `survivors`.

mod acceptors;
mod controller;
mod lifecycle;
mod persist;
mod propose;
mod rollback;
pub(crate) mod survivors;
mod voter;

pub(crate) use acceptors::PendingAcceptor;
pub(crate) use lifecycle::run;
pub(crate) use persist::{check_buckets, persist_configuration};
pub(crate) use propose::explain_no_majority;
pub(crate) use voter::VoterState;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_membership::topology::{
    ClusterConfiguration, ConfigurationId, NodeReport, NodeReports, ReplicaGroup, RingStatus, TopologyRule,
};
use chinwag_merkle::TreeId;
use chinwag_storage::{Store, WriteError};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Cluster;
use super::view::ClusterView;
use super::wire::{PeerRequest, PeerResponse};
use crate::context::NodeFailure;
use crate::key_location::to_tree_id;
use acceptors::AcceptorTracker;
use rollback::RollbackDetector;

/// Who has not answered a greeting or given a vote by then is done without.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// What a member keeps of the chain.
#[derive(Debug)]
pub(super) struct TopologyState {
    voter_state: Mutex<VoterState>,
    /// Whether it has made sure, since its start, that it missed no decision.
    is_confirmed: AtomicBool,
    /// The round of its last ballot. Held while it proposes, so that it does not outbid itself.
    round: tokio::sync::Mutex<u64>,
    /// Whether the last catching up with a member succeeded. Held during the next, which all requests share that need it.
    catching_up: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<bool>>>>,
    /// Those that follow another chain, so that each is spoken of once.
    diverged_peers: Mutex<BTreeSet<NodeId>>,
    /// See [`NodeReport::problem`].
    trouble: Mutex<Option<String>>,
    acceptors: AcceptorTracker,
    rollback: RollbackDetector,
    /// Notified when a peer turns out to follow another cluster.
    other_cluster_seen: Notify,
    dissemination_due: Notify,
    reconcile_due: Notify,
}

impl TopologyState {
    pub(super) fn new(voter_state: VoterState, me: NodeId, store: &Store) -> Self {
        let is_confirmed = AtomicBool::new(voter_state.configuration.current_members().eq([me]));
        Self {
            voter_state: Mutex::new(voter_state),
            is_confirmed,
            round: tokio::sync::Mutex::default(),
            catching_up: Mutex::default(),
            diverged_peers: Mutex::default(),
            trouble: Mutex::default(),
            acceptors: AcceptorTracker::new(store),
            rollback: RollbackDetector::new(store),
            other_cluster_seen: Notify::new(),
            dissemination_due: Notify::new(),
            reconcile_due: Notify::new(),
        }
    }

    /// Has the member look at its duties now.
    pub(super) fn wake(&self) {
        self.reconcile_due.notify_one();
        self.acceptors.due.notify_one();
        self.rollback.due.notify_one();
    }

    /// Has the member spread its configuration.
    pub(super) fn disseminate(&self) {
        self.dissemination_due.notify_one();
    }
}

impl Cluster {
    /// Whether this member knows that it was not removed while it was away.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.topology.is_confirmed.load(Relaxed)
    }

    /// Whether what this member holds of a tree is all that a read expects of it, or why a strict read is refused.
    pub(crate) fn is_complete(
        &self,
        view: &ClusterView,
        group: TreeId,
        is_strict: bool,
    ) -> Result<bool, String> {
        view.check_no_survivors().map_err(|error| error.message)?;
        if is_strict && !self.is_confirmed() && !TopologyRule::ConfirmOnStartup.is_disabled() {
            return Err("it has not reached a majority of the voters since its start".to_owned());
        }
        Ok(self.store.synced_epoch(group).is_some()
            || !view.is_primary(group, self.me)
            || TopologyRule::CountSyncedOnly.is_disabled())
    }

    /// What this member owns and has yet to compare with all other owners, each with whether its copy was complete before.
    pub(crate) fn incoming_groups(&self, view: &ClusterView) -> BTreeMap<ReplicaGroup, bool> {
        let mut incoming = BTreeMap::new();
        for (group, placement) in
            view.configuration.placements().filter(|(group, _)| view.must_keep(to_tree_id(*group), self.me))
        {
            let stays =
                placement.replicas().contains(&self.me) && !TopologyRule::ResyncRetained.is_disabled();
            let synced_epoch = self.store.synced_epoch(to_tree_id(group));
            if synced_epoch.is_none_or(|epoch| stays && epoch < placement.move_epoch()) {
                incoming.insert(group, synced_epoch.is_some());
            }
        }
        incoming
    }

    /// What this member keeps anything of and does not own.
    pub(crate) fn outgoing_groups(&self, view: &ClusterView) -> Vec<TreeId> {
        self.store.stored_groups().into_iter().filter(|&group| !view.must_keep(group, self.me)).collect()
    }

    /// How this member stands. Not all of it may be durable yet.
    pub(crate) fn own_report(&self) -> NodeReport {
        let (voter_state, view, placement) =
            (self.topology.voter_state.lock(), self.view(), &self.config.placement);
        NodeReport {
            storage_id: voter_state.storage_id,
            configuration_id: view.configuration.id().clone(),
            has_accepted: voter_state.accepted().is_some(),
            zone: placement.zone.clone(),
            weight: placement.weight,
            joins_manually: placement.joins_manually,
            incoming: self.incoming_groups(&view),
            acceptor_statuses: self.reported_statuses(&voter_state),
            outgoing: self.outgoing_groups(&view).len() as u64,
            keys: self.store.len(),
            hints: self.store.backlogs().iter().map(|it| it.hints).sum(),
            problem: self.trouble(),
        }
    }

    /// See [`NodeReport::problem`].
    fn trouble(&self) -> Option<String> {
        let corruption = self.store.last_corruption().map(|last| {
            let count = self.store.counters().corrupt_records;
            format!(
                "found corrupt data on its disk ({count} so far; most recently: {last}). Any lost records are \
                 copied from other replicas automatically. Check the disk"
            )
        });
        let obstacle = self
            .store
            .admit()
            .err()
            .map(|it| it.to_string())
            .or_else(|| self.topology.trouble.lock().clone());
        let obstacle = obstacle.map(|reason| format!("holds moves up: {reason}"));
        corruption.into_iter().chain(obstacle).reduce(|first, second| format!("{first}. It also {second}"))
    }

    /// Notes for its reports why this member gets no further with a move, or that it does.
    pub(crate) fn set_move_blocker(&self, reason: Option<String>) {
        *self.topology.trouble.lock() = reason;
    }

    /// Goes by a decided configuration from now on, if it is news.
    fn learn(&self, decided: &Arc<ClusterConfiguration>) -> Result<(), WriteError> {
        let mut voter_state = self.topology.voter_state.lock();
        let Some(learned) = voter_state.after_learning(decided, self.me) else { return Ok(()) };
        let (before, version) = (voter_state.configuration.clone(), decided.id());
        if version.cluster_id() != before.id().cluster_id() {
            if let Err(reason) = check_buckets(&self.config, &self.store, &before, decided) {
                self.context.fail(NodeFailure::Rejected(reason));
                return Ok(());
            }
            tracing::info!("follows the cluster {:016x}", version.cluster_id().unwrap_or_default());
        }
        persist_configuration(&self.store, self.me, &before, &learned)?;
        *voter_state = learned;
        self.update_view(|view| view.with_configuration(decided.clone()));
        self.topology.disseminate();
        log_changes(&before, decided);
        Ok(())
    }

    /// Answers a greeting, once all that it says is durable.
    pub(crate) async fn handle_sync_configuration(
        &self,
        theirs: &ConfigurationId,
        configuration: Option<Arc<ClusterConfiguration>>,
    ) -> PeerResponse {
        if let Some(Err(error)) = configuration.map(|it| self.learn(&it)) {
            return PeerResponse::Failed(error.to_string());
        }
        self.notice_other_cluster(theirs);
        let (report, own) = (Box::new(self.own_report()), self.view().configuration.clone());
        let configuration = Some(own).filter(|own| may_be_newer(own.id(), theirs));
        let durable =
            if TopologyRule::SyncReport.is_disabled() { Ok(()) } else { self.store.barrier().await };
        match durable {
            Ok(()) => PeerResponse::ConfigurationSynced { member: self.me, report, configuration },
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Compares configurations with whoever is at `address`, so that both have the newer; who it is, and how it stands then.
    async fn sync_configuration_at(&self, address: SocketAddr) -> Option<(NodeId, NodeReport)> {
        let mut offer = None;
        loop {
            let (version, is_last) = (self.view().configuration.id().clone(), offer.is_some());
            let response = self
                .call(address, &PeerRequest::SyncConfiguration { version, configuration: offer })
                .await
                .ok()?;
            let PeerResponse::ConfigurationSynced { member: node, report, configuration } = response else {
                return None;
            };
            configuration.as_ref().map(|it| self.learn(it)).transpose().ok()?;
            self.check_for_survivor(node, &report, configuration.as_deref());
            let own = self.view().configuration.clone();
            if is_last || !may_be_newer(own.id(), &report.configuration_id) {
                if has_diverged(own.id(), &report.configuration_id)
                    && self.topology.diverged_peers.lock().insert(node)
                {
                    tracing::warn!(%address, "a member follows another cluster: see `chinwag status`");
                }
                return Some((node, *report));
            }
            self.store.barrier().await.ok()?;
            offer = Some(own);
        }
    }

    /// The same with a member, which may be this one; `None` if it does not answer in time.
    async fn sync_configuration(&self, node: NodeId) -> Option<NodeReport> {
        let sync = async {
            if node == self.me {
                let report = self.own_report();
                return self.store.barrier().await.ok().map(|()| report);
            }
            let (responder, report) = self.sync_configuration_at(self.view().address(node)?).await?;
            (responder == node).then_some(report)
        };
        timeout(RPC_TIMEOUT, sync).await.ok()?
    }

    /// Greets those of `members` that can be reached, all at once.
    pub(crate) async fn collect_reports(&self, members: BTreeSet<NodeId>) -> NodeReports {
        let view = self.view();
        let reachable = members.into_iter().filter(|&it| view.is_reachable(it));
        let syncs = reachable.map(|node| async move { Some((node, self.sync_configuration(node).await?)) });
        join_all(syncs).await.into_iter().flatten().collect()
    }

    /// Greets everybody who can be reached, until all have answered under one configuration; that one, and what they said.
    pub(crate) async fn collect_all_reports(&self) -> (Arc<ClusterView>, NodeReports) {
        loop {
            let view = self.view();
            let reports = self.collect_reports(view.reachable().collect()).await;
            if self.view().configuration.id() == view.configuration.id() {
                return (view, reports);
            }
        }
    }

    /// Has this member or the other, whichever is behind, learn the newer configuration; whether they then agree.
    pub(crate) async fn catch_up(&self, node: NodeId) -> bool {
        let shared = self.topology.catching_up.lock().entry(node).or_default().clone();
        let Ok(mut agree) = shared.try_lock() else { return *shared.lock().await };
        *agree = self
            .sync_configuration(node)
            .await
            .is_some_and(|report| report.configuration_id == *self.view().configuration.id());
        *agree
    }
}

/// Whether a member at `theirs` could have use for the configuration at `own`.
fn may_be_newer(own: &ConfigurationId, theirs: &ConfigurationId) -> bool {
    own.epoch() > 0 && own != theirs && !theirs.descends_from(own)
}

/// Whether both know of a cluster, and neither will ever follow the other.
pub(crate) fn has_diverged(own: &ConfigurationId, theirs: &ConfigurationId) -> bool {
    let both_know = *own != ConfigurationId::default() && *theirs != ConfigurationId::default();
    both_know && own != theirs && !own.descends_from(theirs) && !theirs.descends_from(own)
}

/// Tells the operator what was decided.
fn log_changes(before: &ClusterConfiguration, after: &ClusterConfiguration) {
    let epoch = after.id().epoch();
    for (_, node) in
        after.members().iter().filter(|(id, entry)| before.ring_status(**id) != Some(entry.status))
    {
        let what = match node.status {
            RingStatus::Active => "is a member",
            RingStatus::Leaving => "is leaving",
            RingStatus::Left | RingStatus::Removed if before.members().is_empty() => continue,
            RingStatus::Left => "has handed over and is no member any more",
            RingStatus::Removed => "was removed",
        };
        tracing::info!(epoch, "{} {what}", node.name);
    }
    if after.phase() != before.phase() {
        tracing::info!(epoch, "{}", after.phase());
    }
}
