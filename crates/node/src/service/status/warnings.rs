//! The warnings of `chinwag cluster status`: problems that last until an operator acts.
//!
//! No warning advises deleting a data directory. A node that does not respond may hold data, and registers
//! are not counted.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::{Name, NodeId};
use chinwag_topology::{NodeReport, NodeReports};

use super::{StatusSnapshot, count_partitions, format_fingerprints};
use crate::cluster::topology::{LOST_PARTITIONS_HINT, explain_no_majority, waiting_removals};
use crate::cluster::view::NO_CLUSTER_HINT;

impl StatusSnapshot<'_> {
    pub(super) fn warnings(&self) -> Vec<String> {
        if self.newest.members().is_empty() {
            return vec![format!("this node's data directory belongs to no cluster; {NO_CLUSTER_HINT}")];
        }
        let mut warnings = Vec::from_iter(self.conflicting_configurations());
        warnings.extend(self.foreign.iter().map(ToString::to_string));
        warnings.extend(self.split_cluster());
        warnings.extend(self.lost_directories());
        if let Some(error) = explain_no_majority(self.view, &self.reports) {
            let is_running = |voter| self.is_unresponsive(voter) && !self.may_be_lost(voter);
            let hint = error.hint.filter(|_| !self.newest.voters().any(is_running));
            let remedy = hint.map(|hint| format!(". To fix this, {hint}")).unwrap_or_default();
            warnings.push(format!("{}{remedy}", error.message));
        }
        warnings.extend(self.too_old.iter().map(|&node| {
            format!(
                "{} runs a release that is older than the cluster version {}. Upgrade the node",
                self.view.name(node),
                self.newest.version()
            )
        }));
        warnings.extend(self.unresponsive_members());
        warnings.extend(self.link_warnings());
        if let count @ 1.. = count_partitions(self.newest.lost_registers(&self.reports)) {
            warnings.push(format!(
                "the registers of {count} partitions have too few complete replicas, and are unavailable \
                 until the nodes have combined the partial replicas. If this warning persists, recent \
                 writes may be lost. Run `chinwag cluster recover --registers` to continue with the \
                 remaining data"
            ));
        }
        let troubles = self
            .reports
            .iter()
            .filter_map(|(&id, report)| Some((self.view.name(id), report.problem.as_ref()?)));
        warnings.extend(troubles.map(|(name, trouble)| format!("{name} {trouble}")));
        for name in self.unjoined_nodes().filter(|&id| self.is_unresponsive(id)).map(|id| self.view.name(id))
        {
            warnings.push(format!(
                "{name} cannot join the ring, because it is not responding. If the node is running, check \
                 its --advertise address"
            ));
        }
        warnings.extend(self.zone_mismatches());
        warnings.extend(self.unbalanced_zones());
        warnings.extend(self.differing_settings());
        warnings.extend(self.differing_secrets());
        warnings.extend(self.certificates.own.iter().chain(&self.certificates.of_peers).cloned());
        warnings.extend(self.unknown_settings());
        warnings.extend(self.skewed_clocks());
        warnings.extend(self.refused_commands());
        warnings
    }

    fn is_unresponsive(&self, node: NodeId) -> bool {
        !self.reports.contains_key(&node)
            && !self.diverged.contains_key(&node)
            && !self.too_old.contains(&node)
    }

    /// Returns false if there is a sign that an unresponsive member is running, so that no remedy may give it up.
    pub(super) fn may_be_lost(&self, member: NodeId) -> bool {
        !self.mismatches.contains_key(&member)
            && !self.links.any_reaches(member)
            && !self.too_old.contains(&member)
    }

    pub(super) fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let names: BTreeSet<_> = nodes.into_iter().map(|node| self.view.name(node)).collect();
        Vec::from_iter(names).join(", ")
    }

    /// Suggests a removal only if the nodes that respond have every write that a quorum acknowledged.
    fn unresponsive_members(&self) -> Vec<String> {
        let unresponsive = self.newest.current_members().filter(|&id| self.is_unresponsive(id));
        let unresponsive: Vec<_> = unresponsive.map(|id| self.newest.members()[&id].name.clone()).collect();
        let endangered = self.newest.partitions_at_risk(&unresponsive, &self.reports).len();
        let warning = |name: &Name| {
            if let Some(mismatch) = self.mismatches.get(&name.id()) {
                return format!(
                    "{name} is not responding, because handshakes with its address fail: {mismatch}. Do not \
                     remove the node for this reason. Instead, {}",
                    mismatch.hint()
                );
            }
            if !self.may_be_lost(name.id()) {
                return format!(
                    "{name} is not responding to this node, but other nodes reach it. Do not remove the node"
                );
            }
            let remedy = match endangered {
                0 => format!(
                    "Start the node or, if it is permanently lost, run `chinwag cluster remove {name}` or \
                     `chinwag cluster replace {name} NEW`"
                ),
                _ => format!(
                    "Start the node, and keep its data directory: acknowledged writes to {endangered} \
                     partitions may exist only on unresponsive nodes"
                ),
            };
            let alive_at = self.view.address(name.id()).filter(|_| self.view.is_reachable(name.id()));
            let firewall = alive_at.map(|address| {
                format!(
                    "Gossip still considers the node alive, so first check that UDP packets reach {address}. "
                )
            });
            format!(
                "{name} is not responding, so its partitions cannot be rebalanced. {}{remedy}. {}",
                firewall.unwrap_or_default(),
                waiting_removals(name)
            )
        };
        unresponsive.iter().map(warning).collect()
    }

    fn conflicting_configurations(&self) -> Option<String> {
        let conflict = |report: &NodeReport| self.newest.id().conflicting_epoch(&report.configuration_id);
        let epoch = self.diverged.values().filter_map(conflict).min()?;
        Some(format!(
            "two different configurations were decided for epoch {epoch}, probably because a voter was \
             started from an old copy of its data directory. Each side may have buckets and members that the \
             other lacks. Compare the output of `chinwag bucket list` on both sides before you reunite them"
        ))
    }

    /// Compares this node's side with the nodes whose configuration has diverged, and says how to reunite them.
    fn split_cluster(&self) -> Option<String> {
        let side = |reports: &NodeReports| {
            let nodes =
                reports.iter().map(|(&id, report)| format!("{} ({} keys)", self.view.name(id), report.keys));
            Vec::from_iter(BTreeSet::from_iter(nodes)).join(", ")
        };
        (!self.diverged.is_empty()).then(|| {
            format!(
                "the nodes are split into separate clusters. This side: {}. The other side: {}. The key counts \
                 exclude registers, and either side may have data that the other lacks. Back up both sides, and \
                 choose the side to keep. Then stop the nodes of the other side, rename their data directories (do \
                 not delete them), and start those nodes again",
                side(&self.reports),
                side(&self.diverged)
            )
        })
    }

    /// Names the members that have not recovered from the loss of their data directories, and the lost partitions.
    fn lost_directories(&self) -> Option<String> {
        let members = self.reports.iter().filter(|(_, report)| !report.lost_replicas.is_empty());
        let names = self.names(members.map(|(&id, _)| id));
        let consequence = match count_partitions(self.newest.lost_groups(&self.reports)) {
            _ if names.is_empty() => return None,
            0 => "Each becomes ready once it has copied its partitions from a replica that has the data"
                .to_owned(),
            count => format!(
                "{count} partitions are lost, because no other replica has their data. To fix this, \
                 {LOST_PARTITIONS_HINT}"
            ),
        };
        Some(format!("these members have lost their data directories: {names}. {consequence}"))
    }

    fn zone_mismatches(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (&id, report) in &self.reports {
            if self.newest.may_join(id, report.storage_id) && self.newest.has_zone_mismatch(report) {
                let name = self.view.name(id);
                warnings.push(format!(
                    "{name} has not joined the ring, because it has no zone, unlike the members, and could \
                     receive far more than its share of the partitions. Restart the node with --zone, or add \
                     it anyway with `chinwag cluster join {name}`"
                ));
            }
        }
        for (id, weakened) in self.newest.nodes_held_for_zones(&self.reports) {
            let name = self.view.name(id);
            let zone = self.reports[&id].zone.as_ref().map(Name::as_str).unwrap_or_default();
            let weakened = Vec::from_iter(weakened.iter().map(Name::as_str)).join(", ");
            warnings.push(format!(
                "{name} has not joined the zone {zone}, because these zones would lose replicas: {weakened}. \
                 Check the node's --zone, or preview the change with `chinwag cluster join {name} --dry-run`"
            ));
        }
        let blocking = self.newest.members_blocking_zones(&self.reports);
        if !blocking.is_empty() {
            warnings.push(format!(
                "zones do not apply yet, because these members have not reported a zone: {}. Restart them \
                 with --zone",
                self.names(blocking)
            ));
        }
        let (zoned, unzoned): (Vec<_>, Vec<_>) =
            self.newest.active_members().partition(|(_, member)| member.zone.is_some());
        if !zoned.is_empty() && !unzoned.is_empty() {
            warnings.push(format!(
                "these members have no zone, and are treated as one additional zone: {}. Restart them with \
                 --zone",
                self.names(unzoned.into_iter().map(|(id, _)| id))
            ));
        }
        warnings
    }

    /// Warns about members whose zone gives them over 1.5 times the partitions that their weight would, as a
    /// misspelt zone does.
    fn unbalanced_zones(&self) -> Option<String> {
        let zones: BTreeSet<_> = self.newest.active_members().map(|(_, member)| &member.zone).collect();
        let loads: Vec<_> =
            self.newest.active_members().map(|(id, _)| (id, self.member(id, false))).collect();
        let all_partitions: u64 = loads.iter().map(|(_, load)| load.partitions).sum();
        let all_weights: u64 = loads.iter().map(|(_, load)| u64::from(load.weight)).sum();
        let overloaded = loads.iter().filter(|(_, load)| {
            let share = (all_partitions * u64::from(load.weight)).div_ceil(all_weights);
            2 * load.partitions > 3 * share
        });
        let names = self.names(overloaded.map(|(id, _)| *id));
        (zones.len() > 1 && !names.is_empty()).then(|| {
            format!(
                "these members own over 1.5 times their share of the partitions, because their zones have \
                 few nodes: {names}. Check their --zone, or add nodes to those zones"
            )
        })
    }

    fn differing_settings(&self) -> Vec<String> {
        let mut nodes_by_value = BTreeMap::<String, BTreeMap<&str, Vec<NodeId>>>::new();
        for &id in self.reports.keys() {
            let flags = self.settings.get(&id).into_iter().flat_map(|it| &it.flags);
            let flags = flags.map(|(flag, value)| (format!("--{flag}"), value));
            let version =
                self.view.members.get(&id).map(|known| ("version".to_owned(), &known.record.version));
            for (setting, value) in flags.chain(version) {
                nodes_by_value.entry(setting).or_default().entry(value).or_default().push(id);
            }
        }
        let differing = nodes_by_value.into_iter().filter(|(_, values)| values.len() > 1);
        let warning = |(setting, values): (String, BTreeMap<&str, Vec<NodeId>>)| {
            let values = values.into_iter().map(|(value, nodes)| format!("{value} on {}", self.names(nodes)));
            format!(
                "{setting} differs between nodes ({}), so the guarantees depend on which node serves a \
                 request. Use the same value on all nodes",
                Vec::from_iter(values).join("; ")
            )
        };
        differing.map(warning).collect()
    }

    /// Open connections outlast a change of the secret, so nodes with different secrets appear to be healthy.
    fn differing_secrets(&self) -> Option<String> {
        let mut nodes_by_secrets = BTreeMap::<String, Vec<NodeId>>::new();
        for (&id, settings) in self.settings.iter().filter(|(_, it)| !it.secrets.is_empty()) {
            nodes_by_secrets.entry(format_fingerprints(&settings.secrets)).or_default().push(id);
        }
        let groups = nodes_by_secrets
            .into_iter()
            .map(|(secrets, nodes)| format!("{secrets} on {}", self.names(nodes)));
        (groups.len() > 1).then(|| {
            format!(
                "the cluster secret differs between nodes ({}), so new connections may fail. Copy one secret \
                 file to all nodes before you continue a rotation or restart a node",
                Vec::from_iter(groups).join("; ")
            )
        })
    }

    fn unknown_settings(&self) -> Option<String> {
        let names = self.names(self.reports.keys().copied().filter(|id| !self.settings.contains_key(id)));
        (!names.is_empty()).then(|| {
            format!(
                "the settings and the cluster secret of these nodes were not checked, because the nodes did \
                 not report them in time: {names}. Request the status again"
            )
        })
    }

    fn refused_commands(&self) -> Option<String> {
        let commands = self.refusals.iter().map(|(name, count)| format!("{} ({count})", name.to_uppercase()));
        (!self.refusals.is_empty()).then(|| {
            format!(
                "Redis commands were refused recently: {}. Some libraries hide a refusal and continue with \
                 wrong results, such as lost increments or missing cache entries. The log of the node or \
                 gateway that refused a command has the reason",
                Vec::from_iter(commands).join(", ")
            )
        })
    }

    fn skewed_clocks(&self) -> impl Iterator<Item = String> {
        self.clock_offsets_ms.iter().map(|(&id, offset_ms)| {
            let direction = if *offset_ms > 0 { "ahead" } else { "behind" };
            let seconds = offset_ms.unsigned_abs().saturating_add(500) / 1000;
            format!(
                "the clock of {} is {seconds} s {direction}, so values with a TTL expire at the wrong time \
                 on that node. Synchronize its clock",
                self.view.name(id)
            )
        })
    }
}
