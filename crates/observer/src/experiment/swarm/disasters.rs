//! The invariants for power cuts and wiped directories, which may strike many nodes at once.
//!
//! The cases assume that only one node loses data. These checks instead look at the disks before and after each disaster, and
//! excuse the loss of a write only if a whole write quorum could have lost it. No read may miss a write that some replica
//! still has: after a power cut no strict, bounded or session read, and after a wipe no read at all.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::{Client, Consistency, Guarantees, SessionToken};
use chinwag_fuzz_net::{DiskFault, NodeSupervisor as _};
use chinwag_node::storage::Durability;
use futures_util::future::{join_all, try_join_all};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use strum::{Display, VariantArray};
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{DURABILITIES, pick};
use super::{client_in, unfinished_recovery, wait_for};
use crate::experiment::cluster::Cluster;

const BUCKET: &str = "default";
/// The number of keys that are written before each disaster.
const KEYS: usize = 8;
/// The number of replicas that acknowledge a write at `quorum`.
const WRITE_QUORUM: usize = 2;
const TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before each round of reads. The first pause exceeds the [`MAX_STALENESS`].
const READ_PAUSES_MS: [u64; 4] = [600, 400, 1000, 2000];
const MAX_STALENESS: Duration = Duration::from_millis(500);
/// The time in which nodes find each other after a restart.
const REUNION_TIME: Duration = Duration::from_secs(15);

type CheckResult<T = ()> = Result<T, Box<dyn Error>>;

/// An event that destroys data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Disaster {
    PowerCutOfOne,
    PowerCutOfAll,
    WipeOfOne,
    /// At least two directories are wiped, and at least one stays.
    WipeOfSeveral,
}

impl Disaster {
    /// Draws the disasters of a seed, in their order.
    pub(super) fn draw(rng: &mut StdRng) -> Vec<Self> {
        let mut disasters = Vec::from_iter(Self::VARIANTS.iter().copied().filter(|_| rng.random_bool(0.3)));
        disasters.shuffle(rng);
        disasters
    }

    const fn is_wipe(self) -> bool {
        matches!(self, Self::WipeOfOne | Self::WipeOfSeveral)
    }
}

/// An acknowledged write of a new key.
struct Write {
    key: String,
    session: SessionToken,
}

/// Lets disasters strike a cluster that has no other faults.
pub(super) struct DisasterCheck<'a> {
    cluster: &'a mut Cluster,
    state: &'a SwarmState,
    rng: StdRng,
    /// The setting with which each node runs.
    durabilities: BTreeMap<&'a String, Durability>,
}

impl<'a> DisasterCheck<'a> {
    /// All nodes of `cluster` must have the durability of the plan.
    pub(super) fn new(cluster: &'a mut Cluster, state: &'a SwarmState, rng: StdRng) -> Self {
        let durabilities = state.plan.nodes.iter().map(|node| (node, state.plan.durability)).collect();
        Self { cluster, state, rng, durabilities }
    }

    /// Checks the invariants for `disaster`, and waits until the cluster has recovered.
    pub(super) async fn check(&mut self, disaster: Disaster) -> CheckResult {
        let mut nodes = Vec::from_iter(&self.state.plan.nodes);
        nodes.shuffle(&mut self.rng);
        let struck = match disaster {
            Disaster::PowerCutOfOne | Disaster::WipeOfOne => &nodes[..1],
            Disaster::PowerCutOfAll => &nodes[..],
            Disaster::WipeOfSeveral => &nodes[..self.rng.random_range(2..nodes.len())],
        };
        // The laggard misses the writes, and the witness is then cut off with the only copies that may be left.
        let (laggard, witness) = (nodes[1], nodes[nodes.len() - 1]);
        self.cut_off(if disaster.is_wipe() { &[] } else { std::slice::from_ref(&laggard) });
        let writes = self.write(disaster, witness).await?;
        let holders = writes.iter().map(|write| self.holders(&write.key)).collect::<CheckResult<Vec<_>>>()?;
        let can_lose = |node: &&String| disaster.is_wipe() || self.durabilities[node] != Durability::Fsync;
        let losers = BTreeSet::from_iter(struck.iter().copied().filter(can_lose));

        self.cut_off(&nodes);
        self.strike(disaster, struck).await?;
        let mut survivors = Vec::new();
        let mut lost = Vec::new();
        for (write, holders) in writes.into_iter().zip(holders) {
            if !self.holders(&write.key)?.is_empty() {
                survivors.push(write);
            } else if holders.intersection(&losers).count() >= WRITE_QUORUM {
                lost.push(write);
            } else {
                return Err(format!("the acknowledged key {} is lost from {holders:?}", write.key).into());
            }
        }
        self.state
            .log(None, &format!("{} writes have survived, and {} are lost", survivors.len(), lost.len()));

        // Until an operator accepts the loss, a wiped partition must not look empty either.
        let expected = Vec::from_iter(survivors.iter().chain(lost.iter().filter(|_| disaster.is_wipe())));
        for isolated in [std::slice::from_ref(&witness), &[]] {
            self.cut_off(isolated);
            for pause in READ_PAUSES_MS {
                self.cluster.wait_until(Instant::now() + Duration::from_millis(pause)).await?;
                self.read(disaster, &expected).await?;
            }
        }
        if disaster == Disaster::WipeOfSeveral {
            self.intervene(witness).await?;
        }
        wait_for(self.cluster, unfinished_recovery).await.map_err(|violation| violation.description)?;
        self.check_resumed(disaster, witness, &survivors).await
    }

    /// Separates each of `isolated` from all other nodes, and heals the other links.
    fn cut_off(&self, isolated: &[&String]) {
        self.state.log(None, &format!("{isolated:?} are cut off"));
        let others = self.state.plan.nodes.iter().filter(|node| !isolated.contains(node)).cloned().collect();
        self.cluster.network().partition(isolated.iter().map(|&node| vec![node.clone()]).chain([others]));
    }

    fn client(&self, node: &str) -> CheckResult<Client> {
        Ok(client_in(self.cluster, node, BUCKET)?.with_timeout(TIMEOUT))
    }

    /// Writes the keys through `node`. Before a wipe, all replicas get the keys, so that only a wiped one can
    /// lack a key.
    async fn write(&self, disaster: Disaster, node: &str) -> CheckResult<Vec<Write>> {
        let level = if disaster.is_wipe() { Consistency::All } else { Consistency::Quorum };
        let client = &self.client(node)?.consistency(level);
        let put = async |number| {
            let (key, mut session) = (format!("{disaster}-{number}"), client.session(Guarantees::CAUSAL));
            self.state.count_operation();
            session.put(key.clone(), "value").await.ok().map(|_| Write { key, session: session.token() })
        };
        let early = join_all((0..KEYS / 2).map(put)).await;
        // An operating system may write its cache back at any time. Some keys thus survive a power cut of all nodes only here.
        self.cluster.nodes().node(node).ok_or("the node has stopped")?.store().sync().await?;
        let late = join_all((KEYS / 2..KEYS).map(put)).await;
        Ok(early.into_iter().chain(late).flatten().collect())
    }

    /// Returns the nodes that store a version of `key`.
    fn holders(&self, key: &str) -> CheckResult<BTreeSet<&'a String>> {
        let mut holders = BTreeSet::new();
        for name in &self.state.plan.nodes {
            let node = self.cluster.nodes().node(name).ok_or_else(|| format!("{name} is not running"))?;
            holders.extend((!node.versions(key)?.is_empty()).then_some(name));
        }
        Ok(holders)
    }

    /// Stops `nodes` at the same instant, and starts them again. A node may get another durability.
    async fn strike(&mut self, disaster: Disaster, nodes: &[&'a String]) -> CheckResult {
        self.state.log(None, &format!("{disaster} strikes {nodes:?}"));
        for node in nodes {
            self.cluster.network().unplug(node);
        }
        for &node in nodes {
            self.cluster.crash(node).await?;
            self.cluster.disk_fault(node, DiskFault::PowerLoss)?;
            if disaster.is_wipe() {
                self.cluster.lose_disk(node).await?;
                self.cluster.drop_member_list(node);
            }
        }
        for &node in nodes {
            let is_changed = self.rng.random_bool(0.25);
            let durability =
                if is_changed { pick(&mut self.rng, &DURABILITIES) } else { self.durabilities[node] };
            self.state.log(None, &format!("{node} starts with the durability {durability:?}"));
            self.durabilities.insert(node, durability);
            self.cluster.set_durability(durability);
            self.cluster.restart(node).await?;
        }
        Ok(())
    }

    /// Reads each of `writes` through every node, in one of the ways that must not miss it.
    async fn read(&mut self, disaster: Disaster, writes: &[&Write]) -> CheckResult {
        let mut reads = Vec::new();
        for node in &self.state.plan.nodes {
            for &write in writes {
                let client = self.client(node)?;
                let level = pick(&mut self.rng, &[Consistency::One, Consistency::Quorum, Consistency::All]);
                let way = self.rng.random_range(0..if disaster.is_wipe() { 6 } else { 4 });
                self.state.count_operation();
                reads.push(async move {
                    let key = write.key.clone();
                    let (way, found) = match way {
                        0 | 1 => ("a strict read".to_owned(), client.get(key).await),
                        2 => {
                            ("a bounded read".to_owned(), client.get(key).max_staleness(MAX_STALENESS).await)
                        }
                        3 => {
                            let client = client.strict(false).consistency(Consistency::One);
                            (
                                "a session's read".to_owned(),
                                client.resume(write.session.clone()).get(key).await,
                            )
                        }
                        _ => (
                            format!("a sloppy read at {level}"),
                            client.strict(false).consistency(level).get(key).await,
                        ),
                    };
                    match found {
                        Ok(found) if !found.exists() => {
                            Err(format!("{way} at {node} has missed the key {}", write.key))
                        }
                        Ok(_) | Err(_) => Ok(()),
                    }
                });
            }
        }
        Ok(try_join_all(reads).await.map(drop)?)
    }

    /// Does what the status asks of an operator after several wipes, on the `survivor`.
    async fn intervene(&mut self, survivor: &str) -> CheckResult {
        wait_for(self.cluster, |cluster| {
            cluster.not_seen_alive().pop().map(|pair| format!("{pair:?} have not met"))
        })
        .await
        .map_err(|violation| violation.description)?;
        self.cluster.wait_until(Instant::now() + REUNION_TIME).await?;
        let client = self.client(survivor)?;
        // The recovery is refused if a majority of the voters is left.
        let recovery = client.admin().recover(false).await.map(drop);
        let partitions = client.admin().accept_lost_partitions(false).await?;
        client.admin().salvage_registers(false).await?;
        self.state.log(None, &format!("forced recovery: {recovery:?}; lost partitions: {partitions:?}"));
        Ok(())
    }

    /// Checks that all replicas have the `survivors` again, and that keys and registers accept writes.
    async fn check_resumed(&mut self, disaster: Disaster, node: &str, survivors: &[Write]) -> CheckResult {
        self.cluster.wait_until(Instant::now() + REUNION_TIME).await?;
        let client = client_in(self.cluster, node, BUCKET)?.consistency(Consistency::All);
        for Write { key, .. } in survivors {
            if !client.get(key.clone()).await?.exists() {
                return Err(format!("the key {key} has survived the disaster, but not the recovery").into());
            }
        }
        client.put(format!("after {disaster}"), "value").await?;
        if self.state.plan.has_registers() {
            client.bucket(BucketKind::Register.name()).write(format!("after {disaster}"), "value").await?;
        }
        Ok(())
    }
}
