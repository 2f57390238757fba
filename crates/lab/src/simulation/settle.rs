//! `settle`: waits until each connected component of the network has converged. The lab only watches; the
//! nodes' own repair mechanisms do the work.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::wire::{MemberInfo, MemberState};
use chinwag_node::Node;
use tokio::time::Instant;

use super::{ProcessState, Simulation};
use crate::failure::{Failure, FailureCode};
use crate::messages::{MessageState, MessageTopic};
use crate::text::join;

/// The interval at which a removal that was not possible is tried again.
const REMOVAL_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Running nodes that can reach each other, possibly over several links.
type Component<'a> = BTreeSet<&'a String>;

impl Simulation {
    pub(super) async fn settle(&mut self, limit: Duration) -> Result<String, Failure> {
        let deadline = Instant::now() + limit;
        loop {
            let removal = self.remove_gone_members().await;
            let interval = REMOVAL_RETRY_INTERVAL.min(deadline - Instant::now());
            self.run_until(interval, |simulation| simulation.unsettled().is_none()).await;
            let Some(reason) = self.unsettled() else { return Ok(self.describe_settled()) };
            if Instant::now() >= deadline {
                let outsiders = self.cluster.running().filter(|(name, _)| !self.is_member(name));
                let outsiders = outsiders
                    .map(|(name, _)| format!("node {name} is not in the ring, so it relays no keys"));
                let reasons = join(
                    [reason].into_iter().chain(outsiders).chain(removal.err().map(|it| it.message)),
                    "; ",
                );
                let failure =
                    FailureCode::Incomplete.because(format!("not settled after {limit:?}: {reasons}"));
                return Err(failure.with_hint(match self.spec.repair.anti_entropy {
                    None => "anti-entropy is off; use `repair`, or let time pass with `run`",
                    Some(_) => "`status` lists the faults; a key is copied only between its own replicas",
                }));
            }
        }
    }

    fn describe_settled(&self) -> String {
        let mut text = "settled".to_owned();
        let components = self.components();
        if components.len() > 1 {
            text += &format!(" separately: {}", join(components.iter().map(|nodes| join(nodes, " ")), " | "));
        }
        if !self.is_ring_stable() {
            text += &format!("\nthe ring is not stable yet: {}", self.ring_blockers().join("; "));
        }
        text
    }

    /// Returns a reason why the cluster has not settled, if there is one.
    pub(super) fn unsettled(&self) -> Option<String> {
        if let Some(name) = self.nodes.keys().find(|name| self.state(name) == ProcessState::Paused) {
            return Some(format!("node {name} is paused"));
        }
        if let Some((name, _)) = self.clients.iter().find(|(_, client)| client.pending.is_some()) {
            return Some(format!("client {name} is waiting for a response"));
        }
        if self.ring_blockers().is_empty() && !self.is_ring_stable() {
            return Some("a ring change is in progress".to_owned());
        }
        let in_component = |component: &Component<'_>| {
            self.wrong_view(component).or_else(|| self.undelivered_hint(component)).or_else(|| {
                // A minority of a register's acceptors may stay behind forever.
                self.difference(component, |key| !key.is_register)
                    .unwrap_or_else(|failure| Some(failure.message))
            })
        };
        self.components().iter().find_map(in_component).or_else(|| self.data_in_flight())
    }

    fn components(&self) -> Vec<Component<'_>> {
        let mut components: Vec<Component<'_>> = Vec::new();
        for (name, _) in self.cluster.running() {
            let linked =
                components.extract_if(.., |nodes| nodes.iter().any(|peer| self.network.connects(name, peer)));
            let merged = linked.flatten().chain([name]).collect();
            components.push(merged);
        }
        components.sort();
        components
    }

    /// Finds a node whose failure detector has not caught up. Where only some links work, nodes keep
    /// suspecting each other, so such a component has no correct view to wait for.
    fn wrong_view(&self, component: &Component<'_>) -> Option<String> {
        let is_clear = |name: &str, peer: &String| {
            if component.contains(peer) {
                self.network.connects(name, peer)
            } else {
                self.network.both_directions(name, peer).iter().all(|link| link.drops_everything())
            }
        };
        if !component.iter().all(|name| self.cluster.running().all(|(peer, _)| is_clear(name, peer))) {
            return None;
        }
        component.iter().find_map(|name| {
            let node = self.cluster.node(name)?;
            if let Some(peer) = component.iter().find(|peer| !self.has_contact(node, peer)) {
                return Some(format!("node {name} has no contact with {peer}"));
            }
            // An isolated node needs about 25 s for this, which is too long to wait in real time.
            let is_undetected = |member: &MemberInfo| {
                self.cluster.testbed().is_simulated()
                    && matches!(member.state, MemberState::Alive | MemberState::Suspect)
                    && !component.contains(&member.name)
            };
            match node.members().into_iter().find(is_undetected) {
                Some(member) => {
                    Some(format!("node {name} has not detected that {} is unreachable", member.name))
                }
                None => (!node.knows_cluster_time())
                    .then(|| format!("node {name} does not know the cluster time")),
            }
        })
    }

    /// Returns true if `node` considers the current generation of `peer` alive, and can connect to it.
    pub(super) fn has_contact(&self, node: &Node, peer: &str) -> bool {
        let view = |node: &Node| member(node, peer).map(|member| (member.state, member.generation));
        view(node) == self.cluster.node(peer).and_then(view)
            && !node.is_connection_failing(self.nodes[peer].config.name.id())
    }

    fn undelivered_hint(&self, component: &Component<'_>) -> Option<String> {
        component.iter().find_map(|name| {
            let backlogs = self.cluster.node(name)?.store().backlogs();
            let has_hints =
                |peer: &str| backlogs.iter().any(|it| it.target == self.nodes[peer].config.name.id().0);
            let target =
                component.iter().find(|peer| has_hints(peer) && self.network.connects(name, peer))?;
            Some(format!("node {name} has hints for {target}"))
        })
    }

    fn data_in_flight(&self) -> Option<String> {
        let log = &self.traffic.lock().log;
        let message = log.pending().find(|message| {
            message.topic == MessageTopic::Data
                && message.state == MessageState::InFlight
                && self.network.connects(&message.from, &message.to)
        })?;
        Some(format!("a message from {} to {} is in flight", message.from, message.to))
    }
}

/// Returns the entry for `name` in the membership view of `node`.
pub(super) fn member(node: &Node, name: &str) -> Option<MemberInfo> {
    node.members().into_iter().find(|member| member.name == name)
}
