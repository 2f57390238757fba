//! Causal sessions on three stores, in random schedules: states arrive late, twice or never, and exchanges break off. What a session
//! must see is kept apart from all clocks, as sets of writes. Floors rest on five rules; without any one a read misses something.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::version::Floors;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// A store breaks this rule.
    Without(Rule),
    /// A new version is sent without its siblings.
    VersionTravelsAlone,
    /// A put returns all that its replica has seen of the key.
    ReplicasContextReturned,
    /// A writer's context is rounded up like a floor.
    ContextRoundedUp,
}

/// Writes, by their numbers.
type Writes = BTreeSet<usize>;

struct Write {
    key: StoreKey,
    /// Itself and what its writer had seen of the key and meant to replace.
    replaces: Writes,
    /// Itself and all that its session had seen.
    past: Writes,
    /// What other stores are sent.
    state: KeyState,
}

#[derive(Default)]
struct Session {
    floors: Floors,
    past: Writes,
    contexts: BTreeMap<StoreKey, (Causal, Writes)>,
}

impl Session {
    fn write(&mut self, store: &Store, key: &StoreKey, number: usize, mistake: Option<Mistake>) -> Write {
        let (mut context, mut replaces) = self.contexts.remove(key).unwrap_or_default();
        if mistake == Some(Mistake::ContextRoundedUp) {
            context.clone().runs().for_each(|(first, _)| context.advance(first));
        }
        let draft =
            Draft { content: Content::Value(number.to_string().into()), dependencies: self.floors.encode() };
        let mut written = store.put(key, &context, draft, NOW).unwrap();
        let mut state = KeyState::clone(&written.state);
        state.retain(|it| it.dot == written.dot || mistake != Some(Mistake::VersionTravelsAlone));
        if mistake == Some(Mistake::ReplicasContextReturned) {
            written.context = state.context().clone();
        }
        self.floors.insert(store.tree_of(key), written.dot);
        self.past.insert(number);
        replaces.insert(number);
        self.contexts.insert(key.clone(), (written.context, replaces.clone()));
        Write { key: key.clone(), replaces, past: self.past.clone(), state }
    }

    /// Whether it was shown all that it must see; `None` if the store does not meet its floor.
    fn read(&mut self, store: &Store, key: &StoreKey, writes: &[Write]) -> Option<bool> {
        let (state, _, mut seen) = store.read_with_clock(key).unwrap();
        let (mut floors, mut shown) = (self.floors.clone(), Writes::new());
        for version in state.siblings() {
            floors.unite(&Floors::decode(&version.dependencies).unwrap());
            floors.insert(store.tree_of(key), version.dot);
        }
        seen.unite(state.context());
        if !seen.includes(&floors.of(store.tree_of(key))) {
            return None;
        }
        self.floors = floors;
        for version in state.siblings() {
            let number: usize =
                str::from_utf8(version.content.value_at(NOW).unwrap()).unwrap().parse().unwrap();
            self.past.extend(&writes[number].past);
            shown.extend(&writes[number].replaces);
        }
        self.contexts.insert(key.clone(), (state.context().clone(), shown.clone()));
        Some(self.past.iter().all(|it| writes[*it].key != *key || shown.contains(it)))
    }
}

/// What came of each read of a schedule.
fn play(seed: u64, mistake: Option<Mistake>) -> Vec<Option<bool>> {
    let keys = [key("a"), key("b"), StoreKey::new(BucketId::DEFAULT, u128::MAX, "c")];
    let (stores, mut sessions) = ([1, 2, 3].map(other_store), <[Session; 3]>::default());
    if let Some(Mistake::Without(rule)) = mistake {
        stores.iter().for_each(|it| it.lock().without = Some(rule));
    }
    let (rng, mut writes, mut reads) = (&mut StdRng::seed_from_u64(seed), Vec::new(), Vec::new());
    for _ in 0..60 {
        let (store, key) = (stores.choose(rng).unwrap(), keys.choose(rng).unwrap());
        let session = &mut sessions[rng.random_range(0..3)];
        match rng.random_range(0..10) {
            0..3 => writes.push(session.write(store, key, writes.len(), mistake)),
            3..6 => reads.push(session.read(store, key, &writes)),
            6..9 => drop(writes.choose(rng).map(|it| store.merge(&it.key, &it.state).unwrap())),
            _ => {
                let (other, tree, until) =
                    (stores.choose(rng).unwrap(), store.tree_of(key), rng.random_range(0..=3));
                store.hear_clock(tree, Life { member: 0, generation: 0 }, &other.clock(tree));
                for key in &keys[..until] {
                    drop(other.get(key).unwrap().map(|state| store.merge(key, &state).unwrap()));
                }
                if until == keys.len() {
                    learn_clock(store, tree, &other.clock(tree));
                }
            }
        }
    }
    reads
}

#[test]
fn a_store_that_meets_the_floor_shows_all_that_a_session_must_see() {
    let reads: Vec<_> = (0..1000).flat_map(|seed| play(seed, None)).collect();
    let count = |outcome| reads.iter().filter(|it| **it == outcome).count();
    assert_eq!(count(Some(false)), 0);
    assert!(count(Some(true)) > 5000 && count(None) > 1000, "both happen");
}

#[test]
fn each_of_the_five_rules_is_needed() {
    use Mistake::*;
    for mistake in [
        Without(Rule::SiblingsOnly),
        Without(Rule::ClocksWhenClean),
        VersionTravelsAlone,
        ReplicasContextReturned,
        ContextRoundedUp,
    ] {
        assert!(
            (0..1000).any(|seed| play(seed, Some(mistake)).contains(&Some(false))),
            "{mistake:?} does no harm"
        );
    }
}
