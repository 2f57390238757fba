//! The state of the whole cluster as plain data, for user interfaces.

use std::collections::BTreeMap;

use chinwag_node::membership::ReplicationFactor;
use chinwag_node::{BucketKind, Node};
use serde::Serialize;

use super::nodes::LabNode;
use super::{KeySnapshot, ProcessState, Simulation};
use crate::messages::LabMessage;
use crate::text::millis;

/// The state of a lab's cluster at one moment.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LabSnapshot {
    /// The simulated time since the cluster formed, in milliseconds.
    pub time_ms: u64,
    /// The replication factor of the default bucket, or `None` if every node stores every key.
    pub n: Option<u8>,
    /// The kind of the default bucket.
    pub kind: BucketKind,
    /// The primaries of each partition, in the order of preference. Empty if no node is running.
    pub ring: Vec<Vec<String>>,
    /// All nodes that were ever started, in the order of their names.
    pub nodes: Vec<NodeSnapshot>,
    /// Both directions of each link between nodes that are not gone.
    pub links: Vec<LinkSnapshot>,
    /// The clients, in the order of their names.
    pub clients: Vec<ClientSnapshot>,
    /// The keys whose replicas differ, each with its replicas in groups that have the same values.
    pub differences: BTreeMap<String, Vec<Vec<String>>>,
    /// The messages that are not delivered, lost or dropped.
    pub in_flight: Vec<LabMessage>,
}

/// The state of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeSnapshot {
    /// The node's name.
    pub name: String,
    /// Whether the node is running.
    pub state: ProcessState,
    /// Whether the newest ring that a running node knows lists this node.
    pub is_member: bool,
    /// The node's zone, if the cluster has zones.
    pub zone: Option<String>,
    /// How far the node's wall clock is ahead, in milliseconds.
    pub clock_offset_ms: i64,
    /// The node's view of each member: `alive`, `suspect`, `down` or `left`. Empty if the node is stopped.
    pub members: BTreeMap<String, String>,
    /// The stored keys in order, including those that have only tombstones.
    pub store: Vec<KeySnapshot>,
    /// The hints for each target node.
    pub hints: BTreeMap<String, Vec<KeySnapshot>>,
}

/// The state of one direction of a link between two nodes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LinkSnapshot {
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// Whether all packets are dropped.
    pub is_cut: bool,
    /// Whether messages wait for `release`.
    pub is_held: bool,
    /// The one-way delay in milliseconds.
    pub latency_ms: u64,
    /// The share of packets that are dropped at random, from 0 to 100.
    pub loss_percent: f64,
}

/// The state of one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClientSnapshot {
    /// The client's name.
    pub name: String,
    /// The nodes that the client can reach, in the order of its preference.
    pub links: Vec<String>,
    /// The client's session guarantees, if it has any.
    pub session: Option<String>,
    /// The request that runs in the background, such as `put cart milk`.
    pub pending: Option<String>,
}

impl Simulation {
    pub(crate) fn snapshot(&self) -> LabSnapshot {
        let links = self.present_links().map(|((from, to), link)| LinkSnapshot {
            from: from.clone(),
            to: to.clone(),
            is_cut: link.is_cut,
            is_held: link.is_held,
            latency_ms: millis(link.latency),
            loss_percent: link.loss_percent,
        });
        let clients = self.clients.iter().map(|(name, client)| ClientSnapshot {
            name: name.clone(),
            links: client.links.clone(),
            session: client.guarantees.map(|guarantees| guarantees.to_string()),
            pending: client.pending.as_ref().map(|(request, _)| request.clone()),
        });
        let ring = self.ring().unwrap_or_default();
        let nodes = self.nodes.iter().map(|(name, node)| self.node_snapshot(name, node)).collect();
        let differences = self.agreeing_replicas().expect("a store in memory can always be read");
        let log = &self.traffic.lock().log;
        LabSnapshot {
            time_ms: log.now_ms(),
            n: self.spec.n.map(ReplicationFactor::get),
            kind: self.spec.kind,
            ring,
            nodes,
            links: links.collect(),
            clients: clients.collect(),
            differences,
            in_flight: log.pending().cloned().collect(),
        }
    }

    fn node_snapshot(&self, name: &str, node: &LabNode) -> NodeSnapshot {
        let contents = self.contents(name).expect("a store in memory can always be read");
        let members = self.cluster.node(name).map(Node::members).unwrap_or_default();
        NodeSnapshot {
            name: name.to_owned(),
            state: self.state(name),
            is_member: self.is_member(name),
            zone: node.config.placement.zone.as_ref().map(ToString::to_string),
            clock_offset_ms: node.clock_offset.as_nanos() / 1_000_000,
            members: members.into_iter().map(|member| (member.name, member.state.to_string())).collect(),
            store: contents.keys.into_values().collect(),
            hints: contents
                .hints
                .into_iter()
                .map(|(target, keys)| (target, keys.into_values().collect()))
                .collect(),
        }
    }
}
