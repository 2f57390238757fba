//! A randomized model test of deletes and tombstone garbage collection, against an oracle that knows every
//! version's causal history.
//!
//! Under any faults of messages, nodes and disks, no deleted value is resurrected, no write is lost, no
//! version is invented, and eventually every tombstone that can be purged is purged.
//!
//! There are four nodes. Three of them replicate the single partition, and that set changes. Clients read,
//! write and delete at any replica. Messages between replicas are delayed, duplicated, lost, or stored as
//! hints. Several anti-entropy exchanges run at once, step by step, at different cutoffs or none, and abort
//! at any step. Wall clocks differ by up to a minute. Nodes crash, and one disk at a time is wiped,
//! corrupted, or replaced by an old copy. After every step the oracle checks each replica clock: it may
//! contain only versions that the node stores or that really were superseded.
//!
//! The test also disables each of the store's safety rules in turn, and expects some seed to fail.

use super::*;
use crate::ColumnFamily;
use crate::format;
use chinwag_merkle::TreeEntry;
use chinwag_safety::without_rule;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = if cfg!(feature = "long") { 1000 } else { 30 };
/// The number of steps in each of a run's two phases. The cluster heals after each phase.
const STEPS: usize = 100;
const NODES: usize = 4;
const CLIENTS: usize = 3;
const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };
/// More rounds of anti-entropy than the cluster needs to converge.
const ROUNDS_MAX: usize = 24;
const PAGE: usize = 2;
/// The offset of each node's wall clock, in milliseconds.
const SKEWS_MS: [i64; NODES] = [0, 26_000, -25_000, 40];

/// A set of versions, as a bitmap.
type VersionSet = u128;

struct OracleVersion {
    key: usize,
    is_tombstone: bool,
    /// The version's causal history: the versions that its writer had seen, transitively.
    history: VersionSet,
    /// The nodes that acknowledged the version and have not lost their disks since.
    copies: BTreeSet<usize>,
}

struct SimNode {
    engine: MemoryEngine,
    store: Store,
    up: bool,
    /// The number of times that the node has restarted.
    generation: u64,
    /// An old copy of the node's disk.
    copy: Option<MemoryEngine>,
    /// True from the injection of a corrupt record until the node restarts or the cluster heals.
    is_corrupt: bool,
}

/// An anti-entropy exchange in progress, from the first node to the second.
struct Exchange {
    nodes: [usize; 2],
    generations: [u64; 2],
    cutoff: Cutoff,
    stage: ExchangeStage,
}

enum ExchangeStage {
    Opened(ExchangeSnapshot),
    /// The Merkle trees were compared, and each side knows the positions at which its own keys differ.
    Compared {
        sides: [StateExchange; 2],
        own: [Vec<u128>; 2],
        is_complete: bool,
    },
    Offered {
        from: usize,
        sides: [StateExchange; 2],
        own: [Vec<u128>; 2],
        states: Vec<(StoreKey, Arc<KeyState>)>,
    },
    Answered {
        from: usize,
        sides: [StateExchange; 2],
        own: [Vec<u128>; 2],
        answer: OfferResponse,
    },
    Finished,
}

struct ReplicaWrite {
    to: usize,
    key: usize,
    state: Arc<KeyState>,
}

struct SimCluster {
    rng: StdRng,
    keys: Vec<StoreKey>,
    nodes: Vec<SimNode>,
    owners: [usize; 3],
    versions: Vec<OracleVersion>,
    dots: BTreeMap<Dot, usize>,
    /// The tombstones that were purged after every replica had seen them and their causal histories.
    purged_tombstones: VersionSet,
    clients: Vec<Vec<(DotSet, VersionSet)>>,
    in_flight: Vec<ReplicaWrite>,
    /// Every write that has left the network, kept to be delivered once more.
    delivered: Vec<ReplicaWrite>,
    exchanges: Vec<Exchange>,
    disks_lost: usize,
    ever_lost: bool,
    opened: u64,
    /// The true time, in milliseconds.
    now_ms: u64,
    /// True if every step is printed.
    is_verbose: bool,
}

/// The result of a check. `Err` describes the violated invariant.
type CheckResult = Result<(), String>;

pub(super) fn copy_of(engine: &dyn Engine) -> MemoryEngine {
    let copy = MemoryEngine::new();
    let mut batch = WriteBatch::default();
    for family in ColumnFamily::ALL {
        for (key, record) in engine.scan(family, &[], None, usize::MAX).unwrap() {
            batch.put(family, key, record);
        }
    }
    copy.commit(batch).wait().unwrap();
    copy
}

impl SimCluster {
    fn new(seed: u64) -> Self {
        // Two keys share a position.
        let positions_and_names = [(7, "a"), (7, "b"), (8, "c")];
        let keys: Vec<_> = positions_and_names
            .map(|(at, name)| StoreKey::new(BucketId::DEFAULT, at, name))
            .into_iter()
            .collect();
        let mut cluster = Self {
            rng: StdRng::seed_from_u64(seed),
            clients: vec![vec![(DotSet::EMPTY, 0); keys.len()]; CLIENTS],
            keys,
            nodes: Vec::new(),
            owners: [0, 1, 2],
            versions: Vec::new(),
            dots: BTreeMap::new(),
            purged_tombstones: 0,
            in_flight: Vec::new(),
            delivered: Vec::new(),
            exchanges: Vec::new(),
            disks_lost: 0,
            ever_lost: false,
            opened: seed * 1000,
            now_ms: NOW_MS,
            is_verbose: false,
        };
        for _ in 0..NODES {
            let engine = MemoryEngine::new();
            let store = cluster.open(&engine);
            cluster.nodes.push(SimNode {
                engine,
                store,
                up: true,
                generation: 0,
                copy: None,
                is_corrupt: false,
            });
        }
        cluster
    }

    fn open(&mut self, engine: &MemoryEngine) -> Store {
        self.opened += 1;
        // Every other store has no key cache, so that reads find corrupt records.
        let cache_bytes = (self.opened % 2) << 20;
        // Every third store has a Merkle history that is full after a few writes.
        let history_bytes = if self.opened.is_multiple_of(3) { 400 } else { 1 << 20 };
        // In every other run, a dot is scattered as soon as it would add a second run to a clock.
        let clock_runs_max = if (self.opened / 1000).is_multiple_of(2) { 1 } else { 64 };
        let options = StoreOptions {
            seed: self.opened,
            cache_bytes,
            history_bytes,
            clock_runs_max,
            partitions: 1,
            ..options()
        };
        // `reopen` closes the given handle, and the store gets a new one.
        let store = Store::open(Arc::new(engine.reopen()), &options).unwrap();
        if self.chance(2) {
            rebuild_all_leaves(&store);
        }
        store
    }

    /// The wall time on a node's clock.
    fn time_of(&self, node: usize) -> u64 {
        self.now_ms.saturating_add_signed(SKEWS_MS[node])
    }

    fn pick(&mut self, below: usize) -> usize {
        self.rng.random_range(0..below)
    }

    fn chance(&mut self, one_in: usize) -> bool {
        self.pick(one_in) == 0
    }

    fn generation_of(&self, node: usize) -> NodeGeneration {
        NodeGeneration { node: node as u64, directory: 1, generation: self.nodes[node].generation }
    }

    fn state(&self, node: usize, key: usize) -> Arc<KeyState> {
        self.nodes[node].store.get(&self.keys[key]).unwrap().unwrap_or_default()
    }

    /// The set of the versions that are siblings in `state`.
    fn versions_in(&self, state: &KeyState) -> Result<VersionSet, String> {
        let mut set = 0;
        for sibling in state.siblings() {
            let version =
                self.dots.get(&sibling.dot).ok_or_else(|| format!("{:?} is invented", sibling.dot))?;
            set |= 1 << version;
        }
        Ok(set)
    }

    /// All versions that the versions in `set` superseded.
    fn overwritten_by(&self, set: VersionSet) -> VersionSet {
        bits(set).fold(0, |all, version| all | self.versions[version].history)
    }

    fn covered(&self, clock: &DotSet) -> VersionSet {
        let covered = self.dots.iter().filter(|(dot, _)| clock.contains(**dot));
        covered.fold(0, |all, (_, version)| all | 1 << version)
    }

    fn step(&mut self) -> CheckResult {
        self.now_ms += self.rng.random_range(0..3000);
        for node in 0..NODES {
            self.nodes[node].store.advance_time(self.time_of(node));
        }
        let node = self.pick(NODES);
        let action = self.pick(100);
        if self.is_verbose {
            println!("{action} at {node}, owners {:?}", self.owners);
            for (number, sim_node) in self.nodes.iter().enumerate() {
                let covered = names(self.covered(&sim_node.store.clock(GROUP)));
                println!("  {number} up {} rotten {} covers {covered:?}", sim_node.up, sim_node.is_corrupt);
            }
        }
        match action {
            0..=9 => self.read()?,
            10..=34 => self.write()?,
            35..=49 => self.deliver()?,
            50..=54 => self.start_exchange(),
            55..=75 => self.advance_random_exchange()?,
            76 => drop(self.nodes[node].store.rebuild_dirty_leaves(1).unwrap()),
            77 => self.nodes[node].store.checkpoint().unwrap(),
            78..=80 => self.deliver_hints(node)?,
            81..=84 => self.compare(node),
            85..=90 => self.purge(node)?,
            91..=92 => self.nodes[node].up = !self.nodes[node].up,
            93..=94 => self.restart(node, None),
            95 => {
                let copy = copy_of(&self.nodes[node].engine.reopen());
                self.nodes[node].copy = Some(copy);
            }
            96..=97 => self.lose_disk(node),
            98 => self.change_ring(),
            _ => {
                let exchange = self.pick(4);
                self.exchanges.truncate(exchange);
            }
        }
        (0..NODES).try_for_each(|node| self.check_clock(node))
    }

    fn read(&mut self) -> CheckResult {
        let client = self.pick(CLIENTS);
        let key = self.pick(self.keys.len());
        let mut merged = KeyState::default();
        let mut known = 0;
        for owner in self.owners {
            if self.nodes[owner].up && !self.chance(3) {
                let state = self.nodes[owner].store.read(&self.keys[key]).unwrap();
                known |= self.versions_in(&state)?;
                if state.siblings().is_empty() {
                    known |= self.covered(state.context()) & self.versions_of_key(key);
                }
                merged.merge(&state);
            }
        }
        known |= self.overwritten_by(known);
        self.clients[client][key] = (merged.context().clone(), known);
        Ok(())
    }

    fn versions_of_key(&self, key: usize) -> VersionSet {
        let versions = self.versions.iter().enumerate().filter(|(_, version)| version.key == key);
        versions.fold(0, |all, (number, _)| all | 1 << number)
    }

    fn write(&mut self) -> CheckResult {
        let client = self.pick(CLIENTS);
        let key = self.pick(self.keys.len());
        let coordinator = self.owners[self.pick(3)];
        if !self.nodes[coordinator].up || self.versions.len() >= 128 {
            return Ok(());
        }
        let (context, mut history) =
            if self.chance(4) { (DotSet::EMPTY, 0) } else { self.clients[client][key].clone() };
        let is_tombstone = history != 0 && !self.chance(3);
        let version = self.versions.len();
        let content =
            if is_tombstone { Content::Tombstone } else { Content::Value(format!("{version:20}").into()) };
        let now_ms = self.time_of(coordinator);
        let store = &self.nodes[coordinator].store;
        let before = store.get(&self.keys[key]).unwrap().unwrap_or_default();
        let context = Some(&context).filter(|context| !context.is_empty());
        let written = store.put(&self.keys[key], context, content, now_ms).unwrap();
        // A write may also replace tombstones that its client has not seen. The test in `oracle` checks which.
        for replaced in
            before.siblings_missing_from(&written.state).filter(|it| it.content == Content::Tombstone)
        {
            let delete = self.dots[&replaced.dot];
            history |= 1 << delete | self.versions[delete].history;
        }
        if self.dots.insert(written.dot, version).is_some() {
            return Err(format!("{:?} was given twice", written.dot));
        }
        let copies = BTreeSet::from([coordinator]);
        self.versions.push(OracleVersion { key, is_tombstone, history, copies });
        self.clients[client][key] = (written.context.dots, history | 1 << version);
        for owner in self.owners.into_iter().filter(|&owner| owner != coordinator) {
            let state = written.state.clone();
            match self.pick(6) {
                0..=2 => self.deliver_write(ReplicaWrite { to: owner, key, state })?,
                3 => self.in_flight.push(ReplicaWrite { to: owner, key, state }),
                4 => {
                    let fallback = self.pick(NODES);
                    let stored =
                        self.nodes[fallback].store.store_hint(owner as u64, &self.keys[key], &state, 0);
                    drop(stored.unwrap());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Delivers a replicated write to its target, if the target is up.
    fn deliver_write(&mut self, write: ReplicaWrite) -> CheckResult {
        let ReplicaWrite { to, key, state } = &write;
        if self.nodes[*to].up {
            self.nodes[*to].store.merge(&self.keys[*key], state).unwrap();
            for version in bits(self.versions_in(state)?) {
                self.versions[version].copies.insert(*to);
            }
        }
        self.delivered.push(write);
        Ok(())
    }

    fn deliver(&mut self) -> CheckResult {
        if self.in_flight.is_empty() {
            return Ok(());
        }
        let at = self.pick(self.in_flight.len());
        let write = self.in_flight.swap_remove(at);
        if self.chance(4) {
            let ReplicaWrite { to, key, ref state } = write;
            self.in_flight.push(ReplicaWrite { to, key, state: state.clone() });
        }
        self.deliver_write(write)
    }

    fn deliver_hints(&mut self, fallback: usize) -> CheckResult {
        for backlog in self.nodes[fallback].store.backlogs() {
            let to = usize::try_from(backlog.target).unwrap();
            for (key, state) in self.nodes[fallback].store.hints(backlog.target, None, 99).unwrap().states {
                if self.nodes[to].up {
                    let at = self.keys.iter().position(|it| *it == key).unwrap();
                    self.deliver_write(ReplicaWrite { to, key: at, state: state.clone() })?;
                    // Sometimes the acknowledgement is lost, and the hint is delivered again.
                    if !self.chance(3) {
                        drop(
                            self.nodes[fallback].store.delete_hints(backlog.target, &[(key, state)]).unwrap(),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    fn restart(&mut self, node: usize, engine: Option<MemoryEngine>) {
        let sim_node = &mut self.nodes[node];
        if let Some(engine) = engine {
            sim_node.engine = engine;
        }
        sim_node.generation += 1;
        sim_node.is_corrupt = false;
        let engine = sim_node.engine.reopen();
        let actor = sim_node.store.identity().actor;
        self.nodes[node].store = self.open(&engine);
        self.nodes[node].engine = engine;
        without_rule!(ActorPerGeneration, self.nodes[node].store.lock().identity.actor = actor);
    }

    /// Wipes a disk, replaces it with an old copy, or corrupts one record. At most one disk fails in each
    /// phase.
    fn lose_disk(&mut self, node: usize) {
        if self.disks_lost > 0 {
            return;
        }
        self.disks_lost += 1;
        self.ever_lost = true;
        for version in &mut self.versions {
            version.copies.remove(&node);
        }
        match (self.pick(3), self.nodes[node].copy.take()) {
            (0, _) => self.restart(node, Some(MemoryEngine::new())),
            (1, Some(copy)) => self.restart(node, Some(copy)),
            _ => {
                let key = self.pick(self.keys.len());
                let raw_key = format::state_key(&self.keys[key]);
                let engine = &self.nodes[node].store.engine;
                if let Some(record) = engine.get(ColumnFamily::Keys, &raw_key).unwrap() {
                    let mut record = record.to_vec();
                    *record.last_mut().unwrap() ^= 1;
                    let mut batch = WriteBatch::default();
                    batch.put(ColumnFamily::Keys, raw_key, record);
                    engine.commit(batch).wait().unwrap();
                    self.nodes[node].is_corrupt = true;
                }
            }
        }
    }

    /// Replaces one replica with the node that was not a replica. The former replica keeps its data.
    fn change_ring(&mut self) {
        let joining = (0..NODES).find(|node| !self.owners.contains(node)).unwrap();
        let leaving = self.pick(3);
        self.owners[leaving] = joining;
    }

    fn others(&self, node: usize) -> Vec<NodeGeneration> {
        self.owners.iter().filter(|&&owner| owner != node).map(|&owner| self.generation_of(owner)).collect()
    }

    fn purge(&mut self, node: usize) -> CheckResult {
        let others = self.others(node);
        without_rule!(PurgeOnlyWhenSeenByAll, let others = Vec::new());
        let before: Vec<_> = (0..self.keys.len()).map(|key| self.state(node, key)).collect();
        let purged = self.nodes[node].store.purge(GROUP, &others, self.now_ms, |_| true).unwrap();
        if purged.keys == 0 {
            return Ok(());
        }
        for (key, before) in before.iter().enumerate() {
            if before.dead_since_ms() == Some(0) && self.state(node, key).siblings().is_empty() {
                let tombstones = self.versions_in(before)?;
                self.purged_tombstones |= tombstones;
                self.check_proof(tombstones | self.overwritten_by(tombstones))?;
            }
        }
        Ok(())
    }

    /// Checks that every replica rejects the purged versions from now on.
    fn check_proof(&self, superseded: VersionSet) -> CheckResult {
        let rejects =
            |&&owner: &&usize| superseded & !self.covered(&self.nodes[owner].store.clock(GROUP)) == 0;
        // A replica may have lost its disk since it sent its clock. It then learns of the delete from the
        // other replicas.
        let fails = self.owners.iter().find(|owner| !self.ever_lost && !rejects(owner));
        fails.map_or(Ok(()), |owner| Err(format!("{:?} was purged too early for {owner}", names(superseded))))
    }

    /// Compares the roots of two nodes. If digests and clocks are equal, each node records the other's
    /// replica clock.
    fn compare(&mut self, one: usize) {
        let two = self.pick(NODES);
        let cutoff = self.cutoff();
        let stores = [one, two].map(|node| &self.nodes[node].store);
        let is_up = self.nodes[one].up && self.nodes[two].up;
        if let Some((digest, clock)) = stores[0].root(GROUP, cutoff)
            && is_up
            && one != two
            && stores[1].root(GROUP, cutoff) == Some((digest, clock.clone()))
        {
            stores[0].record_peer_clock(GROUP, self.generation_of(two), &clock);
            stores[1].record_peer_clock(GROUP, self.generation_of(one), &clock);
        }
    }

    /// Starts an exchange between any node and a replica.
    fn start_exchange(&mut self) {
        let nodes = [self.pick(NODES), self.owners[self.pick(3)]];
        if nodes[0] != nodes[1] {
            let cutoff = self.cutoff();
            let exchange = self.exchange(nodes, cutoff);
            self.exchanges.extend(exchange);
        }
    }

    /// A random cutoff. A grace period that is too short only shows spurious differences, which is harmless.
    fn cutoff(&mut self) -> Cutoff {
        let grace = 5000 * self.pick(3) as u64;
        if self.chance(3) { Cutoff::NONE } else { Cutoff::at(self.now_ms, grace) }
    }

    fn exchange(&self, nodes: [usize; 2], cutoff: Cutoff) -> Option<Exchange> {
        let snapshot = self.nodes[nodes[0]].store.exchange_snapshot(GROUP, cutoff)?;
        let generations = nodes.map(|it| self.nodes[it].generation);
        Some(Exchange { nodes, generations, cutoff, stage: ExchangeStage::Opened(snapshot) })
    }

    fn advance_random_exchange(&mut self) -> CheckResult {
        if self.exchanges.is_empty() {
            return Ok(());
        }
        let at = self.pick(self.exchanges.len());
        let exchange = self.exchanges.swap_remove(at);
        let generations = exchange.nodes.map(|node| self.nodes[node].generation);
        let is_up = exchange.nodes.iter().all(|&node| self.nodes[node].up);
        if generations == exchange.generations && is_up {
            let exchange = self.advance(exchange)?;
            self.exchanges
                .extend(exchange.filter(|exchange| !matches!(exchange.stage, ExchangeStage::Finished)));
        }
        Ok(())
    }

    /// Runs one step of an exchange. Returns `None` if the exchange aborts.
    fn advance(&mut self, exchange: Exchange) -> Result<Option<Exchange>, String> {
        let Exchange { nodes, generations, cutoff, stage } = exchange;
        let stores = nodes.map(|node| &self.nodes[node].store);
        let stage = match stage {
            ExchangeStage::Opened(mine) => self.compare_trees(nodes, &mine, cutoff),
            ExchangeStage::Compared { sides, own, is_complete: false } => offer(stores, 0, sides, own),
            ExchangeStage::Compared { sides, is_complete: true, .. } => finish_exchange(stores, sides, true),
            ExchangeStage::Offered { from, mut sides, own, states } => {
                let to = 1 - from;
                let mut states = states.into_iter();
                states
                    .try_for_each(|(key, state)| sides[to].merge_state(stores[to], key, &state).map(drop))
                    .and_then(|()| collect_response(stores[to], &mut sides[to]))
                    .map(|answer| ExchangeStage::Answered { from, sides, own, answer })
            }
            ExchangeStage::Answered { from, mut sides, own, answer } => {
                let gone = answer
                    .absent
                    .iter()
                    .try_for_each(|key| sides[from].merge_absent(stores[from], key).map(drop));
                gone.and_then(|()| {
                    let mut states = answer.states.into_iter();
                    states.try_for_each(|(key, state)| {
                        sides[from].merge_state(stores[from], key, &state).map(drop)
                    })
                })
                .and_then(|()| {
                    if from == 0 {
                        offer(stores, 1, sides, own)
                    } else {
                        finish_exchange(stores, sides, false)
                    }
                })
            }
            ExchangeStage::Finished => Ok(ExchangeStage::Finished),
        };
        match stage {
            Ok(stage) => Ok(Some(Exchange { nodes, generations, cutoff, stage })),
            Err(StateExchangeError::RecordLost) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn compare_trees(
        &self,
        nodes: [usize; 2],
        mine: &ExchangeSnapshot,
        cutoff: Cutoff,
    ) -> Result<ExchangeStage, StateExchangeError> {
        let stores = nodes.map(|node| &self.nodes[node].store);
        let Some(theirs) = stores[1].exchange_snapshot(GROUP, cutoff) else {
            return Ok(ExchangeStage::Finished);
        };
        stores[0].record_peer_clock(GROUP, self.generation_of(nodes[1]), &theirs.clock);
        stores[1].record_peer_clock(GROUP, self.generation_of(nodes[0]), &mine.clock);
        let sides = [
            StateExchange::new(mine, theirs.clock.clone(), theirs.recent_dots.clone()),
            StateExchange::new(&theirs, mine.clock.clone(), mine.recent_dots.clone()),
        ];
        let is_complete = mine.tree.leaf_index.total() == theirs.tree.leaf_index.total();
        let mut entries: [Vec<TreeEntry>; 2] =
            [0, 1].map(|side| stores[side].entries(GROUP, mine.tree.leaf_index.interval(), cutoff).unwrap());
        for (side, store) in sides.iter().zip(stores) {
            side.check(store)?;
        }
        let [here, there] = &mut entries;
        let differ = |ours: &[TreeEntry], others: &[TreeEntry]| {
            let ours = ours.iter().filter(|entry| !others.contains(entry));
            ours.map(|entry| entry.position).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
        };
        let own = [differ(here, there), differ(there, here)];
        Ok(ExchangeStage::Compared { sides, own, is_complete })
    }

    /// Checks that a replica clock contains only versions that were written and are stored, superseded or
    /// purged.
    fn check_clock(&self, node: usize) -> CheckResult {
        let SimNode { store, is_corrupt, .. } = &self.nodes[node];
        if *is_corrupt && store.counters().corrupt_records == 0 {
            return Ok(());
        }
        let clock = store.clock(GROUP);
        let covered = self.covered(&clock);
        let claimed: u64 = clock.runs().map(|(first, last)| last - first.seq + 1).sum();
        if claimed != u64::from(covered.count_ones()) {
            return Err(format!("{node} covers dots that nobody gave: {clock:?}"));
        }
        let mut stored_versions = 0;
        for key in 0..self.keys.len() {
            stored_versions |= self.versions_in(&self.state(node, key))?;
        }
        if store.clock(GROUP) != clock {
            return Ok(());
        }
        let superseded =
            self.overwritten_by(covered | stored_versions | self.purged_tombstones) | self.purged_tombstones;
        match covered & !stored_versions & !superseded {
            0 => Ok(()),
            wrong => Err(format!("{node} covers {:?} and neither holds nor outlived it", names(wrong))),
        }
    }

    /// Ends all faults, and runs anti-entropy until nothing changes.
    fn heal(&mut self) -> CheckResult {
        self.exchanges.clear();
        for node in &mut self.nodes {
            node.up = true;
            // A scan detects the corrupt records.
            node.store.scan(None, usize::MAX).unwrap();
            rebuild_all_leaves(&node.store);
            node.is_corrupt = false;
        }
        while !self.in_flight.is_empty() {
            self.deliver()?;
        }
        let mut quiet_rounds = 0;
        for round in 0..ROUNDS_MAX {
            // Advance time, so that every version counts at every cutoff.
            self.now_ms += 60_000;
            let cutoff = if round % 2 == 0 { Cutoff::NONE } else { Cutoff::at(self.now_ms, 5000) };
            (0..NODES).for_each(|node| self.nodes[node].store.advance_time(self.time_of(node)));
            (0..NODES).try_for_each(|fallback| self.deliver_hints(fallback))?;
            let before = self.states_and_clocks();
            for one in 0..NODES {
                for two in self.owners.into_iter().filter(|&two| two != one) {
                    let mut exchange = self.exchange([one, two], cutoff);
                    while let Some(in_progress) =
                        exchange.filter(|it| !matches!(it.stage, ExchangeStage::Finished))
                    {
                        exchange = self.advance(in_progress)?;
                    }
                }
                self.purge(one)?;
                self.check_clock(one)?;
            }
            let are_hints_delivered = self.nodes.iter().all(|it| it.store.backlogs().is_empty());
            quiet_rounds =
                if are_hints_delivered && before == self.states_and_clocks() { quiet_rounds + 1 } else { 0 };
            // Two quiet rounds: one with a cutoff and one without.
            if quiet_rounds == 2 {
                return self.check_converged();
            }
        }
        Err("it does not come to rest".to_owned())
    }

    /// Updates the oracle after healing: the surviving versions are on every replica's disk, and versions
    /// that existed only on a lost disk cannot be recovered.
    fn end_phase(&mut self) {
        let known = self.covered(&self.nodes[self.owners[0]].store.clock(GROUP));
        for (number, version) in self.versions.iter_mut().enumerate() {
            version.copies =
                if known & 1 << number == 0 { BTreeSet::new() } else { BTreeSet::from(self.owners) };
        }
        self.disks_lost = 0;
    }

    fn states_and_clocks(&self) -> Vec<(Vec<Arc<KeyState>>, DotSet)> {
        let of = |node| (0..self.keys.len()).map(|key| self.state(node, key)).collect();
        (0..NODES).map(|node| (of(node), self.nodes[node].store.clock(GROUP))).collect()
    }

    fn check_converged(&mut self) -> CheckResult {
        let everything = self.states_and_clocks();
        let owned = &everything[self.owners[0]];
        if self.owners.iter().any(|&owner| everything[owner] != *owned) {
            return Err(format!("owners differ: {everything:?}"));
        }
        let known = self.covered(&owned.1);
        let superseded = self.overwritten_by(known);
        let mut stored_versions = 0;
        for (states, _) in &everything {
            for state in states {
                let here = self.versions_in(state)?;
                if here & superseded != 0 {
                    return Err(format!("{:?} came back", names(here & superseded)));
                }
                stored_versions |= here;
            }
        }
        for (version, oracle_version) in self.versions.iter().enumerate() {
            let is_gone = (stored_versions | superseded) & 1 << version == 0
                && !(oracle_version.is_tombstone && known & 1 << version != 0);
            if is_gone && !oracle_version.copies.is_empty() {
                return Err(format!(
                    "{version} of key {} is lost, copies at {:?}",
                    oracle_version.key, oracle_version.copies
                ));
            }
        }
        for (key, state) in owned.0.iter().enumerate() {
            // A version that was lost with the only disk that had it may leave a dot that no replica clock
            // will ever contain.
            if state.dead_since_ms() == Some(0) && owned.1.includes(state.context()) {
                return Err(format!("a tombstone of key {key} is left: {state:?} {:?}", owned.1));
            }
            if state.dead_since_ms() == Some(0) && !self.ever_lost {
                return Err(format!("no disk was lost and a tombstone of key {key} stays: {state:?}"));
            }
        }
        let has_reused_dot = self.nodes.iter().any(|it| it.store.counters().reused_dots > 0);
        if has_reused_dot { Err("a dot named two values".to_owned()) } else { Ok(()) }
    }
}

fn bits(set: VersionSet) -> impl Iterator<Item = usize> {
    (0..128).filter(move |version| set & 1 << version != 0)
}

fn names(set: VersionSet) -> Vec<usize> {
    bits(set).collect()
}

/// Collects all pages of one side's offer.
fn offer(
    stores: [&Store; 2],
    from: usize,
    sides: [StateExchange; 2],
    own: [Vec<u128>; 2],
) -> Result<ExchangeStage, StateExchangeError> {
    let mut states = Vec::new();
    let mut after = None;
    loop {
        let page = sides[from].offer(stores[from], &own[from], after.as_ref(), PAGE)?;
        states.extend(page.states.into_iter().map(|(key, state)| (key, Arc::new(state.decode().unwrap()))));
        after = page.next;
        if after.is_none() {
            return Ok(ExchangeStage::Offered { from, sides, own, states });
        }
    }
}

/// Collects all pages of one side's response.
fn collect_response(store: &Store, side: &mut StateExchange) -> Result<OfferResponse, StateExchangeError> {
    let mut response = OfferResponse::default();
    while let Some(page) = side.next_response(store, PAGE)? {
        response.states.extend(page.states);
        response.absent.extend(page.absent);
    }
    Ok(response)
}

fn finish_exchange(
    stores: [&Store; 2],
    sides: [StateExchange; 2],
    is_complete: bool,
) -> Result<ExchangeStage, StateExchangeError> {
    for (side, store) in sides.into_iter().zip(stores) {
        drop(side.finish(store, is_complete)?);
    }
    Ok(ExchangeStage::Finished)
}

/// Runs two phases of faults. After each, the cluster heals, receives every delivered write once more, and
/// heals again.
fn run(seed: u64, disabled_rule: Option<SafetyRule>, is_verbose: bool) -> CheckResult {
    let _disabled = disabled_rule.map(SafetyRule::disable);
    let mut cluster = SimCluster { is_verbose, ..SimCluster::new(seed) };
    for _ in 0..2 {
        for _ in 0..STEPS {
            cluster.step()?;
        }
        cluster.heal()?;
        for write in std::mem::take(&mut cluster.delivered) {
            cluster.deliver_write(write)?;
        }
        cluster.heal()?;
        cluster.end_phase();
    }
    Ok(())
}

#[test]
fn deleted_keys_stay_deleted_and_nothing_else_is_lost() {
    for seed in 0..SEEDS {
        if let Err(broken) = run(seed, None, false) {
            drop(run(seed, None, true));
            panic!("seed {seed}: {broken}");
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn every_rule_is_needed() {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    for rule in [
        SafetyRule::RejectSuperseded,
        SafetyRule::ClockFromSiblingsOnly,
        SafetyRule::PurgeOnlyWhenSeenByAll,
        SafetyRule::MergeClocksOnlyWhenComplete,
        SafetyRule::MergeClocksAtCutoff,
        SafetyRule::DropSupersededByPeer,
        SafetyRule::RebuildClockAfterLoss,
        SafetyRule::StoreClockOnRemoval,
        SafetyRule::ActorPerGeneration,
    ] {
        let holds = |&seed: &u64| {
            let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, Some(rule), false)));
            matches!(outcome, Ok(Ok(())))
        };
        let broken = (0..SEEDS).find(|seed| !holds(seed));
        println!("without {rule:?} seed {broken:?} breaks");
        assert!(broken.is_some(), "{rule:?} makes no difference");
    }
}
