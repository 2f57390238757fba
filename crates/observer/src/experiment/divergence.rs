//! Divergence over time: periodically inspects the nodes' stores in process, and counts the keys whose
//! replicas differ. Sampling sends no messages, so it does not affect the run. It reads only the
//! partitions whose Merkle trees differ, so its cost does not grow with the number of keys that are never
//! written.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_node::Node;
use chinwag_node::topology::{ClusterConfiguration, Epoch, ReplicaGroup, RingStatus};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::placement::{KeyPlacement, Placements};
use crate::summary::{Divergence, DivergenceSample};

/// How often the replicas are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A sample may read all keys, so the interval of a long run grows to the time so far divided by this number.
const SAMPLES_PER_ELAPSED: u32 = 100;

/// The running nodes, each with its configuration epoch and a hash of all its records.
pub(super) type ClusterFingerprint = Vec<(String, Epoch, u128)>;

/// For each key whose replicas may differ, the versions on each of those replicas.
pub(super) type VersionsByKey<V> = BTreeMap<String, Vec<BTreeSet<V>>>;

/// In-process access to a cluster's replicas, shared between the code that starts and stops nodes and the
/// code that inspects them.
#[derive(Debug, Clone, Default)]
pub struct ReplicaInspector(Arc<Mutex<InspectorState>>);

#[derive(Debug, Default)]
struct InspectorState {
    /// The keys to inspect, by partition.
    partitions: BTreeMap<u16, WatchedPartition>,
    nodes: BTreeMap<String, ReplicaHandle>,
    /// Every configuration of the current cluster that was seen on any node, by epoch.
    configurations: BTreeMap<Epoch, Arc<ClusterConfiguration>>,
    /// The configuration of each node at the last inspection.
    inspected: BTreeMap<String, Arc<ClusterConfiguration>>,
    /// The epochs for which two different configurations were seen.
    forks: BTreeSet<Epoch>,
    /// The number of times that any node was started.
    starts: u64,
    /// The messages that nodes had sent when they crashed.
    messages_of_crashed: u64,
    /// `None` unless the run has asked for the versions that disk losses destroy.
    disk_losses: Option<DiskLosses>,
}

/// The keys and dots of some versions, including tombstones.
pub(super) type KeyDots = BTreeSet<(String, WireDot)>;

/// Finds the versions of which a lost disk had the last copy.
#[derive(Debug, Default)]
struct DiskLosses {
    /// The versions and hints of each node that is down, or `None` if they could not be read.
    stored_by_crashed: BTreeMap<String, Option<KeyDots>>,
    /// For each lost disk, the versions that no other node stored, or `None` if some node could not be read.
    last_copies: Vec<Option<KeyDots>>,
}

#[derive(Debug, Default)]
struct WatchedPartition {
    /// The keys, in sorted order.
    keys: Vec<String>,
    /// The names of the partition's primaries in the newest configuration.
    owners: Vec<String>,
}

impl WatchedPartition {
    fn contains(&self, key: &str) -> bool {
        self.keys.binary_search_by(|watched| watched.as_str().cmp(key)).is_ok()
    }
}

/// The dots of the live versions of each key that has any.
type PartitionVersions = BTreeMap<String, BTreeSet<WireDot>>;

impl InspectorState {
    fn running(&self) -> Vec<(String, Arc<Node>)> {
        let running = |(name, replica): (&String, &ReplicaHandle)| match replica {
            ReplicaHandle::Running(node) => Some((name.clone(), node.upgrade()?)),
            ReplicaHandle::Down(_) => None,
        };
        self.nodes.iter().filter_map(running).collect()
    }

    /// Returns the keys whose replicas do not all hold the same versions.
    fn divergent_keys(&self) -> VersionsByKey<WireDot> {
        let mut divergent = VersionsByKey::new();
        for (&partition, watched) in &self.partitions {
            let replicas = watched.owners.iter().filter_map(|owner| self.nodes.get(owner));
            let mut fingerprints = replicas.clone().map(|replica| replica.fingerprint(partition));
            if fingerprints
                .next()
                .flatten()
                .is_some_and(|first| fingerprints.all(|other| other == Some(first)))
            {
                continue;
            }
            let versions = Vec::from_iter(replicas.map(|it| it.versions(partition)));
            let differs =
                |key: &&String| versions.windows(2).any(|pair| pair[0].get(*key) != pair[1].get(*key));
            let stored = versions.iter().flat_map(|versions| versions.keys());
            for key in stored.filter(differs).filter(|key| watched.contains(key)) {
                let of_key = versions.iter().map(|replica| replica.get(key).cloned().unwrap_or_default());
                divergent.entry(key.clone()).or_insert_with(|| of_key.collect());
            }
        }
        divergent
    }

    /// Returns the keys that have a primary for which `is_selected` returns true.
    fn keys_owned_by(&self, is_selected: impl Fn(&String) -> bool) -> impl Iterator<Item = String> {
        let owned = self.partitions.values().filter(move |watched| watched.owners.iter().any(&is_selected));
        owned.flat_map(|watched| watched.keys.iter().cloned())
    }

    /// Returns the partition of a key, or `None` if the key is invalid or no configuration is known.
    fn partition_of(&self, key: &str) -> Option<u16> {
        let parameters = self.configurations.values().next()?.parameters();
        let key = parameters.key_space.parse(key.as_bytes()).ok()?;
        Some(parameters.partitions.of(parameters.partitioner.position(&key)).0)
    }

    /// Sets the primaries of all partitions from `configuration`.
    fn place(&mut self, configuration: &ClusterConfiguration) {
        for (&partition, watched) in &mut self.partitions {
            watched.owners = primaries(configuration, partition);
        }
    }

    /// Forgets the configuration of a node that has lost its disk. If no other node has a decided configuration, the nodes
    /// bootstrap a new cluster, whose epochs begin at 1 again. Until then, the keys keep their placement.
    fn forget_configuration(&mut self, name: &str) {
        self.refresh_placements();
        self.inspected.remove(name);
        if self.inspected.values().all(|configuration| configuration.id().epoch() == 0) {
            self.configurations =
                self.configurations.pop_last().map(|(_, newest)| (0, newest)).into_iter().collect();
        }
    }

    /// Records the nodes' current configurations, and updates the key placements from the newest one.
    fn refresh_placements(&mut self) {
        for (name, node) in self.running() {
            let configuration = node.configuration();
            let previous = self.inspected.insert(name, configuration.clone());
            if previous.is_some_and(|previous| Arc::ptr_eq(&previous, &configuration)) {
                continue;
            }
            let epoch = configuration.id().epoch();
            if self.configurations.last_key_value().is_some_and(|(newest, _)| *newest < epoch) {
                self.place(&configuration);
            }
            if epoch > 0
                && *self.configurations.entry(epoch).or_insert_with(|| configuration.clone()) != configuration
            {
                self.forks.insert(epoch);
            }
        }
    }
}

/// Returns the names of the nodes that serve the reads of a partition of the default bucket.
fn primaries(configuration: &ClusterConfiguration, partition: u16) -> Vec<String> {
    let group = ReplicaGroup { partition, class: configuration.default_class() };
    configuration
        .placement(group)
        .read_replicas()
        .iter()
        .map(|id| configuration.members()[id].name.to_string())
        .collect()
}

/// The observable state of a node.
#[derive(Debug)]
enum ReplicaHandle {
    Running(Weak<Node>),
    /// A snapshot of a crashed node's versions, taken at the crash.
    Down(BTreeMap<u16, PartitionVersions>),
}

impl ReplicaHandle {
    /// Returns the number of messages that a running node has sent since its start.
    fn messages(&self) -> u64 {
        let Self::Running(node) = self else { return 0 };
        let activity = node.upgrade().map(|node| node.activity()).unwrap_or_default();
        activity.peer_requests + activity.peer_responses
    }

    /// Returns a hash of the partition's records, if the node is running and knows the hash.
    fn fingerprint(&self, partition: u16) -> Option<u128> {
        match self {
            Self::Running(node) => node.upgrade()?.partition_fingerprint(partition),
            Self::Down(_) => None,
        }
    }

    /// Returns the versions of the partition's keys. Unreadable records count as absent.
    fn versions(&self, partition: u16) -> Cow<'_, PartitionVersions> {
        let versions = match self {
            Self::Running(node) => {
                node.upgrade().and_then(|it| it.partition_versions(partition).ok()).map(Cow::Owned)
            }
            Self::Down(disk) => disk.get(&partition).map(Cow::Borrowed),
        };
        versions.unwrap_or_default()
    }
}

impl ReplicaInspector {
    /// Sets the keys to inspect. The cluster must have a configuration.
    pub(super) fn watch(&self, keys: &[String]) {
        let mut state = self.0.lock();
        state.refresh_placements();
        let mut partitions = BTreeMap::<_, WatchedPartition>::new();
        for (partition, key) in keys.iter().filter_map(|key| Some((state.partition_of(key)?, key))) {
            partitions.entry(partition).or_default().keys.push(key.clone());
        }
        for watched in partitions.values_mut() {
            watched.keys.sort_unstable();
            watched.keys.dedup();
        }
        state.partitions = partitions;
        if let Some(newest) = state.configurations.values().next_back().cloned() {
            state.place(&newest);
        }
    }

    /// Returns the number of keys that are inspected.
    pub(super) fn key_count(&self) -> usize {
        self.0.lock().partitions.values().map(|watched| watched.keys.len()).sum()
    }

    /// Records the nodes' current configurations, in which [`forks`](Self::forks) are found.
    pub(super) fn record_configurations(&self) {
        self.0.lock().refresh_placements();
    }

    /// Returns the current placement of those of `keys` that are inspected.
    pub(super) fn placements<'a>(&self, keys: impl IntoIterator<Item = &'a str>) -> Placements {
        let mut state = self.0.lock();
        state.refresh_placements();
        let place = |key: &str| {
            let partition = state.partition_of(key)?;
            let watched = state.partitions.get(&partition).filter(|watched| watched.contains(key))?;
            Some((key.to_owned(), KeyPlacement { partition, owners: watched.owners.clone() }))
        };
        BTreeSet::from_iter(keys).into_iter().filter_map(place).collect()
    }

    /// Returns the primaries of any `key` in the newest configuration, in the order of the key's preference list.
    pub(super) fn preference_list(&self, key: &str) -> Vec<String> {
        let mut state = self.0.lock();
        state.refresh_placements();
        let placed = state.configurations.values().next_back().zip(state.partition_of(key));
        placed.map(|(newest, partition)| primaries(newest, partition)).unwrap_or_default()
    }

    /// Returns the inspected keys that have a primary for which `is_selected` returns true.
    pub(super) fn keys_owned_by(&self, is_selected: impl Fn(&String) -> bool) -> Vec<String> {
        self.0.lock().keys_owned_by(is_selected).collect()
    }

    /// Returns the number of requests and responses that all nodes have sent, in all their
    /// runs.
    pub(super) fn messages(&self) -> u64 {
        let state = self.0.lock();
        state.messages_of_crashed + state.nodes.values().map(ReplicaHandle::messages).sum::<u64>()
    }

    pub(super) fn fingerprint(&self) -> ClusterFingerprint {
        let running = self.0.lock().running().into_iter();
        running.map(|(name, node)| (name, node.configuration().id().epoch(), node.fingerprint())).collect()
    }

    /// Returns the epochs for which nodes had different configurations. Any entry indicates a bug.
    pub(super) fn forks(&self) -> BTreeSet<Epoch> {
        self.0.lock().forks.clone()
    }

    /// Returns the running nodes that have an outdated configuration, have unfinished streaming or ownership
    /// handoff, or are waiting for other nodes to finish theirs.
    pub fn unsettled(&self) -> Vec<String> {
        let running = self.0.lock().running();
        let newest = running.iter().map(|(_, node)| node.configuration().id().epoch()).max();
        let is_settled = |node: &Node| {
            let configuration = node.configuration();
            let mut members = configuration.members().values().filter(|member| !member.has_departed());
            Some(configuration.id().epoch()) == newest
                && members.all(|member| member.storage_id.is_some() && member.status == RingStatus::Active)
                && node.is_stable()
        };
        running.into_iter().filter(|(_, node)| !is_settled(node)).map(|(name, _)| name).collect()
    }

    /// Returns the current epoch and the number of node starts so far, if `removed` is a single node, all
    /// other nodes are running and settled, and every key has several replicas. Two equal results mean that
    /// the ring did not change and that no node restarted between them.
    pub(super) fn settled_without(&self, removed: &[String]) -> Option<(Epoch, u64)> {
        let is_rest_running =
            self.nodes().iter().all(|(name, is_running)| *is_running || removed == [name.clone()]);
        let configuration = self.0.lock().running().first()?.1.configuration();
        if configuration.used_classes().any(|class| configuration.replication_factor(class).get() == 1) {
            return None;
        }
        let epoch = configuration.id().epoch();
        let starts = self.0.lock().starts;
        (removed.len() == 1 && is_rest_running && self.unsettled().is_empty()).then_some((epoch, starts))
    }

    /// Records that a node was started.
    pub(super) fn record_start(&self, name: &str, node: &Arc<Node>) {
        let mut state = self.0.lock();
        state.starts += 1;
        if let Some(losses) = &mut state.disk_losses {
            losses.stored_by_crashed.remove(name);
        }
        state.nodes.insert(name.to_owned(), ReplicaHandle::Running(Arc::downgrade(node)));
    }

    /// Snapshots the versions of a node that is about to crash. The snapshot represents the node until it
    /// restarts.
    pub(super) fn record_crash(&self, name: &str) {
        let InspectorState { partitions, nodes, messages_of_crashed, disk_losses, .. } = &mut *self.0.lock();
        if let Some(replica) = nodes.get_mut(name) {
            if let (Some(losses), ReplicaHandle::Running(node)) = (disk_losses, &replica) {
                losses
                    .stored_by_crashed
                    .insert(name.to_owned(), node.upgrade().and_then(|it| it.stored_dots().ok()));
            }
            *messages_of_crashed += replica.messages();
            let versions =
                partitions.keys().map(|&partition| (partition, replica.versions(partition).into_owned()));
            *replica = ReplicaHandle::Down(versions.collect());
        }
    }

    /// Records that a crashed node has lost its disk.
    pub(super) fn record_disk_loss(&self, name: &str) {
        let mut state = self.0.lock();
        state.nodes.insert(name.to_owned(), ReplicaHandle::Down(BTreeMap::new()));
        state.forget_configuration(name);
        let running = state.running();
        let Some(losses) = &mut state.disk_losses else { return };
        let lost = losses.stored_by_crashed.remove(name).flatten();
        let on_running = running.iter().map(|(_, node)| node.stored_dots().ok());
        let mut others = on_running.chain(losses.stored_by_crashed.values().cloned());
        losses
            .last_copies
            .push(lost.and_then(|lost| others.try_fold(lost, |lost, other| Some(&lost - &other?))));
    }

    /// Makes the inspector find the [last copies](Self::last_copies) on each lost disk. Each crash then reads all of its
    /// node's data.
    pub(super) fn follow_disk_losses(&self) {
        self.0.lock().disk_losses = Some(DiskLosses::default());
    }

    /// Returns, for each lost disk in time order, the versions that no other node stored, as far as they are known.
    pub(super) fn last_copies(&self) -> Vec<Option<KeyDots>> {
        self.0.lock().disk_losses.as_ref().map(|losses| losses.last_copies.clone()).unwrap_or_default()
    }

    /// Returns all nodes, and whether each is running.
    pub fn nodes(&self) -> Vec<(String, bool)> {
        let nodes = &self.0.lock().nodes;
        nodes
            .iter()
            .map(|(name, replica)| (name.clone(), matches!(replica, ReplicaHandle::Running(_))))
            .collect()
    }

    /// Returns the node with this name, if it is running. The node cannot be stopped while the result exists.
    pub fn running_node(&self, name: &str) -> Option<Arc<Node>> {
        match self.0.lock().nodes.get(name)? {
            ReplicaHandle::Running(node) => node.upgrade(),
            ReplicaHandle::Down(_) => None,
        }
    }

    /// Returns the keys whose replicas do not all hold the same versions.
    pub(super) fn divergent_keys(&self) -> VersionsByKey<WireDot> {
        self.0.lock().divergent_keys()
    }

    /// Returns the keys whose replicas differ or are not all running.
    pub(super) fn unconverged_keys(&self) -> BTreeSet<String> {
        let mut state = self.0.lock();
        state.refresh_placements();
        let is_running = |node: &String| matches!(state.nodes.get(node), Some(ReplicaHandle::Running(_)));
        let mut unconverged = BTreeSet::from_iter(state.divergent_keys().into_keys());
        unconverged.extend(state.keys_owned_by(|node| !is_running(node)));
        unconverged
    }
}

/// Samples the divergence of the replicas at regular intervals.
#[derive(Debug)]
pub(super) struct DivergenceSampler {
    replicas: ReplicaInspector,
    start: Instant,
    next: Duration,
    samples: Vec<DivergenceSample>,
}

impl DivergenceSampler {
    pub(super) fn new(replicas: ReplicaInspector, start: Instant) -> Self {
        Self { replicas, start, next: Duration::ZERO, samples: Vec::new() }
    }

    /// Takes a sample if one is due. Missed samples are skipped.
    pub(super) fn tick(&mut self) {
        let elapsed = self.start.elapsed();
        if elapsed >= self.next {
            self.sample();
            while self.next <= elapsed {
                self.next += SAMPLE_INTERVAL.max(elapsed / SAMPLES_PER_ELAPSED);
            }
        }
    }

    /// Returns the number of divergent keys in the last sample.
    pub(super) fn divergent_keys(&self) -> u64 {
        self.samples.last().map_or(0, |it| it.differing)
    }

    /// Returns the number of keys that are sampled.
    pub(super) fn keys(&self) -> u64 {
        self.replicas.key_count() as u64
    }

    /// Takes a final sample and returns all samples.
    pub(super) fn finish(mut self) -> Divergence {
        self.sample();
        Divergence { keys: self.keys(), samples: self.samples }
    }

    fn sample(&mut self) {
        let at_ms = self.start.elapsed().as_secs_f64() * 1000.0;
        self.samples.push(DivergenceSample { at_ms, differing: self.replicas.divergent_keys().len() as u64 });
    }
}
