//! The warnings of `chinwag status`: problems that last until an operator acts.
//!
//! No warning advises deleting a data directory. A node that does not respond may hold data, and registers
//! are not counted.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::NodeId;
use chinwag_topology::{NodeReport, NodeReports};

use super::StatusSnapshot;
use crate::cluster::topology::explain_no_majority;

/// The names of the nodes that follow one cluster, each with its number of keys.
#[derive(Debug)]
struct ClusterSide(BTreeMap<String, u64>);

impl ClusterSide {
    fn has_keys(&self) -> bool {
        self.0.values().any(|&keys| keys > 0)
    }

    fn names(&self) -> String {
        Vec::from_iter(self.0.keys().map(String::as_str)).join(", ")
    }

    fn with_key_counts(&self) -> String {
        Vec::from_iter(self.0.iter().map(|(name, keys)| format!("{name} ({keys} keys)"))).join(", ")
    }
}

impl StatusSnapshot<'_> {
    pub(super) fn warnings(&self) -> Vec<String> {
        if self.newest.members().is_empty() {
            let how = "a member founds a cluster if it has no --seed, or is the first of its seeds and most of them answer";
            return vec![format!("none of its seeds has told it of one: {how}")];
        }
        let mut warnings = self.split_cluster();
        warnings.extend(explain_no_majority(self.view, &self.reports));
        warnings.extend(self.unresponsive_members());
        if let count @ 1.. = self.newest.lost_registers(&self.reports).len() {
            warnings.push(format!(
                "the registers of {count} partitions have too few complete copies, and do not answer until the nodes have \
                 combined the partial ones. If this message stays, their latest writes may be lost: \
                 `chinwag recover --registers` goes on from what is left"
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
                "{name} cannot be admitted, as it does not answer: if it runs, check its --advertise"
            ));
        }
        warnings.extend(self.zone_mismatches());
        warnings.extend(self.unbalanced_zones());
        warnings.extend(self.differing_settings());
        warnings.extend(self.skewed_clocks());
        warnings
    }

    fn is_unresponsive(&self, node: NodeId) -> bool {
        !self.reports.contains_key(&node) && !self.diverged.contains_key(&node)
    }

    fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let names: BTreeSet<_> = nodes.into_iter().map(|node| self.view.name(node)).collect();
        Vec::from_iter(names).join(", ")
    }

    /// Suggests a removal only if the nodes that respond have every write that a quorum acknowledged.
    fn unresponsive_members(&self) -> Vec<String> {
        let unresponsive = self.newest.current_members().filter(|&id| self.is_unresponsive(id));
        let unresponsive: Vec<_> = unresponsive.map(|id| self.newest.members()[&id].name.clone()).collect();
        let endangered = self.newest.partitions_at_risk(&unresponsive, &self.reports).len();
        let warning = |name| {
            let remedy = match endangered {
                0 => format!("start it, or `chinwag remove {name}`"),
                _ => format!(
                    "start it, and keep its data directory. Acknowledged writes to {endangered} partitions may be only on nodes \
                     that do not answer"
                ),
            };
            format!("{name} does not answer, and no partition of its own can move: {remedy}")
        };
        unresponsive.iter().map(warning).collect()
    }

    /// Compares this cluster with the nodes that follow another, and says how to reunite them.
    fn split_cluster(&self) -> Vec<String> {
        let side = |reports: &NodeReports| {
            ClusterSide(reports.iter().map(|(&id, report)| (self.view.name(id), report.keys)).collect())
        };
        let here = side(&self.reports);
        let mut there = side(&self.diverged);
        for survivor in self.view.survivors.values() {
            there.0.entry(survivor.name.clone()).or_insert(survivor.keys);
        }
        if there.0.is_empty() {
            return Vec::new();
        }
        let comparison = format!(
            "the nodes follow different clusters or recoveries. This side: {}. The other side: {}. Registers are not counted",
            here.with_key_counts(),
            there.with_key_counts()
        );
        let advice = match self.side_to_keep(&here, &there) {
            Some((kept, other)) => format!(
                "the data is on {}. To return to it, stop {}, rename and keep their data directories, and start them again. Then \
                 run `chinwag status` on {}",
                kept.names(),
                other.names(),
                kept.names()
            ),
            None => "either side may have data that the other lacks. Back up both sides and choose one. Then stop the nodes of \
                     the other, rename and keep their data directories, and start them again"
                .to_owned(),
        };
        let mut warnings = vec![comparison, advice];
        if !self.view.survivors.is_empty() {
            let survivors =
                Vec::from_iter(self.view.survivors.values().map(|survivor| survivor.name.as_str()));
            warnings.push(format!(
                "this node rejects all requests meanwhile. To give up the other side's data instead, run \
                 `chinwag remove {} --data-is-lost` here",
                survivors.join(" ")
            ));
        }
        warnings
    }

    /// Returns the side that has the data, followed by the other side. Returns `None` if only an operator can
    /// decide.
    fn side_to_keep<'s>(
        &self,
        here: &'s ClusterSide,
        there: &'s ClusterSide,
    ) -> Option<(&'s ClusterSide, &'s ClusterSide)> {
        let has_lost_directory = |(&id, report): (&NodeId, &NodeReport)| {
            report.configuration_id.cluster_id() != self.newest.id().cluster_id()
                && self.newest.has_other_storage_id(id, report.storage_id)
        };
        let may_have_data = here.has_keys()
            || self.newest.register_placements().next().is_some()
            || self.newest.current_members().any(|id| self.is_unresponsive(id));
        let is_here_earlier = may_have_data && self.diverged.iter().any(has_lost_directory);
        let is_there_earlier = !self.view.survivors.is_empty();
        match (is_here_earlier, is_there_earlier) {
            (true, false) => Some((here, there)),
            (false, true) => Some((there, here)),
            _ if here.has_keys() && !there.has_keys() && !is_there_earlier => Some((here, there)),
            _ if there.has_keys() && !may_have_data => Some((there, here)),
            _ => None,
        }
    }

    fn zone_mismatches(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (&id, report) in &self.reports {
            if self.newest.may_join(id, report.storage_id) && self.newest.has_zone_mismatch(report) {
                let name = self.view.name(id);
                let (difference, remedy) = match report.zone {
                    None => ("has no zone, unlike the members", "with"),
                    Some(_) => ("has a zone, unlike the members", "without"),
                };
                warnings.push(format!(
                    "{name} is not admitted, because it {difference}, and may get far more than its share of the \
                     partitions: restart it {remedy} --zone, or admit it anyway with `chinwag join {name}`"
                ));
            }
        }
        let (zoned, unzoned): (Vec<_>, Vec<_>) =
            self.newest.active_members().partition(|(_, member)| member.zone.is_some());
        if !zoned.is_empty() && !unzoned.is_empty() {
            warnings.push(format!(
                "some members have a zone, and these do not: {}. They count as one further zone: restart them with --zone",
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
                "these members own over 1.5 times their share, because their zones have few nodes: {names}. Check their \
                 --zone, or add nodes to those zones"
            )
        })
    }

    fn differing_settings(&self) -> Vec<String> {
        let mut nodes_by_value = BTreeMap::<String, BTreeMap<&str, Vec<NodeId>>>::new();
        for &id in self.reports.keys() {
            let flags = self.settings.get(&id).into_iter().flatten();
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
                "{setting} differs between nodes ({}), so guarantees depend on which node serves a request: make it equal",
                Vec::from_iter(values).join("; ")
            )
        };
        differing.map(warning).collect()
    }

    fn skewed_clocks(&self) -> impl Iterator<Item = String> {
        self.clock_offsets_ms.iter().map(|(&id, offset_ms)| {
            let direction = if *offset_ms > 0 { "ahead" } else { "behind" };
            let seconds = offset_ms.unsigned_abs().saturating_add(500) / 1000;
            format!(
                "the clock of {} is {seconds} s {direction}, so values with a ttl expire at the wrong time there: set the clock",
                self.view.name(id)
            )
        })
    }
}
