//! The fault plan: the requested network faults, by node name. It answers which faults apply between two
//! nodes, and holds no per-packet state.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::LinkFaults;
use crate::selector::NodeSelector;

/// The active faults. The plan may name nodes that do not exist yet; their faults apply when they register.
#[derive(Debug, Default)]
pub(crate) struct FaultPlan {
    /// The last rule that matches a link wins.
    rules: Vec<LinkRule>,
    cuts: Cuts,
    /// The cuts that have ended, but whose links the nodes do not use again yet.
    reconnecting: BTreeMap<Reconnection, Cuts>,
    unplugged: BTreeSet<String>,
    /// The nodes whose links stay open while they are unplugged.
    relayed: BTreeSet<String>,
    /// The end of each node's pause, in nanoseconds. Entries remain after the pause has ended.
    paused_until_ns: BTreeMap<String, u64>,
}

/// A network partition, and links that are blocked in one direction.
#[derive(Debug, Clone, Default)]
struct Cuts {
    partition: Vec<BTreeSet<String>>,
    blocks: Vec<(NodeSelector, NodeSelector)>,
}

/// Identifies some links that stay blocked until their nodes have reconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reconnection(usize);

impl Cuts {
    fn separate(&self, from: &str, to: &str) -> bool {
        let is_grouped = |node| self.partition.iter().any(|group| group.contains(node));
        let are_together = self.partition.iter().any(|group| group.contains(from) && group.contains(to));
        (is_grouped(from) && is_grouped(to) && !are_together)
            || self.blocks.iter().any(|(sources, targets)| sources.contains(from) && targets.contains(to))
    }
}

#[derive(Debug)]
struct LinkRule {
    from: NodeSelector,
    to: NodeSelector,
    faults: LinkFaults,
}

impl FaultPlan {
    pub(crate) fn set_links(&mut self, from: &NodeSelector, to: &NodeSelector, faults: LinkFaults) {
        let covers_all = (from, to) == (&NodeSelector::All, &NodeSelector::All);
        self.rules.retain(|rule| !covers_all && (&rule.from, &rule.to) != (from, to));
        self.rules.push(LinkRule { from: from.clone(), to: to.clone(), faults });
    }

    pub(crate) fn clear_links(&mut self) {
        self.rules.clear();
    }

    pub(crate) fn partition(&mut self, groups: Vec<BTreeSet<String>>) {
        self.cuts.partition = groups;
    }

    pub(crate) fn block(&mut self, from: &NodeSelector, to: &NodeSelector) {
        let block = (from.clone(), to.clone());
        if !self.cuts.blocks.contains(&block) {
            self.cuts.blocks.push(block);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts = Cuts::default();
    }

    /// Keeps all links of `node` blocked, or without a node, the links that a network partition or a block cuts now.
    pub(crate) fn begin_reconnection(&mut self, node: Option<&str>) -> Reconnection {
        let cuts = node.map_or_else(
            || self.cuts.clone(),
            |node| {
                let node = NodeSelector::nodes([node]);
                Cuts {
                    partition: Vec::new(),
                    blocks: vec![(node.clone(), NodeSelector::All), (NodeSelector::All, node)],
                }
            },
        );
        let id = Reconnection(self.reconnecting.last_key_value().map_or(0, |(last, _)| last.0 + 1));
        self.reconnecting.insert(id, cuts);
        id
    }

    pub(crate) fn end_reconnection(&mut self, id: Reconnection) {
        self.reconnecting.remove(&id);
    }

    pub(crate) fn set_relayed(&mut self, node: &str) {
        self.relayed.insert(node.to_owned());
    }

    /// Disconnects the node from the network, and ends its pause.
    pub(crate) fn unplug(&mut self, node: &str) {
        self.unplugged.insert(node.to_owned());
        self.paused_until_ns.remove(node);
    }

    pub(crate) fn plug(&mut self, node: &str) {
        self.unplugged.remove(node);
    }

    pub(crate) fn pause(&mut self, node: &str, until_ns: u64) {
        let paused = self.paused_until_ns.entry(node.to_owned()).or_default();
        *paused = until_ns.max(*paused);
    }

    pub(crate) fn faults(&self, from: &str, to: &str) -> LinkFaults {
        let rule = self.rules.iter().rev().find(|rule| rule.from.contains(from) && rule.to.contains(to));
        rule.map_or_else(LinkFaults::default, |rule| rule.faults.clone())
    }

    pub(crate) fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.is_offline(from)
            || self.is_offline(to)
            || self.reconnecting.values().chain([&self.cuts]).any(|cuts| cuts.separate(from, to))
    }

    fn is_offline(&self, node: &str) -> bool {
        self.is_unplugged(node) && !self.relayed.contains(node)
    }

    pub(crate) fn is_unplugged(&self, node: &str) -> bool {
        self.unplugged.contains(node)
    }

    /// Returns the end of the node's pause, or 0 if no pause is recorded.
    pub(crate) fn paused_until_ns(&self, node: &str) -> u64 {
        self.paused_until_ns.get(node).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lossy(drop: f64) -> LinkFaults {
        LinkFaults { drop, ..LinkFaults::default() }
    }

    fn groups(groups: &[&[&str]]) -> Vec<BTreeSet<String>> {
        groups.iter().map(|group| group.iter().map(ToString::to_string).collect()).collect()
    }

    #[test]
    fn the_last_matching_rule_wins_in_its_direction_only() {
        let mut plan = FaultPlan::default();
        plan.set_links(&NodeSelector::All, &NodeSelector::All, lossy(0.1));
        plan.set_links(&NodeSelector::nodes(["a"]), &NodeSelector::All, lossy(0.2));
        plan.set_links(&NodeSelector::nodes(["a"]), &NodeSelector::nodes(["b"]), lossy(0.3));
        assert_eq!(plan.faults("a", "b"), lossy(0.3));
        assert_eq!(plan.faults("a", "c"), lossy(0.2));
        assert_eq!(plan.faults("b", "a"), lossy(0.1));
    }

    #[test]
    fn rule_replaces_the_rules_it_covers() {
        let mut plan = FaultPlan::default();
        for drop in [0.1, 0.2, 0.3] {
            plan.set_links(&NodeSelector::nodes(["a"]), &NodeSelector::All, lossy(drop));
        }
        assert_eq!(plan.rules.len(), 1);
        plan.set_links(&NodeSelector::All, &NodeSelector::All, lossy(0.4));
        assert_eq!(plan.rules.len(), 1);
        assert_eq!(plan.faults("a", "b"), lossy(0.4));
    }

    #[test]
    fn network_partition_does_not_affect_unlisted_nodes() {
        let mut plan = FaultPlan::default();
        plan.partition(groups(&[&["a", "b"], &["c"]]));
        assert!(plan.is_blocked("a", "c") && plan.is_blocked("c", "b"));
        assert!(!plan.is_blocked("a", "b"));
        assert!(!plan.is_blocked("a", "bridge") && !plan.is_blocked("bridge", "c"));
    }

    #[test]
    fn a_new_partition_replaces_the_old_and_leaves_blocks() {
        let mut plan = FaultPlan::default();
        plan.block(&NodeSelector::nodes(["a"]), &NodeSelector::nodes(["b"]));
        plan.partition(groups(&[&["a"], &["c"]]));
        plan.partition(groups(&[&["b"], &["c"]]));
        assert!(!plan.is_blocked("a", "c"));
        assert!(plan.is_blocked("b", "c"));
        assert!(plan.is_blocked("a", "b") && !plan.is_blocked("b", "a"));
    }

    #[test]
    fn longest_pause_wins_and_unplugging_ends_it() {
        let mut plan = FaultPlan::default();
        assert_eq!(plan.paused_until_ns("a"), 0);
        plan.pause("a", 9);
        plan.pause("a", 5);
        assert_eq!((plan.paused_until_ns("a"), plan.paused_until_ns("b")), (9, 0));
        plan.unplug("a");
        assert_eq!(plan.paused_until_ns("a"), 0);
    }

    #[test]
    fn healing_leaves_faults_and_unplugged_nodes() {
        let mut plan = FaultPlan::default();
        plan.set_links(&NodeSelector::All, &NodeSelector::All, lossy(0.1));
        plan.block(&NodeSelector::All, &NodeSelector::nodes(["a"]));
        plan.unplug("c");
        plan.heal();
        assert!(!plan.is_blocked("b", "a"));
        assert!(plan.is_blocked("a", "c") && plan.is_blocked("c", "a"));
        assert_eq!(plan.faults("a", "b"), lossy(0.1));
        plan.plug("c");
        assert!(!plan.is_blocked("a", "c"));
    }
}
