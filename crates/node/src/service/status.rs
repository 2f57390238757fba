//! Cluster status, assembled from the reports of all nodes. A node that does not respond is treated as
//! holding no data.

mod certificates;
mod links;
mod transfers;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::admin::{ClusterStatus, IncomingTransfer, MemberStatus, NodeStatus, NodeUsage};
use chinwag_protocol::staleness::{FreshnessCounts, StaleReads};
use chinwag_protocol::tls::{HandshakeMismatch, TlsMode};
use chinwag_protocol::wire::Response;
use chinwag_storage::Durability;
use chinwag_topology::{
    ClusterConfiguration, ClusterVersion, ConfigurationChange, NodeReports, Placement, QuorumRule,
    ReplicaGroup, RingStatus,
};

use self::certificates::CertificateProblems;
use self::links::LinkReports;
use super::NodeService;
use super::rebalance_plan::stalled_moves;
use crate::cluster::levels::in_zone;
use crate::cluster::links::LinkCheck;
use crate::cluster::topology::other_clusters::ForeignNode;
use crate::cluster::topology::{count_partitions, has_diverged};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{NodeSettings, StorageUsage};
use crate::coordinator::StalenessCounts;

/// The timeout for fetching the staleness statistics and settings of a node that has just reported.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeService {
    pub(super) async fn status(&self, check: LinkCheck) -> Response {
        let mut status = self.collect_status(check).await;
        // Only a probed status may report that the node is safe to stop.
        if check == LinkCheck::LastMeasured && status.unsafe_to_stop.is_empty() {
            status.needs_probe = true;
            status
                .unsafe_to_stop
                .push("no check was requested; run `chinwag cluster status --probe`".to_owned());
        }
        Response::Status(Box::new(status))
    }

    pub(super) async fn collect_status(&self, check: LinkCheck) -> ClusterStatus {
        let (view, reports) = self.topology.collect_all_reports().await;
        let newest = &*view.configuration;
        let (diverged, reports): (NodeReports, NodeReports) =
            reports.into_iter().partition(|(_, report)| has_diverged(newest.id(), &report.configuration_id));
        let mut foreign = self.topology.foreign_nodes();
        foreign.retain(|node| reports.keys().all(|&member| view.address(member) != Some(node.address)));
        let (staleness, settings, transfers, refusals, links, certificates) = tokio::join!(
            biased;
            self.staleness(&reports),
            self.settings_of(&reports),
            self.transfers(&view, &reports),
            self.refusals_of(reports.keys().copied()),
            self.collect_links(reports.keys().copied().collect(), check),
            self.check_certificates(&view, &reports),
        );
        let clock_offsets_ms = self.context.cluster_time.skewed_offsets_ms(self.peers.me);
        let snapshot = StatusSnapshot {
            too_old: view.reachable().filter(|&node| self.peers.is_too_old(&view, node)).collect(),
            mismatches: self.handshake_mismatches(&view),
            supported_version: self.peers.supported_version,
            view: &view,
            newest,
            reports,
            diverged,
            settings,
            transfers,
            clock_offsets_ms,
            refusals,
            links,
            certificates,
            foreign,
        };
        snapshot.status(self.peers.me, staleness)
    }

    /// This node's settings that should be equal on all nodes.
    pub(super) fn settings(&self) -> NodeSettings {
        let repairs = &self.config.repair;
        let switch = |is_on| if is_on { "on" } else { "off" }.to_owned();
        let durability = self.store.durability().map(|durability| match durability {
            Durability::Buffered => "buffered".to_owned(),
            Durability::Interval(interval) => format!("{interval:?}"),
            Durability::Fsync => "fsync".to_owned(),
        });
        let sources = self.listeners.endpoints[0].sources();
        let tls = sources.node_tls.as_ref();
        let tls_mode = tls.map_or("none", |tls| match tls.mode {
            TlsMode::Accept => "accept",
            TlsMode::Prefer => "prefer",
            TlsMode::Require => "require",
        });
        let tls_ca = tls.map(|tls| format_fingerprints(&tls.certificates.authority_fingerprints()));
        let always = [
            ("tls-mode", tls_mode.to_owned()),
            ("tls-ca", tls_ca.unwrap_or_else(|| "none".to_owned())),
            ("value-bytes-max", self.config.limits.value_bytes.to_string()),
            ("read-repair", repairs.read_repair.to_string()),
            ("hinted-handoff", switch(repairs.hinted_handoff)),
            ("anti-entropy", switch(repairs.anti_entropy.is_some())),
        ];
        let settings = always.into_iter().chain(durability.map(|value| ("durability", value)));
        let flags = settings.map(|(flag, value)| (flag.to_owned(), value)).collect();
        NodeSettings { flags, secrets: sources.secret_fingerprints() }
    }

    /// Fetches the settings of each node in `reports` that responds in time.
    async fn settings_of(&self, reports: &NodeReports) -> BTreeMap<NodeId, NodeSettings> {
        let (nodes, own) = (reports.keys().copied().collect(), async { self.settings() });
        self.collect_reports(nodes, DETAILS_TIMEOUT, own, |node| self.peers.settings(node)).await
    }

    /// Estimates the progress of each node in `reports` that is receiving keys.
    async fn transfers(
        &self,
        view: &ClusterView,
        reports: &NodeReports,
    ) -> BTreeMap<NodeId, IncomingTransfer> {
        if reports.values().all(|report| report.incoming.is_empty()) {
            return BTreeMap::new();
        }
        transfers::estimate(view, reports, &self.storage_usage_of(reports, DETAILS_TIMEOUT).await)
    }

    /// Fetches the storage usage of each node in `reports` that responds within `limit`.
    pub(super) async fn storage_usage_of(
        &self,
        reports: &NodeReports,
        limit: Duration,
    ) -> BTreeMap<NodeId, StorageUsage> {
        let (nodes, own) = (reports.keys().copied().collect(), async { self.storage_usage() });
        self.collect_reports(nodes, limit, own, |node| self.peers.storage_usage(node)).await
    }

    /// Sums the staleness statistics of the nodes in `reports`.
    async fn staleness(&self, reports: &NodeReports) -> Vec<StaleReads> {
        let nodes = reports.keys().copied().collect();
        let own = async { self.coordinator.staleness(StalenessCounts::reads) };
        let reports =
            self.collect_reports(nodes, DETAILS_TIMEOUT, own, |node| self.peers.staleness(node)).await;
        let mut sums = BTreeMap::<_, FreshnessCounts>::new();
        for reads in reports.into_values().flatten() {
            *sums.entry((reads.bucket, reads.consistency)).or_default() += reads.verdicts;
        }
        sums.into_iter()
            .map(|((bucket, consistency), verdicts)| StaleReads { bucket, consistency, verdicts })
            .collect()
    }
}

/// Returns the nodes that the current move and the planned moves add to a replica group.
fn new_replicas(placement: &Placement) -> impl Iterator<Item = &NodeId> {
    let old =
        Some(placement.old_replicas()).filter(|old| !old.is_empty()).unwrap_or_else(|| placement.replicas());
    placement.target().iter().filter(|node| !old.contains(node))
}

fn format_fingerprints<'a>(fingerprints: impl IntoIterator<Item = &'a u32>) -> String {
    Vec::from_iter(fingerprints.into_iter().map(|fingerprint| format!("{fingerprint:08x}"))).join("+")
}

/// The reports and settings from which the status is computed.
struct StatusSnapshot<'a> {
    view: &'a ClusterView,
    /// The running nodes that do not support the cluster version.
    too_old: Vec<NodeId>,
    /// The members at whose addresses a handshake was rejected recently.
    mismatches: BTreeMap<NodeId, HandshakeMismatch>,
    /// The newest cluster version that this node supports.
    supported_version: ClusterVersion,
    newest: &'a ClusterConfiguration,
    reports: NodeReports,
    /// The reports of nodes whose configuration has diverged from this node's.
    diverged: NodeReports,
    settings: BTreeMap<NodeId, NodeSettings>,
    transfers: BTreeMap<NodeId, IncomingTransfer>,
    /// The nodes whose wall clocks are wrong, and how far each is ahead.
    clock_offsets_ms: BTreeMap<NodeId, i64>,
    /// The number of recent refusals of each Redis command.
    refusals: BTreeMap<String, u64>,
    links: LinkReports,
    certificates: CertificateProblems,
    foreign: Vec<ForeignNode>,
}

/// The reason why a zone cannot form a quorum without one of its nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ZoneShortage {
    /// Another replica in the zone is unavailable.
    Temporary,
    /// The quorum consists of all replicas in the zone.
    Permanent,
}

impl StatusSnapshot<'_> {
    fn status(&self, me: NodeId, staleness: Vec<StaleReads>) -> ClusterStatus {
        let responding = self.reports.keys().chain(self.diverged.keys()).copied();
        let all: BTreeSet<NodeId> =
            self.newest.current_members().chain(self.unjoined_nodes()).chain(responding).collect();
        let joining = self.newest.joining_members();
        let mut members: Vec<MemberStatus> =
            all.into_iter().map(|node| self.member(node, joining.contains(&node))).collect();
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let moving = self.partitions(|_, placement| new_replicas(placement).next().is_some());
        let unfinished = self.partitions(|group, placement| {
            new_replicas(placement).any(|node| {
                !placement.contains(*node)
                    || self.reports.get(node).is_none_or(|it| it.incoming.contains_key(&group))
            })
        });
        let version = (self.newest.id().epoch() > 0).then(|| self.newest.version());
        let is_upgrade_due = version.is_some_and(|version| version < self.supported_version)
            && self.newest.check_support(self.supported_version, &self.reports).is_ok();
        ClusterStatus {
            node: self.view.name(me),
            cluster: self.newest.id().cluster_id().map(|it| format!("{it:016x}")),
            epoch: self.newest.id().epoch(),
            members,
            moving,
            moved: moving - unfinished,
            under_replicated: self.partitions(|group, placement| {
                self.serving_replicas(group, placement).count()
                    < usize::from(self.newest.replication_factor(group.class).get())
            }),
            in_progress: self.in_progress(),
            warnings: self.warnings(),
            unsafe_to_stop: self.unsafe_to_stop(me),
            needs_probe: false,
            stop_warnings: [
                self.lost_zone_quorums(me, &BTreeSet::new(), ZoneShortage::Permanent),
                Vec::from_iter(self.link_stop_warning(me)),
                Vec::from_iter(self.certificates.own.clone()),
            ]
            .concat(),
            staleness,
            version: version.map(|it| it.to_string()),
            available_version: is_upgrade_due.then(|| self.supported_version.to_string()),
        }
    }

    fn member(&self, id: NodeId, is_joining: bool) -> MemberStatus {
        let report = self.reports.get(&id);
        let member = self.newest.members().get(&id).filter(|it| !it.has_departed());
        let class = self.newest.default_class();
        let partitions =
            self.partitions(|group, placement| group.class == class && placement.target().contains(&id));
        let status = match member.map(|it| it.status) {
            _ if self.diverged.contains_key(&id) => NodeStatus::Foreign,
            Some(RingStatus::Leaving) => NodeStatus::Leaving,
            Some(_) if is_joining => NodeStatus::Joining,
            Some(_) => NodeStatus::Member,
            None if report.is_some_and(|it| self.newest.is_retired(id, it.storage_id)) => NodeStatus::Gone,
            None => NodeStatus::Waiting,
        };
        MemberStatus {
            name: self.view.name(id),
            status,
            is_voter: self.newest.voters().any(|it| it == id),
            zone: member
                .and_then(|it| it.zone.as_ref())
                .or_else(|| report?.zone.as_ref())
                .map(ToString::to_string),
            weight: member.map(|it| it.weight).or_else(|| report?.weight).map_or(1, NonZeroU16::get),
            partitions,
            usage: report
                .or_else(|| self.diverged.get(&id))
                .map(|it| NodeUsage { keys: it.keys, hints: it.hints }),
            transfer: self.transfers.get(&id).cloned(),
        }
    }

    /// Returns the nodes that gossip considers alive and that have never been in the configuration.
    fn unjoined_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.view.reachable().filter(|&it| self.newest.ring_status(it).is_none())
    }

    /// Returns the number of partitions that have a replica group in use for which `predicate` is true.
    fn partitions(&self, predicate: impl Fn(ReplicaGroup, &Placement) -> bool) -> u64 {
        let matching = self
            .newest
            .placements()
            .filter(|&(group, placement)| self.newest.uses_class(group.class) && predicate(group, placement));
        matching.map(|(group, _)| group.partition).collect::<BTreeSet<_>>().len() as u64
    }

    /// Returns the replicas that could serve a read of `group` now.
    fn serving_replicas(&self, group: ReplicaGroup, placement: &Placement) -> impl Iterator<Item = NodeId> {
        let can_serve = move |id: &NodeId| {
            self.newest.is_current_member(*id)
                && self.reports.get(id).is_some_and(|it| self.newest.is_complete(group, it))
        };
        placement.read_replicas().iter().copied().filter(can_serve)
    }

    fn in_progress(&self) -> Vec<String> {
        if self.newest.members().is_empty() {
            return vec!["this node is waiting to join a cluster".to_owned()];
        }
        if self.newest.needs_migration() {
            return vec![
                "the cluster comes from an earlier release, and migrates once all members have started"
                    .to_owned(),
            ];
        }
        let is_rebalancing = self.newest.is_rebalancing();
        let mut in_progress =
            Vec::from_iter(is_rebalancing.then(|| "partitions are moving to their new owners".to_owned()));
        in_progress
            .extend(stalled_moves(self.newest, self.newest, &self.reports, |node| self.may_be_lost(node)));
        let joining = self.newest.automatic_joins(&self.reports);
        let lost = self.newest.lost_groups(&self.reports);
        for id in self
            .newest
            .current_members()
            .filter(|&it| self.newest.ring_status(it) == Some(RingStatus::Leaving))
        {
            in_progress.push(format!("{} is being decommissioned", self.view.name(id)));
        }
        for (&id, report) in &self.reports {
            let name = self.view.name(id);
            if joining.contains(&id) {
                in_progress.push(format!("{name} is about to join the ring"));
            } else if report.outgoing > 0 {
                in_progress.push(format!("{name} is handing off {} partitions", report.outgoing));
            } else if !is_rebalancing
                && let count @ 1.. =
                    count_partitions(report.incoming.keys().copied().filter(|group| !lost.contains(group)))
            {
                in_progress.push(format!("{name} is receiving {count} partitions"));
            }
            if let count @ 1.. =
                self.partitions(|group, _| self.newest.catching_up(group, &self.reports).any(|it| it == id))
            {
                in_progress.push(format!(
                    "{name} is copying the registers of {count} partitions, and does not vote on them yet"
                ));
            }
        }
        if in_progress.is_empty()
            && matches!(self.newest.next(&ConfigurationChange::default(), &self.reports), Ok(Some(_)))
        {
            in_progress.push("a configuration change is pending".to_owned());
        }
        in_progress
    }

    /// Describes the zone-aware consistency levels that lack replicas without `me` and `cut_off`, because of `shortage`.
    fn lost_zone_quorums(
        &self,
        me: NodeId,
        cut_off: &BTreeSet<NodeId>,
        shortage: ZoneShortage,
    ) -> Vec<String> {
        if !self.newest.uses_zones() {
            return Vec::new();
        }
        let zone = self.newest.zone_of(me);
        let describe = |(levels, rule)| {
            let count = self.partitions(|group, placement| {
                self.newest.read_requirement(group, &rule).quorums().iter().any(|quorum| {
                    let others = self.serving_replicas(group, placement).filter(|node| {
                        *node != me && !cut_off.contains(node) && quorum.replicas.contains(node)
                    });
                    let needs_all = quorum.needed == quorum.replicas.len();
                    quorum.replicas.contains(&me)
                        && others.count() < quorum.needed
                        && needs_all == (shortage == ZoneShortage::Permanent)
                })
            });
            let zone = in_zone(zone);
            (count > 0).then(|| {
                format!("{count} partitions would have too few replicas {zone} for requests at {levels}")
            })
        };
        let rules = [
            ("local_one", QuorumRule::OneIn(zone.cloned())),
            ("local_quorum and each_quorum", QuorumRule::MajorityIn(zone.cloned())),
        ];
        rules.into_iter().filter_map(describe).collect()
    }

    /// Returns true if a new handshake between `me` and some peer would fail because of their cluster secrets.
    fn has_incompatible_secret(&self, me: NodeId) -> bool {
        let Some(own) = self.settings.get(&me) else { return false };
        self.settings.values().any(|peer| match (own.secrets.first(), peer.secrets.first()) {
            (Some(ours), Some(theirs)) => !peer.secrets.contains(ours) || !own.secrets.contains(theirs),
            (None, _) | (_, None) => false,
        })
    }

    /// Describes the quorums that need `me`, for a coordinator that does not reach the nodes in `cut_off`.
    fn lost_quorums(&self, me: NodeId, cut_off: &BTreeSet<NodeId>) -> Vec<String> {
        let mut reasons = Vec::new();
        let needs_me = |group: ReplicaGroup, placement: &Placement| {
            placement.read_replicas().contains(&me)
                && self
                    .serving_replicas(group, placement)
                    .filter(|it| *it != me && !cut_off.contains(it))
                    .count()
                    < self.newest.needed_for_read(group, &QuorumRule::Majority)
        };
        if let count @ 1.. = self.partitions(needs_me) {
            reasons.push(format!("{count} partitions would have no quorum without this node"));
        }
        reasons.extend(self.lost_zone_quorums(me, cut_off, ZoneShortage::Temporary));
        let mut others = self.reports.clone();
        others.retain(|node, _| *node != me && !cut_off.contains(node));
        if self.newest.voters().any(|it| it == me) && !self.newest.has_majority(&others) {
            reasons.push("the voters would have no majority without this node".to_owned());
        }
        reasons
    }

    fn unsafe_to_stop(&self, me: NodeId) -> Vec<String> {
        let mut reasons = self.lost_quorums(me, &BTreeSet::new());
        let full = BTreeSet::from_iter(
            self.reports.iter().filter(|(id, it)| **id != me && it.rejects_writes).map(|(id, _)| *id),
        );
        if reasons.is_empty() && !full.is_empty() {
            let loss = self.lost_quorums(me, &full).into_iter().next();
            reasons.extend(
                loss.map(|loss| format!("{loss}, because these nodes reject writes: {}", self.names(full))),
            );
        }
        if reasons.is_empty() && self.links.check == LinkCheck::Probe {
            reasons.extend(self.quorum_lost_to_links(me));
        }
        if self.has_incompatible_secret(me) {
            reasons.push("this node could not reconnect to peers with another cluster secret".to_owned());
        }
        reasons.extend(self.certificates.of_peers.iter().cloned());
        let takes_part =
            self.newest.is_current_member(me) || self.reports.get(&me).is_some_and(|it| it.outgoing > 0);
        if takes_part && !self.in_progress().is_empty() {
            reasons.push("a cluster change is in progress and would stall without this node".to_owned());
        }
        reasons
    }
}
