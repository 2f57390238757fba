//! Reads the nodes' stores directly, without messages and without read repair, and compares replicas.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_consensus::register::{RegisterRecord, accepted_value};
use chinwag_node::membership::NodeId;
use chinwag_node::storage::{KeyState, ReadError, ReplicaGroup, StatePage, Store, StoreKey, TypedKey};
use chinwag_node::typed_key_value;
use serde::Serialize;

use super::Simulation;
use super::nodes::Lifecycle;
use crate::failure::Failure;
use crate::names::Names;
use crate::text::{join, or_else, quote, stored_value, typed_value, utf8};

/// The number of keys that are read at once.
const PAGE_KEYS: usize = 256;

/// One key in a node's store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeySnapshot {
    /// The key as a script writes it.
    pub key: String,
    /// The key's partition of the ring.
    pub partition: u16,
    /// The siblings in the order of their values, or the value that a register's acceptor has accepted.
    pub versions: Vec<VersionSnapshot>,
    /// The writes that the replica has seen, such as `a:2 c:1`. Empty for a register.
    pub version_vector: String,
    /// The value that the versions of a typed key add up to.
    #[serde(skip)]
    typed_value: Option<String>,
    /// The dots of the tombstones that are siblings of a value.
    #[serde(skip)]
    pub(super) conflicting_deletes: Vec<String>,
    #[serde(skip)]
    pub(super) is_register: bool,
    #[serde(skip)]
    pub(super) group: ReplicaGroup,
    /// The key's hash in its Merkle tree. A register has none.
    #[serde(skip)]
    pub(super) hash: Option<u128>,
}

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct VersionSnapshot {
    /// The value, or `None` for a tombstone or an expired value.
    pub value: Option<String>,
    /// The version's dot, such as `a:2`, or a register's version number.
    pub version: String,
}

impl KeySnapshot {
    /// Returns the values, and the deletes that conflict with them.
    fn visible_versions(&self) -> Vec<VersionSnapshot> {
        let is_visible =
            |it: &&VersionSnapshot| it.value.is_some() || self.conflicting_deletes.contains(&it.version);
        self.versions.iter().filter(is_visible).cloned().collect()
    }

    pub(super) fn values(&self) -> Vec<String> {
        match &self.typed_value {
            Some(value) => vec![value.clone()],
            None => self.versions.iter().filter_map(|version| version.value.clone()).collect(),
        }
    }
}

/// Describes versions, such as `eggs (c:1) | tea (a:2)`.
pub(super) fn describe_versions<'a>(versions: impl IntoIterator<Item = &'a VersionSnapshot>) -> String {
    let describe = |VersionSnapshot { value, version }: &VersionSnapshot| {
        format!("{} ({version})", value.as_deref().map_or_else(|| "tombstone".to_owned(), quote))
    };
    or_else(join(versions.into_iter().map(describe), " | "), "no value")
}

/// Stored keys, by their names in a script.
pub(super) type StoredKeys = BTreeMap<String, KeySnapshot>;

/// The replicas of one key, each with its versions.
type ReplicaVersions = Vec<(String, Vec<VersionSnapshot>)>;

/// Everything that one node stores.
#[derive(Debug, Clone, Default)]
pub(super) struct StoreContents {
    pub(super) keys: StoredKeys,
    /// The hints for each target node.
    pub(super) hints: BTreeMap<String, StoredKeys>,
}

struct StoreReader<'a> {
    store: &'a Store,
    names: &'a Names,
    /// The node's wall time, by which values expire.
    now_ms: u64,
}

impl StoreReader<'_> {
    fn contents(&self) -> Result<StoreContents, ReadError> {
        let mut keys = self.states(|after| self.store.scan(after, PAGE_KEYS))?;
        for group in self.store.registers().groups()? {
            keys.extend(self.registers(group)?);
        }
        let mut hints = BTreeMap::new();
        for backlog in self.store.backlogs() {
            let states = self.states(|after| self.store.hints(backlog.target, after, PAGE_KEYS))?;
            hints.insert(self.names.node(NodeId(backlog.target)), states);
        }
        Ok(StoreContents { keys, hints })
    }

    fn states(
        &self,
        read_page: impl Fn(Option<&StoreKey>) -> Result<StatePage, ReadError>,
    ) -> Result<StoredKeys, ReadError> {
        let mut keys = StoredKeys::new();
        let mut page = read_page(None)?;
        loop {
            keys.extend(
                page.states.iter().map(|(key, state)| self.key(key, state)).map(|it| (it.key.clone(), it)),
            );
            let Some(after) = page.next else { return Ok(keys) };
            page = read_page(Some(&after))?;
        }
    }

    fn key(&self, key: &StoreKey, state: &KeyState) -> KeySnapshot {
        let is_live = state.dead_since_ms().is_none_or(|since_ms| self.now_ms < since_ms);
        let mut versions = Vec::from_iter(state.distinct_siblings().map(|sibling| VersionSnapshot {
            value: stored_value(&sibling.content, self.now_ms).filter(|_| is_live),
            version: self.names.dot(sibling.dot),
        }));
        versions.sort();
        let group = self.store.group_of(key);
        KeySnapshot {
            key: self.names.key(key.bucket, &key.key),
            partition: group.partition,
            versions,
            version_vector: self.names.version_vector(state.context()),
            typed_value: typed_key_value(&TypedKey::at(state, self.now_ms)).as_ref().map(typed_value),
            conflicting_deletes: state
                .conflicting_deletes(self.now_ms)
                .map(|it| self.names.dot(it.dot))
                .collect(),
            is_register: false,
            group,
            hash: Some(self.store.entry_hash(key, state).0),
        }
    }

    fn registers(&self, group: ReplicaGroup) -> Result<StoredKeys, ReadError> {
        let mut keys = StoredKeys::new();
        let mut after = None;
        loop {
            let page = self.store.registers().records::<RegisterRecord>(group, after)?;
            for (key, record) in page.records {
                let Some(accepted) = accepted_value(&record) else { continue };
                let snapshot = KeySnapshot {
                    key: self.names.key(key.bucket(), key.key()),
                    partition: group.partition,
                    versions: vec![VersionSnapshot {
                        value: Some(utf8(&accepted.value)),
                        version: format!("version {}", accepted.version),
                    }],
                    version_vector: String::new(),
                    typed_value: None,
                    conflicting_deletes: Vec::new(),
                    is_register: true,
                    group,
                    hash: None,
                };
                keys.insert(snapshot.key.clone(), snapshot);
            }
            after = page.next;
            if after.is_none() {
                return Ok(keys);
            }
        }
    }
}

impl Simulation {
    /// Returns what the node `name` stores, or has on its disk if it is not running.
    pub(super) fn contents(&self, name: &str) -> Result<StoreContents, Failure> {
        let entry = &self.nodes[name];
        match &entry.lifecycle {
            Lifecycle::Started(_) => {
                let node = self.running_node(name)?;
                Ok(StoreReader {
                    store: node.store(),
                    names: &self.traffic.lock().names,
                    now_ms: node.cluster_time_ms(),
                }
                .contents()?)
            }
            Lifecycle::Stopped(disk) => Ok(disk.clone()),
            Lifecycle::Gone => Ok(StoreContents::default()),
        }
    }

    /// Returns true if the node `name` is a replica of `group`: in its own configuration if it is running, and
    /// otherwise in the newest configuration.
    pub(super) fn replicates(&self, name: &str, group: ReplicaGroup) -> bool {
        let id = self.nodes[name].config.name.id();
        self.running_node(name).or_else(|_| self.best_informed_node()).is_ok_and(|node| {
            node.configuration()
                .placements()
                .any(|(placed, placement)| placed == group && placement.contains(id))
        })
    }

    /// Describes the first selected key whose replicas among `nodes` have different values.
    pub(super) fn difference(
        &self,
        nodes: &BTreeSet<&String>,
        is_selected: impl Fn(&KeySnapshot) -> bool,
    ) -> Result<Option<String>, Failure> {
        Ok(self.differing_keys(nodes, is_selected)?.pop_first().map(|(key, replicas)| {
            let each =
                replicas.iter().map(|(name, versions)| format!("{name} has {}", describe_versions(versions)));
            format!("the replicas of {} differ: {}", quote(&key), join(each, ", "))
        }))
    }

    /// For each key whose replicas differ, returns the replicas in groups that have the same values.
    pub(super) fn agreeing_replicas(&self) -> Result<BTreeMap<String, Vec<Vec<String>>>, Failure> {
        let group = |replicas: ReplicaVersions| {
            let mut by_versions: BTreeMap<_, Vec<String>> = BTreeMap::new();
            for (name, versions) in replicas {
                by_versions.entry(versions).or_default().push(name);
            }
            Vec::from_iter(BTreeSet::from_iter(by_versions.into_values()))
        };
        let keys = self.differing_keys(&self.present_nodes().collect(), |_| true)?;
        Ok(keys.into_iter().map(|(key, replicas)| (key, group(replicas))).collect())
    }

    /// Returns the selected keys whose replicas among `nodes` have different values. A tombstone equals an absent
    /// key, because replicas purge tombstones at different times. It counts if it conflicts with a value.
    fn differing_keys(
        &self,
        nodes: &BTreeSet<&String>,
        is_selected: impl Fn(&KeySnapshot) -> bool,
    ) -> Result<BTreeMap<String, ReplicaVersions>, Failure> {
        let mut stores = BTreeMap::new();
        for name in nodes {
            stores.insert(*name, self.contents(name)?.keys);
        }
        let selected = stores.values().flat_map(StoredKeys::values).filter(|key| is_selected(key));
        let mut differing = BTreeMap::new();
        for (key, group) in BTreeMap::from_iter(selected.map(|it| (&it.key, it.group))) {
            let replicas = stores.iter().filter(|(name, _)| self.replicates(name, group));
            let replicas = Vec::from_iter(replicas.map(|(&name, keys)| {
                (name.clone(), keys.get(key).map(KeySnapshot::visible_versions).unwrap_or_default())
            }));
            if replicas.iter().any(|(_, versions)| *versions != replicas[0].1) {
                differing.insert(key.clone(), replicas);
            }
        }
        Ok(differing)
    }
}
