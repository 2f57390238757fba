//! The topology controller: proposes the configuration changes that need no operator. It joins new nodes,
//! advances a rebalance by switching reads and finishing moves, and replaces voters.
//!
//! A node acts as the controller if it is the first voter that it believes to be reachable. The rule only
//! saves messages: two concurrent controllers are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_membership::{Name, NodeId, ProcessId, Tokens};
use chinwag_topology::{ConfigurationChange, Epoch, NodeReports, RingStatus};
use tokio::time::Instant;

use super::Topology;
use crate::cluster::view::ClusterView;

/// A new node is joined only after it has been up this long, so that a node started by mistake receives no
/// data.
const JOIN_DELAY: Duration = Duration::from_secs(5);
/// While some replica groups are not ready, the others advance at most this often. Each decision interrupts listings,
/// anti-entropy rounds and the proofs of bounded reads.
const PARTIAL_ADVANCE_INTERVAL: Duration = Duration::from_secs(2);

/// The controller's state between reconciliation passes.
#[derive(Debug, Default)]
pub(super) struct TopologyController {
    /// The time since which each node that waits to join has been responding.
    waiting: BTreeMap<NodeId, Instant>,
    /// The process of each node whose report last called for no change.
    reconciled: BTreeMap<NodeId, ProcessId>,
    /// The nodes whose join or new zone waits for an operator.
    held: BTreeSet<NodeId>,
    /// The epoch of the newest configuration, and when the controller first saw it.
    epoch_began: Option<(Epoch, Instant)>,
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
        self.epoch_began.take_if(|(epoch, _)| *epoch != newest.id().epoch());
        let (_, began) = *self.epoch_began.get_or_insert_with(|| (newest.id().epoch(), Instant::now()));
        let awaited = self.awaited(&view);
        let is_done = awaited.is_empty();
        let mut reports = topology
            .collect_reports((&awaited | &self.held).into_iter().chain(newest.voters()).collect())
            .await;
        // Only the reports of all members can enable zones, or show that the cluster has no keys.
        let blocking = newest.members_blocking_zones(&reports);
        let may_enable_zones =
            !blocking.is_empty() && !newest.voters().any(|voter| blocking.contains(&voter));
        if may_enable_zones || !newest.nodes_held_for_zones(&reports).is_empty() {
            let others = newest.current_members().filter(|node| !reports.contains_key(node)).collect();
            reports.extend(topology.collect_reports(others).await);
        }
        reports.retain(|_, report| report.configuration_id == *newest.id());
        if !newest.has_majority(&reports) || topology.peers.view().configuration.id() != newest.id() {
            return false;
        }
        self.record_held(&view, &reports);
        let change =
            ConfigurationChange { join: self.due_joins(&view, &reports), ..ConfigurationChange::default() };
        if let Ok(Some(wanted)) = newest.next(&change, &reports) {
            let is_partial = wanted.members() == newest.members()
                && !reports.values().any(|report| report.has_accepted)
                && !newest.blocking_members(&reports).is_empty();
            if !is_partial || began.elapsed() >= PARTIAL_ADVANCE_INTERVAL {
                topology.propose(newest, wanted).await;
            }
            return false;
        }
        self.reconciled.retain(|node, _| !self.waiting.contains_key(node));
        let reconciled = reports.into_keys().filter(|node| !self.waiting.contains_key(node));
        self.reconciled.extend(reconciled.filter_map(|node| Some((node, view.process_id(node)?))));
        is_done
    }

    fn record_held(&mut self, view: &ClusterView, reports: &NodeReports) {
        self.held.retain(|&node| view.is_reachable(node));
        let held = view.configuration.nodes_held_for_zones(reports);
        self.held.retain(|node| held.contains_key(node) || !reports.contains_key(node));
        for name in held.into_keys().filter(|&node| self.held.insert(node)).map(|node| view.name(node)) {
            tracing::warn!(
                hint = format!("check the node's --zone, and run `chinwag cluster join {name} --dry-run`"),
                "{name} waits for an operator, because its zone would take replicas from other zones"
            );
        }
    }

    /// Returns the nodes whose reports may call for a change.
    fn awaited(&self, view: &ClusterView) -> BTreeSet<NodeId> {
        let newest = &view.configuration;
        let is_new = |it: &NodeId| self.reconciled.get(it).copied() != view.process_id(*it);
        let mut awaited: BTreeSet<NodeId> = view.reachable().filter(is_new).collect();
        let has_new_node = awaited.iter().any(|&node| !newest.is_current_member(node));
        if newest.needs_voter_change() || newest.needs_migration() || has_new_node {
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
        let since = |id| (id, self.waiting.get(&id).copied().unwrap_or_else(Instant::now));
        self.waiting = newest.automatic_joins(reports).into_iter().map(since).collect();
        let at_once = newest.has_no_keys(reports)
            || newest.active_members().count() < usize::from(newest.default_replication_factor().get());
        let is_due = |(id, since): &(&NodeId, &Instant)| {
            (at_once || since.elapsed() >= JOIN_DELAY) && newest.may_join(**id, reports[id].storage_id)
        };
        let due = self.waiting.iter().filter(is_due).filter_map(|(id, _)| view.members.get(id));
        due.map(|member| (member.record.name.clone(), member.record.tokens.clone())).collect()
    }
}
