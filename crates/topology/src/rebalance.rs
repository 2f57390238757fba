//! Rebalancing, which moves partitions to new replicas without interrupting requests.
//!
//! A change of the members or of a replication factor gives each replica group a *target*. The group reaches its
//! target by one or more *moves*, each from its old replicas to its new ones. The two sets may overlap. Every group
//! moves by itself, and one decided configuration takes the next step of all groups that are ready.
//!
//! | step | condition | then reads go to | and writes go to |
//! |---|---|---|---|
//! | 1. Start a move | The group differs from its target. | the old replicas | both sets |
//! | 2. Switch reads | The data has been streamed to the new replicas. | the new replicas | both sets |
//! | 3. End the move | All old replicas know of the switch. | the new replicas | the new replicas |
//!
//! A leaving member is released once it has handed off all its data.
//!
//! The nodes do the work between two steps, and describe their progress in a [`NodeReport`]:
//!
//! - After step 1, each new replica synchronizes its data with all other replicas, by anti-entropy.
//! - After step 2, each new replica copies the Paxos state of the registers from the old replicas.
//! - After step 3, each node that is no longer a replica sends the new replicas any data that they still
//!   lack, and then deletes its copy.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::NodeId;
use chinwag_safety::without_rule;

use crate::balance::{balance, spread_first_replicas};
use crate::next_move::can_receive;
use crate::placement::is_same_set;
use crate::{
    ClusterConfiguration, NodeReport, NodeReports, Placement, ReplicaGroup, ReplicationClass, RingStatus,
};

/// The progress of a replica group's move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovePhase {
    /// No move is in progress.
    Stable,
    /// Data is streamed to the new replicas. Reads go to the old replicas, and writes go to both sets.
    Streaming,
    /// Reads have switched from the old replicas to the new ones. Writes still go to both sets, because an
    /// old replica keeps serving reads until it learns of the switch.
    ReadsSwitched,
}

impl ClusterConfiguration {
    /// Takes the rebalance steps whose conditions are met. `self` is the configuration that is being built as
    /// the successor of `before`. The nodes made `reports` while `before` was their newest configuration.
    /// New targets give no further partitions to the members in `avoided`.
    pub(crate) fn advance_rebalance(
        &mut self,
        before: &Self,
        reports: &NodeReports,
        avoided: &BTreeSet<NodeId>,
    ) {
        self.advance_ready_moves(MovePhase::ReadsSwitched, before, reports);
        // The targets stay as they are during a rebalance, or data could move twice. They are checked at its end,
        // because they may have avoided a member. The first decision also spreads the first replicas.
        let are_targets_due = !self.balance_inputs().eq(before.balance_inputs())
            || before.id.epoch() == 0
            || before.is_rebalancing() && !self.is_rebalancing();
        for class in Vec::from_iter(self.placements.0.keys().copied()) {
            let is_new = !before.placements.0.contains_key(&class);
            if are_targets_due || is_new || self.replication_factor(class) != before.replication_factor(class)
            {
                self.choose_targets(class, avoided);
            }
        }
        self.start_moves(reports);
        // A new data directory must learn that it is a new replica before reads switch to it.
        if self.members == before.members {
            self.advance_ready_moves(MovePhase::Streaming, before, reports);
        }
    }

    fn balance_inputs(&self) -> impl Iterator<Item = impl PartialEq> {
        self.active_members().map(|(id, member)| (id, &member.zone, member.weight))
    }

    fn choose_targets(&mut self, class: ReplicationClass, avoided: &BTreeSet<NodeId>) {
        let current = Vec::from_iter(self.placements_of(class).map(|(_, it)| &it.read_replicas()[..]));
        let mut targets = balance(self, class, &current, avoided);
        for (target, current) in targets.iter_mut().zip(current) {
            if is_same_set(target, current) {
                current.clone_into(target);
            }
        }
        spread_first_replicas(&mut targets);
        for (placement, target) in self.placements.0.entry(class).or_default().iter_mut().zip(targets) {
            placement.set_target(&target);
        }
    }

    /// Step 1: starts, redirects or cancels the move of each group that does not have its target.
    fn start_moves(&mut self, reports: &NodeReports) {
        for (class, mut placements) in std::mem::take(&mut self.placements.0) {
            for placement in placements.iter_mut().filter(|placement| placement.is_moving()) {
                let is_frozen = placement.phase() == MovePhase::ReadsSwitched;
                without_rule!(FreezeAfterSwitch, let is_frozen = false);
                if !is_frozen {
                    placement.start_move(self.next_replicas(placement, reports), self.id.epoch());
                }
            }
            self.placements.set(class, placements);
        }
    }

    /// Returns the members that keep the reads of `group` from switching to its new replicas: the new
    /// replicas that have not reported that their data is synchronized.
    fn members_blocking_switch(
        group: ReplicaGroup,
        placement: &Placement,
        reports: &NodeReports,
    ) -> Vec<NodeId> {
        without_rule!(SyncBeforeSwitch, return Vec::new());
        let is_unsynced =
            |id: &NodeId| reports.get(id).is_none_or(|report| report.incoming.contains_key(&group));
        placement.replicas().iter().copied().filter(is_unsynced).collect()
    }

    /// Returns the members that keep the move of `group` from ending: the old replicas that may not know yet
    /// that reads have switched, and the new replicas that have yet to copy the Paxos state of the registers.
    fn members_blocking_end(
        &self,
        group: ReplicaGroup,
        placement: &Placement,
        reports: &NodeReports,
    ) -> Vec<NodeId> {
        without_rule!(SwitchBeforeEnd, return Vec::new());
        let has_not_reported = |id: &NodeId| self.is_current_member(*id) && !reports.contains_key(id);
        let unaware = placement.old_replicas().iter().copied().filter(has_not_reported);
        without_rule!(TransferBeforeEnd, return unaware.collect());
        unaware.chain(self.catching_up(group, reports)).collect()
    }

    /// Returns the members that the next step of the move of `group` waits for.
    fn members_blocking(&self, group: ReplicaGroup, reports: &NodeReports) -> Vec<NodeId> {
        let placement = self.placement(group);
        match placement.phase() {
            MovePhase::Stable => Vec::new(),
            MovePhase::Streaming => Self::members_blocking_switch(group, placement, reports),
            MovePhase::ReadsSwitched => self.members_blocking_end(group, placement, reports),
        }
    }

    /// Steps 2 and 3: advances the moves in `phase` that wait for no member, and that have not just started.
    fn advance_ready_moves(&mut self, phase: MovePhase, before: &Self, reports: &NodeReports) {
        let epoch = self.id.epoch();
        for (group, placement) in self.placements.iter_mut() {
            let is_reported = placement.phase() == phase && placement.move_epoch() < epoch;
            if is_reported && before.members_blocking(group, reports).is_empty() {
                placement.advance(epoch, |replica| before.is_current_member(replica));
            }
        }
    }

    /// Returns true while the leaving `member` cannot be released yet: it stores data or hints, is a voter,
    /// or is a replica.
    pub(crate) fn still_needs(&self, member: NodeId, report: &NodeReport) -> bool {
        let is_voter = self.voters.contains_key(&member);
        without_rule!(ReplaceVoterFirst, let is_voter = false);
        report.outgoing > 0 || report.hints > 0 || is_voter || self.is_in_any_placement(member)
    }
}

/// The progress of a rebalance.
impl ClusterConfiguration {
    /// Returns the members that the next step of some move waits for. `reports` must have been made under
    /// this configuration.
    ///
    /// During streaming, these are the new replicas whose data is not synchronized yet. After reads have
    /// switched to the new replicas, they are the old replicas that may not know of the switch, and the new
    /// replicas that have yet to copy the Paxos state of the registers.
    pub fn blocking_members(&self, reports: &NodeReports) -> BTreeSet<NodeId> {
        self.placements().flat_map(|(group, _)| self.members_blocking(group, reports)).collect()
    }

    /// Returns the members that are down or reject writes, each with the partitions that cannot move without it.
    pub fn stalled_partitions(&self, reports: &NodeReports) -> BTreeMap<NodeId, BTreeSet<u16>> {
        let mut stalled = BTreeMap::<_, BTreeSet<_>>::new();
        for (group, placement) in self.placements().filter(|(_, placement)| placement.is_moving()) {
            let mut awaited = self.members_blocking(group, reports);
            match placement.phase() {
                MovePhase::Stable => awaited.extend(placement.target()),
                MovePhase::Streaming => {
                    awaited.extend(placement.old_replicas().iter().filter(|id| !reports.contains_key(id)))
                }
                MovePhase::ReadsSwitched => {}
            }
            for member in
                awaited.into_iter().filter(|&id| self.is_current_member(id) && !can_receive(id, reports))
            {
                stalled.entry(member).or_default().insert(group.partition);
            }
        }
        stalled
    }

    /// Returns true if a move of some replica group is in progress or planned.
    pub fn is_rebalancing(&self) -> bool {
        self.placements().any(|(_, placement)| placement.is_moving())
    }

    /// Returns the old, new and planned replicas of all moving replica groups, except removed members.
    pub fn moving_members(&self) -> BTreeSet<NodeId> {
        let moving = self.placements().filter(|(_, placement)| placement.is_moving());
        let replicas = moving.flat_map(|(_, it)| it.write_replicas().chain(it.target().iter().copied()));
        replicas.filter(|&it| self.is_current_member(it)).collect()
    }

    /// Returns the active members that are receiving partitions and do not serve any reads yet.
    pub fn joining_members(&self) -> BTreeSet<NodeId> {
        let mut joining = self.moving_members();
        for replica in self.placements().flat_map(|(_, placement)| placement.read_replicas().iter()) {
            joining.remove(replica);
        }
        joining.retain(|&id| self.ring_status(id) == Some(RingStatus::Active));
        joining
    }
}
