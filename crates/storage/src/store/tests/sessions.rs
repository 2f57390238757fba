//! A randomized test of causal sessions on three stores. States arrive late, twice or never, and exchanges
//! abort.
//!
//! The oracle tracks the writes that a session must see as plain sets, independently of all clocks. Session
//! dependencies rely on five rules; without any one of them, a read misses a write.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::version::Dependencies;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    /// The stores disable this safety rule.
    Without(SafetyRule),
    /// A new version is sent without its siblings.
    VersionTravelsAlone,
    /// A put returns the replica's whole context of the key.
    ReplicasContextReturned,
    /// A writer's context is rounded up, as dependencies are.
    ContextRoundedUp,
}

/// A set of writes, identified by their numbers.
type Writes = BTreeSet<usize>;

struct OracleWrite {
    key: StoreKey,
    /// This write, and the writes to the same key that its writer had seen and meant to replace.
    replaces: Writes,
    /// This write, and all writes that its session had seen.
    history: Writes,
    /// The state that is sent to other stores.
    state: KeyState,
}

#[derive(Default)]
struct TestSession {
    dependencies: Dependencies,
    history: Writes,
    contexts: BTreeMap<StoreKey, (DotSet, Writes)>,
}

impl TestSession {
    fn write(
        &mut self,
        store: &Store,
        key: &StoreKey,
        number: usize,
        bug: Option<InjectedBug>,
    ) -> OracleWrite {
        let (mut context, mut replaces) = self.contexts.remove(key).unwrap_or_default();
        if bug == Some(InjectedBug::ContextRoundedUp) {
            context.clone().runs().for_each(|(first, _)| context.advance(first));
        }
        let version = NewVersion {
            idempotency_key: None,
            content: Content::Value(number.to_string().into()),
            dependencies: self.dependencies.encode(),
        };
        let mut written = store.put(key, &context, version, NOW_MS).unwrap();
        let mut state = KeyState::clone(&written.state);
        state.retain(|sibling| sibling.dot == written.dot || bug != Some(InjectedBug::VersionTravelsAlone));
        if bug == Some(InjectedBug::ReplicasContextReturned) {
            written.context.dots = state.context().clone();
        }
        self.dependencies.insert(store.group_of(key), written.dot);
        self.history.insert(number);
        replaces.insert(number);
        self.contexts.insert(key.clone(), (written.context.dots, replaces.clone()));
        OracleWrite { key: key.clone(), replaces, history: self.history.clone(), state }
    }

    /// Reads `key`, and returns whether the session saw every write that it must see. Returns `None` if the
    /// store does not satisfy the session's dependencies.
    fn read(&mut self, store: &Store, key: &StoreKey, writes: &[OracleWrite]) -> Option<bool> {
        let (state, _, mut seen) = store.read_with_clock(key, None).unwrap();
        let mut dependencies = self.dependencies.clone();
        let mut shown = Writes::new();
        for version in state.siblings() {
            dependencies.union_with(&Dependencies::decode(&version.dependencies).unwrap());
            dependencies.insert(store.group_of(key), version.dot);
        }
        seen.union_with(state.context());
        if !seen.includes(&dependencies.of_group(store.group_of(key))) {
            return None;
        }
        self.dependencies = dependencies;
        for version in state.siblings() {
            let number: usize =
                str::from_utf8(version.content.value_at(NOW_MS).unwrap()).unwrap().parse().unwrap();
            self.history.extend(&writes[number].history);
            shown.extend(&writes[number].replaces);
        }
        self.contexts.insert(key.clone(), (state.context().clone(), shown.clone()));
        Some(self.history.iter().all(|number| writes[*number].key != *key || shown.contains(number)))
    }
}

/// Runs one random schedule, and returns the result of each read.
fn run_schedule(seed: u64, bug: Option<InjectedBug>) -> Vec<Option<bool>> {
    let keys = [key("a"), key("b"), StoreKey::new(BucketId::DEFAULT, u128::MAX, "c")];
    let stores = [1, 2, 3].map(other_store);
    let mut sessions = <[TestSession; 3]>::default();
    let _disabled = if let Some(InjectedBug::Without(rule)) = bug { Some(rule.disable()) } else { None };
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for _ in 0..60 {
        let store = stores.choose(rng).unwrap();
        let key = keys.choose(rng).unwrap();
        let session = &mut sessions[rng.random_range(0..3)];
        match rng.random_range(0..10) {
            0..3 => writes.push(session.write(store, key, writes.len(), bug)),
            3..6 => reads.push(session.read(store, key, &writes)),
            6..9 => drop(writes.choose(rng).map(|write| store.merge(&write.key, &write.state).unwrap())),
            _ => {
                let other = stores.choose(rng).unwrap();
                let group_id = store.group_of(key);
                let until = rng.random_range(0..=3);
                store.record_peer_clock(
                    group_id,
                    NodeGeneration { node: 0, directory: 1, generation: 0 },
                    &other.clock(group_id),
                );
                for key in &keys[..until] {
                    drop(other.get(key).unwrap().map(|state| store.merge(key, &state).unwrap()));
                }
                if until == keys.len() {
                    merge_peer_clock(store, group_id, &other.clock(group_id));
                }
            }
        }
    }
    reads
}

#[cfg(feature = "long")]
#[test]
fn store_that_satisfies_the_dependencies_returns_all_required_writes() {
    let reads: Vec<_> = (0..1000).flat_map(|seed| run_schedule(seed, None)).collect();
    let count = |outcome| reads.iter().filter(|it| **it == outcome).count();
    assert_eq!(count(Some(false)), 0);
    assert!(count(Some(true)) > 5000 && count(None) > 1000, "both happen");
}

#[test]
fn each_of_the_five_rules_is_needed() {
    use InjectedBug::*;
    for bug in [
        Without(SafetyRule::ClockFromSiblingsOnly),
        Without(SafetyRule::MergeClocksOnlyWhenComplete),
        VersionTravelsAlone,
        ReplicasContextReturned,
        ContextRoundedUp,
    ] {
        assert!(
            (0..1000).any(|seed| run_schedule(seed, Some(bug)).contains(&Some(false))),
            "{bug:?} does no harm"
        );
    }
}
