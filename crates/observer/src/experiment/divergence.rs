//! Divergence over time: periodically inspects the nodes' stores in process, and counts the keys whose
//! replicas differ. Sampling sends no messages, so it does not affect the run.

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

/// The running nodes, each with its configuration epoch and a hash of all its records.
pub(super) type ClusterFingerprint = Vec<(String, Epoch, u128)>;

/// In-process access to a cluster's replicas, shared between the code that starts and stops nodes and the
/// code that inspects them.
#[derive(Debug, Clone, Default)]
pub struct ReplicaInspector(Arc<Mutex<InspectorState>>);

#[derive(Debug, Default)]
struct InspectorState {
    placements: Placements,
    nodes: BTreeMap<String, ReplicaHandle>,
    /// Every configuration that was seen on any node, by epoch.
    configurations: BTreeMap<Epoch, Arc<ClusterConfiguration>>,
    /// The configuration of each node at the last inspection.
    inspected: BTreeMap<String, Arc<ClusterConfiguration>>,
    /// The epochs for which two different configurations were seen.
    forks: BTreeSet<Epoch>,
    /// The number of times that any node was started.
    starts: u64,
}

impl InspectorState {
    fn running(&self) -> Vec<(String, Arc<Node>)> {
        let running = |(name, replica): (&String, &ReplicaHandle)| match replica {
            ReplicaHandle::Running(node) => Some((name.clone(), node.upgrade()?)),
            ReplicaHandle::Down(_) => None,
        };
        self.nodes.iter().filter_map(running).collect()
    }

    /// Returns true if the replicas of `key` do not all hold the same versions.
    fn is_divergent(&self, key: &str, placement: &KeyPlacement) -> bool {
        let mut versions = placement.owners.iter().map(|it| self.nodes.get(it).map(|it| it.versions(key)));
        let first = versions.next();
        versions.any(|other| first.as_ref() != Some(&other))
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
            let n = configuration.parameters().n.get();
            if self.configurations.last_key_value().is_some_and(|(newest, _)| *newest < epoch) {
                for placement in self.placements.values_mut() {
                    let owners = configuration
                        .placement(ReplicaGroup { partition: placement.partition, n })
                        .read_replicas();
                    placement.owners =
                        owners.iter().map(|id| configuration.members()[id].name.to_string()).collect();
                }
            }
            if epoch > 0
                && *self.configurations.entry(epoch).or_insert_with(|| configuration.clone()) != configuration
            {
                self.forks.insert(epoch);
            }
        }
    }
}

/// The observable state of a node.
#[derive(Debug)]
enum ReplicaHandle {
    Running(Weak<Node>),
    /// A snapshot of a crashed node's versions, taken at the crash.
    Down(BTreeMap<String, BTreeSet<WireDot>>),
}

impl ReplicaHandle {
    /// Returns the dots of a key's live versions; empty if the key is deleted. An unreadable record counts as
    /// absent.
    fn versions(&self, key: &str) -> BTreeSet<WireDot> {
        let versions = match self {
            Self::Running(node) => node.upgrade().and_then(|node| node.versions(key).ok()),
            Self::Down(disk) => disk.get(key).cloned(),
        };
        versions.unwrap_or_default()
    }
}

impl ReplicaInspector {
    /// Sets the keys to inspect, and their placements.
    pub(super) fn watch(&self, placements: &Placements) {
        let mut state = self.0.lock();
        state.placements.clone_from(placements);
        state.refresh_placements();
    }

    /// Records the nodes' current configurations, in which [`forks`](Self::forks) are found.
    pub(super) fn record_configurations(&self) {
        self.0.lock().refresh_placements();
    }

    /// Returns the current placement of the keys.
    pub(super) fn placements(&self) -> Placements {
        let mut state = self.0.lock();
        state.refresh_placements();
        state.placements.clone()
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
    pub(super) fn unsettled(&self) -> Vec<String> {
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
        if configuration.uses_replication_factor(1) {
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
        state.nodes.insert(name.to_owned(), ReplicaHandle::Running(Arc::downgrade(node)));
    }

    /// Snapshots the versions of a node that is about to crash. The snapshot represents the node until it
    /// restarts.
    pub(super) fn record_crash(&self, name: &str) {
        let InspectorState { placements, nodes, .. } = &mut *self.0.lock();
        if let Some(replica) = nodes.get_mut(name) {
            *replica = ReplicaHandle::Down(
                placements.keys().map(|key| (key.clone(), replica.versions(key))).collect(),
            );
        }
    }

    /// Records that a crashed node has lost its disk.
    pub(super) fn record_disk_loss(&self, name: &str) {
        self.0.lock().nodes.insert(name.to_owned(), ReplicaHandle::Down(BTreeMap::new()));
    }

    /// Returns all nodes, and whether each is running.
    pub(super) fn nodes(&self) -> Vec<(String, bool)> {
        let nodes = &self.0.lock().nodes;
        nodes
            .iter()
            .map(|(name, replica)| (name.clone(), matches!(replica, ReplicaHandle::Running(_))))
            .collect()
    }

    /// Returns the number of keys whose replicas do not all hold the same versions.
    fn count_divergent_keys(&self) -> u64 {
        let state = self.0.lock();
        state.placements.iter().filter(|(key, placement)| state.is_divergent(key, placement)).count() as u64
    }

    /// Returns the keys whose replicas differ or are not all running.
    pub(super) fn unconverged_keys(&self) -> BTreeSet<String> {
        let mut state = self.0.lock();
        state.refresh_placements();
        let is_running = |node: &String| matches!(state.nodes.get(node), Some(ReplicaHandle::Running(_)));
        let unconverged = state.placements.iter().filter(|(key, placement)| {
            !placement.owners.iter().all(is_running) || state.is_divergent(key, placement)
        });
        unconverged.map(|(key, _)| key.clone()).collect()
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
                self.next += SAMPLE_INTERVAL;
            }
        }
    }

    /// Returns the number of divergent keys in the last sample.
    pub(super) fn divergent_keys(&self) -> u64 {
        self.samples.last().map_or(0, |it| it.differing)
    }

    /// Returns the number of keys that are sampled.
    pub(super) fn keys(&self) -> u64 {
        self.replicas.0.lock().placements.len() as u64
    }

    /// Takes a final sample and returns all samples.
    pub(super) fn finish(mut self) -> Divergence {
        self.sample();
        Divergence { keys: self.keys(), samples: self.samples }
    }

    fn sample(&mut self) {
        let at_ms = self.start.elapsed().as_secs_f64() * 1000.0;
        self.samples.push(DivergenceSample { at_ms, differing: self.replicas.count_divergent_keys() });
    }
}
