//! The topology controller: proposes the configuration changes that need no operator. It joins new nodes,
//! advances a rebalance by switching reads and finishing moves, and replaces voters.
//!
//! A node acts as the controller if it is the first voter that it believes to be reachable. The rule only
//! saves messages: two concurrent controllers are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_membership::{Name, NodeId, ProcessId, Tokens};
use chinwag_topology::{ConfigurationChange, NodeReports, RingStatus};
use tokio::time::Instant;

use super::Topology;
use crate::cluster::view::ClusterView;

/// A new node is joined only after it has been up this long, so that a node started by mistake receives no
/// data.
const JOIN_DELAY: Duration = Duration::from_secs(5);

/// The controller's state between reconciliation passes.
#[derive(Debug, Default)]
pub(super) struct TopologyController {
    /// The time since which each node that waits to join has been responding.
    waiting: BTreeMap<NodeId, Instant>,
    /// The process of each node whose report last called for no change.
    reconciled: BTreeMap<NodeId, ProcessId>,
}

impl TopologyController {
    /// Proposes any change that is due, if this node is the controller. Returns true if no work is pending.
    pub(super) async fn reconcile(&mut self, topology: &Topology) -> bool {
        let view = topology.peers.view();
        let newest = &view.configuration;
        if newest.voters().find(|&voter| view.is_reachable(voter)) != Some(topology.me) {
            *self = Self::default();
            return true;
        }
        let awaited = self.awaited(&view);
        let is_done = awaited.is_empty();
        let mut reports =
            topology.collect_reports(awaited.into_iter().chain(newest.voters()).collect()).await;
        // Zones can be enabled only from the reports of all members, which are needed once all voters have a zone.
        let blocking = newest.members_blocking_zones(&reports);
        if !blocking.is_empty() && !newest.voters().any(|voter| blocking.contains(&voter)) {
            reports.extend(topology.collect_reports(blocking).await);
        }
        reports.retain(|_, report| report.configuration_id == *newest.id());
        if !newest.has_majority(&reports) || topology.peers.view().configuration.id() != newest.id() {
            return false;
        }
        let change =
            ConfigurationChange { join: self.due_joins(&view, &reports), ..ConfigurationChange::default() };
        if let Ok(Some(wanted)) = newest.next(&change, &reports) {
            topology.propose(newest, wanted).await;
            return false;
        }
        let reconciled = reports.into_keys().filter(|node| !self.waiting.contains_key(node));
        self.reconciled.extend(reconciled.filter_map(|node| Some((node, view.process_id(node)?))));
        is_done
    }

    /// Returns the nodes whose reports may call for a change.
    fn awaited(&self, view: &ClusterView) -> BTreeSet<NodeId> {
        let newest = &view.configuration;
        let is_new = |it: &NodeId| self.reconciled.get(it).copied() != view.process_id(*it);
        let mut awaited: BTreeSet<NodeId> = view.reachable().filter(is_new).collect();
        if newest.needs_voter_change() || awaited.iter().any(|&node| !newest.is_current_member(node)) {
            awaited.extend(newest.current_members());
        }
        awaited.extend(
            newest.current_members().filter(|&node| newest.ring_status(node) == Some(RingStatus::Leaving)),
        );
        awaited.extend(newest.moving_members());
        awaited
    }

    /// Returns the waiting nodes that should join now. `JOIN_DELAY` is skipped while the cluster has no keys
    /// to move or fewer than N active members.
    fn due_joins(&mut self, view: &ClusterView, reports: &NodeReports) -> Vec<(Name, Tokens)> {
        let newest = &view.configuration;
        let candidates = reports.iter().filter(|(id, report)| newest.joins_automatically(**id, report));
        self.waiting = candidates
            .map(|(id, _)| (*id, self.waiting.get(id).copied().unwrap_or_else(Instant::now)))
            .collect();
        let is_empty = newest.current_members().all(|it| reports.get(&it).is_some_and(|it| it.keys == 0));
        let at_once = is_empty || newest.active_members().count() < usize::from(newest.parameters().n.get());
        let is_due = |(id, since): &(&NodeId, &Instant)| {
            (at_once || since.elapsed() >= JOIN_DELAY) && newest.may_join(**id, reports[id].storage_id)
        };
        let due = self.waiting.iter().filter(is_due).filter_map(|(id, _)| view.members.get(id));
        due.map(|member| (member.record.name.clone(), member.record.tokens.clone())).collect()
    }
}
