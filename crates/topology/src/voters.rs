//! Voter selection: the 1, 3, 5 or 7 members, spread over zones, that decide the next configuration. Being
//! down is no reason to replace a voter: it keeps its role until it leaves or is removed, or the members
//! change.

use std::collections::BTreeMap;

use crate::{ClusterConfiguration, ConfiguredMember, NodeReports, StorageId};
use chinwag_membership::NodeId;
use chinwag_safety::without_rule;

impl ClusterConfiguration {
    /// Returns the members that decide the next configuration.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.keys().copied()
    }

    /// Returns true if `member` is a voter with this data directory.
    pub fn is_voter(&self, member: NodeId, storage_id: StorageId) -> bool {
        without_rule!(CheckStorageId, return self.voters.contains_key(&member));
        self.voters.get(&member).is_some_and(|recorded| recorded.is_none_or(|id| id == storage_id))
    }

    /// Returns true if a majority of the voters has reported.
    pub fn has_majority(&self, reports: &NodeReports) -> bool {
        reports.iter().filter(|(id, report)| self.is_voter(**id, report.storage_id)).count()
            > self.voters.len() / 2
    }

    /// Returns true if a better set of voters exists, assuming that every member is reachable. During a rebalance,
    /// only a missing voter is a reason for a change, so that the old members can undo a join whose nodes have failed.
    pub fn needs_voter_change(&self) -> bool {
        let remaining =
            self.active_members().filter(|(id, member)| self.voters.get(id) == Some(&member.storage_id));
        let may_change = !self.is_rebalancing() || remaining.count() < self.voters.len();
        self.id.epoch() == 0 || may_change && self.best_voters(|_| true) != self.voters
    }

    /// Switches to a better set of voters, if enough of them have reported.
    pub(crate) fn update_voters(&mut self, reports: &NodeReports) {
        if !self.needs_voter_change() {
            return;
        }
        let best = self.best_voters(|id| reports.contains_key(&id));
        let is_first = self.voters.values().any(Option::is_none);
        let are_enough = is_first || best.len() >= self.voters.len().min(self.target_voter_count());
        if are_enough && best.keys().filter(|id| reports.contains_key(id)).count() > best.len() / 2 {
            self.voters = best;
        }
    }

    /// Returns the number of voters for a cluster of this size. The number is never two, because the loss of
    /// either voter would then block all decisions.
    fn target_voter_count(&self) -> usize {
        match self.active_members().count() {
            0..3 => 1,
            3..5 => 3,
            5..15 => 5,
            15.. => 7,
        }
    }

    /// Chooses voters among the current voters and the members that have reported. Voters are picked one by
    /// one, each from the zone that has the fewest so far. Among equally good candidates, current voters come
    /// first. A joining member is not eligible until it serves some reads.
    fn best_voters(&self, has_reported: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, Option<StorageId>> {
        let is_voter = |id: NodeId, member: &ConfiguredMember| {
            member.storage_id.is_some() && self.voters.get(&id) == Some(&member.storage_id)
        };
        let joining = self.joining_members();
        let mut candidates: Vec<_> = self
            .active_members()
            .filter(|&(id, member)| is_voter(id, member) || has_reported(id) && !joining.contains(&id))
            .collect();
        let count = self.target_voter_count().min(candidates.len().saturating_sub(1) | 1);
        let mut chosen = BTreeMap::new();
        for _ in 0..count {
            let in_zone = |member: &ConfiguredMember| {
                chosen.keys().filter(|id| self.members[id].zone == member.zone).count()
            };
            let best = candidates.iter().min_by_key(|&&(id, member)| {
                (in_zone(member), !is_voter(id, member), !has_reported(id), &member.name)
            });
            let Some(&(id, member)) = best else { break };
            candidates.retain(|(other, _)| *other != id);
            chosen.insert(id, member.storage_id);
        }
        chosen
    }
}
