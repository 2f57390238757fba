//! The state of each link between nodes, and its translation to the simulated network's fault table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};

use super::{ProcessState, Simulation, TICK};
use crate::language::command::{Direction, LinkChange, NetworkCommand};

/// The links between all nodes that were ever started.
#[derive(Debug)]
pub(super) struct Network {
    /// The state of a new link. Commands that change all links change this state too.
    pub(super) default: LinkState,
    pub(super) links: BTreeMap<Direction, LinkState>,
}

/// The state of one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct LinkState {
    pub(super) is_cut: bool,
    pub(super) is_held: bool,
    pub(super) latency: Duration,
    pub(super) loss_percent: f64,
}

impl LinkState {
    pub(super) fn drops_everything(&self) -> bool {
        self.is_cut || self.loss_percent >= 100.0
    }

    fn change(&mut self, change: LinkChange) {
        match change {
            LinkChange::Cut(is_cut) => self.is_cut = is_cut,
            LinkChange::Hold(is_held) => self.is_held = is_held,
            LinkChange::Latency(latency) => self.latency = latency.max(TICK),
            LinkChange::LossPercent(percent) => self.loss_percent = percent,
        }
    }

    fn faults(&self) -> LinkFaults {
        LinkFaults {
            latency: Latency::Fixed(self.latency),
            drop: self.loss_percent / 100.0,
            ..LinkFaults::default()
        }
    }
}

impl Network {
    pub(super) fn new(latency: Duration) -> Self {
        let default =
            LinkState { is_cut: false, is_held: false, latency: latency.max(TICK), loss_percent: 0.0 };
        Self { default, links: BTreeMap::new() }
    }

    pub(super) fn link(&self, from: &str, to: &str) -> LinkState {
        self.links.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or(self.default)
    }

    pub(super) fn both_directions(&self, a: &str, b: &str) -> [LinkState; 2] {
        [self.link(a, b), self.link(b, a)]
    }

    /// Returns true if messages pass between the two nodes in both directions.
    pub(super) fn connects(&self, a: &str, b: &str) -> bool {
        a == b || self.both_directions(a, b).iter().all(|link| !link.drops_everything() && !link.is_held)
    }

    /// Gives `node` a new link to each of `peers`.
    pub(super) fn attach<'a>(&mut self, node: &str, peers: impl Iterator<Item = &'a String>) {
        for peer in peers.filter(|peer| *peer != node) {
            self.links.insert((node.to_owned(), peer.clone()), self.default);
            self.links.insert((peer.clone(), node.to_owned()), self.default);
        }
    }

    fn change(&mut self, command: NetworkCommand) {
        match command {
            NetworkCommand::Links(directions, change) => {
                for direction in directions {
                    self.links.entry(direction).or_insert(self.default).change(change);
                }
            }
            NetworkCommand::AllLinks(change) => {
                self.links.values_mut().chain([&mut self.default]).for_each(|link| link.change(change));
            }
            NetworkCommand::Partition(groups) => {
                let group_of = |node| groups.iter().position(|group| group.contains(node));
                for ((from, to), link) in &mut self.links {
                    if let Some((from, to)) = group_of(from).zip(group_of(to)) {
                        link.is_cut = from != to;
                    }
                }
            }
        }
    }
}

impl Simulation {
    /// Returns the links between the nodes that are not gone.
    pub(super) fn present_links(&self) -> impl Iterator<Item = (&Direction, &LinkState)> {
        self.network
            .links
            .iter()
            .filter(|((from, to), _)| ![self.state(from), self.state(to)].contains(&ProcessState::Gone))
    }

    pub(super) fn change_network(&mut self, command: NetworkCommand) {
        match &command {
            NetworkCommand::AllLinks(LinkChange::Hold(false)) => self.traffic.lock().release(|_| true),
            NetworkCommand::Links(links, LinkChange::Hold(false)) => {
                self.traffic.lock().release(|link| links.contains(link))
            }
            _ => {}
        }
        self.network.change(command);
        self.apply_network();
    }

    /// Makes the simulated network follow the links' states.
    pub(super) fn apply_network(&self) {
        let table = self.cluster.network();
        let default_faults = self.network.default.faults();
        table.heal();
        table.set_links(&NodeSelector::All, &NodeSelector::All, default_faults.clone());
        let mut held = BTreeSet::new();
        for (direction, link) in &self.network.links {
            let [from, to] = [&direction.0, &direction.1].map(|node| NodeSelector::nodes([node]));
            if link.faults() != default_faults {
                table.set_links(&from, &to, link.faults());
            }
            if link.is_cut {
                table.block(&from, &to);
            }
            if link.is_held {
                held.insert(direction.clone());
            }
        }
        self.traffic.lock().transit.hold(held);
    }
}
