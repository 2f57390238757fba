//! Who decides the next configuration: 1, 3, 5 or 7 members, spread over zones. A voter is not replaced for being down.

use std::collections::BTreeMap;

use super::{Configuration, Identity, Member, Reports, Rule};
use crate::NodeId;

impl Configuration {
    /// The members that decide the next configuration.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.keys().copied()
    }

    /// Whether this directory of a member has a vote.
    pub fn is_voter(&self, member: NodeId, identity: Identity) -> bool {
        self.voters
            .get(&member)
            .is_some_and(|it| it.is_none_or(|it| it == identity) || Rule::Identity.is_off())
    }

    /// Whether a majority of the voters is among those that report.
    pub fn has_majority(&self, reports: &Reports) -> bool {
        reports.iter().filter(|(id, it)| self.is_voter(**id, it.identity)).count() > self.voters.len() / 2
    }

    /// Whether there would be better voters if all members reported.
    pub fn wants_other_voters(&self) -> bool {
        self.version.epoch() == 0 || self.best_voters(|_| true) != self.voters
    }

    /// Takes better voters, if enough of them report.
    pub(super) fn elect(&mut self, reports: &Reports) {
        if !self.wants_other_voters() {
            return;
        }
        let best = self.best_voters(|it| reports.contains_key(&it));
        let is_first = self.voters.values().any(Option::is_none);
        let are_enough = is_first || best.len() >= self.voters.len().min(self.voters_wanted());
        if are_enough && best.keys().filter(|it| reports.contains_key(it)).count() > best.len() / 2 {
            self.voters = best;
        }
    }

    /// Never two: the loss of either would stop all decisions.
    fn voters_wanted(&self) -> usize {
        match self.active().count() {
            0..3 => 1,
            3..5 => 3,
            5..15 => 5,
            15.. => 7,
        }
    }

    /// Of the voters and those that report: one by one from the zone that has fewest, voters first. Nothing counts on a
    /// newcomer before it is filled.
    fn best_voters(&self, reports: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, Option<Identity>> {
        let votes =
            |id: NodeId, it: &Member| it.identity.is_some() && self.voters.get(&id) == Some(&it.identity);
        let joining = self.joining();
        let mut candidates: Vec<_> = self
            .active()
            .filter(|&(id, it)| votes(id, it) || reports(id) && !joining.contains(&id))
            .collect();
        let count = self.voters_wanted().min(candidates.len().saturating_sub(1) | 1);
        let mut chosen = BTreeMap::new();
        for _ in 0..count {
            let in_zone = |it: &Member| chosen.keys().filter(|id| self.members[id].zone == it.zone).count();
            let best = candidates
                .iter()
                .min_by_key(|&&(id, it)| (in_zone(it), !votes(id, it), !reports(id), &it.name));
            let Some(&(id, member)) = best else { break };
            candidates.retain(|(other, _)| *other != id);
            chosen.insert(id, member.identity);
        }
        chosen
    }
}
