//! The links between the members, and their consequences for the status.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::admin::{ClusterLinks, LinkState, LinkStatus};
use chinwag_safety::without_rule;

use super::{NodeService, StatusSnapshot};
use crate::cluster::links::{LinkCheck, LinkReport};

/// The timeout for a member's report, which includes the member's probes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A cluster of this size probes its links for every status, because that takes only a few hundred packets.
const ALWAYS_PROBED_NODES_MAX: usize = 5;
/// The most links that one warning names.
const NAMED_LINKS_MAX: usize = 6;

/// The links of the nodes that have reported them.
pub(super) struct LinkReports {
    reports: BTreeMap<NodeId, LinkReport>,
    pub(super) check: LinkCheck,
}

impl LinkReports {
    fn between(&self, from: NodeId, to: NodeId) -> LinkStatus {
        self.reports.get(&from).and_then(|links| links.get(&to)).copied().unwrap_or_default()
    }

    /// Returns true if the link of some node to `member` works.
    pub(super) fn any_reaches(&self, member: NodeId) -> bool {
        self.reports.keys().any(|&from| self.between(from, member).state.works())
    }
}

impl NodeService {
    pub(in crate::service) async fn cluster_links(&self) -> ClusterLinks {
        let view = self.peers.view();
        let members = || view.configuration.current_members();
        let reports = self.collect_links(self.reachable_members(&view), LinkCheck::LastMeasured).await;
        let row = |from| {
            members().filter(|&to| to != from).map(|to| (view.name(to), reports.between(from, to))).collect()
        };
        ClusterLinks { links: members().map(|from| (view.name(from), row(from))).collect() }
    }

    pub(super) async fn collect_links(&self, nodes: Vec<NodeId>, check: LinkCheck) -> LinkReports {
        let check = if nodes.len() <= ALWAYS_PROBED_NODES_MAX { LinkCheck::Probe } else { check };
        let (own, fetch) = (self.peers.report_links(check), |node| self.peers.links_of(node, check));
        LinkReports { check, reports: self.collect_reports(nodes, REPORT_TIMEOUT, own, fetch).await }
    }
}

impl StatusSnapshot<'_> {
    /// Returns the nodes that have responded and that coordinate requests. A node outside the ring coordinates
    /// requests as soon as the node knows the members.
    fn link_sources(&self) -> impl Iterator<Item = NodeId> {
        self.reports.keys().copied().filter(|node| {
            let knows_members = self.links.reports.get(node).is_some_and(|links| !links.is_empty());
            self.newest.is_current_member(*node) || knows_members
        })
    }

    /// Lists the links in `state` between running members other than `except`, or returns `None` if there are none.
    fn describe_links(&self, state: LinkState, except: Option<NodeId>) -> Option<String> {
        let is_running = |&node: &NodeId| self.reports.contains_key(&node) || self.links.any_reaches(node);
        let mut links = BTreeSet::new();
        for to in self.newest.current_members().filter(|&to| Some(to) != except).filter(is_running) {
            for from in self.link_sources().filter(|&from| from != to && Some(from) != except) {
                let link = self.links.between(from, to);
                if link.state == state {
                    let loss = link.loss_percent.map(|loss| format!(" ({loss} %)")).unwrap_or_default();
                    links.insert(format!("{} to {}{loss}", self.view.name(from), self.view.name(to)));
                }
            }
        }
        let rest =
            (links.len() > NAMED_LINKS_MAX).then(|| format!("and {} more", links.len() - NAMED_LINKS_MAX));
        links.into_iter().take(NAMED_LINKS_MAX).chain(rest).reduce(|list, link| format!("{list}, {link}"))
    }

    pub(super) fn link_warnings(&self) -> impl Iterator<Item = String> {
        const CHECK: &str = "Check the network and the firewalls between these nodes";
        let warnings = [
            (LinkState::Failing, "are failing", CHECK),
            (LinkState::Lossy, "lose packets", CHECK),
            (LinkState::Unknown, "have not answered a probe in time", "Request the status again"),
        ];
        let is_probed = self.links.check == LinkCheck::Probe;
        warnings.into_iter().filter(move |(state, ..)| is_probed || *state != LinkState::Unknown).filter_map(
            |(state, problem, remedy)| {
                Some(format!("these links {problem}: {}. {remedy}", self.describe_links(state, None)?))
            },
        )
    }

    /// Describes the first remaining node that could not form its quorums without `me`, because of its links.
    pub(super) fn quorum_lost_to_links(&self, me: NodeId) -> Option<String> {
        without_rule!(StopNeedsWorkingLinks, return None);
        self.link_sources().filter(|&from| from != me).find_map(|from| {
            let is_cut_off = |&to: &NodeId| {
                ![from, me].contains(&to)
                    && self.reports.contains_key(&to)
                    && !self.links.between(from, to).state.works()
            };
            let cut_off = Some(BTreeSet::from_iter(self.newest.current_members().filter(is_cut_off)))
                .filter(|nodes| !nodes.is_empty())?;
            let loss = self.lost_quorums(me, &cut_off).into_iter().next()?;
            Some(format!(
                "{loss}, because {} is not known to reach {}",
                self.view.name(from),
                self.names(cut_off)
            ))
        })
    }

    /// Describes the links that make it risky to stop `me`, but do not forbid it.
    pub(super) fn link_stop_warning(&self, me: NodeId) -> Option<String> {
        self.describe_links(LinkState::Lossy, Some(me))
            .map(|links| format!("these remaining links lose packets: {links}"))
    }
}
