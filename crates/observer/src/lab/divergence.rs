//! Divergence over time: looks at regular moments at what members hold, past the network and past their requests, and
//! counts the keys whose owners do not hold the same. Refuses to send anything, so a run is the same with it as without.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_node::Node;
use chinwag_node::membership::topology::{ClusterConfiguration, Epoch, ReplicaGroup, RingStatus};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::experiment::Home;
use crate::summary::{Divergence, DivergenceSample};

/// How often the replicas are looked at.
const INTERVAL: Duration = Duration::from_secs(1);

/// The members that run, each with the epoch it goes by and a hash of all its records.
pub(super) type Fingerprint = Vec<(String, Epoch, u128)>;

/// The replicas of a cluster, shared by who starts and stops them and who looks at them.
#[derive(Debug, Clone, Default)]
pub(super) struct Replicas(Arc<Mutex<Looked>>);

#[derive(Debug, Default)]
struct Looked {
    homes: BTreeMap<String, Home>,
    members: BTreeMap<String, Replica>,
    /// All that any member was seen to go by.
    configurations: BTreeMap<Epoch, Arc<ClusterConfiguration>>,
    /// Epochs of which two were seen.
    forks: BTreeSet<Epoch>,
    /// The number of times that any node was started.
    starts: u64,
}

impl Looked {
    fn running(&self) -> Vec<(String, Arc<Node>)> {
        let running = |(name, replica): (&String, &Replica)| match replica {
            Replica::Running(node) => Some((name.clone(), node.upgrade()?)),
            Replica::Down(_) => None,
        };
        self.members.iter().filter_map(running).collect()
    }

    /// Notes what the members go by, and has keys live where the newest of it says.
    fn follow_ring(&mut self) {
        for (_, node) in self.running() {
            let seen = node.configuration();
            let (epoch, n) = (seen.id().epoch(), seen.parameters().n.get());
            if self.configurations.last_key_value().is_some_and(|(newest, _)| *newest < epoch) {
                for home in self.homes.values_mut() {
                    let owners =
                        seen.placement(ReplicaGroup { partition: home.partition, n }).read_replicas();
                    home.owners = owners.iter().map(|it| seen.members()[it].name.to_string()).collect();
                }
            }
            if epoch > 0 && *self.configurations.entry(epoch).or_insert_with(|| seen.clone()) != seen {
                self.forks.insert(epoch);
            }
        }
    }
}

/// What there is to see of a member.
#[derive(Debug)]
enum Replica {
    Running(Weak<Node>),
    /// The disk of one that crashed, as it was then.
    Down(BTreeMap<String, BTreeSet<WireDot>>),
}

impl Replica {
    /// The versions of a key, none if it is deleted. A record that cannot be read is as good as none.
    fn versions(&self, key: &str) -> BTreeSet<WireDot> {
        let versions = match self {
            Self::Running(node) => node.upgrade().and_then(|node| node.versions(key).ok()),
            Self::Down(disk) => disk.get(key).cloned(),
        };
        versions.unwrap_or_default()
    }
}

impl Replicas {
    /// Says which keys are looked at, and who owns them.
    pub(super) fn watch(&self, homes: &BTreeMap<String, Home>) {
        let mut looked = self.0.lock();
        looked.homes.clone_from(homes);
        looked.follow_ring();
    }

    /// Where the keys live by now.
    pub(super) fn homes(&self) -> BTreeMap<String, Home> {
        let mut looked = self.0.lock();
        looked.follow_ring();
        looked.homes.clone()
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        let running = self.0.lock().running().into_iter();
        running.map(|(name, it)| (name, it.configuration().id().epoch(), it.fingerprint())).collect()
    }

    /// The epochs under which members went by different configurations: none, unless something is broken.
    pub(super) fn forks(&self) -> BTreeSet<Epoch> {
        self.0.lock().forks.clone()
    }

    /// The running members that are behind, have something to fill or to hand over, or wait for others that have.
    pub(super) fn unsettled(&self) -> Vec<String> {
        let running = self.0.lock().running();
        let newest = running.iter().map(|(_, it)| it.configuration().id().epoch()).max();
        let is_settled = |node: &Node| {
            let it = node.configuration();
            let is_decided = Some(it.id().epoch()) == newest
                && it.current_members().all(|id| it.members()[&id].storage_id.is_some());
            is_decided
                && it.current_members().all(|id| it.ring_status(id) == Some(RingStatus::Active))
                && node.is_stable()
        };
        running.into_iter().filter(|(_, it)| !is_settled(it)).map(|(name, _)| name).collect()
    }

    /// The current epoch and the number of node starts so far, if `removed` is a single node and all other nodes are running
    /// and settled. Two equal results mean that the ring did not change and that no node restarted between them.
    pub(super) fn settled_without(&self, removed: &[String]) -> Option<(Epoch, u64)> {
        let is_rest_running =
            self.members().iter().all(|(name, is_running)| *is_running || removed == [name.clone()]);
        let epoch = self.0.lock().running().first()?.1.configuration().id().epoch();
        let starts = self.0.lock().starts;
        (removed.len() == 1 && is_rest_running && self.unsettled().is_empty()).then_some((epoch, starts))
    }

    /// A member was started.
    pub(super) fn up(&self, member: &str, node: &Arc<Node>) {
        let mut looked = self.0.lock();
        looked.starts += 1;
        looked.members.insert(member.to_owned(), Replica::Running(Arc::downgrade(node)));
    }

    /// A member is about to crash: what it holds stays as it is until it is started again.
    pub(super) fn down(&self, member: &str) {
        let Looked { homes, members, .. } = &mut *self.0.lock();
        if let Some(replica) = members.get_mut(member) {
            *replica = Replica::Down(homes.keys().map(|key| (key.clone(), replica.versions(key))).collect());
        }
    }

    /// A member that is down has lost its disk.
    pub(super) fn wiped(&self, member: &str) {
        self.0.lock().members.insert(member.to_owned(), Replica::Down(BTreeMap::new()));
    }

    /// All members, and whether each runs.
    pub(super) fn members(&self) -> Vec<(String, bool)> {
        let members = &self.0.lock().members;
        members.iter().map(|(name, it)| (name.clone(), matches!(it, Replica::Running(_)))).collect()
    }

    /// How many keys are not held alike by all their owners.
    fn differing(&self) -> u64 {
        let Looked { homes, members, .. } = &*self.0.lock();
        let differs = |(key, home): &(&String, &Home)| {
            let mut held = home.owners.iter().map(|it| members.get(it).map(|it| it.versions(key)));
            let first = held.next();
            held.any(|it| first.as_ref() != Some(&it))
        };
        homes.iter().filter(differs).count() as u64
    }
}

/// Looks at the replicas of a run when it is time to.
#[derive(Debug)]
pub(super) struct Sampling {
    pub(super) replicas: Replicas,
    start: Instant,
    next: Duration,
    samples: Vec<DivergenceSample>,
}

impl Sampling {
    pub(super) fn new(replicas: Replicas, start: Instant) -> Self {
        Self { replicas, start, next: Duration::ZERO, samples: Vec::new() }
    }

    /// Looks if it is time to. A look that was missed is not made up for.
    pub(super) fn tick(&mut self) {
        self.replicas.0.lock().follow_ring();
        let elapsed = self.start.elapsed();
        if elapsed >= self.next {
            self.look();
            while self.next <= elapsed {
                self.next += INTERVAL;
            }
        }
    }

    /// How many keys differed when they were last looked at, of how many.
    pub(super) fn last(&self) -> (u64, u64) {
        let differing = self.samples.last().map_or(0, |it| it.differing);
        (differing, self.replicas.0.lock().homes.len() as u64)
    }

    /// Looks once more, and gives all that was seen.
    pub(super) fn end(mut self) -> Divergence {
        self.look();
        let keys = self.replicas.0.lock().homes.len() as u64;
        Divergence { keys, samples: self.samples }
    }

    fn look(&mut self) {
        let at_ms = self.start.elapsed().as_secs_f64() * 1000.0;
        self.samples.push(DivergenceSample { at_ms, differing: self.replicas.differing() });
    }
}
