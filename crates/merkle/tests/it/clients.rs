//! Tests with adversarial clients: chosen keys can neither hide a difference nor make finding it expensive.

use std::collections::BTreeSet;

use chinwag_merkle::{Digest, PrefixInterval, RefineOutcome, TreeKey, entry_hash};

use crate::pair::{PairOutcome, SplitMix, entry_hash_of, exchange};
use crate::replica::MemoryReplica;

/// The number of keys written by honest clients.
const HONEST: u64 = 20_000;
/// The number of keys written by the malicious client.
const CHOSEN: u64 = 10_000;

/// A record: position, key, value.
type TestRecord = (u128, u64, u64);

/// Returns the records of the honest clients. Every 400th record has the value `changed` and the others have
/// 0, so replicas built with different arguments differ in those records.
fn honest(changed: u64) -> impl Iterator<Item = TestRecord> {
    (0..HONEST).map(move |key| (SplitMix(key).position(), key, if key % 400 == 0 { changed } else { 0 }))
}

fn replicas(chosen: impl Fn(u64) -> Vec<TestRecord>) -> [MemoryReplica; 2] {
    [0, 1].map(|side| MemoryReplica::load(PrefixInterval::WHOLE, honest(side).chain(chosen(side))))
}

/// Runs two exchanges, checks that together they find every difference, and returns the outcome of the first.
fn outcome([one, other]: &[MemoryReplica; 2]) -> PairOutcome {
    let outcome = exchange(one, other, 3, None);
    let found = &outcome.positions() | &exchange(one, other, 4, None).positions();
    assert!(found.is_superset(&one.differing(other)), "no difference is hidden");
    outcome
}

fn cost(outcome: &PairOutcome) -> (usize, u64) {
    (outcome.bytes.iter().sum(), outcome.keys_scanned())
}

#[test]
fn keys_with_one_position_cost_no_more_than_one_key() {
    let (bytes, keys) = cost(&outcome(&replicas(|_| Vec::new())));
    // Put the malicious client's keys at one position, at a few positions, or at adjacent positions, as when
    // a key's position is its leading bytes instead of its hash.
    let placements: [fn(u64) -> u128; 3] =
        [|_| 0x77 << 120, |key| SplitMix(key % 7).position(), |key| (0x77 << 120) + u128::from(key)];
    for placement in placements {
        let chosen = |side: u64| {
            let value = |key: u64| if key == 5_000 { side } else { 0 };
            (0..CHOSEN).map(|key| (placement(key), HONEST + key, value(key))).collect()
        };
        let replicas = replicas(chosen);
        let (with_bytes, with_keys) = cost(&outcome(&replicas));
        assert!(with_bytes <= 2 * bytes, "{with_bytes} bytes, {bytes} without");
        assert!(with_keys <= 2 * keys, "{with_keys} keys read, {keys} without");
    }
}

#[test]
fn writing_colliding_keys_causes_no_repeated_scans() {
    let mut replica = MemoryReplica::new(PrefixInterval::WHOLE);
    let mut read = 0;
    for key in 0..CHOSEN {
        let entry_hash = entry_hash_of(key, 0);
        replica.store.insert((9, key), entry_hash);
        if let Some(overfull) = replica.leaf_index.apply(9, None, Some(entry_hash)) {
            let scan = replica.scan(overfull);
            read += scan.len();
            assert_eq!(replica.leaf_index.refine(overfull, &scan), Ok(RefineOutcome::Exact));
        }
    }
    assert!(read < 100, "{read} keys");
}

/// Finds at least two records whose entry hashes XOR to zero, if the secret hashing key is `known`. Any
/// client that knows the hashes of slightly more than 128 records can do this by Gaussian elimination.
fn xor_cancelling_keys(known: &TreeKey) -> Option<Vec<u64>> {
    let mut basis: Vec<(u128, BTreeSet<u64>)> = Vec::new();
    for key in 0..CHOSEN {
        let mut hash = entry_hash(known, &key.to_le_bytes(), &0_u64.to_le_bytes()).0;
        let mut subset = BTreeSet::from([key]);
        for (reduced, reduced_subset) in &basis {
            if hash ^ reduced < hash {
                hash ^= reduced;
                subset = &subset ^ reduced_subset;
            }
        }
        if hash == 0 {
            return Some(subset.into_iter().collect());
        }
        basis.push((hash, subset));
        basis.sort_by_key(|(reduced, _)| std::cmp::Reverse(*reduced));
    }
    None
}

#[test]
fn keys_whose_unkeyed_hashes_cancel_out_hide_nothing() {
    let known = TreeKey::new([0; 16]);
    let chosen = xor_cancelling_keys(&known).expect("more records than dimensions depend on each other");
    let hash_of = |key: &u64| entry_hash(&known, &key.to_le_bytes(), &0_u64.to_le_bytes()).0;
    assert_eq!(
        chosen.iter().map(hash_of).fold(0, |all, hash| all ^ hash),
        0,
        "the attack works where it works"
    );
    assert!(chosen.len() > 2);

    // One replica lacks exactly the keys whose hashes cancel out.
    let missing = |side: u64| -> Vec<TestRecord> {
        let missed = |key: &u64| side == 1 && chosen.binary_search(key).is_ok();
        (0..CHOSEN).filter(|key| !missed(key)).map(|key| (SplitMix(!key).position(), key, 0)).collect()
    };
    let [complete, lacking] = [0, 1].map(|side| MemoryReplica::load(PrefixInterval::WHOLE, missing(side)));
    assert_ne!(complete.leaf_index.total().sum, lacking.leaf_index.total().sum);
    let found = &exchange(&complete, &lacking, 1, None).positions()
        | &exchange(&complete, &lacking, 2, None).positions();
    assert_eq!(found.len(), chosen.len());
}

#[test]
fn record_applied_twice_changes_the_digest() {
    let entry_hash = entry_hash_of(1, 1);
    let twice: Digest = [entry_hash; 2].into_iter().collect();
    assert_ne!(twice.sum, 0, "as it would with exclusive or");
    assert_ne!(twice, [entry_hash].into_iter().collect());
}
