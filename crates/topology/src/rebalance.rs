//! The steps of a rebalance, in order. A rebalance moves partitions to new replicas without interrupting
//! requests. Each step is one decided configuration. A *move* is the change of one replica group from its old
//! replicas to its new ones. The two sets may overlap.
//!
//! | step | condition | then reads go to | and writes go to |
//! |---|---|---|---|
//! | 1. Start the moves | The members have changed. | the old replicas | both sets |
//! | 2. Switch reads | All data has been streamed to the new replicas. | the new replicas | both sets |
//! | 3. End the moves | All old replicas know of the switch. | the new replicas | the new replicas |
//! | 4. Release a leaving member | The member has handed off all its data. | | |
//!
//! The nodes do the work between two steps, and describe their progress in a [`NodeReport`]:
//!
//! - After step 1, each new replica synchronizes its data with all other replicas, by anti-entropy.
//! - After step 2, each new replica copies the Paxos state of the registers from the old replicas.
//! - After step 3, each node that is no longer a replica sends the new replicas any data that they still
//!   lack, and then deletes its copy.

use std::collections::BTreeSet;
use std::fmt;

use chinwag_membership::NodeId;
use chinwag_safety::without_rule;

use crate::balance::balance;
use crate::{ClusterConfiguration, NodeReport, NodeReports, Placement, ReplicaGroup, RingStatus};

/// The progress of a partition move. All moving partitions go through the phases together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MovePhase {
    /// No partition is moving.
    Stable,
    /// Data is streamed to the new replicas. Reads go to the old replicas, and writes go to both sets.
    Streaming,
    /// Reads have switched from the old replicas to the new ones. Writes still go to both sets, because an
    /// old replica keeps serving reads until it learns of the switch.
    ReadsSwitched,
}

impl fmt::Display for MovePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stable => "no rebalance is in progress",
            Self::Streaming => "streaming partitions to their new owners",
            Self::ReadsSwitched => "reads have switched to the new owners",
        })
    }
}

impl ClusterConfiguration {
    /// Takes the rebalance steps whose conditions are met. `self` is the configuration that is being built as
    /// the successor of `before`. The nodes made `reports` while `before` was their newest configuration.
    pub(crate) fn advance_rebalance(&mut self, before: &Self, reports: &NodeReports) {
        let members_changed = self.members != before.members;
        let phase = before.phase();
        let is_phase_done = phase != MovePhase::Stable && before.blocking_members(reports).is_empty();
        // If the members change during streaming, the new replicas may be about to be replaced, so reads must
        // not switch to them. A move whose reads have already switched can end in any case.
        if is_phase_done && (phase == MovePhase::ReadsSwitched || !members_changed) {
            self.advance_moves(before);
        }
        // Once reads have switched, the replicas must not change until the moves end. A change of members in
        // that phase is recorded now, and its moves start when the current ones end.
        let is_frozen = self.phase() == MovePhase::ReadsSwitched;
        without_rule!(FreezeAfterSwitch, let is_frozen = false);
        if (is_phase_done || members_changed) && !is_frozen {
            self.start_moves();
        }
    }

    /// Step 1: computes a balanced assignment and starts moving each replica group towards it.
    fn start_moves(&mut self) {
        let ring = self.ring();
        for (n, mut placements) in std::mem::take(&mut self.placements.0) {
            let current_replicas: Vec<&[NodeId]> =
                placements.iter().map(|placement| &placement.read_replicas()[..]).collect();
            let targets = balance(self, &ring, n, &current_replicas);
            for (placement, target) in placements.iter_mut().zip(targets) {
                placement.start_move(target, self.id.epoch());
            }
            self.placements.set(n, placements);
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

    /// Steps 2 and 3: switches the reads of all moving replica groups, or ends their moves.
    fn advance_moves(&mut self, before: &Self) {
        for placement in self.placements.values_mut() {
            placement.advance(self.id.epoch(), |replica| before.is_current_member(replica));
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
    /// Returns the members that the next phase of the move waits for. `reports` must have been made under
    /// this configuration.
    ///
    /// During streaming, these are the new replicas whose data is not synchronized yet. After reads have
    /// switched to the new replicas, they are the old replicas that may not know of the switch, and the new
    /// replicas that have yet to copy the Paxos state of the registers.
    pub fn blocking_members(&self, reports: &NodeReports) -> BTreeSet<NodeId> {
        self.placements()
            .flat_map(|(group, placement)| match placement.phase() {
                MovePhase::Stable => Vec::new(),
                MovePhase::Streaming => Self::members_blocking_switch(group, placement, reports),
                MovePhase::ReadsSwitched => self.members_blocking_end(group, placement, reports),
            })
            .collect()
    }

    /// Returns the phase of the move in progress.
    pub fn phase(&self) -> MovePhase {
        self.placements().map(|(_, placement)| placement.phase()).max().unwrap_or(MovePhase::Stable)
    }

    /// Returns the old and new replicas of all moving replica groups, except removed members.
    pub fn moving_members(&self) -> BTreeSet<NodeId> {
        let moving = self.placements().filter(|(_, placement)| placement.phase() != MovePhase::Stable);
        moving.flat_map(|(_, it)| it.write_replicas()).filter(|&it| self.is_current_member(it)).collect()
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
