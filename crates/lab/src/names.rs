//! Translates the nodes' internal identifiers (addresses, ids and actors) to the names that a script uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use chinwag_node::membership::{KeySpace, Name, NodeId};
use chinwag_node::storage::{Actor, BucketId, Dot, DotSet};

use crate::text::{join, utf8};

/// The names of one cluster's nodes, actors and buckets.
#[derive(Debug)]
pub(crate) struct Names {
    key_space: KeySpace,
    nodes: BTreeMap<SocketAddr, Name>,
    /// The node of each actor, and the actor's position among that node's actors, from 1.
    actors: BTreeMap<Actor, (String, usize)>,
    buckets: BTreeMap<BucketId, String>,
}

impl Names {
    pub(crate) const fn new(key_space: KeySpace) -> Self {
        Self { key_space, nodes: BTreeMap::new(), actors: BTreeMap::new(), buckets: BTreeMap::new() }
    }

    pub(crate) fn add_node(&mut self, name: Name, address: SocketAddr) {
        self.nodes.insert(address, name);
    }

    pub(crate) fn add_actor(&mut self, node: &str, actor: Actor) {
        if !self.actors.contains_key(&actor) {
            let earlier = self.actors.values().filter(|(owner, _)| owner == node).count();
            self.actors.insert(actor, (node.to_owned(), earlier + 1));
        }
    }

    pub(crate) fn add_bucket(&mut self, name: &str) {
        self.buckets.insert(BucketId::of(name), name.to_owned());
    }

    /// Returns the node that has this data or gossip address.
    pub(crate) fn node_at(&self, address: SocketAddr) -> String {
        let node = self.nodes.iter().find(|(known, _)| known.ip() == address.ip());
        node.map_or_else(|| address.to_string(), |(_, name)| name.to_string())
    }

    pub(crate) fn node(&self, id: NodeId) -> String {
        self.nodes.values().find(|name| name.id() == id).map_or_else(|| id.to_string(), ToString::to_string)
    }

    /// Returns a stored key as a script writes it.
    pub(crate) fn key(&self, bucket: BucketId, key: &[u8]) -> String {
        let key = match self.key_space {
            KeySpace::Bytes => utf8(key),
            KeySpace::Integers => self.key_space.display(key),
        };
        qualified(self.buckets.get(&bucket).map(String::as_str), &key)
    }

    /// Splits a script's key into its bucket and the key proper. `None` stands for the default bucket.
    pub(crate) fn split_key<'a>(&self, key: &'a str) -> (Option<&'a str>, &'a str) {
        match key.split_once('/') {
            Some((bucket, key)) if self.buckets.contains_key(&BucketId::of(bucket)) => (Some(bucket), key),
            _ => (None, key),
        }
    }

    /// Returns the node to which `actor` belongs.
    pub(crate) fn owner(&self, actor: Actor) -> Option<&String> {
        self.actors.get(&actor).map(|(node, _)| node)
    }

    fn actor(&self, actor: Actor) -> String {
        match self.actors.get(&actor) {
            Some((node, 1)) => node.clone(),
            Some((node, position)) => format!("{node}#{position}"),
            None => actor.to_string(),
        }
    }

    pub(crate) fn dot(&self, dot: Dot) -> String {
        format!("{}:{}", self.actor(dot.actor), dot.seq)
    }

    /// Formats a causal context as a version vector, such as `a:2 c:1`. An entry with gaps lists its dots.
    pub(crate) fn version_vector(&self, context: &DotSet) -> String {
        let mut runs: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
        for (first, last) in context.runs() {
            runs.entry(self.actor(first.actor)).or_default().push((first.seq, last));
        }
        let run = |&(first, last): &(u64, u64)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        let entries = runs.iter().map(|(actor, runs)| match runs[..] {
            [(1, last)] => format!("{actor}:{last}"),
            _ => format!("{actor}:{{{}}}", join(runs.iter().map(run), ",")),
        });
        join(entries, " ")
    }

    /// Replaces the addresses and actors in a node's error message with names.
    pub(crate) fn translate(&self, message: &str) -> String {
        let nodes = self.nodes.iter().map(|(address, name)| (address.to_string(), name.to_string()));
        let actors = self.actors.keys().map(|&actor| (actor.to_string(), self.actor(actor)));
        nodes
            .chain(actors)
            .fold(message.to_owned(), |text, (identifier, name)| text.replace(&identifier, &name))
    }
}

/// Returns a key as a script writes it: with its bucket, unless that is the default bucket.
pub(crate) fn qualified(bucket: Option<&str>, key: &str) -> String {
    bucket.map_or_else(|| key.to_owned(), |bucket| format!("{bucket}/{key}"))
}
