//! A randomized test of dotted version vectors, against an oracle that keeps every causal history as a plain
//! set.
//!
//! There are three replicas, and a few keys in one partition, so that each key's dots have gaps. Clients
//! write with whatever contexts they hold, and full states are merged between any two replicas at any time.
//! After every step each replica must store exactly the versions that no version known to it has superseded.
//! A missing version was falsely dominated or lost; an extra one is a false sibling.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const RUNS: u64 = if cfg!(feature = "long") { 1500 } else { 150 };
const STEPS: usize = 60;
const KEYS: usize = 3;
const CLIENTS: usize = 4;

/// A version, identified by the unique value that it wrote.
type Version = u32;

/// The versions of a key that a replica or a client has really seen.
type CausalHistory = BTreeSet<Version>;

struct OracleCluster {
    stores: Vec<Store>,
    keys: Vec<StoreKey>,
    /// For each replica and key, the versions that were merged into the state.
    known: Vec<Vec<CausalHistory>>,
    /// For each replica and key, the versions that the merged writes have replaced.
    replaced: Vec<Vec<CausalHistory>>,
    deletes: BTreeSet<Version>,
    /// For each client and key, the client's context and the versions that it really contains.
    clients: Vec<Vec<(Option<DotSet>, CausalHistory)>>,
}

impl OracleCluster {
    fn new(seed: u64) -> Self {
        let names: [&'static str; KEYS] = ["a", "b", "c"];
        Self {
            stores: (0..3).map(|replica| other_store(seed * 3 + replica)).collect(),
            keys: names.map(key).to_vec(),
            known: vec![vec![CausalHistory::new(); KEYS]; 3],
            replaced: vec![vec![CausalHistory::new(); KEYS]; 3],
            deletes: BTreeSet::new(),
            clients: vec![vec![(None, CausalHistory::new()); KEYS]; CLIENTS],
        }
    }

    fn step(&mut self, rng: &mut StdRng) {
        let replica = rng.random_range(0..3);
        let other = rng.random_range(0..3);
        let client = rng.random_range(0..CLIENTS);
        let key = rng.random_range(0..KEYS);
        match rng.random_range(0..10) {
            0..=1 => self.read(client, replica, key, rng.random()),
            2..=5 => self.write(client, replica, key, rng.random_range(0..4) == 0),
            6..=8 => self.replicate(replica, other, key),
            _ => self.clients[client][key] = (None, CausalHistory::new()),
        }
        self.check(replica, key);
        self.check(other, key);
    }

    /// A client reads a key. The new context is added to the client's if `keeps_context` is true, and
    /// replaces it otherwise.
    fn read(&mut self, client: usize, replica: usize, key: usize, keeps_context: bool) {
        let state = self.stores[replica].get(&self.keys[key]).unwrap().unwrap_or_default();
        let (context, history) = &mut self.clients[client][key];
        if !keeps_context {
            (*context, *history) = (None, CausalHistory::new());
        }
        context.get_or_insert_default().union_with(state.context());
        history.extend(&self.known[replica][key]);
    }

    /// A client writes with its current context, and continues with the context that the write returns.
    fn write(&mut self, client: usize, replica: usize, key: usize, delete: bool) {
        let version = Version::try_from(DOTS.with_borrow(BTreeMap::len)).unwrap();
        let current = self.current(replica, key);
        let (context, history) = &mut self.clients[client][key];
        // A tombstone has no value, so versions are identified by their dots.
        let content =
            if delete { Content::Tombstone } else { Content::Value(version.to_be_bytes().to_vec().into()) };
        let written = self.stores[replica].put(&self.keys[key], context.as_ref(), content, NOW_MS).unwrap();
        // A creation, and a delete that leaves no value, also replace the deletes that the coordinator has.
        let leaves_no_value = current.difference(history).all(|version| self.deletes.contains(version));
        let replaces_deletes = if delete { leaves_no_value } else { context.is_none() };
        if replaces_deletes {
            history.extend(current.intersection(&self.deletes));
        }
        self.replaced[replica][key].extend(&*history);
        self.deletes.extend(delete.then_some(version));
        history.insert(version);
        *context = Some(written.context.dots);
        self.known[replica][key].extend(&*history);
        if current.is_subset(history) {
            history.extend(&self.known[replica][key]);
        }
        DOTS.with_borrow_mut(|dots| dots.insert(written.dot, version));
    }

    fn replicate(&mut self, from: usize, to: usize, key: usize) {
        let Some(state) = self.stores[from].get(&self.keys[key]).unwrap() else { return };
        let merged = self.stores[to].merge(&self.keys[key], &state).unwrap();
        assert_eq!(merged.reused_dots, []);
        let history = self.known[from][key].clone();
        let has_new_versions = !history.is_subset(&self.known[to][key]);
        assert!(
            merged.change != KeyStateChange::None || !has_new_versions,
            "a merge that taught something says so"
        );
        self.known[to][key].extend(history);
        self.replaced[to][key] = &self.replaced[to][key] | &self.replaced[from][key];
    }

    /// The versions that a replica knows, and that none of those has replaced.
    fn current(&self, replica: usize, key: usize) -> CausalHistory {
        &self.known[replica][key] - &self.replaced[replica][key]
    }

    fn check(&self, replica: usize, key: usize) {
        let current = self.current(replica, key);
        let state = self.stores[replica].get(&self.keys[key]).unwrap().unwrap_or_default();
        let stored_versions: CausalHistory =
            DOTS.with_borrow(|dots| state.siblings().iter().map(|sibling| dots[&sibling.dot]).collect());
        assert_eq!(stored_versions, current, "replica {replica}, key {key}");
    }

    /// Merges all replicas with each other, and checks that they hold equal states without superseded
    /// versions.
    fn converge(&mut self) {
        for key in 0..KEYS {
            for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1)] {
                self.replicate(from, to, key);
            }
            for replica in 0..3 {
                self.check(replica, key);
                let states = [0, replica].map(|replica| self.stores[replica].get(&self.keys[key]).unwrap());
                assert_eq!(states[0], states[1], "the whole state, context and all");
                let runs = states[0].as_ref().map_or(0, |state| state.context().runs().len());
                assert!(runs <= 3, "{runs} runs for three actors: gaps must close once all is known");
            }
        }
        assert!(self.stores.iter().all(|store| store.counters().actor_renewals == 0));
    }
}

thread_local! {
    /// The version that each dot of the current run identifies.
    static DOTS: RefCell<BTreeMap<Dot, Version>> = RefCell::default();
}

#[test]
fn replicas_store_exactly_the_unsuperseded_versions() {
    for seed in 0..RUNS {
        DOTS.take();
        let mut rng = StdRng::seed_from_u64(seed);
        let mut cluster = OracleCluster::new(seed);
        for _ in 0..STEPS {
            cluster.step(&mut rng);
        }
        cluster.converge();
    }
}

/// If clients read before they write, the number of siblings stays bounded by the number of replicas, however
/// long the clients run and however rarely the replicas merge.
#[test]
fn siblings_are_bounded_by_true_concurrency() {
    for seed in 0..20 {
        DOTS.take();
        let mut rng = StdRng::seed_from_u64(seed);
        let mut cluster = OracleCluster::new(seed);
        for _ in 0..200 {
            let client = rng.random_range(0..CLIENTS);
            let replica = rng.random_range(0..3);
            cluster.read(client, replica, 0, false);
            cluster.write(client, replica, 0, false);
            cluster.replicate(rng.random_range(0..3), rng.random_range(0..3), 0);
            for replica in 0..3 {
                let siblings = stored(&cluster.stores[replica], &cluster.keys[0]).len();
                assert!(siblings <= 3, "{siblings} siblings: one current line of writes per replica");
            }
        }
        cluster.converge();
    }
}
