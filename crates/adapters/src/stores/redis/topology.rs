//! The interpretation of what Redis servers and sentinels report about each other. This module performs no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use redis::InfoDict;

use crate::stores::{Member, MemberRole};

const SLOTS: u16 = 16_384;
/// The numbers below this limit, as hash tags, reach every slot.
const HASH_TAGS: u32 = 110_000;

/// The result of examining each address, in the order in which the addresses were found.
type ExaminedNodes = [(String, Result<NodeReport, String>)];
type Fields = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) enum NodeReport {
    Server(ServerReport),
    Sentinel(SentinelReport),
}

/// The output of `INFO`, and in a cluster of `CLUSTER NODES`.
#[derive(Debug)]
pub(super) struct ServerReport {
    /// Identifies the process, which may have several addresses.
    run_id: String,
    /// Identifies the history of writes, which a replica shares with its primary.
    replication_id: String,
    /// The history that the server continues, if there was a failover.
    previous_replication_id: String,
    /// The address from which the server replicates, or `None` for a primary.
    upstream: Option<String>,
    is_linked: bool,
    /// The address of each connected replica, and the `lag` that the server reports for that replica.
    replicas: Vec<(String, Option<Duration>)>,
    /// Empty unless the server is part of a cluster.
    cluster: Vec<ClusterNode>,
}

/// One line of `CLUSTER NODES`.
#[derive(Debug)]
struct ClusterNode {
    id: String,
    address: String,
    is_myself: bool,
    /// The ID of the node's primary, or `None` for a primary.
    primary: Option<String>,
    epoch: u64,
    slots: Vec<RangeInclusive<u16>>,
}

/// The replies to `SENTINEL MASTER`, `SENTINEL REPLICAS` and `SENTINEL SENTINELS`.
#[derive(Debug)]
pub(super) struct SentinelReport {
    primary: Option<String>,
    /// Increases with each failover.
    epoch: u64,
    replicas: Vec<String>,
    pub(super) sentinels: Vec<String>,
}

/// The replication IDs and the cluster's node IDs of the deployment that the URL names. An address that a server
/// reports proves nothing, because address translation can make that address lead to any other server.
#[derive(Debug, Default)]
pub(super) struct DeploymentIdentity(BTreeSet<String>);

impl DeploymentIdentity {
    /// Replaces the reports of other deployments with errors. The first of `seeds` that has responded defines
    /// the deployment.
    pub(super) fn reject_foreign(&mut self, nodes: &mut ExaminedNodes, seeds: &[String]) {
        let reports = Reports(nodes);
        let responses = || {
            nodes
                .iter()
                .filter_map(|(address, report)| Some((address, reports.server_of(report.as_ref().ok()?)?)))
        };
        if let Some((_, server)) = responses().find(|(address, _)| seeds.contains(address)) {
            self.insert(server);
        }
        for (_, server) in responses() {
            if self.contains(server) {
                self.insert(server);
            }
        }
        // A replica receives the replication ID only with its first synchronization.
        let is_joining = |server: &ServerReport| {
            let upstream = server.upstream.as_ref().and_then(|address| reports.server_at(address));
            !server.is_linked && upstream.is_some_and(|upstream| self.contains(upstream))
        };
        let foreign = responses().filter(|(_, server)| !self.contains(server) && !is_joining(server));
        let foreign: Vec<String> = foreign.map(|(address, _)| address.clone()).collect();
        for (_, report) in nodes.iter_mut().filter(|(address, _)| foreign.contains(address)) {
            *report = Err("the server at this address does not replicate the URL's server".to_owned());
        }
    }

    fn insert(&mut self, server: &ServerReport) {
        self.0.insert(server.replication_id.clone());
        self.0.extend(server.cluster.iter().map(|node| node.id.clone()));
    }

    fn contains(&self, server: &ServerReport) -> bool {
        match server.cluster.iter().find(|node| node.is_myself) {
            Some(node) => self.0.contains(&node.id),
            None => {
                self.0.contains(&server.replication_id) || self.0.contains(&server.previous_replication_id)
            }
        }
    }
}

impl NodeReport {
    pub(super) fn neighbors(&self) -> Vec<String> {
        match self {
            Self::Server(server) if !server.cluster.is_empty() => {
                server.cluster.iter().map(|node| node.address.clone()).collect()
            }
            Self::Server(server) => {
                server.replicas.iter().map(|(address, _)| address).chain(&server.upstream).cloned().collect()
            }
            Self::Sentinel(sentinel) => sentinel
                .primary
                .iter()
                .chain(&sentinel.replicas)
                .chain(&sentinel.sentinels)
                .cloned()
                .collect(),
        }
    }

    pub(super) fn as_sentinel(&self) -> Option<&SentinelReport> {
        if let Self::Sentinel(report) = self { Some(report) } else { None }
    }
}

impl ServerReport {
    pub(super) fn parse(info: &InfoDict, cluster_nodes: Option<String>) -> Result<Self, String> {
        let field = |name: &str| info.get::<String>(name).unwrap_or_default();
        if field("role").is_empty() {
            let error =
                "the server has no replication role; for a sentinel, use redis+sentinel://HOST:PORT/NAME";
            return Err(error.to_owned());
        }
        let replicas =
            (0..).map_while(|index| info.get::<String>(&format!("slave{index}"))).filter_map(|line| {
                let fields: BTreeMap<_, _> =
                    line.split(',').filter_map(|field| field.split_once('=')).collect();
                let lag = fields.get("lag").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
                Some((join_address(fields.get("ip")?, fields.get("port")?), lag))
            });
        Ok(Self {
            run_id: field("run_id"),
            replication_id: field("master_replid"),
            previous_replication_id: field("master_replid2"),
            upstream: (field("role") != "master")
                .then(|| join_address(&field("master_host"), &field("master_port"))),
            is_linked: field("master_link_status") == "up",
            replicas: replicas.collect(),
            cluster: cluster_nodes
                .iter()
                .flat_map(|text| text.lines())
                .filter_map(ClusterNode::parse)
                .collect(),
        })
    }
}

impl ClusterNode {
    /// Parses `ID IP:PORT@BUS[,HOSTNAME] FLAGS PRIMARY PING PONG EPOCH LINK SLOTS...`.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [id, endpoint, flags, primary, _, _, epoch, _, slots @ ..] = fields.as_slice() else {
            return None;
        };
        let has_flag = |flag| flags.split(',').any(|it| it == flag);
        let (address, rest) =
            endpoint.split_once('@').filter(|_| !has_flag("handshake") && !has_flag("noaddr"))?;
        let (ip, port) = address.rsplit_once(':')?;
        // A certificate is more likely to have the host name than the IP address.
        let host = rest.split(',').nth(1).filter(|name| !name.is_empty()).unwrap_or(ip);
        // The entries of migrating slots are in brackets, and do not parse.
        let slots = slots.iter().filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok()?)
        });
        Some(Self {
            id: (*id).to_owned(),
            address: join_address(host, port),
            is_myself: has_flag("myself"),
            primary: (!has_flag("master")).then(|| (*primary).to_owned()),
            epoch: epoch.parse().ok()?,
            slots: slots.collect(),
        })
    }

    /// Returns a hash tag that puts a key into one of the node's slots, or `None` if the node has no slot.
    fn hash_tag(&self) -> Option<String> {
        let is_own = |tag: &String| {
            let slot = crc16::State::<crc16::XMODEM>::calculate(tag.as_bytes()) % SLOTS;
            self.slots.iter().any(|range| range.contains(&slot))
        };
        if self.slots.is_empty() {
            return None;
        }
        let mut tags = (0..HASH_TAGS).map(|number| number.to_string());
        tags.find(is_own).map(|tag| format!("{{{tag}}}"))
    }
}

impl SentinelReport {
    pub(super) fn parse((primary, replicas, sentinels): (Fields, Vec<Fields>, Vec<Fields>)) -> Self {
        let address = |fields: &Fields| Some(join_address(fields.get("ip")?, fields.get("port")?));
        Self {
            primary: address(&primary),
            epoch: primary.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            replicas: replicas.iter().filter_map(address).collect(),
            sentinels: sentinels.iter().filter_map(address).collect(),
        }
    }
}

fn join_address(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the members of the deployment. The `required` addresses are reported even if no node lists them, and
/// `last_primary` stays the primary unless the reports favor another server.
pub(super) fn members(nodes: &ExaminedNodes, required: &[String], last_primary: Option<&str>) -> Vec<Member> {
    let reports = Reports(nodes);
    let views = reports.servers().map(|(_, server)| &server.cluster).filter(|view| !view.is_empty());
    // A failover or a migration gives a primary the highest epoch, so the newest view has the highest sum.
    let newest =
        views.min_by_key(|view| Reverse(view.iter().map(|node| u128::from(node.epoch)).sum::<u128>()));
    match newest {
        Some(view) => reports.cluster_members(view),
        None => reports.group_members(required, last_primary),
    }
}

#[derive(Clone, Copy)]
struct Reports<'a>(&'a ExaminedNodes);

impl<'a> Reports<'a> {
    /// Returns each address at which a server responded.
    fn responses(self) -> impl Iterator<Item = (&'a String, &'a ServerReport)> {
        self.0.iter().filter_map(|(address, report)| match report {
            Ok(NodeReport::Server(server)) => Some((address, server)),
            _ => None,
        })
    }

    /// Returns each server once, under the first of its addresses.
    fn servers(self) -> impl Iterator<Item = (&'a String, &'a ServerReport)> {
        self.responses().filter(move |(address, server)| {
            self.responses()
                .find(|(_, other)| other.run_id == server.run_id)
                .is_some_and(|(first, _)| first == *address)
        })
    }

    fn failures(self) -> impl Iterator<Item = (&'a String, &'a String)> {
        self.0.iter().filter_map(|(address, report)| Some((address, report.as_ref().err()?)))
    }

    fn server_at(self, address: &str) -> Option<&'a ServerReport> {
        self.responses().find(|(other, _)| *other == address).map(|(_, server)| server)
    }

    /// Returns the server that gave `report`, or the primary of a sentinel.
    fn server_of(self, report: &'a NodeReport) -> Option<&'a ServerReport> {
        match report {
            NodeReport::Server(server) => Some(server),
            NodeReport::Sentinel(sentinel) => self.server_at(sentinel.primary.as_ref()?),
        }
    }

    fn leads_to(self, address: &str, server: &ServerReport) -> bool {
        self.server_at(address).is_some_and(|other| other.run_id == server.run_id)
    }

    /// Explains why the node that is listed at `address` was not reached.
    fn missing_member(self, address: &str) -> Member {
        let failure = self.failures().find(|(other, _)| *other == address);
        let error = failure.map_or("the node's address leads to another server", |(_, error)| error);
        Member::new(address, Err(error.to_owned()))
    }

    /// Returns a member for each listed replica that no responding server accounts for.
    fn missing_replicas(self) -> Vec<Member> {
        let mut unlisted: Vec<_> =
            self.servers().map(|(_, server)| server).filter(|server| server.upstream.is_some()).collect();
        let mut members = Vec::new();
        let mut unmatched = Vec::new();
        for (address, _) in self.links() {
            if address.ends_with(":0") {
                members
                    .push(Member::excluded(address, "the client copies the data, but has no port for reads"));
            } else if let Some(index) = unlisted.iter().position(|server| self.leads_to(address, server)) {
                unlisted.remove(index);
            } else {
                unmatched.push(address);
            }
        }
        // Behind address translation, a replica that the URL names is listed under another address.
        if unmatched.len() <= unlisted.iter().filter(|server| server.is_linked).count() {
            unmatched.retain(|address| {
                self.server_at(address).is_none()
                    && unlisted.iter().any(|server| server.upstream.as_ref() == Some(address))
            });
        }
        members.extend(unmatched.into_iter().map(|address| self.missing_member(address)));
        members
    }

    /// Returns the entries in which servers list their connected replicas.
    fn links(self) -> impl Iterator<Item = &'a (String, Option<Duration>)> {
        self.servers().flat_map(|(_, server)| &server.replicas)
    }

    fn reported_lag(self, server: &ServerReport) -> Option<Duration> {
        self.links().find(|(address, _)| self.leads_to(address, server))?.1
    }

    fn group_members(self, required: &[String], last_primary: Option<&str>) -> Vec<Member> {
        let sentinels = self.0.iter().filter_map(|(_, report)| report.as_ref().ok()?.as_sentinel());
        let sentinel = sentinels.max_by_key(|sentinel| sentinel.epoch);
        let elected = sentinel.and_then(|sentinel| sentinel.primary.as_deref());
        let primary = (self.servers())
            .filter(|(_, server)| {
                server.upstream.is_none() && elected.is_none_or(|it| self.leads_to(it, server))
            })
            .min_by_key(|(address, server)| {
                // Of equal candidates, the first is chosen, and the URL's addresses come first.
                Reverse((!server.replicas.is_empty(), last_primary == Some(address.as_str())))
            });
        let mut members = Vec::new();
        for (address, server) in self.servers() {
            let role = match server.upstream {
                Some(_) => Ok(MemberRole::Replica),
                None if primary.is_some_and(|(primary, _)| primary == address) => Ok(MemberRole::Primary),
                None => Err("the server acts as another primary, and replicates from no server".to_owned()),
            };
            members.push(Member { reported_lag: self.reported_lag(server), ..Member::new(address, role) });
        }

        members.extend(self.missing_replicas());
        let is_member = |address: &String| {
            primary.is_none()
                || required.contains(address)
                || sentinel.is_some_and(|sentinel| sentinel.replicas.contains(address))
        };
        for (address, _) in self.failures() {
            if is_member(address) && members.iter().all(|member| member.name != *address) {
                members.push(self.missing_member(address));
            }
        }
        members
    }

    fn cluster_members(self, view: &[ClusterNode]) -> Vec<Member> {
        let tags: BTreeMap<_, _> =
            view.iter().filter_map(|node| Some((&node.id, node.hash_tag()?))).collect();
        let member = |node: &ClusterNode| {
            let is_node =
                |server: &ServerReport| server.cluster.iter().any(|it| it.is_myself && it.id == node.id);
            let Some((address, server)) = self.servers().find(|(_, server)| is_node(server)) else {
                return Some(self.missing_member(&node.address));
            };
            // A shard without slots has no data to read.
            let shard = tags.get(node.primary.as_ref().unwrap_or(&node.id))?.clone();
            let role = if node.primary.is_none() { MemberRole::Primary } else { MemberRole::Replica };
            Some(Member { shard, reported_lag: self.reported_lag(server), ..Member::new(address, Ok(role)) })
        };
        view.iter().filter_map(member).collect()
    }
}

#[cfg(test)]
mod tests;
