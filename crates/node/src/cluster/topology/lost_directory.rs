//! The state of a member that has lost its data directory.
//!
//! A node learns of that loss from a configuration that lists its name with another directory. Its replicas are then
//! *lost* until ownership handoff has copied each from a replica that has the data. If all replicas of a partition are
//! lost, so is the partition: it serves requests again once an old directory returns, or an operator accepts the loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_safety::without_rule;
use chinwag_storage::WriteError;
use chinwag_topology::{ClusterConfiguration, ReplicaGroup, VoterState};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Topology, count_partitions};
use crate::metadata;

/// The remedy for lost partitions.
pub(crate) const LOST_PARTITIONS_HINT: &str = "stop the nodes, and start them with their old data directories; \
    check --data and the volumes. If those directories are gone, accept the loss with `chinwag cluster recover \
    --partitions`, and then restore a backup with `chinwag cluster restore`";

/// The pause between two surveys of the other replicas during a recovery.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of this member's recovery from a lost data directory.
#[derive(Debug)]
pub(super) struct LostDirectory {
    state: Mutex<RecoveryState>,
    /// Notified when the lost replicas have changed.
    changed: Notify,
}

#[derive(Debug, Default)]
struct RecoveryState {
    /// The replica groups that this node has not copied yet. This set is persisted.
    replicas: BTreeSet<ReplicaGroup>,
    /// The replica groups among `replicas` that all other replicas have lost too.
    lost_everywhere: BTreeSet<ReplicaGroup>,
    /// See [`ClusterConfiguration::can_restore_votes`]. The next member must not lose its directory meanwhile.
    is_restoring_votes: bool,
    /// The replica groups whose registers this node has yet to [copy](ClusterConfiguration::register_copy_sources), with their sources.
    uncopied_registers: BTreeMap<ReplicaGroup, NodeId>,
    copied_registers: BTreeSet<ReplicaGroup>,
}

impl RecoveryState {
    /// Returns the number of partitions that this node has yet to copy, and that another replica may have.
    fn missing_partitions(&self) -> u64 {
        count_partitions(self.replicas.difference(&self.lost_everywhere).copied())
    }
}

impl LostDirectory {
    pub(super) fn new(replicas: BTreeSet<ReplicaGroup>) -> Self {
        let is_restoring_votes = !replicas.is_empty();
        let state = RecoveryState { replicas, is_restoring_votes, ..RecoveryState::default() };
        Self { state: state.into(), changed: Notify::new() }
    }
}

impl Topology {
    /// Returns the replica groups that this node has lost with its data directory, and has not copied since.
    pub(crate) fn lost_replicas(&self) -> BTreeSet<ReplicaGroup> {
        self.lost_directory.state.lock().replicas.clone()
    }

    /// Returns true if `group` is among the [lost replicas](Self::lost_replicas).
    pub(crate) fn has_lost_replica(&self, group: ReplicaGroup) -> bool {
        self.lost_directory.state.lock().replicas.contains(&group)
    }

    /// Fails if all replicas of `group` are known to be lost. A write would vanish when the old directories return.
    pub(crate) fn check_not_lost(&self, group: ReplicaGroup) -> Result<(), ErrorResponse> {
        if !self.lost_directory.state.lock().lost_everywhere.contains(&group) {
            return Ok(());
        }
        let partition = group.partition;
        let message =
            format!("partition {partition} is lost: all its replicas have lost their data directories");
        Err(ErrorResponse::unavailable(message).with_hint(LOST_PARTITIONS_HINT))
    }

    /// Fails until this node has recovered all that it can of a lost data directory.
    pub(crate) fn check_recovered(&self) -> Result<(), ErrorResponse> {
        let state = self.lost_directory.state.lock();
        let missing = match state.missing_partitions() {
            0 if state.is_restoring_votes => "its votes and registers".to_owned(),
            0 => return Ok(()),
            count => format!("{count} partitions"),
        };
        Err(ErrorResponse::unavailable(format!(
            "this node has lost its data directory, and has yet to restore {missing} from other nodes"
        ))
        .with_hint("run `chinwag cluster status` to see the progress, and start any nodes that are down"))
    }

    /// Records that `groups` are no longer lost, because they were copied or because an operator has accepted their
    /// loss. The change is durable once a later commit has resolved.
    pub(crate) fn clear_lost_replicas(&self, groups: &BTreeSet<ReplicaGroup>) -> Result<(), WriteError> {
        self.set_lost_replicas(&self.lost_replicas() - groups)
    }

    /// Returns the replica groups whose registers this node must copy without becoming an acceptor, with their sources.
    pub(crate) fn uncopied_registers(&self) -> BTreeMap<ReplicaGroup, NodeId> {
        self.lost_directory.state.lock().uncopied_registers.clone()
    }

    /// Records a durable copy of one of the [uncopied registers](Self::uncopied_registers).
    pub(crate) fn record_register_copy(&self, group: ReplicaGroup) {
        let mut state = self.lost_directory.state.lock();
        state.uncopied_registers.remove(&group);
        state.copied_registers.insert(group);
    }

    /// Updates the lost replicas for a configuration that replaces `before`. The result must be stored before that
    /// configuration, because the voters soon record the new directory.
    pub(super) fn record_lost_replicas(
        &self,
        before: &ClusterConfiguration,
        VoterState { configuration: after, storage_id, .. }: &VoterState,
    ) -> Result<(), WriteError> {
        without_rule!(KnowLostDirectory, return Ok(()));
        let mut replicas = self.lost_replicas();
        // A restored or rolled-back directory also has a new storage id, but knows that it is a member.
        let was_member = before.id().epoch() > 0 && before.is_current_member(self.me);
        let is_replacement = after.has_other_storage_id(self.me, *storage_id);
        if is_replacement && !was_member {
            tracing::warn!(
                hint = "if the old directory still exists, stop the node, and check --data and its volume",
                "this node has lost its data directory; copying its partitions from the other replicas"
            );
            self.lost_directory.state.lock().is_restoring_votes = true;
            self.lost_directory.changed.notify_one();
        }
        // The first configuration may have been outdated, and the old directory may have had further replicas.
        if is_replacement && (!was_member || !replicas.is_empty()) {
            let is_added = |group: &_| !was_member || !before.placement(*group).contains(self.me);
            replicas.extend(after.placements().map(|(group, _)| group).filter(is_added));
        }
        replicas.retain(|&group| {
            after.is_current_member(self.me)
                && after.placement(group).contains(self.me)
                && after.uses_class(group.class)
        });
        self.set_lost_replicas(replicas)
    }

    fn set_lost_replicas(&self, replicas: BTreeSet<ReplicaGroup>) -> Result<(), WriteError> {
        let mut state = self.lost_directory.state.lock();
        if replicas != state.replicas {
            drop(self.store.put_metadata(metadata::LOST_REPLICAS, &metadata::encode(&replicas))?);
            state.lost_everywhere.retain(|group| replicas.contains(group));
            state.replicas = replicas;
            self.lost_directory.changed.notify_one();
        }
        Ok(())
    }
}

/// Surveys the other replicas and the voters for as long as this node recovers from a lost data directory.
pub(super) async fn track_recovery(topology: &Topology) {
    let LostDirectory { state, changed } = &topology.lost_directory;
    let is_recovering = || {
        let state = state.lock();
        state.is_restoring_votes || !state.replicas.is_empty()
    };
    loop {
        while !is_recovering() {
            changed.notified().await;
        }
        survey(topology).await;
        timeout(SURVEY_INTERVAL, changed.notified()).await.ok();
    }
}

async fn survey(topology: &Topology) {
    let was_copying = topology.lost_directory.state.lock().missing_partitions() > 0;
    let view = topology.peers.view();
    let configuration = &view.configuration;
    let mut nodes = configuration.replica_peers(topology.me);
    nodes.extend(configuration.voters().chain([topology.me]));
    let reports = topology.collect_reports(nodes).await;
    if topology.peers.view().configuration.id() != configuration.id() {
        return;
    }
    let lost_groups = configuration.lost_groups(&reports);
    let state = &mut *topology.lost_directory.state.lock();
    // A replica that has stopped responding does not bring a lost partition back.
    let is_lost = |group: &ReplicaGroup| {
        lost_groups.contains(group)
            || state.lost_everywhere.contains(group) && configuration.lacks_copy_source(*group, &reports)
    };
    let lost_everywhere = BTreeSet::from_iter(state.replicas.iter().copied().filter(is_lost));
    if state.lost_everywhere.is_empty() && !lost_everywhere.is_empty() {
        tracing::error!(
            partitions = count_partitions(lost_everywhere.iter().copied()),
            hint = LOST_PARTITIONS_HINT,
            "partitions are lost: all their replicas have lost their data directories"
        );
    }
    state.lost_everywhere = lost_everywhere;
    state.uncopied_registers = configuration.register_copy_sources(topology.me, &reports);
    state.uncopied_registers.retain(|group, _| !state.copied_registers.contains(group));
    // Before its copies are complete, this node may not have reached the voters yet.
    state.is_restoring_votes = was_copying
        || !state.uncopied_registers.is_empty()
        || configuration.can_restore_votes(topology.me, &reports);
}
