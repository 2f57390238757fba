//! The commands that print the cluster's state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_fuzz_net::ClockOffset;
use chinwag_node::storage::ReplicaGroup;

use super::network::LinkState;
use super::settle::member;
use super::single_messages::describe_scheduled;
use super::stores::{StoredKeys, describe_versions};
use super::{ProcessState, Simulation};
use crate::diagram::Diagram;
use crate::failure::{Failure, FailureCode};
use crate::language::command::InspectCommand;
use crate::text::{join, key_values, or_else, quote, row, seconds, table};

impl Simulation {
    pub(super) fn inspect(&self, command: InspectCommand) -> Result<String, Failure> {
        let or_all = |nodes: Vec<String>| {
            if nodes.is_empty() { self.present_nodes().cloned().collect() } else { nodes }
        };
        let participants = self.clients.keys().chain(self.nodes.keys());
        Ok(match command {
            InspectCommand::Time => seconds(self.traffic.lock().log.now_ms()),
            InspectCommand::Store(nodes) => self.stores(&or_all(nodes))?,
            InspectCommand::Versions(key) => self.versions(&key)?,
            InspectCommand::Locate(key) => self.locate(&key)?,
            InspectCommand::Ring => self.ring_table()?,
            InspectCommand::Members(nodes) => self.members(&or_all(nodes)),
            InspectCommand::Hints(nodes) => self.hints(&or_all(nodes))?,
            InspectCommand::Merkle(nodes) => self.merkle_trees(&or_all(nodes))?,
            InspectCommand::Status => self.status(),
            InspectCommand::History => self.history.describe(),
            InspectCommand::Messages(filter) => {
                Diagram::new(&self.traffic.lock().log, &filter, participants).list()
            }
            InspectCommand::Diagram(filter) => {
                Diagram::new(&self.traffic.lock().log, &filter, participants).text()
            }
        })
    }

    /// Returns the node's name, with its state unless it is running.
    fn label(&self, name: &str) -> String {
        match self.state(name) {
            ProcessState::Running => name.to_owned(),
            state => format!("{name} ({})", state.name()),
        }
    }

    fn stores(&self, nodes: &[String]) -> Result<String, Failure> {
        let mut text = String::new();
        for name in nodes {
            let keys =
                self.contents(name)?.keys.into_iter().filter(|(_, stored)| !stored.values().is_empty());
            let lines = keys.map(|(key, stored)| {
                let note = if stored.conflicting_deletes.is_empty() { "" } else { " (concurrently deleted)" };
                format!("{}{note}\n", key_values(&key, &stored.values()))
            });
            text +=
                &textwrap::indent(&or_else(lines.collect(), "no keys\n"), &format!("{}: ", self.label(name)));
        }
        Ok(text)
    }

    fn versions(&self, key: &str) -> Result<String, Failure> {
        let mut rows = vec![row(["node", "versions", "version vector"])];
        for name in self.present_nodes() {
            rows.push(match self.contents(name)?.keys.remove(key) {
                Some(stored) => {
                    vec![self.label(name), describe_versions(&stored.versions), stored.version_vector]
                }
                None => row([&self.label(name), "no record"]),
            });
        }
        let groups = self.agreeing_replicas()?.remove(key).unwrap_or_default();
        let difference = join(groups.iter().map(|nodes| nodes.join(" ")), " | ");
        Ok(table(rows)
            + &if groups.is_empty() { String::new() } else { format!("\nthe replicas differ: {difference}") })
    }

    fn locate(&self, key: &str) -> Result<String, Failure> {
        let (bucket, key) = self.traffic.lock().names.split_key(key);
        let location = self.best_informed_node()?.locate(bucket, &Bytes::from(key.to_owned()));
        let location = location
            .map_err(|error| Failure { hint: error.hint, ..FailureCode::Invalid.because(error.message) })?;
        Ok(format!(
            "partition {}; primaries: {}; fallbacks: {}",
            location.partition,
            location.owners.join(" "),
            or_else(location.fallbacks.join(" "), "none")
        ))
    }

    /// Returns the primaries of each partition of the default bucket, in the order of preference.
    pub(super) fn ring(&self) -> Result<Vec<Vec<String>>, Failure> {
        let configuration = self.configuration()?;
        let names = &self.traffic.lock().names;
        let placements = configuration.placements_of(configuration.default_class());
        Ok(placements
            .map(|(_, placement)| placement.read_replicas().iter().map(|&id| names.node(id)).collect())
            .collect())
    }

    fn ring_table(&self) -> Result<String, Failure> {
        let mut rows = vec![row(["partitions", "primaries"])];
        let mut first = 0;
        for equal in self.ring()?.chunk_by(PartialEq::eq) {
            let last = first + equal.len() - 1;
            rows.push(vec![
                if first == last { first.to_string() } else { format!("{first}-{last}") },
                equal[0].join(" "),
            ]);
            first = last + 1;
        }
        Ok(table(rows))
    }

    fn members(&self, nodes: &[String]) -> String {
        let mut rows = vec![[row(["view of"]), self.present_nodes().cloned().collect()].concat()];
        for name in nodes {
            let state = |peer: &String| match self.cluster.node(name).map(|node| member(node, peer)) {
                Some(Some(member)) => member.state.to_string(),
                Some(None) => "unknown".to_owned(),
                None => "-".to_owned(),
            };
            rows.push([self.label(name)].into_iter().chain(self.present_nodes().map(state)).collect());
        }
        table(rows)
    }

    fn hints(&self, nodes: &[String]) -> Result<String, Failure> {
        let mut lines = Vec::new();
        for name in nodes {
            for (target, keys) in self.contents(name)?.hints {
                lines.extend(keys.values().map(|hint| {
                    format!(
                        "{} has a hint for {target}: {} = {}",
                        self.label(name),
                        quote(&hint.key),
                        describe_versions(&hint.versions)
                    )
                }));
            }
        }
        Ok(or_else(lines.join("\n"), "no hints"))
    }

    fn merkle_trees(&self, nodes: &[String]) -> Result<String, Failure> {
        let mut stores = Vec::new();
        let mut trees: BTreeMap<ReplicaGroup, BTreeSet<String>> = BTreeMap::new();
        for name in nodes {
            let keys = self.contents(name)?.keys;
            for stored in keys.values().filter(|it| it.hash.is_some()) {
                trees.entry(stored.group).or_default().insert(stored.key.clone());
            }
            stores.push((name, keys));
        }
        // The hash of a node of the tree is the sum of the hashes of the keys below that node.
        let tree_row = |title: String, group: ReplicaGroup, keys: &[&String]| {
            let cell = |(name, stored): &(&String, StoredKeys)| match keys
                .iter()
                .filter_map(|key| stored.get(*key)?.hash)
                .reduce(u128::wrapping_add)
            {
                Some(hash) => format!("{:06x}", hash & 0xff_ffff),
                None if self.replicates(name, group) => "empty".to_owned(),
                None => "-".to_owned(),
            };
            let cells = Vec::from_iter(stores.iter().map(cell));
            let differs = BTreeSet::from_iter(cells.iter().filter(|cell| *cell != "-")).len() > 1;
            [title].into_iter().chain(cells).chain(differs.then(|| "differs".to_owned())).collect()
        };
        let mut rows = vec![[row(["tree"]), nodes.iter().map(|name| self.label(name)).collect()].concat()];
        for (&group, keys) in &trees {
            rows.push(tree_row(format!("partition {}", group.partition), group, &Vec::from_iter(keys)));
            rows.extend(keys.iter().map(|key| tree_row(format!("  {}", quote(key)), group, &[key])));
        }
        Ok(if trees.is_empty() { "all trees are empty".to_owned() } else { table(rows) })
    }

    fn status(&self) -> String {
        let mut rows = Vec::new();
        for name in self.present_nodes() {
            let node = &self.nodes[name];
            let mut facts = row([self.state(name).name()]);
            facts.extend(
                (self.configuration().is_ok() && !self.is_member(name)).then(|| "not in the ring".to_owned()),
            );
            facts.extend(node.config.placement.zone.as_ref().map(|zone| format!("zone {zone}")));
            facts.extend(
                (node.clock_offset != ClockOffset::NONE)
                    .then(|| format!("clock off by {}", node.clock_offset)),
            );
            rows.push(vec![format!("node {name}"), facts.join(", ")]);
        }
        rows.extend(
            self.gone_members()
                .iter()
                .map(|name| row([&format!("node {name}"), "gone, but still in the ring"])),
        );
        for (name, client) in &self.clients {
            let mut facts = vec![format!("at {}", or_else(join(&client.links, " "), "no node"))];
            facts.extend(client.guarantees.map(|guarantees| format!("session {guarantees}")));
            facts.extend(client.pending.as_ref().map(|(request, _)| format!("waiting for `{request}`")));
            rows.push(vec![format!("client {name}"), facts.join(", ")]);
        }
        rows.push(vec!["links".to_owned(), describe_link(&self.network.default)]);
        for ((from, to), link) in self.present_links().filter(|(_, link)| **link != self.network.default) {
            if *link != self.network.link(to, from) {
                rows.push(vec![format!("link {from} -> {to}"), describe_link(link)]);
            } else if from < to {
                rows.push(vec![format!("link {from} {to}"), describe_link(link)]);
            }
        }
        for (selector, action) in self.traffic.lock().transit.scheduled() {
            rows.push(vec!["message".to_owned(), describe_scheduled(selector, *action)]);
        }
        table(rows)
    }
}

fn describe_link(link: &LinkState) -> String {
    let facts = [
        Some(if link.is_cut { "cut".to_owned() } else { format!("latency {:?}", link.latency) }),
        link.is_held.then(|| "held".to_owned()),
        (link.loss_percent > 0.0).then(|| format!("loss {}%", link.loss_percent)),
    ];
    join(facts.into_iter().flatten(), ", ")
}
